//! `backup prune` deletes the backups that no retention rule keeps. [`dkc_archive::retention`] makes the
//! decisions. This module prints them, asks for confirmation and deletes.
//!
//! *Invariant:* without `--cluster-id`, every cluster and history that has a restorable backup keeps one.

mod scope;
#[cfg(test)]
mod simulation;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::{Gather, Order};
use serde::Serialize;

use self::scope::Scope;
use super::deleted::{NewestTimes, outdated_times};
use super::windows::{self, PruneEffect};
use super::{Location, format_from_option, location, time_of, warn_of_last_backups};
use crate::commands::backup::node::{BASE_DESCRIPTION, LEDGER_FILE, NODE_DESCRIPTION};
use crate::errors::changes::{self, Change};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::loss::ShownBackups;
use crate::execution::session::Session;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::ClusterNameFilter;
use dkc_archive::audit::Ledger;
use dkc_archive::continuous::{self, Run, SegmentName};
use dkc_archive::owners::{Owners, short_id};
use dkc_archive::retention::{Candidate, Pin, Rules, decide, pins_of};
use dkc_archive::{self as archive, ArchiveError, BackupEntry, BackupLocation, Manifest};

/// The word that `--confirm` expects. It is fixed so that a timer can pass it.
pub(crate) const CONFIRM: &str = "prune";

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A backup stays if any rule keeps it. Days, ISO weeks and months are those of UTC; those without a backup do not count. Each cluster \
                  counts by itself. Backups that cannot be read stay, and so do backups of a recovery or a restore. Every moment of a continuous backup stays restorable, unless --keep-window shortens it.\n\n\
                  A backup belongs to a cluster's id, not to its name. The backups of clusters that are not in this inventory stay, and so do \
                  those from before a cluster was recovered or created again. --cluster-id applies the rules to them. If that deletes the last \
                  restorable backup of a cluster, the confirmation word is the beginning of its id.\n\n\
                  EXAMPLES\n  backup prune --keep-last 7 --dry-run\n  backup prune -n c0 --from s3://backups/production --keep-daily 7 --keep-weekly 5 --keep-monthly 12\n  \
                  backup prune -n c0 --keep-daily 7 --confirm prune\n  backup prune --cluster-id 0b1e7c1c --keep-none --dry-run"
)]
pub struct PruneArgs {
    #[command(flatten)]
    pub of: ClusterNameFilter,
    #[command(flatten)]
    pub at: Location,
    #[command(flatten)]
    pub keep: KeepArgs,
    /// Prune all backups with this cluster id, also those of another inventory or of a destroyed cluster
    #[arg(long, value_name = "ID", value_parser = scope::parse_id, conflicts_with = "name")]
    pub cluster_id: Option<String>,
    /// Keep none of the backups of --cluster-id, unless recover or restore made them or a window needs them
    #[arg(long, requires = "cluster_id",
        conflicts_with_all = ["name", "keep_last", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly"])]
    pub keep_none: bool,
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
    #[arg(long, value_name = "TIME", value_parser = crate::words::arguments::parse_duration)]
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
#[derive(Default, Serialize)]
struct PruneDecision {
    backup: String,
    cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<ClusterId>,
    time: String,
    decision: &'static str,
    why: String,
    #[serde(skip)]
    is_unfinished: bool,
}

impl PruneDecision {
    fn new(name: &str, manifest: &Manifest, is_removed: bool, why: String) -> PruneDecision {
        PruneDecision {
            backup: name.into(),
            cluster: manifest.cluster.to_string(),
            cluster_id: Some(manifest.cluster_id),
            time: time_of(manifest.taken_at_ms),
            decision: if is_removed { REMOVE } else { KEEP },
            why,
            is_unfinished: false,
        }
    }
}

const REMOVE: &str = "remove";
const KEEP: &str = "keep";
/// An unfinished backup may still be resumed, so it is kept until a complete backup is newer by this many
/// milliseconds.
const UNFINISHED_MAX_MS: u64 = 24 * 3_600_000;
/// A backup node reports a bucket that refuses deletions only after this time. Until then, a lock may end or
/// a lifecycle rule may delete the objects.
const REFUSAL_TOLERATED_MS: u64 = 60 * 86_400_000;

pub(super) fn run(
    session: &Session,
    args: &PruneArgs,
    outdated: &mut NewestTimes,
) -> Result<(), CommandError> {
    if args.keep.rules() == Rules::default() && !args.keep_none {
        let message = match args.keep.keep_window {
            Some(_) => "backup prune: --keep-window needs a rule for the backups themselves",
            None => "backup prune: no rule says what to keep, and everything would be removed",
        };
        let advice = remedy::set("--keep-last", 7, "add --keep-last 7, or --keep-daily 7");
        return Err(CommandError::usage(message).next(advice));
    }
    let (place, inventory) = (location(session, args.at.from.as_ref())?, session.inventory()?);
    let shown = ShownBackups::read(session, &place)?;
    let mut found = archive::list(&place)?;
    let unreadable = take_unreadable(&mut found)?;
    let unfinished = archive::list_unfinished(&place)?;
    let owners = Owners::new(&place, &found, Some(&inventory));
    let scope = match &args.cluster_id {
        Some(digits) => {
            let complete = owners.backups().iter().map(|(_, manifest)| manifest.cluster_id);
            Scope::from_id_prefix(
                digits,
                complete.chain(unfinished.iter().map(|(_, manifest)| manifest.cluster_id)),
            )?
        }
        None => Scope::latest(&owners, &inventory, args.of.name.as_ref()),
    };
    let pruner = Pruner { args, owners: &owners, scope: &scope, is_on_backup_node: inventory.is_ring_view() };
    let warn = |error: &ArchiveError| session.ui.warn(&format!("{error}; the file counts as missing"));
    let Decisions { finished: mut judged, segments } =
        pruner.decide(&place, &found, &unreadable, &unfinished, &warn)?;
    let complete = judged.iter().filter(|one| one.decision == REMOVE).map(|one| one.backup.as_str());
    let last = owners.last_restorable_among(&complete.gather())?;
    judged.extend(unreadable.into_iter().map(|(backup, error)| PruneDecision {
        backup,
        decision: KEEP,
        why: error.to_string(),
        ..PruneDecision::default()
    }));
    judged.extend(pruner.decide_unfinished(&unfinished));
    let removed: Vec<(String, bool)> = judged
        .iter()
        .filter(|one| one.decision == REMOVE)
        .map(|one| (one.backup.clone(), one.is_unfinished))
        .collect();
    let all = judged.len();
    judged.extend(segments.iter().map(|(cluster, names)| segments_decision(cluster, names)));
    let listing = Listing::of(&["backup", "cluster", "time", "decision", "why"], judged);
    if listing.rows.is_empty() {
        // The note "nothing to remove" follows, so the session's note on an empty listing is left out.
        session.ui.show(session.settings.output.unwrap_or(Format::Table), &listing);
    } else {
        session.show(Format::Table, &listing);
    }
    pruner.report_other_owners(session)?;
    warn_of_last_backups(session, &owners, &last);
    let is_patient = pruner.is_on_backup_node && !session.settings.dry_run && {
        let (path, now_ms) = (session.store.dir().with_file_name(LEDGER_FILE), dkc_platform::clock::now_ms());
        let failed =
            |error| CommandError::new(&codes::BACKUP_FILE, format!("cannot use {}: {error}", path.display()));
        now_ms - release(&path, &removed, &segments, now_ms).map_err(failed)?.min(now_ms)
            < REFUSAL_TOLERATED_MS
    };
    if removed.is_empty() && segments.is_empty() {
        return session.nothing_to_do("backup prune: nothing to remove");
    }
    if session.settings.dry_run {
        return session.exit_if_pending(true);
    }
    let moments = if segments.is_empty() { "" } else { " and the oldest moments" };
    let question = format!("{} of {all} backups{moments} cannot be restored afterwards.", removed.len());
    // The word that timers pass never deletes the last backup of a cluster.
    let word = last.first().map_or_else(|| CONFIRM.to_owned(), |(_, manifest)| short_id(manifest.cluster_id));
    shown.confirm_word(session, &question, &word)?;
    *outdated = outdated_times(&found, |name| removed.iter().any(|(other, _)| other == name));
    // A lock may protect the newer backups, but no longer the older ones.
    let mut refusal = None;
    for (name, is_unfinished) in removed {
        let backup = place.join(&name);
        match if is_unfinished { archive::remove_unfinished(&backup) } else { archive::remove(&backup) } {
            Err(error) if error.is_refused() => refusal = Some(error),
            gone => {
                gone?;
                changes::note(Change::BackupDeleted);
                session.ui.say(&format!("{name} is deleted"));
            }
        }
    }
    for (cluster, names) in segments {
        let directory = continuous::directory_name(&cluster);
        match windows::remove_segments(session, &place.join(&directory), &names) {
            Err(error) if error.is_refused() => refusal = Some(error),
            gone => {
                gone?;
                session.ui.say(&format!("{} of {directory} deleted", numbers::count(names.len(), "file")));
            }
        }
    }
    match refusal {
        Some(error) if is_patient => {
            session.ui.warn(&format!("{error}; the bucket's own rules may delete it later"))
        }
        Some(error) => return Err(error.into()),
        None => {}
    }
    Ok(())
}

/// Tells a backup node's ledger what is about to be deleted, so that it is no loss. Returns the time since
/// which the oldest of these backups has been waiting for its deletion.
fn release(
    path: &Path,
    removed: &[(String, bool)],
    segments: &[(ClusterName, Vec<SegmentName>)],
    now_ms: u64,
) -> std::io::Result<u64> {
    let mut ledger = Ledger::load(path)?;
    let segments = Vec::from_iter(segments.iter().flat_map(|(_, names)| names).copied());
    let since_ms = ledger.release(removed.iter().map(|(name, _)| name.as_str()), &segments, now_ms);
    match ledger.save(path) {
        // The deletion may be what frees the disk. The next audit then reports it as a loss.
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(since_ms),
        saved => saved.map(|()| since_ms),
    }
}

/// Takes the backups whose manifest cannot be read out of `found`. They are kept.
fn take_unreadable(found: &mut Vec<BackupEntry>) -> Result<Vec<(String, ArchiveError)>, ArchiveError> {
    let mut unreadable = Vec::new();
    for (name, read) in std::mem::take(found) {
        match read {
            Ok(manifest) => found.push((name, Ok(manifest))),
            // This backup is whole, and a later release may have other rules for what it depends on.
            Err(error @ ArchiveError::Newer { .. }) => return Err(error),
            Err(error) => unreadable.push((name, error)),
        }
    }
    Ok(unreadable)
}

/// Returns the row for the segments that a continuous backup loses.
fn segments_decision(cluster: &ClusterName, names: &[SegmentName]) -> PruneDecision {
    PruneDecision {
        backup: continuous::directory_name(cluster),
        cluster: cluster.to_string(),
        time: time_of(names.last().map_or(0, |name| name.to_ms)),
        decision: "shorten",
        why: "the changes up to this time are outside --keep-window".into(),
        ..PruneDecision::default()
    }
}

/// Applies the rules to the things in scope, and keeps all others.
struct Pruner<'a> {
    args: &'a PruneArgs,
    owners: &'a Owners<'a>,
    scope: &'a Scope<'a>,
    is_on_backup_node: bool,
}

struct Decisions {
    finished: Vec<PruneDecision>,
    /// The segments to remove from each directory of changes, oldest first.
    segments: Vec<(ClusterName, Vec<SegmentName>)>,
}

impl Pruner<'_> {
    /// Decides on the readable backups in `found` and on the changes. `warn` gets each damaged segment.
    fn decide(
        &self,
        place: &BackupLocation,
        found: &[BackupEntry],
        unreadable: &[(String, ArchiveError)],
        unfinished: &[(String, Manifest)],
        warn: &dyn Fn(&ArchiveError),
    ) -> Result<Decisions, ArchiveError> {
        let held = unfinished
            .iter()
            .filter(|(_, manifest)| !self.is_removed_by_keep_none(manifest))
            .flat_map(|(_, manifest)| {
                manifest.needs().into_iter().chain(manifest.parent.as_deref()).map(str::to_owned)
            });
        let (held, mut first_bases, mut segments) = (held.gather(), BTreeSet::new(), Vec::new());
        for cluster in continuous::followed_clusters(place)? {
            if self.args.of.name.as_ref().is_none_or(|only| *only == cluster) {
                let store = place.join(&continuous::directory_name(&cluster)).open()?;
                let (mut runs, damage) = continuous::readable_runs(&*store, found)?;
                damage.iter().take(windows::DAMAGE_SHOWN).for_each(warn);
                continuous::skip_incomplete_bases(place, &mut runs)?;
                let listed = continuous::list_segments(&*store)?;
                let mut pruning = self.runs(runs, &listed);
                // An operator may still repair a file, and expects the whole window then.
                let repaired = self.runs(continuous::runs_after_repair(&*store, found)?, &listed);
                let useless: BTreeSet<SegmentName> = repaired.removed.into_iter().gather();
                pruning.removed.retain(|name| useless.contains(name));
                first_bases.extend(pruning.first_bases.into_iter().chain(repaired.first_bases));
                segments.extend((!pruning.removed.is_empty()).then_some((cluster, pruning.removed)));
            }
        }
        let mut pins = pins_of(&held, &first_bases);
        let archived = Vec::from_iter(unreadable.iter().filter(|(_, error)| error.is_archived()));
        let names = found.iter().map(|(name, _)| name.as_str());
        let needed =
            names.filter(|name| archived.iter().any(|(other, _)| archive::may_build_on(other, name)));
        pins.extend(needed.map(|name| (name, "an archived backup may need it")));
        Ok(Decisions { finished: self.decide_finished(pins)?, segments })
    }

