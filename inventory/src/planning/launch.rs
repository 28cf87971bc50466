//! Plans `launch cluster`, which takes a newly registered cluster into service in one plan.
//!
//! The plan installs and starts the servers, bootstraps the ring, optionally restores a backup, and starts
//! the slaves. It is refused for the same reasons as `deploy` and `start`. Work that an earlier launch
//! completed is omitted.
//!
//! *Invariant:* no slave of the cluster starts before all records of the backup are stored and counted.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, NodeUuid};
use dkc_cluster::meta::RevokedSlave;

use super::authority::{Authorities, AuthorityView};
use super::cluster_state::{is_bootstrapped, tolerated_failures};
use super::deploy::{host_steps, install_refusals, inventory_refusals, node_steps};
use super::forecast::{Draft, Growth};
use super::header::ring_version;
use super::restore::needs_restore;
use super::start::{has_started, is_kept, is_running, port_refusals, revocation_steps, start_action};
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{
    ClusterAction, Danger, DeployRequest, Endpoint, HostAction, Operation, PastPlan, Plan, PlanRefusals,
    Program, Restoration, Target,
};
use crate::facts::observed::ObservedState;
use crate::wanted::generation::Generation;
use crate::wanted::model::Inventory;

/// The arguments of `launch cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaunchRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to launch. It is already registered in the inventory passed to the planner.
    pub cluster: ClusterName,
    /// The generation on disk, which does not include the new cluster yet. The plan is valid only for this
    /// generation.
    pub base: Generation,
    /// The program to install.
    pub program: Program,
    /// Each cluster's authority, as in [`DeployRequest::authorities`].
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// The backup from which the cluster gets its initial records.
    pub restore: Option<Restoration>,
    /// The earlier operations on this machine, newest first. They show whether the backup was already
    /// restored.
    pub past: Vec<PastPlan>,
}

impl LaunchRequest {
    /// Returns the request for a cluster that starts empty.
    pub fn new(
        operation: Operation,
        cluster: ClusterName,
        base: Generation,
        program: Program,
        authorities: BTreeMap<ClusterName, AuthorityView>,
    ) -> LaunchRequest {
        LaunchRequest { operation, cluster, base, program, authorities, restore: None, past: Vec::new() }
    }
}

/// Plans all steps that a registered cluster still needs before it serves applications, and checks that the
/// restored records fit the disks and the quotas. If an interrupted launch has created the ring, the plan
/// adds the `saved` revocations that the ring lacks.
pub fn launch(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &LaunchRequest,
    mut growth: Growth,
    saved: &BTreeMap<NodeUuid, RevokedSlave>,
) -> Result<Plan, PlanRefusals> {
    let mut plan = draft_launch(inventory, observed, request, saved)?;
    growth.restores_all = true;
    plan.inputs.restored_bytes = growth;
    plan.check(inventory, observed)
}

pub(super) fn draft_launch(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &LaunchRequest,
    saved: &BTreeMap<NodeUuid, RevokedSlave>,
) -> Result<Draft, PlanRefusals> {
    let name = &request.cluster;
    Target::Servers { cluster: name.clone(), numbers: Vec::new() }.nodes(inventory)?;
    let nodes = inventory.nodes_of(name);
    let mut refusals = inventory_refusals(inventory, observed, &nodes, &request.authorities);
    let observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    let deploy = DeployRequest::new(&request.operation, &request.program, &request.authorities);
    refusals.extend(install_refusals(inventory, &deploy, &observed_nodes));
    for place in observed_nodes.iter().filter(|place| !is_running(place)) {
        refusals.extend(port_refusals(inventory, place));
    }
    let authorities = Authorities::new(inventory, &deploy.authorities, &observed_nodes);
    refusals.extend(authorities.refusals(&observed_nodes));
    let is_new = !is_bootstrapped(inventory, observed, name);
    let servers: Vec<Endpoint> =
        observed_nodes.iter().filter(|place| place.node.is_server()).map(ObservedNode::endpoint).collect();
    let mut restored = request.restore.as_ref();
    if let Some(records) = restored.filter(|_| !is_new) {
        match needs_restore(inventory, observed, name, (records, &request.past), &servers) {
            Ok(true) => {}
            Ok(false) => restored = None,
            Err(refusal) => refusals.push(refusal),
        }
    }
    PlanRefusals::unless_empty(refusals)?;

    let mut steps = Steps::default();
    authorities.steps(&mut steps, &observed_nodes);
    host_steps(&mut steps, inventory, &deploy.program, &observed_nodes);
    for place in &observed_nodes {
        node_steps(&mut steps, inventory, &deploy, &authorities, place);
    }
    revocation_steps(&mut steps, inventory, observed, name, saved);
    start_steps(&mut steps, inventory, name, &observed_nodes, (is_new, restored));
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.base = request.base;
    plan.ring_version = ring_version(observed, &nodes);
    plan.steps = steps.into_numbered();
    // The shell also records a bootstrap that an interrupted launch has completed.
    let changes_inventory =
        !inventory.is_bootstrapped(name) || plan.steps.iter().any(|step| step.records().is_some());
    plan.target = inventory.generation.next_if(changes_inventory);
    if let Some(Restoration { records, directory, .. }) = restored {
        plan.impact.push(format!("{name} begins with {records} records of {directory}"));
    }
    plan.undo = if inventory.slaves_of(name).is_empty() {
        format!("destroy cluster -n {name}, then unregister cluster -n {name}")
    } else {
        format!("destroy cluster -n {name} --with-slaves, then unregister cluster -n {name} --with-slaves")
    };
    Ok(plan)
}

/// Adds the steps that start all servers together, bootstrap the ring, restore the backup and start the
/// slaves. A health check comes last.
fn start_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    name: &ClusterName,
    nodes: &[ObservedNode<'_>],
    (is_new, restored): (bool, Option<&Restoration>),
) {
    let (servers, slaves): (Vec<_>, Vec<_>) = nodes.iter().partition(|place| place.node.is_server());
    let endpoints: Vec<Endpoint> = servers.iter().copied().map(ObservedNode::endpoint).collect();
    let copies = inventory.clusters.get(name).map_or(0, |cluster| cluster.copies());
    let healthy = ClusterAction::WaitHealthy { failures: tolerated_failures(copies) as u32 };
    let mut is_changed = is_new;
    for (nodes, start, ready) in
        [(&servers, Phase::Start, Phase::Ready), (&slaves, Phase::Sequential(0), Phase::Sequential(1))]
    {
        for place in nodes.iter().filter(|place| !has_started(place)) {
            is_changed = true;
            if !is_kept(place) {
                steps.node(start, place, start_action(place));
            }
            steps.node(ready, place, HostAction::WaitReady { dir: place.dir() });
        }
    }
    if let Some(first) = servers.first().filter(|_| is_new) {
        steps.node(Phase::Found, first, HostAction::FoundCluster { dir: first.dir() });
    }
    if let Some(records) = restored {
        is_changed = true;
        steps.cluster_action(Phase::Restore, endpoints.clone(), healthy.clone());
        steps.cluster_action(Phase::Restore, endpoints.clone(), ClusterAction::Restore(records.clone()));
    }
    if is_changed {
        steps.cluster_action(Phase::Sequential(2), endpoints.clone(), healthy);
        steps.cluster_action(Phase::Sequential(2), endpoints, ClusterAction::Canary);
    }
}
