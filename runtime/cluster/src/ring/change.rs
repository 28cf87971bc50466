//! Computes the members and the placement that result from a membership change. The meta group and the
//! shell's planner both use this code, so the shell's preview matches the real merge.

use dkc_base::ids::NodeId;

use super::{Assignment, MemberAction, Node, PlaceNode, RingMap, ServiceState, place};

/// The minimum number of tablets, which is enough for up to this many servers. More tablets would only add
/// Raft rounds.
const FEW_SERVERS: usize = 3;
/// Tablets per server in larger clusters. With two, leaders stay balanced when one server leaves.
const TABLETS_PER_SERVER: usize = 2;

/// Returns the minimum number of tablets that a cluster with this many servers should have.
///
/// With fewer tablets than servers, some servers would lead none. The number is kept low because each tablet
/// is a Raft group with its own replication rounds.
pub const fn tablets_wanted(servers: usize) -> usize {
    if servers <= FEW_SERVERS { FEW_SERVERS } else { servers * TABLETS_PER_SERVER }
}

impl Node {
    /// Returns whether the member is in service and not leaving, so that the next merge places replicas on
    /// it.
    pub fn stays(&self) -> bool {
        self.in_ring == ServiceState::ServiceIn && self.action != MemberAction::Delete
    }
}

/// Returns the members that hold replicas after `joining` have joined and `leave` have left. A node in both
/// lists leaves.
pub fn members_after(ring: &RingMap, joining: &[PlaceNode], leave: &[NodeId]) -> Vec<PlaceNode> {
    let is_new = |id: NodeId| joining.iter().any(|node| node.node_id == id);
    let present = ring.nodes.iter().filter(|node| node.stays() && !is_new(node.node_id)).map(PlaceNode::from);
    present.chain(joining.iter().cloned()).filter(|node| !leave.contains(&node.node_id)).collect()
}

/// Returns the placement after `joining` have joined and `leave` have left. It stays as close to the current
/// placement as balance allows.
pub fn placement_after(ring: &RingMap, joining: &[PlaceNode], leave: &[NodeId]) -> Assignment {
    let previous = Assignment::from(ring);
    let members = members_after(ring, joining, leave);
    place(&members, ring.tablets.len() as u16, ring.replicas, Some(&previous))
}
