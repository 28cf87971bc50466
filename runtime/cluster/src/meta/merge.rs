//! Tracks a merge, which moves replicas between servers after the members have changed.
//!
//! MERGE computes the target placement and lists the moves. For each move, the merge driver in `dkc-server`
//! adds learners (`MoveStarted`) and waits until they have caught up (`CaughtUp`). After COMPMERGE, the
//! driver changes the voters (`MoveDone`). Before COMPMERGE, ABORTMERGE can cancel the merge and drop the
//! learners.
//!
//! *Invariant (M6):* no replica is removed before all new replicas have caught up. Voters change only after
//! COMPMERGE.
//!
//! *Invariant:* the driver needs no state of its own. [`MetaState::steps`] derives the next steps from the
//! meta state alone, so a new leader continues where the old one stopped.

use std::sync::Arc;

use dkc_base::ids::{NodeId, RingVersion, TabletId};
use serde::{Deserialize, Serialize};

use super::apply::{Outcome, refuse_in_state};
use super::service::state_text;
use super::{LeavingReplica, MemberChange, MergePlan, MetaCommand, MetaRefusal, MetaReply, MetaState};
use crate::ring::{
    ActionProgress, Assignment, MemberAction, Node, RingMap, ServiceState, TabletAssignment, placement_after,
};

/// A running merge. It exists from MERGE until its last move is done or it is aborted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Merge {
    /// The ring version that MERGE created. It identifies this merge uniquely.
    pub id: RingVersion,
    /// The placement after the merge. Clones of the meta state share it.
    pub target: Arc<Assignment>,
    /// One move for each tablet whose voters change, in the order of the ring map.
    pub moves: Vec<Move>,
    /// Whether COMPMERGE was given, after which the merge cannot be aborted.
    is_completing: bool,
}

/// The change of one tablet's voters in a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The tablet whose voters change.
    pub tablet: TabletId,
    /// The nodes that become voters. They are learners until after COMPMERGE.
    pub add: Vec<NodeId>,
    /// Voters that drop their replica at the end.
    pub remove: Vec<NodeId>,
    /// The move's progress, which only advances.
    pub state: MoveState,
}

/// The states of a move, in the order in which it passes through them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MoveState {
    /// The new replicas are not learners yet.
    Waiting,
    /// The new replicas are learners and are receiving a Raft snapshot or the log.
    CatchingUp,
    /// Every new replica is at most a few entries behind. The voters have not changed yet.
    CaughtUp,
    /// The tablet's Raft group has its new voters.
    Done,
}

/// A step for the merge driver. Every step is idempotent and ends by proposing a meta command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MergeStep {
    /// Add the learners to the tablet's Raft group, then propose `MoveStarted`.
    AddLearners {
        /// The tablet that moves.
        tablet: TabletId,
        /// The nodes that get a new replica ([`Move::add`]).
        learners: Vec<NodeId>,
    },
    /// Wait until the learners have caught up, then propose `CaughtUp`.
    AwaitCaughtUp {
        /// The tablet that moves.
        tablet: TabletId,
        /// The nodes that get a new replica ([`Move::add`]).
        learners: Vec<NodeId>,
    },
    /// Change the tablet's voters, then propose `MoveDone`.
    ChangeVoters {
        /// The tablet that moves.
        tablet: TabletId,
        /// The complete set of voters in the target placement.
        voters: Vec<NodeId>,
    },
    /// Propose this MERGE or COMPMERGE for automerge. Only the meta group's leader does so.
    Propose(MetaCommand),
}

impl Merge {
    /// Returns whether COMPMERGE was given, after which the merge cannot be aborted.
    pub fn is_completing(&self) -> bool {
        self.is_completing
    }

    /// Returns whether the tablet's new replicas are catching up, or are waiting to become voters after
    /// COMPMERGE. It is false while they have caught up and wait for COMPMERGE.
    pub fn is_at_work_on(&self, tablet: TabletId) -> bool {
        let at_work = if self.is_completing { MoveState::CaughtUp } else { MoveState::CatchingUp };
        self.moves.iter().any(|one| one.tablet == tablet && one.state == at_work)
    }

