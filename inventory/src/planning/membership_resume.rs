//! Reconciles the local inventory with a membership change that another machine started or aborted.
//!
//! In that case, the inventory lacks the new members or still lists removed ones. This module recovers their
//! identities from the ring and from the directories on the hosts. Running the same command then continues
//! with these members instead of creating duplicates.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterId, ClusterName, MemberNo, NodeAddress, NodeId, NodeUuid};
use dkc_base::ordering::Gather;
use dkc_cluster::config::Role;

use super::membership_lock::MembershipChange;
use crate::deployment::divergence::has_left;
use crate::edit::{UuidSource, add_members, remove_members};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName, Server};

/// The identifiers of a member.
struct Identity {
    number: MemberNo,
    node_id: NodeId,
    uuid: NodeUuid,
    /// The servers through which the member joins, if its configuration file lists them.
    joins: Option<Vec<NodeId>>,
}

/// Returns `planned` with the identities that the ring and the hosts already have for the new members.
/// Returns `None` if nothing differs or the ring does not answer.
///
/// `planned` is the inventory with the joining members, and `before` is the inventory from which it was
/// derived. `joining` holds the addresses of the joining members.
pub fn as_begun(
    before: &Inventory,
    planned: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    joining: &[NodeAddress],
    fresh: UuidSource<'_>,
) -> Option<Inventory> {
    let ring = RingFacts::of(planned, observed, name)?;
    let is_gone =
        |server: &&Server| joining.contains(&server.address) && has_left(observed, name, Some(&ring), server);
    let gone: Vec<MemberNo> =
        planned.clusters.get(name)?.servers.iter().filter(is_gone).map(|server| server.number).collect();
    let mut after = planned.clone();
    if !gone.is_empty() {
        after = remove_members(&after, name, &gone).inventory;
        after = add_members(&after, name, joining, fresh).ok()?.inventory;
    }
    let known: BTreeSet<NodeUuid> =
        before.clusters.get(name)?.servers.iter().map(|server| server.node_uuid).gather();
    let cluster = after.clusters.get_mut(name)?;
    let id = cluster.id;
    let new: Vec<usize> = (0..cluster.servers.len())
        .filter(|index| !known.contains(&cluster.servers[*index].node_uuid))
        .collect();
    for index in new {
        let identity = identity_in_ring(&ring, &cluster.servers[index].address)
            .or_else(|| identity_on_host(&ring, observed, name, id, &cluster.servers[index]))
            .unwrap_or_else(|| unused_identity(&ring, &cluster.servers[index]));
        let is_taken = cluster.servers.iter().chain(&cluster.removed).any(|other| {
            other.node_uuid != cluster.servers[index].node_uuid
                && (other.number == identity.number || other.node_id == identity.node_id)
        });
        if is_taken {
            continue;
        }
        let server = &mut cluster.servers[index];
        (server.number, server.node_id, server.node_uuid) =
            (identity.number, identity.node_id, identity.uuid);
        server.joins = identity.joins.unwrap_or(std::mem::take(&mut server.joins));
        cluster.next_node_id = cluster.next_node_id.max(NodeId(identity.node_id.0 + 1));
    }
    after.generation = planned.generation;
    (after != *planned).then_some(after)
}

/// Returns the members that the inventory still lists although another machine has removed them or aborted
/// their join.
pub(super) fn gone_servers(
    inventory: &Inventory,
    observed: &ObservedState,
    ring: &RingFacts<'_>,
    name: &ClusterName,
) -> Vec<NodeName> {
    let servers = inventory.members_of(name);
    let gone = servers.iter().filter(|server| has_left(observed, name, Some(ring), server));
    gone.map(|server| NodeName::Server(name.clone(), server.number)).collect()
}

/// Returns the identity of the ring member that is registered at `address`.
fn identity_in_ring(ring: &RingFacts<'_>, address: &NodeAddress) -> Option<Identity> {
    let node = ring.view.ring.nodes.iter().find(|node| node.address == *address)?;
    Some(Identity { number: node.number, node_id: node.node_id, uuid: node.uuid, joins: None })
}

/// Looks on the server's host for a directory that was prepared for this cluster and address but never joined
/// the ring. Returns the identity found there.
fn identity_on_host(
    ring: &RingFacts<'_>,
    observed: &ObservedState,
    name: &ClusterName,
    id: ClusterId,
    server: &Server,
) -> Option<Identity> {
    let facts = observed.facts(&server.address.host)?;
    let is_started = ring
        .view
        .operation
        .as_ref()
        .is_some_and(|running| MembershipChange::parse(&running.what).come.contains(&server.address));
    let next = unused_identity(ring, server).node_id;
    facts.nodes.iter().find_map(|(node, view)| {
        let NodeName::Server(cluster, number) = node else { return None };
        let uuid = view.marker.filter(|uuid| !view.is_removed && !ring.view.removed.contains_key(uuid))?;
        if cluster != name || ring.view.ring.nodes.iter().any(|member| member.uuid == uuid) {
            return None;
        }
        match view.written_config() {
            Some(config) => {
                let Role::Server(role) = &config.role else { return None };
                let is_match =
                    config.cluster_id == id && role.listen == server.address && config.node_uuid == uuid;
                let joins = config.servers.iter().map(|entry| entry.node_id).collect();
                let node_id = role.node_id.max(next);
                is_match.then_some(Identity { number: *number, node_id, uuid, joins: Some(joins) })
            }
            // The operation was interrupted before it wrote the configuration. The description in the ring's
            // lock shows that the directory belongs to it.
            None if is_started && *number == server.number => {
                Some(Identity { number: *number, node_id: next, uuid, joins: None })
            }
            None => None,
        }
    })
}

/// Returns the server's identity with a number and node id that the ring has never assigned. Other members
/// may have joined since the inventory chose them.
fn unused_identity(ring: &RingFacts<'_>, server: &Server) -> Identity {
    let members = ring.view.ring.nodes.iter().map(|node| (node.number, node.node_id));
    let gone = ring.view.removed.values().map(|gone| (gone.number, gone.node_id));
    let (mut number, mut node_id) = (server.number, server.node_id);
    for (used, used_id) in members.chain(gone) {
        number = number.max(MemberNo(used.0 + 1));
        node_id = node_id.max(NodeId(used_id.0 + 1));
    }
    Identity { number, node_id, uuid: server.node_uuid, joins: None }
}
