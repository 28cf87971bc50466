//! Drives the real state store and the real Raft log through random sequences of all their operations, kills
//! them between any two file operations, and compares what they recover with a model. `tests/engine` runs
//! this for a given time.
//!
//! ```text
//! this process                                      child process
//!   store_model.rs, log_model.rs -- requests.rs -->   executor.rs: Storage and SharedLog
//!   tracer.rs  <------------ ptrace, at every file operation ---'
//!   disk_image.rs: what a power cut leaves of the files
//!   read_faults.rs: the reads that fail in a start
//! ```
//!
//! After some crashes, one start meets I/O errors. It may fail, but the next one must find all data.
//!
//! A seed determines the operations and the number of file operations before each crash. It does not
//! determine the timing of the engine's and the log's threads, so a failure may need several runs.

mod disk_image;
mod executor;
mod log_model;
mod read_faults;
mod requests;
mod store_model;
mod tracer;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fastrand::Rng;

use self::disk_image::DiskImage;
use self::log_model::LogModel;
use self::read_faults::ReadFaults;
use self::requests::{LogChange, Request, Values};
use self::store_model::StoreModel;
use self::tracer::{Child, Crashed};

/// The number of crashes in the run of one seed.
const CRASHES: usize = 12;
/// The seeds of the short run.
const SEEDS: std::ops::Range<u64> = 0..12;
/// The search for stale counts of blob files gives up after this many seeds.
const SEARCHED_SEEDS: u64 = 300;
const IN_MEMORY: &str = "/dev/shm";
/// The store reclaims no space on a disk that is nearly full.
const ROOM_BYTES: u64 = 1 << 30;

/// The totals of all seeds that have run, which the test prints at its end.
#[derive(Debug, Default)]
struct Coverage {
    seeds: u64,
    requests: u64,
    file_operations: u64,
    kills: u64,
    power_cuts: u64,
    failed_reads: u64,
}

struct Models {
    store: StoreModel,
    log: LogModel,
}

impl Models {
    /// Opens the store and the log, and checks what they have recovered.
    fn open(&mut self, child: &mut Child) -> Result<(), Crashed> {
        child.ask(&Request::Open)?;
        self.log.recover(child)?;
        self.store.recover(child)
    }

    /// Sends random requests until the child is killed.
    fn work(&mut self, child: &mut Child, random: &mut Rng) -> Result<(), Crashed> {
        self.open(child)?;
        loop {
            match random.u8(..100) {
                0..2 => {
                    child.ask(&Request::Close)?;
                    self.open(child)?;
                }
                2..30 => self.log.step(child, random)?,
                _ => self.store.step(child, random)?,
            }
        }
    }
}

/// Returns a directory in memory if there is room. `DiskImage` decides what is durable, so a real sync would
/// only take time.
fn scratch_directory() -> tempfile::TempDir {
    let memory = nix::sys::statvfs::statvfs(IN_MEMORY);
    let has_room = memory.is_ok_and(|it| it.blocks_available() * it.fragment_size() > ROOM_BYTES);
    let directory = if has_room { tempfile::tempdir_in(IN_MEMORY).ok() } else { None };
    directory.unwrap_or_else(|| tempfile::tempdir().unwrap())
}

/// Starts the store and the log on a disk that fails some reads, and then kills them.
fn start_with_read_errors(disk: DiskImage, random: &mut Rng, coverage: &mut Coverage) -> DiskImage {
    let faults = ReadFaults::new(random);
    let request = Request::TryOpen { reads_all: random.bool(), may_find_damage: !faults.is_passing() };
    let count = faults.count.clone();
    let mut child = Child::start(disk, None, false, Some(faults));
    child.ask(&request).unwrap();
    let mut disk = child.end();
    // The kill may have hidden the end of a rename from the tracer.
    disk.note_names();
    coverage.failed_reads += count.load(Ordering::Relaxed);
    disk
}

