//! Provides the timestamp that a leader writes into a tablet's log entries.
//!
//! *Invariant (T1):* a leader writes no timestamp before it has heard the time from a majority of the voters,
//! itself included, or has waited `MAJORITY_WAIT_MAX` for that. Its own clock may be off by years. The wait
//! is rare, because a server asks the others for their time when it starts. Only voters that started later
//! can be missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::ordering::Gather;
use dkc_platform::clock::agreed::AgreedClock;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::machine::Raft;

/// How long a leader waits for a majority of the voters to report their time of day. After that, it
/// timestamps entries without them. Connected servers answer sooner.
const MAJORITY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The time of day on which the servers agree, with a check of whether this leader may use it for entries
/// yet.
pub(crate) struct EntryClock {
    node: NodeId,
    raft: Raft,
    clock: Arc<AgreedClock>,
    is_known: AtomicBool,
    wait: Mutex<MajorityWait>,
}

/// The time for which a leader holds back writes while a majority of the voters has not reported its time of
/// day. Each term has its own wait, because the voters that elected this leader may have only just connected.
#[derive(Default)]
struct MajorityWait {
    term: u64,
    until: Option<Instant>,
}

impl MajorityWait {
    /// Returns whether `MAJORITY_WAIT_MAX` has passed since the first call in this term.
    fn is_over(&mut self, term: u64, now: Instant) -> bool {
        if self.term != term {
            *self = MajorityWait { term, until: None };
        }
        now >= *self.until.get_or_insert(now + MAJORITY_WAIT_MAX)
    }
}

impl EntryClock {
    pub(crate) fn new(node: NodeId, raft: Raft, clock: Arc<AgreedClock>) -> EntryClock {
        EntryClock { node, raft, clock, is_known: AtomicBool::new(false), wait: Mutex::default() }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    pub(crate) fn agreed(&self) -> &AgreedClock {
        &self.clock
    }

    /// Returns whether writes must wait for the agreed time. They never wait on a follower, which refuses
    /// them.
    pub(crate) fn is_awaited(&self) -> bool {
        self.raft.is_leader() && !self.is_known()
    }

    /// Returns whether an entry may be given a timestamp. Once the result is true, it stays true. Until then
    /// it is false on a node that does not appear to lead, because its Raft task may have just won an
    /// election, and would then accept an entry with an unchecked time.
    pub(crate) fn is_known(&self) -> bool {
        if self.is_known.load(Ordering::Relaxed) {
            return true;
        }
        if !self.raft.is_leader() {
            return false;
        }
        let term = self.raft.metrics().borrow_watched().current_term;
        let is_known = self.has_majority_reported() || self.wait.lock().is_over(term, Instant::now());
        self.is_known.store(is_known, Ordering::Relaxed);
        is_known
    }

    pub(crate) fn has_majority_reported(&self) -> bool {
        let voters = self.raft.metrics().borrow_watched().membership_config.voter_ids().map(NodeId).gather();
        self.clock.has_heard_majority(self.node, &voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_majority_of_clocks_restarts_in_a_new_term() {
        let (mut wait, started) = (MajorityWait::default(), Instant::now());
        assert!(!wait.is_over(1, started));
        let later = started + MAJORITY_WAIT_MAX * 10;
        assert!(!wait.is_over(3, later));
        assert!(!wait.is_over(3, later + MAJORITY_WAIT_MAX / 2));
        assert!(wait.is_over(3, later + MAJORITY_WAIT_MAX));
    }
}
