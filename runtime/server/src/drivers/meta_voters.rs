//! Maintains the members of the meta group. Its leader adds every server of the ring map as a learner,
//! chooses the voters among the servers that are in service, and removes the servers that have left the ring
//! map.

use std::collections::BTreeSet;

use dkc_base::ids::NodeId;
use dkc_base::ordering::Gather;
use dkc_cluster::meta::MetaState;
use dkc_cluster::ring::{MemberAction, Node, RingMap, ServiceState, spread_voters_of_meta};
use dkc_platform::worker;
use dkc_raft::GroupError;

use crate::state::leadership::Leadership;
use crate::state::meta_group::MetaGroup;

/// A learner of the meta group can become a voter only while its log lags the leader's by at most this many
/// entries.
const LAG_MAX_ENTRIES: u64 = 64;

/// Makes at most one membership change, if this server leads the meta group. Later calls retry a failed
/// change.
pub(crate) async fn keep_meta_members(meta: &MetaGroup, leadership: &Leadership, state: &MetaState) {
    let Some(ring) = state.ring() else { return };
    if !meta.group().is_leader() {
        return;
    }
    // If this leader has been demoted from voter to learner, transfer the leadership explicitly, because
    // openraft would let it lead forever.
    if !meta.group().voters().contains(&meta.node()) {
        if let Some(to) = leadership.successor(meta.group()) {
            meta.group().transfer_leader(to).await;
        }
        return;
    }
    if let Err(error) = try_keep_meta_members(meta, leadership, ring).await {
        worker::failed!(debug, %error, "meta group membership not changed; will retry");
    }
}

async fn try_keep_meta_members(
    meta: &MetaGroup,
    leadership: &Leadership,
    ring: &RingMap,
) -> Result<(), GroupError> {
    let group = meta.group();
    let members = group.membership();
    let is_registered = |node: &NodeId| ring.node(*node).is_some();
    let new: Vec<NodeId> =
        ring.nodes.iter().map(|node| node.node_id).filter(|node| !members.nodes.contains(node)).collect();
    if !new.is_empty() {
        group.add_learners(&new, &members).await?;
        tracing::info!(nodes = ?new, "meta group learners added");
        return Ok(());
    }
    let caught_up = group.caught_up(LAG_MAX_ENTRIES);
    let is_ready =
        |node: &NodeId| *node == meta.node() || (caught_up.contains(node) && leadership.is_up(*node));
    let ready = members.nodes.iter().copied().filter(is_ready).gather();
    if let Some(wanted) = wanted_voters(ring, ring.replicas, &members.voters, &ready)
        && (members.is_joint || members.voters != wanted.iter().copied().gather())
    {
        group.change_voters(&wanted, &members).await?;
        tracing::info!(voters = ?wanted, "meta group voters changed");
        return Ok(());
    }
    let gone: Vec<NodeId> =
        members.nodes.difference(&members.voters).copied().filter(|node| !is_registered(node)).collect();
    if !gone.is_empty() {
        group.remove_learners(&gone, &members).await?;
        tracing::info!(nodes = ?gone, "meta group learners removed");
    }
    Ok(())
}

/// Returns the voters that the group should have now, or `None` if a change must wait for a server. A server
/// becomes a voter only if it is `ready`, which means that it is up and has caught up.
fn wanted_voters(
    ring: &RingMap,
    replicas: u32,
    present: &BTreeSet<NodeId>,
    ready: &BTreeSet<NodeId>,
) -> Option<Vec<NodeId>> {
    let eligible: Vec<&Node> = ring.nodes.iter().filter(|node| may_vote(node)).collect();
    let is_available = |node: &&Node| present.contains(&node.node_id) || ready.contains(&node.node_id);
    let available: Vec<&Node> = eligible.iter().copied().filter(is_available).collect();
    let wanted = spread_voters_of_meta(&available, replicas, present, ready);
    // The group does not shrink only because the successor of a voter is not ready yet.
    let ideal = spread_voters_of_meta(&eligible, replicas, present, ready).len();
    let has_quorum = wanted.iter().filter(|node| ready.contains(node)).count() > wanted.len() / 2;
    (has_quorum && wanted.len() >= ideal.min(present.len())).then_some(wanted)
}

/// Returns whether the server may be a voter of the meta group. A server that is still joining may not. A
/// server that is leaving may, until it is out of service.
fn may_vote(node: &Node) -> bool {
    node.in_ring == ServiceState::ServiceIn && node.action != MemberAction::Add
}
