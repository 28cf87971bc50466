//! `--at` computes the state at a moment as a temporary backup next to the inventory. The rest of the
//! restore then works as with any other backup.

mod choice;

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterId, ClusterName, Namespace};
use dkc_base::ordering::Gather;
use dkc_base::text::{join, quoted};
use dkc_cluster::feed::LAG_WARNING_MS;
use dkc_inventory::planning::{ClusterAction, Restoration};
use sha2::{Digest as _, Sha256};

use super::{DEFAULT_DIRECTORY, IdentityArgs, location, places, windows, with_moves_of};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::numbers;
use crate::words::moment::{self, Moment};
use dkc_archive::continuous::{self, Fold, Folded, Run};
use dkc_archive::owners::{SHORT_ID_DIGITS, short_id};
use dkc_archive::seal::Identities;
use dkc_archive::twins::{BackupTwins, Moves};
use dkc_archive::{
    self as archive, ArchiveError, Backup, BackupEntry, BackupLocation, Manifest, Selection, UnfinishedBackup,
};

const MISMATCHES_SHOWN: usize = 20;

/// The options of a command that restores a moment.
pub(crate) struct Wanted<'a> {
    /// The cluster that gets the records, and whether it is in use.
    pub into: &'a ClusterName,
    pub is_live: bool,
    /// The cluster that `--of` names.
    pub source: Option<&'a ClusterName>,
    /// The place, and the command's option for it.
    pub from: Option<&'a BackupLocation>,
    pub from_option: &'static str,
    pub key: &'a IdentityArgs,
    pub namespace: Option<&'a Namespace>,
    pub prefixes: &'a [String],
    /// Whether the operator has chosen `namespace` as one Redis database.
    pub is_one_database: bool,
}

/// The temporary backup.
pub(crate) struct TemporaryBackup {
    pub name: String,
    place: BackupLocation,
}

impl TemporaryBackup {
    fn twins(&self, args: &Wanted<'_>) -> Result<BackupTwins, ArchiveError> {
        let mut backup = Backup::open(&self.place)?;
        args.key.identity.as_ref().map_or(Ok(()), |file| backup.unlock(file))?;
        BackupTwins::read(&backup)
    }

    /// Deletes the backup, unless a restore that has started may need it to resume.
    pub(crate) fn discard(self, session: &Session, is_restored: bool) {
        let past = crate::execution::operation::past(&session.store.journal_dir());
        let unfinished = past.iter().filter(|past| past.done.len() < past.plan.steps.len());
        let is_started = unfinished.flat_map(|past| &past.plan.steps).any(|step| {
            step.action
                .on_cluster()
                .and_then(backup_read_by)
                .is_some_and(|it| it.directory == self.place.to_string())
        });
        if is_started && (!is_restored || session.settings.dry_run) {
            session.ui.say(&format!(
                "the backup {} holds that moment; continue with resume, and delete it afterwards",
                self.name
            ));
        } else if let Err(error) = archive::remove(&self.place) {
            session.ui.warn(&error.to_string());
        }
    }
}

fn backup_read_by(action: &ClusterAction) -> Option<&Restoration> {
    match action {
        ClusterAction::Restore(from) => Some(from),
        ClusterAction::RestoreLive(live) => Some(&live.from),
        ClusterAction::Salvage { newer, .. } => Some(&newer.as_ref()?.from),
        ClusterAction::SalvageEncrypted { salvage, .. } => backup_read_by(salvage),
        _ => None,
    }
}

