//! Plans the `ring` subcommands: the low-level membership commands inherited from CHMPX, and `split`.
//!
//! Most have one step per change, and are shown, confirmed and journalled like any other plan. `abortmerge`
//! has more steps, because it undoes all work of the interrupted operation. `split` also waits for the new
//! tablet.

use dkc_base::ids::{ClusterName, MemberNo, TabletId};
use dkc_cluster::meta::{MemberChange, MembershipOperation, MetaCommand, MetaReply, MetaState};
use dkc_cluster::ring::{MemberAction, Node, TabletPlace};

use super::change_members::is_pending;
use super::forecast::Draft;
use super::header::endpoints;
use super::membership_abort::AbortedJoins;
use super::membership_lock::command_for;
use super::membership_resume::gone_servers;
use super::ring_changes::RingChangeBuilder;
use super::ring_rules::require_ring;
use super::steps::{Phase, Steps};
use super::take_over::{
    Continuation, {self},
};
use super::{ClusterAction, Danger, Lock, Operation, Plan, PlanRefusals, Refusal, Target, splitting};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::generation::Generation;
use crate::wanted::model::Inventory;
use crate::wording::error_ids;

/// A subcommand of `ring`. All except `split` are named after CHMPX commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RingSubcommand {
    /// `servicein` marks members as joining.
    ServiceIn,
    /// `serviceout` marks members as leaving.
    ServiceOut,
    /// `merge` starts copying data to the new replicas.
    Merge,
    /// `compmerge` completes the merge, so that the new replicas take over.
    CompleteMerge,
    /// `abortmerge` cancels the merge and undoes the running operation.
    AbortMerge,
    /// `suspendmerge` stops merges from starting or completing automatically.
    SuspendMerge,
    /// `nosuspendmerge` allows automatic merges again.
    NoSuspendMerge,
    /// `split` splits the given tablet, or else the tablet with the most data.
    Split(Option<TabletId>),
}

/// The arguments of a `ring` subcommand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster whose ring changes.
    pub cluster: ClusterName,
    /// The generation on disk. The plan is valid only for this generation.
    pub base: Generation,
    /// The subcommand to run.
    pub word: RingSubcommand,
    /// The members to which SERVICEIN or SERVICEOUT applies.
    pub numbers: Vec<MemberNo>,
    /// The operator, and the operation id to use if the plan takes over the ring's lock.
    pub lock: Lock,
    /// Abort another operator's operation (`--take-over`).
    pub take_over: bool,
}

/// Plans the subcommand. Refuses if its changes fail on a copy of the observed ring.
pub fn ring(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RingRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    Target::Servers { cluster: name.clone(), numbers: request.numbers.clone() }.nodes(inventory)?;
    let facts = require_ring(inventory, observed, name)?;
    let mut numbers = Vec::new();
    for number in &request.numbers {
        let not_in_ring = || Refusal::not_serving(name, &format!("No.{number} has not joined it"));
        numbers.push(facts.node(*number).ok_or_else(not_in_ring)?);
    }
    let running = facts.view.operation.as_ref();
    let is_abort = request.word == RingSubcommand::AbortMerge;
    let leave = if request.take_over { facts.leave() } else { facts.abandoned_leave() };
    if let Some(leave) = leave.filter(|_| is_abort && facts.view.merge.is_none()) {
        return end_leave(inventory, observed, request, leave);
    }
    let continuation =
        running.and_then(|running| take_over::continuation(&facts, running, &request.lock.holder));
    let is_left = matches!(continuation, Some(Continuation::Left { .. }));
    let may_continue = if is_abort {
        continuation.is_some() || request.take_over
    } else {
        continuation.is_some() && !is_left
    };
    if let Some(running) = running.filter(|_| !may_continue) {
        return Err(take_over::refusal(&facts, name, running).into());
    }
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.base = request.base;
    plan.ring_version = Some(facts.view.ring.version);
    let mut steps = Steps::default();
    let endpoints = endpoints(inventory, observed, name);
    let operation = running.map(|running| if is_left { request.lock.id } else { running.id });
    if let Some(running) = running.filter(|_| is_left) {
        for action in take_over::take_over(running, name, &request.lock) {
            steps.cluster_action(Phase::TakeLock, endpoints.clone(), action);
        }
    }
    let mut changes = RingChangeBuilder { steps: &mut steps, endpoints: &endpoints, operation };
    match request.word {
        RingSubcommand::AbortMerge => {
            plan.leaves = gone_servers(inventory, observed, &facts, name);
            // Skip the abort if another machine has already done it and only this inventory is out of date.
            if running.is_some() || plan.leaves.is_empty() {
                add_abort_changes(&facts, &mut changes);
            }
            if let Some(running) = running {
                let undone = AbortedJoins::new(inventory, observed, &facts, name, running);
                undone.steps(&mut changes);
                plan.impact.extend(undone.impact_lines());
                plan.leaves.extend(undone.nodes());
            }
            changes.end();
        }
        RingSubcommand::Split(tablet) => split_one(&facts, tablet, &mut changes),
        word => add_service_changes(word, &numbers, &mut changes),
    }
    if let Some(running) = running.filter(|_| is_abort) {
        plan.impact.push(format!("aborts the operation of {}: {}", running.holder, running.what));
    }
    plan.target = inventory.generation.next_if(!plan.leaves.is_empty());
    plan.steps = steps.into_numbered();
    check_legal(&plan, &facts, name)?;
    plan.impact.push(subcommand_impact(request.word, &facts).into());
    plan.undo = match running.filter(|_| is_abort) {
        // Aborting an operation also withdraws its pending members, so a merge would have nothing to do.
        Some(running) => command_for(&running.what, name),
        None => undo_advice(request),
    };
    plan.check(inventory, observed)
}

