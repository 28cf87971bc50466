//! Implements the edit of `launch`, which registers a cluster on free hosts and slaves on the application
//! hosts in one step. A host is free if no node is registered on it.
//!
//! Repeating the edit leaves the cluster unchanged, so an interrupted launch continues on the hosts that it
//! chose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dkc_base::ids::{ClusterName, ConfigName, HostAddress, NodeAddress, SlaveId};
use dkc_base::ordering::Order;
use dkc_base::text::join;

use super::cluster::{RegisterCluster, register_cluster};
use super::pair::{RegisterPair, register_pair};
use super::slave::{RegisterSlave, register_slave};
use super::{EditError, EditOutcome, UuidSource};
use crate::wanted::model::{Inventory, Overrides};

/// `launch cluster -n NAME --servers COUNT --from HOST|@GROUP … [--slaves HOST|@GROUP …]`
#[derive(Debug, Clone, PartialEq)]
pub struct LaunchCluster {
    /// See [`RegisterCluster::name`].
    pub name: ClusterName,
    /// The number of servers, at least one.
    pub servers: usize,
    /// Registered hosts to choose from.
    pub from: BTreeSet<HostAddress>,
    /// The node port of each server.
    pub port: u16,
    /// See [`RegisterCluster::replicas`].
    pub replicas: Option<u32>,
    /// See [`RegisterCluster::tablets`].
    pub tablets: Option<u16>,
    /// See [`RegisterCluster::config`].
    pub config: Option<ConfigName>,
    /// See [`RegisterCluster::parameters`].
    pub parameters: Overrides,
    /// Registered hosts that each get a slave with one pair. They need not be free.
    pub slaves: BTreeSet<HostAddress>,
}

/// Registers the cluster with servers on free hosts, and its slaves.
pub fn launch_cluster(
    inventory: &Inventory,
    request: &LaunchCluster,
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    let servers = match inventory.clusters.get(&request.name) {
        Some(present) if present.servers.len() == request.servers => {
            present.servers.iter().map(|server| server.address.clone()).collect()
        }
        Some(present) => {
            return Err(EditError::Different {
                what: format!("cluster {}", request.name),
                differences: vec![format!("current number of servers: {}", present.servers.len())],
                modify: format!("grow -n {} HOST:PORT", request.name),
            });
        }
        None => choose_server_hosts(inventory, request)?,
    };
    let cluster = RegisterCluster {
        name: request.name.clone(),
        servers,
        replicas: request.replicas,
        tablets: request.tablets,
        config: request.config.clone(),
        parameters: request.parameters.clone(),
    };
    let registered = register_cluster(inventory, &cluster, fresh)?;
    let (mut after, mut lines) = (registered.inventory, registered.lines);
    for host in &request.slaves {
        after = with_slave(&after, &request.name, host, fresh, &mut lines)?;
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Chooses free hosts for the servers, round-robin across zones.
fn choose_server_hosts(
    inventory: &Inventory,
    request: &LaunchCluster,
) -> Result<Vec<NodeAddress>, EditError> {
    let is_free = |host: &&HostAddress| inventory.nodes_on(host).is_empty();
    let (free, taken): (Vec<&HostAddress>, Vec<&HostAddress>) = request.from.iter().partition(is_free);
    if request.servers == 0 {
        return Err(EditError::Nothing { noun: "server" });
    }
    if free.len() < request.servers {
        let describe_host =
            |host: &&HostAddress| format!("{host} has {}", join(inventory.nodes_on(host), ", "));
        return Err(EditError::TooFewHosts {
            wanted: request.servers,
            free: free.iter().map(ToString::to_string).collect(),
            taken: taken.iter().map(describe_host).collect(),
        });
    }
    // A host without a zone is a zone of its own.
    let mut zones: BTreeMap<&str, VecDeque<&HostAddress>> = BTreeMap::new();
    for host in free {
        let zone = inventory.hosts.get(host).and_then(|entry| entry.zone.as_deref());
        zones.entry(zone.unwrap_or(host.as_str())).or_default().push_back(host);
    }
    let mut chosen = Vec::new();
    while chosen.len() < request.servers {
        let round = zones.values_mut().filter_map(VecDeque::pop_front);
        chosen.extend(round.take(request.servers - chosen.len()));
    }
    let address = |host: &HostAddress| NodeAddress { host: host.clone(), port: request.port };
    Ok(chosen.into_iter().map(address).collect())
}

/// Returns the hosts in `candidates` that have no registered node. Hosts in the zones where the cluster has
/// the fewest servers come first.
pub fn spare_hosts(
    inventory: &Inventory,
    name: &ClusterName,
    candidates: &BTreeSet<HostAddress>,
) -> Vec<HostAddress> {
    let zone = |host: &HostAddress| inventory.host(host).and_then(|entry| entry.zone.clone());
    let servers = inventory.members_of(name);
    let servers_in_zone = |host: &HostAddress| {
        let own = zone(host);
        servers.iter().filter(|server| own.is_some() && zone(&server.address.host) == own).count()
    };
    let mut free: Vec<HostAddress> =
        candidates.iter().filter(|host| inventory.nodes_on(host).is_empty()).cloned().collect();
    free.order_by_key(|host| servers_in_zone(host));
    free
}

fn with_slave(
    inventory: &Inventory,
    cluster: &ClusterName,
    host: &HostAddress,
    fresh: UuidSource<'_>,
    lines: &mut Vec<String>,
) -> Result<Inventory, EditError> {
    let is_on_host = |id: &SlaveId| inventory.slaves.get(id).is_some_and(|s| s.host.as_ref() == Some(host));
    if inventory.proxies_of(cluster).iter().any(is_on_host) {
        return Ok(inventory.clone());
    }
    let request = RegisterSlave { cluster: cluster.clone(), id: None, host: Some(host.clone()) };
    let registered = register_slave(inventory, &request, fresh)?;
    lines.extend(registered.lines);
    let is_new = |id: &&SlaveId| !inventory.slaves.contains_key(id);
    let Some(id) = registered.inventory.slaves.keys().find(is_new).copied() else {
        return Ok(registered.inventory);
    };
    let pair = RegisterPair { id, ..Default::default() };
    Ok(register_pair(&registered.inventory, &pair)?.inventory)
}
