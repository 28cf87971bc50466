//! Schedules the voter changes that complete a merge (`COMPMERGE`), giving each tablet its own start time (a
//! *turn*).
//!
//! A voter change wakes its group for some seconds and creates a new ring map. Changing all tablets at once
//! would stall requests on every server that is involved in many moves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{NodeId, RingVersion, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{Merge, Move, MoveState};
use tokio::time::Instant;

/// The length of a turn. The schedule gives each turn to at most one tablet of the whole ring, so voter
/// changes are planned at least this far apart.
const TURN_LENGTH: Duration = Duration::from_millis(25);
/// Two moves that add or remove a replica on the same server are scheduled at least this many turns apart, so
/// that the server has few groups awake at a time.
const SERVER_GAP_TURNS: usize = 4;
/// Each server's first moves, up to this number, may be one turn apart instead of `SERVER_GAP_TURNS`. This
/// many awake groups cause no noticeable load.
const BURST_MOVES_MAX: usize = 16;

/// The time of each tablet's voter change in one merge. A query for another merge replaces the schedule.
#[derive(Default)]
pub(crate) struct VoterChangeSchedule(Option<(RingVersion, BTreeMap<TabletId, Instant>)>);

impl VoterChangeSchedule {
    /// Returns the earliest time at which the tablet may change its voters. Each server computes the schedule
    /// itself, and counts the turns from its first call for this merge.
    pub(crate) fn earliest_for(&mut self, merge: &Merge, tablet: TabletId, now: Instant) -> Instant {
        self.0.take_if(|(id, _)| *id != merge.id);
        let (_, turns) = self.0.get_or_insert_with(|| (merge.id, plan(&merge.moves, now)));
        turns.get(&tablet).copied().unwrap_or(now)
    }
}

fn plan(moves: &[Move], first: Instant) -> BTreeMap<TabletId, Instant> {
    let mut free: BTreeSet<usize> = (0..moves.len() * SERVER_GAP_TURNS).gather();
    // For each server, the number of its moves that are scheduled so far, and the turn of the last one.
    let mut servers: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
    let assign_turn = |one: &Move| {
        let affected = || one.add.iter().chain(&one.remove);
        let after = |(count, last): &(usize, usize)| {
            last + if *count < BURST_MOVES_MAX { 1 } else { SERVER_GAP_TURNS }
        };
        let earliest = affected().filter_map(|node| servers.get(node)).map(after).max().unwrap_or(0);
        let turn = free.range(earliest..).next().copied().unwrap_or(earliest);
        free.remove(&turn);
        for node in affected() {
            let (count, last) = servers.entry(*node).or_default();
            (*count, *last) = (*count + 1, turn);
        }
        (one.tablet, first + TURN_LENGTH * turn as u32)
    };
    moves.iter().filter(|one| one.state != MoveState::Done).map(assign_turn).gather()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the turn number of each tablet.
    fn planned_turns(count: u16, move_of: impl Fn(u64) -> (u64, u64, MoveState)) -> Vec<u128> {
        let one = |number: u16| {
            let (add, remove, state) = move_of(number.into());
            Move { tablet: TabletId(number), add: vec![NodeId(add)], remove: vec![NodeId(remove)], state }
        };
        let first = Instant::now();
        let turns = plan(&Vec::from_iter((0..count).map(one)), first);
        turns.values().map(|at| (*at - first).as_millis() / TURN_LENGTH.as_millis()).collect()
    }

    #[test]
    fn a_joining_or_leaving_server_moves_its_first_tablets_fast_and_then_ten_per_second() {
        let want = Vec::from_iter((0..16).chain([19, 23, 27, 31]));
        assert_eq!(planned_turns(20, |number| (99, number, MoveState::CaughtUp)), want);
        assert_eq!(planned_turns(20, |number| (number, 99, MoveState::CaughtUp)), want);
    }

    #[test]
    fn many_servers_share_the_move_rate_of_the_ring() {
        let mut turns = planned_turns(2_000, |number| (number / 100, 100 + number % 50, MoveState::CaughtUp));
        turns.sort();
        assert!(turns.windows(2).all(|two| two[0] < two[1]), "one tablet in a turn");
        let mut spread = planned_turns(2_000, |number| (number % 20, 100 + number % 50, MoveState::CaughtUp));
        spread.sort();
        assert_eq!(spread, Vec::from_iter(0..2_000));
    }

    #[test]
    fn after_a_restart_finished_moves_do_not_delay_the_rest() {
        let state = |number| if number < 98 { MoveState::Done } else { MoveState::CaughtUp };
        assert_eq!(planned_turns(100, |number| (999, number, state(number))), [0, 1]);
    }
}
