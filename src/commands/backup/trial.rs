//! `backup test` restores a backup into a scratch store, compares the two, and records the result.
//!
//! *Invariant:* only a verdict on the backup is recorded. An interruption, a missing key or a scratch store
//! that cannot start leaves the last result in place.

use std::collections::BTreeMap;

use dkc_platform::clock::now_ms;
use serde_json::json;

use super::latest::LATEST;
use super::{
    ExistingBackupArgs, IdentityArgs, Location, VerifyArgs, Whose, find, format_from_option, forms, location,
    location_text, open, read_all_files, unlock, verify, windows,
};
use crate::commands::playground::ScratchStore;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::trial_restore;
use crate::execution::session::Session;
use crate::local::store::BackupTest;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Mark, Shape, Syntax};
use dkc_archive::contents::{Comparison, Contents};
use dkc_archive::live::quota_bytes;
use dkc_archive::twins::BackupTwins;
use dkc_archive::{self as archive, Backup, Pieces, Selection};

/// Restore a backup into a scratch store, compare the two, and record the result
///
/// The scratch store is a temporary server on this machine, so your cluster is not involved. It is removed
/// afterwards, also after a failure or Ctrl-C. Keys that have expired since the backup are counted, but not
/// compared. check --production reports the result of the last test.
///
/// The store is in TMPDIR, or else in /var/tmp, and holds the records unencrypted. It needs free space for
/// twice the data and another 1 GiB.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  backup test\n  backup test -n c0 --identity key.txt\n  backup test nightly --from /mnt/backups"
)]
#[command(add = syntax())]
pub struct TestArgs {
    /// The backup's name (default: the cluster's newest backup)
    #[arg(value_name = "BACKUP", value_parser = archive::check_name)]
    backup: Option<String>,
    #[command(flatten)]
    of: OptionalCluster,
    #[command(flatten)]
    at: Location,
    #[command(flatten)]
    key: IdentityArgs,
    /// Has no effect, because a test always restores
    #[arg(long = "restore", hide = true)]
    _restore: bool,
}

fn syntax() -> Syntax {
    Syntax::new()
        .main("from", Shape::Path)
        .prepare(forms::to_test)
        .mark(Mark::ClusterBeforeText)
        .mark(Mark::YieldsToCluster)
        .search("drill rehearse")
}

/// The comparison of a backup that has passed, or the reason why the backup has failed.
type Verdict = Result<Comparison, CommandError>;

pub(crate) async fn run(session: &Session, args: TestArgs) -> Result<(), CommandError> {
    let from = format_from_option(session, args.at.from.as_ref())?;
    find_and_test(session, args).await.map_err(|error| remedy::with_backup_location(error, &from))
}

async fn find_and_test(session: &Session, args: TestArgs) -> Result<(), CommandError> {
    let whose = args.of.name.as_ref().map_or(Whose::Unnamed, Whose::Own);
    let (name, from) = find(session, args.backup.as_deref().unwrap_or(LATEST), args.at.from.as_ref(), whose)?;
    let place = location(session, from.as_ref())?;
    if windows::cluster_of(&place, &name)?.is_some() {
        session.ui.warn(&format!(
            "{name} is only verified, and no test is recorded, because it holds the changes of a continuous backup"
        ));
        let existing = ExistingBackupArgs { backup: name.clone(), at: Location { from: from.clone() } };
        return verify(session, &VerifyArgs { existing, key: args.key.clone() });
    }
    let mut backup = open(session, &name, from.as_ref())?;
    let owner = &backup.manifest.cluster;
    if let Some(cluster) = args.of.name.as_ref().filter(|cluster| *cluster != owner) {
        let message = format!("{name} is a backup of {owner}, not of {cluster}");
        return Err(CommandError::unchanged(&codes::NO_BACKUP, message)
            .next(remedy::in_backup_location("backup list")));
    }
    unlock(&mut backup, &args.key)?;
    if !backup.is_readable() {
        return Err(backup.locked().into());
    }
    let outcome = judge(session, &backup).await;
    if session.interrupt.is_requested() {
        let error = CommandError::new(&codes::INTERRUPTED, format!("the test of {name} was interrupted"));
        return Err(error.now("no result is recorded"));
    }
    let Some(verdict) = outcome? else { return session.exit_if_pending(true) };
    let reason =
        |error: &CommandError| [std::slice::from_ref(&error.what), &error.cause[..]].concat().join(": ");
    let manifest = &backup.manifest;
    let test = BackupTest {
        backup: name,
        place: location_text(&place)?,
        cluster: manifest.cluster.clone(),
        cluster_id: manifest.cluster_id,
        taken_at_ms: manifest.taken_at_ms,
        tested_at_ms: now_ms(),
        failure: verdict.as_ref().err().map(reason),
    };
    // An undo backup has only some keys, so it says nothing about the cluster's backups.
    if !manifest.is_undo && !session.settings.dry_run {
        session.store.note_backup_test(&test)?;
    }
    let comparison = verdict.map_err(|error| {
        let to = from.map(|_| format!(" --to {}", crate::ui::word(&test.place))).unwrap_or_default();
        error
            .now(format!("{} has failed its test", test.backup))
            .next(format!("backup create -n {}{to}", test.cluster))
    })?;
    show(session, &test, &comparison);
    Ok(())
}

