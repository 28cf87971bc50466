//! Dispatches meta commands to their handlers, and implements the membership lock.

use std::sync::Arc;

use super::{
    LeavingReplica, MemberChange, MembershipOperation, MetaCommand, MetaRefusal, MetaReply, MetaState,
    OperationId,
};
use crate::ring::RingMap;

pub(super) type Outcome = Result<MetaReply, MetaRefusal>;

impl MetaState {
    /// Applies one command from the meta group's log and returns its reply.
    pub fn apply(&mut self, command: &MetaCommand) -> MetaReply {
        let before = self.monotonic_values();
        let reply = self.try_apply(command).unwrap_or_else(MetaReply::Refused);
        let after = self.monotonic_values();
        debug_assert!(
            before.0 <= after.0 && before.1 <= after.1 && before.2 <= after.2,
            "{command:?} took ring version, next id and removed nodes from {before:?} to {after:?}"
        );
        // Skip the debug check of the ring map after commands that are frequent (one per tablet or move) and
        // never change the map.
        if !matches!(
            command,
            MetaCommand::TabletFounded { .. }
                | MetaCommand::ConfirmMove { .. }
                | MetaCommand::LeaveReplica { .. }
                | MetaCommand::ReplicaDropped { .. }
        ) {
            debug_assert_eq!(self.ring().and_then(RingMap::flaw), None, "after {command:?}");
        }
        reply
    }

    /// Returns the values that must never decrease: the ring version, the next node id and the number of
    /// removed members.
    fn monotonic_values(&self) -> (u64, u64, usize) {
        (self.ring().map_or(0, |ring| ring.version.0), self.next_node_id.0, self.removed.len())
    }

    fn try_apply(&mut self, command: &MetaCommand) -> Outcome {
        match command {
            MetaCommand::Found { cluster, nodes, tablets, replicas } => {
                self.bootstrap(*cluster, nodes, *tablets, *replicas)
            }
            MetaCommand::TabletFounded { tablet } => self.tablet_bootstrapped(*tablet),
            MetaCommand::BeginOperation { id, holder, what } => self.begin_operation(*id, holder, what),
            MetaCommand::EndOperation { id } => self.end_operation(*id),
            MetaCommand::Change { operation, change } => {
                match change {
                    MemberChange::SetReplicas { .. } => self.note_replica_command(),
                    MemberChange::SetZones { .. } => self.note_zone_command(),
                    // A host must be able to return while an operation holds the lock.
                    MemberChange::SetMaintenance { .. } => return self.change(change),
                    _ => {}
                }
                self.check_operation(*operation)?;
                self.change(change)
            }
            MetaCommand::PlannedMerge { operation, plan } => {
                self.check_operation(*operation)?;
                self.start_merge(Some(plan))
            }
            MetaCommand::MoveStarted { merge, tablet } => self.move_started(*merge, *tablet),
            MetaCommand::CaughtUp { merge, tablet } => self.caught_up(*merge, *tablet),
            MetaCommand::MoveDone { merge, tablet } => self.move_done(*merge, *tablet),
            MetaCommand::ConfirmMove { merge, tablet } => self.confirm_move(*merge, *tablet),
            MetaCommand::LeaveReplica { tablet, node } => self.allow_replica_drop(*tablet, *node),
            MetaCommand::ReplicaDropped { tablet, node, since } => {
                let leaving = LeavingReplica { tablet: *tablet, node: *node, since: *since };
                self.leaving.retain(|one| *one != leaving);
                Ok(MetaReply::Done)
            }
            MetaCommand::Moved { node, address } => self.set_address(*node, address),
            MetaCommand::TabletSplit { child } => self.tablet_split(*child),
            MetaCommand::RevokeSlave { uuid, id, by } => self.revoke_slave(*uuid, *id, by),
            MetaCommand::IssueToken { token, now_ms } => self.issue_token(token, *now_ms, false),
            MetaCommand::IssueReusableToken { token, now_ms } => {
                // This log entry needs a newer format, even if it is refused. Decoding the raised version
                // sets both flags, so both are set here too, to keep all replicas equal.
                (self.has_reusable_tokens, self.has_planned_merge) = (true, true);
                self.issue_token(token, *now_ms, true)
            }
            MetaCommand::RevokeToken { id, by } => self.revoke_token(*id, by),
            MetaCommand::ExpireTokens { now_ms } => self.expire_tokens(*now_ms),
            MetaCommand::RedeemToken { id, hash, slave, now_ms } => {
                self.redeem_token(*id, hash, *slave, *now_ms, false)
            }
            MetaCommand::RedeemTokenToPage { id, hash, slave, now_ms } => {
                self.redeem_token(*id, hash, *slave, *now_ms, true)
            }
            MetaCommand::SetAutomerge { is_on } => {
                self.is_automerge = *is_on;
                Ok(MetaReply::Done)
            }
        }
    }

