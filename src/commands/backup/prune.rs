//! `backup prune` deletes the backups that no retention rule keeps. [`crate::archive::retention`] makes the
//! decisions. This module prints them, asks for confirmation and deletes.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_base::ids::ClusterName;
use serde::Serialize;

use super::{Location, archive_error, location, time_of, windows};
use crate::archive::continuous::{self, SegmentName};
use crate::archive::retention::{Candidate, Rules, decide_with_bases};
use crate::archive::{self, ArchiveError, BackupEntry, Manifest};
use crate::arguments::OnlyCluster;
use crate::error::{CommandError, Exit, codes};
use crate::session::Session;
use crate::ui::{Format, Listing, numbers};

/// The word that `--confirm` expects. It is fixed so that a timer can pass it.
pub const CONFIRM: &str = "prune";

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A backup stays if any rule keeps it. Days, ISO weeks and months are those of UTC; those without a backup do not count. Each cluster \
                  counts by itself. Backups that cannot be read stay, and so do backups of a recovery or a restore. Every moment of a continuous backup stays restorable, unless --keep-window shortens it.\n\n\
                  EXAMPLES\n  backup prune --keep-last 7 --dry-run\n  backup prune -n c0 --from s3://backups/production --keep-daily 7 --keep-weekly 5 --keep-monthly 12\n  \
                  backup prune -n c0 --keep-daily 7 --confirm prune"
)]
pub struct PruneArgs {
    #[command(flatten)]
    pub of: OnlyCluster,
    #[command(flatten)]
    pub at: Location,
    #[command(flatten)]
    pub keep: KeepArgs,
}

// The retention options that `backup prune` and `backup schedule` share.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct KeepArgs {
    /// Keep the newest COUNT backups
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    pub keep_last: usize,
    /// Keep the newest backup of each of the last COUNT hours that have one
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    pub keep_hourly: usize,
    /// Keep the newest backup of each of the last COUNT days that have one
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    pub keep_daily: usize,
    /// Keep the newest backup of each of the last COUNT weeks that have one
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    pub keep_weekly: usize,
    /// Keep the newest backup of each of the last COUNT months that have one
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    pub keep_monthly: usize,
    /// Keep only this much of a continuous backup, such as 7d (default: all of it)
    #[arg(long, value_name = "TIME", value_parser = crate::arguments::parse_duration)]
    pub keep_window: Option<Duration>,
}

impl KeepArgs {
    pub fn rules(&self) -> Rules {
        Rules {
            last: self.keep_last,
            hourly: self.keep_hourly,
            daily: self.keep_daily,
            weekly: self.keep_weekly,
            monthly: self.keep_monthly,
        }
    }
}

/// The decision to keep or remove one backup, as a row of the output.
#[derive(Serialize)]
struct PruneDecision {
    backup: String,
    cluster: String,
    time: String,
    decision: &'static str,
    why: String,
    #[serde(skip)]
    taken_at_ms: u64,
    #[serde(skip)]
    is_unfinished: bool,
}

pub fn run(session: &Session, args: &PruneArgs) -> Result<(), CommandError> {
    let rules = args.keep.rules();
    if rules == Rules::default() {
        let what = match args.keep.keep_window {
            Some(_) => "backup prune: --keep-window needs a rule for the backups themselves",
            None => "backup prune: no rule says what to keep, and everything would be removed",
        };
        return Err(CommandError::new(&codes::USAGE, what).next("add --keep-last 7, or --keep-daily 7"));
    }
    let place = location(session, args.at.from.as_ref())?;
    let only = args.of.name.as_ref();
    let found = archive::list(&place).map_err(archive_error)?;
    let begun = archive::list_unfinished(&place).map_err(archive_error)?;
    let held = begun.iter().flat_map(|(_, manifest)| {
        manifest.needs().into_iter().chain(manifest.parent.as_deref()).map(str::to_owned)
    });
    let (held, mut first_bases, mut segments) = (held.collect(), BTreeSet::new(), Vec::new());
    let followed = continuous::followed_clusters(&place).map_err(archive_error)?;
    for cluster in followed.into_iter().filter(|cluster| only.is_none_or(|only| only == cluster)) {
        let pruning = windows::prune(
            &windows::runs(&place, &cluster, &found).map_err(archive_error)?,
            args.keep.keep_window,
        );
        first_bases.extend(pruning.first_bases);
        segments.extend((!pruning.removed.is_empty()).then_some((cluster, pruning.removed)));
    }
    let mut judged = judge(&rules, found, only, &held, &first_bases)?;
    judged.extend(judge_unfinished(begun, only, &judged));
    let removed: Vec<(String, bool)> = judged
        .iter()
        .filter(|one| one.decision == REMOVE)
        .map(|one| (one.backup.clone(), one.is_unfinished))
        .collect();
    let all = judged.len();
    judged.extend(segments.iter().map(|(cluster, names)| judge_segments(cluster, names)));
    show(session, judged);
    if removed.is_empty() && segments.is_empty() {
        session.ui.note_change(false);
        session.ui.say("backup prune: nothing to remove");
        return Ok(());
    }
    if session.settings.dry_run {
        let is_pending = session.settings.exit_code;
        return if is_pending { Err(CommandError::silent(Exit::Pending)) } else { Ok(()) };
    }
    let moments = if segments.is_empty() { "" } else { " and the oldest moments" };
    let question = format!("{} of {all} backups{moments} cannot be restored afterwards.", removed.len());
    session.confirm_word(&question, CONFIRM)?;
    for (name, is_unfinished) in removed {
        let backup = place.join(&name);
        let gone = if is_unfinished { archive::remove_unfinished(&backup) } else { archive::remove(&backup) };
        gone.map_err(archive_error)?;
        session.ui.say(&format!("{name} is deleted"));
    }
    for (cluster, names) in segments {
        let directory = continuous::directory_name(&cluster);
        windows::remove_segments(session, &place.join(&directory), &names)?;
        session.ui.say(&format!("{} of {directory} deleted", numbers::count(names.len(), "file")));
    }
    Ok(())
}

