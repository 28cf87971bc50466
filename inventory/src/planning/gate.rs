//! Adds the health check that runs after each node of a rolling change.
//!
//! The cluster must be as healthy as it was at planning time, and a canary key must be written and read back.
//! If the check fails, the plan stops before the next node, and `resume` repeats the check.

use dkc_base::ids::ClusterName;

use super::header::endpoints_among;
use super::steps::{ObservedNode, Phase, Steps};
use super::{ClusterAction, Endpoint};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::Inventory;

/// The most endpoints listed in a canary step. The canary uses only the first, and listing all servers after
/// every node would make the plan's size quadratic.
const CANARY_ENDPOINTS_MAX: usize = 8;
/// The most servers with a brief status that a health check queries. The meta group's voters see all servers
/// of a large ring, so a few others are enough.
const BRIEF_QUERIES_MAX: usize = 4;

/// The health check of one cluster, from which the steps after each node are generated.
pub(super) struct Gate {
    /// The servers that answered at planning time.
    endpoints: Vec<Endpoint>,
    /// The failures that the cluster tolerated at planning time. `None` while a merge is running or replicas
    /// are waiting for MERGE. Neither would end within the check's timeout, so only the canary runs.
    failures: Option<u32>,
}

impl Gate {
    /// Returns `None` if no server of a bootstrapped ring answers, because such a cluster cannot be checked.
    pub(crate) fn for_cluster(
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &ClusterName,
    ) -> Option<Gate> {
        let facts = RingFacts::of(inventory, observed, cluster)?;
        let endpoints =
            endpoints_among(inventory, observed, inventory.servers_of(cluster).iter(), BRIEF_QUERIES_MAX);
        let wanted = facts.copies_wanted();
        let is_fully_replicated = facts.view.ring.tablets.iter().all(|place| place.voters.len() >= wanted);
        let is_at_rest = facts.view.merge.is_none() && is_fully_replicated;
        let failures = is_at_rest.then(|| facts.tolerates().unwrap_or(0));
        Some(Gate { endpoints, failures })
    }

    /// Raises the required failure tolerance to at least `failures`. Has no effect if only the canary runs.
    pub(crate) fn at_least(self, failures: u32) -> Gate {
        Gate { failures: self.failures.map(|known| known.max(failures)), ..self }
    }

    /// Leaves out an endpoint that the plan removes.
    pub(crate) fn without(mut self, gone: &Endpoint) -> Gate {
        self.endpoints.retain(|endpoint| endpoint != gone);
        self
    }

    /// Adds only the wait for the cluster's health.
    pub(crate) fn health_step(&self, steps: &mut Steps, phase: Phase) {
        if let Some(failures) = self.failures {
            steps.cluster_action(phase, self.endpoints.clone(), ClusterAction::WaitHealthy { failures });
        }
    }

    /// Adds the check that follows a change to one node. If that node is a server, it is queried first.
    pub(crate) fn steps(&self, steps: &mut Steps, phase: Phase, changed: &ObservedNode<'_>) {
        let own = changed.endpoint();
        let others = self.endpoints.iter().filter(|endpoint| **endpoint != own).cloned();
        let mut endpoints: Vec<Endpoint> = if changed.node.is_server() {
            [own.clone()].into_iter().chain(others).collect()
        } else {
            others.collect()
        };
        if let Some(failures) = self.failures {
            steps.cluster_action(phase, endpoints.clone(), ClusterAction::WaitHealthy { failures });
        }
        endpoints.truncate(CANARY_ENDPOINTS_MAX);
        steps.cluster_action(phase, endpoints, ClusterAction::Canary);
    }
}
