//! Plans `stop` for slaves, a whole cluster, or some of its servers.
//!
//! Stopping a whole cluster is refused while one of its slaves runs.

use dkc_base::ids::ClusterName;

use super::cluster_state::{is_bootstrapped, is_up, stops_all};
use super::forecast::Draft;
use super::restart::stop_action;
use super::start::{command_for_nodes, ring_version_of};
use super::steps::{ObservedNode, Phase, Steps, facts, nodes_with_facts};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Refusal, Target};
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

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
    let observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    if request.allow_silent {
        refusals.retain(|refusal| refusal.silence.is_none());
    }
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.accepted.no_quorum = Some(request.allow_no_quorum);
    let running: Vec<&ObservedNode<'_>> =
        observed_nodes.iter().filter(|place| is_up(&place.view())).collect();
    let is_whole_cluster = match &request.target {
        Target::Servers { cluster, .. } => stops_all(inventory, observed, cluster, &nodes),
        Target::Slaves { .. } => false,
    };
    plan.accepted.partial_stop = is_whole_cluster && request.allow_silent;
    if let (Target::Servers { cluster, .. }, true) =
        (&request.target, is_whole_cluster && !running.is_empty())
    {
        refusals.extend(slave_refusals(inventory, observed, cluster, request.allow_silent));
    }
    PlanRefusals::unless_empty(refusals).map_err(|refused| refused.with_silent_hint(&request.operation))?;

    let mut steps = Steps::default();
    for place in &running {
        // Transfer leaderships only if servers remain to take them.
        if place.node.is_server()
            && !is_whole_cluster
            && is_bootstrapped(inventory, observed, place.node.cluster())
        {
            steps.node(Phase::TransferLeadership, place, HostAction::PrepareStop { dir: place.dir() });
        }
        steps.node(Phase::Stop, place, stop_action(place));
    }
    plan.ring_version = ring_version_of(inventory, observed, &request.target, &nodes);
    plan.steps = steps.into_numbered();
    match &request.target {
        _ if plan.is_empty() => {}
        Target::Servers { cluster, .. } => {
            plan.impact
                .extend(joined_slaves_warning(inventory, observed, cluster).filter(|_| is_whole_cluster));
        }
        Target::Slaves { .. } => {
            let (backup, proxies): (Vec<&NodeName>, Vec<&NodeName>) = running
                .iter()
                .map(|place| &place.node)
                .partition(|node| inventory.as_backup_node(node).is_some());
            if !proxies.is_empty() {
                plan.impact.push("applications on these hosts lose their listener".into());
            }
            for node in backup {
                plan.impact.push(format!("the backups and alerts of {} pause", node.cluster()));
            }
        }
    }
    let stopped = running.iter().map(|place| &place.node);
    plan.undo = command_for_nodes(inventory, "start", stopped).unwrap_or_else(|| "not needed".into());
    plan.check(inventory, observed)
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
        let what = format!("slave {} still uses {cluster}", ids.join(", "));
        let advice = ids.iter().map(|id| format!("stop slave --id {id}"));
        refusals.push(Refusal::new(error_ids::SLAVES_USE, what).advise(advice));
    }
    refusals
}

/// Returns a warning about connected slaves that joined with a token. They are no reason to refuse, because
/// the operator may have no login with which to stop them.
fn joined_slaves_warning(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Option<String> {
    let view = crate::facts::enrolled::tokens(inventory, observed, cluster)?;
    let connected = view.enrolled.iter().filter(|(uuid, _)| view.connected.contains_key(uuid));
    let ids: Vec<_> = connected.map(|(_, slave)| slave.id.to_string()).collect();
    (!ids.is_empty())
        .then(|| format!("applications get errors from slaves that joined with a token: {}", ids.join(", ")))
}
