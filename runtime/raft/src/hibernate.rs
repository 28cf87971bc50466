//! Stops the timers of an idle replica, like TiKV's hibernate region, so that an idle tablet uses no
//! processor time.
//!
//! The leader's node then periodically sends each follower node one message, the beat, which replaces the
//! heartbeats of all its hibernating groups. A follower that misses the beats wakes up.
//! `drivers/hibernation.rs` in `dkc-server` sends the beats and decides when a group hibernates.
//!
//! *Invariant:* only the timers stop. Votes, leases and acknowledgements always follow Raft's rules, so
//! waking late delays an answer but never makes it wrong. The read lease expires during hibernation, and a
//! quorum must renew it before the leader answers a read.
//!
//! *Invariant:* a follower hibernates only while it receives beats from the same process that asked it to.

use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::NodeId;
use parking_lot::Mutex;

use crate::machine::Raft;

/// The leader process whose beats keep a replica in hibernation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderProcess {
    pub leader: NodeId,
    /// A random number that identifies the leader's process. After a restart the server no longer leads, so
    /// its beats must not keep the replica in hibernation.
    pub run: u64,
}

/// The hibernation state of one replica.
pub struct Hibernation {
    raft: Raft,
    node: NodeId,
    /// Whether the group was used since the last call of `take_idle`.
    is_used: AtomicBool,
    /// Mirrors whether `hibernating_under` is `None`, so that requests to an awake group take no lock.
    is_awake: AtomicBool,
    /// The leader process whose beats keep this replica in hibernation. `None` while the replica is awake.
    hibernating_under: Mutex<Option<LeaderProcess>>,
    /// Whether the replica may campaign while it is awake. It changes only under the lock above.
    may_elect: AtomicBool,
}

impl Hibernation {
    pub fn new(raft: Raft, node: NodeId) -> Hibernation {
        Hibernation {
            may_elect: AtomicBool::new(raft.config().enable_elect),
            raft,
            node,
            is_used: AtomicBool::new(true),
            is_awake: AtomicBool::new(true),
            hibernating_under: Mutex::new(None),
        }
    }

    /// Lets the replica campaign from now on, whenever it is awake.
    pub(crate) fn allow_elections(&self) {
        let hibernating_under = self.hibernating_under.lock();
        self.may_elect.store(true, Ordering::Relaxed);
        self.run_timers(hibernating_under.is_none());
    }

    /// Starts or stops openraft's heartbeat timer and its election timer.
    fn run_timers(&self, is_awake: bool) {
        self.raft.runtime_config().tick(is_awake);
        self.raft.runtime_config().elect(is_awake && self.may_elect.load(Ordering::Relaxed));
    }

    /// Marks the group as used, and wakes it if this node is its leader. Call it before every read, write or
    /// membership change.
    pub fn touch(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::SeqCst);
        }
        if self.hibernating_under().is_some_and(|process| process.leader == self.node) {
            self.wake();
        }
    }

    /// Restarts the timers. A leader also sends a heartbeat at once, which wakes the followers and renews its
    /// lease.
    pub fn wake(&self) {
        if self.is_awake.load(Ordering::SeqCst) {
            return;
        }
        let mut hibernating_under = self.hibernating_under.lock();
        let Some(was) = hibernating_under.take() else { return };
        self.run_timers(true);
        self.is_awake.store(true, Ordering::SeqCst);
        if was.leader == self.node {
            let raft = self.raft.clone();
            dkc_platform::task::spawn(async move {
                // The error is ignored, because the call fails only after the group has been closed.
                let _ = raft.trigger().heartbeat().await;
            });
        }
    }

    /// Stops this replica's timers, and records `under` as the process whose beats replace the heartbeats.
    ///
    /// Returns whether it did so. On a follower it always does. On the leader it changes nothing if the group
    /// was used since the last call of [`Self::take_idle`], because the group is then no longer idle.
    pub fn hibernate(&self, under: LeaderProcess) -> bool {
        let mut hibernating_under = self.hibernating_under.lock();
        self.is_awake.store(false, Ordering::SeqCst);
        // This load must follow the store above. Then either this call sees the use, or `touch` sees that it
        // must wake the group.
        if under.leader == self.node && self.is_used.load(Ordering::SeqCst) {
            self.is_awake.store(hibernating_under.is_none(), Ordering::SeqCst);
            return false;
        }
        self.run_timers(false);
        *hibernating_under = Some(under);
        true
    }

    /// Returns the process whose beats keep this replica in hibernation, or `None` if the replica is awake.
    pub fn hibernating_under(&self) -> Option<LeaderProcess> {
        if self.is_awake.load(Ordering::SeqCst) {
            return None;
        }
        *self.hibernating_under.lock()
    }

    /// Returns whether the group was unused since the last call, and starts a new period of observation.
    pub fn take_idle(&self) -> bool {
        !self.is_used.swap(false, Ordering::SeqCst)
    }
}
