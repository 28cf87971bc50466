//! Plans `apply FILE` for a running cluster: one plan that makes it match its description.
//!
//! The plan joins up to six stages, in this order:
//!
//! 1. Roll out parameters and pairs to the nodes that stay.
//! 2. Install and start new slaves.
//! 3. Remove and revoke the slaves that are no longer listed. A partner cluster revokes them too.
//!    A new backup node starts only now, so that two nodes never write to one place.
//! 4. Add and remove servers, in one merge.
//! 5. Change the zones of servers, in another merge.
//! 6. Change the number of replicas, in another merge.
//!
//! The ring changes last, so the health checks of the other stages run on the ring that was observed, and
//! `ring abortmerge` undoes only the running merge.
//!
//! *Invariant:* every stage is derived from the observed state, so the same command continues an interrupted
//! run.

pub(super) mod application;
pub(super) mod backup_node;
pub(super) mod hand_over;

use std::borrow::Cow;
use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress, SlaveId};
use dkc_cluster::config::paths;

use super::apply::{ApplyRequest, apply_to};
use super::authority::AuthorityView;
use super::backup::serving_ring;
use super::change_members::draft_members;
use super::destroy::removal_steps;
use super::forecast::Draft;
use super::header::endpoints;
use super::replica_count::ReplicaChange;
use super::ring_rules::require_ring;
use super::slaves::{draft_new_slaves, is_new_slave};
use super::steps::{Phase, Steps, leave_out_silent, nodes_with_facts};
use super::{
    ClusterAction, Danger, DeployRequest, HostAction, Lock, MembersRequest, MembershipChange, Operation,
    Plan, PlanRefusals, Program, RecordedFact,
};
use crate::deployment::render;
use crate::facts::observed::{HostView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::wanted::generation::Generation;
use crate::wanted::model::{Inventory, NodeName, Server};

/// The maximum number of servers that a revocation step may contact. One reachable server is enough. The
/// first step lists all servers, so that the shell can ask each one whether it has applied the revocations.
const REVOKE_ENDPOINTS_MAX: usize = 8;

/// The arguments of `apply FILE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConvergeRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The ring's lock, which is acquired only if the members change.
    pub lock: Lock,
    /// The cluster. The inventory passed to the planner is the result of [`crate::files::spec::match_spec`].
    pub cluster: ClusterName,
    /// The addresses of the servers that the description lists. All other members leave.
    pub servers: Vec<NodeAddress>,
    /// The slaves to remove.
    pub retired: Vec<SlaveId>,
    /// The generation on disk, which does not include the description yet.
    pub base: Generation,
    /// The program to install for new nodes.
    pub program: Program,
    /// The cluster's authority, as in [`DeployRequest::authorities`].
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// Leave out installed nodes whose hosts do not answer (`--allow-silent`).
    pub allow_silent: bool,
    /// Change members although a remaining one is down (`--allow-no-tolerance`).
    pub allow_no_tolerance: bool,
}

