//! Plans the changes that bring some slaves of a running cluster up to date, for `register app`, `modify app`
//! and `apply FILE`. It replaces no installed program.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dkc_base::ids::ClusterName;

use super::apply::{ApplyRequest, apply_to};
use super::authority::{Authorities, AuthorityView};
use super::deploy::{host_steps, install_refusals, inventory_refusals, node_steps};
use super::forecast::Draft;
use super::header::ring_version_for;
use super::ring_rules::require_ring;
use super::start::{
    has_started, is_kept, is_running, port_refusals, start_action, start_refusals, taken_port_refusals,
};
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{
    Danger, DeployRequest, HostAction, Operation, Plan, PlanRefusals, Program, RecordedFact, Refusal,
};
use crate::deployment::listeners::listeners;
use crate::edit::record_deployed;
use crate::facts::observed::ObservedState;
use crate::wanted::generation::Generation;
use crate::wanted::model::{Inventory, NodeName};

/// Tells [`update_slaves`] whether to start the slaves that are stopped or not installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InactiveSlaves {
    /// It neither installs nor starts them. A stopped slave only gets its files.
    Leave,
    /// It starts them, and first installs the new ones with this program.
    Start(Box<Program>),
}

/// The arguments of [`update_slaves`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlavesRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The slaves' cluster.
    pub cluster: ClusterName,
    /// The slaves to update.
    pub slaves: Vec<NodeName>,
    /// Installed nodes that only get their files, such as the servers that enforce a new quota. They may
    /// belong to the cluster's partner.
    pub others: Vec<NodeName>,
    /// The generation on disk, which does not include the command's edit yet.
    pub base: Generation,
    /// Whether to install and start the slaves that do not run.
    pub inactive: InactiveSlaves,
    /// The cluster's authority, as in [`DeployRequest::authorities`].
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// Leave out installed slaves whose hosts do not answer (`--allow-silent`).
    pub allow_silent: bool,
}

/// Plans the steps after which the slaves serve their registered pairs. Also returns the slaves to record as
/// deployed, which include any that an interrupted run has completed.
pub fn update_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &SlavesRequest,
) -> Result<(Plan, Vec<NodeName>), PlanRefusals> {
    let SlavesRequest { operation, cluster, slaves, authorities, .. } = request;
    let mut refusals = inventory_refusals(inventory, observed, slaves, authorities);
    let starts_slaves = request.inactive != InactiveSlaves::Leave;
    if starts_slaves {
        refusals.extend(require_ring(inventory, observed, cluster).err());
        let places = nodes_with_facts(inventory, observed, slaves, &mut refusals);
        refusals.extend(places.iter().flat_map(|place| new_port_refusals(inventory, place)));
    }
    PlanRefusals::unless_empty(refusals)?;

    let is_new = |node: &NodeName| starts_slaves && is_new_slave(inventory, observed, node);
    let (new, installed): (Vec<_>, Vec<_>) = slaves.iter().cloned().partition(is_new);
    let apply = ApplyRequest {
        operation: operation.clone(),
        clusters: inventory.clusters.keys().cloned().collect(),
        authorities: authorities.clone(),
        allow_silent: request.allow_silent,
        allow_no_quorum: false,
    };
    let mut plan = apply_to(inventory, observed, &apply, &[&request.others[..], &installed].concat())?;
    if let InactiveSlaves::Start(program) = &request.inactive {
        plan.append(draft_starts(inventory, observed, operation, &installed)?);
        let deploy = DeployRequest::new(operation, program, authorities);
        plan.append(draft_new_slaves(inventory, observed, &deploy, &new)?);
    }
    let mut deployed = plan.recorded(RecordedFact::Deployed);
    deployed.extend(installed.into_iter().filter(|node| observed.node(node).is_some()));
    plan.ring_version =
        ring_version_for(&plan, observed, &[inventory.servers_of(cluster), request.others.clone()].concat());
    plan.base = request.base;
    plan.target = record_deployed(inventory, &deployed).inventory.generation;
    plan.accepted.no_quorum = None;
    Ok((plan.check(inventory, observed)?, deployed))
}

