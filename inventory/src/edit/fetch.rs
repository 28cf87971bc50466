//! Implements `fetch`, which rebuilds inventory entries from the hosts. It uses each node's configuration
//! file and the ring that running servers report.
//!
//! *Invariant:* registered entries are replaced only by changes that dkc made from another inventory
//! (`catch_up.rs`). A cluster with a known name but a different id is refused.

mod ring_view;

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, NodeId, NodeUuid};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{NodeConfig, Role, ServerEntry, ServerRole, paths};
use dkc_cluster::control::{MetaView, RoleStatus};

use super::catch_up::{catch_up, joining_addresses};
use super::{EditError, EditOutcome, counted};
use crate::facts::observed::{HostView, NodeView, ObservedState};
use crate::wanted::model::{
    CONTACTS_MAX, Cluster, DEPLOYED_UNSEEN, Host, Inventory, NodeName, Overrides, Server, Slave,
};

/// The request of `fetch HOST…`, including the hosts' answers.
#[derive(Debug, Clone, PartialEq)]
pub struct Fetch {
    /// The login settings of the queried hosts, and of other hosts whose settings are known.
    pub hosts: BTreeMap<HostAddress, Host>,
    /// The answers of those hosts.
    pub observed: ObservedState,
}

/// A node found on a host, with its parsed configuration.
struct FetchedNode<'a> {
    host: &'a HostAddress,
    config: NodeConfig,
    view: &'a NodeView,
}

impl FetchedNode<'_> {
    fn digest(&self) -> Option<String> {
        self.view.files.get(paths::CONFIG).cloned()
    }

    fn server(&self) -> Option<&ServerRole> {
        match &self.config.role {
            Role::Server(server) => Some(server),
            Role::Slave(_) => None,
        }
    }
}

/// Adds the clusters, servers and slaves that are installed on the queried hosts.
pub fn fetch(inventory: &Inventory, request: &Fetch) -> Result<EditOutcome, EditError> {
    let mut lines = Vec::new();
    let found = usable_nodes(&request.observed, &mut lines);
    let mut by_cluster: BTreeMap<&ClusterName, Vec<&FetchedNode<'_>>> = BTreeMap::new();
    for node in &found {
        by_cluster.entry(&node.config.cluster).or_default().push(node);
    }
    // `recover` gives a cluster a new id, and leaves the old servers' directories marked as removed.
    for (name, nodes) in &mut by_cluster {
        let current = nodes.iter().find(|node| !node.view.is_removed).map(|node| node.config.cluster_id);
        let id = inventory.clusters.get(*name).map(|cluster| cluster.id).or(current);
        nodes.retain(|node| !node.view.is_removed || id.is_none_or(|id| id == node.config.cluster_id));
    }
    by_cluster.retain(|_, nodes| !nodes.is_empty());
    let mut after = inventory.clone();
    for (name, nodes) in &by_cluster {
        check_one_id(inventory, name, nodes)?;
        let is_described =
            !inventory.clusters.contains_key(*name) || nodes.iter().any(|item| item.server().is_some());
        let fetched = fetched_cluster(nodes).filter(|_| is_described);
        merge_cluster(&mut after, name, fetched, &mut lines);
        // This comes before the new slaves, because one of them may have the id of a removed slave.
        if inventory.clusters.contains_key(name) {
            catch_up(&mut after, &request.observed, name, &mut lines);
        }
        add_slaves(&mut after, name, nodes, &mut lines)?;
        let is_new_slave = |node: &&&FetchedNode<'_>| matches!(&node.config.role, Role::Slave(slave) if !inventory.slaves.contains_key(&slave.id));
        nodes.iter().filter(is_new_slave).for_each(|node| after.adopt_plain_apps(&node.config));
    }
    add_hosts(&mut after, request, &found, &mut lines);
    add_zones(&mut after, inventory, &by_cluster);
    if found.is_empty() {
        lines.push("no node was found".into());
    }
    lines.extend(by_cluster.keys().filter(|name| !inventory.clusters.contains_key(**name)).map(|name| {
        format!(
            "{name}: its certificate authority is missing, because hosts do not store its key: \
             authority import --from FILE"
        )
    }));
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Returns the nodes whose configuration is readable and matches their directory name and marker. Adds a
/// message to `lines` for every other node.
fn usable_nodes<'a>(observed: &'a ObservedState, lines: &mut Vec<String>) -> Vec<FetchedNode<'a>> {
    let mut found = Vec::new();
    for (host, view) in &observed.hosts {
        let HostView::Facts(facts) = view else { continue };
        for (name, view) in facts.nodes.iter().filter(|(_, view)| view.exists) {
            match read_node_config(name, view) {
                Ok(config) => found.push(FetchedNode { host, config, view }),
                Err(reason) => lines.push(format!("{host}: {name} is left out: {reason}")),
            }
        }
    }
    found
}

