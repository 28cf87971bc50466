//! Activates known bugs (mutants) one at a time. The checkers must detect each of them, which shows that the
//! checkers work.

use std::collections::BTreeMap;

use dkc_platform::simulation::Mutant;
use parking_lot::Mutex;

use crate::across_tablets::evaluated::{play_commands, play_layouts};
use crate::run_all;
use crate::scenario::{self, Run};

/// The number of seeds within which a mutant must be detected.
const SEEDS_MAX: u64 = 1_000;
/// A seed that has detected each mutant. A change of the server can give a seed another schedule, and the
/// test then searches all seeds again. An outdated entry therefore only costs time.
const KNOWN_SEEDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/simulation/mutant_seeds.json");
/// The maximum number of characters that are printed of the violations.
const SHOWN_MAX: usize = 300;

/// The mutants that no seed has detected yet, which is a gap in the coverage. They run only when the `MUTANT`
/// variable names them. Each needs a rare sequence of events:
///
/// - `DropWithoutVoteFloor`: a replica must leave, return and vote while an entry that it acknowledged is
///   still in doubt.
/// - `ReadWhileSplitting`: a leader must apply a committed split so slowly that the other replicas apply it
///   and elect a leader for the new tablet first. A client with the old ring map must read from it in that
///   window. The simulation sometimes fills the leader's store at that moment, but a thousand seeds were not
///   enough.
/// - `ValuesMovedOutOfTurn`: a row must be ingested between the two steps that move its value.
/// - `EffectsAtAnyIndex`: a change of members or a split must be appended while the leader evaluates a batch.
const NOT_DETECTED_YET: [Mutant; 4] = [
    Mutant::EffectsAtAnyIndex,
    Mutant::DropWithoutVoteFloor,
    Mutant::ReadWhileSplitting,
    Mutant::ValuesMovedOutOfTurn,
];

/// The mutants whose bug can no longer be switched on.
const IMPOSSIBLE: [Mutant; 2] = [Mutant::LeaderRestore, Mutant::TimeOfCandidate];

/// The mutants that have a dedicated test for the scenario that exposes them. The tests are in `leases`,
/// `clocks`, `catching_up`, `stalls`, `disk_rollback`, `session_limit`, `pauses`, `watches`,
/// `partial_answers`, `script_chains` and `standby`.
const PLAYED: [Mutant; 31] = [
    Mutant::ChainIgnoresFailure,
    Mutant::ChainRetriedEarly,
    Mutant::ScriptAnsweredBeforeCommit,
    Mutant::EvaluationAheadMissesRows,
    Mutant::RestOfFrameReordered,
    Mutant::ClockJumpFollowedAtOnce,
    Mutant::TabletClockStaysAhead,
    Mutant::NoEffectWithoutLease,
    Mutant::WitnessTermIgnored,
    Mutant::WitnessesNotAwaited,
    Mutant::WatchResolvedTooEarly,
    Mutant::FeedSkipsEntry,
    Mutant::FeedReordered,
    Mutant::MarkerTooEarly,
    Mutant::TwoPrimaries,
    Mutant::StandbyReadsWhileApplying,
    Mutant::RemovedLeaderLingers,
    Mutant::RingMapWaitsForDrops,
    Mutant::RetryWithoutSession,
    Mutant::OthersForgotten,
    Mutant::SkippedSplitIgnored,
    Mutant::HibernatesInTransfer,
    Mutant::DesertedLeaderStays,
    Mutant::RestartWakesNoGroup,
    Mutant::OneClockDecides,
    Mutant::TokensByOneClock,
    Mutant::LeaseThroughStandstill,
    Mutant::PromiseForgotten,
    Mutant::LeaseWithoutVote,
    Mutant::LeaseHeldThroughTransfer,
    Mutant::PurgeBehindSnapshot,
];

/// The mutants in the slave, which the simulation does not run. The tests of `dkc-slave` detect them.
const IN_THE_SLAVE: [Mutant; 1] = [Mutant::RefusalFailsLaterStores];

