//! Decides that both sides are equal. No other code ends a migration that overwrites its namespaces.
//!
//! The claim needs this evidence, in this order:
//!
//! 1. Each server of the source is a primary, or a replica that has just heard from its primary.
//! 2. A comparison has then run to its end and found no difference.
//! 3. The same servers are still the source, and they still have their data.
//! 4. The source has keys.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_platform::retry::Retry;

use super::finished::FinishedMigration;
use super::interface::{MigrateError, Report};
use super::link::SILENCE_MAX;
use super::migration::Migration;
use super::source::Source;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The report of a migration whose two sides are equal. Only [`conclude`] creates it.
pub(crate) struct Equal(Report);

impl Equal {
    pub(crate) fn into_report(self) -> Report {
        self.0
    }
}

/// Runs the last comparison, which returns whether it has found no difference. Returns `None` if it has.
pub(crate) fn conclude<'m>(
    migration: &mut Migration<'m>,
    compare: impl FnOnce(&mut Migration<'m>) -> Result<bool, MigrateError>,
) -> Result<Option<Equal>, MigrateError> {
    await_primaries(migration)?;
    if !compare(migration)? {
        return Ok(None);
    }
    let now = Source::connect(migration.options, &migration.source.peers)?;
    if now.layout != migration.source.layout {
        return Err(resharded_error());
    } else if now.addresses() != migration.source.addresses() {
        // The old primary is idle only because the applications have left it.
        return Err(MigrateError::Temporary("the source has a new primary".into()));
    }
    migration.protect_copy()?;
    let left_out = migration.left_out()?;
    if left_out.is_empty() && !migration.options.starts_over {
        require_keys(migration)?;
    }
    let claimed = migration.state.get().claimed.iter();
    let counts = claimed.map(|database| Ok((*database, migration.target.count(*database)?)));
    let counts: BTreeMap<u64, u64> = counts.collect::<Result<_, MigrateError>>()?;
    let (keys, histories) = (counts.values().sum(), migration.state.get().copied_histories());
    if let Err(error) = FinishedMigration::save(migration.options, counts, histories) {
        migration.shell.warn(&format!(
            "cannot record the migration, so a repetition would not protect this copy: {error}"
        ));
    }
    migration.state.remove()?;
    Ok(Some(Equal(Report { keys, left_out })))
}

pub(crate) fn resharded_error() -> MigrateError {
    MigrateError::StartOver("the slots of the source have moved".into())
}

/// Fails if no key would move, because the address or the database is then probably wrong.
pub(crate) fn require_keys(migration: &mut Migration<'_>) -> Result<(), MigrateError> {
    if migration.moving_databases()?.1 > 0 {
        return Ok(());
    }
    let others: Vec<String> = migration.source.databases()?.keys().map(u64::to_string).collect();
    let advice = match &others[..] {
        [] => "check that it is the right server and has not lost its data".to_owned(),
        _ => format!("its keys are in database {}", others.join(", ")),
    };
    Err(MigrateError::Refused(format!("{} has no keys to move; {advice}", migration.options.url)))
}

/// Waits until each replica among the shards receives something. A replica reports its link as up for a
/// minute after its primary has become unreachable. An idle primary pings its replicas every ten seconds.
fn await_primaries(migration: &mut Migration<'_>) -> Result<(), MigrateError> {
    let (before, mut retry) = (migration.source.health()?, Retry::within(SILENCE_MAX, POLL_INTERVAL));
    let mut now = before.clone();
    while let Some(shard) = (0..now.len()).find(|shard| now[*shard].is_silent_since(&before[*shard])) {
        if !retry.pause_blocking() {
            return Err(MigrateError::Refused(format!(
                "{} is a replica with no link to its primary; migrate from the primary",
                migration.source.addresses()[shard]
            )));
        }
        migration.shell.check_stop()?;
        now = migration.source.health()?;
    }
    Ok(())
}