fn read_node_config(name: &NodeName, view: &NodeView) -> Result<NodeConfig, String> {
    if view.is_closed {
        return Err("the login user cannot read its directory".into());
    }
    let text = view.config_text.as_deref().ok_or("it has no node.yaml")?;
    let config = NodeConfig::parse(text, paths::CONFIG).map_err(|error| error.to_string())?;
    let own = match &config.role {
        Role::Server(server) => NodeName::Server(config.cluster.clone(), server.number),
        Role::Slave(slave) => NodeName::Slave(config.cluster.clone(), slave.id),
    };
    if own != *name {
        return Err(format!("its node.yaml belongs to {own}"));
    }
    if view.marker == Some(config.node_uuid) {
        Ok(config)
    } else {
        Err("its marker belongs to another node".into())
    }
}

/// Checks that all nodes have the same cluster id, and that it matches the inventory if the cluster is
/// registered.
fn check_one_id(
    inventory: &Inventory,
    name: &ClusterName,
    nodes: &[&FetchedNode<'_>],
) -> Result<(), EditError> {
    let known = inventory.clusters.get(name).map(|cluster| cluster.id);
    let id = known.unwrap_or(nodes[0].config.cluster_id);
    let differs = |node: &&&FetchedNode<'_>| node.config.cluster_id != id;
    let differences: Vec<String> = nodes
        .iter()
        .filter(differs)
        .map(|node| format!("its id is {id}, but {} on {}", node.config.cluster_id, node.host))
        .collect();
    let advice = "fetch only hosts of one of them, or use another --inventory".into();
    EditError::require_same(format!("cluster {name}"), differences, advice)
}

/// Returns the newest view of the ring that any of the servers reported.
fn newest_ring<'a>(nodes: &[&'a FetchedNode<'_>]) -> Option<&'a MetaView> {
    let views = nodes.iter().filter_map(|node| node.view.meta.as_deref());
    views.max_by_key(|view| view.ring.version)
}

fn fetched_cluster(nodes: &[&FetchedNode<'_>]) -> Option<Cluster> {
    let ring = newest_ring(nodes);
    let initial_members: BTreeSet<NodeId> = nodes
        .iter()
        .filter(|node| node.server().is_some_and(|server| server.is_founder))
        .flat_map(|node| node.config.servers.iter().map(|entry| entry.node_id))
        .gather();
    let mut servers: BTreeMap<NodeId, Server> = BTreeMap::new();
    // Slaves are trusted less than servers, so their seed lists count only if no server was found.
    let has_servers = nodes.iter().any(|node| node.server().is_some());
    let trusted = nodes.iter().filter(|node| node.server().is_some() || !has_servers);
    let named = trusted.flat_map(|node| &node.config.servers);
    let in_ring: Vec<ServerEntry> =
        ring.map(|ring| ring.ring.nodes.iter().map(ServerEntry::from).collect()).unwrap_or_default();
    // Ring entries come last and win, because they are newer than the seed lists in configuration files.
    for entry in named.chain(&in_ring) {
        servers.insert(entry.node_id, server_from_entry(entry, &initial_members));
    }
    for node in nodes {
        // A directory that an interrupted grow has left can have the id of a member that joined later.
        let is_outdated = |role: &&ServerRole| {
            in_ring.iter().any(|item| item.node_id == role.node_id && item.node_uuid != node.config.node_uuid)
        };
        if let Some(role) = node.server().filter(|role| !is_outdated(role)) {
            servers.insert(role.node_id, server_from_node(node, role));
        }
    }
    // The operation that adds these servers has not recorded them yet, and its rollback relies on that.
    let joining = joining_addresses(ring);
    servers.values_mut().filter(|item| joining.contains(&item.address)).for_each(|item| item.deployed = None);
    let others: Vec<NodeId> = servers.keys().copied().collect();
    for server in servers.values_mut().filter(|server| !server.is_founder && server.joins.is_empty()) {
        server.joins = others.iter().copied().filter(|id| *id != server.node_id).take(CONTACTS_MAX).collect();
    }
    let gone = removed_servers(nodes, ring, &initial_members);
    let (removed, present): (Vec<Server>, Vec<Server>) =
        servers.into_values().partition(|server| gone.contains_key(&server.node_uuid));
    let mut all_removed = gone;
    removed.into_iter().for_each(|server| drop(all_removed.insert(server.node_uuid, server)));
    let shape = nodes.iter().find_map(|node| node.server());
    let parameters = nodes.iter().find(|node| node.server().is_some()).or(nodes.first())?;
    let next = present.iter().chain(all_removed.values()).map(|server| server.node_id.0).max();
    Some(Cluster {
        id: parameters.config.cluster_id,
        replicas: shape.map_or(super::cluster::DEFAULT_REPLICAS, |role| role.replicas),
        tablets: shape.map_or_else(|| super::cluster::default_tablets(present.len()), |role| role.tablets),
        has_chosen_tablets: false,
        next_node_id: NodeId(next.unwrap_or(0) + 1),
        servers: sorted_by_number(present),
        removed: sorted_by_number(all_removed.into_values().collect()),
        config: None,
        parameters: non_default_parameters(&parameters.config),
        founded: nodes.iter().any(|node| shows_sign_of_bootstrap(node)),
    })
}

fn sorted_by_number(mut servers: Vec<Server>) -> Vec<Server> {
    servers.order_by_key(|server| server.number);
    servers
}

/// Returns whether the node shows any sign that the ring was bootstrapped. A false positive is harmless, but
/// a false negative would lead to a second certificate authority.
fn shows_sign_of_bootstrap(node: &FetchedNode<'_>) -> bool {
    let reports_bootstrap = node
        .view
        .status
        .as_ref()
        .is_some_and(|status| matches!(&status.role, RoleStatus::Server(server) if server.is_founded));
    reports_bootstrap || node.view.meta.is_some() || node.view.has_run || node.view.is_removed
}

/// Builds the entry of a member that is known only from other nodes, because its own host was not queried.
fn server_from_entry(entry: &ServerEntry, initial_members: &BTreeSet<NodeId>) -> Server {
    Server {
        is_founder: initial_members.contains(&entry.node_id),
        deployed: Some(DEPLOYED_UNSEEN.into()),
        ..Server::new(entry.number, entry.node_id, entry.node_uuid, entry.address.clone())
    }
}

fn server_from_node(node: &FetchedNode<'_>, role: &ServerRole) -> Server {
    let joins = if role.is_founder {
        Vec::new()
    } else {
        node.config.servers.iter().map(|entry| entry.node_id).collect()
    };
    Server {
        number: role.number,
        node_id: role.node_id,
        node_uuid: node.config.node_uuid,
        address: role.listen.clone(),
        has_moved: node.config.moved.contains_key(&node.config.node_uuid),
        is_founder: role.is_founder,
        joins,
        deployed: node.digest(),
    }
}

/// Returns the removed members, according to the ring and to the members' own directories.
fn removed_servers(
    nodes: &[&FetchedNode<'_>],
    ring: Option<&MetaView>,
    initial_members: &BTreeSet<NodeId>,
) -> BTreeMap<NodeUuid, Server> {
    let remembered = ring.into_iter().flat_map(|ring| &ring.removed).map(|(uuid, gone)| {
        let entry = ServerEntry {
            number: gone.number,
            node_id: gone.node_id,
            node_uuid: *uuid,
            address: gone.address.clone(),
            zone: None,
        };
        (*uuid, Server { deployed: None, ..server_from_entry(&entry, initial_members) })
    });
    let marked = nodes.iter().filter(|node| node.view.is_removed).filter_map(|node| {
        Some((node.config.node_uuid, Server { deployed: None, ..server_from_node(node, node.server()?) }))
    });
    remembered.chain(marked).gather()
}

/// Returns the parameters that differ from this release's defaults.
fn non_default_parameters(file: &NodeConfig) -> Overrides {
    let set = PARAMETERS.iter().filter(|row| row.value_in(&file.parameters) != row.default_value());
    set.map(|row| (row.name.to_owned(), row.value_in(&file.parameters))).gather()
}

fn merge_cluster(
    after: &mut Inventory,
    name: &ClusterName,
    fetched: Option<Cluster>,
    lines: &mut Vec<String>,
) {
    let Some(fetched) = fetched else { return };
    match after.clusters.get_mut(name) {
        None => {
            lines.push(format!(
                "cluster {name}: {}, {} removed; non-default parameters: {}",
                counted(fetched.servers.len(), "server"),
                fetched.removed.len(),
                fetched.parameters.len()
            ));
            after.clusters.insert(name.clone(), fetched);
        }
        Some(present) => fill_missing_servers(present, name, fetched, lines),
    }
}

/// Adds the servers, and fills in the entries, that an earlier `fetch` could not see. Other entries are
/// unchanged.
fn fill_missing_servers(
    present: &mut Cluster,
    name: &ClusterName,
    fetched: Cluster,
    lines: &mut Vec<String>,
) {
    let removed: Vec<NodeUuid> = present.removed.iter().map(|server| server.node_uuid).collect();
    // An entry that never joined is replaced by the member that another operator has added with its number.
    present.servers.retain(|own| {
        let is_rival = |other: &Server| {
            other.node_uuid != own.node_uuid && (other.number == own.number || other.node_id == own.node_id)
        };
        own.deployed.is_some()
            || own.is_founder
            || !fetched.servers.iter().chain(&fetched.removed).any(is_rival)
    });
    for server in fetched.servers {
        let known = present.servers.iter_mut().find(|known| known.node_uuid == server.node_uuid);
        match known {
            Some(known) if known.deployed.as_deref() == Some(DEPLOYED_UNSEEN) => *known = server,
            Some(known) if server.has_moved && !known.has_moved => {
                lines.push(format!(
                    "cluster {name}: server {} has moved to {}",
                    server.number, server.address
                ));
                *known = server;
            }
            Some(_) => {}
            None if removed.contains(&server.node_uuid) => {}
            None => {
                lines.push(format!("cluster {name}: server {} at {}", server.number, server.address));
                present.servers.push(server);
            }
        }
    }
    // Members that joined and left in the meantime keep their numbers from being used again.
    for server in fetched.removed {
        if !present.servers.iter().chain(&present.removed).any(|known| known.node_uuid == server.node_uuid) {
            present.removed.push(server);
        }
    }
    present.founded |= fetched.founded;
    present.next_node_id = present.next_node_id.max(fetched.next_node_id);
}

fn add_slaves(
    after: &mut Inventory,
    name: &ClusterName,
    nodes: &[&FetchedNode<'_>],
    lines: &mut Vec<String>,
) -> Result<(), EditError> {
    let revoked = newest_ring(nodes).map(|ring| &ring.revoked);
    for node in nodes {
        let Role::Slave(role) = &node.config.role else { continue };
        if revoked.is_some_and(|revoked| revoked.contains_key(&node.config.node_uuid)) {
            continue;
        }
        match after.slaves.get(&role.id) {
            Some(present) if present.node_uuid == node.config.node_uuid => continue,
            Some(present) => {
                return Err(EditError::Different {
                    what: format!("slave {}", role.id),
                    differences: vec![format!(
                        "its identity is {}, but {} on {}",
                        present.node_uuid, node.config.node_uuid, node.host
                    )],
                    modify: match present.deployed {
                        None => format!("unregister slave --id {}", role.id),
                        Some(_) => {
                            "two installed slaves have this id; use another --inventory for one".into()
                        }
                    },
                });
            }
            None => {}
        }
        let slave = Slave {
            cluster: name.clone(),
            host: Some(node.host.clone()),
            node_uuid: node.config.node_uuid,
            pairs: node.config.registered_pairs(),
            deployed: node.digest(),
        };
        after.slaves.insert(role.id, slave);
        let purpose = if after.is_backup_node(role.id) { ", the backup node" } else { "" };
        lines.push(format!("slave {} of {name} on {}{purpose}", role.id, node.host));
    }
    Ok(())
}

/// Sets the zones of the hosts that had no server in the inventory `before`. The zone of any other host may
/// be an edit that is not applied yet, so only `catch_up` changes it.
///
/// A member's zone comes from the ring if a server reported one, because a file may be out of date.
fn add_zones(
    after: &mut Inventory,
    before: &Inventory,
    found: &BTreeMap<&ClusterName, Vec<&FetchedNode<'_>>>,
) {
    let servers = before.clusters.values().flat_map(|cluster| &cluster.servers);
    let known: BTreeSet<&HostAddress> = servers.map(|server| &server.address.host).gather();
    // A later entry replaces an earlier one of the same host.
    let mut zones: BTreeMap<&HostAddress, &Option<String>> = BTreeMap::new();
    for is_removed in [true, false] {
        let nodes = found.values().flatten().filter(|node| node.view.is_removed == is_removed);
        zones.extend(nodes.filter_map(|node| node.server()).map(|role| (&role.listen.host, &role.zone)));
    }
    let members = found.values().filter_map(|nodes| newest_ring(nodes)).flat_map(|view| &view.ring.nodes);
    zones.extend(members.map(|member| (&member.address.host, &member.zone)));
    for (address, zone) in zones.into_iter().filter(|(address, _)| !known.contains(address)) {
        let Some(host) = after.hosts.get_mut(address) else { continue };
        // If the server has no zone, the host keeps the zone with which the operator registered it.
        host.zone = zone.clone().or_else(|| before.hosts.get(address)?.zone.clone());
    }
}

/// Registers the hosts of all nodes. A server's host is registered under the address that other servers use,
/// with the login settings that reached it.
fn add_hosts(after: &mut Inventory, request: &Fetch, found: &[FetchedNode<'_>], lines: &mut Vec<String>) {
    for node in found {
        let Some(login) = request.hosts.get(node.host) else { continue };
        let address = node.server().map_or(node.host, |role| &role.listen.host);
        after.hosts.entry(address.clone()).or_insert_with(|| login.clone());
    }
    let Some(login) = request.hosts.values().next() else { return };
    let login = Host { data_dir: None, group: login.group.clone(), ..login.for_another_host() };
    // Seed lists keep removed servers with their zones. Without the zone, every server's file would change.
    let removed: BTreeSet<NodeUuid> =
        after.clusters.values().flat_map(|item| &item.removed).map(|item| item.node_uuid).gather();
    let seeds = found.iter().filter(|node| node.server().is_some()).flat_map(|node| &node.config.servers);
    for seed in seeds.filter(|seed| seed.zone.is_some() && removed.contains(&seed.node_uuid)) {
        after
            .hosts
            .entry(seed.address.host.clone())
            .or_insert_with(|| Host { zone: seed.zone.clone(), ..login.clone() });
    }
    let missing: BTreeSet<HostAddress> = after
        .clusters
        .values()
        .flat_map(|cluster| cluster.servers.iter())
        .map(|server| server.address.host.clone())
        .filter(|host| after.host(host).is_none())
        .gather();
    for host in missing {
        let requested = request.hosts.get(&host);
        let reason = if request.observed.hosts.contains_key(&host) {
            "did not show its server"
        } else {
            "was not asked"
        };
        lines.push(format!("{host} {reason}: run fetch {host} to complete the entry of its server"));
        let entries =
            found.iter().filter(|node| node.server().is_some()).flat_map(|node| &node.config.servers);
        let zone = entries.filter(|seed| seed.address.host == host).find_map(|seed| seed.zone.clone());
        after.hosts.insert(host, Host { zone, ..requested.unwrap_or(&login).clone() });
    }
}
