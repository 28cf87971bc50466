//! Prepares `rescue`, which replaces a server that has unusable data with an empty new member on the same
//! host.
//!
//! This module checks that a rescue is appropriate and chooses the new member's address. The plan itself is
//! the same as for `replace`.
//!
//! *Invariant:* a member that has lost acknowledged writes is never refilled under its old identity, because
//! it could vote without those writes.

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress, NodeId};

use super::membership_lock::MembershipChange;
use super::ownership::has_lost_data;
use super::steps::{ObservedNode, nodes_with_facts};
use super::{PlanRefusals, Refusal, Target, take_over};
use crate::deployment::listeners::listeners;
use crate::facts::hidden::BlankDirectory;
use crate::facts::observed::{NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName, Server};
use crate::wording::error_ids;
use crate::wording::remedy::Remedy;

/// The number of ports after the damaged server's port that are searched for a free one.
const PORTS_TRIED: u16 = 200;

/// The arguments of `rescue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RescueRequest {
    /// The damaged server's cluster.
    pub cluster: ClusterName,
    /// The damaged server.
    pub number: MemberNo,
    /// The port of the new member. `None` chooses the next free port.
    pub port: Option<u16>,
    /// Proceed even if the server reports no damage (`--allow-undamaged`).
    pub allow_undamaged: bool,
    /// The operator. The name is compared with the holder of the ring's lock to recognise an interrupted
    /// rescue.
    pub holder: String,
}

/// The diagnosis of a damaged server, and the address of its replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rescue {
    /// The new member's address. `None` if only the inventory still has to be updated.
    pub address: Option<NodeAddress>,
    /// The description of the old server's damage.
    pub why: String,
    /// The old server's directory, which is kept.
    pub kept: String,
    /// The host's free disk space in bytes. The new data must fit in addition to the old directory.
    pub free_bytes: u64,
}

/// Diagnoses the server and chooses the new member's address. Refuses if the other servers cannot supply all
/// data.
pub fn rescue(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RescueRequest,
) -> Result<Rescue, PlanRefusals> {
    let RescueRequest { cluster, number, .. } = request;
    let target = Target::Servers { cluster: cluster.clone(), numbers: vec![*number] };
    let mut refusals = Vec::new();
    let found = nodes_with_facts(inventory, observed, &target.nodes(inventory)?, &mut refusals);
    PlanRefusals::unless_empty(refusals)?;
    let (Some(place), Some(server)) = (found.first(), inventory.server(cluster, *number)) else {
        return Err(Refusal::refuse_silent_ring(cluster, "its host is not known").into());
    };
    let hidden = Refusal::hidden(inventory, observed, &place.node);
    PlanRefusals::unless_empty(hidden.into_iter().filter(|_| !request.allow_undamaged).collect())?;
    let unsafe_now = |why: String| {
        Refusal::blank(inventory, observed, &place.node)
            .unwrap_or_else(|| refuse_not_rescuable(cluster, *number, &why))
    };
    let Some(ring) = RingFacts::of(inventory, observed, cluster) else {
        return Err(unsafe_now("no other server that knows the ring answers".into()).into());
    };
    let kept = place.dir();
    let free_bytes = place.facts.disk_free_bytes;
    let resumed = resumable_address(&ring, request, server);
    if ring.view.ring.node(server.node_id).is_none() {
        // An earlier rescue was interrupted near its end. Return the same new member, so that the change
        // matches the description in the ring's lock.
        return Ok(Rescue { address: resumed, why: "it has left the ring".into(), kept, free_bytes });
    }
    let view = place.view();
    let why = BlankDirectory::find(inventory, observed, &place.node)
        .map(|blank| format!("it {}", blank.message()))
        .or_else(|| describe_damage(inventory, &place.node, &view))
        .or_else(|| request.allow_undamaged.then(|| "it reports no damage".to_owned()));
    let Some(why) = why else {
        return Err(refuse_not_damaged(cluster, *number, view.is_running()).into());
    };
    if let Some(missing) = no_majority_reason(&ring, server.node_id) {
        return Err(unsafe_now(missing).into());
    }
    if let Some(copy) = ring.awaited_copy(Some(server.node_id)) {
        let advice = Remedy::Repeat.described("wait until it has caught up, then run the command again");
        return Err(refuse_not_rescuable(cluster, *number, &copy).offer([advice]).into());
    }
    let address = match resumed.or_else(|| unregistered_address(&ring, inventory.members_of(cluster), server))
    {
        Some(address) => address,
        None => free_address(inventory, place, server, request.port)?,
    };
    Ok(Rescue { address: Some(address), why, kept, free_bytes })
}

