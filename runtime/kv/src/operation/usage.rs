//! Defines the properties of an action that routing, replication and quotas need. Each action declares them
//! in one arm of its type's `usage`. Those functions are inlined, so that a caller computes only the field
//! that it needs.

use bytes::Bytes;

use crate::Capability;

/// The requirements for sending an action to its tablet.
pub(crate) struct Usage<'a> {
    /// Whether the action goes through the log.
    pub is_write: bool,
    /// Whether the action may add data.
    pub may_grow: bool,
    /// The capability that every server must support before the action is sent.
    pub capability: Capability,
    /// Whether the action is a sequence of simple ones (see [`Usage::composed`]).
    pub is_composed: bool,
    keys: &'a [Bytes],
    keys_with_values: &'a [(Bytes, Bytes)],
}

impl<'a> Usage<'a> {
    pub(crate) fn read(capability: Capability) -> Self {
        Usage {
            is_write: false,
            may_grow: false,
            capability,
            is_composed: false,
            keys: &[],
            keys_with_values: &[],
        }
    }

    /// A write that is accepted when a quota or a disk is full, such as one that drains a queue.
    pub(crate) fn write(capability: Capability) -> Self {
        Usage { is_write: true, ..Usage::read(capability) }
    }

    /// A write that may add data.
    pub(crate) fn grow(capability: Capability) -> Self {
        Usage::grow_if(true, capability)
    }

    /// An action that may add data if `stores` is set, and otherwise only reads.
    pub(crate) fn grow_if(stores: bool, capability: Capability) -> Self {
        Usage { is_write: stores, may_grow: stores, ..Usage::read(capability) }
    }

    /// Marks a write that is a sequence of older actions. The leader logs only those, so the write
    /// needs its capability only in a transaction across slots, whose parts are logged as they are.
    pub(crate) fn composed(self) -> Self {
        Usage { is_composed: true, ..self }
    }

    pub(crate) fn with_key(self, key: &'a Bytes) -> Self {
        self.with_keys(std::slice::from_ref(key))
    }

    pub(crate) fn with_keys(self, keys: &'a [Bytes]) -> Self {
        Usage { keys, ..self }
    }

    pub(crate) fn with_keys_and_values(self, keys_with_values: &'a [(Bytes, Bytes)]) -> Self {
        Usage { keys_with_values, ..self }
    }

    /// Returns the keys that the action names in addition to the key of its operation.
    pub(crate) fn other_keys(self) -> (&'a [Bytes], &'a [(Bytes, Bytes)]) {
        (self.keys, self.keys_with_values)
    }
}
