//! Copies a tablet's counts, so that reports can use them while the tablet applies an entry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use dkc_base::ids::Namespace;
use dkc_cluster::ring::SlotId;
use dkc_kv::quota::Quota;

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
    /// See [`Tablet::usage`].
    pub fn usage(&self, namespace: &Namespace, quota: Quota) -> Option<Usage> {
        let state = self.namespaces.get(namespace).filter(|_| !self.is_recounting)?;
        Usage::of(namespace, state, &self.slots, quota)
    }
}
