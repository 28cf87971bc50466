//! The time that a leader writes into a tablet's log.
//!
//! *Invariant (T1):* a leader writes none before a majority of the voters has been asked what time it is,
//! itself included: its own clock may be off by years. They were asked when it started, but for those that
//! started later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use dkc_platform::clock::agreed::AgreedClock;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::machine::Raft;

/// Servers that are connected tell their time sooner.
const ASKED_MAX: Duration = Duration::from_secs(1);

pub struct EntryClock {
    node: NodeId,
    raft: Raft,
    clock: Arc<AgreedClock>,
    is_known: AtomicBool,
    /// It is not waited for any longer.
    until: Mutex<Option<Instant>>,
}

impl EntryClock {
    pub fn new(node: NodeId, raft: Raft, clock: Arc<AgreedClock>) -> EntryClock {
        EntryClock { node, raft, clock, is_known: AtomicBool::new(false), until: Mutex::default() }
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Whether writes wait for the time. Those of a follower do not: they are refused.
    pub fn is_awaited(&self) -> bool {
        self.raft.is_leader() && !self.is_known()
    }

    /// Whether an entry may be made. Not by a node that has not led yet, as far as it shows: its Raft task
    /// may have won an election since, and would take the entry.
    pub fn is_known(&self) -> bool {
        if self.is_known.load(Ordering::Relaxed) {
            return true;
        }
        if !self.raft.is_leader() {
            return mutant::is_active(Mutant::TimeOfCandidate);
        }
        let now = Instant::now();
        let is_known = self.is_majority_asked() || now >= *self.until.lock().get_or_insert(now + ASKED_MAX);
        self.is_known.store(is_known, Ordering::Relaxed);
        is_known
    }

    fn is_majority_asked(&self) -> bool {
        let voters = self.raft.metrics().borrow_watched().membership_config.voter_ids().map(NodeId).collect();
        self.clock.has_heard_majority(self.node, &voters)
    }
}
