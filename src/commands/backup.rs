//! `backup` writes a consistent snapshot of a cluster to a directory, an SSH host or a bucket, and manages
//! existing backups.

pub(super) mod at;
pub(crate) mod create;
mod deleted;
mod follow;
pub(crate) mod forget;
pub(super) mod forms;
mod history;
mod key;
mod latest;
mod lookup;
pub(crate) mod newest_data;
pub(crate) mod node;
mod parameters;
mod parent;
pub(super) mod places;
mod prune;
mod schedule;
pub(super) mod setup;
mod source;
mod systemd;
pub(crate) mod trial;
pub(crate) mod windows;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_inventory::calendar;
use dkc_kv::VALUE_MAX_BYTES_DEFAULT;
use serde::Serialize;

use self::create::CreateArgs;
use self::follow::FollowArgs;
use self::key::KeyArgs;
pub(crate) use self::latest::{Whose, is_left_by_restore, real_name};
pub(crate) use self::lookup::find;
use self::prune::PruneArgs;
use self::schedule::ScheduleArgs;
pub(crate) use self::schedule::{TimerState, timer_state, units};
pub(crate) use self::source::with_moves_of;
pub(crate) use self::source::{CheckedBackup, Source};
use self::windows::Window;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::loss::ShownBackups;
use crate::execution::session::Session;
use crate::ui::{Format, Listing, numbers};
use crate::words::behaviour::{Behaviour, DryRun, Local, Read, Remote};
use crate::words::syntax::{Clues, Context, Implied, Mark, Shape, Syntax};
use dkc_archive::owners::Owners;
use dkc_archive::{self as archive, ArchiveError, Backup, BackupLocation, Chunk, Manifest, continuous};

/// Back up a cluster, and list, check or delete backups
///
/// A backup is a consistent snapshot of the whole cluster. It contains every write that was acknowledged
/// before it began. Applications keep running, and writes pause for a few milliseconds while the snapshot is
/// taken. A backup is a directory of compressed files with checksums, encrypted with age if you name
/// recipients.
///
/// A cluster remembers the places of its backups, so a backup's name or latest needs no --from. Without
/// --from, prune uses only the backups beside the inventory. In a script, so do list and delete.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  backup create -n c0 --name before-upgrade\n  backup create -n c0 --to /mnt/backups --description \"nightly\"\n  \
                  backup list\n  backup verify before-upgrade\n  backup delete before-upgrade --confirm before-upgrade\n  \
                  backup prune --keep-daily 7 --keep-weekly 5 --dry-run\n  backup schedule -n c0 --every daily --keep-daily 7"
)]
#[command(add = syntax())]
pub enum Args {
    /// Write a backup of a running cluster
    #[command(add = create_syntax())]
    Create(CreateArgs),
    /// Back up every change as it happens, so that restore --at can return to any moment
    #[command(add = Syntax::new().synonyms("continuous").main("to", Shape::Any).search("pitr wal").mark(Mark::NotOnPage))]
    Follow(FollowArgs),
    /// List backups, and the moments that restore --at can restore
    #[command(add = Syntax::new().main("from", Shape::Path))]
    List {
        #[command(flatten)]
        at: Location,
    },
    /// Show the details of a backup
    #[command(add = Syntax::new().main("from", Shape::Path).prepare(forms::existing))]
    Show(ExistingBackupArgs),
    /// Read a whole backup, and check its checksums and that every record can be restored
    #[command(
        after_help = "Without --identity, the files of an encrypted backup are compared with their checksums, but their records are not read. \
                      CLUSTER.changes names the changes of a continuous backup, without its base backups.\n\n\
                      EXAMPLES\n  backup verify before-upgrade\n  backup verify nightly --from /mnt/backups --identity key.txt\n  backup verify c0.changes"
    )]
    #[command(add = Syntax::new().main("from", Shape::Path).prepare(forms::existing))]
    Verify(VerifyArgs),
    /// Delete a backup, or the changes of a continuous backup (CLUSTER.changes)
    #[command(add = delete_syntax())]
    Delete(ExistingBackupArgs),
    /// Delete the backups that no --keep option retains
    #[command(add = prune_syntax())]
    Prune(PruneArgs),
    /// Make backups regularly, and delete old ones: a systemd timer on this machine
    #[command(add = schedule_syntax())]
    Schedule(Box<ScheduleArgs>),
    /// Make a key that reads encrypted backups
    #[command(add = Syntax::new().mark(Mark::NotOnPage))]
    Key(KeyArgs),
    Test(trial::TestArgs),
    Forget(forget::Args),
    Enable(Box<setup::EnableArgs>),
    Disable(setup::DisableArgs),
}

