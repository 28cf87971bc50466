//! Changes the number of replicas per tablet in a running cluster.
//!
//! `SetReplicas` only records the new number in the ring map. The next merge then adds or removes replicas,
//! with the same steps and guarantees as a merge after SERVICEIN. ABORTMERGE restores the previous number.

use serde::{Deserialize, Serialize};

use super::apply::{Outcome, refuse_in_state};
use super::{MetaReply, MetaState};
use crate::ring::{ActionProgress, REPLICAS_MAX, RingMap};

const CHANGE_NAME: &str = "changing the number of replicas";

/// The progress of the latest change of the number of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReplicaChange {
    /// The change needs a merge that has not finished yet.
    Pending {
        /// The number that ABORTMERGE restores.
        before: u32,
    },
    /// The change has finished or was aborted.
    Settled,
}

impl ReplicaChange {
    /// Infers a pending change from a ring map alone, for the shell's predictions.
    pub(super) fn pending_in(ring: &RingMap) -> Option<ReplicaChange> {
        let before = ring.tablets.iter().map(|place| place.voters.len() as u32).max()?;
        (!ring.has_pending_member() && ring.needs_other_replicas())
            .then_some(ReplicaChange::Pending { before })
    }
}

impl RingMap {
    /// Returns whether a tablet has more or fewer voters than `replicas` asks for and the members allow.
    pub fn needs_other_replicas(&self) -> bool {
        let wanted = self.nodes.iter().filter(|node| node.stays()).count().min(self.replicas as usize);
        self.tablets.iter().any(|place| place.voters.len() != wanted)
    }

    fn has_pending_member(&self) -> bool {
        self.nodes.iter().any(|node| node.operate == ActionProgress::Pending)
    }
}

impl MetaState {
    /// Raises the state's format version, because earlier formats do not allow a log with `SetReplicas`, even
    /// if the command was refused. Decoding that version also sets `has_planned_merge`, so it is set here
    /// too, to keep all replicas equal.
    pub(super) fn note_replica_command(&mut self) {
        self.has_planned_merge = true;
        self.replica_change.get_or_insert(ReplicaChange::Settled);
    }

    pub(super) fn set_replicas(&mut self, replicas: u32) -> Outcome {
        let ring = self.bootstrapped_ring()?;
        if replicas == ring.replicas {
            return Ok(MetaReply::Done);
        }
        let refuse = |state: String, next: &str| refuse_in_state(CHANGE_NAME, state, next);
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return refuse(format!("{replicas} is not from 1 to {REPLICAS_MAX}"), "another number");
        }
        self.check_no_merge(CHANGE_NAME)?;
        if ring.has_pending_member() {
            return refuse("a member is [Pending]".into(), "MERGE");
        }
        let before = match self.replica_change {
            Some(ReplicaChange::Pending { before }) => before,
            Some(ReplicaChange::Settled) | None => ring.replicas,
        };
        let ring = self.bootstrapped_ring_mut()?;
        ring.replicas = replicas;
        ring.version.0 += 1;
        let needs_merge = ring.needs_other_replicas();
        self.replica_change =
            Some(if needs_merge { ReplicaChange::Pending { before } } else { ReplicaChange::Settled });
        self.is_automerge_held = false;
        Ok(MetaReply::Done)
    }

    /// Returns whether the number of replicas was changed, and no merge has carried that out yet.
    pub fn has_pending_replicas(&self) -> bool {
        matches!(self.replica_change, Some(ReplicaChange::Pending { .. }))
    }

    /// Returns whether MERGE has something to do.
    pub(super) fn needs_merge(&self) -> bool {
        self.has_pending_replicas() || self.ring().is_some_and(RingMap::has_pending_member)
    }

    /// Ends a pending change, and returns the previous number of replicas.
    pub(super) fn end_replica_change(&mut self) -> Option<u32> {
        let ReplicaChange::Pending { before } = self.replica_change? else { return None };
        self.replica_change = Some(ReplicaChange::Settled);
        Some(before)
    }
}
