//! Changes the addresses of hosts. A host keeps its pinned keys, so a mistyped address is detected at the
//! first login.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;

use super::{EditError, EditOutcome, check_hosts_known};
use crate::wanted::model::{Inventory, Slave};

/// Gives each of `hosts` the address at the same index in `addresses`. All changes apply at once, so two
/// hosts can swap addresses.
pub fn change_addresses(
    inventory: &Inventory,
    hosts: &[HostAddress],
    addresses: &[HostAddress],
) -> Result<EditOutcome, EditError> {
    let mut changes: BTreeMap<_, _> = hosts.iter().zip(addresses).gather();
    if hosts.len() != addresses.len() || changes.len() != hosts.len() {
        return Err(EditError::BadValue {
            what: "--address".into(),
            rule: "give one for each host, in the same order".into(),
        });
    }
    check_hosts_known(inventory, hosts)?;
    changes.retain(|old, new| old != new);
    let mut after = inventory.clone();
    after.hosts.retain(|host, _| !changes.contains_key(host));
    for (old, new) in &changes {
        if after.hosts.insert((*new).clone(), inventory.hosts[*old].clone()).is_some() {
            return Err(address_taken(new, "another host"));
        }
    }
    for (name, cluster) in &mut after.clusters {
        let mut moved = Vec::new();
        for server in cluster.servers.iter_mut().chain(&mut cluster.removed) {
            if let Some(new) = changes.get(&server.address.host) {
                server.address.host = (*new).clone();
                server.has_moved |= cluster.founded;
                moved.push(server.address.clone());
            }
        }
        // Seed lists include removed members and must not contain an address twice.
        let mut stayed =
            inventory.clusters[name].removed.iter().filter(|gone| !changes.contains_key(&gone.address.host));
        if let Some(gone) = stayed.find(|gone| moved.contains(&gone.address)) {
            return Err(address_taken(
                &gone.address.host,
                &format!("the removed No.{} of {name}", gone.number),
            ));
        }
    }
    for slave in after.slaves.values_mut() {
        if let Some(new) = slave.host.as_ref().and_then(|host| changes.get(host)) {
            move_slave(slave, new);
        }
    }
    let nodes = changes
        .keys()
        .flat_map(|host| inventory.nodes_on(host))
        .filter(|node| inventory.deployed_of(node).is_some());
    let lines: BTreeSet<String> = nodes
        .map(|node| {
            format!("to send the new addresses to the nodes: deploy -n {} --config-only", node.cluster())
        })
        .gather();
    Ok(EditOutcome::from(inventory, after, lines.into_iter().collect()))
}

fn address_taken(address: &HostAddress, owner: &str) -> EditError {
    EditError::BadValue { what: format!("address {address}"), rule: format!("it belongs to {owner}") }
}

/// Moves a slave to a new host address, together with its pairs that listen on the old non-loopback address.
fn move_slave(slave: &mut Slave, new: &HostAddress) {
    let old = slave.host.replace(new.clone()).and_then(|old| old.ip()).filter(|old| !old.is_loopback());
    for pair in &mut slave.pairs {
        if let (Ok(listen), Some(ip)) = (pair.listen.parse::<SocketAddr>(), new.ip())
            && Some(listen.ip()) == old
        {
            pair.listen = SocketAddr::new(ip, listen.port()).to_string();
        }
    }
}