fn schedule_syntax() -> Syntax {
    Syntax::new()
        .nouns("schedule")
        .main("to", Shape::Path)
        .main("every", Shape::Any)
        .prepare(forms::with_period)
        .search("cron nightly daily automatic")
}

fn prune_syntax() -> Syntax {
    Syntax::new()
        .synonyms("cleanup clean gc")
        .main("from", Shape::Path)
        .mark(Mark::Dangerous)
        .search("retention")
}

fn delete_syntax() -> Syntax {
    Syntax::new()
        .main("from", Shape::Path)
        .redirect("--older-than --before --keep --keep-last", "help backup prune")
        .mark(Mark::Dangerous)
}

fn create_syntax() -> Syntax {
    Syntax::new()
        .synonyms("save")
        .main("to", Shape::Path)
        .main("name", Shape::Name)
        .cannot("save bgsave", "save on request; every acknowledged write is on disk")
        .search("s3 checkpoint")
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("snapshot")
        .nouns("backup")
        .implies(implied_subcommand)
        .by_default("list")
        .instead(&[], "backup create --name {}")
        .listing("BACKUP", "backup list")
        .mark(Mark::AllClusters)
        .idiom("back up ...", "create")
        .idiom("bgsave", "create")
        .refuse("backup app|application APP", "a backup has all applications of its cluster", "backup create")
        .idiom("#backup status|history", "list")
        .topic("#backup", "last latest recent", "list")
        .topic("timer", "", "schedule list")
        .idiom("#remove|clean old #backup", "prune")
}

#[derive(Debug, clap::Args)]
pub struct Location {
    /// Where backups are: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory; help backup says when other places count too)
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse)]
    pub from: Option<BackupLocation>,
}

#[derive(Debug, clap::Args)]
pub struct ExistingBackupArgs {
    /// The backup's name, or latest for the newest one
    #[arg(value_name = "BACKUP", value_parser = archive::check_name)]
    pub backup: String,
    #[command(flatten)]
    pub at: Location,
}

impl ExistingBackupArgs {
    /// Finds the backup's place, and replaces `latest`. The real name is then also the confirmation word of
    /// `backup delete`, so a repeated command cannot delete a second backup.
    fn resolved(self, session: &Session) -> Result<Self, CommandError> {
        let (backup, from) = find(session, &self.backup, self.at.from.as_ref(), Whose::Unnamed)?;
        Ok(ExistingBackupArgs { backup, at: Location { from } })
    }

    /// Finds the backup, but accepts a remembered place only if the operator sees it before confirming.
    fn resolved_for_deletion(self, session: &Session) -> Result<Self, CommandError> {
        let has_place = self.at.from.is_some();
        let found = self.resolved(session)?;
        if has_place
            || found.at.from.is_none()
            || (session.is_on_screen() && session.settings.confirm.is_none())
        {
            return Ok(found);
        }
        let (name, from) = (&found.backup, format_from_option(session, found.at.from.as_ref())?);
        let message =
            format!("{name} is not in {}, and deleting it elsewhere needs --from", location(session, None)?);
        Err(CommandError::unchanged(&codes::NO_BACKUP, message).next(format!("backup delete {name}{from}")))
    }
}