/// Tests an unlocked backup. Fails if the test cannot run, and returns `None` at the end of a dry run.
async fn judge(session: &Session, backup: &Backup) -> Result<Option<Verdict>, CommandError> {
    if !session.settings.dry_run {
        ScratchStore::remove_abandoned(&session.ui)?;
    }
    // The compressed size can refuse a small disk before the whole backup is read.
    ScratchStore::check_space(backup.manifest.bytes())?;
    let name = &backup.manifest.name;
    let summary = match Summary::read(session, &format!("check of {name}"), backup, now_ms()) {
        Ok(summary) => summary,
        Err(error) => return Ok(Some(Err(error))),
    };
    session.ui.say(&ScratchStore::check_space(summary.data_bytes)?);
    if session.settings.dry_run {
        return Ok(None);
    }
    let progress = session.ui.progress(session.settings.output);
    let task = format!("restore of {name}");
    progress.begin(&task, 3);
    progress.advance(&task, 0, "starting the scratch store");
    let scratch = ScratchStore::start(session).await?;
    let (inventory, server) = (scratch.session.inventory()?, scratch.server().await?);
    let on_progress = |text: &str| progress.advance(&task, 1, text);
    let restored =
        trial_restore(&scratch.session, &inventory, &server, backup, &summary.pieces, &on_progress).await;
    progress.advance(&task, 2, "removing the scratch store");
    let removed = scratch.remove().await;
    progress.end(&task, &numbers::count(backup.manifest.records(), "record"), restored.is_ok());
    if let Err(error) = removed {
        session.ui.warn(&format!("the scratch store stays until the next test: {}", error.cause.join("; ")));
    }
    Ok(Some(match restored {
        Ok(contents) => compare(session, backup, summary, contents),
        Err(error) => Err(CommandError::new(&codes::BACKUP_TEST, format!("{name} cannot be restored"))
            .cause(error.to_string())),
    }))
}

/// The result of reading and checking a whole backup.
struct Summary {
    contents: Contents,
    malformed: Option<String>,
    /// The size includes expired records, because a restore writes them too.
    data_bytes: u64,
    pieces: BTreeMap<String, Pieces>,
}

impl Summary {
    fn read(session: &Session, task: &str, backup: &Backup, at_ms: u64) -> Result<Summary, CommandError> {
        let (mut contents, mut malformed, mut data_bytes) = (Contents::at(at_ms), None, 0);
        let (mut pieces, twins) = (BTreeMap::new(), BackupTwins::read(backup)?);
        let add_file = |chunk: &dkc_archive::Chunk, ()| {
            let is_restored = twins.is_restored(&chunk.namespace);
            let read = backup.read_each(chunk, Selection::default(), &mut |record| {
                if !is_restored {
                    return;
                }
                data_bytes += quota_bytes(record, 0);
                if let Err(reason) = contents.add(&chunk.namespace, record) {
                    malformed = Some(reason);
                }
            });
            pieces.insert(chunk.sha256.clone(), read?.1);
            Ok(())
        };
        // A collection may continue in the next file, so the files are read one after the other.
        read_all_files(session, task, backup, |_| (), add_file)?;
        Ok(Summary { contents, malformed, data_bytes, pieces })
    }
}

/// Reads the backup again only if a key or field has expired since its summary was made.
fn compare(session: &Session, backup: &Backup, mut stored: Summary, restored: Contents) -> Verdict {
    if !stored.contents.is_valid_at(restored.at_ms()) {
        let task = format!("comparison with {}", backup.manifest.name);
        stored = Summary::read(session, &task, backup, restored.at_ms())?;
    }
    let mut comparison = stored.contents.compare(restored);
    comparison.differences.extend(stored.malformed);
    if comparison.differences.is_empty() {
        return Ok(comparison);
    }
    let message = format!("the restored data differs from {}", backup.manifest.name);
    Err(CommandError::new(&codes::BACKUP_TEST, message).causes(comparison.differences))
}

fn show(session: &Session, test: &BackupTest, comparison: &Comparison) {
    let mut listing = Listing::new(&["backup", "cluster", "result", "namespaces", "keys", "expired"]);
    let row = json!({
        "backup": test.backup, "cluster": test.cluster, "place": test.place, "result": "passed",
        "namespaces": comparison.namespaces, "keys": comparison.keys, "expired": comparison.expired_keys,
    });
    listing.add(row, &[]);
    session.show(Format::Table, &listing);
    if comparison.keys == 0 {
        session.ui.warn(&format!("{} has no live keys, so a restored cluster would be empty", test.backup));
    }
}
