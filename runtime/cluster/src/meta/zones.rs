//! Changes the zones of members in a running cluster.
//!
//! `SetZones` writes the zones into the ring map and starts the merge that places the replicas by them.
//! ABORTMERGE restores the previous zones. The meta group's voters follow the ring map without a merge.
//!
//! *Invariant:* outside a merge, the placement was computed from the zones in the ring map. A ring map that
//! has the wanted zones and no merge is therefore proof that the change is complete.

use dkc_base::ids::NodeId;

use super::apply::{Outcome, refuse_in_state};
use super::{MetaRefusal, MetaReply, MetaState};
use crate::ring::RingMap;

const CHANGE_NAME: &str = "changing zones";

/// Members with a zone for each. `None` means that the member has no zone.
pub type MemberZones = Vec<(NodeId, Option<String>)>;

impl RingMap {
    /// Returns whether each of these members has the given zone.
    pub fn has_zones(&self, zones: &[(NodeId, Option<String>)]) -> bool {
        zones.iter().all(|(id, zone)| self.node(*id).is_some_and(|node| node.zone == *zone))
    }

    /// Gives these members their zones, and moves no replica. Unknown members are skipped.
    pub fn set_zones(&mut self, zones: &[(NodeId, Option<String>)]) {
        for node in &mut self.nodes {
            if let Some((_, zone)) = zones.iter().find(|(id, _)| *id == node.node_id) {
                node.zone.clone_from(zone);
            }
        }
    }
}

impl MetaState {
    /// Raises the state's format version, because earlier formats do not allow a log with `SetZones`, even if
    /// the command was refused. Decoding that version sets the flags of the earlier versions, so they are set
    /// here too, to keep all replicas equal.
    pub(super) fn note_zone_command(&mut self) {
        (self.has_planned_merge, self.has_reusable_tokens) = (true, true);
        self.zones_before.get_or_insert_default();
    }

    pub(super) fn set_zones(&mut self, zones: &[(NodeId, Option<String>)]) -> Outcome {
        let ring = self.bootstrapped_ring()?;
        let mut before = MemberZones::new();
        for (id, zone) in zones {
            let node = ring.node(*id).ok_or(MetaRefusal::NoSuchNode(*id))?;
            if node.zone != *zone {
                before.push((*id, node.zone.clone()));
            }
        }
        if before.is_empty() {
            return Ok(MetaReply::Done);
        }
        self.check_no_merge(CHANGE_NAME)?;
        self.check_no_split(CHANGE_NAME)?;
        if self.needs_merge() {
            let state = "another change is waiting for its merge".into();
            return refuse_in_state(CHANGE_NAME, state, "MERGE");
        }
        self.bootstrapped_ring_mut()?.set_zones(zones);
        self.zones_before = Some(before);
        self.begin_merge(None)
    }

    /// Ends the running change of zones, and returns the previous zones. The list is empty if there is none.
    pub(super) fn end_zone_change(&mut self) -> MemberZones {
        self.zones_before.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
