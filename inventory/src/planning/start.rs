//! Plans `start`, which starts all stopped nodes at once. The first start of a cluster also bootstraps its
//! ring, which requires all initial members.
//!
//! Running nodes are not touched. The plan waits for a running node that does not answer yet, for example
//! because of its `before_start_*` parameters, or because its service manager has just restarted it.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, NodeUuid, RingVersion};
use dkc_base::ordering::Gather;
use dkc_cluster::config::paths;
use dkc_cluster::meta::RevokedSlave;

use super::cluster_state::{is_bootstrapped, members_up, tolerated_failures};
use super::forecast::Draft;
use super::header::{endpoints, ring_version};
use super::ownership::{has_lost_data, ownership_refusal};
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{ClusterAction, Danger, HostAction, Operation, Plan, PlanRefusals, Refusal, Target};
use crate::deployment::listeners::listeners;
use crate::deployment::render;
use crate::edit::record_founded;
use crate::facts::observed::{NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The arguments of `start`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The nodes to start.
    pub target: Target,
}

/// Adds a step for each of the `saved` revocations that the running ring lacks.
pub(super) fn revocation_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    saved: &BTreeMap<NodeUuid, RevokedSlave>,
) {
    let Some(ring) = RingFacts::of(inventory, observed, cluster) else { return };
    for (uuid, slave) in saved.iter().filter(|(uuid, _)| !ring.view.revoked.contains_key(*uuid)) {
        let action = ClusterAction::RevokeSlave { uuid: *uuid, id: slave.id, by: slave.by.clone() };
        steps.cluster_action(Phase::Found, endpoints(inventory, observed, cluster), action);
    }
}

/// Plans to start the stopped nodes, and to bootstrap the cluster if it has no ring yet. It also adds the
/// `saved` revocations that a running ring lacks. A bootstrap restores them itself, unless it is interrupted
/// after it has created the ring.
pub fn start(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &StartRequest,
    saved: &BTreeMap<NodeUuid, RevokedSlave>,
) -> Result<Plan, PlanRefusals> {
    let nodes = request.target.nodes(inventory)?;
    let mut refusals = Vec::new();
    let observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    for place in observed_nodes.iter().filter(|place| !is_kept(place)) {
        refusals.extend(start_refusals(inventory, observed, place));
    }
    let unbootstrapped = match &request.target {
        Target::Servers { cluster, .. } if !is_bootstrapped(inventory, observed, cluster) => Some(cluster),
        _ => None,
    };
    if let Some(cluster) = unbootstrapped {
        refusals.extend(initial_members_refusal(inventory, observed, cluster, &nodes));
    }
    PlanRefusals::unless_empty(refusals).map_err(|mut refused| {
        refused.instead.extend(
            unbootstrapped.is_none().then(|| start_reachable_command(&refused, &observed_nodes)).flatten(),
        );
        refused
    })?;

    let mut steps = Steps::default();
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    let too_few = too_few_warning(inventory, observed, request, &observed_nodes);
    let waiting: Vec<&ObservedNode<'_>> = observed_nodes.iter().filter(|place| !has_started(place)).collect();
    for (index, place) in waiting.iter().enumerate() {
        // The new supervisor stops a daemon that has lost its own. Such servers restart one at a time, after
        // the others have started, and first transfer their leaderships.
        let is_restarted = is_running(place) && !is_kept(place) && place.node.is_server();
        let [transfer, start, ready] = if is_restarted && waiting.len() > 1 && unbootstrapped.is_none() {
            [Phase::Sequential(index); 3]
        } else {
            [Phase::TransferLeadership, Phase::Start, Phase::Ready]
        };
        if is_restarted {
            steps.node(transfer, place, HostAction::PrepareStop { dir: place.dir() });
        }
        if !is_kept(place) {
            steps.node(start, place, start_action(place));
        }
        // Without a quorum no server becomes ready, so do not wait.
        if too_few.is_none() {
            steps.node(ready, place, HostAction::WaitReady { dir: place.dir() });
        }
    }
    plan.impact.extend(too_few);
    if let (Some(_), Some(first)) = (unbootstrapped, observed_nodes.first()) {
        steps.node(Phase::Found, first, HostAction::FoundCluster { dir: first.dir() });
    }
    if let Target::Servers { cluster, .. } = &request.target {
        // This also records a bootstrap that an earlier shell completed but did not record before it was
        // killed.
        plan.target = record_founded(inventory, cluster).inventory.generation;
        revocation_steps(&mut steps, inventory, observed, cluster, saved);
    }
    plan.ring_version = ring_version_of(inventory, observed, &request.target, &nodes);
    plan.impact
        .extend(observed_nodes.iter().filter(|p| !is_running(p)).filter_map(|p| drift_warning(inventory, p)));
    plan.impact.extend(slave_warning(inventory, &observed_nodes));
    // The undo stops only the nodes that this plan starts.
    let stopped = observed_nodes.iter().filter(|place| !is_running(place));
    let stop = command_for_nodes(inventory, "stop", stopped.map(|place| &place.node));
    plan.undo = stop.unwrap_or_else(|| "not needed: these nodes were already running".into());
    plan.steps = steps.into_numbered();
    plan.check(inventory, observed)
}

