//! Decides when an open planned promotion ends without success: at its deadline, when it is cancelled, or
//! when its shell stops sending heartbeats.
//!
//! The *terms* are stored behind the order, so they also bind a later driver. Heartbeats are kept only in
//! memory, and the shell sends them to every server.

use bytes::Bytes;
use dkc_cluster::feed::{ClusterRole, Order};
use dkc_cluster::promotion::{PROMOTION_MAX, SILENCE_MAX};
use dkc_kv::codec::{pack, unpack};
use dkc_kv::standby::StandbyState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::note::Note;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// The deadline by the servers' clocks, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
    /// Whether a heartbeat of the shell had arrived when the terms were made. Only then can the shell's
    /// silence end the promotion.
    pub has_heartbeats: bool,
    pub is_cancelled: bool,
}

impl Terms {
    pub(crate) const CANCELLED: Terms = Terms { deadline_ms: 0, has_heartbeats: false, is_cancelled: true };

    pub(crate) fn starting_at(now_ms: u64, has_heartbeats: bool) -> Terms {
        Terms { deadline_ms: now_ms + PROMOTION_MAX.as_millis() as u64, has_heartbeats, is_cancelled: false }
    }

    /// Returns the terms of the stored order. An order in the old stored form has none.
    pub(crate) fn from_state(state: &StandbyState) -> Option<Terms> {
        unpack::<(u64, Order, Terms)>(&state.order, "order").ok().map(|(_, _, terms)| terms)
    }

    /// Returns the stored form of a planned promotion with these terms.
    pub(crate) fn order(self, number: u64) -> Bytes {
        pack(&(number, Order::Promote, self))
    }
}

/// A planned promotion that can still end without success, as a driver found it at its start.
pub(crate) struct OpenPromotion {
    pub number: u64,
    terms: Terms,
    /// Whether an earlier driver has asked the primary to pause for it.
    has_paused: bool,
    /// When this server first worked on it.
    found_at: Instant,
}

/// The reason why a planned promotion ends without success.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AbortReason {
    Cancelled,
    /// Its pause failed or was interrupted. One order pauses writes at most once.
    PauseFailed,
    /// Its shell has stopped sending heartbeats.
    Abandoned,
    Overdue,
}

/// One server's in-memory state of the latest planned promotion. The first element of each tuple is the
/// number of the order.
#[derive(Default)]
pub(crate) struct Promotions {
    /// The last heartbeat.
    last_heartbeat: Mutex<Option<(u64, Instant)>>,
    /// When this server first worked on the order, by its own clock and in milliseconds since the Unix epoch.
    found: Mutex<Option<(u64, Instant, u64)>>,
}

impl Promotions {
    pub(crate) fn record_heartbeat(&self, number: u64, now: Instant) {
        *self.last_heartbeat.lock() = Some((number, now));
    }

    pub(crate) fn heartbeat_at(&self, number: u64) -> Option<Instant> {
        self.last_heartbeat
            .lock()
            .filter(|(heartbeat_number, _)| *heartbeat_number == number)
            .map(|(_, at)| at)
    }

    /// Returns the open order if it is a planned promotion in which the standby is not yet taking over.
    pub(crate) fn open(&self, note: &Note, state: &StandbyState, now_ms: u64) -> Option<OpenPromotion> {
        let (number, Order::Promote) = note.open_order(state)? else { return None };
        if note.role != ClusterRole::Standby || note.is_promoting {
            return None;
        }
        let mut found = self.found.lock();
        let known = found.filter(|(found, ..)| *found == number);
        let (_, found_at, found_ms) = *found.insert(known.unwrap_or((number, Instant::now(), now_ms)));
        let terms = Terms::from_state(state).unwrap_or(Terms::starting_at(found_ms, false));
        Some(OpenPromotion { number, terms, has_paused: note.paused_for == Some(number), found_at })
    }