    /// Returns whether every move has caught up, so that COMPMERGE is allowed.
    pub fn is_caught_up(&self) -> bool {
        self.moves.iter().all(|one| one.state >= MoveState::CaughtUp)
    }

    /// Describes the merge's progress, for refusals and status output.
    pub fn describe(&self) -> String {
        let all = self.moves.len();
        let at_least = |state| self.moves.iter().filter(|one| one.state >= state).count();
        if self.is_completing {
            return format!("COMPMERGE is running ({} of {all} tablets done)", at_least(MoveState::Done));
        }
        if self.is_caught_up() {
            return format!("a merge is Done ({all} of {all} tablets have caught up)");
        }
        format!("a merge is Doing ({} of {all} tablets have caught up)", at_least(MoveState::CaughtUp))
    }

    fn move_of(&mut self, tablet: TabletId) -> Option<&mut Move> {
        self.moves.iter_mut().find(|one| one.tablet == tablet)
    }
}

impl MetaState {
    pub(super) fn start_merge(&mut self, plan: Option<&MergePlan>) -> Outcome {
        self.check_no_split("MERGE")?;
        if let Some(merge) = &self.merge {
            let next = match (merge.is_completing, merge.is_caught_up()) {
                (true, _) => "wait until COMPMERGE has ended",
                (false, true) => "COMPMERGE",
                (false, false) => "wait until all is Done, or ABORTMERGE",
            };
            return refuse_in_state("MERGE", merge.describe(), next);
        }
        self.bootstrapped_ring()?;
        if !self.needs_merge() {
            return refuse_in_state(
                "MERGE",
                "the tablets are already balanced, and no member is [Pending]".into(),
                "SERVICEIN or SERVICEOUT",
            );
        }
        self.begin_merge(plan)
    }

    /// Lists the moves towards the planned or computed placement. No merge or split may be running.
    pub(super) fn begin_merge(&mut self, plan: Option<&MergePlan>) -> Outcome {
        let ring = self.bootstrapped_ring_mut()?;
        let target = match plan {
            Some(plan) => plan.target(ring)?,
            None => placement_after(ring, &[], &[]),
        };
        ring.version.0 += 1;
        let merge = merge_towards(ring, target);
        for node in ring.nodes.iter_mut().filter(|node| node.operate == ActionProgress::Pending) {
            node.operate = ActionProgress::Doing;
        }
        self.is_automerge_held = false;
        self.has_planned_merge |= plan.is_some();
        self.merge = Some(merge);
        self.mark_done_nodes();
        Ok(MetaReply::Done)
    }