/// Runs one seed, and panics if the store or the log differs from its model.
fn run(seed: u64, is_unchecked: bool, coverage: &mut Coverage) {
    let random = &mut Rng::with_seed(seed);
    let disk_random = &mut Rng::with_seed(!seed);
    let directory = scratch_directory();
    let mut disk = DiskImage::create(directory.path());
    let values = Values::new(random);
    let mut models = Models { store: StoreModel::new(values, random), log: LogModel::new(values) };
    for _ in 0..CRASHES {
        // A low number makes the crash interrupt the recovery from the previous one.
        let limit = if random.u8(..5) == 0 { random.u64(..40) } else { random.u64(..900) };
        let mut child = Child::start(disk, Some(limit), is_unchecked, None);
        let Err(Crashed) = models.work(&mut child, random) else {
            unreachable!("only a crash ends the work")
        };
        coverage.requests += child.requests;
        coverage.file_operations += limit;
        disk = child.end();
        if random.bool() {
            disk = disk.cut_power(random);
            coverage.power_cuts += 1;
        } else {
            coverage.kills += 1;
        }
        if !is_unchecked && disk_random.bool() {
            disk = start_with_read_errors(disk, disk_random, coverage);
        }
    }
    let mut child = Child::start(disk, None, is_unchecked, None);
    models.open(&mut child).and_then(|()| models.store.compact_and_compare(&mut child)).unwrap();
    child.end();
    coverage.seeds += 1;
}

fn number_in(variable: &str) -> Option<u64> {
    std::env::var(variable)
        .ok()
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} is no number")))
}

#[test]
fn the_real_store_and_log_match_their_models_after_every_crash() {
    let (first, minutes) = (number_in("ENGINE_SEED"), number_in("ENGINE_MINUTES"));
    let seeds = match (first, minutes) {
        (None, None) => SEEDS,
        (Some(seed), None) => seed..seed + 1,
        (first, Some(_)) => first.unwrap_or_else(|| fastrand::u64(..1 << 40))..u64::MAX,
    };
    let until = minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
    let (first, mut coverage) = (seeds.start, Coverage::default());
    for seed in seeds.take_while(|_| until.is_none_or(|until| Instant::now() < until)) {
        let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, false, &mut coverage)));
        assert!(outcome.is_ok(), "seed {seed} failed; repeat it with: tests/engine --seed {seed}");
    }
    println!("from seed {first}: {coverage:?}");
    assert!(coverage.requests > coverage.seeds * CRASHES as u64, "the crashes left no time for requests");
    assert!(coverage.failed_reads > 0 || coverage.seeds == 1, "no read has failed");
}

/// A killed process can leave a rename that is visible but not durable. This kills the log before each file
/// operation up to its second segment. The next process acknowledges a vote, and then the power fails.
#[test]
fn a_power_cut_after_a_kill_loses_nothing_that_was_acknowledged_in_between() {
    let random = &mut Rng::with_seed(0);
    let values = Values::new(random);
    let open =
        |log: &mut LogModel, child: &mut Child| child.ask(&Request::OpenLog).and_then(|_| log.recover(child));
    for limit in 0.. {
        let (directory, mut log) = (scratch_directory(), LogModel::new(values));
        let mut child = Child::start(DiskImage::create(directory.path()), Some(limit), false, None);
        let survived = open(&mut log, &mut child).and_then(|()| {
            (0..2).try_for_each(|first| {
                let payloads = vec![values.of_length(40 << 10, random)];
                log.submit(&mut child, 0, LogChange::Append { first, payloads }, true)?;
                log.submit(&mut child, 0, LogChange::Purge(first, values.of_length(8, random)), true)
            })
        });
        let mut disk = child.end();
        disk.note_names();

        let mut child = Child::start(disk, None, false, None);
        open(&mut log, &mut child).unwrap();
        log.submit(&mut child, 1, LogChange::Vote(values.of_length(8, random)), true).unwrap();

        let mut child = Child::start(child.end().lose_unsynced(), None, false, None);
        open(&mut log, &mut child).unwrap();
        if survived.is_ok() {
            return assert!(limit > 10, "the log has made only {limit} file operations");
        }
    }
}

/// Without the check in `repair/`, the engine deletes blob files that have live values. The gate has the
/// shortest such sequence in `repair/tests.rs`.
#[test]
#[ignore = "a search that takes from seconds to many minutes; run tests/engine --unchecked"]
fn the_crash_test_finds_the_stale_counts_of_blob_files() {
    let finds = |seed: &u64| {
        let failure = catch_unwind(|| run(*seed, true, &mut Coverage::default())).err();
        let message = failure.and_then(|failure| failure.downcast::<String>().ok()).unwrap_or_default();
        message.contains("did not match any blob") || message.contains("should exist")
    };
    let first = number_in("ENGINE_SEED").unwrap_or(0);
    let found = (first..first + SEARCHED_SEEDS).find(finds);
    println!("found by seed {found:?}");
    assert!(found.is_some());
}
