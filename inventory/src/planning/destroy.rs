//! Plans `destroy`, which removes the services and directories of a cluster or a slave with all their data.
//!
//! Only directories that carry the node's own marker are removed. Everything else on the host stays.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_base::ordering::Gather;

use super::cluster_state::is_up;
use super::forecast::Draft;
use super::header::ring_version;
use super::ownership::ownership_refusal;
use super::steps::{ObservedNode, Phase, Steps, leave_out_silent, nodes_with_facts};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, RecordedFact, Refusal};
use crate::edit::forget_deployed;
use crate::facts::enrolled;
use crate::facts::observed::{HostFacts, ObservedState};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The cluster or slave that `destroy` removes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DestroyTarget {
    /// All servers of a cluster.
    Cluster {
        /// The cluster's name.
        name: ClusterName,
        /// Also remove the cluster's slaves. Without this, the plan is refused if any slave is installed.
        with_slaves: bool,
    },
    /// One slave. Its cluster is not affected.
    Slave {
        /// The slave to remove.
        id: SlaveId,
    },
}

/// The arguments of `destroy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestroyRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster or slave to remove.
    pub target: DestroyTarget,
    /// Also remove each root directory, with its programs, if no other node remains in it.
    pub with_roots: bool,
}

impl DestroyTarget {
    /// Returns the nodes to remove. Refuses if a name is unknown or installed slaves would be left behind.
    pub fn nodes(&self, inventory: &Inventory) -> Result<Vec<NodeName>, PlanRefusals> {
        use super::Target;
        match self {
            DestroyTarget::Slave { id } => Target::Slaves { ids: vec![*id] }.nodes(inventory),
            DestroyTarget::Cluster { name, with_slaves } => {
                let servers =
                    Target::Servers { cluster: name.clone(), numbers: Vec::new() }.nodes(inventory)?;
                let ids = installed_slaves(inventory, name);
                match with_slaves {
                    true => Ok(inventory.nodes_of(name)),
                    false if ids.is_empty() => Ok(servers),
                    false => Err(refuse_slaves_left(name, &ids).into()),
                }
            }
        }
    }

    /// Returns the hosts to observe before planning.
    pub fn hosts(&self, inventory: &Inventory) -> Result<BTreeSet<HostAddress>, PlanRefusals> {
        let mut nodes = self.nodes(inventory)?;
        if let DestroyTarget::Cluster { name, .. } = self {
            // The host of a removed member may be unregistered or unreachable. Neither prevents the destroy.
            let removed = inventory.removed_of(name).into_iter();
            nodes.extend(
                removed.filter(|node| {
                    inventory.host_of(node).is_some_and(|host| inventory.host(&host).is_some())
                }),
            );
        }
        Ok(inventory.hosts_of(nodes))
    }
}

/// Returns the cluster's removed members that still have a directory on a reachable host.
fn leftover_nodes<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    target: &DestroyTarget,
) -> Vec<ObservedNode<'a>> {
    let DestroyTarget::Cluster { name, .. } = target else { return Vec::new() };
    let removed = nodes_with_facts(inventory, observed, &inventory.removed_of(name), &mut Vec::new());
    removed.into_iter().filter(|place| place.view().exists).collect()
}

/// Returns the ids of the cluster's installed slaves. A slave that is only registered does not prevent
/// destroying its cluster.
fn installed_slaves(inventory: &Inventory, cluster: &ClusterName) -> Vec<String> {
    let is_installed = |id: &SlaveId| inventory.slaves.get(id).is_some_and(|slave| slave.deployed.is_some());
    inventory.slaves_of(cluster).into_iter().filter(is_installed).map(|id| id.to_string()).collect()
}

