//! Handles the registration, SERVICEIN, SERVICEOUT, change of address and removal of members.
//!
//! These commands only change a member's entry in the ring map. Data moves with MERGE (see `merge.rs`).

use dkc_base::ids::{MemberNo, NodeAddress, NodeId, NodeUuid};
use dkc_base::mutant::Mutant;

use super::apply::{Outcome, refuse_in_state};
use super::{MetaRefusal, MetaReply, MetaState, RemovedNode};
use crate::ring::{ActionProgress, MemberAction, Node, SERVERS_MAX, ServiceState};

impl MetaState {
    pub(super) fn register_node(
        &mut self,
        node_id: NodeId,
        uuid: NodeUuid,
        number: MemberNo,
        address: &NodeAddress,
        zone: Option<&str>,
    ) -> Outcome {
        if let Some(gone) = self.removed.get(&uuid) {
            return Err(MetaRefusal::RemovedForEver { uuid, number: gone.number });
        }
        let next_node_id = self.next_node_id;
        let ring = self.bootstrapped_ring_mut()?;
        if let Some(node) = ring.nodes.iter().find(|node| node.uuid == uuid) {
            return if (node.node_id, node.number) == (node_id, number) && node.address == *address {
                Ok(MetaReply::Registered { node_id: node.node_id })
            } else {
                Err(MetaRefusal::Taken { what: format!("UUID {uuid}"), number: node.number })
            };
        }
        if let Some(node) = ring.nodes.iter().find(|node| node.number == number || node.address == *address) {
            let what =
                if node.number == number { format!("No.{number}") } else { format!("address {address}") };
            return Err(MetaRefusal::Taken { what, number: node.number });
        }
        if node_id < next_node_id && !Mutant::NodeIdReused.is_active() {
            return Err(MetaRefusal::NodeIdUsed { node_id, next: next_node_id });
        }
        if ring.nodes.len() >= SERVERS_MAX {
            return refuse_in_state(
                "registering a node",
                format!("the ring has {SERVERS_MAX} members, which is the limit"),
                "removing a node",
            );
        }
        ring.nodes.push(Node {
            node_id,
            uuid,
            number,
            address: address.clone(),
            zone: zone.map(str::to_owned),
            in_ring: ServiceState::ServiceOut,
            action: MemberAction::None,
            operate: ActionProgress::Nothing,
        });
        ring.version.0 += 1;
        self.next_node_id = NodeId(node_id.0 + 1);
        Ok(MetaReply::Registered { node_id })
    }

    pub(super) fn set_address(&mut self, node_id: NodeId, address: &NodeAddress) -> Outcome {
        let ring = self.bootstrapped_ring_mut()?;
        let node = ring
            .nodes
            .iter_mut()
            .find(|node| node.node_id == node_id)
            .ok_or(MetaRefusal::NoSuchNode(node_id))?;
        if node.address != *address {
            node.address = address.clone();
            ring.version.0 += 1;
        }
        Ok(MetaReply::Done)
    }

    pub(super) fn service_in(&mut self, node_id: NodeId) -> Outcome {
        let node = self.known_node(node_id)?;
        match (node.in_ring, node.action) {
            (ServiceState::ServiceIn, MemberAction::None | MemberAction::Add) => return Ok(MetaReply::Done),
            _ => self.check_no_merge("SERVICEIN")?,
        }
        match node.in_ring {
            ServiceState::ServiceOut => {
                self.set_state(node_id, ServiceState::ServiceIn, MemberAction::Add, ActionProgress::Pending)
            }
            // This cancels a pending SERVICEOUT. No data has moved, so the member just stays.
            ServiceState::ServiceIn => {
                self.set_state(node_id, ServiceState::ServiceIn, MemberAction::None, ActionProgress::Nothing)
            }
        }
    }

