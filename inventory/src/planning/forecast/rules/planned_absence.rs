//! Helps the rules with servers in maintenance. Such a server counts as down, but `maintenance exit` is the
//! way to bring it back.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeUuid};
use dkc_base::ordering::Gather;
use dkc_cluster::meta::MemberChange;

use super::{RuleInputs, Verdict};
use crate::facts::ring_facts::RingFacts;
use crate::planning::{ClusterAction, HostAction, Plan};
use crate::wanted::model::NodeName;

/// Returns whether the plan begins or ends a maintenance.
pub(crate) fn is_maintenance(plan: &Plan) -> bool {
    plan.steps.iter().filter_map(|step| step.action.on_cluster()).any(|action| {
        matches!(action, ClusterAction::ChangeMembers { change: MemberChange::SetMaintenance { .. }, .. })
    })
}

/// Returns the hosts whose maintenance the plan begins, including those whose nodes are already down.
pub(super) fn hosts_entering(case: &RuleInputs<'_>) -> BTreeSet<HostAddress> {
    let mut entering = BTreeSet::<NodeUuid>::new();
    for action in case.plan.steps.iter().filter_map(|step| step.action.on_cluster()) {
        if let ClusterAction::ChangeMembers { change, .. } = action
            && let MemberChange::SetMaintenance { nodes, is_on: true } = change
        {
            entering.extend(nodes);
        }
    }
    let mut nodes = case.inventory.node_names();
    nodes.retain(|node| case.inventory.uuid_of(node).is_some_and(|uuid| entering.contains(&uuid)));
    case.inventory.hosts_of(nodes)
}

/// Returns the cluster's servers in maintenance and the command that brings them back, if there are any.
pub(super) fn find(case: &RuleInputs<'_>) -> Option<(Vec<NodeName>, String)> {
    let (inventory, name) = (case.inventory, &case.timeline.cluster);
    let ring = RingFacts::of(inventory, case.observed, name)?;
    let mut away: Vec<NodeName> = inventory.servers_of(name);
    away.retain(|node| ring.is_in_maintenance(inventory, node));
    let hosts: BTreeSet<String> =
        inventory.hosts_of(&away).iter().map(|host| inventory.name_of(host).to_string()).gather();
    (!away.is_empty()).then(|| (away, format!("maintenance exit {}", Vec::from_iter(hosts).join(" "))))
}

/// Returns the advice for a refusal that servers which are down have caused. `for_failures` applies to the
/// servers that are not in maintenance.
pub(super) fn advice(case: &RuleInputs<'_>, for_failures: impl IntoIterator<Item = String>) -> Vec<String> {
    let Some((away, exit)) = find(case) else { return Vec::from_iter(for_failures) };
    let (name, down) = (&case.timeline.cluster, &case.timeline.before.down);
    let has_failure = down.iter().any(|number| !away.contains(&NodeName::Server(name.clone(), *number)));
    let others = for_failures.into_iter().filter(|_| has_failure);
    [exit].into_iter().chain(others).collect()
}

/// Names the servers that the plan starts although they stay in maintenance.
pub(super) fn note_starts(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let Some((away, exit)) = find(case) else { return };
    let starts = case
        .plan
        .steps
        .iter()
        .filter(|step| matches!(step.action.on_host(), Some(HostAction::StartNode { .. })));
    for node in starts.filter_map(|step| step.node.as_ref()).filter(|node| away.contains(node)) {
        let line = format!("{node} starts although it is in maintenance, which only {exit} ends");
        if !is_maintenance(case.plan) && !case.plan.impact.contains(&line) {
            verdict.impact.push(line);
        }
    }
}