/// Refuses the new ports of a running slave if another program uses them.
fn new_port_refusals(inventory: &Inventory, place: &ObservedNode<'_>) -> Vec<Refusal> {
    let Some(written) = place.view().written_config().filter(|_| is_running(place)) else {
        return Vec::new();
    };
    let own: Vec<SocketAddr> = written.pairs().iter().filter_map(|pair| pair.listen.parse().ok()).collect();
    let mut wanted = listeners(inventory, &place.node);
    wanted.retain(|(_, port)| own.iter().all(|address| address.port() != *port));
    taken_port_refusals(place, wanted)
}

/// Drafts the start of the installed slaves that are stopped.
pub(super) fn draft_starts(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    nodes: &[NodeName],
) -> Result<Draft, PlanRefusals> {
    let mut stage = Draft::new(inventory, operation, Danger::Reversible);
    let (mut steps, mut refusals) = (Steps::default(), Vec::new());
    let places = nodes_with_facts(inventory, observed, nodes, &mut refusals);
    for place in places.iter().filter(|place| !has_started(place)) {
        refusals.extend(start_refusals(inventory, observed, place));
        start_steps(&mut steps, place);
        stage.impact.push(format!("starts {} on {}", place.node.spoken(), place.host));
    }
    stage.steps = steps.into_numbered();
    PlanRefusals::unless_empty(refusals).map(|()| stage)
}

fn start_steps(steps: &mut Steps, place: &ObservedNode<'_>) {
    if !is_kept(place) {
        steps.node(Phase::Start, place, start_action(place));
    }
    steps.node(Phase::Ready, place, HostAction::WaitReady { dir: place.dir() });
}

/// Returns whether the node is a slave whose installation has not been completed, or whose directory is gone.
pub(super) fn is_new_slave(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> bool {
    let facts = inventory.host_of(node).and_then(|host| observed.facts(&host));
    let view = facts.map(|facts| facts.node(node));
    let is_unrecorded =
        inventory.deployed_of(node).is_none() && !view.as_ref().is_some_and(|item| item.is_running());
    !node.is_server() && (is_unrecorded || view.is_some_and(|view| !view.exists))
}

/// Drafts the installation and the start of new slaves.
pub(super) fn draft_new_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    deploy: &DeployRequest,
    nodes: &[NodeName],
) -> Result<Draft, PlanRefusals> {
    let mut refusals = Vec::new();
    let observed_nodes = nodes_with_facts(inventory, observed, nodes, &mut refusals);
    let authorities = Authorities::new(inventory, &deploy.authorities, &observed_nodes);
    refusals.extend(install_refusals(inventory, deploy, &observed_nodes));
    refusals.extend(observed_nodes.iter().flat_map(|place| port_refusals(inventory, place)));
    refusals.extend(authorities.refusals(&observed_nodes));
    PlanRefusals::unless_empty(refusals)?;

    let mut stage = Draft::new(inventory, &deploy.operation, Danger::Reversible);
    let mut steps = Steps::default();
    host_steps(&mut steps, inventory, &deploy.program, &observed_nodes);
    for place in &observed_nodes {
        node_steps(&mut steps, inventory, deploy, &authorities, place);
        // This step records the slave as deployed, even if an interrupted run has written all its files.
        if !steps.is_written(&place.node) {
            steps.node(Phase::InstallNodes, place, HostAction::CheckConfiguration { dir: place.dir() });
        }
        start_steps(&mut steps, place);
        let role = if inventory.as_backup_node(&place.node).is_some() { " as the backup node" } else { "" };
        stage.impact.push(format!("adds {} on {}{role}", place.node.spoken(), place.host));
    }
    stage.steps = steps.into_numbered();
    Ok(stage)
}
