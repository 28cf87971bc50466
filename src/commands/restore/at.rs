//! `restore --at` computes the state at a moment as a temporary backup next to the inventory. The rest of the
//! restore then works as with any other backup.

use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_base::text::quoted;
use dkc_cluster::feed::LAG_WARNING_MS;
use dkc_inventory::plan::ClusterAction;
use sha2::{Digest as _, Sha256};

use super::Args;
use crate::archive::continuous::{self, Fold, Folded, Run};
use crate::archive::seal::Identities;
use crate::archive::{self, ArchiveError, Backup, BackupLocation, Manifest, Selection, UnfinishedBackup};
use crate::commands::backup::{DEFAULT_DIRECTORY, archive_error, location, windows};
use crate::error::{CommandError, codes};
use crate::moment::{self, Moment};
use crate::session::Session;
use crate::ui::numbers;

const MISFITS_SHOWN: usize = 20;

/// The temporary backup.
pub struct Computed {
    pub name: String,
    place: BackupLocation,
}

impl Computed {
    /// Deletes the backup, unless a restore that has started may need it to resume.
    pub fn discard(self, session: &Session, is_restored: bool) {
        let past = crate::operation::past(&session.store.journal_dir());
        let unfinished = past.iter().filter(|past| past.done.len() < past.plan.steps.len());
        let is_begun = unfinished.flat_map(|past| &past.plan.steps).any(|step| {
            let read = match step.action.on_cluster() {
                Some(ClusterAction::Restore(from)) => from,
                Some(ClusterAction::RestoreLive(live)) => &live.from,
                _ => return false,
            };
            read.directory == self.place.to_string()
        });
        if is_begun && (!is_restored || session.settings.dry_run) {
            session.ui.say(&format!(
                "the backup {} holds that moment; continue with resume, and delete it afterwards",
                self.name
            ));
        } else if let Err(error) = archive::remove(&self.place) {
            session.ui.warn(&error.to_string());
        }
    }
}

pub fn compute(session: &Session, args: &Args, moment: Moment) -> Result<Computed, CommandError> {
    let place = location(session, args.from.as_ref())?;
    let cluster = source_cluster(&place, args)?;
    let backups = archive::list(&place).map_err(archive_error)?;
    let runs = windows::runs(&place, &cluster, &backups).map_err(archive_error)?;
    let (run, at_ms) = choose(&runs, moment, &cluster)?;
    let identities = args.key.identity.as_deref().map(Identities::read).transpose().map_err(archive_error)?;
    session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
    let local = location(session, None)?;
    let replay = Replay { session, args, place: &place, local, cluster: &cluster, run, at_ms, identities };
    let computed = replay.on_newest_usable_base()?;
    let manifest = Backup::open(&computed.place).map_err(archive_error)?.manifest;
    session
        .ui
        .say(&format!("chose the state of {cluster} at {}", moment::text_with_local(manifest.taken_at_ms)));
    if moment == Moment::Latest {
        warn_if_stale(session, &runs, manifest.taken_at_ms);
    }
    manifest.recovered.iter().for_each(|missing| session.ui.warn(missing));
    if manifest.records() == 0 && (args.live.into_live || args.namespace.is_some() || !args.prefix.is_empty())
    {
        computed.discard(session, false);
        let what = format!("{cluster} had none of the selected keys at that moment");
        let next = "if they were already deleted by then, choose an earlier moment";
        return Err(CommandError::new(&codes::NO_BACKUP, what).now("nothing changed").next(next));
    }
    Ok(computed)
}

/// Warns if the latest moment that can be restored is not as recent as the operator may expect.
fn warn_if_stale(session: &Session, runs: &[Run], chosen_ms: u64) {
    let age_ms = dkc_platform::clock::now_ms().saturating_sub(chosen_ms);
    if let Some(later) = runs.last().filter(|run| run.window().is_none()) {
        session.ui.warn(&windows::without_base(later));
    } else if age_ms > LAG_WARNING_MS {
        let age = humantime::format_duration(Duration::from_secs(age_ms / 1000));
        session.ui.warn(&format!("that moment was {age} ago; no later changes are stored"));
    }
}

/// The inputs for computing one moment, apart from the base.
struct Replay<'a> {
    session: &'a Session,
    args: &'a Args,
    place: &'a BackupLocation,
    /// The directory for the result.
    local: BackupLocation,
    cluster: &'a ClusterName,
    run: &'a Run,
    at_ms: u64,
    identities: Option<Identities>,
}