#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    pub existing: ExistingBackupArgs,
    #[command(flatten)]
    pub key: IdentityArgs,
}

// The option of commands that read the records of an encrypted backup.
#[derive(Debug, Clone, clap::Args)]
pub struct IdentityArgs {
    /// File with the age identity that an encrypted backup is encrypted to, as age-keygen or backup key wrote
    /// it
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub identity: Option<PathBuf>,
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::Schedule(args) => args.behaviour(),
            Args::List { .. } | Args::Show(_) | Args::Verify(_) | Args::Key(_) => Read(DryRun),
            Args::Create(_) | Args::Follow(_) | Args::Delete(_) | Args::Prune(_) | Args::Forget(_) => {
                Remote(DryRun)
            }
            Args::Enable(_) | Args::Disable(_) => Remote(DryRun),
            Args::Test(_) => Local(DryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let place = match &args {
        Args::Create(args) => args.how.to.as_ref(),
        Args::Show(existing) | Args::Delete(existing) => existing.at.from.as_ref(),
        Args::Verify(args) => args.existing.at.from.as_ref(),
        Args::Prune(args) => args.at.from.as_ref(),
        Args::Follow(_)
        | Args::List { .. }
        | Args::Schedule(_)
        | Args::Key(_)
        | Args::Test(_)
        | Args::Forget(_)
        | Args::Enable(_)
        | Args::Disable(_) => None,
    };
    let from = format_from_option(session, place)?;
    Box::pin(run_subcommand(session, args)).await.map_err(|error| remedy::with_backup_location(error, &from))
}

async fn run_subcommand(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Create(args) => create::run(session, args).await,
        Args::Test(args) => Box::pin(trial::run(session, args)).await,
        Args::Forget(args) => Box::pin(forget::run(session, args)).await,
        Args::Enable(args) => Box::pin(setup::enable(session, *args)).await,
        Args::Disable(args) => Box::pin(setup::disable(session, args)).await,
        Args::Follow(args) => follow::run(session, &args).await,
        Args::List { at } => list(session, &at),
        Args::Show(existing) => show(session, &existing.resolved(session)?),
        Args::Verify(args) => {
            verify(session, &VerifyArgs { existing: args.existing.resolved(session)?, ..args })
        }
        Args::Delete(existing) => {
            let existing = existing.resolved_for_deletion(session)?;
            deleted::recording(session, existing.at.from.as_ref(), |session, outdated| {
                delete(session, &existing, outdated)
            })
            .await
        }
        Args::Prune(args) => {
            if args.at.from.is_none() {
                places::mention_others(session, "prune", args.of.name.as_ref())?;
            }
            deleted::recording(session, args.at.from.as_ref(), |session, outdated| {
                prune::run(session, &args, outdated)
            })
            .await
        }
        Args::Schedule(args) => schedule::run(session, *args).await,
        Args::Key(args) => key::run(session, &args),
    }
}

/// Default location of backups, relative to the inventory's directory.
pub(crate) const DEFAULT_DIRECTORY: &str = crate::local::store::BACKUPS_DIRECTORY;

/// Returns the given backup location or the default one. A local path is made absolute, because an operation
/// may be resumed from another working directory.
pub(crate) fn location(
    session: &Session,
    given: Option<&BackupLocation>,
) -> Result<BackupLocation, CommandError> {
    let path = match given {
        Some(remote @ (BackupLocation::Bucket { .. } | BackupLocation::Host { .. })) => {
            return Ok(remote.clone());
        }
        Some(BackupLocation::Directory(path)) => path.clone(),
        None => session.store.dir().join(DEFAULT_DIRECTORY),
    };
    match std::path::absolute(&path) {
        Ok(path) => Ok(BackupLocation::Directory(path)),
        Err(source) => Err(ArchiveError::File { what: "find", path, source }.into()),
    }
}

