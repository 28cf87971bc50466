//! Plans `restart`, either rolling or for all nodes at once. Stopped nodes are started.
//!
//! A rolling restart takes one server, or one wave of servers, at a time. A health check and a canary write
//! follow each.

use dkc_base::ids::{ClusterName, NodeId};
use dkc_base::ordering::Order;
use dkc_cluster::ring::Node;

use super::cluster_state::{is_bootstrapped, is_up, stops_all, tolerated_failures};
use super::forecast::Draft;
use super::gate::Gate;
use super::start::{command_for_nodes, is_kept, is_running, ring_version_of, start_action, start_refusals};
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::timeouts::{timeouts, timeouts_refusal};
use super::waves::{Wave, waves};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Target};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// The meta group has at least this many voters in every release, and no more in some.
const META_VOTERS_MIN: usize = 3;

/// The arguments of `restart`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The nodes to restart.
    pub target: Target,
    /// Restart the nodes one after another, so that the cluster keeps serving.
    pub rolling: bool,
    /// The most servers that a rolling restart may stop at the same time.
    pub at_once: usize,
    /// Proceed although some servers are already down (`--allow-no-quorum`).
    pub allow_no_quorum: bool,
}

/// Plans the stops and starts. Refuses to lose the quorum because other servers are down, unless the request
/// allows it.
pub fn restart(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RestartRequest,
) -> Result<Plan, PlanRefusals> {
    let nodes = request.target.nodes(inventory)?;
    let mut refusals = Vec::new();
    let mut observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    for place in observed_nodes.iter().filter(|place| !is_kept(place)) {
        refusals.extend(start_refusals(inventory, observed, place));
    }
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.accepted.no_quorum = Some(request.allow_no_quorum);
    plan.accepted.is_rolling = request.rolling;
    if let (Target::Servers { cluster, .. }, true) = (&request.target, request.rolling) {
        refusals.extend(timeouts_refusal(cluster, observed_nodes.iter().filter_map(timeouts), true));
        meta_leader_last(inventory, observed, cluster, &mut observed_nodes, |place| &place.node);
    }
    PlanRefusals::unless_empty(refusals)?;
    plan.ring_version = ring_version_of(inventory, observed, &request.target, &nodes);
    plan.steps = if request.rolling {
        let waves = waves_of(inventory, observed, request, &observed_nodes);
        if request.at_once > 1 {
            plan.impact.push(describe_waves(&waves));
        }
        rolling_steps(&observed_nodes, &waves, gate_of(inventory, observed, &request.target))
    } else {
        let has_successor = |cluster| {
            is_bootstrapped(inventory, observed, cluster) && !stops_all(inventory, observed, cluster, &nodes)
        };
        let transfers_leadership =
            matches!(&request.target, Target::Servers { cluster, .. } if has_successor(cluster));
        steps_at_once(&observed_nodes, transfers_leadership)
    };
    if observed_nodes.iter().any(|place| !place.node.is_server() && is_up(&place.view())) {
        plan.impact
            .push("slaves restart in place, so only TLS clients and subscribers must reconnect".into());
    }
    let stopped = observed_nodes.iter().filter(|place| !is_up(&place.view()));
    plan.undo = match command_for_nodes(inventory, "stop", stopped.map(|place| &place.node)) {
        Some(stop) => format!("{stop}   (stopped before)"),
        None => "not needed: a restart changes no data and no configuration".into(),
    };
    plan.check(inventory, observed)
}

/// Returns the health check, and the failures that it may require once the plan has started every server that
/// is down.
pub(super) fn gate_of(
    inventory: &Inventory,
    observed: &ObservedState,
    target: &Target,
) -> Option<(Gate, u32)> {
    let Target::Servers { cluster, .. } = target else { return None };
    let (facts, nodes) = (RingFacts::of(inventory, observed, cluster)?, target.nodes(inventory).ok()?);
    let is_revived = |node: &&Node| {
        !facts.is_up(node.node_id) && nodes.contains(&NodeName::Server(cluster.clone(), node.number))
    };
    let (able, in_service) = facts.able();
    let unable = in_service - able - facts.down().into_iter().filter(is_revived).count();
    let failures =
        tolerated_failures(facts.copies_wanted().min(META_VOTERS_MIN) as u32).saturating_sub(unable);
    Some((Gate::for_cluster(inventory, observed, cluster)?, failures as u32))
}

