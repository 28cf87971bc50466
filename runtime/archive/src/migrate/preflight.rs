//! Finds the causes for which a migration would fail later. It changes neither side, and the source does not
//! fork.
//!
//! The checks call the same functions as the migration, so a command that it needs cannot be missed.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_kv::operation::KeyAct;
use dkc_resp::reply::ServerReply;
use dkc_tablet::rows::ROW_OVERHEAD_BYTES;

use super::interface::MigrateError;
use super::link::Link;
use super::migration::Migration;
use super::source::KeyScan;
use super::{remaining, verdict};

/// From this version on, Redis refuses a `PSYNC` with an invalid offset. Earlier versions send a snapshot.
const VERSION_WITH_CHECKED_OFFSET: u32 = 7;

/// The result of a dry run.
#[doc(hidden)]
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

#[doc(hidden)]
#[derive(Debug)]
pub struct DatabaseToMigrate {
    pub number: u64,
    pub namespace: Namespace,
    pub keys: u64,
    /// The approximate size by which the keys would count towards a quota.
    pub bytes: u64,
}

/// Reads one key of each database from each shard, which needs the permissions of a comparison.
pub fn check_read_permissions(migration: &mut Migration<'_>) -> Result<(), MigrateError> {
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
pub fn replication_refusal(migration: &mut Migration<'_>) -> Result<Option<String>, MigrateError> {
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
pub fn dry_run(migration: &mut Migration<'_>) -> Result<Preview, MigrateError> {
    let (options, shell, mut preview) = (migration.options, migration.shell, Preview::default());
    // A server of an early release cannot execute the commands of a migration, not even this read.
    let key = (options.url.database.unwrap_or(0), "dry-run".into());
    migration.target.on_each(&[key], &[KeyAct::Exists { others: Vec::new() }.into()])?;
    if !options.keeps_existing {
        let claims = migration.claims()?;
        (preview.at_risk, preview.is_resuming) = (claims.at_risk, claims.is_resuming);
    }
    let (databases, total) = migration.moving_databases()?;
    let (mut scan, mut seen) = (KeyScan::new(&migration.source, databases.into_iter()), 0);
    let mut sizes = BTreeMap::<u64, u64>::new();
    shell.begin("check", total);
    while let Some(keys) = scan.next_page(&mut migration.source)? {
        shell.check_stop()?;
        seen += keys.len() as u64;
        let Migration { source, target, .. } = &mut *migration;
        let keys = if options.keeps_existing { remaining::unsettled_keys(target, keys)? } else { keys };
        source.fetch(keys, false, &mut |fetched| {
            let Some(saved) = fetched.value else { return Ok(()) };
            let bytes = saved.key.len() + saved.content.as_ref().map_or(0, |content| content.size_bytes());
            let refusal = if options.keeps_existing {
                remaining::refusal(target, &saved)
            } else {
                target.limits().records(saved).err()
            };
            match refusal {
                Some(reason) => drop(target.left_out.insert(fetched.key, reason)),
                None => *sizes.entry(fetched.key.0).or_default() += bytes as u64 + ROW_OVERHEAD_BYTES,
            }
            Ok(())
        })?;
        shell.advance(seen.min(total), "keys".into());
    }
    shell.end(dkc_base::text::count(seen, "key"));
    if !options.keeps_existing && !options.scans {
        warn_of_scan(migration)?;
    }
    preview.left_out = migration.left_out()?;
    if preview.left_out.is_empty() && !options.starts_over {
        verdict::require_keys(migration)?;
    }
    let moving = |(number, keys)| {
        let bytes = sizes.get(&number).copied().unwrap_or(0);
        Some(DatabaseToMigrate { number, namespace: options.namespace_of(number)?, keys, bytes })
    };
    preview.databases = migration.source.databases()?.into_iter().filter_map(moving).collect();
    Ok(preview)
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
