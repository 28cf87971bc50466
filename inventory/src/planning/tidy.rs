//! Plans the parts of `check --fix` that stop removed servers and delete their directories.
//!
//! After a `recover`, those may hold the last copy of some data, so deleting needs the confirmation word.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeUuid};

use super::forecast::Draft;
use super::restart::stop_action;
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{Danger, HostAction, Operation, Plan};
use crate::facts::observed::ObservedState;
use crate::wanted::model::Inventory;

/// Plans to stop the removed servers that run on `hosts`, and to mark them so that they never start again.
pub fn fence_removed(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    hosts: &BTreeSet<HostAddress>,
) -> Plan {
    let (mut plan, mut steps) = (Draft::new(inventory, operation, Danger::Disruptive), Steps::default());
    for (place, uuid) in removed_on(inventory, observed, hosts).filter(|(it, _)| it.view().is_running()) {
        steps.node(Phase::Fence, &place, stop_action(&place));
        steps.node(Phase::Fence, &place, HostAction::MarkRemoved { dir: place.dir(), uuid });
        plan.impact.push(format!("{} was removed, and never starts again; its directory stays", place.node));
    }
    plan.steps = steps.into_numbered();
    plan.undo = "none".into();
    plan.check_or_confirm(inventory, observed)
}

/// Returns the removed servers on `hosts` whose directories have their marker.
fn removed_on<'a>(
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    hosts: &'a BTreeSet<HostAddress>,
) -> impl Iterator<Item = (ObservedNode<'a>, NodeUuid)> {
    let removed: Vec<_> = inventory.clusters.keys().flat_map(|name| inventory.removed_of(name)).collect();
    nodes_with_facts(inventory, observed, &removed, &mut Vec::new()).into_iter().filter_map(|place| {
        let uuid = inventory.uuid_of(&place.node)?;
        (hosts.contains(&place.host) && place.view().marker == Some(uuid)).then_some((place, uuid))
    })
}

/// Plans to delete the directories of removed servers on `hosts`. It skips a server that is running or whose
/// directory lacks its marker.
pub fn remove_leftovers(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    hosts: &BTreeSet<HostAddress>,
) -> Plan {
    let mut plan = Draft::new(inventory, operation, Danger::LosesData);
    let mut steps = Steps::default();
    for (place, uuid) in removed_on(inventory, observed, hosts).filter(|(it, _)| !it.view().is_running()) {
        let action = HostAction::RemoveNode { dir: place.dir(), uuid, manager: place.facts.service };
        steps.host(Phase::Remove, &place.host, action);
    }
    plan.steps = steps.into_numbered();
    plan.confirm = Some(format!("removed@g{}", inventory.generation));
    plan.undo = "none".into();
    plan.check_or_confirm(inventory, observed)
}
