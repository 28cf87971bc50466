//! The parameters that open groups take over while they run. All groups of a node share one `Tuning`, which a
//! reload sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dkc_cluster::config::{Parameters, ReadPolicy};
use dkc_services::key_events::Outbox;
use dkc_services::quotas::Quotas;
use parking_lot::Mutex;

use crate::write_budget::QueueRoom;

/// Room in the queue of a tablet, whatever `tablet_queue_max` is: its upper bound. An empty queue takes no
/// memory for it.
pub const QUEUE_ROOM_MAX: usize = 1_000_000;

pub struct Tuning {
    asks_majority: AtomicBool,
    queue_max: AtomicUsize,
    script_timeout_ms: AtomicU64,
    /// In bytes, of all tablets together.
    pub(super) room: Arc<QueueRoom>,
    pub quotas: Quotas,
    pub leader_zone: Mutex<Option<String>>,
    pub outbox: Arc<Outbox>,
}

impl Tuning {
    pub fn of(parameters: &Parameters, queue_bytes_max: u64) -> Arc<Tuning> {
        let tuning = Tuning {
            asks_majority: AtomicBool::default(),
            queue_max: AtomicUsize::default(),
            script_timeout_ms: AtomicU64::default(),
            room: QueueRoom::new(queue_bytes_max),
            quotas: Quotas::default(),
            leader_zone: Mutex::default(),
            outbox: Arc::default(),
        };
        tuning.set(parameters);
        Arc::new(tuning)
    }

    pub fn set(&self, parameters: &Parameters) {
        self.asks_majority.store(parameters.read == ReadPolicy::Index, Ordering::Relaxed);
        *self.leader_zone.lock() = parameters.zone_of_leaders().map(str::to_owned);
        self.quotas.set(parameters.quotas().unwrap_or_default());
        self.queue_max.store(parameters.tablet_queue_max as usize, Ordering::Relaxed);
        self.script_timeout_ms.store(parameters.script_timeout_ms, Ordering::Relaxed);
    }

    /// Zero: scripts are refused.
    pub fn script_timeout(&self) -> Duration {
        Duration::from_millis(self.script_timeout_ms.load(Ordering::Relaxed))
    }

    /// How reads are made linearizable. Either way is right by itself, so groups may change at different
    /// moments.
    pub fn read_policy(&self) -> ReadPolicy {
        if self.asks_majority.load(Ordering::Relaxed) { ReadPolicy::Index } else { ReadPolicy::Lease }
    }

    /// Whether one more write may wait behind so many.
    pub fn has_room(&self, queued: usize) -> bool {
        queued < self.queue_max.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_queue_refuses_what_a_longer_one_took() {
        let tuning = Tuning::of(&Parameters { tablet_queue_max: 100, ..Parameters::default() }, 0);
        assert_eq!([99, 100].map(|queued| tuning.has_room(queued)), [true, false]);
        tuning.set(&Parameters { tablet_queue_max: 20, read: ReadPolicy::Index, ..Parameters::default() });
        assert_eq!([19, 20].map(|queued| tuning.has_room(queued)), [true, false]);
        assert_eq!(tuning.read_policy(), ReadPolicy::Index);
    }
}
