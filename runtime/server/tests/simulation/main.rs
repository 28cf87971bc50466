//! Runs whole clusters in one process, on a simulated network, disk and clock.
//!
//! A seed determines everything in a run. `scenario` drives the run and fills a `Record`, and `checkers` then
//! searches the record for violations. Reproduce a failing seed with `SEED=n tests/simulate`. Use `SEEDS=n
//! tests/simulate` to change the number of seeds.

#![allow(unreachable_pub, reason = "a test exports nothing")]
#![recursion_limit = "256"]

mod accounts;
mod across_tablets;
mod catching_up;
mod checkers;
mod clients;
mod clocks;
mod cluster;
mod commands;
mod disk_rollback;
mod faults;
mod feed;
mod healing;
mod layouts;
mod leases;
mod mutants;
mod namespace_commands;
mod network_latency;
mod operators;
mod partial_answers;
mod pauses;
mod pipelines;
mod queues;
mod record;
mod relay;
mod scale;
mod scenario;
mod script_chains;
mod script_counter;
mod session_limit;
mod slow_reads;
mod stalls;
mod standby;
mod transactions;
mod watches;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use scenario::Run;

/// A seed allocates millions of small objects, which mimalloc does faster than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The default number of seeds.
const SEEDS: u64 = 1_000;
/// The number of failing seeds after which the test stops.
const FAILURES_MAX: usize = 10;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Runs the seeds in parallel, with one thread per core. Passes each result to `take`, and stops when `take`
/// returns false.
pub fn run_all(
    seeds: std::ops::Range<u64>,
    run: impl Fn(u64) -> Run + Sync,
    take: impl Fn(Run) -> bool + Sync,
) {
    let next = AtomicU64::new(seeds.start);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || !take(run(seed)) {
                        next.store(seeds.end, Ordering::Relaxed);
                        return;
                    }
                }
            });
        }
    });
}

/// Prints the servers' logs to stderr if `LOG` holds a filter, such as `LOG=debug`. Each line starts with the
/// simulated time and the host. Use it together with `SEED`.
fn show_log() {
    let Ok(filter) = std::env::var("LOG") else { return };
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_timer(SimulatedTime)
        .with_writer(std::io::stderr);
    // Another test in this process may have installed a subscriber already.
    let _ = subscriber.try_init();
}

struct SimulatedTime;

impl tracing_subscriber::fmt::time::FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        let process = dkc_platform::simulation::process::Process::current();
        let host = process.as_ref().map_or("-", |process| process.host.as_str());
        write!(writer, "{:.3} {host}", dkc_platform::simulation::world().elapsed().as_secs_f64())
    }
}

#[derive(Default)]
struct Totals {
    runs: u64,
    counts: BTreeMap<&'static str, u64>,
    failures: Vec<Run>,
}

impl Totals {
    /// Asserts that each event has occurred, unless fewer seeds have run.
    fn expect(&self, seeds: u64, events: impl IntoIterator<Item = &'static str>) {
        for event in events {
            assert!(
                self.runs < seeds || self.counts.contains_key(event),
                "{} seeds had no {event}",
                self.runs
            );
        }
    }
}

/// Runs the seeds that `SEED`, or `SEEDS` and `FIRST`, select, and fails if any has a violation. `test` is
/// the word that selects the calling test.
fn check_seeds(test: &str, default_seeds: u64, run: impl Fn(u64) -> Run + Sync) -> Totals {
    let seeds = match (number("SEED"), number("SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, seeds) => {
            let first = number("FIRST").unwrap_or(1);
            first..first + seeds.unwrap_or(default_seeds)
        }
    };
    show_log();
    let started = Instant::now();
    let totals = Mutex::new(Totals::default());
    run_all(seeds, run, |run| {
        let mut totals = totals.lock();
        totals.runs += 1;
        for (text, count) in &run.counts {
            *totals.counts.entry(text).or_default() += count;
        }
        if !run.violations.is_empty() {
            println!("seed {}: {}", run.seed, run.violations.join("\n    "));
            totals.failures.push(run);
        }
        totals.failures.len() < FAILURES_MAX
    });
    let totals = totals.into_inner();
    println!("{} seeds in {:.1} s: {:?}", totals.runs, started.elapsed().as_secs_f64(), totals.counts);
    let failed: Vec<u64> = totals.failures.iter().map(|run| run.seed).collect();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} violate a property; reproduce one with SEED=n tests/simulate {test}"
    );
    totals
}

#[test]
fn every_seed_runs_without_violating_an_invariant() {
    check_seeds("every_seed", SEEDS, |seed| scenario::run(seed, None)).expect(SEEDS, layouts::OUTCOMES);
}

#[test]
fn a_seed_runs_the_same_each_time() {
    for seed in [1, 7, 11, 12] {
        assert_eq!(scenario::run(seed, None).digest, scenario::run(seed, None).digest, "seed {seed}");
    }
}