pub(crate) fn compute(
    session: &Session,
    args: &Wanted<'_>,
    moment: Moment,
    moves: &Moves,
) -> Result<TemporaryBackup, CommandError> {
    let place = source_place(session, args, moment)?;
    let (cluster, runs) = source_runs(session, args, &place, moment)?;
    let (run, at_ms) = choice::run(&runs, moment, &cluster)?;
    let identities = args.key.identity.as_deref().map(Identities::read).transpose()?;
    session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
    let local = location(session, None)?;
    let replay = Replay { session, args, place: &place, local, cluster: &cluster, run, at_ms, identities };
    let moves = &with_moves_of(session, &cluster, moves)?;
    let mut computed = replay.on_newest_usable_base(args.namespace)?;
    if let Some(wanted) = args.namespace {
        // Only the result tells whether the namespace's twin had the data at that moment.
        let stored = computed.twins(args)?.stored_name(wanted, moves);
        if stored != *wanted {
            computed.discard(session, true);
            computed = replay.on_newest_usable_base(Some(&stored))?;
        }
    }
    let manifest = Backup::open(&computed.place)?.manifest;
    if let Err(error) = choice::check_age(run, at_ms, manifest.taken_at_ms, &cluster) {
        computed.discard(session, false);
        return Err(error);
    }
    session
        .ui
        .say(&format!("chose the state of {cluster} at {}", moment::text_with_local(manifest.taken_at_ms)));
    if moment == Moment::Latest {
        warn_if_stale(session, &runs, manifest.taken_at_ms);
        if let Some(end_ms) = choice::end_of_previous_history(&runs, at_ms) {
            let end = moment::text(end_ms);
            session.ui.warn(&format!("{cluster} was created again; for its earlier data, use --at {end}"));
        }
    }
    manifest.recovered.iter().for_each(|missing| session.ui.warn(missing));
    if manifest.records() == 0 || computed.twins(args)?.namespaces().next().is_none() {
        computed.discard(session, false);
        return Err(no_records_error(args, &cluster, &runs, at_ms));
    }
    Ok(computed)
}

/// Returns the error for a moment without records.
fn no_records_error(args: &Wanted<'_>, cluster: &ClusterName, runs: &[Run], at_ms: u64) -> CommandError {
    let is_selective = args.is_live || args.namespace.is_some() || !args.prefixes.is_empty();
    let keys = if is_selective { "none of the selected keys" } else { "no keys" };
    let next = match runs.iter().filter_map(Run::window).map(|(_, to_ms)| to_ms).rfind(|to_ms| *to_ms < at_ms)
    {
        Some(end_ms) => {
            format!("choose an earlier moment; the previous window ends at: --at {}", moment::text(end_ms))
        }
        None => "if they were already deleted by then, choose an earlier moment".into(),
    };
    let message = format!("{cluster} had {keys} at that moment");
    CommandError::unchanged(&codes::NO_BACKUP, message).next(next)
}

/// Warns if the latest moment that can be restored is not as recent as the operator may expect.
fn warn_if_stale(session: &Session, runs: &[Run], chosen_ms: u64) {
    let age_ms = dkc_platform::clock::now_ms().saturating_sub(chosen_ms);
    if let Some(later) = runs.last().filter(|run| run.window().is_none()) {
        session.ui.warn(&windows::describe_run_without_base(later));
    } else if age_ms > LAG_WARNING_MS {
        let age = crate::ui::numbers::duration(age_ms / 1000);
        session.ui.warn(&format!("that moment was {age} ago; no later changes are stored"));
    }
}