    pub(super) fn move_started(&mut self, id: RingVersion, tablet: TabletId) -> Outcome {
        let Some(merge) = self.merge_of(id) else { return no_merge("starting a move") };
        let one = merge.move_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        if one.state == MoveState::Waiting {
            one.state = MoveState::CatchingUp;
            let learners = one.add.clone();
            let ring = self.bootstrapped_ring_mut()?;
            ring.place_of_mut(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?.learners = learners;
            ring.version.0 += 1;
        }
        Ok(MetaReply::Done)
    }

    pub(super) fn caught_up(&mut self, id: RingVersion, tablet: TabletId) -> Outcome {
        let Some(merge) = self.merge_of(id) else { return no_merge("catching up") };
        let one = merge.move_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        match one.state {
            MoveState::Waiting => {
                let state = format!("the move of tablet {tablet} has not started");
                return refuse_in_state("catching up", state, "the start of the move");
            }
            MoveState::CatchingUp => one.state = MoveState::CaughtUp,
            MoveState::CaughtUp | MoveState::Done => {}
        }
        self.mark_done_nodes();
        Ok(MetaReply::Done)
    }

    pub(super) fn complete_merge(&mut self) -> Outcome {
        let Some(merge) = self.merge.as_mut() else { return self.refuse_without_merge("COMPMERGE") };
        if !merge.is_caught_up() {
            return refuse_in_state("COMPMERGE", merge.describe(), "wait until all is Done, or ABORTMERGE");
        }
        merge.is_completing = true;
        // A merge without moves ends here, because no `MoveDone` will follow. It has none if it only changes
        // preferred leaders, or adds a node that gets no replica.
        self.finish_when_all_done()
    }

    pub(super) fn move_done(&mut self, id: RingVersion, tablet: TabletId) -> Outcome {
        let Some(merge) = self.merge_of(id) else { return no_merge("ending a move") };
        if !merge.is_completing {
            return refuse_in_state("ending a move", merge.describe(), "COMPMERGE");
        }
        let one = merge.move_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        if one.state == MoveState::Done {
            return Ok(MetaReply::Done);
        }
        one.state = MoveState::Done;
        let given_up = one.remove.clone();
        let assigned = self.assigned(tablet).cloned().ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        let ring = self.bootstrapped_ring_mut()?;
        let place = ring.place_of_mut(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        (place.voters, place.preferred_leader) = (assigned.voters, assigned.preferred_leader);
        place.learners.clear();
        place.epoch += 1;
        ring.version.0 += 1;
        let since = ring.version;
        self.leaving.extend(given_up.into_iter().map(|node| LeavingReplica { tablet, node, since }));
        self.finish_when_all_done()
    }

    pub(super) fn confirm_move(&mut self, id: RingVersion, tablet: TabletId) -> Outcome {
        let Some(merge) = self.merge_of(id) else { return no_merge("moving a tablet") };
        let one = merge.move_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        match one.state {
            MoveState::Done => refuse_in_state(
                "moving a tablet",
                format!("tablet {tablet} has moved"),
                "the end of the merge",
            ),
            MoveState::Waiting => {
                let add = one.add.clone();
                match add.into_iter().find(|node| self.is_leaving(tablet, *node)) {
                    Some(node) => refuse_in_state(
                        "moving a tablet",
                        format!("node {node} has not dropped its earlier replica of tablet {tablet}"),
                        "the end of that",
                    ),
                    None => Ok(MetaReply::Done),
                }
            }
            _ => Ok(MetaReply::Done),
        }
    }

    /// Allows a node to drop a replica that is no longer needed. Until `ReplicaDropped`, no merge starts to
    /// copy that tablet to the node.
    pub(super) fn allow_replica_drop(&mut self, tablet: TabletId, node: NodeId) -> Outcome {
        let ring = self.bootstrapped_ring()?;
        let place = ring.place_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        let since = ring.version;
        let is_joining = self
            .merge
            .iter()
            .flat_map(|merge| &merge.moves)
            .any(|one| one.tablet == tablet && one.add.contains(&node) && one.state != MoveState::Done);
        let is_leaving = self.is_leaving(tablet, node);
        if place.replicas().any(|replica| replica == node) || (is_joining && !is_leaving) {
            let state = format!("node {node} holds a replica of tablet {tablet}, or is about to");
            return refuse_in_state("dropping a replica", state, "SERVICEOUT, then MERGE");
        }
        if !is_leaving {
            self.leaving.push(LeavingReplica { tablet, node, since });
        }
        Ok(MetaReply::Done)
    }

    /// Returns the tablet's target placement, or `None` if no merge is running. The target is indexed by
    /// position in the ring map, which is safe because no tablet is split during a merge.
    pub fn assigned(&self, tablet: TabletId) -> Option<&TabletAssignment> {
        let at = self.ring.as_ref()?.tablets.iter().position(|place| place.tablet == tablet)?;
        self.merge.as_ref()?.target.tablets.get(at)
    }

    fn merge_of(&mut self, id: RingVersion) -> Option<&mut Merge> {
        self.merge.as_mut().filter(|merge| merge.id == id)
    }

    /// Ends the merge if all its moves are done. Joining members stay `[SERVICE IN]`, leaving members become
    /// `[SERVICE OUT]`, and the target's preferred leaders take effect.
    fn finish_when_all_done(&mut self) -> Outcome {
        if self.merge.as_ref().is_none_or(|merge| merge.moves.iter().any(|one| one.state != MoveState::Done))
        {
            return Ok(MetaReply::Done);
        }
        let Some(merge) = self.merge.take() else { return Ok(MetaReply::Done) };
        self.end_replica_change();
        self.end_zone_change();
        let ring = self.bootstrapped_ring_mut()?;
        for (place, assigned) in ring.tablets.iter_mut().zip(&merge.target.tablets) {
            place.preferred_leader = assigned.preferred_leader;
        }
        for node in ring.nodes.iter_mut().filter(|node| node.operate == ActionProgress::Done) {
            if node.action == MemberAction::Delete {
                node.in_ring = ServiceState::ServiceOut;
            }
            (node.action, node.operate) = (MemberAction::None, ActionProgress::Nothing);
        }
        ring.version.0 += 1;
        Ok(MetaReply::Done)
    }

    /// Cancels the merge and pauses automerge. Joining members return to `[Pending]`. Leaving members return
    /// to `[n/a]` and stay in service, because they still have all their data. Without a merge, this cancels
    /// a pending SERVICEOUT. A change of zones or of the number of replicas is undone too.
    pub(super) fn abort_merge(&mut self) -> Outcome {
        if let Some(merge) = self.merge.as_ref().filter(|merge| merge.is_completing) {
            return refuse_in_state("ABORTMERGE", merge.describe(), "wait until COMPMERGE has ended");
        }
        let ring = self.bootstrapped_ring()?;
        let has_leaving_member = ring.nodes.iter().any(|node| node.action == MemberAction::Delete);
        if self.merge.is_none() && !has_leaving_member && !self.has_pending_replicas() {
            return self.refuse_without_merge("ABORTMERGE");
        }
        self.merge = None;
        self.is_automerge_held = true;
        let (replicas_before, zones_before) = (self.end_replica_change(), self.end_zone_change());
        let ring = self.bootstrapped_ring_mut()?;
        ring.replicas = replicas_before.unwrap_or(ring.replicas);
        ring.set_zones(&zones_before);
        let mut given_up = Vec::new();
        for place in &mut ring.tablets {
            given_up.extend(std::mem::take(&mut place.learners).into_iter().map(|node| (place.tablet, node)));
        }
        for node in &mut ring.nodes {
            (node.action, node.operate) = match node.action {
                MemberAction::Add => (MemberAction::Add, ActionProgress::Pending),
                MemberAction::Delete | MemberAction::None => (MemberAction::None, ActionProgress::Nothing),
            };
        }
        ring.version.0 += 1;
        let since = ring.version;
        self.leaving.extend(given_up.into_iter().map(|(tablet, node)| LeavingReplica {
            tablet,
            node,
            since,
        }));
        Ok(MetaReply::Done)
    }

    /// Marks a joining or leaving member as `Done` once all moves to or from it have caught up.
    fn mark_done_nodes(&mut self) {
        let (Some(merge), Some(ring)) = (&self.merge, &mut self.ring) else { return };
        let is_open = |node: &Node| {
            let concerns =
                |one: &&Move| one.add.contains(&node.node_id) || one.remove.contains(&node.node_id);
            merge.moves.iter().filter(concerns).any(|one| one.state < MoveState::CaughtUp)
        };
        let is_done = |node: &Node| node.operate == ActionProgress::Doing && !is_open(node);
        if ring.nodes.iter().any(is_done) {
            let ring = Arc::make_mut(ring);
            ring.nodes
                .iter_mut()
                .filter(|node| is_done(node))
                .for_each(|node| node.operate = ActionProgress::Done);
            ring.version.0 += 1;
        }
    }

    fn refuse_without_merge(&self, word: &str) -> Outcome {
        let nodes = &self.bootstrapped_ring()?.nodes;
        match nodes.iter().find(|node| node.operate == ActionProgress::Pending) {
            Some(node) => refuse_in_state(word, state_text(node), "MERGE"),
            None if self.has_pending_replicas() => refuse_in_state(
                word,
                "the number of replicas has changed, but no merge has begun".into(),
                "MERGE",
            ),
            None => refuse_in_state(word, "nothing is merging".into(), "SERVICEIN or SERVICEOUT"),
        }
    }

    /// Returns the steps that are due now. Each server's merge driver performs the steps for the Raft groups
    /// that it leads.
    ///
    /// `incoming_max` limits how many tablets catch up on one node at a time, so that Raft snapshots do not
    /// starve application requests.
    pub fn steps(&self, incoming_max: usize) -> Vec<MergeStep> {
        let Some(merge) = &self.merge else { return self.automerge_step().into_iter().collect() };
        if merge.is_completing {
            let open = merge.moves.iter().filter(|one| one.state != MoveState::Done);
            // Moves and target are both in the order of the ring map.
            let placements = self.ring().into_iter().flat_map(|ring| &ring.tablets);
            let mut target = placements.zip(&merge.target.tablets);
            let change_voters = |one: &Move| {
                let (_, assigned) = target.find(|(place, _)| place.tablet == one.tablet)?;
                Some(MergeStep::ChangeVoters { tablet: one.tablet, voters: assigned.voters.clone() })
            };
            return open.filter_map(change_voters).collect();
        }
        let catching_up = |one: &&Move| one.state == MoveState::CatchingUp;
        let mut incoming: Vec<NodeId> =
            merge.moves.iter().filter(catching_up).flat_map(|one| one.add.iter().copied()).collect();
        let mut steps = Vec::new();
        for one in &merge.moves {
            let (tablet, learners) = (one.tablet, one.add.clone());
            let has_room =
                |node: &NodeId| incoming.iter().filter(|busy| *busy == node).count() < incoming_max.max(1);
            match one.state {
                MoveState::CatchingUp => steps.push(MergeStep::AwaitCaughtUp { tablet, learners }),
                MoveState::Waiting
                    if learners.iter().all(|node| has_room(node) && !self.is_leaving(tablet, *node)) =>
                {
                    incoming.extend(&learners);
                    steps.push(MergeStep::AddLearners { tablet, learners });
                }
                _ => {}
            }
        }
        if merge.is_caught_up() {
            steps.extend(self.automerge_step());
        }
        steps
    }

    /// Returns whether the node still has to drop an earlier replica of the tablet.
    fn is_leaving(&self, tablet: TabletId, node: NodeId) -> bool {
        self.leaving.iter().any(|one| (one.tablet, one.node) == (tablet, node))
    }

    fn automerge_step(&self) -> Option<MergeStep> {
        if !self.is_automerge || self.is_merge_suspended || self.is_automerge_held {
            return None;
        }
        let change = match &self.merge {
            Some(merge) if merge.is_caught_up() && !merge.is_completing => MemberChange::CompleteMerge,
            None if self.needs_merge() && self.splits().is_empty() => MemberChange::Merge,
            _ => return None,
        };
        let operation = self.operation.as_ref().map(|operation| operation.id);
        Some(MergeStep::Propose(MetaCommand::Change { operation, change }))
    }
}

/// Creates a merge with the moves that turn the ring's placement into `target`.
fn merge_towards(ring: &RingMap, target: Assignment) -> Merge {
    let only_in = |these: &[NodeId], others: &[NodeId]| -> Vec<NodeId> {
        these.iter().copied().filter(|node| !others.contains(node)).collect()
    };
    let mut moves = Vec::new();
    for (place, assigned) in ring.tablets.iter().zip(&target.tablets) {
        let add = only_in(&assigned.voters, &place.voters);
        let remove = only_in(&place.voters, &assigned.voters);
        if add.is_empty() && remove.is_empty() {
            continue;
        }
        // A move that only removes replicas has nothing to copy.
        let state = if add.is_empty() { MoveState::CaughtUp } else { MoveState::Waiting };
        moves.push(Move { tablet: place.tablet, add, remove, state });
    }
    Merge { id: ring.version, target: target.into(), moves, is_completing: false }
}

/// Refuses a driver's late command for a merge that has ended or was aborted.
fn no_merge(word: &str) -> Outcome {
    refuse_in_state(word, "that merge is not running".into(), "MERGE")
}
