//! Simulates the world of one seed, in builds with the feature `simulation`. Several nodes run their real
//! code on one thread, under tokio's paused clock. The table lists the parts that are replaced.
//!
//! *Invariant:* a run is determined by its seed. It uses no other clock, thread or source of random numbers.
//!
//! *Invariant:* an ended process has no further effect. None of its tasks is polled, and none of its bytes is
//! sent or stored.
//!
//! | part | in the daemon | in a simulation |
//! |---|---|---|
//! | spawning tasks | [`crate::task`] | Each task belongs to a process, which can be paused or killed at any moment. |
//! | time | `tokio::time::Instant`, [`crate::clock`] | Each host's time of day has an offset and can jump, even by ten years. The clock for leases stops while its host is suspended. |
//! | random numbers | [`crate::random`], openraft | They are derived from the seed. |
//! | TCP and TLS | `runtime/net/src/stream.rs` | Bytes are delayed, but stay in order within a connection. Links can be cut in one or both directions. Identities are claimed without proof. |
//! | the log's disk | `runtime/log/src/disk/` | A power cut loses some or all unsynced records. A killed process leaves them in the page cache. |
//! | the lineage | `runtime/server/src/disk/lineage_file.rs` | The file is replaced atomically. |
//! | fjall | `runtime/storage/src/disk/mod.rs` | An ingestion takes effect when it finishes, and leaves nothing after an earlier crash. Full compactions happen at random. |
//!
//! Certificates, the control socket, full disks, threads and the recovery code of the log and of fjall are
//! not simulated. Whole-program tests and the chaos run cover them.

pub mod disk;
pub mod network;
pub mod process;
pub mod random;
pub mod scope;
pub mod task;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use disk::Disk;
pub use dkc_base::mutant::Mutant;
use network::Network;
use parking_lot::Mutex;
use process::Process;
use random::SeededRng;
use tokio::time::Instant;

/// The time of day at which every world begins, in milliseconds since the Unix epoch.
const START_TIME_MS: u64 = 1_800_000_000_000;

/// The whole simulated world.
pub struct World {
    chance: Mutex<SeededRng>,
    started: Instant,
    network: Network,
    disks: Mutex<BTreeMap<String, Arc<Disk>>>,
    failure: Mutex<Option<String>>,
}

thread_local! {
    static WORLD: RefCell<Option<Arc<World>>> = const { RefCell::new(None) };
}

/// Returns the world of this thread. Panics outside [`run`].
pub fn world() -> Arc<World> {
    WORLD.with_borrow(|world| world.clone()).expect("nothing runs here outside a simulated world")
}

/// Creates a world from `seed` and runs `scenario` in it.
pub fn run<F: Future>(seed: u64, scenario: impl FnOnce() -> F) -> F::Output {
    process::catch_panics();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    // tokio draws random numbers for `select!`; without this they would differ from run to run.
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.build().expect("a runtime without input and output always starts");
    let output = runtime.block_on(scope::scope(seed, async {
        WORLD.set(Some(Arc::new(World {
            chance: Mutex::new(SeededRng::new(seed)),
            started: Instant::now(),
            network: Network::default(),
            disks: Mutex::default(),
            failure: Mutex::default(),
        })));
        scenario().await
    }));
    // Drops the remaining tasks while their world still exists.
    let world = world();
    world.network.end_all();
    drop(runtime);
    WORLD.set(None);
    output
}

impl World {
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the disk of a host, which outlives the host's processes.
    pub fn disk(&self, host: &str) -> Arc<Disk> {
        self.disks.lock().entry(host.to_owned()).or_default().clone()
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns a random number below `bound`.
    pub fn draw(&self, bound: u64) -> u64 {
        self.chance.lock().below(bound)
    }

    /// Returns true with the given probability, in percent.
    pub fn chance(&self, percent: u64) -> bool {
        self.draw(100) < percent
    }

    /// Records a violation. Only the first one is kept.
    pub fn fail(&self, text: String) {
        self.failure.lock().get_or_insert(text);
    }

    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}

/// Returns the time of day on the calling host.
pub fn now_ms() -> u64 {
    let offset_ms = Process::current().map_or(0, |process| process.clock_offset_ms());
    let true_ms = START_TIME_MS + world().elapsed().as_millis() as u64;
    true_ms.saturating_add_signed(offset_ms)
}

/// Returns how far the time of day on the calling host is ahead of its monotonic clock.
pub(crate) fn ahead_us() -> i64 {
    let ahead_us =
        |process: Arc<Process>| process.clock_offset_ms() * 1_000 + process.stood_still().as_micros() as i64;
    Process::current().map_or(0, ahead_us)
}

pub fn unique_u64() -> u64 {
    world().chance.lock().next()
}