    fn change(&mut self, change: &MemberChange) -> Outcome {
        match change {
            MemberChange::RegisterNode { node_id, uuid, number, address, zone } => {
                self.register_node(*node_id, *uuid, *number, address, zone.as_deref())
            }
            MemberChange::ServiceIn { node } => self.service_in(*node),
            MemberChange::ServiceOut { node } => self.service_out(*node),
            MemberChange::Merge => self.start_merge(None),
            MemberChange::CompleteMerge => self.complete_merge(),
            MemberChange::AbortMerge => self.abort_merge(),
            MemberChange::SuspendMerge => {
                self.is_merge_suspended = true;
                Ok(MetaReply::Done)
            }
            MemberChange::NoSuspendMerge => {
                self.is_merge_suspended = false;
                self.is_automerge_held = false;
                Ok(MetaReply::Done)
            }
            MemberChange::RemoveNode { node } => self.remove_node(*node),
            MemberChange::SplitTablet { tablet, child } => self.split_tablet(*tablet, *child),
            MemberChange::SetReplicas { replicas } => self.set_replicas(*replicas),
            MemberChange::SetZones { zones } => self.set_zones(zones),
            MemberChange::SetMaintenance { nodes, is_on } => self.set_maintenance(nodes, *is_on),
        }
    }

    fn begin_operation(&mut self, id: OperationId, holder: &str, text: &str) -> Outcome {
        self.bootstrapped_ring()?;
        match &self.operation {
            Some(running) if running.id != id => Err(lock_held_refusal(running)),
            Some(_) => Ok(MetaReply::Done),
            None => {
                self.operation =
                    Some(MembershipOperation { id, holder: holder.to_owned(), what: text.to_owned() });
                Ok(MetaReply::Done)
            }
        }
    }

    fn end_operation(&mut self, id: OperationId) -> Outcome {
        if self.operation.as_ref().is_some_and(|running| running.id == id) {
            self.operation = None;
        }
        Ok(MetaReply::Done)
    }

    /// Refuses a change unless it names the operation that holds the lock, or names none while the lock is
    /// free.
    fn check_operation(&self, requested: Option<OperationId>) -> Result<(), MetaRefusal> {
        match (&self.operation, requested) {
            (None, None) => Ok(()),
            (Some(running), Some(id)) if running.id == id => Ok(()),
            (Some(running), _) => Err(lock_held_refusal(running)),
            (None, Some(id)) => Err(MetaRefusal::NoSuchOperation(id)),
        }
    }

    pub(super) fn bootstrapped_ring(&self) -> Result<&RingMap, MetaRefusal> {
        self.ring().ok_or(MetaRefusal::NotFounded)
    }

    pub(super) fn bootstrapped_ring_mut(&mut self) -> Result<&mut RingMap, MetaRefusal> {
        self.ring.as_mut().map(Arc::make_mut).ok_or(MetaRefusal::NotFounded)
    }
}

fn lock_held_refusal(running: &MembershipOperation) -> MetaRefusal {
    MetaRefusal::Held { id: running.id, holder: running.holder.clone(), what: running.what.clone() }
}

/// Refuses the change `word`, which is not possible in `state`. `next` says what the operator can do.
pub(super) fn refuse_in_state<T>(word: &str, state: String, next: &str) -> Result<T, MetaRefusal> {
    Err(MetaRefusal::Illegal { word: word.into(), state, next: next.into() })
}
