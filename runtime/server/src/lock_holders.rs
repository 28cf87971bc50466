//! Tracks the heartbeats of the shell that holds the operation lock, so that another operator can tell
//! whether that shell is gone. The shell sends them to every server. The lock itself is part of the meta
//! state, which must be deterministic and cannot read a clock, so each server keeps the heartbeat times in
//! memory.
//!
//! *Invariant:* a server reports a holder as silent only for a time in which its own process was running, and
//! only if the holder's release sends heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_cluster::meta::{HOLDER_SILENT_MS, OperationId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The limit on operations whose last heartbeat is remembered. Beyond it, the operation with the oldest
/// heartbeat is forgotten. A few are enough, because only one operation holds the lock. The others have
/// ended, or belong to shells that will find the lock taken.
const OPERATIONS_MAX: usize = 16;

/// The time of the last heartbeat for each operation.
#[derive(Default)]
pub(crate) struct LockHeartbeats(Mutex<BTreeMap<OperationId, Instant>>);

impl LockHeartbeats {
    /// Records a heartbeat from the shell that runs this operation or is about to begin it.
    pub(crate) fn speaks(&self, id: OperationId) {
        let mut heartbeats = self.0.lock();
        heartbeats.insert(id, Instant::now());
        if heartbeats.len() > OPERATIONS_MAX {
            let oldest = heartbeats.iter().min_by_key(|(_, at)| **at).map(|(id, _)| *id);
            oldest.and_then(|id| heartbeats.remove(&id));
        }
    }

    /// Returns the time since the lock holder's last heartbeat, or this process's `uptime` if none has
    /// arrived. Returns `None` if the holder's release sends no heartbeats, or if none has arrived and
    /// `uptime` is still below `HOLDER_SILENT_MS`.
    pub(crate) fn silent_for(&self, id: OperationId, uptime: Duration) -> Option<Duration> {
        if !id.has_speaking_holder() {
            return None;
        }
        let heartbeats = self.0.lock().get(&id).map(Instant::elapsed);
        heartbeats.or_else(|| (uptime >= Duration::from_millis(HOLDER_SILENT_MS)).then_some(uptime))
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn operation_id(number: u128) -> OperationId {
        OperationId::of_speaking_holder(Uuid::from_u128(number))
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_holders_silence_counts_only_during_uptime_and_if_its_release_sends_heartbeats() {
        let (holders, day, second) =
            (LockHeartbeats::default(), Duration::from_secs(86_400), Duration::from_secs(1));
        assert_eq!(holders.silent_for(OperationId(Uuid::from_u128(1)), day), None, "of an earlier release");
        assert_eq!(holders.silent_for(operation_id(1), second), None, "this process has just started");
        assert_eq!(holders.silent_for(operation_id(1), day), Some(day));
        holders.speaks(operation_id(1));
        tokio::time::advance(second).await;
        assert_eq!(holders.silent_for(operation_id(1), day), Some(second));
        for other in 2..100 {
            tokio::time::advance(second).await;
            holders.speaks(operation_id(1));
            holders.speaks(operation_id(other));
        }
        assert_eq!(holders.silent_for(operation_id(1), day), Some(Duration::ZERO), "forgotten for others");
        assert_eq!(holders.0.lock().len(), OPERATIONS_MAX);
    }
}