/// Plans all changes. The plan is empty if the cluster already matches the description.
pub fn converge(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ConvergeRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    let ring = require_ring(inventory, observed, name)?;
    let (joining, leave) = member_changes(inventory, &ring, request);
    let mut stages = Stages::new(inventory, observed, request);
    // The first stages see only the servers that the ring already has.
    let mut present = inventory.clone();
    if let Some(cluster) = present.clusters.get_mut(name) {
        // The others count as removed, because seed lists name removed servers too and must not change.
        let absent = cluster.servers.extract_if(.., |server| ring.view.ring.node(server.node_id).is_none());
        cluster.removed.extend(absent);
    }
    let is_leaving = |node: &NodeName| match node {
        NodeName::Server(_, number) => leave.contains(number),
        NodeName::Slave(_, id) => request.retired.contains(id),
    };
    let remaining = present.nodes_of(name).into_iter().filter(|node| !is_leaving(node));
    let (new, installed): (Vec<_>, Vec<_>) =
        remaining.partition(|node| is_new_slave(inventory, observed, node));
    let (backup, new): (Vec<_>, Vec<_>) =
        new.into_iter().partition(|node| inventory.as_backup_node(node).is_some());
    stages.reconfigure(&present, &installed)?;
    stages.add_slaves(&present, &new)?;
    stages.remove_slaves(&present)?;
    if let Some(partner) = ring.partner(inventory) {
        stages.revoke_in_partner(&present, partner);
    }
    if let Some(record) = present.backup_node_of(name).filter(|_| !backup.is_empty()) {
        stages.revoke_unregistered(&present, &ring, &record.replaces);
        stages.add_slaves(&present, &backup)?;
    }
    let members = (!joining.is_empty() || !leave.is_empty()).then_some((&joining[..], &leave[..]));
    if members.is_some() {
        stages.change_members(inventory, joining.clone(), leave.clone())?;
    }
    let mut plan = stages.plan;
    plan.base = request.base;
    // Both merges use one operation id, because the shell sends heartbeats for only one.
    let continued = plan.steps.iter().find_map(|step| match step.action.on_cluster() {
        Some(ClusterAction::BeginOperation { id, .. }) => Some(*id),
        _ => None,
    });
    let lock = Lock { id: continued.unwrap_or(request.lock.id), ..request.lock.clone() };
    let replicas = ReplicaChange { operation: &request.operation, lock: &lock, cluster: name, members };
    if let Some(stage) = replicas.plan_with_zones(inventory, observed)? {
        plan.append(stage);
    } else if let Some(running) = ring.view.operation.as_ref().filter(|_| members.is_none()) {
        plan.impact.push(format!("{} still holds the ring's lock: {}", running.holder, running.what));
    }
    plan.ring_version = Some(ring.view.ring.version);
    let is_recorded = !plan.leaves.is_empty() || !plan.recorded(RecordedFact::Deployed).is_empty();
    plan.target = inventory.generation.next_if(is_recorded);
    let stopped = installed.iter().filter(|node| observed.node(node).is_some_and(|view| !view.is_running()));
    plan.impact.extend(stopped.map(|node| format!("{node} is not running, and apply does not start it")));
    let is_revoked =
        |node: &&NodeName| inventory.uuid_of(node).is_some_and(|item| ring.view.revoked.contains_key(&item));
    let revoked = installed.iter().filter(is_revoked);
    plan.impact.extend(
        revoked.map(|node| format!("{node} is revoked: destroy and unregister it, then apply again")),
    );
    plan.undo = "apply the previous description".into();
    plan.accepted.no_quorum = None;
    plan.check(inventory, observed)
}

/// Returns the servers to add to the ring and the servers to remove from it. A server that an operator has
/// taken out of service stays out of service, even if the description lists it.
fn member_changes(
    inventory: &Inventory,
    ring: &RingFacts<'_>,
    request: &ConvergeRequest,
) -> (Vec<MemberNo>, Vec<MemberNo>) {
    let running = ring.view.operation.as_ref().map(|running| MembershipChange::parse(&running.what));
    let joins = |server: &&Server| {
        ring.view.ring.node(server.node_id).is_none()
            || running.as_ref().is_some_and(|change| change.come.contains(&server.address))
    };
    let servers = inventory.members_of(&request.cluster).iter();
    let (listed, others): (Vec<&Server>, Vec<&Server>) =
        servers.partition(|server| request.servers.contains(&server.address));
    let number = |server: &Server| server.number;
    (listed.into_iter().filter(joins).map(number).collect(), others.into_iter().map(number).collect())
}

/// Builds the plan stage by stage.
struct Stages<'a> {
    request: &'a ConvergeRequest,
    /// The observed state, with the configuration files that the earlier stages will have written.
    observed: Cow<'a, ObservedState>,
    plan: Draft,
}