/// Returns the ` --from PLACE` option to append to a suggested command, or an empty string for the default
/// location.
pub(crate) fn format_from_option(
    session: &Session,
    given: Option<&BackupLocation>,
) -> Result<String, CommandError> {
    match given {
        Some(_) => Ok(format!(" --from {}", crate::ui::word(&location(session, given)?.to_string()))),
        None => Ok(String::new()),
    }
}

/// Converts a path to a string for a plan. Plans are JSON, so the path must be UTF-8.
pub(crate) fn path_text(path: &Path) -> Result<String, CommandError> {
    let text = path.to_str().map(str::to_owned);
    text.ok_or_else(|| CommandError::usage(format!("{} is not UTF-8", path.display())))
}

/// Converts a path to an absolute one, for a resumed operation or a timer that has another working directory.
pub(crate) fn absolute_text(path: &Path) -> Result<String, CommandError> {
    path_text(&std::path::absolute(path).map_err(|error| CommandError::bug(error.to_string()))?)
}

pub(crate) fn location_text(place: &BackupLocation) -> Result<String, CommandError> {
    path_text(&place.shown())
}

/// Returns a one-line summary of a backup.
fn describe(manifest: &Manifest) -> String {
    let (records, chunks, bytes) = (manifest.records(), manifest.chunks.len(), manifest.bytes());
    let text = if manifest.recovered.is_empty() { "of" } else { "of a recovery, the newest of" };
    let sealed = if manifest.encrypted_to.is_empty() { "" } else { ", encrypted" };
    let needs: Vec<&str> = manifest.needs().into_iter().collect();
    let needs =
        if needs.is_empty() { String::new() } else { format!(" beside those of {}", needs.join(", ")) };
    format!(
        "{} in {}, {}{needs}{sealed}, {text} {}",
        numbers::count(records, "record"),
        numbers::count(chunks, "file"),
        numbers::bytes(bytes),
        time_of(manifest.taken_at_ms)
    )
}

pub(crate) fn time_of(ms: u64) -> String {
    if ms <= calendar::RFC3339_MAX_MS { calendar::to_the_second(ms) } else { String::new() }
}

/// One line of `backup list`.
#[derive(Default, Serialize)]
struct BackupRow<'a> {
    backup: &'a str,
    cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<ClusterId>,
    /// Describes the owner, unless the name of the cluster is enough to find it.
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    time: String,
    records: u64,
    bytes: u64,
    description: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    trouble: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    window: Option<Window>,
}

fn list(session: &Session, at: &Location) -> Result<(), CommandError> {
    let first = location(session, at.from.as_ref())?;
    let listing = listing_of(session, &first)?;
    // A script may choose what to delete from the rows, so it gets the rows of only one place.
    let is_complete = at.from.is_none() && session.is_on_screen();
    let others = if is_complete { places::remembered(session, None)? } else { Vec::new() };
    let show_with_place = |place: &BackupLocation, listing: &Listing| {
        session.ui.data_line(&format!("In {place}:"));
        session.show(Format::Table, listing);
    };
    if others.is_empty() {
        session.show(Format::Table, &listing);
    } else if !listing.rows.is_empty() {
        show_with_place(&first, &listing);
    }
    for place in &others {
        match listing_of(session, &place.location) {
            Ok(listing) if listing.rows.is_empty() => place.warn_skipped(session, places::NOTHING_FOUND),
            Ok(listing) => show_with_place(&place.location, &listing),
            Err(error) => place.warn_skipped(session, &error.what),
        }
    }
    if at.from.is_some() && listing.rows.is_empty() && session.settings.output.is_none() {
        session
            .ui
            .say(&format!("note: there is no backup in {first}; without --from, dkc names the known places"));
    } else if at.from.is_none() && !is_complete {
        places::mention_others(session, "list", None)?;
    }
    Ok(())
}

