//! Compares the size of each namespace with its quota.
//!
//! Each tablet enforces its own share of a quota, and servers report only sums. A spread namespace therefore
//! counts as full a little before its size reaches the quota.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{Namespace, NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{QuotaStatus, ServerStatus};
use dkc_cluster::ring::{RingMap, SLOTS, SlotId, slot_of};
use dkc_kv::quota::{Limit, Policy, Quota};

use crate::facts::ring_facts::RingFacts;

/// What a quota counts for each key besides its name and value (`ROW_OVERHEAD_BYTES` of `dkc-tablet`).
pub(crate) const KEY_OVERHEAD_BYTES: u64 = 48;
/// How far the fullest tablet of a spread namespace is assumed to be above the average.
const IMBALANCE_PERCENT: u64 = 10;
/// The largest factor by which a sorted set grows when it becomes a tree. A member of `n` bytes counted as
/// `n + 8`, and the index by score adds `n + 9`.
const TREE_GROWTH: (u64, u64) = (17, 8);

/// The bytes that a restore adds to each namespace, as quotas count them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Growth {
    by_slot: BTreeMap<Namespace, BTreeMap<SlotId, i64>>,
    /// The size of the backup's files, if it is known. Servers compress data too, so it limits the disk space
    /// that the restore is known to need.
    pub compressed_bytes: Option<u64>,
    /// The namespaces in which the restore is an undo that replaces keys.
    pub undone: BTreeSet<Namespace>,
    /// Whether all records that the cluster has are among the restored ones.
    pub(crate) restores_all: bool,
}

impl Growth {
    /// Counts a key, or a part of one, that takes `restored_bytes` instead of `replaced_bytes`.
    pub fn add(&mut self, namespace: &Namespace, key: &[u8], restored_bytes: u64, replaced_bytes: u64) {
        let slots = self.by_slot.entry(namespace.clone()).or_default();
        *slots.entry(slot_of(namespace, key)).or_default() += restored_bytes as i64 - replaced_bytes as i64;
    }

    /// Declares that the records replace all keys of their namespaces. No server reports the disk space of
    /// a namespace, so all present data then counts as freed.
    pub fn replace_present_keys(&mut self) {
        self.restores_all = true;
    }

    /// Takes over the restore of a plan's later stage. A plan has at most one restore.
    pub(crate) fn extend(&mut self, later: Growth) {
        if !later.by_slot.is_empty() {
            *self = later;
        }
    }

    /// Returns the further disk space for one copy of the data, of which `present_bytes` are stored already.
    pub(crate) fn disk_bytes(&self, present_bytes: u64) -> u64 {
        let counted = self.by_slot.values().flat_map(BTreeMap::values).sum::<i64>().max(0) as u64;
        let bytes = counted.min(self.compressed_bytes.unwrap_or(u64::MAX));
        if self.restores_all { bytes.saturating_sub(present_bytes) } else { bytes }
    }
}

/// The quotas in force, and what is known about the sizes of namespaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quotas {
    /// Each server enforces its own quotas in the tablets that it leads. The servers that the plan
    /// reconfigures come last.
    by_server: Vec<(NodeId, BTreeMap<Namespace, Quota>)>,
    /// Servers report a size only for the namespaces that a quota counts together.
    reported: BTreeMap<Vec<Namespace>, u64>,
    /// The size of all other namespaces together.
    unreported_bytes: u64,
    restored: BTreeMap<Namespace, RestoreEffect>,
    /// Whether the sizes were reported by the primary that this cluster copies.
    is_copied: bool,
    /// Whether the sizes were observed while a server kept collections from becoming trees.
    pub predates_trees: bool,
}

/// The effect of a restore on one namespace.
#[derive(Debug, Clone, Copy)]
struct RestoreEffect {
    bytes: i64,
    /// The quota whose share just holds the growth of the tablet that grows most. It is 0 if none grows.
    needed_bytes: u64,
}

/// A namespace that exceeds its quota, or may do so in some tablets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Excess {
    /// The quota.
    pub quota: Quota,
    /// The size of the namespace.
    pub bytes: u64,
    /// Whether `bytes` is only an upper bound.
    pub is_bound: bool,
    /// The smallest quota that is expected to suffice in every tablet.
    pub needed_bytes: u64,
    /// Where the size comes from.
    pub cause: Cause,
    /// The number of members that have another quota for the namespace, or none.
    pub differing_servers: usize,
}

