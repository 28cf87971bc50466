//! Tracks how far one group's log is appended and committed on this node. Replication is paced by these
//! positions.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use super::acknowledgements::OpenAppends;
use super::log_growth::LogGrowth;
use super::read_ahead::ReadAhead;

/// The ends of the appended and the committed part of a log. Each is the index after the last entry.
#[derive(Default)]
pub struct LogEnds {
    appended: AtomicU64,
    committed: AtomicU64,
    /// The index after the last large entry that was appended, or 0 if a truncation has removed it.
    large: AtomicU64,
    /// The end of the entries that are being purged although a connected follower lacks them.
    abandoned: AtomicU64,
    /// The term of the last vote. It is raised before any other node can learn of that vote.
    term: AtomicU64,
    grown: Notify,
    pub(crate) growth: LogGrowth,
    /// Limits how much of the committed part is in memory before it is applied.
    pub(crate) read_ahead: ReadAhead,
    pub(crate) open_appends: OpenAppends,
}

impl LogEnds {
    pub fn appended(&self) -> u64 {
        self.appended.load(Ordering::SeqCst)
    }

    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_appended(&self, end: u64) {
        self.appended.store(end, Ordering::SeqCst);
        self.grown.notify_waiters();
    }

    pub(crate) fn set_committed(&self, end: u64) {
        self.committed.store(end, Ordering::Relaxed);
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    pub(crate) fn raise_term(&self, term: u64) {
        self.term.fetch_max(term, Ordering::SeqCst);
    }

    pub(crate) fn abandon_up_to(&self, index: u64) {
        self.abandoned.fetch_max(index + 1, Ordering::Relaxed);
    }

    pub(crate) fn is_abandoned(&self, index: u64) -> bool {
        index < self.abandoned.load(Ordering::Relaxed)
    }

    pub(crate) fn note_large_entry(&self, index: u64) {
        self.large.store(index + 1, Ordering::Relaxed);
    }

    /// Records that the entries from this index on were removed.
    pub(crate) fn note_truncation(&self, from: u64) {
        if from < self.large.load(Ordering::Relaxed) {
            self.large.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_uncommitted_large_entry(&self) -> bool {
        self.committed() < self.large.load(Ordering::Relaxed)
    }

    /// Waits until the log has been appended up to `end`.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_entry_is_not_awaited_after_a_truncation_has_removed_it() {
        for (from, want) in [(8, true), (7, false), (6, false)] {
            let ends = LogEnds::default();
            ends.set_committed(5);
            ends.note_large_entry(7);
            ends.note_truncation(from);
            assert_eq!(ends.has_uncommitted_large_entry(), want, "{from}");
        }
    }
}