    fn may_delete(&self, manifest: &Manifest) -> bool {
        self.scope.may_delete(self.owners.of(manifest))
    }

    /// A backup node keeps the backups of operators and their timers, for which its rules were not chosen.
    fn is_left_to_operator(&self, manifest: &Manifest) -> bool {
        self.is_on_backup_node
            && ![NODE_DESCRIPTION, BASE_DESCRIPTION].contains(&manifest.description.as_str())
    }

    /// Decides on the runs in one directory of changes, which clusters of the same name share.
    fn runs(&self, runs: Vec<Run>, listed: &[SegmentName]) -> PruneEffect {
        let mut by_id: BTreeMap<(ClusterId, bool), Vec<Run>> = BTreeMap::new();
        for run in runs {
            let at_ms = run.bases.first().map_or(run.end.time_ms, |(_, base)| base.taken_at_ms);
            let may_delete = self.scope.may_delete(self.owners.at(run.cluster_id, at_ms));
            by_id.entry((run.cluster_id, may_delete)).or_default().push(run);
        }
        let mut all = PruneEffect::default();
        for ((_, may_delete), runs) in by_id {
            let pruning = windows::prune(&runs, listed, self.args.keep.keep_window.filter(|_| may_delete));
            all.first_bases.extend(pruning.first_bases);
            all.removed.extend(pruning.removed);
        }
        all
    }

