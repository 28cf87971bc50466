//! Adds and removes members after bootstrap. Adding a member here changes only the inventory.
//! [`crate::planning::change_members()`] then adds it to the ring.
//!
//! Removed members stay in [`Cluster::removed`], so their numbers, identities and directories are never
//! reused.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress, NodeId, NodeUuid};

use super::cluster::{check_addresses_free, deduplicate, register_unknown_hosts};
use super::{EditError, EditOutcome, UuidSource, known_cluster};
use crate::wanted::model::{CONTACTS_MAX, Cluster, Inventory, Server};

/// Adds a server for each new address, and registers unknown hosts with default settings. Existing members
/// are unchanged.
pub fn add_members(
    inventory: &Inventory,
    name: &ClusterName,
    typed: &[NodeAddress],
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    let mut lines = Vec::new();
    let addresses = deduplicate(typed, &mut lines)?;
    let present = known_cluster(inventory, name)?;
    let is_member = |address: &&NodeAddress| present.servers.iter().any(|s| s.address == **address);
    let new: Vec<NodeAddress> = addresses.iter().filter(|address| !is_member(address)).cloned().collect();
    super::cluster::check_size(present.servers.len() + new.len())?;
    check_addresses_free(inventory, &new, Some(name))?;
    check_no_backup_host(inventory, &new)?;
    let mut after = inventory.clone();
    if let Some(cluster) = after.clusters.get_mut(name) {
        let joins: Vec<NodeId> =
            cluster.servers.iter().take(CONTACTS_MAX).map(|server| server.node_id).collect();
        for address in &new {
            let server = new_server(cluster, address, joins.clone(), fresh);
            cluster.next_node_id = NodeId(server.node_id.0 + 1);
            cluster.servers.push(server);
        }
    }
    register_unknown_hosts(&mut after, name, &new, &mut lines);
    Ok(EditOutcome::from(inventory, after, lines))
}

/// A backup node has an SSH key to the host of its place, and must have none to a server.
fn check_no_backup_host(inventory: &Inventory, new: &[NodeAddress]) -> Result<(), EditError> {
    for record in inventory.clusters.keys().filter_map(|name| inventory.recorded_backup_node(name)) {
        let host = inventory.host_of_place(&record.settings.to);
        if let Some(address) = new.iter().find(|address| Some(&address.host) == host.as_ref()) {
            let rule = format!(
                "a backup node has an SSH key to that host; first run backup enable -n {} --to OTHER_PLACE",
                record.cluster
            );
            return Err(EditError::BadValue { what: format!("address {address}"), rule });
        }
    }
    Ok(())
}

fn new_server(cluster: &Cluster, address: &NodeAddress, joins: Vec<NodeId>, fresh: UuidSource<'_>) -> Server {
    Server {
        is_founder: false,
        joins,
        ..Server::new(cluster.next_number(), cluster.next_node_id, NodeUuid(fresh()), address.clone())
    }
}

/// Records that these members have left the ring. Numbers that are unknown or already removed are ignored.
pub fn remove_members(inventory: &Inventory, name: &ClusterName, numbers: &[MemberNo]) -> EditOutcome {
    let mut after = inventory.clone();
    let mut hosts = BTreeSet::new();
    if let Some(cluster) = after.clusters.get_mut(name) {
        let (leave, staying): (Vec<Server>, Vec<Server>) =
            cluster.servers.drain(..).partition(|server| numbers.contains(&server.number));
        cluster.servers = staying;
        hosts.extend(leave.iter().map(|server| server.address.host.clone()));
        hosts.retain(|host| !cluster.servers.iter().any(|server| server.address.host == *host));
        cluster.removed.extend(leave.into_iter().map(|server| Server { deployed: None, ..server }));
    }
    for host in hosts {
        if let Some(host) = after.hosts.get_mut(&host) {
            host.group.retain(|group| group != name.as_str());
        }
    }
    EditOutcome::from(inventory, after, Vec::new())
}