fn listing_of(session: &Session, location: &BackupLocation) -> Result<Listing, CommandError> {
    let mut listing =
        Listing::new(&["backup", "cluster", "time", "records", "bytes", "description", "trouble", "owner"]);
    let backups = archive::list(location)?;
    // Backups must be listed even if the inventory is lost or damaged.
    let inventory = session.inventory().ok();
    let owners = Owners::new(location, &backups, inventory.as_ref());
    let owner_of = |manifest: &Manifest| {
        let (owner, name) = (owners.of(manifest), &manifest.cluster);
        let has_name_clash = owners.cluster_ids_named(name).len() > 1
            || inventory.as_ref().is_some_and(|inventory| inventory.clusters.contains_key(name));
        (owner.later_histories > 0 || (!owner.is_registered && has_name_clash)).then(|| owner.describe(name))
    };
    for (name, read) in &backups {
        let listed = match &read {
            Ok(manifest) => BackupRow {
                backup: name,
                cluster: manifest.cluster.to_string(),
                cluster_id: Some(manifest.cluster_id),
                owner: owner_of(manifest),
                time: time_of(manifest.taken_at_ms),
                records: manifest.records(),
                bytes: manifest.bytes(),
                description: &manifest.description,
                trouble: owners
                    .missing_parent(manifest)
                    .map(|name| format!("it needs {name}, which is missing"))
                    .or_else(|| {
                        let lacks_files = matches!(owners.has_all_files(name, manifest), Ok(false));
                        lacks_files.then(|| "some of its files are missing, damaged or archived".into())
                    }),
                window: None,
            },
            Err(error) => {
                BackupRow { backup: name, trouble: Some(error.to_string()), ..BackupRow::default() }
            }
        };
        // Scripts may read the plain number from the table.
        let size = session.brief_screen().map_or(listed.bytes.to_string(), |_| numbers::bytes(listed.bytes));
        listing.add(listed, &[("bytes", &size)]);
    }
    for cluster in continuous::followed_clusters(location)? {
        let rows = windows::rows(session, location, &cluster, &backups);
        list_windows(&mut listing, &cluster, rows, windows::registered_id(session, &cluster));
    }
    Ok(listing)
}

/// Adds the rows of a continuous backup. `own` is the id of the inventory's cluster with this name.
fn list_windows(listing: &mut Listing, name: &ClusterName, rows: Vec<windows::Row>, own: Option<ClusterId>) {
    let backup = &continuous::directory_name(name);
    let expected = own.or(rows.first().and_then(|row| row.cluster_id));
    let has_name_clash = rows.iter().any(|row| row.cluster_id != expected);
    for windows::Row { cluster_id, time_ms, description, problem, window } in rows {
        let (cluster, time) = (name.to_string(), time_ms.map(time_of).unwrap_or_default());
        let owner =
            cluster_id.filter(|id| has_name_clash && own != Some(*id)).map(|id| format!("{name} ({id})"));
        let description = &description;
        let row = BackupRow {
            backup,
            cluster,
            cluster_id,
            owner,
            time,
            records: 0,
            bytes: 0,
            description,
            trouble: problem,
            window,
        };
        listing.add(row, &[("records", ""), ("bytes", "")]);
    }
}

fn show(session: &Session, existing: &ExistingBackupArgs) -> Result<(), CommandError> {
    let backup = open(session, &existing.backup, existing.at.from.as_ref())?;
    let manifest = &backup.manifest;
    let mut listing =
        Listing::new(&["backup", "cluster", "time", "records", "bytes", "files", "description"]);
    let row = vec![
        manifest.name.clone(),
        manifest.cluster.to_string(),
        time_of(manifest.taken_at_ms),
        manifest.records().to_string(),
        manifest.bytes().to_string(),
        manifest.chunks.len().to_string(),
        manifest.description.clone(),
    ];
    listing.push(row, manifest);
    session.show(Format::Yaml, &listing);
    Ok(())
}

