//! Keeps runs on several slots out of the log while their tablet is being split.
//!
//! After a split, the parent still applies writes that were routed before the split if they are for its own
//! slots, but refuses writes to the child's slots. Without the fence, it could apply one write of a run after
//! refusing its predecessor.
//!
//! *Invariant (O1):* such a run enters the log only if no unapplied split precedes it, and only if the tablet
//! still has all of its slots. A split from an earlier term is applied before any entry is planned (W1).

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use dkc_cluster::ring::SlotId;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::machine::Machine;

/// The state of a pending split, shared by a group and its proposer.
#[derive(Default)]
pub(crate) struct SplitFence {
    /// The first slot that moves to the child in the last split that this node has proposed.
    ///
    /// The value stays set, because a read of the state before the split may still wait for its confirmation.
    /// Every check must therefore compare it with the last slot of the state that it has used. A tablet never
    /// regains slots, so the value has no effect on later states.
    pub first_slot: Mutex<Option<SlotId>>,
    /// Every entry with a `Permit` holds a read lock until it is answered. [`Self::close`] takes the write
    /// lock to wait for those entries.
    permits: RwLock<()>,
}

/// Allows one entry to contain runs on several slots.
pub(crate) struct Permit<'a> {
    pub slots: RangeInclusive<SlotId>,
    _lock: RwLockReadGuard<'a, ()>,
}

impl SplitFence {
    /// Stops granting permits, and waits until the entries that have one are answered. Call it before a split
    /// is proposed.
    pub(crate) async fn close(&self, first_slot: SlotId) {
        *self.first_slot.lock() = Some(first_slot);
        drop(self.permits.write().await);
    }

    /// Returns a permit for the tablet's current slots, or `None` while a split is in progress.
    pub(crate) fn permit(&self, machine: &Machine) -> Option<Permit<'_>> {
        let lock = self.permits.try_read().ok()?;
        let splitting = *self.first_slot.lock();
        let slots = machine.slots()?;
        let is_splitting = splitting.is_some_and(|first_slot| *slots.end() >= first_slot);
        (!is_splitting).then_some(Permit { slots, _lock: lock })
    }
}
