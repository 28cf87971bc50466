//! Finds the nodes, endpoints and ring version that a plan depends on.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, RingVersion};
use dkc_base::ordering::Gather;
use serde::{Deserialize, Serialize};

use super::{Action, Endpoint, Plan};
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName, node_dir};

/// The id and command line of an operation. Every planner's request carries one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The operation id: `op-` followed by 8 hex digits.
    pub id: String,
    /// The command line, for running it again.
    pub command: String,
}

impl Plan {
    /// Returns whether the plan has no steps. Such a plan needs no confirmation.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the servers to ask for the current ring version: the endpoints of the cluster actions, and the
    /// servers that the host actions change.
    pub fn endpoints(&self) -> BTreeSet<Endpoint> {
        let mut endpoints = BTreeSet::new();
        for step in &self.steps {
            match (&step.action, &step.node) {
                (Action::Cluster { endpoints: step_endpoints, .. }, _) => {
                    endpoints.extend(step_endpoints.iter().cloned())
                }
                (Action::Host(action), Some(node)) if node.is_server() => {
                    let dir = action.node_dir().map(str::to_owned);
                    endpoints.extend(dir.map(|dir| Endpoint { host: step.host.clone(), dir }));
                }
                _ => {}
            }
        }
        endpoints
    }

    /// Returns whether the steps in `done` have just stopped a slave whose ports the next ones open again.
    /// An interruption at that point would leave its applications without a listener.
    pub fn owes_listeners(&self, done: &BTreeSet<u32>) -> bool {
        use super::HostAction::{ReloadNode, StartNode, StopNode};
        let of_slave = |step: &super::Step| step.node.as_ref().is_some_and(|node| !node.is_server());
        let stops =
            |step: &super::Step| of_slave(step) && matches!(step.action.on_host(), Some(StopNode { .. }));
        self.steps.iter().enumerate().filter(|(_, step)| done.contains(&step.number) && stops(step)).any(
            |(at, stop)| {
                self.steps[at..].iter().find(|step| !stops(step) || step.host != stop.host).is_some_and(
                    |next| {
                        next.host == stop.host
                            && of_slave(next)
                            && !done.contains(&next.number)
                            && matches!(next.action.on_host(), Some(StartNode { .. } | ReloadNode { .. }))
                    },
                )
            },
        )
    }

    /// Returns the nodes for which this plan records `record` in the inventory.
    pub fn recorded(&self, record: super::RecordedFact) -> Vec<NodeName> {
        self.steps
            .iter()
            .filter(|step| step.records() == Some(record))
            .filter_map(|step| step.node.clone())
            .collect()
    }

    /// Returns the nodes of the steps, sorted and without duplicates.
    pub fn nodes(&self) -> Vec<NodeName> {
        let nodes: BTreeSet<_> = self.steps.iter().filter_map(|step| step.node.clone()).gather();
        nodes.into_iter().collect()
    }
}

/// Returns the newest ring version that any of these nodes reports.
pub(super) fn ring_version(observed: &ObservedState, nodes: &[NodeName]) -> Option<RingVersion> {
    nodes.iter().filter_map(|node| Some(observed.node(node)?.status.as_ref()?.ring_version)).max()
}

/// Like [`ring_version`], for a plan that may reach several clusters. Only the servers that it changes are
/// asked before it runs, so the rings of other clusters must not count.
pub(super) fn ring_version_for(
    plan: &Plan,
    observed: &ObservedState,
    nodes: &[NodeName],
) -> Option<RingVersion> {
    let changed = Vec::from_iter(plan.nodes().into_iter().filter(NodeName::is_server));
    let is_asked =
        |node: &&NodeName| changed.is_empty() || changed.iter().any(|it| it.cluster() == node.cluster());
    ring_version(observed, &Vec::from_iter(nodes.iter().filter(is_asked).cloned()))
}

/// Returns the cluster's servers that know its ring. Any of them can receive a cluster action.
pub(super) fn endpoints(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Vec<Endpoint> {
    endpoints_among(inventory, observed, inventory.servers_of(name).iter(), usize::MAX)
}

/// Returns the endpoints of the nodes that know the ring. Most servers of a large ring report only a brief
/// status, and at most `brief_max` of these are included.
pub(super) fn endpoints_among<'a>(
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: impl Iterator<Item = &'a NodeName>,
    brief_max: usize,
) -> Vec<Endpoint> {
    let mut brief_count = 0;
    let endpoint = |node: &NodeName| {
        let host = inventory.host_of(node)?;
        let facts = observed.facts(&host)?;
        let view = facts.nodes.get(node)?;
        brief_count += usize::from(view.is_brief());
        let is_taken = if view.is_brief() { brief_count <= brief_max } else { view.meta.is_some() };
        is_taken.then(|| Endpoint { dir: node_dir(&facts.root, node), host })
    };
    nodes.filter_map(endpoint).collect()
}
