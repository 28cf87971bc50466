//! Compares the size of each namespace with its quota.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_kv::quota::Quota;

use crate::ring_facts::RingFacts;

/// The quotas in force, and the known sizes of namespaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quotas {
    in_force: BTreeMap<Namespace, Quota>,
    /// Servers report the size only of a namespace that has a quota.
    bytes: BTreeMap<Namespace, u64>,
}

/// A namespace that is larger than its quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Excess {
    /// The quota.
    pub quota: Quota,
    /// The size of the namespace.
    pub bytes: u64,
}

impl Excess {
    /// Returns the bytes above the quota.
    pub fn over_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.quota.bytes_max)
    }
}

impl Quotas {
    /// Sums the servers' reports. Each server reports only the tablets that it leads.
    pub fn reported(facts: &RingFacts<'_>) -> Quotas {
        let mut quotas = Quotas::default();
        for part in facts.statuses.iter().flat_map(|said| &said.quotas) {
            quotas.in_force.insert(part.namespace.clone(), part.quota);
            quotas.store(&part.namespace, part.bytes);
        }
        quotas
    }

    pub fn enforce(&mut self, quotas: BTreeMap<Namespace, Quota>) {
        self.in_force = quotas;
    }

    pub fn store(&mut self, namespace: &Namespace, bytes: u64) {
        *self.bytes.entry(namespace.clone()).or_default() += bytes;
    }

    /// Returns the namespaces that are known to exceed their quota.
    pub fn exceeded(&self) -> BTreeMap<Namespace, Excess> {
        let excess = |(namespace, quota): (&Namespace, &Quota)| {
            let excess = Excess { quota: *quota, bytes: *self.bytes.get(namespace)? };
            (excess.over_bytes() > 0).then(|| (namespace.clone(), excess))
        };
        self.in_force.iter().filter_map(excess).collect()
    }
}
