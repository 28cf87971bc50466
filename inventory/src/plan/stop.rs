//! Plans `stop` for slaves, a whole cluster, or some of its servers.
//!
//! Stopping a whole cluster is refused while one of its slaves runs. Stopping some servers is refused if the
//! others would lose their quorum.

use dkc_base::ids::{ClusterName, MemberNo};

use super::cluster_state::{failures, is_founded, is_up, members_up, tolerated};
use super::start::{ring_version_of, words_about};
use super::steps::{ObservedNode, Phase, Steps, facts, places};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Refusal, Target};
use crate::error_ids;
use crate::model::{Inventory, NodeName};
use crate::observed::ObservedState;
use crate::ring_facts::RingFacts;

/// The arguments of `stop`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The nodes to stop.
    pub target: Target,
    /// Skip hosts that do not answer (`--allow-silent`).
    pub allow_silent: bool,
    /// Proceed although the remaining servers lose their quorum (`--allow-no-quorum`).
    pub allow_no_quorum: bool,
}

/// Plans to stop the running nodes of the target. Refuses to lose the quorum, unless the request allows it.
pub fn stop(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &StopRequest,
) -> Result<Plan, PlanRefusals> {
    let nodes = request.target.nodes(inventory)?;
    let mut refusals = Vec::new();
    let places = places(inventory, observed, &nodes, &mut refusals);
    if request.allow_silent {
        refusals.retain(|refusal| refusal.silence.is_none());
    }
    let mut plan = Plan::new(inventory, &request.operation, Danger::Disruptive);
    let running: Vec<&ObservedNode<'_>> =
        places.iter().filter(|place| is_up(&place.facts.node(&place.node))).collect();
    let is_whole = match &request.target {
        Target::Servers { cluster, .. } => stops_all(inventory, observed, cluster, &nodes),
        Target::Slaves { .. } => false,
    };
    if let (Target::Servers { cluster, .. }, false) = (&request.target, running.is_empty()) {
        if is_whole {
            refusals.extend(slave_refusals(inventory, observed, cluster, request.allow_silent))
        } else {
            refusals.extend(quorum(inventory, observed, cluster, &nodes, request, &mut plan))
        }
    }
    PlanRefusals::unless_empty(refusals).map_err(|refused| refused.or_without_silent(&request.operation))?;

    let mut steps = Steps::default();
    for place in &running {
        // Transfer leaderships only if servers remain to take them.
        if place.node.is_server() && !is_whole && is_founded(inventory, observed, place.node.cluster()) {
            steps.node(Phase::HandOver, place, HostAction::PrepareStop { dir: place.dir() });
        }
        steps.node(
            Phase::Stop,
            place,
            HostAction::StopNode { dir: place.dir(), manager: place.facts.service },
        );
    }
    plan.ring_version = ring_version_of(inventory, observed, &request.target, &nodes);
    plan.steps = steps.numbered();
    if !plan.is_empty() {
        plan.impact.extend(impact(&request.target, is_whole));
        if let (Target::Servers { cluster, .. }, true) = (&request.target, is_whole) {
            plan.impact.extend(joined_words(inventory, observed, cluster));
            plan.impact.extend(
                RingFacts::of(inventory, observed, cluster).and_then(|facts| facts.partner_words(cluster)),
            );
        }
    }
    let stopped = running.iter().map(|place| &place.node);
    plan.undo = words_about(inventory, "start", stopped).unwrap_or_else(|| "not needed".into());
    Ok(plan)
}

/// Returns whether stopping `nodes` leaves no server of the cluster running.
fn stops_all(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    nodes: &[NodeName],
) -> bool {
    let stays = |node: &NodeName| {
        let NodeName::Server(_, number) = node else { return false };
        !nodes.contains(node) && members_up(inventory, observed, cluster).contains(number)
    };
    !inventory.servers_of(cluster).iter().any(stays)
}

/// Refuses if slaves of the cluster are running. An installed slave on an unreachable host may be running, so
/// it is refused too, unless `allow_silent` is set.
fn slave_refusals(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    allow_silent: bool,
) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    let mut ids = Vec::new();
    for id in inventory.slaves_of(cluster) {
        let node = NodeName::Slave(cluster.clone(), id);
        let Some(host) = inventory.host_of(&node) else { continue };
        match facts(observed, &host) {
            Ok(_) if observed.uses_partner(&node) => {}
            Ok(facts) if is_up(&facts.node(&node)) => ids.push(id.to_string()),
            Ok(_) => {}
            Err(_) if allow_silent || inventory.deployed_of(&node).is_none() => {}
            Err(refusal) => refusals.push(refusal),
        }
    }
    if !ids.is_empty() {
        refusals.push(refuse_slaves_use(cluster, &ids));
    }
    refusals
}

/// Returns a warning about connected slaves that joined with a token. They are no reason to refuse, because
/// the operator may have no login with which to stop them.
fn joined_words(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Option<String> {
    let view = crate::enrolled::tokens(inventory, observed, cluster)?;
    let connected = view.enrolled.iter().filter(|(uuid, _)| view.connected.contains_key(uuid));
    let ids: Vec<_> = connected.map(|(_, slave)| slave.id.to_string()).collect();
    (!ids.is_empty())
        .then(|| format!("applications get errors from slaves that joined with a token: {}", ids.join(", ")))
}

/// Refuses a partial stop that loses the quorum, unless the request allows it. Otherwise, adds the stop's
/// impact to `plan`.
fn quorum(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    nodes: &[NodeName],
    request: &StopRequest,
    plan: &mut Plan,
) -> Option<Refusal> {
    let cluster = inventory.clusters.get(name)?;
    let stays = |number: &&MemberNo| !nodes.contains(&NodeName::Server(name.clone(), **number));
    let up_after = members_up(inventory, observed, name).iter().filter(stays).count();
    let servers = cluster.servers.len();
    let down = servers - up_after;
    let tolerates = tolerated(cluster.copies());
    if down <= tolerates {
        plan.impact.push(format!(
            "{name} keeps serving; it tolerates {} until the servers are started again",
            failures(tolerates - down)
        ));
        return None;
    }
    if !is_founded(inventory, observed, name) {
        return None;
    }
    if !request.allow_no_quorum {
        return Some(Refusal::quorum(name, down, servers, tolerates));
    }
    plan.danger = Danger::LosesData;
    plan.confirm = Some(format!("{name}@g{}", inventory.generation));
    plan.impact.push(format!("{name} loses its quorum: some or all keys become unavailable"));
    None
}

fn impact(target: &Target, is_whole: bool) -> Vec<String> {
    match target {
        Target::Servers { cluster, .. } if is_whole => {
            vec![format!("{cluster} becomes unavailable; its data stays on disk")]
        }
        Target::Servers { .. } => Vec::new(),
        Target::Slaves { .. } => vec!["applications on these hosts lose their listener".into()],
    }
}

fn refuse_slaves_use(cluster: &ClusterName, ids: &[String]) -> Refusal {
    Refusal::new(error_ids::SLAVES_USE, format!("slave {} still uses {cluster}", ids.join(", ")))
        .advise(ids.iter().map(|id| format!("stop slave --id {id}")))
}
