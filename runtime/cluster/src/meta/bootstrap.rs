//! Bootstraps a cluster, which the code calls founding it. It creates the first ring map and records which
//! tablets have been initialised.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkc_base::ids::{ClusterId, NodeId, RingVersion, TabletId};
use dkc_base::ordering::{Gather, Order};

use super::apply::Outcome;
use super::{InitialMember, MetaRefusal, MetaReply, MetaState};
use crate::ring::{
    ActionProgress, MemberAction, Node, PlaceNode, REPLICAS_MAX, RingMap, SERVERS_MAX, SLOTS, ServiceState,
    TabletAssignment, TabletPlace, place, tablet_range,
};

/// The epoch of a tablet at bootstrap.
const FIRST_EPOCH: u32 = 1;

impl MetaState {
    pub(super) fn bootstrap(
        &mut self,
        cluster: ClusterId,
        initial_members: &[InitialMember],
        tablets: u16,
        replicas: u32,
    ) -> Outcome {
        let nodes = first_nodes(initial_members, tablets, replicas)?;
        if let Some(ring) = &self.ring {
            // The cluster is already bootstrapped. Accept a retry with the same settings that names no new
            // node. The lists need not be equal, because members may have joined or left since.
            let is_known = |node: &Node| {
                node.node_id < self.next_node_id
                    && ring.node(node.node_id).is_none_or(|n| n.uuid == node.uuid)
            };
            let is_same = (ring.cluster, self.founding_tablets()) == (cluster, tablets)
                && (ring.replicas == replicas || self.replica_change.is_some());
            return if is_same && nodes.iter().all(is_known) {
                Ok(MetaReply::Done)
            } else {
                Err(MetaRefusal::FoundedOtherwise { cluster: ring.cluster })
            };
        }
        let highest = nodes.iter().map(|node| node.node_id.0).max().unwrap_or(0);
        self.next_node_id = NodeId(self.next_node_id.0.max(highest + 1));
        self.ring = Some(first_ring(cluster, nodes, tablets, replicas).into());
        Ok(MetaReply::Done)
    }

    pub(super) fn tablet_bootstrapped(&mut self, tablet: TabletId) -> Outcome {
        self.bootstrapped_ring()?.place_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        Arc::make_mut(&mut self.founded_tablets).insert(tablet);
        Ok(MetaReply::Done)
    }
}

/// Validates the bootstrap settings, and returns the members of the first ring map sorted by id.
pub fn first_nodes(
    initial_members: &[InitialMember],
    tablets: u16,
    replicas: u32,
) -> Result<Vec<Node>, MetaRefusal> {
    check_initial_members(initial_members, tablets, replicas)
        .map_err(|why| MetaRefusal::BadFounding { why })?;
    let mut nodes: Vec<Node> = initial_members.iter().map(first_node).collect();
    nodes.order_by_key(|node| node.node_id);
    Ok(nodes)
}

fn first_ring(cluster: ClusterId, nodes: Vec<Node>, tablets: u16, replicas: u32) -> RingMap {
    let place_nodes: Vec<PlaceNode> = nodes.iter().map(PlaceNode::from).collect();
    let assignment = place(&place_nodes, tablets, replicas, None);
    let first_place = |(tablet, assigned): (u16, TabletAssignment)| {
        let (first_slot, last_slot) = tablet_range(TabletId(tablet), tablets);
        TabletPlace {
            tablet: TabletId(tablet),
            first_slot,
            last_slot,
            epoch: FIRST_EPOCH,
            voters: assigned.voters,
            learners: Vec::new(),
            preferred_leader: assigned.preferred_leader,
        }
    };
    let tablets = (0..tablets).zip(assignment.tablets).map(first_place).collect();
    RingMap { cluster, version: RingVersion(1), replicas, nodes, tablets }
}

fn first_node(initial_member: &InitialMember) -> Node {
    Node {
        node_id: initial_member.node_id,
        uuid: initial_member.uuid,
        number: initial_member.number,
        address: initial_member.address.clone(),
        zone: initial_member.zone.clone(),
        in_ring: ServiceState::ServiceIn,
        action: MemberAction::None,
        operate: ActionProgress::Nothing,
    }
}

fn check_initial_members(
    initial_members: &[InitialMember],
    tablets: u16,
    replicas: u32,
) -> Result<(), String> {
    if initial_members.is_empty() {
        return Err("it has no members".into());
    }
    if initial_members.len() > SERVERS_MAX {
        return Err(format!("{} members: {SERVERS_MAX} are possible", initial_members.len()));
    }
    if tablets == 0 || u32::from(tablets) > SLOTS {
        return Err(format!("{tablets} tablets: 1 to {SLOTS} are possible"));
    }
    if replicas == 0 || replicas > REPLICAS_MAX {
        return Err(format!("{replicas} replicas: 1 to {REPLICAS_MAX} are possible"));
    }
    if initial_members.iter().any(|initial_member| initial_member.node_id.0 == 0) {
        return Err("node id 0 means 'no node'".into());
    }
    let is_unique = |count: usize| count == initial_members.len();
    let ids: BTreeSet<_> = initial_members.iter().map(|initial_member| initial_member.node_id).gather();
    let uuids: BTreeSet<_> = initial_members.iter().map(|initial_member| initial_member.uuid).gather();
    let numbers: BTreeSet<_> = initial_members.iter().map(|initial_member| initial_member.number).gather();
    let addresses: BTreeSet<_> =
        initial_members.iter().map(|initial_member| &initial_member.address).gather();
    for (noun, count) in [
        ("node id", ids.len()),
        ("UUID", uuids.len()),
        ("number", numbers.len()),
        ("address", addresses.len()),
    ] {
        if !is_unique(count) {
            return Err(format!("two members have the same {noun}"));
        }
    }
    Ok(())
}
