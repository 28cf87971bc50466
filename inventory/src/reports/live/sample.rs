//! Takes one sample of a cluster's state for `top`.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, MemberNo, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::control::SlaveStatus;
use dkc_cluster::ring::RingMap;

use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::reports::status::{ClusterReport, Diagnosis, SlaveReport};
use crate::wanted::model::Inventory;

/// The state that a cluster's hosts and daemons reported at one moment.
#[derive(Debug, Clone)]
pub struct ClusterSample {
    /// The time of the sample, in milliseconds on a monotonic clock.
    pub at_ms: u64,
    /// The report on the cluster and its servers.
    pub cluster: ClusterReport,
    /// The reports on the cluster's registered slaves.
    pub slaves: Vec<SlaveReport>,
    /// The newest ring map, if a server with a bootstrapped ring answered.
    pub ring: Option<RingMap>,
}

impl ClusterSample {
    /// Builds a sample from an observation and the diagnosis of the cluster `name`.
    pub fn of(
        inventory: &Inventory,
        observed: &ObservedState,
        name: &ClusterName,
        Diagnosis { cluster, slaves, .. }: Diagnosis,
        at_ms: u64,
    ) -> ClusterSample {
        let ring = RingFacts::of(inventory, observed, name).map(|facts| facts.view.ring.clone());
        ClusterSample { at_ms, cluster, slaves, ring }
    }

    /// Describes the worst problem of the cluster and its slaves, and counts the other problems.
    pub(super) fn worst_problem(&self) -> Option<String> {
        let of_slaves = self.slaves.iter().flat_map(|slave| &slave.troubles);
        let problems = self.cluster.troubles.iter().chain(of_slaves);
        let worst = problems.clone().min_by_key(|problem| problem.severity)?;
        Some(match problems.count() {
            1 => worst.sentence(),
            count => format!("{}, and {} more: status", worst.sentence(), count - 1),
        })
    }

    /// Returns each tablet's leader according to the servers. The report with the highest term wins.
    pub(super) fn leaders(&self) -> BTreeMap<u16, MemberNo> {
        let mut newest: BTreeMap<u16, (u64, NodeId)> = BTreeMap::new();
        for tablet in
            self.cluster.server.iter().filter_map(|server| server.said()).flat_map(|status| &status.tablets)
        {
            let Some(leader) = tablet.leader else { continue };
            let known = newest.entry(tablet.tablet.0).or_insert((tablet.term, leader));
            if known.0 < tablet.term {
                *known = (tablet.term, leader);
            }
        }
        let number = |(tablet, (_, node)): (u16, (u64, NodeId))| Some((tablet, self.number_of(node)?));
        newest.into_iter().filter_map(number).gather()
    }

    pub(super) fn number_of(&self, node: NodeId) -> Option<MemberNo> {
        let mut status = self.cluster.server.iter().filter_map(|server| server.said());
        let own = status.find(|status| status.node_id == node).map(|status| status.number);
        own.or_else(|| self.ring.as_ref()?.node(node).map(|node| node.number))
    }
}

/// Returns the status that a slave's daemon reported.
pub(super) fn slave_status(slave: &SlaveReport) -> Option<&SlaveStatus> {
    slave.long.as_ref()?.slave()
}
