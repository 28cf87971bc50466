//! `repair skip` saves the log entry that has stopped a tablet, and then makes every replica skip it.

use std::path::{Path, PathBuf};

use dkc_base::ids::TabletId;
use dkc_cluster::control::{ControlReply, FailedEntry, ReplicaRequest};
use dkc_inventory::replicas::listed;

use super::servers::Servers;
use crate::errors::{CommandError, codes};
use crate::execution::operation::loss;
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;

/// Only the owner may read the file, because the entry holds applications' keys and values.
const FILE_MODE: u32 = 0o600;

/// Skip the log entry that has stopped a tablet
///
/// Saves the entry to a file on this machine, then commits the decision to skip it to the tablet's log, so
/// that every replica skips it. The writes in the entry are never applied. Refused if a replica has applied
/// the entry: rebuild the stopped replicas instead. A majority of the tablet's servers must run.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  repair skip -n c0 --tablet 3 --entry 1742\n  repair skip -n c0 --tablet 3 --entry 1742 --to entry.json --confirm entry-1742"
)]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// The stopped tablet
    #[arg(long, value_name = "ID")]
    pub tablet: TabletId,
    /// The index of the entry, as status shows it
    #[arg(long, value_name = "INDEX")]
    pub entry: u64,
    /// Save the entry here (default: CLUSTER-tablet-ID-entry-INDEX.json)
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (cluster, tablet, index) = (session.cluster_name(args.of.name.as_ref())?, args.tablet, args.entry);
    let servers = Servers::observe(session, "repair skip", &cluster).await?;
    let replicas = servers.tablet(tablet)?;
    match replicas.blocking_entry() {
        Some((blocking, _)) if blocking == index => {}
        Some((other, _)) => {
            return Err(servers.refusal(format!("tablet {tablet} has stopped at entry {other}")));
        }
        None if replicas.stopped.is_empty() => {
            return Err(servers.refusal(format!("tablet {tablet} has not stopped")));
        }
        None => {
            let reason =
                format!("tablet {tablet} still runs on {}; rebuild the others", listed(&replicas.running));
            return Err(servers.refusal(reason));
        }
    }
    let leader = replicas.leader.ok_or_else(|| {
        servers.refusal(format!("tablet {tablet} has no leader; a majority of its servers must run"))
    })?;
    let read = servers.query(session, leader, tablet, ReplicaRequest::ReadEntry { index }).await?;
    let ControlReply::FailedEntry(entry) = read else {
        return Err(CommandError::bug("no entry in the reply"));
    };
    let path = args.to.unwrap_or_else(|| format!("{cluster}-tablet-{tablet}-entry-{index}.json").into());
    let word = format!("entry-{index}");
    session.ui.say(&format!("skip entry {index} of tablet {tablet} in {cluster}"));
    session.ui.say(&format!("  failure: {}", entry.failure));
    session.ui.say(&format!("  writes that are never applied: {}", entry.writes.len()));
    session.ui.say(&format!("  the entry is first saved to {}", path.display()));
    if !replicas.silent.is_empty() {
        session.ui.warn(&format!(
            "no answer from {}: if a replica there has applied the entry, acknowledged writes are lost, and \
             that replica will need a rebuild",
            listed(&replicas.silent)
        ));
    }
    warn_of_transactions(session, &entry, replicas.silent.is_empty());
    if session.settings.dry_run {
        session.ui.say(&format!("  to confirm: {word}"));
        return session.exit_if_pending(true);
    }
    session.confirm_word("This operation discards the writes of the entry.", &word)?;
    if loss::asks_for_word(session) {
        // A replica that has returned or restarted may have applied the entry.
        let now = Servers::observe(session, "repair skip", &cluster).await?.tablet(tablet)?;
        let is_blocked = now.blocking_entry().is_some_and(|(blocking, _)| blocking == index);
        if !is_blocked || now.silent.iter().any(|number| !replicas.silent.contains(number)) {
            return Err(loss::changed_error(&format!("the replicas of tablet {tablet} have changed")));
        }
    }
    save_failed_entry(&path, &entry).map_err(|error| {
        CommandError::new(
            &codes::ENTRY_FILE,
            format!("repair skip: cannot write {}: {error}", path.display()),
        )
        .now("the entry was not skipped")
        .next("choose another file with --to")
    })?;
    servers.query(session, leader, tablet, ReplicaRequest::SkipEntry { index }).await?;
    session.ui.say(&format!("{cluster}: entry {index} of tablet {tablet} is saved and skipped"));
    Ok(())
}

/// A skipped step counts as a lost message, from which a transaction recovers. It breaks only if a replica
/// has applied the step and answered it.
fn warn_of_transactions(session: &Session, entry: &FailedEntry, all_answered: bool) {
    if !entry.writes.iter().any(|write| write.starts_with(FailedEntry::STEP_PREFIX)) {
        return;
    }
    session.ui.warn(
        "the entry has steps of transactions across slots: the servers repeat those of committed \
         transactions, which may stop the tablet again",
    );
    if !all_answered {
        session.ui.warn("if a replica has applied the entry, these transactions may stay partly applied");
    }
}

/// Writes the entry to `path`. An existing file is replaced only if it holds the same entry, so that the
/// command can be repeated.
fn save_failed_entry(path: &Path, entry: &FailedEntry) -> std::io::Result<()> {
    let is_same = |text: Vec<u8>| {
        serde_json::from_slice(&text).is_ok_and(|item: FailedEntry| item.entry == entry.entry)
    };
    if path.try_exists()? && !is_same(std::fs::read(path)?) {
        return Err(std::io::ErrorKind::AlreadyExists.into());
    }
    let text = serde_json::to_string_pretty(entry)? + "\n";
    dkc_platform::durable_file::replace(path, text.as_bytes(), FILE_MODE)
}