fn verify(session: &Session, args: &VerifyArgs) -> Result<(), CommandError> {
    let (name, from) = (&args.existing.backup, args.existing.at.from.as_ref());
    let location = location(session, from)?;
    if let Some(cluster) = windows::cluster_of(&location, name)? {
        return windows::verify(session, &location, &cluster, &args.key);
    }
    let mut backup = open(session, name, from)?;
    unlock(&mut backup, &args.key)?;
    let mut largest = 0;
    let check = |chunk: &Chunk| backup.check_and_mark(chunk);
    read_all_files(session, &format!("check of {}", backup.manifest.name), &backup, check, |_, counted| {
        largest = counted?.largest_value_bytes.max(largest);
        Ok(())
    })?;
    if backup.is_readable() {
        archive::twins::BackupTwins::read(&backup)?;
    }
    let manifest = &backup.manifest;
    if largest > VALUE_MAX_BYTES_DEFAULT {
        session.ui.say(&format!("a restore needs a cluster whose value_max_bytes is at least {largest}"));
    }
    let unread = if backup.is_readable() { "" } else { "; its records were not read: that needs --identity" };
    session.ui.data_line(&format!("{}: whole, {}{unread}", manifest.name, describe(manifest)));
    Ok(())
}

fn delete(
    session: &Session,
    existing: &ExistingBackupArgs,
    outdated: &mut deleted::NewestTimes,
) -> Result<(), CommandError> {
    let location = location(session, existing.at.from.as_ref())?;
    if windows::cluster_of(&location, &existing.backup)?.is_some() {
        return windows::delete(session, &location.join(&existing.backup), &existing.backup);
    }
    let place = location.join(&existing.backup);
    let shown = ShownBackups::read(session, &location)?;
    let store = place.open()?;
    // A damaged backup may be deleted, but a directory that is not a backup may not.
    let text = match Manifest::read(&*store) {
        Ok(manifest) => {
            windows::warn_if_first_base(session, &location, &manifest.cluster, &existing.backup);
            describe(&manifest)
        }
        Err(error @ (ArchiveError::NoBackup { .. } | ArchiveError::File { .. })) => {
            return Err(error.into());
        }
        Err(error) => error.to_string(),
    };
    let by = archive::dependants(&location, &existing.backup)?;
    if !by.is_empty() {
        return Err(ArchiveError::Needed { path: place.shown(), by }.into());
    }
    session.ui.say(&format!("deletes {place}: {text}"));
    let found = archive::list(&location)?;
    warn_of_owner(session, &location, &found, &existing.backup)?;
    if session.settings.dry_run {
        return Ok(());
    }
    shown.confirm_word(session, "A backup that is deleted cannot be restored.", &existing.backup)?;
    *outdated = deleted::outdated_times(&found, |name| name == existing.backup);
    archive::remove(&place)?;
    session.ui.say(&format!("{} is deleted", existing.backup));
    Ok(())
}

/// Warns if the backup that is about to be deleted belongs to a namesake of a registered cluster, or is the
/// last restorable one of its owner.
fn warn_of_owner(
    session: &Session,
    place: &BackupLocation,
    found: &[archive::BackupEntry],
    name: &str,
) -> Result<(), CommandError> {
    let inventory = session.inventory().ok();
    let owners = Owners::new(place, found, inventory.as_ref());
    if let Some((_, manifest)) = owners.backups().iter().find(|(other, _)| *other == name) {
        warn_of_name_clash(session, name, manifest);
    }
    let last = owners.last_restorable_among(&BTreeSet::from([name]))?;
    warn_of_last_backups(session, &owners, &last);
    Ok(())
}

/// Warns if the backup's cluster and a cluster in the inventory have the same name but different ids.
fn warn_of_name_clash(session: &Session, name: &str, manifest: &Manifest) {
    let (Ok(inventory), cluster) = (session.inventory(), &manifest.cluster) else { return };
    let owner = Owners::from_manifest_only(manifest, &inventory);
    if !owner.is_registered && inventory.clusters.contains_key(cluster) {
        session.ui.warn(&format!(
            "{name} belongs to {}, not to the {cluster} of this inventory, which has another id",
            owner.describe(cluster)
        ));
    }
}