/// The origin of a namespace's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The namespace has not grown since it was observed.
    Present,
    /// The cluster becomes a standby, and copies the namespace.
    Standby,
    /// A restore fills the empty namespace.
    Restore,
    /// A restore adds to the keys that the namespace has.
    LiveRestore,
    /// Collections become trees, whose indexes count towards the quota.
    Conversion,
}

impl Excess {
    /// Returns the bytes above the quota.
    pub(crate) fn over_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.quota.bytes_max)
    }

    /// Returns whether the namespace is known to be larger than its quota.
    pub fn is_certain(&self) -> bool {
        !self.is_bound && self.over_bytes() > 0
    }
}

impl Quotas {
    /// Sums the servers' reports. Each server reports only the tablets that it leads.
    pub(crate) fn from_reports(facts: &RingFacts<'_>) -> Quotas {
        let mut quotas = Quotas::default();
        for report in facts.statuses.iter().map(|status| &status.quotas) {
            let all = QuotaStatus::quotas_in(report);
            for part in report {
                let counted = Limit::new(&part.namespace, part.quota, &all).namespaces().to_vec();
                *quotas.reported.entry(counted).or_default() += part.bytes;
            }
        }
        let mut tablets = BTreeMap::<TabletId, u64>::new();
        for replica in facts.statuses.iter().flat_map(|status| &status.tablets) {
            let largest = tablets.entry(replica.tablet).or_default();
            *largest = (*largest).max(replica.bytes + replica.records * KEY_OVERHEAD_BYTES);
        }
        quotas.unreported_bytes =
            tablets.values().sum::<u64>().saturating_sub(quotas.reported.values().sum());
        quotas
    }

    /// Records the quotas that a server reports. It need not have joined the ring yet.
    pub(crate) fn observe(&mut self, server: NodeId, status: &ServerStatus) {
        self.by_server.push((server, QuotaStatus::quotas_in(&status.quotas)));
    }

    pub(crate) fn enforce(&mut self, server: NodeId, quotas: BTreeMap<Namespace, Quota>) {
        self.by_server.retain(|(other, _)| *other != server);
        self.by_server.push((server, quotas));
    }

    /// Returns the name of the namespace's quota, if that refuses writes when it is full.
    pub(crate) fn refusing(&self, namespace: &Namespace) -> Option<Namespace> {
        let mut limits = self.by_server.iter().filter_map(|(_, quotas)| Limit::of(namespace, quotas));
        Some(limits.find(|limit| limit.quota.policy == Policy::Refuse)?.name().clone())
    }

    /// Stores the records of a restore in the tablets of `ring`.
    pub(crate) fn restore(&mut self, growth: &Growth, ring: &RingMap) {
        if growth.restores_all {
            (self.reported, self.unreported_bytes) = (BTreeMap::new(), 0);
        }
        for (namespace, slots) in &growth.by_slot {
            let needed = ring.tablets.iter().map(|place| {
                let added: i64 = slots.range(place.first_slot..=place.last_slot).map(|(_, item)| item).sum();
                let own_slots = u128::from(place.last_slot.0 - place.first_slot.0) + 1;
                let all_slots = if namespace.tag().is_some() { own_slots } else { u128::from(SLOTS) };
                (added.max(0) as u128 * all_slots / own_slots) as u64
            });
            let restored =
                RestoreEffect { bytes: slots.values().sum(), needed_bytes: needed.max().unwrap_or(0) };
            self.restored.insert(namespace.clone(), restored);
        }
    }

    /// Gives every namespace the size that it has in the primary.
    pub(crate) fn copy_sizes(&mut self, primary: &Quotas) {
        self.reported.clone_from(&primary.reported);
        (self.unreported_bytes, self.is_copied) = (primary.unreported_bytes, true);
    }

    fn of_members(&self, ring: Option<&RingMap>) -> Vec<&BTreeMap<Namespace, Quota>> {
        let members = ring.map(|ring| ring.nodes.iter().map(|node| node.node_id).gather::<BTreeSet<_>>());
        let servers = self.by_server.iter();
        let servers =
            servers.filter(|(server, _)| members.as_ref().is_none_or(|members| members.contains(server)));
        servers.map(|(_, quotas)| quotas).collect()
    }