    /// Decides on the readable backups. The result is sorted by cluster, newest first.
    fn decide_finished(&self, pins: Vec<Pin<'_>>) -> Result<Vec<PruneDecision>, ArchiveError> {
        let mut shown: Vec<(&str, &Manifest)> = self.owners.backups().to_vec();
        shown.retain(|(_, manifest)| self.scope.shows(manifest));
        shown.order_by_key(|&(_, manifest)| (&manifest.cluster, Reverse(manifest.taken_at_ms)));
        let candidate = |&(name, manifest): &(&str, &Manifest)| Candidate {
            name: name.into(),
            cluster: manifest.cluster_id.to_string(),
            taken_at_ms: manifest.taken_at_ms,
            // Like a recovery, a backup that is out of scope stays, and no rule counts it.
            is_recovery: manifest.is_recovery()
                || !self.may_delete(manifest)
                || self.is_left_to_operator(manifest),
            needs: manifest.needs().into_iter().map(str::to_owned).gather(),
        };
        let candidates: Vec<Candidate> = shown.iter().map(candidate).collect();
        let mut pins: Vec<Pin<'_>> = pins.into_iter().collect();
        if matches!(self.scope, Scope::Latest { .. }) {
            let reason = "it shows that the cluster was created again";
            pins.extend(self.owners.first_backups_after_recreation().map(|name| (name, reason)));
        }
        let rules = self.args.keep.rules();
        let mut reasons = decide(&rules, &candidates, &pins);
        if !self.args.keep_none {
            // The rules go by time, but the newest backups may be empty or may have lost files.
            let removed = shown.iter().zip(&reasons).filter(|(_, reason)| reason.is_empty());
            let last = self.owners.last_restorable_among(&removed.map(|((name, _), _)| *name).gather())?;
            let last = last.into_iter().filter(|(_, manifest)| self.owners.of(manifest).later_histories == 0);
            pins.extend(last.map(|(name, _)| (name, "the newer ones are empty or lack files")));
            reasons = decide(&rules, &candidates, &pins);
        }
        let judged = shown.into_iter().zip(reasons).map(|((name, manifest), reasons)| {
            let reason = match &reasons[..] {
                [] => "no rule keeps it".into(),
                _ if !self.may_delete(manifest) => self.belongs_to(manifest),
                _ if manifest.is_undo => "it undoes a restore".into(),
                _ if self.is_left_to_operator(manifest) => "the backup node did not make it".into(),
                _ => reasons.join(", "),
            };
            PruneDecision::new(name, manifest, reasons.is_empty(), reason)
        });
        Ok(judged.collect())
    }