/// Returns the row for the segments that a continuous backup loses.
fn judge_segments(cluster: &ClusterName, names: &[SegmentName]) -> PruneDecision {
    let taken_at_ms = names.last().map_or(0, |name| name.to_ms);
    PruneDecision {
        backup: continuous::directory_name(cluster),
        cluster: cluster.to_string(),
        time: time_of(taken_at_ms),
        decision: "shorten",
        why: "the changes up to this time are outside --keep-window".into(),
        taken_at_ms,
        is_unfinished: false,
    }
}

const REMOVE: &str = "remove";
const KEEP: &str = "keep";
/// An unfinished backup may still be resumed, so it is kept until a complete backup is newer by this many
/// milliseconds.
const UNFINISHED_MAX_MS: u64 = 24 * 3_600_000;

/// Decides on the finished backups. `held` names the backups that unfinished ones depend on.
///
/// The result is sorted by cluster, newest first. Unreadable backups are kept and come last.
fn judge(
    rules: &Rules,
    found: Vec<BackupEntry>,
    only: Option<&ClusterName>,
    held: &BTreeSet<String>,
    first_bases: &BTreeSet<String>,
) -> Result<Vec<PruneDecision>, CommandError> {
    let (mut candidates, mut unread) = (Vec::new(), Vec::new());
    let undoing = found.iter().filter(|(_, read)| read.as_ref().is_ok_and(|manifest| manifest.is_undo));
    let undoing: BTreeSet<String> = undoing.map(|(name, _)| name.clone()).collect();
    for (name, read) in found {
        match read {
            Ok(manifest) if only.is_none_or(|only| *only == manifest.cluster) => candidates.push(Candidate {
                name,
                cluster: manifest.cluster.to_string(),
                taken_at_ms: manifest.taken_at_ms,
                is_recovery: manifest.is_recovery(),
                needs: manifest.needs().into_iter().map(str::to_owned).collect(),
            }),
            Ok(_) => {}
            // A later release wrote this backup, so we cannot know which other backups it depends on.
            Err(error @ ArchiveError::Newer { .. }) => return Err(archive_error(error)),
            Err(error) => unread.push(PruneDecision {
                backup: name,
                cluster: String::new(),
                time: String::new(),
                decision: KEEP,
                why: error.to_string(),
                taken_at_ms: 0,
                is_unfinished: false,
            }),
        }
    }
    candidates.sort_by(|a, b| (&a.cluster, b.taken_at_ms).cmp(&(&b.cluster, a.taken_at_ms)));
    let reasons = decide_with_bases(rules, &candidates, held, first_bases);
    let judged = candidates.into_iter().zip(reasons).map(|(backup, reasons)| PruneDecision {
        cluster: backup.cluster,
        time: time_of(backup.taken_at_ms),
        decision: if reasons.is_empty() { REMOVE } else { KEEP },
        why: match &reasons[..] {
            [] => "no rule keeps it".into(),
            _ if undoing.contains(&backup.name) => "it undoes a restore".into(),
            _ => reasons.join(", "),
        },
        backup: backup.name,
        taken_at_ms: backup.taken_at_ms,
        is_unfinished: false,
    });
    Ok(judged.chain(unread).collect())
}

/// Decides on the unfinished backups. One is removed when its cluster has a complete backup that is more than
/// a day newer, unless it belongs to a recovery.
fn judge_unfinished(
    begun: Vec<(String, Manifest)>,
    only: Option<&ClusterName>,
    whole: &[PruneDecision],
) -> Vec<PruneDecision> {
    let wanted = begun.into_iter().filter(|(_, manifest)| only.is_none_or(|only| *only == manifest.cluster));
    let judge = |(name, manifest): (String, Manifest)| {
        let cluster = manifest.cluster.to_string();
        let until = manifest.taken_at_ms.saturating_add(UNFINISHED_MAX_MS);
        let is_given_up = !manifest.is_recovery()
            && whole.iter().any(|one| one.cluster == cluster && one.taken_at_ms > until);
        PruneDecision {
            backup: name,
            cluster,
            time: time_of(manifest.taken_at_ms),
            decision: if is_given_up { REMOVE } else { KEEP },
            why: "it was begun and did not end".into(),
            taken_at_ms: manifest.taken_at_ms,
            is_unfinished: true,
        }
    };
    wanted.map(judge).collect()
}

fn show(session: &Session, judged: Vec<PruneDecision>) {
    let mut listing = Listing::new(&["backup", "cluster", "time", "decision", "why"]);
    for one in judged {
        let row = [one.backup.as_str(), &one.cluster, &one.time, one.decision, &one.why].map(str::to_owned);
        listing.push(row.to_vec(), one);
    }
    session.show(Format::Table, &listing);
}