/// Describes the server's damage, or returns `None` if there is none. A server that is marked as removed
/// counts as damaged, because an unfinished rescue stopped it.
fn describe_damage(inventory: &Inventory, node: &NodeName, view: &NodeView) -> Option<String> {
    let gone =
        has_lost_data(inventory, node, view).then(|| "its data is gone, or a mount hides it".to_owned());
    let removed = view.is_removed.then(|| "it was removed".to_owned());
    view.damaged.clone().or_else(|| view.put_back.clone()).or(gone).or(removed)
}

/// Returns the reason why the other servers cannot supply all data to a new member: a tablet or the meta
/// group has no majority among them.
fn no_majority_reason(ring: &RingFacts<'_>, damaged: NodeId) -> Option<String> {
    let is_left = |node: &&NodeId| **node != damaged && ring.is_up(**node);
    let tablets = &ring.view.ring.tablets;
    let missing = tablets
        .iter()
        .filter(|place| place.voters.iter().filter(is_left).count() < place.voters.len() / 2 + 1)
        .count();
    match missing {
        0 => ring.trouble(),
        count => Some(format!(
            "without it {count} of {} tablets have no majority of their replicas",
            tablets.len()
        )),
    }
}

/// Returns the new member's address from an earlier attempt that still holds the ring's lock. That attempt
/// may have been started on another machine.
fn resumable_address(ring: &RingFacts<'_>, request: &RescueRequest, damaged: &Server) -> Option<NodeAddress> {
    let running = ring.view.operation.as_ref()?;
    take_over::continuation(ring, running, &request.holder)?;
    let MembershipChange { come, leave, .. } = MembershipChange::parse(&running.what);
    let is_match = leave == [request.number] && come.len() == 1;
    come.into_iter().find(|address| is_match && address.host == damaged.address.host)
}

/// Returns the new member's address from an earlier attempt that reached the inventory but not the ring.
fn unregistered_address(ring: &RingFacts<'_>, members: &[Server], damaged: &Server) -> Option<NodeAddress> {
    let is_neighbour =
        |server: &&Server| server.address.host == damaged.address.host && server.node_id != damaged.node_id;
    let is_unregistered = |server: &&Server| {
        !server.is_founder
            && ring.view.ring.node(server.node_id).is_none()
            && !ring.view.removed.contains_key(&server.node_uuid)
    };
    members.iter().filter(is_neighbour).find(is_unregistered).map(|server| server.address.clone())
}

/// Chooses the new member's address. It needs another port, because the old address stays in use until the
/// old member is removed.
fn free_address(
    inventory: &Inventory,
    place: &ObservedNode<'_>,
    damaged: &Server,
    wanted: Option<u16>,
) -> Result<NodeAddress, PlanRefusals> {
    let old = &damaged.address;
    let at = |port: u16| NodeAddress { port, ..old.clone() };
    let taken = ports_taken(inventory, place);
    let is_free =
        |port: &u16| !taken.contains(port) && place.facts.listener_on(old.host.as_str(), *port).is_none();
    if let Some(port) = wanted {
        if port == old.port {
            return Err(Refusal::own_address(old, damaged.number).into());
        }
        return Ok(at(port));
    }
    let next = (1..=PORTS_TRIED).filter_map(|step| old.port.checked_add(step)).find(is_free);
    next.map(at).ok_or_else(|| {
        let reason = format!("on {} no port after {} is free", place.host, old.port);
        refuse_not_rescuable(place.node.cluster(), damaged.number, &reason).into()
    })
}

fn ports_taken(inventory: &Inventory, place: &ObservedNode<'_>) -> Vec<u16> {
    let nodes = inventory.nodes_on(&place.host);
    nodes.iter().flat_map(|node| listeners(inventory, node)).map(|(_, port)| port).collect()
}

fn refuse_not_rescuable(cluster: &ClusterName, number: MemberNo, reason: &str) -> Refusal {
    let what = format!("No.{number} of {cluster} cannot be rebuilt from the other servers: {reason}");
    Refusal::new(error_ids::NOT_RESCUABLE, what).advise([
        format!("start cluster -n {cluster}   (if other servers are down)"),
        format!("recover -n {cluster} --dry-run   (if they are lost: shows what can be saved)"),
    ])
}

fn refuse_not_damaged(cluster: &ClusterName, number: MemberNo, runs: bool) -> Refusal {
    let (state, advice) = if runs {
        let command = format!("replace -n {cluster} --no {number} --address HOST:PORT   (moves it)");
        ("is running and ", Remedy::OnSpareHost.described(command))
    } else {
        ("", format!("start cluster -n {cluster} --no {number}   (checks its data)").into())
    };
    Refusal::new(error_ids::NOT_DAMAGED, format!("No.{number} of {cluster} {state}reports no damaged data"))
        .offer([advice, "or add --allow-undamaged".into()])
}