    fn belongs_to(&self, manifest: &Manifest) -> String {
        format!("it belongs to {}", self.owners.of(manifest).describe(&manifest.cluster))
    }

    /// Returns whether `--keep-none` removes this unfinished backup.
    fn is_removed_by_keep_none(&self, manifest: &Manifest) -> bool {
        self.args.keep_none && self.may_delete(manifest) && !manifest.is_recovery()
    }

    /// Decides on the unfinished backups. One is removed when its cluster has a complete backup that is more
    /// than a day newer, unless it belongs to a recovery.
    fn decide_unfinished(&self, unfinished: &[(String, Manifest)]) -> Vec<PruneDecision> {
        let decide = |(name, manifest): &(String, Manifest)| {
            let until = manifest.taken_at_ms.saturating_add(UNFINISHED_MAX_MS);
            let is_replaced = self.owners.backups().iter().any(|(_, complete)| {
                complete.cluster_id == manifest.cluster_id
                    && complete.taken_at_ms > until
                    && self.may_delete(complete)
            });
            let is_given_up =
                (is_replaced && !manifest.is_recovery()) || self.is_removed_by_keep_none(manifest);
            let row = PruneDecision::new(name, manifest, is_given_up, "it was never completed".into());
            PruneDecision { is_unfinished: true, ..row }
        };
        unfinished.iter().filter(|(_, manifest)| self.scope.shows(manifest)).map(decide).collect()
    }

    /// Says how to prune the backups that are shown but out of scope.
    fn report_other_owners(&self, session: &Session) -> Result<(), CommandError> {
        let mut others: BTreeMap<ClusterId, (&ClusterName, usize)> = BTreeMap::new();
        for (_, manifest) in self.owners.backups() {
            if self.scope.shows(manifest) && !self.may_delete(manifest) {
                others.entry(manifest.cluster_id).or_insert((&manifest.cluster, 0)).1 += 1;
            }
        }
        let from = format_from_option(session, self.args.at.from.as_ref())?;
        for (id, (name, count)) in others {
            let owner_text = match self.owners.at(id, 0) {
                owner if owner.is_registered => owner.describe(name),
                _ => format!("a cluster {name} that is not in this inventory"),
            };
            session.ui.say(&format!(
                "note: the rules skip {} of {owner_text}; to apply them there too: backup prune{from} --cluster-id {}, \
                 with the same --keep options",
                numbers::count(count, "backup"),
                short_id(id)
            ));
        }
        Ok(())
    }
}