/// Groups the nodes into waves that restart together. Each node gets its own wave unless the voters of all
/// groups are known and stable, which is not the case while data moves.
fn waves_of(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RestartRequest,
    nodes: &[ObservedNode<'_>],
) -> Vec<Wave> {
    let grouped = || {
        let Target::Servers { cluster, .. } = &request.target else { return None };
        let facts = RingFacts::of(inventory, observed, cluster)?;
        let (ring, meta_voters) = (&facts.view.ring, &facts.speaker.meta_voters);
        let is_at_rest = facts.view.merge.is_none() && facts.tablets_below_target() == 0;
        let node_id = |place: &ObservedNode<'_>| Some(facts.node(place.number()?)?.node_id);
        let servers: Vec<NodeId> = nodes.iter().map(node_id).collect::<Option<_>>()?;
        (request.at_once > 1 && is_at_rest && !meta_voters.is_empty())
            .then(|| waves(ring, meta_voters, &servers, request.at_once))
    };
    grouped().unwrap_or_else(|| (0..nodes.len()).map(|at| vec![at]).collect())
}

fn describe_waves(waves: &[Wave]) -> String {
    match waves.iter().map(Vec::len).max().unwrap_or(0) {
        0 | 1 => {
            "one server at a time: restarting several needs a healthy ring and servers of one zone that \
             share no tablet"
                .into()
        }
        most => format!("{} rounds of up to {most} servers of one zone that share no tablet", waves.len()),
    }
}

/// Returns the steps of a rolling restart. Each wave ends with a health check and a canary write. After a
/// wave of several servers, the check needs its own phase, because hosts do not wait for each other within a
/// phase.
///
/// The next restart may rely on a server that was down, so the check then requires that it stays up.
fn rolling_steps(
    nodes: &[ObservedNode<'_>],
    waves: &[Wave],
    mut gate: Option<(Gate, u32)>,
) -> Vec<super::Step> {
    let mut steps = Steps::default();
    let mut down_count = nodes.iter().filter(|place| !is_running(place)).count();
    for (index, wave) in waves.iter().enumerate() {
        wave.iter().for_each(|at| restart_steps(&mut steps, Phase::Sequential(2 * index), &nodes[*at]));
        let started = wave.iter().filter(|at| !is_running(&nodes[**at])).count();
        down_count -= started;
        if started > 0 && down_count == 0 {
            gate = gate.map(|(gate, failures)| (gate.at_least(failures), failures));
        }
        if let Some((gate, _)) = &gate {
            let phase = Phase::Sequential(2 * index + usize::from(wave.len() > 1));
            gate.steps(&mut steps, phase, &nodes[wave[0]]);
        }
    }
    steps.into_numbered()
}

/// Adds the steps that stop a node, start it and wait until it is ready. A stopped node is only started.
pub(super) fn restart_steps(steps: &mut Steps, phase: Phase, place: &ObservedNode<'_>) {
    if is_running(place) && place.node.is_server() {
        steps.node(phase, place, HostAction::PrepareStop { dir: place.dir() });
    }
    if is_up(&place.view()) {
        steps.node(phase, place, stop_action(place));
    }
    steps.node(phase, place, start_action(place));
    steps.node(phase, place, HostAction::WaitReady { dir: place.dir() });
}

/// Returns the steps that stop all nodes and then start them. With `transfers_leadership`, servers first
/// transfer their leaderships to the servers that keep running.
fn steps_at_once(nodes: &[ObservedNode<'_>], transfers_leadership: bool) -> Vec<super::Step> {
    let mut steps = Steps::default();
    for place in nodes {
        if transfers_leadership && is_running(place) {
            steps.node(Phase::TransferLeadership, place, HostAction::PrepareStop { dir: place.dir() });
        }
        if is_up(&place.view()) {
            steps.node(Phase::Stop, place, stop_action(place));
        }
        steps.node(Phase::Start, place, start_action(place));
        steps.node(Phase::Ready, place, HostAction::WaitReady { dir: place.dir() });
    }
    steps.into_numbered()
}

pub(super) fn stop_action(place: &ObservedNode<'_>) -> HostAction {
    HostAction::StopNode { dir: place.dir(), manager: place.facts.service }
}

/// Moves the meta group's leader to the end of `nodes`, so that its leadership changes only once.
pub(super) fn meta_leader_last<T>(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    nodes: &mut [T],
    node_of: impl Fn(&T) -> &NodeName,
) {
    let leader = inventory
        .servers_of(cluster)
        .iter()
        .find_map(|node| observed.node(node)?.server_status()?.meta_leader);
    let node_id = |node: &NodeName| -> Option<NodeId> {
        match node {
            NodeName::Server(cluster, number) => Some(inventory.server(cluster, *number)?.node_id),
            NodeName::Slave(..) => None,
        }
    };
    nodes.order_by_key(|place| leader.is_some() && node_id(node_of(place)) == leader);
}
