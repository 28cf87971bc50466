//! Limits the memory of rows that are not ingested yet, and applies backpressure. There are at most two
//! generations, and one grows while the other is ingested. When both are full, applying waits.
//!
//! *Invariant:* no task waits while it holds a lock that freezing or ingesting needs.
//!
//! *Invariant:* no task waits before the ingestion loop runs, because a starting server replays its log
//! first. That replay can take up to three generations of memory, and is bounded by the log.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::memtable::Growth;
use crate::throttle::pressure_between;

/// A task that waits for room checks again at this interval, even without a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A smaller generation is ingested so quickly that writers can simply wait for it.
const SLOWED_GENERATION_MIN_BYTES: u64 = 128 << 20;

#[derive(Default)]
pub(crate) struct Budget {
    generation_bytes_max: u64,
    replay_bytes_max: u64,
    growing_bytes: AtomicI64,
    /// The growth of large values since the last freeze, which counts a second time.
    large_value_bytes: AtomicI64,
    /// The estimated cost, in bytes, of applying the growing generation's commits again after a crash.
    replay_bytes: AtomicU64,
    frozen_bytes: AtomicU64,
    /// True once the ingestion loop runs. Before that, a wait for room would never end.
    is_attended: AtomicBool,
    is_closing: AtomicBool,
    /// True if an ingestion was requested although the generation is not full.
    is_urgent: AtomicBool,
    full: Notify,
    space_freed: Notify,
    waits: AtomicU64,
    waited_ms: AtomicU64,
}

/// The store's memory use and backpressure, for status and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The memory of the growing generation.
    pub growing_bytes: u64,
    /// The memory of the generation that is being ingested.
    pub frozen_bytes: u64,
    /// The number of times that applying has waited for an ingestion.
    pub waits: u64,
    /// The total duration of those waits.
    pub waited_ms: u64,
}

impl Budget {
    pub(crate) fn new(generation_bytes_max: u64, replay_bytes_max: u64) -> Budget {
        Budget { generation_bytes_max, replay_bytes_max, ..Budget::default() }
    }

    pub(crate) fn grow(&self, growth: Growth) {
        self.growing_bytes.fetch_add(growth.memory_bytes, Ordering::Relaxed);
        if growth.large_value_bytes != 0 {
            self.large_value_bytes.fetch_add(growth.large_value_bytes, Ordering::Relaxed);
        }
        self.replay_bytes.fetch_add(growth.replay_bytes, Ordering::Relaxed);
        if self.fullness() >= 1 {
            self.full.notify_one();
        }
    }

    /// Subtracts rows that have left the growing generation, for example because their tablet was dropped or
    /// replaced.
    pub(crate) fn shrink(&self, bytes: u64) {
        self.growing_bytes.fetch_sub(bytes as i64, Ordering::Relaxed);
    }

    /// Requests an ingestion now, even if the generation is not full.
    pub(crate) fn hurry(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
        self.full.notify_one();
    }

    /// Records that a generation of `bytes` was frozen and a new one starts.
    pub(crate) fn frozen(&self, bytes: u64) {
        self.shrink(bytes);
        self.frozen_bytes.store(bytes, Ordering::Relaxed);
        self.large_value_bytes.store(0, Ordering::Relaxed);
        self.replay_bytes.store(0, Ordering::Relaxed);
        self.space_freed.notify_waiters();
    }

    /// Resets the counters after a freeze found no rows. Any remaining count belongs to dropped tablets.
    pub(crate) fn reset_counts(&self) {
        self.growing_bytes.store(0, Ordering::Relaxed);
        self.large_value_bytes.store(0, Ordering::Relaxed);
        self.replay_bytes.store(0, Ordering::Relaxed);
        self.space_freed.notify_waiters();
    }

    pub(crate) fn release_frozen(&self) {
        self.frozen_bytes.store(0, Ordering::Relaxed);
        self.space_freed.notify_waiters();
    }