/// Plans to end a leave to stop servers, which a dead shell has left behind.
fn end_leave(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RingRequest,
    MembershipOperation { id, holder, what }: &MembershipOperation,
) -> Result<Plan, PlanRefusals> {
    let mut steps = Steps::default();
    let endpoints = endpoints(inventory, observed, &request.cluster);
    steps.cluster_action(Phase::Finish, endpoints, ClusterAction::EndOperation { id: *id });
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    plan.base = request.base;
    plan.steps = steps.into_numbered();
    plan.impact.push(format!("releases the lock that {holder} took for {what}"));
    plan.undo = "not needed".into();
    plan.check(inventory, observed)
}

/// Applies the plan's changes to a copy of the observed meta state, so that an illegal change is refused
/// before the operator confirms it.
fn check_legal(plan: &Plan, facts: &RingFacts<'_>, cluster: &ClusterName) -> Result<(), PlanRefusals> {
    let mut state = MetaState::from(facts.view);
    for step in &plan.steps {
        let command = match step.action.on_cluster() {
            Some(ClusterAction::ChangeMembers { operation, change, .. }) => {
                MetaCommand::Change { operation: *operation, change: change.clone() }
            }
            Some(ClusterAction::TakeOver { id, .. }) => MetaCommand::EndOperation { id: *id },
            Some(ClusterAction::BeginOperation { id, holder, what, .. }) => {
                MetaCommand::BeginOperation { id: *id, holder: holder.clone(), what: what.clone() }
            }
            _ => continue,
        };
        if let MetaReply::Refused(reason) = state.apply(&command) {
            let advice = format!("status cluster -n {cluster}   (shows each member's state)");
            return Err(Refusal::new(error_ids::ILLEGAL_WORD, reason.to_string()).advise([advice]).into());
        }
    }
    Ok(())
}

fn add_service_changes(word: RingSubcommand, nodes: &[&Node], changes: &mut RingChangeBuilder<'_>) {
    for node in nodes {
        let change = match word {
            RingSubcommand::ServiceIn => MemberChange::ServiceIn { node: node.node_id },
            _ => MemberChange::ServiceOut { node: node.node_id },
        };
        let text = format!("{} No.{} ({})", change.word(), node.number, node.address);
        changes.change(change, text);
    }
    let change = match word {
        RingSubcommand::ServiceIn
        | RingSubcommand::ServiceOut
        | RingSubcommand::AbortMerge
        | RingSubcommand::Split(_) => return,
        RingSubcommand::Merge => MemberChange::Merge,
        RingSubcommand::CompleteMerge => MemberChange::CompleteMerge,
        RingSubcommand::SuspendMerge => MemberChange::SuspendMerge,
        RingSubcommand::NoSuspendMerge => MemberChange::NoSuspendMerge,
    };
    let text = change.word().to_owned();
    changes.change(change, text);
}

