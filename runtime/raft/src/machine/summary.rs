//! Gives reports the figures of a tablet without waiting for a slow entry or the installation of a snapshot.
//!
//! An entry only publishes its index and its clock. The first reader that finds the summary outdated renews
//! it. The server polls every tablet's summary, so the last one is from shortly before a slow entry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dkc_tablet::{NamespaceSizes, Tablet};
use parking_lot::Mutex;

use super::{Machine, State};

/// The figures of a tablet at one applied index.
pub struct Summary {
    next_index: u64,
    /// See [`Machine::counted`].
    pub counted: (u64, u64),
    /// See [`Machine::size_bytes`].
    pub size_bytes: u64,
    /// See [`Machine::clock_ms`].
    pub clock_ms: u64,
    /// `None` in the meta group.
    pub namespaces: Option<NamespaceSizes>,
}

impl Summary {
    fn of(state: &State) -> Arc<Summary> {
        let tablet = state.tablet();
        Arc::new(Summary {
            next_index: state.next_index(),
            counted: tablet.map_or((0, 0), Tablet::counted),
            size_bytes: tablet.map_or(0, Tablet::size_bytes),
            clock_ms: tablet.map_or(0, Tablet::clock_ms),
            namespaces: tablet.map(Tablet::namespace_sizes),
        })
    }
}

pub(super) struct SummaryCache {
    next_index: AtomicU64,
    clock_ms: AtomicU64,
    last: Mutex<Arc<Summary>>,
}

impl SummaryCache {
    pub(crate) fn new(state: &State) -> SummaryCache {
        let last = Summary::of(state);
        SummaryCache {
            next_index: last.next_index.into(),
            clock_ms: last.clock_ms.into(),
            last: Mutex::new(last),
        }
    }

    pub(crate) fn publish_index(&self, state: &State) {
        self.clock_ms.store(state.tablet().map_or(0, Tablet::clock_ms), Ordering::Relaxed);
        self.next_index.store(state.next_index(), Ordering::Release);
    }

    pub(crate) fn renew(&self, state: &State) -> Arc<Summary> {
        let summary = Summary::of(state);
        *self.last.lock() = summary.clone();
        summary
    }
}

impl Machine {
    /// Returns the index after a tablet's last applied entry, without waiting for the entry in progress.
    pub fn published_next_index(&self) -> u64 {
        self.summary.next_index.load(Ordering::Acquire)
    }

    /// Like [`Machine::clock_ms`], without waiting for the entry in progress.
    pub(crate) fn published_clock_ms(&self) -> u64 {
        self.summary.clock_ms.load(Ordering::Relaxed)
    }

    /// Returns the tablet's current figures, or the last known ones while slow work holds the state.
    pub fn summary(&self) -> Arc<Summary> {
        let last = self.summary.last.lock().clone();
        if last.next_index == self.published_next_index() {
            return last;
        }
        self.state.try_read().map_or(last, |state| self.summary.renew(&state))
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use crate::machine::allocation_tests::{REQUESTS, apply, batch_of, open_machine, set};

    #[test]
    fn a_summary_does_not_wait_for_the_state_lock() {
        let directory = tempfile::tempdir().unwrap();
        let machine = open_machine(directory.path());
        let report = || (machine.published_next_index(), machine.summary().counted.0 as usize);
        apply(&machine, &batch_of(set));
        let slow_entry = machine.lock_for_writing();
        assert_eq!(report(), (1, 0), "the index is exact, and the count is the last known one");
        drop(slow_entry);
        assert_eq!(report(), (1, REQUESTS));
        apply(&machine, &batch_of(set));
        let _slow_entry = machine.lock_for_writing();
        assert_eq!(report(), (2, REQUESTS));
    }
}
