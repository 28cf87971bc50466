//! Plans the second part of `check --fix`, which deletes the directories of removed servers.
//!
//! After a `recover`, they may hold the last copy of some data, so the plan requires the confirmation word.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;

use super::forecast::Draft;
use super::steps::{Phase, Steps, nodes_with_facts};
use super::{Danger, HostAction, Operation, Plan};
use crate::facts::observed::ObservedState;
use crate::wanted::model::Inventory;

/// Plans to delete the directories of removed servers on `hosts`. It skips a server that is running or whose
/// directory lacks its marker.
pub fn remove_leftovers(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    hosts: &BTreeSet<HostAddress>,
) -> Plan {
    let removed: Vec<_> = inventory.clusters.keys().flat_map(|name| inventory.removed_of(name)).collect();
    let mut plan = Draft::new(inventory, operation, Danger::LosesData);
    let mut steps = Steps::default();
    for place in nodes_with_facts(inventory, observed, &removed, &mut Vec::new()) {
        let view = place.view();
        let Some(uuid) = inventory.uuid_of(&place.node) else { continue };
        if hosts.contains(&place.host) && view.marker == Some(uuid) && !view.is_running() {
            let action = HostAction::RemoveNode { dir: place.dir(), uuid, manager: place.facts.service };
            steps.host(Phase::Remove, &place.host, action);
        }
    }
    plan.steps = steps.into_numbered();
    plan.confirm = Some(format!("removed@g{}", inventory.generation));
    plan.undo = "none".into();
    plan.check_or_confirm(inventory, observed)
}
