//! Carries a placement that the meta group's leader has computed, so that the other servers of a large ring
//! need not compute it.
//!
//! *Invariant:* a plan is accepted only for the ring version from which it was computed.

use std::collections::BTreeSet;

use dkc_base::ids::{NodeId, RingVersion};
use dkc_base::ordering::Gather;
use serde::{Deserialize, Serialize};

use super::MetaRefusal;
use crate::ring::{Assignment, REPLICAS_MAX, RingMap, TabletAssignment, placement_after};

/// The target placement of a merge, expressed as changes to a ring map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergePlan {
    /// The version of the ring map from which the plan was computed.
    pub ring_version: RingVersion,
    /// The tablets that get other voters or another preferred leader, each with its position in the map.
    pub changes: Vec<(u16, TabletAssignment)>,
}

impl MergePlan {
    /// Computes the placement for all members that are in service and not leaving.
    pub fn of(ring: &RingMap) -> MergePlan {
        let (now, target) = (Assignment::from(ring), placement_after(ring, &[], &[]));
        let changes = (0..).zip(target.tablets).filter(|(at, new)| now.tablets[usize::from(*at)] != *new);
        MergePlan { ring_version: ring.version, changes: changes.collect() }
    }

    /// Returns the complete target placement. Refuses a plan that is outdated or invalid for `ring`.
    pub(super) fn target(&self, ring: &RingMap) -> Result<Assignment, MetaRefusal> {
        if ring.version != self.ring_version {
            return Err(MetaRefusal::PlanOutdated);
        }
        let mut target = Assignment::from(ring);
        for (at, assigned) in &self.changes {
            target.tablets.get_mut(usize::from(*at)).ok_or(MetaRefusal::BadPlan)?.clone_from(assigned);
        }
        let remaining: BTreeSet<NodeId> =
            ring.nodes.iter().filter(|node| node.stays()).map(|node| node.node_id).gather();
        let is_valid = |TabletAssignment { voters, preferred_leader }: &TabletAssignment| {
            voters.len() <= REPLICAS_MAX as usize
                && voters.is_sorted_by(|one, next| one < next)
                && voters.contains(preferred_leader)
                && voters.iter().all(|voter| remaining.contains(voter))
        };
        if target.tablets.iter().all(is_valid) { Ok(target) } else { Err(MetaRefusal::BadPlan) }
    }
}
