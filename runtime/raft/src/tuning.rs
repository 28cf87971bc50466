//! Holds the parameters that can change while groups are open, and some state that all groups share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dkc_cluster::config::{Parameters, ReadPolicy};
use dkc_net::LargeFrames;
use dkc_platform::clock::awake::AwakeClock;
use dkc_services::feed_buffer::FeedBuffer;
use dkc_services::feed_gate::FeedGate;
use dkc_services::key_events::Outbox;
use dkc_services::quotas::Quotas;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::rounds::Rounds;
use crate::write_budget::WriteBudget;

/// The capacity of a tablet's write channel, which is the largest valid value of `tablet_queue_max`. Unused
/// capacity takes no memory.
pub(crate) const QUEUE_ROOM_MAX: usize = 1_000_000;
/// A server runs one large read at a time for each this many bytes of `memory_bytes`. The largest reply takes
/// half of that while it is encoded.
const MEMORY_PER_LARGE_READ_BYTES: u64 = 128 * 1024 * 1024;
/// With a single turn, one slow read would stop all other large reads.
const LARGE_READS_MIN: u64 = 2;

/// The reloadable parameters of all groups on a node. It also holds the state that the groups share: the
/// memory budget for writes, the quotas, the key events that wait to be published, and the change feed's
/// buffer.
pub struct Tuning {
    uses_read_index: AtomicBool,
    queue_max: AtomicUsize,
    script_timeout_ms: AtomicU64,
    memcached_value_max_bytes: AtomicUsize,
    /// The memory budget for the pending writes of all tablets.
    pub(super) write_budget: Arc<WriteBudget>,
    /// The turns of the large reads of all tablets (see `read/large.rs`).
    pub(super) large_reads: Semaphore,
    /// The turns of the slaves' large requests, before they count towards `write_budget`.
    pub large_frames: Arc<LargeFrames>,
    pub quotas: Quotas,
    /// The zone in which leaders should be, if one is configured.
    pub leader_zone: Mutex<Option<String>>,
    /// Key events that wait to be published through another tablet.
    pub outbox: Arc<Outbox>,
    /// The recent changes of all tablets, for the change feed.
    pub feed: Arc<FeedBuffer>,
    /// Delays the decisions of transactions across tablets while a marker or a backup's snapshot is taken.
    pub decisions: FeedGate,
    /// Measures the silence of other servers. The server makes it tick.
    pub awake: Arc<AwakeClock>,
    pub(crate) rounds: Arc<Rounds>,
}

impl Tuning {
    pub fn of(parameters: &Parameters, queue_bytes_max: u64) -> Arc<Tuning> {
        let large_reads = (parameters.memory_bytes / MEMORY_PER_LARGE_READ_BYTES).max(LARGE_READS_MIN);
        let write_budget = WriteBudget::new(queue_bytes_max);
        let tuning = Tuning {
            uses_read_index: AtomicBool::default(),
            queue_max: AtomicUsize::default(),
            script_timeout_ms: AtomicU64::default(),
            memcached_value_max_bytes: AtomicUsize::new(usize::MAX),
            write_budget: write_budget.clone(),
            large_reads: Semaphore::new(large_reads as usize),
            large_frames: Arc::new(LargeFrames::new(queue_bytes_max as usize, move |bytes| {
                write_budget.has_room(bytes)
            })),
            quotas: Quotas::default(),
            leader_zone: Mutex::default(),
            outbox: Arc::default(),
            feed: Arc::default(),
            decisions: FeedGate::default(),
            awake: Arc::default(),
            rounds: Arc::default(),
        };
        tuning.set(parameters);
        Arc::new(tuning)
    }

    /// Applies reloaded parameters to all groups.
    pub fn set(&self, parameters: &Parameters) {
        self.uses_read_index.store(parameters.read == ReadPolicy::Index, Ordering::Relaxed);
        *self.leader_zone.lock() = parameters.zone_of_leaders().map(str::to_owned);
        self.quotas.set(parameters.quotas().unwrap_or_default());
        self.feed.set_limit(parameters.feed_buffer_bytes);
        self.queue_max.store(parameters.tablet_queue_max as usize, Ordering::Relaxed);
        self.script_timeout_ms.store(parameters.script_timeout_ms, Ordering::Relaxed);
    }

    /// Sets the size to which memcached's `append` and `prepend` may grow a value.
    pub fn set_memcached_value_max_bytes(&self, bytes: usize) {
        self.memcached_value_max_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn memcached_value_max_bytes(&self) -> usize {
        self.memcached_value_max_bytes.load(Ordering::Relaxed)
    }

    /// Returns how long a script may run. Zero means that scripts are refused.
    pub fn script_timeout(&self) -> Duration {
        Duration::from_millis(self.script_timeout_ms.load(Ordering::Relaxed))
    }

    /// Returns how reads are made linearizable. Each policy is correct on its own, so groups may switch at
    /// different times.
    pub(crate) fn read_policy(&self) -> ReadPolicy {
        if self.uses_read_index.load(Ordering::Relaxed) { ReadPolicy::Index } else { ReadPolicy::Lease }
    }

    /// Returns whether a queue that holds `queued` writes may take another.
    pub fn has_room(&self, queued: usize) -> bool {
        queued < self.queue_max.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowering_the_queue_limit_refuses_writes_that_fitted_before() {
        let tuning = Tuning::of(&Parameters { tablet_queue_max: 100, ..Parameters::default() }, 0);
        assert_eq!([99, 100].map(|queued| tuning.has_room(queued)), [true, false]);
        tuning.set(&Parameters { tablet_queue_max: 20, read: ReadPolicy::Index, ..Parameters::default() });
        assert_eq!([19, 20].map(|queued| tuning.has_room(queued)), [true, false]);
        assert_eq!(tuning.read_policy(), ReadPolicy::Index);
    }
}
