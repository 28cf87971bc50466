//! Reads from a plan when it stops or deletes servers, and which risks its operator has accepted. Most of
//! that follows from the actions, so it also works for the journals of earlier releases.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use dkc_base::ordering::Gather;
use dkc_cluster::meta::MemberChange;

use super::timeline::node_of;
use super::{AcceptedRisks, rules};
use crate::planning::migrate;
use crate::planning::{ClusterAction, HostAction, Plan, Step};
use crate::wanted::model::NodeName;

/// The servers that one phase stops or deletes. They are checked together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Turn {
    /// The numbers of the steps that stop or delete a server.
    pub actions: BTreeSet<u32>,
    /// The numbers of the steps that announce the stops. A refusal should come before these too.
    pub(super) preparations: BTreeSet<u32>,
    pub(super) stopped: BTreeSet<NodeName>,
    pub(super) deleted: BTreeSet<NodeName>,
    /// The phases from the first preparation until the servers have started again, if they do.
    pub(super) phases: RangeInclusive<u32>,
    /// Whether the whole cluster stops. No server remains then, so the plan transfers no leadership.
    pub(super) is_shutdown: bool,
}

pub(super) fn stopped_server(step: &Step) -> Option<NodeName> {
    server_if(step, |action| matches!(action, HostAction::StopNode { .. }))
}

pub(super) fn started_server(step: &Step) -> Option<NodeName> {
    server_if(step, |action| matches!(action, HostAction::StartNode { .. }))
}

pub(super) fn deleted_server(step: &Step) -> Option<NodeName> {
    server_if(step, |action| matches!(action, HostAction::RemoveNode { .. }))
}

fn server_if(step: &Step, is_wanted: fn(&HostAction) -> bool) -> Option<NodeName> {
    step.action.on_host().filter(|action| is_wanted(action))?;
    node_of(step).filter(NodeName::is_server)
}

fn is_preparation(step: &Step) -> bool {
    matches!(step.action.on_host(), Some(HostAction::PrepareStop { .. }))
        || matches!(
            step.action.on_cluster(),
            Some(ClusterAction::ChangeMembers {
                change: MemberChange::SetMaintenance { is_on: true, .. },
                ..
            })
        )
}

/// Returns the plan's turns in order. A server that the plan has removed from the ring needs none.
pub(super) fn turns_of(plan: &Plan) -> Vec<Turn> {
    let phases: Vec<&[Step]> = plan.steps.chunk_by(|one, next| one.phase == next.phase).collect();
    let stopped_member = |step: &Step| stopped_server(step).filter(|node| !plan.leaves.contains(node));
    let is_action = |step: &&Step| stopped_member(step).or_else(|| deleted_server(step)).is_some();
    let is_maintenance = rules::is_maintenance(plan);
    let mut turns = Vec::new();
    for (index, steps) in phases.iter().copied().enumerate() {
        let actions: BTreeSet<u32> = steps.iter().filter(is_action).map(|step| step.number).gather();
        if actions.is_empty() {
            continue;
        }
        let stopped: BTreeSet<NodeName> = steps.iter().filter_map(stopped_member).gather();
        let earlier = phases[..index].last().copied().filter(|earlier| earlier.iter().all(is_preparation));
        let preparations = earlier.into_iter().flatten().chain(steps).filter(|step| is_preparation(step));
        let preparations: BTreeSet<u32> = preparations.map(|step| step.number).gather();
        let mut later = phases[index..].iter().copied().flatten();
        let start = later.find(|step| started_server(step).is_some_and(|node| stopped.contains(&node)));
        turns.push(Turn {
            is_shutdown: !stopped.is_empty() && preparations.is_empty() && start.is_none() && !is_maintenance,
            phases: earlier.unwrap_or(steps)[0].phase..=start.unwrap_or(&steps[0]).phase,
            deleted: steps.iter().filter_map(deleted_server).gather(),
            actions,
            preparations,
            stopped,
        });
    }
    turns
}

impl AcceptedRisks {
    /// Returns the risks to availability that the operator has accepted by confirming this plan.
    pub(super) fn of_plan(plan: &Plan, turns: &[Turn]) -> AcceptedRisks {
        let is_canary = |step: &Step| matches!(step.action.on_cluster(), Some(ClusterAction::Canary));
        let no_quorum = plan.allows_no_quorum.unwrap_or_else(|| migrate::allows_no_quorum(&plan.command));
        AcceptedRisks {
            no_quorum: no_quorum.then_some(true),
            no_tolerance: None,
            partial_stop: turns.iter().any(|turn| turn.is_shutdown),
            requires_service: rules::is_maintenance(plan),
            is_rolling: plan.steps.iter().any(is_canary),
        }
    }
}