/// If unreachable hosts are the only reason to refuse, returns the command that starts the reachable members.
fn start_reachable_command(refused: &PlanRefusals, nodes: &[ObservedNode<'_>]) -> Option<String> {
    let is_silence = |reason: &Refusal| reason.silence.is_some();
    let members = nodes.iter().filter_map(ObservedNode::number);
    let members: Vec<String> = members.map(|number| format!("--no {number}")).collect();
    let cluster = nodes.first()?.node.cluster();
    let is_possible = refused.reasons.iter().all(is_silence) && !members.is_empty();
    is_possible
        .then(|| format!("or start the reachable ones: start cluster -n {cluster} {}", members.join(" ")))
}

/// Returns a warning if too few members of a bootstrapped cluster will run after this start.
fn too_few_warning(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &StartRequest,
    nodes: &[ObservedNode<'_>],
) -> Option<String> {
    let Target::Servers { cluster: name, .. } = &request.target else { return None };
    let cluster = inventory.clusters.get(name)?;
    let mut up = members_up(inventory, observed, name);
    up.extend(nodes.iter().filter_map(ObservedNode::number));
    let servers = cluster.servers.len();
    let is_few = up.len() + tolerated_failures(cluster.copies()) < servers;
    (is_few && is_bootstrapped(inventory, observed, name))
        .then(|| format!("with {} of {servers} servers, some keys of {name} remain unavailable", up.len()))
}

/// Returns whether the node runs under a supervisor or systemd, which would restart it.
pub(super) fn is_kept(place: &ObservedNode<'_>) -> bool {
    place.view().is_kept()
}

/// Returns whether the node runs under its service manager and answers on its control socket.
pub(super) fn has_started(place: &ObservedNode<'_>) -> bool {
    is_kept(place) && place.view().status.is_some()
}

pub(super) fn is_running(place: &ObservedNode<'_>) -> bool {
    place.view().is_running()
}

pub(super) fn start_action(place: &ObservedNode<'_>) -> HostAction {
    HostAction::StartNode { dir: place.dir(), manager: place.facts.service }
}

/// Returns the reasons why a stopped node cannot be started.
pub(super) fn start_refusals(
    inventory: &Inventory,
    observed: &ObservedState,
    place: &ObservedNode<'_>,
) -> Vec<Refusal> {
    let (host, node, view) = (&place.host, &place.node, place.view());
    let uuid = inventory.uuid_of(node).expect("observed nodes are registered");
    let unusable = ownership_refusal(host, &place.dir(), &view, uuid)
        .or_else(|| has_lost_data(inventory, node, &view).then(|| Refusal::lost_data(inventory, place)))
        .or_else(|| Refusal::rolled_back(host, node, &view))
        .or_else(|| (!is_installed(&view)).then(|| Refusal::not_installed(host, node)));
    if let Some(refusal) = unusable {
        return vec![refusal];
    }
    let mut refusals = port_refusals(inventory, place);
    if node.is_server()
        && config_differs(inventory, place)
        && !is_bootstrapped(inventory, observed, node.cluster())
    {
        let message = format!("{host}: the configuration of {} differs from the inventory", node.spoken());
        let reason = "the first start creates the ring with the parameters in this file";
        refusals.push(Refusal::new(error_ids::DRIFT, message).because(reason).advise(["deploy".into()]));
    }
    refusals
}

fn is_installed(view: &NodeView) -> bool {
    view.exists && view.identity.is_some() && view.program.is_some() && view.files.contains_key(paths::CONFIG)
}

fn config_differs(inventory: &Inventory, place: &ObservedNode<'_>) -> bool {
    let view = place.view();
    !render::installed_config(inventory, &place.node, &view)
        .is_some_and(|config| render::is_written(&config, &view))
}

/// Refuses ports that another program uses, and a slave without pairs.
pub(super) fn port_refusals(inventory: &Inventory, place: &ObservedNode<'_>) -> Vec<Refusal> {
    if let NodeName::Slave(_, id) = &place.node
        && inventory.slaves.get(id).is_some_and(|slave| slave.pairs.is_empty())
        && !inventory.is_backup_node(*id)
    {
        let refusal = Refusal::new(error_ids::NO_PAIR, format!("slave {id} has no pair to listen on"));
        return vec![refusal.advise([format!("register pair --id {id} --listen 127.0.0.1:11211")])];
    }
    // The ports are held by the node's own daemon, which has lost its supervisor.
    if is_running(place) {
        return Vec::new();
    }
    taken_port_refusals(place, listeners(inventory, &place.node))
}

/// Refuses each of the `wanted` addresses on which the node's host already has a listener.
pub(super) fn taken_port_refusals(place: &ObservedNode<'_>, wanted: Vec<(String, u16)>) -> Vec<Refusal> {
    let refusal = |(address, port): (String, u16)| {
        Some(Refusal::port_taken(&place.host, port, place.facts.listener_on(&address, port)?))
    };
    wanted.into_iter().filter_map(refusal).collect()
}

/// Refuses a first start unless every initial member is running or is started by this plan.
fn initial_members_refusal(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    nodes: &[NodeName],
) -> Option<Refusal> {
    let entry = inventory.clusters.get(cluster)?;
    // An old inventory keeps the initial members of a destroyed cluster, although they may have left it.
    if entry.servers.iter().any(|member| !member.is_founder)
        || entry.removed.iter().any(|member| member.is_founder)
    {
        let message =
            format!("the inventory still has the initial servers of {cluster} from before it was destroyed");
        let advice = format!("destroy cluster -n {cluster}, then deploy and start it");
        return Some(Refusal::new(error_ids::FOUNDERS_MISSING, message).advise([advice]));
    }
    let names = entry.servers.iter().map(|server| NodeName::Server(cluster.clone(), server.number));
    let is_missing =
        |node: &NodeName| !nodes.contains(node) && !observed.node(node).is_some_and(NodeView::is_running);
    let missing: Vec<String> = names.filter(is_missing).map(|node| node.to_string()).collect();
    let missing = (!missing.is_empty()).then(|| missing.join(", "))?;
    let message =
        format!("the first start of {cluster} needs all its initial servers; not included: {missing}");
    Some(Refusal::new(error_ids::FOUNDERS_MISSING, message).advise([format!("start cluster -n {cluster}")]))
}

fn drift_warning(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<String> {
    let node = &place.node;
    config_differs(inventory, place)
        .then(|| format!("{node} starts with an outdated configuration; run deploy"))
}

fn slave_warning(inventory: &Inventory, nodes: &[ObservedNode<'_>]) -> Option<String> {
    let starts = nodes.iter().find(|place| !place.node.is_server() && !is_running(place))?;
    let cluster = starts.node.cluster();
    (!inventory.is_bootstrapped(cluster))
        .then(|| format!("{cluster} has not been started; applications get errors until it is"))
}

/// Returns the ring version for the plan. For servers, it considers the whole cluster, because the stopped
/// targets report no version.
pub(super) fn ring_version_of(
    inventory: &Inventory,
    observed: &ObservedState,
    target: &Target,
    nodes: &[NodeName],
) -> Option<RingVersion> {
    match target {
        Target::Servers { cluster, .. } => ring_version(observed, &inventory.servers_of(cluster)),
        Target::Slaves { .. } => ring_version(observed, nodes),
    }
}

/// Returns the `start` or `stop` command for exactly these nodes, or `None` if there are none. The nodes must
/// be either servers of one cluster or slaves.
pub(super) fn command_for_nodes<'a>(
    inventory: &Inventory,
    verb: &str,
    nodes: impl Iterator<Item = &'a NodeName>,
) -> Option<String> {
    let nodes: BTreeSet<&NodeName> = nodes.gather();
    let (object, all) = match nodes.first()? {
        NodeName::Server(cluster, _) => {
            (format!("{verb} cluster -n {cluster}"), inventory.servers_of(cluster).len())
        }
        // Always name a single slave by its id, even if it is the only one.
        NodeName::Slave(..) => (format!("{verb} slave"), inventory.slaves.len().max(2)),
    };
    let named = nodes.iter().map(|node| match node {
        NodeName::Server(_, number) => format!(" --no {number}"),
        NodeName::Slave(_, id) => format!(" --id {id}"),
    });
    Some(if nodes.len() == all { object } else { object + &named.collect::<String>() })
}
