//! The chaos test, which looks for lost writes. `tests/chaos/run` starts it, and `cargo test` only builds it.
//!
//! It deploys five servers, two slaves and two spare hosts in the lab, and connects 64 clients to the slaves.
//! It injects one or two faults at a time. Meanwhile it runs membership operations, and interrupts some of
//! them. At the end it heals the cluster, reads the data back, and checks that all replies are linearizable.
//! A few Redis clients also send pipelines (`pipelines.rs`) and transactions (`transactions.rs`). Others send
//! moves, scripts and flushes to a namespace whose layout changes (`commands.rs`).
//!
//! A run also fails if an operation or the cluster's recovery does not finish, or if it proves too little:
//! fewer than 6,000 operations for each planned minute, or more than 5 % unknown outcomes.

#![allow(unreachable_pub, reason = "a test exports nothing")]

mod application;
mod cluster;
mod commands;
mod diagnosis;
mod faults;
mod keys;
mod load;
mod nemesis;
mod operator;
mod options;
mod pipelines;
mod random;
mod redis;
mod report;
#[allow(dead_code)]
#[path = "../it/support/mod.rs"]
mod support;
mod transactions;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::Cluster;
use options::{Options, ParsedCommand};

/// This binary does nothing unless this is its first argument.
const WORD: &str = "chaos";
/// A run needs this many operations for each second of its planned duration, or it proves too little. On a
/// slow machine, the faults continue until it has them.
const OPERATIONS_PER_PLANNED_S: usize = 100;
/// A run that still lacks operations after this multiple of its planned duration is stuck, and fails.
const EXTENSION_MAX: u32 = 4;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    // cargo-nextest asks every test program for its tests, and fails on any other output. This one has none.
    if args.iter().any(|word| word == "--list") {
        return ExitCode::SUCCESS;
    }
    if args.first().map(String::as_str) != Some(WORD) {
        println!("chaos: not asked for; tests/chaos/run runs it");
        return ExitCode::SUCCESS;
    }
    match Options::parse(&args[1..]) {
        Ok(ParsedCommand::Run(options)) => run(&options),
        Ok(ParsedCommand::Check(file)) => report::check_kept(&file),
        Err(reason) => {
            eprintln!("chaos: {reason}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> ExitCode {
    println!("seed {}, {:.1} minutes of faults", options.seed, options.duration.as_secs_f64() / 60.0);
    let is_interrupted = Arc::new(AtomicBool::new(false));
    watch_signals(is_interrupted.clone());
    let cluster = Cluster::deploy();
    let epoch = Instant::now();
    let load = load::Load::start(&cluster, options.seed, epoch);
    if options.checks_problems {
        let has_passed = diagnosis::run(&cluster, options);
        load.stop();
        return if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let pipelines = pipelines::Pipelines::start(&cluster);
    let transactions = transactions::Transactions::start(&cluster, options.seed, epoch);
    let commands = commands::Commands::start(&cluster, options.seed, epoch);
    let operations_min = options.duration.as_secs() as usize * OPERATIONS_PER_PLANNED_S;
    let keep_on = || {
        let is_short = load.operations() < operations_min;
        let limit = options.duration * if is_short { EXTENSION_MAX } else { 1 };
        epoch.elapsed() < limit && !is_interrupted.load(Ordering::Relaxed)
    };
    let (faults, operations) = std::thread::scope(|scope| {
        let operator = scope.spawn(|| operator::operate(&cluster, options, epoch, &keep_on));
        let faults = nemesis::run(&cluster, options, epoch, &keep_on);
        (faults, operator.join().expect("the operator's thread"))
    });
    let duration = epoch.elapsed();
    let healing = Instant::now();
    let healed = cluster.wait_for_health();
    let heal_time = healing.elapsed();
    let mut history = load.stop();
    let read = match &healed {
        Ok(()) => load::read_all_keys(&cluster, &mut history, epoch),
        Err(_) => Err("nothing was read at the end: the cluster was not whole".to_owned()),
    };
    let collections = pipelines.check(&cluster);
    let serializable = transactions.check(&cluster);
    let moved = commands.check(&cluster);
    let layouts = if options.has_membership { operator::check_layout_changes(&operations) } else { Ok(()) };
    let run = report::Run {
        seed: options.seed,
        duration,
        operations_min,
        history,
        faults,
        operations,
        heal_time,
        problems: [healed, read, collections, serializable, moved, layouts]
            .into_iter()
            .filter_map(Result::err)
            .collect(),
        is_interrupted: is_interrupted.load(Ordering::Relaxed),
    };
    report::conclude(&cluster, run)
}

/// Stop cleanly on Ctrl-C. The faults end, and the history so far is checked.
fn watch_signals(is_interrupted: Arc<AtomicBool>) {
    use tokio::signal::unix::{SignalKind, signal};
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut interrupt = signal(SignalKind::interrupt()).expect("the signal can be watched");
            let mut terminate = signal(SignalKind::terminate()).expect("the signal can be watched");
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            is_interrupted.store(true, Ordering::Relaxed);
        });
    });
}

/// Returns the microseconds since the run began, which histories use as their time.
fn since(epoch: Instant) -> u64 {
    epoch.elapsed().as_micros() as u64
}

/// Sleeps in small steps, so that it notices the end of the run.
fn pause(time: Duration, keep_on: &dyn Fn() -> bool) {
    const STEP: Duration = Duration::from_millis(50);
    let until = Instant::now() + time;
    while Instant::now() < until && keep_on() {
        std::thread::sleep(STEP.min(until.saturating_duration_since(Instant::now())));
    }
}
