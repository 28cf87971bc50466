//! Limits the memory of writes that are not yet applied, across all tablets of a server.
//!
//! *Invariant:* however slow the disks are, these writes stay within their share of `memory_bytes`, apart
//! from one large write. No other write is admitted while that one exceeds the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory budget for the pending writes of one server.
pub(crate) struct WriteBudget {
    bytes_max: usize,
    taken_bytes: AtomicUsize,
}

/// The part of the budget that one write has reserved. Dropping it releases the bytes.
pub(crate) struct WriteReservation {
    budget: Arc<WriteBudget>,
    pub bytes: usize,
}

impl WriteBudget {
    pub(crate) fn new(bytes_max: u64) -> Arc<WriteBudget> {
        Arc::new(WriteBudget { bytes_max: bytes_max as usize, taken_bytes: AtomicUsize::new(0) })
    }

    /// Reserves `bytes`, or returns `None` if they exceed the remaining budget. If at most a quarter is
    /// reserved, any size is granted, so that a steady flow of small writes does not starve a large one.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<WriteReservation> {
        let fits = |taken: usize| self.fits(taken, bytes).then_some(taken + bytes);
        self.taken_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).ok()?;
        Some(WriteReservation { budget: self.clone(), bytes })
    }

    /// Returns whether [`Self::take`] would succeed now.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.fits(self.taken_bytes.load(Ordering::Relaxed), bytes)
    }

    fn fits(&self, taken: usize, bytes: usize) -> bool {
        taken <= self.bytes_max / 4 || taken + bytes <= self.bytes_max
    }

    /// Reserves `bytes` even beyond the budget, for a write on which the others may be waiting.
    pub(crate) fn overdraw(self: &Arc<Self>, bytes: usize) -> WriteReservation {
        self.taken_bytes.fetch_add(bytes, Ordering::Relaxed);
        WriteReservation { budget: self.clone(), bytes }
    }
}

impl Drop for WriteReservation {
    fn drop(&mut self) {
        self.budget.taken_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_write_budget_is_bounded_in_bytes_and_is_released() {
        let budget = WriteBudget::new(100);
        let first = budget.take(60).expect("it is empty");
        assert!(budget.take(41).is_none(), "beyond the bound");
        let second = budget.take(40).expect("just within it");
        drop(first);
        assert!(budget.take(61).is_none());
        drop(second);
        let large = budget.take(1_000).expect("alone, whatever its size");
        assert!(budget.take(1).is_none());
        drop(large);
        assert!(budget.take(100).is_some());
    }

    #[test]
    fn a_few_small_writes_do_not_keep_out_a_large_one() {
        let budget = WriteBudget::new(100);
        let _small = budget.take(25).expect("it is empty");
        let _large = budget.take(1_000).expect("a quarter is reserved");
        assert!(budget.take(1).is_none() && budget.take(1_000).is_none());
    }
}