    /// Returns the quotas of the members. If they disagree, it takes the policy and the databases of the last
    /// in `by_server`, and the smallest quota with that policy.
    pub(crate) fn in_force(&self, ring: Option<&RingMap>) -> BTreeMap<Namespace, Quota> {
        let mut in_force = BTreeMap::<Namespace, Quota>::new();
        for (namespace, quota) in self.of_members(ring).into_iter().rev().flatten() {
            let known = in_force.entry(namespace.clone()).or_insert(*quota);
            if quota.policy == known.policy {
                known.bytes_max = known.bytes_max.min(quota.bytes_max);
            }
        }
        in_force
    }

    /// Returns the namespaces that exceed their quota, or may do so. `has_trees` says whether all servers can
    /// store collections as trees.
    pub(crate) fn over_quota(&self, ring: Option<&RingMap>, has_trees: bool) -> BTreeMap<Namespace, Excess> {
        let (of_members, in_force) = (self.of_members(ring), self.in_force(ring));
        let excess = |(namespace, quota): (&Namespace, &Quota)| {
            let limit = Limit::new(namespace, *quota, &in_force);
            let mut excess = self.measure(&limit, self.predates_trees && has_trees);
            excess.differing_servers =
                of_members.iter().filter(|quotas| quotas.get(namespace) != Some(quota)).count();
            (excess.needed_bytes > quota.bytes_max).then(|| (namespace.clone(), excess))
        };
        in_force.iter().filter_map(excess).gather()
    }

    /// Returns the present size of these namespaces, and whether that is only an upper bound.
    fn present(&self, namespaces: &[Namespace]) -> (u64, bool) {
        let (mut exact, mut bound, mut unreported) = (0, 0, Vec::from_iter(namespaces));
        for (counted, bytes) in &self.reported {
            match counted.iter().filter(|name| namespaces.contains(name)).count() {
                0 => continue,
                common if common == counted.len() => exact += bytes,
                _ => bound += bytes,
            }
            unreported.retain(|name| !counted.contains(name));
        }
        bound += if unreported.is_empty() { 0 } else { self.unreported_bytes };
        (exact + bound, bound > 0)
    }

    fn measure(&self, limit: &Limit, is_converted: bool) -> Excess {
        let (namespace, quota) = (limit.name(), limit.quota);
        let margin_percent = if namespace.tag().is_some() { 0 } else { IMBALANCE_PERCENT };
        let with_margin = |bytes: u64| bytes + bytes / 100 * margin_percent;
        let (present, is_bound) = self.present(limit.namespaces());
        let restored = limit.namespaces().iter().filter_map(|name| self.restored.get(name).copied()).reduce(
            |sum, more| RestoreEffect {
                bytes: sum.bytes + more.bytes,
                needed_bytes: sum.needed_bytes + more.needed_bytes,
            },
        );
        let bytes = present.saturating_add_signed(restored.map_or(0, |item| item.bytes));
        let cause = if self.is_copied { Cause::Standby } else { Cause::Present };
        let unchanged =
            Excess { quota, bytes, is_bound, needed_bytes: with_margin(bytes), cause, differing_servers: 0 };
        if let Some(restored) = restored.filter(|item| item.needed_bytes > 0) {
            let cause = if present == 0 { Cause::Restore } else { Cause::LiveRestore };
            Excess { needed_bytes: with_margin(present) + restored.needed_bytes, cause, ..unchanged }
        } else if is_converted {
            let bytes = bytes * TREE_GROWTH.0 / TREE_GROWTH.1;
            Excess {
                bytes,
                is_bound: true,
                needed_bytes: with_margin(bytes),
                cause: Cause::Conversion,
                ..unchanged
            }
        } else {
            unchanged
        }
    }
}

/// Returns the value of the parameter `quotas` that is large enough for these namespaces, quoted for a shell.
/// The parameter lists all quotas, so it repeats the others in `configured`.
pub(crate) fn raised_quotas<'a>(
    mut configured: BTreeMap<Namespace, Quota>,
    exceeded: impl IntoIterator<Item = (&'a Namespace, &'a Excess)>,
) -> String {
    for (namespace, excess) in exceeded {
        let quota = configured.entry(namespace.clone()).or_insert(excess.quota);
        quota.bytes_max = quota.bytes_max.max(excess.needed_bytes.next_multiple_of(1 << 20));
    }
    format!("quotas='{}'", dkc_kv::quota::spell(&configured))
}
