//! Adopts the changes that other operators have made to a registered cluster. This is the part of `fetch`
//! that overwrites inventory entries. It overwrites an entry only if [`crate::deployment::divergence`]
//! reports it.

use dkc_base::ids::{ClusterName, NodeAddress, NodeUuid};
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{Parameter, Setting, paths};
use dkc_cluster::control::MetaView;

use super::record::set_deployed;
use super::remove_members;
use crate::deployment::divergence::{self, Divergence, ForeignSettings, divergences, foreign_author};
use crate::deployment::render;
use crate::facts::lock_purpose::LockPurpose;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// Makes `inventory` agree with the cluster, and adds a message for each change to `lines`. New members must
/// already be in the inventory.
pub(super) fn catch_up(
    inventory: &mut Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    lines: &mut Vec<String>,
) {
    let found = divergences(inventory, observed, name);
    if !found.is_empty() {
        lines.push(format!("cluster {name}: {}", divergence::summary(&found)));
    }
    for difference in &found {
        match difference {
            Divergence::ServerAdded(_) => {}
            Divergence::ServerRemoved(number) => {
                *inventory = Inventory {
                    generation: inventory.generation,
                    ..remove_members(inventory, name, &[*number]).inventory
                };
            }
            Divergence::SlaveRemoved { id, .. } => drop(inventory.slaves.remove(id)),
            Divergence::Zone { host, zone, .. } => {
                inventory.hosts.entry(host.clone()).and_modify(|host| host.zone.clone_from(zone));
            }
            Divergence::Settings(settings) => adopt_settings(inventory, name, settings),
        }
    }
    record_files(inventory, observed, name);
}

fn adopt_settings(inventory: &mut Inventory, name: &ClusterName, settings: &ForeignSettings<'_>) {
    let ForeignSettings { node, written, wanted, .. } = settings;
    if let NodeName::Slave(_, id) = node {
        inventory.slaves.entry(*id).and_modify(|slave| slave.pairs = written.registered_pairs());
        inventory.adopt_plain_apps(written);
        return;
    }
    for row in PARAMETERS.iter() {
        let value = row.value_in(&written.parameters);
        if value != row.value_in(&wanted.parameters) {
            set_parameter(inventory, name, row, value);
        }
    }
    let Some(cluster) = inventory.clusters.get_mut(name) else { return };
    cluster.replicas = settings.other_replicas().unwrap_or(cluster.replicas);
    for server in cluster.servers.iter_mut().chain(&mut cluster.removed) {
        if let Some(address) = written.moved.get(&server.node_uuid) {
            (server.address, server.has_moved) = (address.clone(), true);
        }
    }
}

/// Sets a parameter where this inventory keeps it. A group is changed only if no other cluster uses it.
fn set_parameter(inventory: &mut Inventory, name: &ClusterName, row: &Parameter, value: Setting) {
    let Some(cluster) = inventory.clusters.get(name) else { return };
    let group = cluster.config.clone();
    let in_group = group.as_ref().and_then(|group| inventory.configs.get(group)?.get(row.name)).cloned();
    let is_shared = group.as_ref().is_some_and(|group| inventory.attached_to(group).len() > 1);
    let is_from_group = in_group.is_some() && !cluster.parameters.contains_key(row.name);
    if let Some(set) =
        group.filter(|_| is_from_group && !is_shared).and_then(|item| inventory.configs.get_mut(&item))
    {
        set.insert(row.name.to_owned(), value);
    } else if let Some(cluster) = inventory.clusters.get_mut(name) {
        if value == in_group.unwrap_or_else(|| row.default_value()) {
            cluster.parameters.remove(row.name);
        } else {
            cluster.parameters.insert(row.name.to_owned(), value);
        }
    }
}

/// Returns the addresses of the servers that a running membership operation adds.
pub(super) fn joining_addresses(ring: Option<&MetaView>) -> Vec<NodeAddress> {
    let running = ring.and_then(|ring| ring.operation.as_ref());
    match running.map(|running| LockPurpose::of(&running.what)) {
        Some(LockPurpose::Members(change)) => change.come,
        _ => Vec::new(),
    }
}

/// Records the digests of the files that the inventory now accounts for, so that a later change of this
/// inventory counts as the newer one.
fn record_files(inventory: &mut Inventory, observed: &ObservedState, name: &ClusterName) {
    let ring = RingFacts::of(inventory, observed, name);
    let is_member =
        |uuid: NodeUuid| ring.iter().flat_map(|ring| &ring.view.ring.nodes).any(|item| item.uuid == uuid);
    let joining = joining_addresses(ring.as_ref().map(|ring| ring.view));
    for node in inventory.nodes_of(name) {
        if let NodeName::Server(_, number) = &node
            && inventory.server(name, *number).is_some_and(|server| joining.contains(&server.address))
        {
            continue;
        }
        let (Some(host), Some(uuid)) = (inventory.host_of(&node), inventory.uuid_of(&node)) else { continue };
        let view = observed.facts(&host).and_then(|facts| facts.nodes.get(&node));
        let Some(view) = view.filter(|view| view.marker == Some(uuid) && view.identity.is_some()) else {
            continue;
        };
        // An interrupted install has no digest yet, which tells `apply` that the node is still to be started.
        let is_installed = inventory.deployed_of(&node).is_some()
            || is_member(uuid)
            || (!node.is_server() && view.is_running());
        let is_written = render::installed_config(inventory, &node, view)
            .is_some_and(|item| render::is_written(&item, view));
        let is_adopted = foreign_author(inventory, &node, view).is_some();
        if is_adopted || (is_installed && is_written) {
            set_deployed(inventory, &node, view.files.get(paths::CONFIG).cloned());
        }
    }
}
