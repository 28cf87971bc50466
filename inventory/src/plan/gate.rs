//! The gate between two nodes of a rolling change: the cluster must be as healthy as it was, and must take a
//! write and give it back. What fails there stops the plan before the next node, and `resume` goes on with
//! it.

use dkc_core::ids::ClusterName;

use super::header::endpoints_among;
use super::steps::{ObservedNode, Phase, Steps};
use super::{ClusterAction, Endpoint};
use crate::model::Inventory;
use crate::observed::Observed;
use crate::ring_facts::RingFacts;

/// The canary goes through the first server; a plan does not grow with the square of the others.
const CANARY_ENDPOINTS_MAX: usize = 8;
/// The voters of the meta group see all servers of a large ring, so a few others are enough to watch it.
const WATCHED_BRIEF_MAX: usize = 4;

pub(super) struct Gate {
    /// Servers that answer.
    endpoints: Vec<Endpoint>,
    /// Failures tolerated when the plan was made. `None` while data moves, or waits for MERGE: neither ends
    /// while a node is waited for.
    failures: Option<u32>,
}

impl Gate {
    /// `None` if no server with a founded ring answers: nothing can be asked of such a cluster.
    pub fn of(inventory: &Inventory, observed: &Observed, cluster: &ClusterName) -> Option<Gate> {
        let facts = RingFacts::of(inventory, observed, cluster)?;
        let endpoints =
            endpoints_among(inventory, observed, inventory.servers_of(cluster).iter(), WATCHED_BRIEF_MAX);
        let wanted = facts.copies_wanted();
        let is_whole = facts.view.ring.tablets.iter().all(|place| place.voters.len() >= wanted);
        let is_at_rest = facts.view.merge.is_none() && is_whole;
        let failures = is_at_rest.then(|| facts.tolerates().unwrap_or(0));
        Some(Gate { endpoints, failures })
    }

    /// The same with more failures to tolerate, where any are waited for.
    pub fn at_least(self, failures: u32) -> Gate {
        Gate { failures: self.failures.map(|known| known.max(failures)), ..self }
    }

    /// After a server has changed, through that server first; after a slave, through any server.
    pub fn steps(&self, steps: &mut Steps, phase: Phase, changed: &ObservedNode<'_>) {
        let own = Endpoint { host: changed.host.clone(), dir: changed.dir() };
        let others = self.endpoints.iter().filter(|endpoint| **endpoint != own).cloned();
        let mut endpoints: Vec<Endpoint> = if changed.node.is_server() {
            [own.clone()].into_iter().chain(others).collect()
        } else {
            others.collect()
        };
        if let Some(failures) = self.failures {
            steps.ring(phase, endpoints.clone(), ClusterAction::WaitHealthy { failures });
        }
        endpoints.truncate(CANARY_ENDPOINTS_MAX);
        steps.ring(phase, endpoints, ClusterAction::Canary);
    }
}