fn split_one(facts: &RingFacts<'_>, tablet: Option<TabletId>, changes: &mut RingChangeBuilder<'_>) {
    let ring = &facts.view.ring;
    let width = |place: &&TabletPlace| place.last_slot.0 - place.first_slot.0;
    let largest = ring.tablets.iter().max_by_key(|place| (facts.tablet_bytes(place.tablet), width(place)));
    let Some(tablet) = tablet.or(largest.map(|place| place.tablet)) else { return };
    let child = ring.next_tablet(facts.view.splits.pending.len());
    // If the tablet does not exist, `check_legal` refuses the plan.
    let text = ring.place_of(tablet).map_or("split".into(), |place| splitting::describe_split(place, child));
    changes.change(MemberChange::SplitTablet { tablet, child }, text);
    changes.step(ClusterAction::WaitSplit { tablets: vec![child] });
}

/// Adds the changes that abort the merge. Joining members stay out of service, and leaving members stay in
/// service.
fn add_abort_changes(facts: &RingFacts<'_>, changes: &mut RingChangeBuilder<'_>) {
    let view = facts.view;
    let (joining, leave): (Vec<&Node>, Vec<&Node>) = view
        .ring
        .nodes
        .iter()
        .filter(|node| node.action != MemberAction::None)
        .partition(|node| node.action == MemberAction::Add);
    let is_merging = view.merge.is_some()
        || leave.iter().any(|node| is_pending(node))
        || MetaState::from(view).has_pending_replicas();
    // If no operation is running, submit the abort anyway. The meta group's refusal then explains why there
    // is nothing to abort.
    if is_merging || (changes.operation.is_none() && joining.is_empty()) {
        changes.change(MemberChange::AbortMerge, MemberChange::AbortMerge.word().into());
    }
    for node in joining {
        let text = format!("SERVICEOUT No.{} ({}): it has no data yet", node.number, node.address);
        changes.change(MemberChange::ServiceOut { node: node.node_id }, text);
    }
    if changes.operation.is_some() && view.is_merge_suspended {
        changes.change(MemberChange::NoSuspendMerge, "NOSUSPENDMERGE".into());
    }
}

fn subcommand_impact(word: RingSubcommand, facts: &RingFacts<'_>) -> &'static str {
    let view = facts.view;
    let is_automatic = view.is_automerge && !view.is_merge_suspended;
    match word {
        RingSubcommand::ServiceIn | RingSubcommand::ServiceOut if is_automatic => {
            "the merge starts automatically"
        }
        RingSubcommand::ServiceIn | RingSubcommand::ServiceOut => "no data moves before MERGE",
        RingSubcommand::Merge => "data moves to its new replicas; the cluster keeps serving",
        RingSubcommand::CompleteMerge => "the new replicas take over; this cannot be undone",
        RingSubcommand::AbortMerge => "data stays where it is; copies are dropped",
        RingSubcommand::SuspendMerge => "no merge starts or completes automatically until nosuspendmerge",
        RingSubcommand::NoSuspendMerge => "pending changes merge now if automerge is on",
        RingSubcommand::Split(_) => {
            "no data moves; writes to the new tablet wait until it has a leader, less than a second"
        }
    }
}

fn undo_advice(request: &RingRequest) -> String {
    let name = &request.cluster;
    let next = match request.word {
        RingSubcommand::ServiceIn => "serviceout",
        RingSubcommand::ServiceOut => "servicein",
        RingSubcommand::Merge => "abortmerge",
        RingSubcommand::CompleteMerge => return "none; change members again".into(),
        RingSubcommand::Split(_) => return "none; a split cannot be reversed".into(),
        RingSubcommand::AbortMerge => "merge",
        RingSubcommand::SuspendMerge => "nosuspendmerge",
        RingSubcommand::NoSuspendMerge => "suspendmerge",
    };
    let members: String = request.numbers.iter().map(|number| format!(" --no {number}")).collect();
    format!("ring {next} -n {name}{members}")
}
