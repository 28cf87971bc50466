//! Plans `join`, which installs a slave on this machine after it has enrolled with a token.
//!
//! The files are laid out as by `deploy`, so that an inventory can adopt the slave later. This machine does
//! not have the cluster's inventory, so the planner derives a minimal one from the slave's configuration.

use dkc_base::ids::NodeId;
use dkc_cluster::config::{NodeConfig, Role, Vocabulary};

use super::deploy::{config_step, host_steps, install_refusals, runs_as, service_step};
use super::forecast::Draft;
use super::start::{has_started, is_kept, port_refusals, start_action};
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{Danger, DeployRequest, HostAction, Operation, Plan, PlanRefusals, Program};
use crate::facts::observed::ObservedState;
use crate::wanted::generation::Generation;
use crate::wanted::model::{Cluster, Inventory, NodeName, Server, Slave};

/// The arguments of `join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The generation of this machine's own inventory, which the plan does not change.
    pub generation: Generation,
    /// The program to install.
    pub program: Program,
    /// The slave's configuration, as received from the cluster.
    pub config: NodeConfig,
    /// The local directory with the slave's key, certificate and trust anchors.
    pub staged: String,
}

/// Builds a minimal inventory from a slave's configuration, and returns it with the slave's name. Returns
/// `None` for a server's configuration.
pub fn inventory_of(config: &NodeConfig) -> Option<(Inventory, NodeName)> {
    let Role::Slave(role) = &config.role else { return None };
    let server = |entry: &dkc_cluster::config::ServerEntry| {
        Server::new(entry.number, entry.node_id, entry.node_uuid, entry.address.clone())
    };
    let cluster = Cluster {
        id: config.cluster_id,
        replicas: 1,
        tablets: 1,
        has_chosen_tablets: false,
        servers: config.servers.iter().map(server).collect(),
        removed: Vec::new(),
        next_node_id: NodeId(0),
        config: None,
        parameters: Default::default(),
        founded: true,
    };
    let slave =
        Slave { pairs: role.pairs.clone(), ..Slave::new(config.cluster.clone(), None, config.node_uuid) };
    let inventory = Inventory {
        clusters: [(config.cluster.clone(), cluster)].into(),
        slaves: [(role.id, slave)].into(),
        ..Inventory::empty()
    };
    Some((inventory, NodeName::Slave(config.cluster.clone(), role.id)))
}

/// Plans the remaining steps to get the slave running on this machine. The plan is empty if it already runs.
pub fn join(observed: &ObservedState, request: &JoinRequest) -> Result<Plan, PlanRefusals> {
    let file = request.config.clone();
    let (mut inventory, node) = inventory_of(&request.config).expect("a slave's configuration");
    inventory.generation = request.generation;
    let deploy = DeployRequest::new(&request.operation, &request.program, &Default::default());
    let mut refusals = Vec::new();
    let nodes = nodes_with_facts(&inventory, observed, &[node], &mut refusals);
    refusals.extend(install_refusals(&inventory, &deploy, &nodes));
    refusals.extend(nodes.iter().flat_map(|place| port_refusals(&inventory, place)));
    PlanRefusals::unless_empty(refusals)?;
    let mut steps = Steps::default();
    host_steps(&mut steps, &inventory, &deploy.program, &nodes);
    for place in &nodes {
        node_steps(&mut steps, &inventory, request, &file, place);
    }
    let mut plan = Draft::new(&inventory, &request.operation, Danger::Reversible);
    // The plan does not depend on the content of this machine's inventory.
    plan.content = None;
    plan.steps = steps.into_numbered();
    plan.undo =
        "on the operator's machine: tls revoke; here: stop the service and remove its directory".into();
    plan.check(&inventory, observed)
}

fn node_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    request: &JoinRequest,
    config: &NodeConfig,
    place: &ObservedNode<'_>,
) {
    let JoinRequest { program, staged, .. } = request;
    let (view, dir, uuid) = (place.view(), place.dir(), config.node_uuid);
    let owner = runs_as(inventory, place);
    let mut actions = Vec::new();
    if view.marker != Some(uuid) {
        actions.push(HostAction::MakeNode { dir: dir.clone(), uuid, owner });
    }
    // Keep an existing certificate, because the slave may have renewed it since it enrolled.
    if view.certificate.is_none() {
        actions.push(HostAction::BringCertificate { dir: dir.clone(), staged: staged.clone() });
    }
    actions.extend(config_step(&dir, config, &view, Vocabulary::NEWEST));
    if view.program.as_ref() != Some(&program.digest) {
        actions.push(program.link(&dir));
    }
    if view.identity.is_none() {
        actions.push(HostAction::InitialiseData { dir: dir.clone(), uuid });
    }
    if !actions.is_empty() {
        actions.push(HostAction::CheckConfiguration { dir: dir.clone() });
    }
    actions.extend(service_step(inventory, place, config));
    actions.into_iter().for_each(|action| steps.node(Phase::InstallNodes, place, action));
    if !is_kept(place) {
        steps.node(Phase::Start, place, start_action(place));
    }
    if !has_started(place) {
        steps.node(Phase::Ready, place, HostAction::WaitReady { dir });
    }
}