    /// Wakes all waiters and turns backpressure off permanently.
    pub(crate) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.space_freed.notify_waiters();
    }

    /// Returns how many full generations the growing rows amount to, by memory or by replay cost.
    fn fullness(&self) -> u64 {
        self.fullness_percent() / 100
    }

    fn fullness_percent(&self) -> u64 {
        let read = |bytes: &AtomicI64| bytes.load(Ordering::Relaxed).max(0) as u64;
        let memory_bytes = read(&self.growing_bytes) + read(&self.large_value_bytes);
        (100 * memory_bytes / self.generation_bytes_max.max(1))
            .max(100 * self.replay_bytes.load(Ordering::Relaxed) / self.replay_bytes_max.max(1))
    }

    /// Returns the pressure on writers, which rises while they fill the last quarter of a generation before
    /// the previous one is ingested.
    pub(crate) fn pressure(&self) -> f64 {
        let is_slow = self.frozen_bytes.load(Ordering::Relaxed) >= SLOWED_GENERATION_MIN_BYTES;
        if is_slow { pressure_between(self.fullness_percent(), 75, 100) } else { 0.0 }
    }

    /// Returns whether writers may be made to wait. They may not while the server starts or stops.
    pub(crate) fn is_enforced(&self) -> bool {
        self.is_attended.load(Ordering::Relaxed) && !self.is_closing.load(Ordering::Relaxed)
    }

    fn has_room(&self) -> bool {
        let most = if self.frozen_bytes.load(Ordering::Relaxed) > 0 { 1 } else { 2 };
        self.fullness() < most || !self.is_enforced()
    }

    /// Waits until the generation is full or an ingestion is requested. The caller must then ingest it.
    pub(crate) async fn wait_until_full(&self) {
        self.is_attended.store(true, Ordering::Relaxed);
        while self.fullness() < 1 && !self.is_urgent.swap(false, Ordering::Relaxed) {
            self.full.notified().await;
        }
    }

    /// Waits until more entries may be applied.
    pub(crate) async fn wait_for_room(&self) {
        #[cfg(feature = "simulation")]
        dkc_platform::simulation::disk::wait_for_room().await;
        if self.has_room() {
            return;
        }
        let started = Instant::now();
        while !self.has_room() {
            self.full.notify_one();
            // The timeout covers a notification that arrives between the check and the wait.
            let _ = tokio::time::timeout(POLL_INTERVAL, self.space_freed.notified()).await;
        }
        self.waits.fetch_add(1, Ordering::Relaxed);
        self.waited_ms.fetch_add(started.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage {
            growing_bytes: self.growing_bytes.load(Ordering::Relaxed).max(0) as u64,
            frozen_bytes: self.frozen_bytes.load(Ordering::Relaxed),
            waits: self.waits.load(Ordering::Relaxed),
            waited_ms: self.waited_ms.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grown(budget: &Budget, memory_bytes: i64, replay_bytes: u64) {
        budget.grow(Growth { memory_bytes, large_value_bytes: 0, replay_bytes });
    }

    fn budget_with_waiter() -> Budget {
        let budget = Budget::new(100, 1000);
        assert!(futures::FutureExt::now_or_never(budget.wait_until_full()).is_none());
        budget
    }

    #[test]
    fn writers_do_not_wait_before_ingestion_has_started() {
        let budget = Budget::new(100, 1000);
        grown(&budget, 300, 300);
        assert!(budget.has_room(), "a node that starts would wait for itself");
        assert!(futures::FutureExt::now_or_never(budget.wait_until_full()).is_some());
        assert!(!budget.has_room());
    }

    #[test]
    fn memory_is_limited_to_one_growing_and_one_frozen_generation() {
        let budget = budget_with_waiter();
        grown(&budget, 199, 199);
        assert!(budget.has_room(), "nothing is frozen: that is about to happen");
        grown(&budget, 1, 1);
        assert!(!budget.has_room());
        budget.frozen(200);
        assert!(budget.has_room());
        grown(&budget, 100, 100);
        assert!(!budget.has_room());
        budget.release_frozen();
        assert!(budget.has_room());
        assert_eq!(budget.usage(), Usage { growing_bytes: 100, ..Usage::default() });
    }

    #[test]
    fn writers_are_slowed_before_they_must_wait_for_a_large_ingestion() {
        const BYTES: u64 = 200 << 20;
        let budget = Budget::new(BYTES, 2 * BYTES);
        grown(&budget, BYTES as i64, 0);
        assert_eq!(budget.pressure(), 0.0);
        budget.frozen(BYTES);
        let pressures = [150, 20, 30].map(|megabytes| {
            grown(&budget, megabytes << 20, 0);
            budget.pressure()
        });
        assert_eq!(pressures, [0.0, 0.4, 1.0]);
        budget.release_frozen();
        assert_eq!(budget.pressure(), 0.0);
    }

    #[test]
    fn a_repeatedly_overwritten_row_also_fills_a_generation() {
        let budget = Budget::new(100, 1000);
        (0..10).for_each(|_| grown(&budget, 0, 100));
        assert_eq!(budget.fullness(), 1);
        budget.frozen(0);
        assert_eq!(budget.fullness(), 0);
    }

    #[tokio::test]
    async fn a_waiting_writer_resumes_when_memory_is_freed_or_the_node_stops() {
        for end in [Budget::release_frozen, Budget::close] {
            let budget = budget_with_waiter();
            grown(&budget, 100, 100);
            budget.frozen(100);
            grown(&budget, 100, 100);
            let (_, ()) = tokio::join!(biased; budget.wait_for_room(), async { end(&budget) });
            assert_eq!(budget.usage().waits, 1);
        }
    }
}