    /// Returns whether the shell has sent a heartbeat since this server found the order. A new driver waits
    /// for one, because the shell may have been killed while the cluster had no driver.
    pub(crate) fn may_start(&self, open: &OpenPromotion) -> bool {
        !open.terms.has_heartbeats || self.heartbeat_at(open.number).is_some_and(|at| at >= open.found_at)
    }

    pub(crate) fn abort_reason(
        &self,
        open: &OpenPromotion,
        now: Instant,
        now_ms: u64,
    ) -> Option<AbortReason> {
        let silent_since = self.heartbeat_at(open.number).map_or(open.found_at, |at| at.max(open.found_at));
        if open.terms.is_cancelled {
            Some(AbortReason::Cancelled)
        } else if open.has_paused {
            Some(AbortReason::PauseFailed)
        } else if open.terms.has_heartbeats && now > silent_since + SILENCE_MAX {
            Some(AbortReason::Abandoned)
        } else {
            (now_ms >= open.terms.deadline_ms).then_some(AbortReason::Overdue)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE_MS: u64 = PROMOTION_MAX.as_millis() as u64;

    fn standby() -> Note {
        Note { role: ClusterRole::Standby, ..Note::default() }
    }

    fn state_with(order: Bytes) -> StandbyState {
        StandbyState { order, ..StandbyState::default() }
    }

    #[test]
    fn a_promotion_keeps_its_deadline_when_another_server_takes_it_over() {
        let (server, state) = (Promotions::default(), state_with(Terms::starting_at(0, false).order(7)));
        let open = server.open(&standby(), &state, DEADLINE_MS - 1).unwrap();
        let later = open.found_at + 2 * SILENCE_MAX;
        assert!(server.may_start(&open), "its terms need no heartbeats");
        assert_eq!(server.abort_reason(&open, later, DEADLINE_MS - 1), None);
        assert_eq!(server.abort_reason(&open, later, DEADLINE_MS), Some(AbortReason::Overdue));
    }

    #[test]
    fn a_promotion_without_a_stored_deadline_keeps_one_deadline_across_driver_restarts() {
        let (server, state) = (Promotions::default(), state_with(pack(&(7_u64, Order::Promote))));
        let ending = |now_ms| {
            let open = server.open(&standby(), &state, now_ms).unwrap();
            server.abort_reason(&open, open.found_at, now_ms)
        };
        assert_eq!([5, DEADLINE_MS, DEADLINE_MS + 5].map(ending), [None, None, Some(AbortReason::Overdue)]);
    }

    #[test]
    fn a_promotion_starts_and_continues_only_with_its_own_heartbeats() {
        let (server, state) = (Promotions::default(), state_with(Terms::starting_at(0, true).order(7)));
        let open = server.open(&standby(), &state, 0).unwrap();
        let later = open.found_at + 2 * SILENCE_MAX;
        server.record_heartbeat(8, later);
        assert!(!server.may_start(&open));
        assert_eq!(server.abort_reason(&open, open.found_at, 0), None);
        assert_eq!(server.abort_reason(&open, later, 0), Some(AbortReason::Abandoned));
        server.record_heartbeat(7, later);
        assert!(server.may_start(&open));
        assert_eq!(server.abort_reason(&open, later, 0), None);
    }

    #[test]
    fn a_restart_ends_a_promotion_during_its_pause_but_not_during_the_takeover() {
        let (server, state) = (Promotions::default(), state_with(Terms::starting_at(0, false).order(7)));
        let paused = Note { paused_for: Some(7), ..standby() };
        let open = server.open(&paused, &state, 0).unwrap();
        assert_eq!(server.abort_reason(&open, open.found_at, 0), Some(AbortReason::PauseFailed));
        let cancelled = state_with(Terms::CANCELLED.order(7));
        assert!(server.open(&Note { is_promoting: true, ..paused.clone() }, &cancelled, 0).is_none());
        assert!(server.open(&Note { role: ClusterRole::Primary, ..paused }, &cancelled, 0).is_none());
    }
}
