//! Adapts a verdict to servers in maintenance. Such a server counts as down, but `maintenance exit` is the
//! way to bring it back.

use std::collections::BTreeSet;

use dkc_cluster::meta::MemberChange;

use super::rules::{Case, Verdict};
use crate::error_ids::{DEGRADED, QUORUM, RING_QUORUM};
use crate::model::NodeName;
use crate::plan::{ClusterAction, HostAction, Plan};
use crate::ring_facts::RingFacts;

/// Returns whether the plan begins or ends a maintenance.
pub(super) fn is_maintenance(plan: &Plan) -> bool {
    plan.steps.iter().filter_map(|step| step.action.on_cluster()).any(|action| {
        matches!(action, ClusterAction::ChangeMembers { change: MemberChange::SetMaintenance { .. }, .. })
    })
}

pub(super) fn adapt(case: &Case<'_>, verdict: &mut Verdict) {
    let (inventory, name) = (case.inventory, &case.course.cluster);
    let Some(ring) = RingFacts::of(inventory, case.observed, name) else { return };
    let mut away: Vec<NodeName> = inventory.servers_of(name);
    away.retain(|node| ring.is_in_maintenance(inventory, node));
    if away.is_empty() {
        return;
    }
    let hosts: BTreeSet<String> =
        away.iter().filter_map(|node| inventory.host_of(node)).map(|host| host.to_string()).collect();
    let exit = format!("maintenance exit {}", Vec::from_iter(hosts).join(" "));
    let has_failure =
        case.course.before.down.iter().any(|number| !away.contains(&NodeName::Server(name.clone(), *number)));
    for refusal in
        verdict.refusals.iter_mut().filter(|it| [QUORUM, RING_QUORUM, DEGRADED].contains(&it.code()))
    {
        let others = refusal.advice().into_iter().filter(|line| has_failure || line.starts_with("or add"));
        *refusal = refusal.clone().advise([exit.clone()].into_iter().chain(others));
    }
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
