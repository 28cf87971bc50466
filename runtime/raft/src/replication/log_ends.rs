//! How far one group's log reaches on this node, and how far it is committed: what replication is paced by.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Both are the index behind the last entry.
#[derive(Default)]
pub struct LogEnds {
    appended: AtomicU64,
    committed: AtomicU64,
    grown: Notify,
}

impl LogEnds {
    pub fn appended(&self) -> u64 {
        self.appended.load(Ordering::SeqCst)
    }

    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    pub fn set_appended(&self, end: u64) {
        self.appended.store(end, Ordering::SeqCst);
        self.grown.notify_waiters();
    }

    pub fn set_committed(&self, end: u64) {
        self.committed.store(end, Ordering::Relaxed);
    }

    pub async fn reach(&self, end: u64) {
        loop {
            let grown = self.grown.notified();
            if self.appended() >= end {
                return;
            }
            grown.await;
        }
    }
}
