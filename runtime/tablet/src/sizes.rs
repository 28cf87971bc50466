//! Copies a tablet's counts, so that reports can use them while the tablet applies an entry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::quota::Limit;

use crate::Tablet;
use crate::eviction::Usage;
use crate::rows::NamespaceState;

/// The sizes of a tablet's namespaces at one moment.
pub struct NamespaceSizes {
    slots: RangeInclusive<SlotId>,
    namespaces: BTreeMap<Namespace, NamespaceState>,
    is_recounting: bool,
}

impl Tablet {
    /// Copies the current counts.
    pub fn namespace_sizes(&self) -> NamespaceSizes {
        NamespaceSizes {
            slots: self.slots.clone(),
            namespaces: self.namespaces.clone(),
            is_recounting: self.recount.is_some(),
        }
    }
}

impl NamespaceSizes {
    /// Like [`Tablet::size_bytes`], but closer to the truth during the recount after a split.
    pub fn total_bytes(&self) -> u64 {
        self.estimates().map(|(_, bytes)| bytes).sum()
    }

    /// Returns the size of the most data that is known to share a slot, and that no split can divide.
    pub fn indivisible_bytes(&self) -> u64 {
        if self.slots.start() == self.slots.end() {
            return self.total_bytes();
        }
        let mut by_slot: BTreeMap<SlotId, u64> = BTreeMap::new();
        for (slot, bytes) in self.estimates() {
            if let Some(slot) = slot {
                *by_slot.entry(slot).or_default() += bytes;
            }
        }
        by_slot.into_values().max().unwrap_or(0)
    }

    /// Returns the size of each namespace, with its slot if it has only one.
    ///
    /// A split halves all counts, although a one-slot namespace goes to one half as a whole. The correction
    /// is made here, because the stored counts must equal those on servers of earlier releases (R1).
    fn estimates(&self) -> impl Iterator<Item = (Option<SlotId>, u64)> {
        self.namespaces.iter().map(|(namespace, state)| {
            let slot = namespace.tag().map(|_| slot_of(namespace, &[]));
            let bytes = match slot {
                Some(slot) if !self.slots.contains(&slot) => 0,
                Some(_) if self.is_recounting => 2 * state.size_bytes(),
                _ => state.size_bytes(),
            };
            (slot, bytes)
        })
    }

    /// See [`Tablet::usage`].
    pub fn usage(&self, limit: &Limit) -> Option<Usage> {
        let states = limit.namespaces().iter().filter_map(|name| self.namespaces.get(name));
        Usage::of(limit, states, &self.slots).filter(|_| !self.is_recounting)
    }
}
