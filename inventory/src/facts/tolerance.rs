//! Computes which failures a cluster's Raft groups survive.
//!
//! *Invariant:* every number of tolerated failures that the shell prints comes from here, whether it
//! describes the observed cluster or a predicted one.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::ring::{Node, RingMap, TabletPlace};

/// Returns how many more of these voters may fail, or `None` if they have no quorum.
pub(crate) fn spare_voters(voters: &[NodeId], can_write: impl Fn(NodeId) -> bool) -> Option<u32> {
    let able = voters.iter().filter(|node| can_write(**node)).count();
    able.checked_sub(voters.len() / 2 + 1).map(|spare| spare as u32)
}

/// The Raft groups of a cluster, and the state of their voters.
pub(crate) struct Quorums<'a> {
    pub ring: &'a RingMap,
    /// The voters of the meta group. The list is empty if they are unknown.
    pub meta_voters: &'a [NodeId],
    /// Returns whether a server can acknowledge a write.
    pub can_write: &'a dyn Fn(NodeId) -> bool,
    /// The replicas that have stopped. They still vote, but are no copy of the data.
    pub stopped: &'a BTreeSet<(TabletId, NodeId)>,
    /// The replicas that are still catching up. They acknowledge no write.
    pub incomplete: &'a BTreeSet<(TabletId, NodeId)>,
}

impl Quorums<'_> {
    /// Returns how many more server failures every group survives, or `None` if a tablet has no quorum.
    pub(crate) fn tolerates(&self) -> Option<u32> {
        let of_tablets = self.ring.tablets.iter().map(|place| {
            let is_stopped = |node: &&NodeId| {
                self.stopped.contains(&(place.tablet, **node)) && self.is_able(Some(place.tablet), **node)
            };
            let stopped = place.voters.iter().filter(is_stopped).count() as u32;
            Some(self.spare_in(place)?.saturating_sub(stopped))
        });
        let of_tablets = of_tablets.min().unwrap_or(Some(0))?;
        let of_meta = self.meta().map(|voters| spare_voters(voters, self.can_write).unwrap_or(0));
        Some(of_meta.map_or(of_tablets, |of_meta| of_tablets.min(of_meta)))
    }

    /// Counts the tablets that have no quorum.
    pub(crate) fn tablets_without_quorum(&self) -> usize {
        self.ring.tablets.iter().filter(|place| self.spare_in(place).is_none()).count()
    }

    /// Counts the groups that have no quorum, including the meta group.
    pub(crate) fn groups_without_quorum(&self) -> usize {
        self.groups().filter(|(tablet, voters)| self.spare(*tablet, voters).is_none()).count()
    }

    /// Returns the failure domains, such as hosts, whose loss would take the quorum from a group that has it.
    pub(crate) fn critical<D: Ord + Clone>(&self, domain_of: impl Fn(&Node) -> Option<D>) -> BTreeSet<D> {
        let members = self.ring.nodes.iter().filter(|node| (self.can_write)(node.node_id));
        let domains: BTreeMap<NodeId, D> =
            members.filter_map(|node| Some((node.node_id, domain_of(node)?))).gather();
        let mut critical = BTreeSet::new();
        for (tablet, voters) in self.groups() {
            let Some(spare) = self.spare(tablet, voters) else { continue };
            let able = voters.iter().filter(|node| self.is_able(tablet, **node));
            let held: Vec<&D> = able.filter_map(|node| domains.get(node)).collect();
            let count = |domain: &D| held.iter().filter(|other| **other == domain).count() as u32;
            critical.extend(held.iter().filter(|domain| count(domain) > spare).map(|&domain| domain.clone()));
        }
        critical
    }

    fn meta(&self) -> Option<&[NodeId]> {
        (!self.meta_voters.is_empty()).then_some(self.meta_voters)
    }

    /// Returns the tablet and the voters of each group. The meta group has no tablet.
    fn groups(&self) -> impl Iterator<Item = (Option<TabletId>, &[NodeId])> {
        let tablets = self.ring.tablets.iter().map(|place| (Some(place.tablet), &place.voters[..]));
        tablets.chain(self.meta().map(|voters| (None, voters)))
    }

    fn is_able(&self, tablet: Option<TabletId>, node: NodeId) -> bool {
        (self.can_write)(node) && tablet.is_none_or(|tablet| !self.incomplete.contains(&(tablet, node)))
    }

    fn spare(&self, tablet: Option<TabletId>, voters: &[NodeId]) -> Option<u32> {
        spare_voters(voters, |node| self.is_able(tablet, node))
    }

    fn spare_in(&self, place: &TabletPlace) -> Option<u32> {
        self.spare(Some(place.tablet), &place.voters)
    }
}