    pub(super) fn service_out(&mut self, node_id: NodeId) -> Outcome {
        let node = self.known_node(node_id)?;
        match (node.in_ring, node.action) {
            (ServiceState::ServiceOut, _) | (_, MemberAction::Delete) => return Ok(MetaReply::Done),
            _ => self.check_no_merge("SERVICEOUT")?,
        }
        let remains = |other: &&Node| other.node_id != node_id && other.stays();
        if self.bootstrapped_ring()?.nodes.iter().filter(remains).count() == 0 {
            return refuse_in_state(
                "SERVICEOUT",
                format!("{} and the last member in service", state_text(&node)),
                "SERVICEIN of another member",
            );
        }
        // This cancels a pending SERVICEIN. The member has no data yet, so no merge is needed.
        if node.action == MemberAction::Add {
            return self.set_state(
                node_id,
                ServiceState::ServiceOut,
                MemberAction::None,
                ActionProgress::Nothing,
            );
        }
        self.set_state(node_id, ServiceState::ServiceIn, MemberAction::Delete, ActionProgress::Pending)
    }

    pub(super) fn remove_node(&mut self, node_id: NodeId) -> Outcome {
        if self.removed.values().any(|gone| gone.node_id == node_id) {
            return Ok(MetaReply::Done);
        }
        let node = self.known_node(node_id)?;
        let holds_data =
            |place: &crate::ring::TabletPlace| place.replicas().any(|replica| replica == node_id);
        if node.in_ring != ServiceState::ServiceOut
            || self.bootstrapped_ring()?.tablets.iter().any(holds_data)
        {
            return refuse_in_state("removing a node", state_text(&node), serviceout_advice(&node));
        }
        let gone = RemovedNode { node_id, number: node.number, address: node.address };
        self.removed.insert(node.uuid, gone);
        self.maintenance.iter_mut().for_each(|nodes| _ = nodes.remove(&node.uuid));
        self.leaving.retain(|one| one.node != node_id);
        let ring = self.bootstrapped_ring_mut()?;
        ring.nodes.retain(|other| other.node_id != node_id);
        ring.version.0 += 1;
        Ok(MetaReply::Done)
    }

    fn known_node(&self, node_id: NodeId) -> Result<Node, MetaRefusal> {
        self.bootstrapped_ring()?.node(node_id).cloned().ok_or(MetaRefusal::NoSuchNode(node_id))
    }

    /// Returns a refusal while a merge is running, as CHMPX does. `word` names the refused command in the
    /// message.
    pub(super) fn check_no_merge(&self, word: &str) -> Result<(), MetaRefusal> {
        let Some(merge) = &self.merge else { return Ok(()) };
        let next = if merge.is_completing() {
            "wait until COMPMERGE has ended"
        } else if merge.is_caught_up() {
            "COMPMERGE, or ABORTMERGE"
        } else {
            "wait until all is Done, or ABORTMERGE"
        };
        refuse_in_state(word, merge.describe(), next)
    }

    fn set_state(
        &mut self,
        node_id: NodeId,
        in_ring: ServiceState,
        action: MemberAction,
        operate: ActionProgress,
    ) -> Outcome {
        self.is_automerge_held = false;
        let ring = self.bootstrapped_ring_mut()?;
        for node in ring.nodes.iter_mut().filter(|node| node.node_id == node_id) {
            (node.in_ring, node.action, node.operate) = (in_ring, action, operate);
        }
        ring.version.0 += 1;
        Ok(MetaReply::Done)
    }
}

/// Formats a member's state for a refusal, such as `No.4 is [SERVICE IN] [ADD] [Pending]`.
pub(super) fn state_text(node: &Node) -> String {
    format!("No.{} is {} {} {}", node.number, node.in_ring, node.action, node.operate)
}

fn serviceout_advice(node: &Node) -> &'static str {
    match (node.action, node.operate) {
        (MemberAction::None, _) => "SERVICEOUT, then MERGE and COMPMERGE",
        (MemberAction::Add, ActionProgress::Pending) => "SERVICEOUT",
        (MemberAction::Add, _) => "ABORTMERGE, then SERVICEOUT",
        (MemberAction::Delete, ActionProgress::Pending) => "MERGE, then COMPMERGE",
        (MemberAction::Delete, _) => "COMPMERGE",
    }
}
