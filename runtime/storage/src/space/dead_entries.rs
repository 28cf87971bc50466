//! Decides when *dead entries* (tombstones and replaced versions) justify an early ingestion (a *flush*) or
//! compaction (a *merge*). They take few bytes, so the limits on memory and disk space do not notice them,
//! but every scan of their range steps over them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::EntryCounts;
use crate::snapshot::ScanSteps;

/// A scan counts as slowed down if it met this many dead entries, and more dead entries than live rows.
const SLOW_SCAN_ENTRIES: u64 = 1024;
/// Slowed scans must have stepped over this many dead entries before an early ingestion or compaction, which
/// syncs files, pays off.
const WASTED_STEPS_MIN: u64 = 250_000;
/// The most wasted scan steps that are required before a compaction. The requirement grows with the store
/// only up to here, because a large store rewrites only some of its tables at a time.
const WASTED_STEPS_MAX: u64 = 16_000_000;
/// A compaction is due without any scan once the engine has this many new tombstones, if they are also a
/// third of its entries. It then rewrites at most three entries for each deletion.
const TOMBSTONES_MIN: u64 = 4096;
const TOMBSTONES_DIVISOR: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct DeadEntries {
    /// Dead entries that slowed scans have stepped over in the memtable since the last ingestion.
    wasted_in_memory: AtomicU64,
    /// Dead entries that slowed scans have stepped over in the engine since the last `Engine::merge`.
    wasted_in_engine: AtomicU64,
    /// Tombstones that `Engine::merge` could not remove. They do not count towards the next compaction.
    tombstones_left: AtomicU64,
}

/// The background work that a scan asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cleanup {
    pub should_flush: bool,
    /// `is_merge_due` may have become true.
    pub should_check_merge: bool,
}

impl DeadEntries {
    pub(crate) fn note_scan(&self, steps: ScanSteps) -> Cleanup {
        let dead = steps.dead_in_memory + steps.dead_in_engine;
        if dead < SLOW_SCAN_ENTRIES || dead <= steps.live {
            return Cleanup::default();
        }
        // Returns how many multiples of `WASTED_STEPS_MIN` were wasted, before and after this scan.
        let add = |wasted: &AtomicU64, steps: u64| {
            let before = wasted.fetch_add(steps, Ordering::Relaxed);
            (before / WASTED_STEPS_MIN, (before + steps) / WASTED_STEPS_MIN)
        };
        let (memory_before, memory_after) = add(&self.wasted_in_memory, steps.dead_in_memory);
        let (engine_before, engine_after) = add(&self.wasted_in_engine, steps.dead_in_engine);
        Cleanup {
            should_flush: memory_before == 0 && memory_after > 0,
            should_check_merge: engine_after > engine_before,
        }
    }

    pub(crate) fn note_flush(&self) {
        self.wasted_in_memory.store(0, Ordering::Relaxed);
    }

    pub(crate) fn is_merge_due(&self, counts: EntryCounts) -> bool {
        let left = self.tombstones_left.fetch_min(counts.tombstones, Ordering::Relaxed);
        let new_tombstones = counts.tombstones.saturating_sub(left);
        let merge_steps = (2 * counts.all).clamp(WASTED_STEPS_MIN, WASTED_STEPS_MAX);
        new_tombstones >= TOMBSTONES_MIN.max(counts.all / TOMBSTONES_DIVISOR)
            || self.wasted_in_engine.load(Ordering::Relaxed) >= merge_steps
    }

    /// Records the result of `Engine::merge`. In a large store it compacts only some tables, so the remaining
    /// tombstones count towards the next compaction for as long as each one removes some of them.
    pub(crate) fn note_merge(&self, before: EntryCounts, after: EntryCounts) {
        self.wasted_in_engine.store(0, Ordering::Relaxed);
        if after.tombstones >= before.tombstones {
            self.tombstones_left.store(after.tombstones, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_that_removes_nothing_is_not_repeated() {
        let (dead, dense) = (DeadEntries::default(), EntryCounts { all: 30_000, tombstones: 10_000 });
        assert!(!dead.is_merge_due(EntryCounts { all: 300_000, ..dense }));
        assert!(dead.is_merge_due(dense));
        dead.note_merge(EntryCounts { all: 40_000, tombstones: 15_000 }, dense);
        assert!(dead.is_merge_due(dense));
        dead.note_merge(dense, dense);
        assert!(!dead.is_merge_due(dense));
        assert!(dead.is_merge_due(EntryCounts { all: 45_000, tombstones: 25_000 }));
    }

    #[test]
    fn scans_of_mostly_live_rows_request_no_cleanup() {
        let dead = DeadEntries::default();
        let steps = ScanSteps { live: 1 << 21, dead_in_memory: 1 << 19, dead_in_engine: 1 << 19 };
        assert_eq!(dead.note_scan(steps), Cleanup::default());
        let slow = ScanSteps { live: 10, ..steps };
        assert_eq!(dead.note_scan(slow), Cleanup { should_flush: true, should_check_merge: true });
        assert!(!dead.note_scan(slow).should_flush, "the flush is already requested");
        dead.note_flush();
        assert!(dead.note_scan(slow).should_flush);
    }
}
