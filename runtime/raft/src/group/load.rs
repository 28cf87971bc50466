//! Counts the operations that a replica has received since it was opened. The server derives the tablet's
//! load from these counts.

use std::sync::atomic::{AtomicU64, Ordering};

/// One operation counter for each half of a tablet's slots, which shows how a split would divide the load.
#[derive(Debug, Default)]
pub struct OperationCounts {
    lower: AtomicU64,
    upper: AtomicU64,
}

impl OperationCounts {
    pub fn count(&self, is_upper: bool, operations: usize) {
        let half = if is_upper { &self.upper } else { &self.lower };
        half.fetch_add(operations as u64, Ordering::Relaxed);
    }

    /// Counts several operations in each half.
    pub fn add(&self, lower: usize, upper: usize) {
        self.lower.fetch_add(lower as u64, Ordering::Relaxed);
        self.upper.fetch_add(upper as u64, Ordering::Relaxed);
    }

    /// Returns the counts for the lower and the upper half of the slots.
    pub fn by_half(&self) -> (u64, u64) {
        (self.lower.load(Ordering::Relaxed), self.upper.load(Ordering::Relaxed))
    }
}
