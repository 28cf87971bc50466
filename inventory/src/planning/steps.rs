//! Collects the steps of a plan and numbers them. Steps are sorted by phase, then by host, and otherwise keep
//! the order in which they were added.

use dkc_base::ids::{HostAddress, MemberNo};
use dkc_base::ordering::Order;

use super::{Action, ClusterAction, Endpoint, HostAction, Refusal, Step};
use crate::facts::observed::{HostFacts, HostView, NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;
use crate::wording::problem::ProblemKind;

/// The phases of a plan, in execution order. A phase starts when the previous one is complete on all hosts. A
/// plan contains only the phases that have steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Backs up the data of stopped servers before a recovery changes anything.
    Salvage,
    /// Ensures that the old servers of a recovered cluster never start again.
    Fence,
    StopOldSlaves,
    /// Acquires the ring's lock.
    TakeLock,
    /// Uploads programs first, so that a host that cannot receive one stops the plan before any node is
    /// touched.
    PrepareHosts,
    InstallNodes,
    /// Reloads running nodes, after every node of the plan has received its new configuration.
    Reload,
    /// Registers new members in the ring before they start.
    Register,
    /// Transfers leaderships away from servers that are about to stop.
    TransferLeadership,
    /// Stops slaves before servers, so that applications see closed connections instead of timeouts.
    StopSlaves,
    RemoveSlaves,
    Stop,
    Remove,
    RemoveRoots,
    Start,
    Ready,
    /// Bootstraps the ring.
    Found,
    /// Restores a backup before the slaves accept applications.
    Restore,
    Join,
    /// Splits tablets before data moves.
    Split,
    Merge,
    /// Stops the leaving members after their data has moved away.
    Depart,
    ConfigureSlaves,
    Finish,
    /// Numbered phases, starting at 0, for work that must run in sequence, such as a rolling restart.
    Sequential(usize),
}

/// A builder for the steps of a plan. Steps can be added in any order of phases.
#[derive(Default)]
pub(super) struct Steps {
    list: Vec<(Phase, HostAddress, Option<NodeName>, Action)>,
}

impl Steps {
    pub(crate) fn host(&mut self, phase: Phase, host: &HostAddress, action: HostAction) {
        self.list.push((phase, host.clone(), None, action.into()));
    }

    pub(crate) fn node(&mut self, phase: Phase, place: &ObservedNode<'_>, action: HostAction) {
        self.list.push((phase, place.host.clone(), Some(place.node.clone()), action.into()));
    }

    /// Adds a cluster action, listed under the host of the first endpoint. Without endpoints, the step is
    /// omitted.
    pub(crate) fn cluster_action(&mut self, phase: Phase, endpoints: Vec<Endpoint>, action: ClusterAction) {
        if let Some(host) = endpoints.first().map(|endpoint| endpoint.host.clone()) {
            self.list.push((phase, host, None, Action::Cluster { endpoints, action }));
        }
    }

    /// Returns whether a step writes the node's configuration or certificate, which the node reads when it
    /// starts.
    pub(crate) fn is_written(&self, node: &NodeName) -> bool {
        self.actions_of(node).any(|action| {
            matches!(action, HostAction::WriteFile { .. } | HostAction::IssueCertificate { .. })
        })
    }

    pub(crate) fn issues_certificate(&self, node: &NodeName) -> bool {
        self.actions_of(node).any(|action| matches!(action, HostAction::IssueCertificate { .. }))
    }

    fn actions_of<'a>(&'a self, node: &'a NodeName) -> impl Iterator<Item = &'a HostAction> {
        let steps = self.list.iter().filter(move |(_, _, step_node, _)| step_node.as_ref() == Some(node));
        steps.filter_map(|(.., action)| action.on_host())
    }

    /// Sorts and numbers the steps. Steps and phases both count from 1, and unused phases leave no gap.
    pub(crate) fn into_numbered(mut self) -> Vec<Step> {
        self.list.order_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        let mut phase = 0;
        let mut last = None;
        let mut steps = Vec::new();
        for (index, (raw_phase, host, node, action)) in self.list.into_iter().enumerate() {
            if last != Some(raw_phase) {
                phase += 1;
                last = Some(raw_phase);
            }
            steps.push(Step { number: index as u32 + 1, phase, host, node, action });
        }
        steps
    }
}

/// A node with its host and that host's facts.
pub(super) struct ObservedNode<'a> {
    pub node: NodeName,
    pub host: HostAddress,
    pub facts: &'a HostFacts,
    /// The observation that the facts are a part of.
    pub observed: &'a ObservedState,
}

impl ObservedNode<'_> {
    /// Returns what the host has reported about the node.
    pub(crate) fn view(&self) -> NodeView {
        self.facts.node(&self.node)
    }

    /// Returns the member number of a server, or `None` for a slave.
    pub(crate) fn number(&self) -> Option<MemberNo> {
        match self.node {
            NodeName::Server(_, number) => Some(number),
            NodeName::Slave(..) => None,
        }
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        Endpoint { host: self.host.clone(), dir: self.dir() }
    }

    pub(crate) fn dir(&self) -> String {
        crate::wanted::model::node_dir(&self.facts.root, &self.node)
    }
}

/// Pairs each node with its host's facts. For an unreachable host, it skips the nodes and adds one refusal.
pub(super) fn nodes_with_facts<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    nodes: &[NodeName],
    refusals: &mut Vec<Refusal>,
) -> Vec<ObservedNode<'a>> {
    let mut observed_nodes = Vec::new();
    for node in nodes {
        let Some(host) = inventory.host_of(node) else { continue };
        match facts(observed, &host) {
            Ok(facts) => observed_nodes.push(ObservedNode { node: node.clone(), host, facts, observed }),
            Err(refusal) if refusals.contains(&refusal) => {}
            Err(refusal) => refusals.push(refusal),
        }
    }
    observed_nodes
}

/// Removes the unreachable hosts from `refusals`, and returns an impact line for each.
pub(super) fn leave_out_silent(refusals: &mut Vec<Refusal>) -> Vec<String> {
    let silent = refusals.extract_if(.., |refusal| refusal.silence.is_some());
    silent
        .map(|refusal| format!("left out; run the command again when the host answers: {refusal}"))
        .collect()
}

pub(super) fn facts<'a>(observed: &'a ObservedState, host: &HostAddress) -> Result<&'a HostFacts, Refusal> {
    match observed.hosts.get(host) {
        Some(HostView::Facts(facts)) => Ok(facts),
        Some(HostView::Silent { kind, message }) => Err(Refusal::silent(host, *kind, message)),
        None => Err(Refusal::new(error_ids::NOT_ASKED, format!("{host} was not queried"))
            .of_kind(ProblemKind::Unreachable)
            .advise([format!("check host {host}")])),
    }
}
