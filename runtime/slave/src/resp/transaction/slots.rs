//! Checks the slots of a transaction's commands as they are queued, so that a client learns which command
//! cannot run. Servers apply the same rules to the whole transaction.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::Operation;

pub(super) const NEEDS_ONE_SLOT: &str = "CROSSSLOT A transaction with a script or a SORT pattern must keep \
    all its keys, including watched keys, in one slot. \
    Use a one-slot pair (dkc register pair --protocol redis --one-slot), or give the keys the same {tag}.";

/// Summarises the slots of a transaction's watched keys and queued operations.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UsedSlots {
    first: Option<SlotId>,
    has_several: bool,
    /// True if an operation may use keys that it does not name, which servers cannot lock.
    needs_one_slot: bool,
}

impl UsedSlots {
    pub fn of_watched(namespace: &Namespace, watched: &[(Bytes, u64)]) -> UsedSlots {
        let mut slots = UsedSlots::default();
        watched.iter().for_each(|(key, _)| slots.add_key(namespace, key));
        slots
    }

    /// Adds operations that each have their keys in one slot. Returns `None` if the transaction cannot run
    /// with them.
    pub fn with(mut self, namespace: &Namespace, operations: &[Operation]) -> Option<UsedSlots> {
        for operation in operations {
            self.add_key(namespace, &operation.key);
            self.needs_one_slot |= !operation.act.may_span_slots();
        }
        (!(self.has_several && self.needs_one_slot)).then_some(self)
    }

    fn add_key(&mut self, namespace: &Namespace, key: &[u8]) {
        let slot = slot_of(namespace, key);
        self.has_several |= *self.first.get_or_insert(slot) != slot;
    }
}
