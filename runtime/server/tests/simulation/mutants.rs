//! Activates known bugs (mutants) one at a time. The checkers must detect each of them, which shows that the
//! checkers work.

use dkc_platform::simulation::Mutant;
use parking_lot::Mutex;

use crate::{run_all, scenario};

/// The number of seeds within which a mutant must be detected.
const SEEDS_MAX: u64 = 1_000;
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
const NOT_NOTICED_YET: [Mutant; 3] =
    [Mutant::DropWithoutVoteFloor, Mutant::ReadWhileSplitting, Mutant::ValuesMovedOutOfTurn];

/// The mutants that have a dedicated test for the scenario that exposes them. The tests are in `leases`,
/// `clocks`, `catching_up`, `stalls`, `put_back`, `crowded`, `pauses` and `standby`.
const PLAYED: [Mutant; 21] = [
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
    Mutant::TimeOfCandidate,
    Mutant::TokensByOneClock,
    Mutant::LeaseThroughStandstill,
    Mutant::PromiseForgotten,
    Mutant::LeaseWithoutVote,
    Mutant::LeaseHeldThroughTransfer,
    Mutant::PurgeBehindSnapshot,
];

fn check(mutant: Mutant) {
    let caught = Mutex::new(None);
    run_all(1..SEEDS_MAX + 1, Some(mutant), |run| {
        // A seed that also fails without the mutant does not count as a detection.
        let is_noticed = !run.violations.is_empty() && scenario::run(run.seed, None).violations.is_empty();
        let mut caught = caught.lock();
        if is_noticed && caught.is_none() {
            *caught = Some((run.seed, run.violations.join("; ").replace('\n', " ")));
        }
        caught.is_none()
    });
    match caught.into_inner() {
        Some((seed, what)) => {
            let what: String = what.chars().take(SHOWN_MAX).collect();
            println!("{mutant:?}: seed {seed}: {what}");
        }
        None => panic!("{mutant:?} was not noticed in {SEEDS_MAX} seeds"),
    }
}

#[test]
fn every_mutant_is_noticed() {
    let wanted = std::env::var("MUTANT").ok();
    for mutant in Mutant::ALL {
        let is_wanted = match &wanted {
            Some(wanted) => *wanted == format!("{mutant:?}"),
            None => !NOT_NOTICED_YET.contains(&mutant) && !PLAYED.contains(&mutant),
        };
        if is_wanted {
            check(mutant);
        }
    }
}