/// Plans the removal of the target's services, directories and data. The target stays registered, so `deploy`
/// would install it again without data.
///
/// With `allow_silent`, it leaves out the hosts that do not answer. Their nodes stay recorded as installed,
/// so the cluster cannot be created again beside a server that may come back.
pub fn destroy(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &DestroyRequest,
    allow_silent: bool,
) -> Result<Plan, PlanRefusals> {
    let nodes = request.target.nodes(inventory)?;
    let mut refusals = Vec::new();
    let mut observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    observed_nodes.extend(leftover_nodes(inventory, observed, &request.target));
    let mut steps = Steps::default();
    for place in &observed_nodes {
        refusals.extend(removal_steps(&mut steps, inventory, place));
        // The inventory would forget a server that keeps running.
        if place.node.is_server() && !place.view().exists && nodes.contains(&place.node) {
            refusals.extend(Refusal::hidden(inventory, observed, &place.node));
        }
    }
    let (nodes, silent): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|node| !is_silent(inventory, observed, node));
    let can_remove = observed_nodes.iter().any(|place| place.view().marker.is_some());
    let mut left_out = if allow_silent && can_remove { leave_out_silent(&mut refusals) } else { Vec::new() };
    PlanRefusals::unless_empty(refusals).map_err(|mut refused| {
        if can_remove {
            return refused.with_silent_hint(&request.operation);
        }
        refused.instead.extend(forget_advice(&silent));
        refused
    })?;
    left_out.extend(forget_advice(&silent));

    if request.with_roots {
        root_steps(&mut steps, &observed_nodes);
    }
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.ring_version = ring_version(observed, &nodes);
    plan.target = forget_deployed(inventory, &nodes).inventory.generation;
    plan.steps = steps.into_numbered();
    plan.undo = "none".into();
    plan.accepted.partial_stop = silent.iter().any(NodeName::is_server);
    plan.impact.extend(left_out);
    match &request.target {
        DestroyTarget::Slave { id } => {
            plan.impact.push(format!("removes slave {id} and its listeners; a slave holds no data"));
            plan.impact
                .push(format!("slave {id} stays registered; unregister slave --id {id} removes the entry"));
        }
        DestroyTarget::Cluster { .. } if plan.accepted.partial_stop => {}
        DestroyTarget::Cluster { name, .. } if !plan.recorded(RecordedFact::Removed).is_empty() => {
            let slaves = if inventory.slaves_of(name).is_empty() { "" } else { " --with-slaves" };
            plan.impact.push(format!(
                "{name} stays registered; deploy and start create it again, unregister cluster -n {name}{slaves} removes the entry"
            ));
            plan.impact.extend(access_warnings(inventory, observed, name));
        }
        DestroyTarget::Cluster { .. } => {}
    }
    plan.check(inventory, observed)
}

fn is_silent(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> bool {
    inventory.host_of(node).is_some_and(|host| observed.facts(&host).is_none())
}

/// Returns the commands that remove the nodes of lost hosts from the inventory, slaves first.
fn forget_advice(silent: &[NodeName]) -> impl Iterator<Item = String> {
    let slaves = silent.iter().filter_map(|node| match node {
        NodeName::Slave(_, id) => Some(format!("slave --id {id}")),
        NodeName::Server(..) => None,
    });
    let cluster =
        silent.iter().find(|node| node.is_server()).map(|node| format!("cluster -n {}", node.cluster()));
    slaves.chain(cluster).map(|target| format!("if the host is lost for good: unregister {target} --forget"))
}

/// Says which slaves can use the cluster if it is created again.
fn access_warnings(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Vec<String> {
    let mut warnings = Vec::new();
    let has_tokens = enrolled::tokens(inventory, observed, name).is_some_and(|view| !view.tokens.is_empty());
    if has_tokens || !enrolled::unknown_slaves(inventory, observed, name).is_empty() {
        warnings.push(format!(
            "all tokens are deleted, but slaves that have joined keep running, and serve {name} if it is created \
             again; to keep them out, revoke them first"
        ));
    }
    if inventory.is_bootstrapped(name) && ring_version(observed, &inventory.servers_of(name)).is_none() {
        warnings.push(format!(
            "no server answers, so if {name} is created again, it gets only the revocations that this machine \
             has saved"
        ));
    }
    warnings
}

/// Adds the steps that stop a node and delete its directory, or refuses a directory that is not the node's.
pub(super) fn removal_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    place: &ObservedNode<'_>,
) -> Option<Refusal> {
    let (view, uuid) = (place.view(), inventory.uuid_of(&place.node)?);
    let (stop, remove) = match place.node {
        NodeName::Server(..) => (Phase::Stop, Phase::Remove),
        NodeName::Slave(..) => (Phase::StopSlaves, Phase::RemoveSlaves),
    };
    let manager = place.facts.service;
    if view.marker == Some(uuid) {
        if is_up(&view) {
            steps.node(stop, place, HostAction::StopNode { dir: place.dir(), manager });
        }
        steps.node(remove, place, HostAction::RemoveNode { dir: place.dir(), uuid, manager });
    }
    ownership_refusal(&place.host, &place.dir(), &view, uuid)
}

fn root_steps(steps: &mut Steps, nodes: &[ObservedNode<'_>]) {
    let hosts: BTreeMap<&HostAddress, &HostFacts> = nodes.iter().map(|p| (&p.host, p.facts)).gather();
    let removed: BTreeSet<&NodeName> = nodes.iter().map(|place| &place.node).gather();
    for (host, facts) in hosts {
        let has_other_nodes = facts.nodes.iter().any(|(node, view)| view.exists && !removed.contains(node));
        if facts.root_has_marker && !has_other_nodes {
            steps.host(Phase::RemoveRoots, host, HostAction::RemoveRoot { root: facts.root.clone() });
        }
    }
}

fn refuse_slaves_left(cluster: &ClusterName, ids: &[String]) -> Refusal {
    Refusal::new(error_ids::SLAVES_LEFT, format!("slave {} of {cluster} is still installed", ids.join(", ")))
        .advise(
            ids.iter().map(|id| format!("destroy slave --id {id}")).chain(["or add --with-slaves".into()]),
        )
}