/// The mutants that the tests in `across_tablets::schedules` detect.
const IN_THE_COMMIT_PROTOCOL: [Mutant; 8] = [
    Mutant::ReadIgnoresLock,
    Mutant::TimeoutUnlocks,
    Mutant::WatchedKeyNotLocked,
    Mutant::DecisionIgnoresAbort,
    Mutant::MarkerIgnoresCommit,
    Mutant::ResolveUsesCurrentClock,
    Mutant::MovedCheckedBeforeSession,
    Mutant::FenceIgnoresPreparedParts,
];

/// The mutants that the two scenarios of `across_tablets::evaluated` detect.
const IN_COMMANDS: [Mutant; 4] = [
    Mutant::FlushLocksNoNamespace,
    Mutant::AnswersNotCompared,
    Mutant::DecisionIgnoresAnswers,
    Mutant::EvaluatedReadNotConfirmed,
];
const IN_LAYOUTS: [Mutant; 2] = [Mutant::LastCopyRoundSkipped, Mutant::MovedTwinServesReads];

/// Runs the scenario that detects the mutant, with or without the mutant.
fn run_for(mutant: Mutant, seed: u64, is_active: bool) -> Run {
    let active = is_active.then_some(mutant);
    let mut run = if IN_COMMANDS.contains(&mutant) {
        scenario::run_and_check(seed, active, play_commands)
    } else if IN_LAYOUTS.contains(&mutant) {
        scenario::run_and_check(seed, active, play_layouts)
    } else {
        return scenario::run(seed, active);
    };
    // The checker of the clients' history must notice these mutants without help from the servers.
    run.violations.retain(|violation| !is_active || violation.starts_with("N1: in group"));
    run
}

/// Returns the violations of a run, unless its seed also fails without the mutant.
fn detection(mutant: Mutant, run: &Run) -> Option<(u64, String)> {
    let is_detected = !run.violations.is_empty() && run_for(mutant, run.seed, false).violations.is_empty();
    is_detected.then(|| (run.seed, run.violations.join("; ").replace('\n', " ")))
}

fn search(mutant: Mutant) -> Option<(u64, String)> {
    let caught = Mutex::new(None);
    let run_seed = |seed| run_for(mutant, seed, true);
    run_all(1..SEEDS_MAX + 1, run_seed, |run| {
        let found = detection(mutant, &run);
        let mut caught = caught.lock();
        *caught = caught.take().or(found);
        caught.is_none()
    });
    caught.into_inner()
}

/// Returns a seed that detects the mutant. The `known` seed is tried first.
fn check(mutant: Mutant, known: Option<u64>) -> u64 {
    let name = format!("{mutant:?}");
    let known = known.filter(|seed| *seed <= SEEDS_MAX);
    let found = known.and_then(|seed| detection(mutant, &run_for(mutant, seed, true)));
    let Some((seed, text)) = found.or_else(|| search(mutant)) else {
        panic!("{name} was not noticed in {SEEDS_MAX} seeds")
    };
    if mutant == Mutant::TransactionReadInParts {
        assert!(text.split("; ").all(|violation| violation.starts_with("N1: ")), "seed {seed}: {text}");
    }
    println!("{name}: seed {seed}: {}", text.chars().take(SHOWN_MAX).collect::<String>());
    seed
}

#[test]
fn every_mutant_is_noticed() {
    let wanted = std::env::var("MUTANT").ok();
    let known: BTreeMap<String, u64> =
        serde_json::from_str(&std::fs::read_to_string(KNOWN_SEEDS).unwrap()).expect(KNOWN_SEEDS);
    let mut seeds = known.clone();
    let skipped =
        [&NOT_DETECTED_YET[..], &PLAYED, &IMPOSSIBLE, &IN_THE_SLAVE, &IN_THE_COMMIT_PROTOCOL].concat();
    for &mutant in Mutant::ALL {
        let name = format!("{mutant:?}");
        let is_wanted = match &wanted {
            Some(wanted) => *wanted == name,
            None => !skipped.contains(&mutant),
        };
        if is_wanted {
            let seed = check(mutant, known.get(&name).copied());
            seeds.insert(name, seed);
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(KNOWN_SEEDS, serde_json::to_string_pretty(&seeds).unwrap() + "\n").unwrap();
    } else if seeds != known {
        println!("Some mutants needed a search. `UPDATE=1 tests/simulate every_mutant` saves their seeds.");
    }
}
