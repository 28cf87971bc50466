//! Keeps runs on several slots away from a split of their tablet.
//!
//! After a split, the parent still applies old entries for its own slots and refuses the child's slots. It
//! would therefore apply a write of a run whose predecessor it has refused.
//!
//! *Invariant:* such a run enters the log only if no unapplied split precedes it, and only if the tablet
//! still has all of its slots.

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use dkc_cluster::ring::SlotId;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::machine::Machine;
use crate::types::LogId;

/// Shared by a group and its proposer.
#[derive(Default)]
pub struct SplitFence {
    /// The first slot of a split that this node has proposed.
    pub first_slot: Mutex<Option<SlotId>>,
    /// Every entry with a `Permit` holds a read lock until it is answered.
    permits: RwLock<()>,
}

/// Allows one entry to contain runs on several slots.
pub struct Permit<'a> {
    pub slots: RangeInclusive<SlotId>,
    /// The last applied entry. Only the leader that wrote it may append the new entry, because the log of a
    /// later leader may hold an unapplied split.
    pub applied: LogId,
    _lock: RwLockReadGuard<'a, ()>,
}

impl SplitFence {
    /// Must be called before a split is proposed. Waits for the entries that have a permit.
    pub async fn close(&self, first_slot: SlotId) {
        *self.first_slot.lock() = Some(first_slot);
        drop(self.permits.write().await);
    }

    /// `None` while a split is in progress.
    pub fn permit(&self, machine: &Machine) -> Option<Permit<'_>> {
        let lock = self.permits.try_read().ok()?;
        let splitting = *self.first_slot.lock();
        // The slots are read last, so that they reflect every split up to `applied`.
        let (applied, slots) = (machine.applied()?, machine.slots()?);
        let is_splitting = splitting.is_some_and(|first_slot| *slots.end() >= first_slot);
        (!is_splitting).then_some(Permit { slots, applied, _lock: lock })
    }
}