impl Replay<'_> {
    /// Passes over the bases that are damaged, or that the operator's key cannot read.
    fn on_newest_usable_base(&self) -> Result<Computed, CommandError> {
        let segments = self.place.join(&continuous::directory_name(self.cluster)).shown();
        let mut bases =
            self.run.bases.iter().rev().filter(|(_, base)| base.taken_at_ms <= self.at_ms).peekable();
        let mut first_failure = None;
        while let Some((name, _)) = bases.next() {
            let error = match self.on_base(name) {
                Ok(computed) => return Ok(computed),
                Err(_) if self.session.interrupt.is_requested() => {
                    return Err(CommandError::new(&codes::INTERRUPTED, "interrupted").now("nothing changed"));
                }
                Err(error) => error,
            };
            match &error {
                ArchiveError::Damaged { path, .. }
                | ArchiveError::Locked { path, .. }
                | ArchiveError::WrongKey { path }
                    if !path.starts_with(&segments) => {}
                _ => return Err(archive_error(error)),
            }
            if let Some((earlier, _)) = bases.peek().filter(|_| matches!(error, ArchiveError::Damaged { .. }))
            {
                self.session.ui.warn(&format!("{error}; starting from the earlier backup {earlier} instead"));
            }
            first_failure.get_or_insert(error);
        }
        Err(first_failure.map_or_else(|| CommandError::bug("a window without a base"), archive_error))
    }

    fn on_base(&self, base_name: &str) -> Result<Computed, ArchiveError> {
        let Replay { session, args, at_ms, .. } = *self;
        let mut base = Backup::open(&self.place.join(base_name))?;
        args.key.identity.as_ref().map_or(Ok(()), |file| base.unlock(file))?;
        if !base.is_readable() {
            return Err(base.locked());
        }
        let selection = Selection {
            namespace: args.namespace.as_ref(),
            prefixes: &[&args.live.keys[..], &args.prefix].concat(),
        };
        // The same command finds the result of its interrupted attempt under the same name.
        let inputs = hex::encode(Sha256::digest(format!("{} {at_ms} {selection:?}", base.manifest.digest())));
        let name = format!("at-{}-{}", moment::text(at_ms).replace(['-', ':'], ""), &inputs[..8]);
        let computed = Computed { place: self.local.join(&name), name };
        let Some(unfinished) = UnfinishedBackup::open(&computed.place, &computed.name)? else {
            return Ok(computed);
        };
        let (progress, task) =
            (session.ui.progress(session.settings.output), format!("replay on {base_name}"));
        progress.begin(&task, 100);
        let fold = Fold {
            base: &base,
            run: self.run,
            store: &*self.place.join(&continuous::directory_name(self.cluster)).open()?,
            identities: self.identities.as_ref(),
            selection,
            at_ms,
            on_progress: &|done, total| {
                progress.advance(&task, done * 100 / total, "reading");
                !session.interrupt.is_requested()
            },
        };
        let written = write(session, &fold, &unfinished, &computed.name);
        progress.end(&task, "the base and its changes", written.is_ok());
        if written.is_err() {
            let _ = archive::remove_unfinished(&computed.place);
        }
        written.map(|()| computed)
    }
}

fn write(
    session: &Session,
    fold: &Fold<'_>,
    unfinished: &UnfinishedBackup,
    name: &str,
) -> Result<(), ArchiveError> {
    let recipients = fold.identities.map(Identities::recipients).unwrap_or_default();
    let manifest = fold.base.manifest.derived(name, "computed by restore --at".into(), name, &recipients);
    let mut writer = unfinished.rewrite(&manifest)?;
    let Folded { moment_ms, misfits } =
        fold.write(&session.store.dir().join(DEFAULT_DIRECTORY), &mut writer)?;
    let shown: Vec<String> = misfits
        .iter()
        .take(MISFITS_SHOWN)
        .map(|key| format!("{} in {}", quoted(&key.bytes), key.namespace))
        .collect();
    let left_out = format!(
        "{} left out, because a change did not fit: {}",
        numbers::count(misfits.len(), "key"),
        shown.join(", ")
    );
    let (chunks, recovered) = (writer.finish()?, Vec::from_iter((!misfits.is_empty()).then_some(left_out)));
    unfinished.finish(&Manifest { chunks, recovered, taken_at_ms: moment_ms, ..manifest })
}

/// Returns the cluster that was named, or else the target, or else the only one in the location.
fn source_cluster(place: &BackupLocation, args: &Args) -> Result<ClusterName, CommandError> {
    let followed = continuous::followed_clusters(place).map_err(archive_error)?;
    let wanted = args.source.as_ref().unwrap_or(&args.of.name);
    let names: Vec<&str> = followed.iter().map(ClusterName::as_str).collect();
    let next = match &followed[..] {
        all if all.contains(wanted) => return Ok(wanted.clone()),
        [only] if args.source.is_none() && !args.live.into_live => return Ok(only.clone()),
        [] => "name its place with --from PLACE; backup follow makes one".into(),
        _ => format!("name the cluster with --of: {}", names.join(", ")),
    };
    let what = format!("{place} has no continuous backup of {wanted}");
    Err(CommandError::new(&codes::NO_BACKUP, what).now("nothing changed").next(next))
}

/// Returns the run whose window has the moment.
fn choose<'r>(
    runs: &'r [Run],
    moment: Moment,
    cluster: &ClusterName,
) -> Result<(&'r Run, u64), CommandError> {
    let windows = || runs.iter().filter_map(|run| Some((run, run.window()?)));
    let Some((_, (_, latest_ms))) = windows().next_back() else {
        let what = format!("the continuous backup of {cluster} has no base backup");
        return Err(CommandError::new(&codes::NO_BACKUP, what)
            .now("nothing changed")
            .next("backup follow makes one when it starts; see its output"));
    };
    let at_ms = if let Moment::At(at_ms) = moment { at_ms } else { latest_ms };
    if let Some((run, _)) = windows().rfind(|(_, (from_ms, to_ms))| (from_ms..=to_ms).contains(&&at_ms)) {
        return Ok((run, at_ms));
    }
    let what = format!("the continuous backup of {cluster} does not have {}", moment::text_with_local(at_ms));
    let error = windows().fold(CommandError::new(&codes::NO_BACKUP, what), |error, (_, (from_ms, to_ms))| {
        error.cause(format!(
            "it has every moment from {} to {}",
            moment::text_with_local(from_ms),
            moment::text_with_local(to_ms)
        ))
    });
    let next = match windows().map(|(_, (_, to_ms))| to_ms).rfind(|to_ms| *to_ms < at_ms) {
        Some(before_ms) => format!("the last moment before it: --at {}", moment::text(before_ms)),
        None => "choose a later moment, or an earlier backup: backup list".into(),
    };
    Err(error.now("nothing changed").next(next))
}
