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
//! *Invariant:* the migration never writes to the source. It deletes keys only in namespaces that were empty
//! when it began, or for which the operator has agreed to it.
//!
//! All code here blocks. It runs on a thread of its own and reaches the cluster through a [`Shell`].

mod address;
mod compare;
mod feed;
mod follow;
mod interface;
mod link;
mod migration;
mod remaining;
mod replicate;
mod source;
mod spool;
mod state;
mod target;

use std::time::{Duration, Instant};

pub use address::SourceUrl;
use dkc_base::ids::Namespace;
pub use interface::{MigrateError, Options, Report, Shell};
use migration::Migration;
use source::Source;
use state::StateFile;
use target::Target;

/// The migration gives up after failing for this long, or after this many separate outages.
const RETRY_MAX: Duration = Duration::from_secs(120);
const OUTAGES_MAX: u32 = 50;
/// A failure after an attempt that has lasted this long begins a new outage.
const RECOVERED_AFTER: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The most times that the copy starts over. A source that is flushed regularly would never be finished.
const RESTARTS_MAX: u32 = 5;

/// Connects to the source, and returns the number of keys that would move into each namespace.
pub fn preview(options: &Options) -> Result<Vec<(u64, Namespace, u64)>, MigrateError> {
    let databases = Source::connect(options, &[])?.databases()?;
    let moving = |(database, keys)| Some((database, options.namespace_of(database)?, keys));
    Ok(databases.into_iter().filter_map(moving).collect())
}

/// Runs the migration to its end. It reconnects after temporary failures.
pub fn run(options: &Options, shell: &dyn Shell) -> Result<Report, MigrateError> {
    let mut state = StateFile::open(options)?;
    let (mut peers, mut restarts, mut outages, mut failing_since) = (Vec::new(), 0, 0, None);
    // The first connection is not retried, because the address is probably wrong.
    let mut connected = Some(Source::connect(options, &[])?);
    loop {
        let source = connected.take().map_or_else(|| Source::connect(options, &peers), Ok);
        let began = Instant::now();
        let attempt = source.and_then(|source| {
            peers.clone_from(&source.peers);
            let mut migration =
                Migration { options, shell, source, target: Target::new(options, shell), state: &mut state };
            if options.keeps_existing {
                remaining::copy(&mut migration)
            } else {
                replicate::run(&mut migration)
            }
        });
        match attempt {
            Ok(report) => return Ok(report),
            Err(MigrateError::StartOver(why)) if restarts < RESTARTS_MAX => {
                restarts += 1;
                shell.warn(&format!("{why}; the copy starts over"));
                state.change(|state| state.positions.clear())?;
            }
            Err(MigrateError::Temporary(why)) => {
                if began.elapsed() >= RECOVERED_AFTER || failing_since.is_none() {
                    shell.warn(&format!("{why}; trying again"));
                    (outages, failing_since) = (outages + 1, Some(Instant::now()));
                }
                if outages > OUTAGES_MAX || failing_since.is_some_and(|since| since.elapsed() > RETRY_MAX) {
                    return Err(MigrateError::Temporary(why));
                }
                std::thread::sleep(RETRY_PAUSE);
                shell.check_stop()?;
            }
            Err(error) => return Err(error),
        }
    }
}
