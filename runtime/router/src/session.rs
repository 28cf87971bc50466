//! Holds the router's state for each tablet, which is kept across ring maps. It consists of the presumed
//! leader and of the session that lets the tablet detect retried writes.
//!
//! *Invariant (X1):* if the tablet's session table is full, a write goes without a session. Such a write is
//! not sent again once it may have arrived (see [`crate::in_flight`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use dkc_tablet::{KEEP_MIN_MS, REPLIES_PER_SESSION_MAX};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::witnesses::Witnesses;

/// The maximum span of a session's sequence numbers, counted from its oldest unanswered write. It is half the
/// number of replies that a tablet remembers, so the tablet never forgets a reply that may still be needed.
const WINDOW_MAX: usize = REPLIES_PER_SESSION_MAX / 2;

pub(super) struct TabletState {
    pub tablet: TabletId,
    session: Mutex<Arc<Session>>,
    /// When the tablet last refused the session because its session table was full.
    crowded_at: Mutex<Option<Instant>>,
    leader: AtomicU64,
    pub witnesses: Witnesses,
}

/// One session of this router with one tablet.
pub(super) struct Session {
    /// A random id, so that two routers do not share a session. It is never 0, which means "no session".
    pub id: u64,
    sequences: Mutex<Sequences>,
}

/// The window of a session's sequence numbers, which start at 1. `base` is the lowest unanswered number, and
/// `is_answered[i]` belongs to the number `base + i`.
struct Sequences {
    base: u64,
    is_answered: VecDeque<bool>,
}

/// The session and sequence number that were assigned to a write.
pub(super) struct Ticket {
    pub session: Arc<Session>,
    pub sequence: u64,
    pub answered_below: u64,
}

impl Session {
    fn new() -> Arc<Session> {
        let sequences = Mutex::new(Sequences { base: 1, is_answered: VecDeque::new() });
        Arc::new(Session { id: dkc_platform::random::unique_u64().max(1), sequences })
    }

    fn sequences(&self) -> MutexGuard<'_, Sequences> {
        self.sequences.lock()
    }

    /// Marks a write as answered, even if its outcome is unknown. The router never sends this sequence number
    /// again.
    pub(crate) fn finish(&self, sequence: u64) {
        let mut sequences = self.sequences();
        let place = (sequence - sequences.base) as usize;
        sequences.is_answered[place] = true;
        while sequences.is_answered.front() == Some(&true) {
            sequences.is_answered.pop_front();
            sequences.base += 1;
        }
    }

    pub(crate) fn answered_below(&self) -> u64 {
        self.sequences().base
    }
}

impl TabletState {
    pub(crate) fn new(tablet: TabletId, leader: NodeId) -> TabletState {
        let session = Mutex::new(Session::new());
        TabletState {
            tablet,
            session,
            crowded_at: Mutex::default(),
            leader: AtomicU64::new(leader.0),
            witnesses: Witnesses::default(),
        }
    }

    /// Creates the state of a tablet that was split off `parent`. Both share the current session.
    pub(crate) fn split_off(parent: &TabletState, tablet: TabletId, leader: NodeId) -> TabletState {
        let session = Mutex::new(parent.session.lock().clone());
        TabletState { session, ..TabletState::new(tablet, leader) }
    }

    pub(crate) fn note_crowded(&self) {
        *self.crowded_at.lock() = Some(Instant::now());
    }

    /// Returns true if the tablet's session table was recently full. Writes then go without a session,
    /// because each refusal of a session costs a round of replication.
    pub(crate) fn is_crowded(&self, now: Instant) -> bool {
        self.crowded_at.lock().is_some_and(|at| now < at + Duration::from_millis(KEEP_MIN_MS))
    }

    #[cfg(test)]
    fn begin(&self) -> Ticket {
        self.begin_many(1)
    }

    /// Reserves `count` consecutive sequence numbers and returns the ticket of the first.
    ///
    /// One slow write keeps the window of unanswered sequence numbers from advancing. When the window reaches
    /// `WINDOW_MAX`, a new session starts, and the old one ends with its last reply.
    pub(crate) fn begin_many(&self, count: usize) -> Ticket {
        let mut session = self.session.lock();
        if session.sequences().is_answered.len() >= WINDOW_MAX {
            *session = Session::new();
        }
        let mut sequences = session.sequences();
        let sequence = sequences.base + sequences.is_answered.len() as u64;
        sequences.is_answered.extend(std::iter::repeat_n(false, count));
        let answered_below = sequences.base;
        drop(sequences);
        Ticket { session: session.clone(), sequence, answered_below }
    }

    /// Returns the presumed leader.
    pub(crate) fn leader(&self) -> NodeId {
        NodeId(self.leader.load(Ordering::Relaxed))
    }

    pub(crate) fn set_leader(&self, leader: NodeId) {
        self.leader.store(leader.0, Ordering::Relaxed);
    }

    /// Makes the voter after `failed` the presumed leader, unless another command has already changed the
    /// presumed leader.
    pub(crate) fn leader_failed(&self, failed: NodeId, voters: &[NodeId]) {
        let at = voters.iter().position(|voter| *voter == failed).map_or(0, |at| at + 1);
        if let Some(next) = voters.get(at % voters.len().max(1)) {
            let _ = self.leader.compare_exchange(failed.0, next.0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answered_below_field_is_the_lowest_pending_sequence_number() {
        let state = TabletState::new(TabletId(0), NodeId(1));
        let sequences: Vec<u64> = (0..4).map(|_| state.begin().sequence).collect();
        assert_eq!(sequences, [1, 2, 3, 4]);
        let check = |finished: u64, want: u64| {
            let session = state.session.lock().clone();
            session.finish(finished);
            assert_eq!(session.answered_below(), want, "after {finished}");
        };
        check(2, 1);
        check(3, 1);
        check(1, 4);
        check(4, 5);
        let ticket = state.begin();
        assert_eq!((ticket.sequence, ticket.answered_below), (5, 5));
    }

    #[test]
    fn a_new_session_starts_when_one_slow_write_fills_the_window() {
        let state = TabletState::new(TabletId(0), NodeId(1));
        let slow = state.begin();
        for _ in 1..WINDOW_MAX {
            let ticket = state.begin();
            assert_eq!(ticket.session.id, slow.session.id);
            ticket.session.finish(ticket.sequence);
        }
        let next = state.begin();
        assert_ne!(next.session.id, slow.session.id);
        assert_eq!((next.sequence, next.answered_below), (1, 1));
        slow.session.finish(slow.sequence);
    }

    #[test]
    fn writes_go_without_a_session_until_a_full_session_table_may_have_room() {
        let state = TabletState::new(TabletId(0), NodeId(1));
        assert!(!state.is_crowded(Instant::now()));
        state.note_crowded();
        assert!(state.is_crowded(Instant::now()));
        assert!(!state.is_crowded(Instant::now() + Duration::from_millis(KEEP_MIN_MS)));
    }

    #[test]
    fn the_next_voter_becomes_the_presumed_leader_only_if_the_current_one_failed() {
        let voters = [NodeId(7), NodeId(8), NodeId(9)];
        let check = |leader: u64, failed: u64, want: u64| {
            let state = TabletState::new(TabletId(0), NodeId(leader));
            state.leader_failed(NodeId(failed), &voters);
            assert_eq!(state.leader(), NodeId(want), "{leader} led, {failed} failed");
        };
        check(7, 7, 8);
        check(9, 9, 7);
        // Another leader has become known in the meantime.
        check(8, 7, 8);
        // The leader is no longer a voter.
        check(3, 3, 7);
    }
}
