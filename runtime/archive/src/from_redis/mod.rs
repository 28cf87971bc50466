//! Moves the keys of a live Redis or Valkey, the *source*, into a cluster, for `data migrate`.
//!
//! ```text
//! source ──PSYNC──▶ feed ──▶ spool ──▶ snapshot, then commands ──▶ follow ──▶ target ──▶ the shell
//!    └────DUMP, SCAN────────────────▶ compare, and copies of single keys ───────┘
//! ```
//!
//! The migration connects to each primary as a replica, stores its snapshot, and replays its commands. If it
//! cannot be sure that a replay gives the right value, it copies that key again instead. Meanwhile it
//! compares both sides. It ends when the source has been idle for a while and the two are equal. If the
//! source refuses replicas, only the comparison runs, and it copies every key that differs.
//!
//! *Invariant:* a command is replayed at most once. After an interruption, each command that may have been
//! applied already causes a copy of its keys.
//!
//! *Invariant:* the migration never writes to the source, and the source's `WAIT` never counts it. It deletes
//! keys only in namespaces that were empty when it began, or for which the operator has agreed to it.
//!
//! *Invariant:* the migration never empties its own copy, which may be the last one. A later snapshot is
//! stored on top of it. If the source has lost its data, the migration ends (`migration.rs`, `history.rs`).
//!
//! All code here blocks. It runs on a thread of its own and reaches the cluster through a [`Shell`].

mod address;
mod compare;
mod feed;
mod finished;
mod follow;
mod health;
mod history;
mod interface;
mod link;
mod migration;
mod preflight;
mod remaining;
mod replicate;
mod retry;
mod size;
mod source;
mod spool;
mod state;
mod target;
mod verdict;

use std::time::{Duration, Instant};

pub use address::SourceUrl;
use dkc_inventory::planning::forecast::Growth;
use dkc_platform::retry::Retry;
pub use interface::{MigrateError, Options, Report, Shell};
use migration::Migration;
pub use preflight::Preview;
use retry::{Attempt, Retries};
pub use size::{DatabaseToMigrate, Outline};
use source::Source;
use state::StateFile;

/// The interval at which a pause checks for an interruption.
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// Checks everything that the migration needs, and changes nothing. Also returns the growth of the cluster.
pub fn dry_run(options: &Options, shell: &dyn Shell) -> Result<(Preview, Growth), MigrateError> {
    inspect(options, shell, preflight::dry_run)
}

/// Describes the migration without reading any key.
pub fn outline(options: &Options, shell: &dyn Shell) -> Result<Outline, MigrateError> {
    inspect(options, shell, size::outline)
}

/// Reads every key of the source, and returns the databases that move and the growth of the cluster.
/// It starts again after a temporary failure.
pub fn measure(
    options: &Options,
    shell: &dyn Shell,
) -> Result<(Vec<DatabaseToMigrate>, Growth), MigrateError> {
    with_retries(options, shell, StateFile::peek(options)?, size::measure)
}

/// Connects to the source for work that changes nothing.
fn inspect<T>(
    options: &Options,
    shell: &dyn Shell,
    work: fn(&mut Migration<'_>) -> Result<T, MigrateError>,
) -> Result<T, MigrateError> {
    let mut state = StateFile::peek(options)?;
    work(&mut Migration::new(options, shell, Source::connect(options, &[])?, &mut state))
}

/// Runs the migration to its end. It reconnects after temporary failures.
pub fn run(options: &Options, shell: &dyn Shell) -> Result<Report, MigrateError> {
    with_retries(options, shell, StateFile::open(options)?, |migration| {
        let outcome = preflight::check_read_permissions(migration).and_then(|()| {
            if options.keeps_existing {
                return remaining::copy(migration);
            }
            replicate::run(migration).map(verdict::Equal::into_report)
        });
        if matches!(outcome, Err(MigrateError::StartOver(_))) {
            migration.state.change(|state| state.positions.clear())?;
        }
        outcome
    })
}

/// Connects to the source, and repeats the work with a new connection after temporary failures.
fn with_retries<T>(
    options: &Options,
    shell: &dyn Shell,
    mut state: StateFile,
    work: impl Fn(&mut Migration<'_>) -> Result<T, MigrateError>,
) -> Result<T, MigrateError> {
    let (mut peers, mut retries) = (Vec::new(), Retries::default());
    // The first connection is not retried, because the address is probably wrong.
    let mut connected = Some(Source::connect(options, &[])?);
    loop {
        let source = connected.take().map_or_else(|| Source::connect(options, &peers), Ok);
        let (started, mut has_forked) = (Instant::now(), false);
        let outcome = source.and_then(|source| {
            peers.clone_from(&source.peers);
            let mut migration = Migration::new(options, shell, source, &mut state);
            let outcome = work(&mut migration);
            has_forked = migration.has_forked;
            outcome
        });
        let error = match outcome {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let can_resume = !state.get().positions.is_empty();
        let (pause, warning) =
            retries.after(error, Attempt { duration: started.elapsed(), has_forked, can_resume })?;
        warning.inspect(|warning| shell.warn(warning));
        let mut waiting = Retry::within(pause, STOP_INTERVAL);
        while waiting.pause_blocking() {
            shell.check_stop()?;
        }
    }
}