/// The inputs for computing one moment, apart from the base.
struct Replay<'a> {
    session: &'a Session,
    args: &'a Wanted<'a>,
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
    fn on_newest_usable_base(&self, namespace: Option<&Namespace>) -> Result<TemporaryBackup, CommandError> {
        let segments = self.place.join(&continuous::directory_name(self.cluster)).shown();
        let mut bases =
            self.run.bases.iter().rev().filter(|(_, base)| base.taken_at_ms <= self.at_ms).peekable();
        let mut first_failure = None;
        while let Some((name, _)) = bases.next() {
            let error = match self.replay_on_base(name, namespace) {
                Ok(computed) => return Ok(computed),
                Err(_) if self.session.interrupt.is_requested() => {
                    return Err(CommandError::unchanged(&codes::INTERRUPTED, "interrupted"));
                }
                Err(error) => error,
            };
            match &error {
                ArchiveError::Damaged { path, .. }
                | ArchiveError::Locked { path, .. }
                | ArchiveError::WrongKey { path }
                    if !path.starts_with(&segments) => {}
                _ => return Err(error.into()),
            }
            if let Some((earlier, _)) = bases.peek().filter(|_| matches!(error, ArchiveError::Damaged { .. }))
            {
                self.session.ui.warn(&format!("{error}; starting from the earlier backup {earlier} instead"));
            }
            first_failure.get_or_insert(error);
        }
        Err(first_failure.map_or_else(|| CommandError::bug("a window without a base"), CommandError::from))
    }

    fn replay_on_base(
        &self,
        base_name: &str,
        namespace: Option<&Namespace>,
    ) -> Result<TemporaryBackup, ArchiveError> {
        let Replay { session, args, at_ms, .. } = *self;
        let mut base = Backup::open(&self.place.join(base_name))?;
        args.key.identity.as_ref().map_or(Ok(()), |file| base.unlock(file))?;
        if !base.is_readable() {
            return Err(base.locked());
        }
        let has_databases = args.prefixes.is_empty() && !args.is_one_database;
        let selection = Selection { namespace, prefixes: args.prefixes, has_databases };
        // The same command finds the result of its interrupted attempt under the same name.
        let inputs = hex::encode(Sha256::digest(format!("{} {at_ms} {selection:?}", base.manifest.digest())));
        let name = format!("at-{}-{}", moment::text(at_ms).replace(['-', ':'], ""), &inputs[..8]);
        let computed = TemporaryBackup { place: self.local.join(&name), name };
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
        let written = write_folded_backup(session, &fold, &unfinished, &computed.name);
        progress.end(&task, "the base and its changes", written.is_ok());
        if written.is_err() {
            let _ = archive::remove_unfinished(&computed.place);
        }
        written.map(|()| computed)
    }
}