impl<'a> Stages<'a> {
    fn new(inventory: &Inventory, observed: &'a ObservedState, request: &'a ConvergeRequest) -> Stages<'a> {
        let plan = Draft::new(inventory, &request.operation, Danger::Reversible);
        Stages { request, observed: Cow::Borrowed(observed), plan }
    }

    fn reconfigure(&mut self, inventory: &Inventory, nodes: &[NodeName]) -> Result<(), PlanRefusals> {
        let request = ApplyRequest {
            operation: self.request.operation.clone(),
            clusters: vec![self.request.cluster.clone()],
            authorities: self.request.authorities.clone(),
            allow_silent: self.request.allow_silent,
            allow_no_quorum: false,
        };
        let stage = apply_to(inventory, &self.observed, &request, nodes)?;
        self.append(stage);
        Ok(())
    }

    fn add_slaves(&mut self, inventory: &Inventory, nodes: &[NodeName]) -> Result<(), PlanRefusals> {
        let request = &self.request;
        let deploy = DeployRequest::new(&request.operation, &request.program, &request.authorities);
        let stage = draft_new_slaves(inventory, &self.observed, &deploy, nodes)?;
        self.append(stage);
        Ok(())
    }

    fn remove_slaves(&mut self, inventory: &Inventory) -> Result<(), PlanRefusals> {
        let ConvergeRequest { cluster, retired, lock, .. } = self.request;
        let nodes: Vec<NodeName> = retired.iter().filter_map(|id| inventory.slave_node(*id)).collect();
        if nodes.is_empty() {
            return Ok(());
        }
        let mut stage = Draft::new(inventory, &self.request.operation, Danger::Disruptive);
        let (mut steps, mut refusals) = (Steps::default(), Vec::new());
        for place in nodes_with_facts(inventory, &self.observed, &nodes, &mut refusals) {
            refusals.extend(removal_steps(&mut steps, inventory, &place));
        }
        // The host of a slave that is removed may be gone for good, and the revocation does not need it.
        let silent = leave_out_silent(&mut refusals).len();
        PlanRefusals::unless_empty(refusals)?;
        let mut endpoints = endpoints(inventory, &self.observed, cluster);
        for (id, node) in retired.iter().zip(&nodes) {
            let (Some(uuid), Some(host)) = (inventory.uuid_of(node), inventory.host_of(node)) else {
                continue;
            };
            let revoke = ClusterAction::RevokeSlave { uuid, id: *id, by: lock.holder.clone() };
            steps.cluster_action(Phase::Finish, endpoints.clone(), revoke);
            endpoints.truncate(REVOKE_ENDPOINTS_MAX);
            let has_pairs = inventory.slaves.get(id).is_some_and(|slave| !slave.pairs.is_empty());
            let effect = if has_pairs { "; its applications lose their listeners" } else { "" };
            stage.impact.push(format!("removes slave {id} on {host}{effect}"));
        }
        if silent > 0 {
            stage.impact.push("slaves on hosts that do not answer are only revoked; their files stay".into());
        }
        stage.steps = steps.into_numbered();
        stage.leaves = nodes;
        self.append(stage);
        Ok(())
    }

    /// Revokes the removed slaves in the cluster's standby or primary, where they have the same identities.
    fn revoke_in_partner(&mut self, inventory: &Inventory, partner: &ClusterName) {
        let ConvergeRequest { operation, retired, lock, .. } = self.request;
        let linked = RingFacts::of(inventory, &self.observed, &self.request.cluster)
            .and_then(|it| it.partner(inventory));
        let noun = if linked == Some(partner) { "partner cluster" } else { "cluster" };
        let is_serving = serving_ring(inventory, &self.observed, partner).is_ok();
        let mut endpoints = endpoints(inventory, &self.observed, partner);
        let (mut stage, mut steps) = (Draft::new(inventory, operation, Danger::Reversible), Steps::default());
        for (id, slave) in retired.iter().filter_map(|id| inventory.slaves.get_key_value(id)) {
            let uuid = slave.node_uuid;
            if is_serving {
                let revoke = ClusterAction::RevokeSlave { uuid, id: *id, by: lock.holder.clone() };
                steps.cluster_action(Phase::Finish, endpoints.clone(), revoke);
                endpoints.truncate(REVOKE_ENDPOINTS_MAX);
                stage.impact.push(format!("the {noun} {partner} revokes slave {id} too"));
            } else {
                stage.open_revocations.push(format!("tls revoke -n {partner} --slave {uuid}"));
                stage.impact.push(format!(
                    "the {noun} {partner} does not serve; when it does, run: tls revoke -n {partner} \
                     --slave {uuid}"
                ));
            }
        }
        stage.steps = steps.into_numbered();
        self.append(stage);
    }

    fn change_members(
        &mut self,
        inventory: &Inventory,
        come: Vec<MemberNo>,
        leave: Vec<MemberNo>,
    ) -> Result<(), PlanRefusals> {
        let mut inventory = inventory.clone();
        inventory.slaves.retain(|id, _| !self.request.retired.contains(id));
        let request = MembersRequest {
            operation: self.request.operation.clone(),
            lock: self.request.lock.clone(),
            cluster: self.request.cluster.clone(),
            come,
            leave,
            is_detached: false,
            base: self.request.base,
            program: self.request.program.clone(),
            authorities: self.request.authorities.clone(),
            allow_no_tolerance: self.request.allow_no_tolerance,
        };
        let (stage, _) = draft_members(&inventory, &self.observed, &request)?;
        self.append(stage);
        Ok(())
    }

    /// Adds a stage's steps after all earlier ones.
    fn append(&mut self, stage: Draft) {
        for step in &stage.steps {
            if let (Some(HostAction::WriteFile { text, .. }), Some(node)) =
                (step.action.on_host(), &step.node)
                && let Some(HostView::Facts(facts)) = self.observed.to_mut().hosts.get_mut(&step.host)
            {
                let view = facts.nodes.entry(node.clone()).or_default();
                view.files.insert(paths::CONFIG.into(), render::digest(text));
                (view.config_text, view.other_author) = (Some(text.clone()), None);
            }
        }
        self.plan.open_revocations.extend_from_slice(&stage.open_revocations);
        self.plan.append(stage);
    }
}
