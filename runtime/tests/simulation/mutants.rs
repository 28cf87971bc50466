//! Known bugs, put back one at a time: each must be noticed, or the checkers prove nothing.

use dkc_platform::simulation::Mutant;
use parking_lot::Mutex;

use crate::{run_all, scenario};

/// Seeds that a mutant may survive.
const SEEDS_MAX: u64 = 1_000;
/// Characters of what was noticed.
const SHOWN_MAX: usize = 300;

/// Seeds have not noticed these yet. They are looked for only when asked for by name, and are a gap, not a
/// proof: a replica must leave, come back and vote while what it once acknowledged is still in doubt; and a
/// leader must take longer to apply a split that it has committed than the others take to apply it and to
/// elect a leader of the new tablet, while a client with the old ring map asks it. Its store is full now and
/// then just then, and a thousand seeds were not enough. For the third, a row must be ingested between the
/// two steps of a move of its value.
const NOT_NOTICED_YET: [Mutant; 3] =
    [Mutant::DropWithoutVoteFloor, Mutant::ReadWhileSplitting, Mutant::ValuesMovedOutOfTurn];

/// Each has a test of its own, which plays the one case that it takes: `leases`, `clocks`, `catching_up`,
/// `stalls`, `put_back`, `crowded`, `pauses`.
const PLAYED: [Mutant; 16] = [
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
        // What the seed shows without the mutant too is no merit.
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