fn write_folded_backup(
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
        .take(MISMATCHES_SHOWN)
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

/// Returns the place of the continuous backup: `--from`, or else the default directory if it has the source
/// cluster, or else the only remembered place that has it. Places that cover the moment are preferred.
fn source_place(
    session: &Session,
    args: &Wanted<'_>,
    moment: Moment,
) -> Result<BackupLocation, CommandError> {
    let first = location(session, args.from)?;
    if args.from.is_some() || source_cluster(&first, args, &archive::list(&first)?).is_ok() {
        return Ok(first);
    }
    let mut known = places::remembered(session, Some(args.source.unwrap_or(args.into)))?;
    if known.is_empty() {
        known = places::remembered(session, None)?;
    }
    if let (Moment::At(at_ms), 2..) = (moment, known.len()) {
        let (covering, others): (Vec<_>, Vec<_>) = known
            .into_iter()
            .partition(|place| covers(session, args, &place.location, at_ms).unwrap_or(false));
        known = if covering.is_empty() { others } else { covering };
    }
    let found = places::only_place_with(session, &known, "the continuous backup", |place| {
        let followed = place.followed_clusters()?;
        Ok(!followed.is_empty()
            && source_cluster(&place.location, args, &place.backups()?)
                .is_ok_and(|(name, _)| followed.contains(&name)))
    })?;
    Ok(found.unwrap_or(first))
}

/// Returns whether a window of the source cluster in this place contains the moment.
fn covers(
    session: &Session,
    args: &Wanted<'_>,
    place: &BackupLocation,
    at_ms: u64,
) -> Result<bool, CommandError> {
    let backups = archive::list(place)?;
    let runs = windows::runs(session, place, &source_cluster(place, args, &backups)?.0, &backups)?;
    Ok(runs.iter().filter_map(Run::window).any(|(from_ms, to_ms)| (from_ms..=to_ms).contains(&at_ms)))
}

/// Returns the name of the source cluster, and its id if `--of` names one. The source is the cluster that was
/// named, or else the target, or else the only one in the location.
fn source_cluster(
    place: &BackupLocation,
    args: &Wanted<'_>,
    backups: &[BackupEntry],
) -> Result<(ClusterName, Option<ClusterId>), CommandError> {
    let followed = continuous::followed_clusters(place)?;
    let wanted = args.source.unwrap_or(args.into);
    let manifests = backups.iter().filter_map(|(_, read)| read.as_ref().ok());
    // The first digits of an id suffice, unless they are the name of a cluster or begin several ids.
    let may_be_id = wanted.as_str().len() >= SHORT_ID_DIGITS && !followed.contains(wanted);
    let matching: BTreeMap<ClusterId, &ClusterName> = manifests
        .filter(|item| may_be_id && followed.contains(&item.cluster))
        .filter(|item| {
            item.cluster_id.to_string().starts_with(wanted.as_str())
                || wanted.as_str().parse::<ClusterId>().is_ok_and(|id| id == item.cluster_id)
        })
        .map(|item| (item.cluster_id, &item.cluster))
        .gather();
    if let [(id, cluster)] = matching.into_iter().collect::<Vec<_>>()[..] {
        return Ok((cluster.clone(), Some(id)));
    }
    let next = match &followed[..] {
        all if all.contains(wanted) => return Ok((wanted.clone(), None)),
        [only] if args.source.is_none() && !args.is_live => return Ok((only.clone(), None)),
        [] => format!("name its place with {} PLACE; backup follow makes one", args.from_option),
        _ => format!("name the cluster with --of: {}", join(&followed, ", ")),
    };
    let message = format!("{place} has no continuous backup of {wanted}");
    Err(CommandError::unchanged(&codes::NO_BACKUP, message).next(next))
}

/// Returns the source cluster's name and runs. Runs of other clusters with the same name are left out.
fn source_runs(
    session: &Session,
    args: &Wanted<'_>,
    place: &BackupLocation,
    moment: Moment,
) -> Result<(ClusterName, Vec<Run>), CommandError> {
    let backups = archive::list(place)?;
    let (cluster, named_id) = source_cluster(place, args, &backups)?;
    // A base that lacks a file stays in the list. It may have the selected namespace, and otherwise the
    // replay names the file.
    let mut runs = windows::readable_runs(session, place, &cluster, &backups)?;
    let id = named_id.or_else(|| windows::registered_id(session, &cluster));
    let manifests = backups.iter().filter_map(|(_, read)| read.as_ref().ok());
    // The time of a recovery's backup does not show when its cluster ran.
    let own_backups = manifests.filter(|manifest| Some(manifest.cluster_id) == id && !manifest.is_recovery());
    let wanted = choice::WantedCluster {
        name: &cluster,
        id,
        first_backup_ms: own_backups.map(|manifest| manifest.taken_at_ms).min(),
        // The keys of a cluster in use are replaced with a namesake's only if `--of` names its id.
        accepts_other_id: id.is_none() || (named_id.is_none() && !args.is_live),
    };
    if let Some(id) = choice::cluster_id(&runs, moment, &wanted)? {
        runs.retain(|run| run.cluster_id == id);
        if let Some(own) = wanted.id.filter(|own| *own != id) {
            let message = format!("that moment is from another cluster named {cluster}: {id}, not {own}");
            // Without a question, nobody reads a warning in time.
            let is_unattended = session.settings.yes || session.settings.confirm.is_some();
            if is_unattended && !was_recovered_from(session, &cluster, id, &backups) {
                let next = format!("to restore it, name its id with --of {}", short_id(id));
                return Err(CommandError::unchanged(&codes::NO_BACKUP, message).next(next));
            }
            session.ui.warn(&message);
        }
    }
    Ok((cluster, runs))
}

/// Returns whether the inventory's cluster had this id before a recovery. The evidence is the recovery's
/// journal, or else its backup together with the old servers in the inventory.
fn was_recovered_from(
    session: &Session,
    cluster: &ClusterName,
    id: ClusterId,
    backups: &[BackupEntry],
) -> bool {
    fn salvages(action: &ClusterAction, id: ClusterId) -> bool {
        match action {
            ClusterAction::Salvage { cluster_id, .. } => *cluster_id == id,
            ClusterAction::SalvageEncrypted { salvage, .. } => salvages(salvage, id),
            _ => false,
        }
    }
    let past = crate::execution::operation::past(&session.store.journal_dir());
    let mut actions =
        past.iter().flat_map(|past| &past.plan.steps).filter_map(|step| step.action.on_cluster());
    let mut manifests = backups.iter().filter_map(|(_, read)| read.as_ref().ok());
    actions.any(|action| salvages(action, id))
        || manifests.any(|manifest| manifest.cluster_id == id && manifest.is_recovery())
            && session.inventory().is_ok_and(|inventory| !inventory.removed_of(cluster).is_empty())
}
