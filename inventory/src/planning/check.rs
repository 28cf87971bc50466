//! Plans `check --fix`, which makes only risk-free repairs. It never starts, stops, installs or removes a
//! node. It repairs:
//!
//! - files of installed nodes that are torn, missing or differ from the inventory
//! - certificates that expire soon
//! - a missing program
//! - a root directory that other users can write to
//! - leftovers of interrupted uploads
//!
//! *Invariant:* a directory that belongs to another node, or that has lost its data, is not touched.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Vocabulary, paths};

use super::authority::{Authorities, AuthorityView, issue_certificate};
use super::deploy::{
    config_step, impact, inventory_refusals, reload_step, runs_as, service_step, timeouts_refusals,
};
use super::forecast::Draft;
use super::header::ring_version;
use super::ownership::ownership_refusal;
use super::revoke_access::revocation_steps;
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Program};
use crate::deployment::render;
use crate::edit::record_deployed;
use crate::facts::observed::{NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName};

/// The arguments of `check --fix`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The nodes to repair. Nodes that are not installed are skipped.
    pub nodes: Vec<NodeName>,
    /// The hosts whose root directories are repaired.
    pub hosts: BTreeSet<HostAddress>,
    /// The program that replaces a missing one.
    pub program: Program,
    /// Each cluster's authority, if it is present.
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
}

/// Plans the safe repairs. The plan is empty if there are none.
pub fn mend(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RepairRequest,
) -> Result<Plan, PlanRefusals> {
    // Unreachable hosts are skipped. `check` reports them.
    let all = nodes_with_facts(inventory, observed, &request.nodes, &mut Vec::new());
    let observed_nodes: Vec<ObservedNode<'_>> =
        all.into_iter().filter(|place| is_repairable(inventory, place)).collect();
    let nodes: Vec<NodeName> = observed_nodes.iter().map(|place| place.node.clone()).collect();
    let mut refusals = inventory_refusals(inventory, observed, &nodes, &request.authorities);
    refusals.extend(timeouts_refusals(inventory, &observed_nodes));
    PlanRefusals::unless_empty(refusals)?;

    let authorities = Authorities::new(inventory, &request.authorities, &observed_nodes);
    let mut steps = Steps::default();
    repair_roots(&mut steps, observed, request);
    upload_programs(&mut steps, request, &observed_nodes);
    for place in &observed_nodes {
        node_steps(&mut steps, inventory, request, &authorities, place);
        reload_step(&mut steps, inventory, place);
        if steps.issues_certificate(&place.node) {
            revocation_steps(&mut steps, Phase::Finish, (inventory, observed), &request.operation, place);
        }
    }
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    plan.ring_version = ring_version(observed, &nodes);
    plan.steps = steps.into_numbered();
    plan.target =
        record_deployed(inventory, &plan.recorded(super::RecordedFact::Deployed)).inventory.generation;
    plan.impact = impact(inventory, &plan, &observed_nodes);
    plan.undo = "not needed: it only makes the nodes match the inventory".into();
    plan.check(inventory, observed)
}

/// Returns whether the node is installed, owns its directory and was not restored from an old disk image.
fn is_repairable(inventory: &Inventory, place: &ObservedNode<'_>) -> bool {
    let view = place.view();
    let Some(uuid) = inventory.uuid_of(&place.node) else { return false };
    let is_owned = ownership_refusal(&place.host, &place.dir(), &view, uuid).is_none();
    is_owned && view.exists && view.identity.is_some() && view.put_back.is_none()
}

/// Removes leftovers from the root directories and fixes unsafe permissions. A directory that is unsafe
/// because another user owns it is left unchanged.
fn repair_roots(steps: &mut Steps, observed: &ObservedState, request: &RepairRequest) {
    for host in &request.hosts {
        let Some(facts) = observed.facts(host).filter(|facts| facts.root_has_marker) else { continue };
        for path in &facts.leftovers {
            let action = HostAction::RemoveLeftover { root: facts.root.clone(), path: path.clone() };
            steps.host(Phase::PrepareHosts, host, action);
        }
        if facts.is_root_exposed_by_mode {
            steps.host(Phase::PrepareHosts, host, HostAction::CloseRoot { root: facts.root.clone() });
        }
    }
}

/// Returns whether the node's program link is missing or dangling.
fn lacks_program(place: &ObservedNode<'_>, view: &NodeView) -> bool {
    view.program.as_ref().is_none_or(|digest| !place.facts.programs.contains_key(digest))
}

fn upload_programs(steps: &mut Steps, request: &RepairRequest, nodes: &[ObservedNode<'_>]) {
    let missing = nodes.iter().filter(|place| lacks_program(place, &place.view()));
    let wanted = missing.filter(|place| !request.program.is_on_host(place.facts));
    let hosts: BTreeMap<_, _> = wanted.map(|place| (&place.host, place.facts)).gather();
    for (host, facts) in hosts {
        steps.host(Phase::PrepareHosts, host, request.program.upload(facts));
    }
}

fn node_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    request: &RepairRequest,
    authorities: &Authorities<'_>,
    place: &ObservedNode<'_>,
) {
    let (view, dir) = (place.view(), place.dir());
    let (Some(config), Some(uuid)) =
        (render::installed_config(inventory, &place.node, &view), inventory.uuid_of(&place.node))
    else {
        return;
    };
    let mut actions = Vec::new();
    if view.torn.contains(paths::NODE_MARKER) {
        actions.push(HostAction::MakeNode { dir: dir.clone(), uuid, owner: runs_as(inventory, place) });
    }
    // No certificate can be issued without the authority. `check` reports that.
    let has_authority = request.authorities.contains_key(place.node.cluster());
    let is_taken = lacks_program(place, &view) || view.is_supported();
    if has_authority && is_taken && authorities.needs_certificate(place) {
        actions.push(issue_certificate(inventory, place, uuid));
    }
    let vocabulary = if lacks_program(place, &view) { Vocabulary::NEWEST } else { view.vocabulary() };
    actions.extend(config_step(&dir, &config, &view, vocabulary));
    if lacks_program(place, &view) {
        actions.push(request.program.for_host(place.facts).link(&dir));
    }
    if !actions.is_empty() {
        actions.push(HostAction::CheckConfiguration { dir: dir.clone() });
    }
    actions.extend(service_step(inventory, place, &config));
    actions.into_iter().for_each(|action| steps.node(Phase::InstallNodes, place, action));
}