/// Warns that these backups are the last restorable ones of their owners.
fn warn_of_last_backups(session: &Session, owners: &Owners<'_>, last: &[(&str, &Manifest)]) {
    for (name, manifest) in last {
        let owner = owners.of(manifest).describe(&manifest.cluster);
        session.ui.warn(&format!("this deletes {name}, the last restorable backup of {owner} in this place"));
    }
}

/// Opens the backup `name`. Only its manifest is read.
pub(crate) fn open(
    session: &Session,
    name: &str,
    from: Option<&BackupLocation>,
) -> Result<Backup, CommandError> {
    Backup::open(&location(session, from)?.join(name)).map_err(|error| match error {
        ArchiveError::NoBackup { .. } if continuous::cluster_of_directory(name).is_some() => {
            let advice =
                "if it is in another place, add --from PLACE; to restore from it, use restore --at TIME";
            CommandError::from(error).next(advice)
        }
        error => error.into(),
    })
}

/// Unlocks the backup with the `--identity` file, if one was given.
pub(crate) fn unlock(backup: &mut Backup, key: &IdentityArgs) -> Result<(), CommandError> {
    Ok(key.identity.as_ref().map_or(Ok(()), |file| backup.unlock(file))?)
}

/// Calls `read` for several files of the backup at once, and passes the results to `take` in order. `task` is
/// the title of the progress.
fn read_all_files<T: Send>(
    session: &Session,
    task: &str,
    backup: &Backup,
    read: impl Fn(&Chunk) -> T + Sync,
    mut take: impl FnMut(&Chunk, T) -> Result<(), ArchiveError>,
) -> Result<(), CommandError> {
    let (chunks, mut number) = (&backup.manifest.chunks, 0);
    let progress = session.ui.progress(session.settings.output);
    progress.begin(task, chunks.len() as u64);
    let checked = archive::parallel::read_chunks(chunks, read, |chunk, result| {
        if session.interrupt.is_requested() {
            return Err(CommandError::unchanged(&codes::INTERRUPTED, "interrupted"));
        }
        progress.advance(task, number, &chunk.file);
        number += 1;
        take(chunk, result).map_err(CommandError::from)
    });
    progress.end(task, &numbers::count(chunks.len(), "file"), checked.is_ok());
    checked
}

/// Returns the id of a cluster. Fails if it is not registered, and names `backup VERB` in that error.
fn cluster_id(session: &Session, verb: &str, cluster: &ClusterName) -> Result<ClusterId, CommandError> {
    let text = format!("backup {verb}: cluster {cluster} is not registered");
    let id = session.inventory()?.clusters.get(cluster).map(|known| known.id);
    id.ok_or_else(|| CommandError::unchanged(&codes::UNKNOWN_NAME, text).next("list cluster"))
}

/// Returns the command line that runs `backup VERB` for a cluster with this program.
fn backup_command_line(verb: &str, cluster: &ClusterName) -> Result<Vec<String>, CommandError> {
    let program = std::env::current_exe().map_err(|error| CommandError::bug(error.to_string()))?;
    Ok(vec![path_text(&program)?, "backup".into(), verb.into(), "-n".into(), cluster.to_string()])
}

/// A target or a place asks for a new backup.
fn implied_subcommand(clues: &Clues, _: &Context) -> Implied {
    let has_place = clues.has_option("to dir directory path dest destination out file")
        || clues.bare.iter().any(|word| word.contains('/'));
    if clues.has_option("every") {
        Implied::Subcommand("schedule")
    } else if clues.kind.is_some() || clues.has_option("n") || has_place {
        Implied::Subcommand("create")
    } else if clues.has_unknown {
        Implied::NoSubcommand
    } else {
        Implied::ByTargets
    }
}
