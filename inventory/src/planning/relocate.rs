//! Plans `deploy HOST --data-dir DIRECTORY`, which moves the nodes of one host to another directory.
//!
//! *Invariant:* the old copy is deleted only after the nodes that were running are ready in the new one.

use dkc_base::ids::HostAddress;

use super::deploy::{root_refusal, service_step};
use super::forecast::Draft;
use super::gate::Gate;
use super::ownership::{has_lost_data, ownership_refusal};
use super::restart::stop_action;
use super::start::{is_running, start_action};
use super::steps::{ObservedNode, Phase, Steps, facts};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Refusal};
use crate::deployment::render;
use crate::facts::observed::{HostFacts, ObservedState};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// Plans the move. `target` has the facts of the host as they are with the new directory.
pub fn relocate(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    (host, target): (&HostAddress, &HostFacts),
) -> Result<Plan, PlanRefusals> {
    let present = facts(observed, host)?;
    // The nodes keep their owners and their service manager.
    let moved = HostFacts { root: target.root.clone(), ..present.clone() };
    let at =
        |facts, node: &NodeName| ObservedNode { node: node.clone(), host: host.clone(), facts, observed };
    let all =
        Vec::from_iter(inventory.nodes_on(host).iter().map(|node| (at(present, node), at(&moved, node))));
    let mut refusals = Vec::from_iter(root_refusal(host, target));
    refusals.extend(all.iter().filter_map(|(old, new)| node_refusal(inventory, old, new, target)));
    PlanRefusals::unless_empty(refusals)?;

    let (mut plan, mut steps) = (Draft::new(inventory, operation, Danger::Disruptive), Steps::default());
    steps.host(Phase::PrepareHosts, host, HostAction::MakeRoot { root: target.root.clone() });
    for (old, new) in all.iter().filter(|(old, _)| old.view().exists) {
        let Some(uuid) = inventory.uuid_of(&old.node) else { continue };
        let room = HostAction::CheckRoom { dir: old.dir(), target: target.root.clone() };
        steps.node(Phase::PrepareHosts, old, room);
        if is_running(old) && old.node.is_server() {
            steps.node(Phase::TransferLeadership, old, HostAction::PrepareStop { dir: old.dir() });
        }
        steps.node(if old.node.is_server() { Phase::Stop } else { Phase::StopSlaves }, old, stop_action(old));
        steps.node(Phase::Remove, new, HostAction::MoveNode { dir: new.dir(), from: old.dir(), uuid });
        if let Some(unit) =
            render::node_config(inventory, &new.node).and_then(|it| service_step(inventory, new, &it))
        {
            steps.node(Phase::Remove, new, unit);
        }
        if is_running(old) {
            steps.node(Phase::Start, new, start_action(new));
            steps.node(Phase::Ready, new, HostAction::WaitReady { dir: new.dir() });
            let gate =
                Gate::for_cluster(inventory, observed, new.node.cluster()).filter(|_| new.node.is_server());
            if let Some(gate) = gate {
                gate.without(&old.endpoint()).steps(&mut steps, Phase::Finish, new);
            }
        }
        let (root, path) = (present.root.clone(), format!("{}.gone-{}", old.dir(), operation.id));
        steps.host(Phase::Sequential(0), host, HostAction::RemoveLeftover { root, path });
    }
    plan.steps = steps.into_numbered();
    plan.impact.push(format!("the nodes on {host} are stopped while their files are copied"));
    let has_tls_clients = |(old, _): &(ObservedNode<'_>, _)| {
        super::grants::pairs(inventory, &old.node).iter().any(|pair| pair.password_sha256.is_some())
    };
    if all.iter().any(has_tls_clients) {
        plan.impact
            .push(format!("let applications use the CA file in {}; the old one is not updated", target.root));
    }
    plan.undo = format!("deploy {host} --data-dir {}", present.root);
    plan.check(inventory, observed)
}

fn node_refusal(
    inventory: &Inventory,
    old: &ObservedNode<'_>,
    new: &ObservedNode<'_>,
    target: &HostFacts,
) -> Option<Refusal> {
    let (host, view) = (&old.host, old.view());
    let refuse = |what: String| Refusal::new(error_ids::FOREIGN_NODE, format!("{host}: {what}"));
    if target.node(&old.node).exists {
        let advice = format!("if it is the newest copy: modify host {host} --data-dir {}", target.root);
        return Some(refuse(format!("{} already exists", new.dir())).advise([advice]));
    } else if target.root.starts_with(&format!("{}/", old.facts.root)) {
        return Some(refuse(format!("{} is inside the present directory", target.root)));
    } else if let Some(reason) = target.login_user_only.as_ref().filter(|_| view.system_owner().is_some()) {
        return Some(refuse(format!("the system user could not reach {}: {reason}", new.dir())));
    }
    Refusal::socket_path(inventory, host, &new.dir())
        .or_else(|| super::deploy::memory_refusal(old, target))
        .or_else(|| ownership_refusal(host, &old.dir(), &view, inventory.uuid_of(&old.node)?))
        .or_else(|| has_lost_data(inventory, &old.node, &view).then(|| Refusal::lost_data(inventory, old)))
}
