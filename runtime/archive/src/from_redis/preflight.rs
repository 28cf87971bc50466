//! Finds the causes for which a migration would fail later. It changes neither side, and the source does not
//! fork.
//!
//! The checks call the same functions as the migration, so a command that it needs cannot be missed.

use dkc_base::ids::Namespace;
use dkc_inventory::planning::forecast::Growth;
use dkc_kv::operation::KeyAct;
use dkc_resp::reply::ServerReply;

use super::interface::MigrateError;
use super::link::Link;
use super::migration::Migration;
use super::size::{DatabaseToMigrate, measure};
use super::verdict;

/// From this version on, Redis refuses a `PSYNC` with an invalid offset. Earlier versions send a snapshot.
const VERSION_WITH_CHECKED_OFFSET: u32 = 7;

/// The result of a dry run.
#[derive(Debug, Default)]
pub struct Preview {
    pub databases: Vec<DatabaseToMigrate>,
    /// The present keys of the cluster, for which the operator would have to confirm.
    pub at_risk: Vec<(Namespace, u64)>,
    /// Whether those keys are from an interrupted migration.
    pub is_resuming: bool,
    /// The data that would not move, with a line for each reason.
    pub left_out: Vec<String>,
}

/// Reads one key of each database from each shard, which needs the permissions of a comparison.
pub(crate) fn check_read_permissions(migration: &mut Migration<'_>) -> Result<(), MigrateError> {
    let (databases, _) = migration.moving_databases()?;
    for shard in 0..migration.source.addresses().len() {
        for database in &databases {
            let (names, _) = migration.source.scan(shard, *database, "0")?;
            let first = names.into_iter().take(1).map(|name| (*database, name));
            migration.source.fetch(first, false, &mut |_| Ok(()))?;
        }
    }
    Ok(())
}

/// Returns why the source cannot be followed, as far as that is known without `PSYNC`. A user that may run
/// only `PSYNC` would get a snapshot, but could not acknowledge it.
pub(crate) fn replication_refusal(migration: &mut Migration<'_>) -> Result<Option<String>, MigrateError> {
    match migration.source.offsets() {
        Err(MigrateError::Refused(reason)) => return Ok(Some(reason)),
        other => drop(other?),
    }
    probe_for_refusal(migration, &[b"REPLCONF", b"capa", b"eof"], &["NOPERM"])
}

/// Sends a command to each shard, and returns the first error that starts with one of these texts.
fn probe_for_refusal(
    migration: &Migration<'_>,
    command: &[&[u8]],
    beginnings: &[&str],
) -> Result<Option<String>, MigrateError> {
    for address in migration.source.addresses() {
        if let ServerReply::Error(reason) = Link::open(&address, migration.options)?.request(command)?
            && beginnings.iter().any(|beginning| reason.starts_with(beginning))
        {
            return Ok(Some(format!("{address} answered: {reason}")));
        }
    }
    Ok(None)
}

/// Runs all checks, and reads every key that would move.
pub(crate) fn dry_run(migration: &mut Migration<'_>) -> Result<(Preview, Growth), MigrateError> {
    let (options, shell, mut preview) = (migration.options, migration.shell, Preview::default());
    // A server of an early release cannot execute the commands of a migration, not even this read.
    let key = (options.url.database.unwrap_or(0), "dry-run".into());
    migration.target.on_each(&[key], &[KeyAct::Exists { others: Vec::new() }.into()])?;
    if !options.keeps_existing {
        let claims = migration.claims()?;
        claims.warning.inspect(|warning| shell.warn(warning));
        (preview.at_risk, preview.is_resuming) = (claims.at_risk, claims.is_resuming);
    }
    let (databases, growth) = measure(migration)?;
    if !options.keeps_existing && !options.scans {
        warn_of_scan(migration)?;
    }
    preview.left_out = migration.left_out()?;
    if preview.left_out.is_empty() && !options.starts_over {
        verdict::require_keys(migration)?;
    }
    Ok((Preview { databases, ..preview }, growth))
}

/// Warns if the migration would have to scan the source, which needs a longer pause of the writes.
fn warn_of_scan(migration: &mut Migration<'_>) -> Result<(), MigrateError> {
    let checks_offset =
        migration.source.health()?.iter().all(|health| health.version >= VERSION_WITH_CHECKED_OFFSET);
    // Without arguments, the command shows only whether the server knows it.
    let probe: &[&[u8]] = if checks_offset { &[b"PSYNC", b"?", b"dry-run"] } else { &[b"PSYNC"] };
    let refusal = match replication_refusal(migration)? {
        None => probe_for_refusal(migration, probe, &["NOPERM", "ERR unknown command"])?,
        refusal => refusal,
    };
    if let Some(reason) = refusal {
        migration
            .shell
            .warn(&format!("dkc cannot follow the source as a replica, and would scan it: {reason}"));
    }
    Ok(())
}
