//! Registers, modifies and unregisters clusters.

use std::collections::BTreeSet;

use dkc_base::ids::{
    ClusterId, ClusterName, ConfigName, HostAddress, MemberNo, NodeAddress, NodeId, NodeUuid,
};
use dkc_base::ordering::{Gather, Order};
use dkc_base::text::join;
use dkc_cluster::config::{Parameters, Setting};
use dkc_cluster::ring::{REPLICAS_MAX, SERVERS_MAX, tablets_wanted};

use super::parameters::{apply_hint, change, check_cluster, check_new, prefer_group};
use super::unknown::{unknown_cluster, unknown_config};
use super::value_limits::{
    VALUE_MAX, add_initial_limits, extend_limit_to_memcached, fit_segments, keep_initial_limits,
    keep_memcached_limit, remove_initial_limits,
};
use super::{Change, EditError, EditOutcome, UuidSource, counted, known_cluster};
use crate::wanted::fitted;
use crate::wanted::model::{Cluster, Host, Inventory, Overrides, Server};

/// The default number of replicas, which tolerates the failure of one server.
pub(crate) const DEFAULT_REPLICAS: u32 = 3;
/// Returns the default number of tablets for a new cluster with this many servers. It includes no reserve for
/// growth, because tablets are split when the cluster grows.
pub(crate) const fn default_tablets(servers: usize) -> u16 {
    let wanted = tablets_wanted(servers);
    if wanted < TABLETS_MAX as usize { wanted as u16 } else { TABLETS_MAX }
}
/// The maximum initial number of tablets. More would cost each server more Raft rounds and memory than they
/// gain.
pub const TABLETS_MAX: u16 = 1024;

/// `register cluster -n NAME [--replicas R] [--tablets T] HOST:PORT…`.
#[derive(Debug, Clone, PartialEq)]
pub struct RegisterCluster {
    /// The cluster's name. It becomes part of directory and unit names, so it can never change.
    pub name: ClusterName,
    /// The addresses of the initial members, at least one. Member numbers are assigned in this order.
    pub servers: Vec<NodeAddress>,
    /// The number of replicas of each tablet, from 1 to `REPLICAS_MAX`. `None` selects `DEFAULT_REPLICAS`.
    pub replicas: Option<u32>,
    /// The initial number of tablets, from 1 to [`TABLETS_MAX`]. `None` selects a default for the number of
    /// servers.
    pub tablets: Option<u16>,
    /// The configuration group to attach the cluster to. It must be registered.
    pub config: Option<ConfigName>,
    /// Parameters for this cluster alone. They are checked against the parameter table in
    /// `dkc_cluster::config`.
    pub parameters: Overrides,
}

/// `modify cluster -n NAME [--replicas R] [--tablets T] [--config …] [--reset …]`. `None` keeps a value.
#[derive(Debug, Clone, PartialEq)]
pub struct ModifyCluster {
    /// The cluster to modify.
    pub name: ClusterName,
    /// The new number of replicas.
    pub replicas: Option<u32>,
    /// The new initial number of tablets. A change is refused after bootstrap.
    pub tablets: Option<u16>,
    /// The change to the cluster's configuration group.
    pub config: Change<ConfigName>,
    /// Parameters to add or replace. They are validated together with the remaining overrides.
    pub set: Overrides,
    /// The names of parameters to remove from the cluster's overrides.
    pub unset: Vec<String>,
}

impl ModifyCluster {
    /// Builds a request that changes only the cluster's own parameters.
    pub fn parameters(name: ClusterName, set: Overrides, unset: Vec<String>) -> ModifyCluster {
        ModifyCluster { name, replicas: None, tablets: None, config: Change::Keep, set, unset }
    }
}

/// `unregister cluster -n NAME`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnregisterCluster {
    /// The cluster to unregister. No slave may refer to it.
    pub name: ClusterName,
    /// Whether to unregister the cluster even if it is still installed on hosts.
    pub forget: bool,
}

/// Adds a cluster and generates its ids. Repeating the request changes nothing. A request for an existing
/// cluster with different values is refused.
pub fn register_cluster(
    inventory: &Inventory,
    request: &RegisterCluster,
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    let mut lines = Vec::new();
    let addresses = deduplicate(&request.servers, &mut lines)?;
    check_config_known(inventory, request.config.as_ref())?;
    if let Some(present) = inventory.clusters.get(&request.name) {
        check_same(present, &addresses, request)?;
        lines.push(format!("cluster {}: already registered", request.name));
        let mut after = inventory.clone();
        if !present.founded && request.tablets == Some(default_tablets(addresses.len())) {
            after
                .clusters
                .entry(request.name.clone())
                .and_modify(|cluster| cluster.has_chosen_tablets = true);
        }
        return Ok(EditOutcome::from(inventory, after, lines));
    }
    check_size(addresses.len())?;
    check_addresses_free(inventory, &addresses, None)?;
    let replicas = request.replicas.unwrap_or(DEFAULT_REPLICAS);
    let tablets = request.tablets.unwrap_or_else(|| default_tablets(addresses.len()));
    check_replicas_and_tablets(replicas, tablets)?;
    let mut after = inventory.clone();
    after.clusters.insert(
        request.name.clone(),
        Cluster {
            id: ClusterId(fresh()),
            replicas,
            tablets,
            has_chosen_tablets: request.tablets == Some(default_tablets(addresses.len())),
            servers: initial_members(&addresses, fresh),
            removed: Vec::new(),
            next_node_id: NodeId(addresses.len() as u64 + 1),
            config: request.config.clone(),
            parameters: request.parameters.clone(),
            founded: false,
        },
    );
    check_cluster(inventory, &after, &request.name)?;
    check_new(&request.parameters)?;
    register_unknown_hosts(&mut after, &request.name, &addresses, &mut lines);
    warn_of_low_redundancy(replicas, &addresses, &mut lines);
    Ok(EditOutcome::from(inventory, after, lines))
}

fn initial_members(addresses: &[NodeAddress], fresh: UuidSource<'_>) -> Vec<Server> {
    let initial_member = |(index, address): (usize, &NodeAddress)| {
        Server::new(MemberNo(index as u32), NodeId(index as u64 + 1), NodeUuid(fresh()), address.clone())
    };
    addresses.iter().enumerate().map(initial_member).collect()
}

/// Returns the typed addresses, and refuses an empty list or duplicates. A list in which every address
/// appears twice in a row is accepted, because the PAXOS shell requires that form (for UDP and TCP) and its
/// scripts must keep working.
pub(super) fn deduplicate(
    typed: &[NodeAddress],
    lines: &mut Vec<String>,
) -> Result<Vec<NodeAddress>, EditError> {
    if typed.is_empty() {
        return Err(EditError::Nothing { noun: "server" });
    }
    let pairs = typed.chunks(2);
    if typed.len() > 1 && pairs.clone().all(|pair| pair.len() == 2 && pair[0] == pair[1]) {
        lines.push(
            "each server is listed twice (UDP and TCP, as in the PAXOS shell); duplicates ignored".into(),
        );
        return deduplicate(&pairs.map(|pair| pair[0].clone()).collect::<Vec<_>>(), lines);
    }
    let mut seen = BTreeSet::new();
    match typed.iter().find(|address| !seen.insert(*address)) {
        Some(address) => Err(EditError::AddressTwice { address: address.clone() }),
        None => Ok(typed.to_vec()),
    }
}

/// Checks that no cluster other than `own` has a server at any of these addresses.
pub(super) fn check_addresses_free(
    inventory: &Inventory,
    addresses: &[NodeAddress],
    own: Option<&ClusterName>,
) -> Result<(), EditError> {
    for (cluster, present) in inventory.clusters.iter().filter(|(name, _)| own != Some(*name)) {
        if let Some(server) = present.servers.iter().find(|s| addresses.contains(&s.address)) {
            return Err(EditError::AddressTaken {
                address: server.address.clone(),
                cluster: cluster.clone(),
                number: server.number,
            });
        }
    }
    Ok(())
}

/// Checks the limit on servers per cluster. During a replacement, both the old and the new server count.
pub(super) fn check_size(servers: usize) -> Result<(), EditError> {
    if servers > SERVERS_MAX {
        let rule = format!("a cluster has {SERVERS_MAX} at most");
        return Err(EditError::BadValue { what: format!("number of servers '{servers}'"), rule });
    }
    Ok(())
}

/// Validates the numbers of replicas and tablets, both for commands and for the inventory file.
pub(crate) fn check_replicas_and_tablets(replicas: u32, tablets: u16) -> Result<(), EditError> {
    let bad = |what: String, rule: String| Err(EditError::BadValue { what, rule });
    if replicas == 0 || replicas > REPLICAS_MAX {
        return bad(format!("replicas '{replicas}'"), format!("a number from 1 to {REPLICAS_MAX}"));
    }
    if tablets == 0 || tablets > TABLETS_MAX {
        return bad(format!("tablets '{tablets}'"), format!("a number from 1 to {TABLETS_MAX}"));
    }
    Ok(())
}

fn check_config_known(inventory: &Inventory, config: Option<&ConfigName>) -> Result<(), EditError> {
    match config.filter(|config| !inventory.configs.contains_key(config)) {
        Some(unknown) => Err(unknown_config(inventory, unknown)),
        None => Ok(()),
    }
}

/// Returns the line with which an edit reports a host that it has registered for a server.
pub fn new_host_line(address: &HostAddress, user: &str) -> String {
    format!("host {address}: registered with user {user}")
}

/// Registers the servers' hosts if they are unknown, and adds them all to the host group named after the
/// cluster. The PAXOS shell does the same.
pub(super) fn register_unknown_hosts(
    after: &mut Inventory,
    cluster: &ClusterName,
    addresses: &[NodeAddress],
    lines: &mut Vec<String>,
) {
    let hosts: BTreeSet<_> = addresses.iter().map(|address| address.host.clone()).gather();
    for address in hosts {
        let host = after.hosts.entry(address.clone()).or_insert_with(|| {
            lines.push(new_host_line(&address, crate::wanted::model::DEFAULT_USER));
            Host { local: address.as_str() == crate::wanted::model::THIS_MACHINE, ..Host::with_defaults() }
        });
        if !host.group.iter().any(|group| group == cluster.as_str()) {
            host.group.push(cluster.to_string());
            host.group.order();
        }
    }
}

fn warn_of_low_redundancy(replicas: u32, addresses: &[NodeAddress], lines: &mut Vec<String>) {
    let servers = addresses.len();
    if replicas as usize > servers {
        let has = if servers == 1 { "1 server has" } else { "every server has" };
        lines.push(format!(
            "{replicas} replicas configured: with fewer than {replicas} servers, {has} all data"
        ));
    }
    match replicas.min(servers as u32) {
        1 => lines.push("1 replica: losing a server loses its data".into()),
        2 => lines.push(
            "2 replicas: losing one server loses no data, but its tablets stop until it is back".into(),
        ),
        _ => {}
    }
    let hosts: BTreeSet<_> = addresses.iter().map(|address| &address.host).gather();
    if hosts.len() > 1
        && servers == 2 * hosts.len()
        && addresses.chunks(2).all(|two| two[0].host == two[1].host)
    {
        lines.push("every address is a server: leave out those that are meant for UDP".into());
    }
    if hosts.len() < addresses.len() {
        let host_count = counted(hosts.len(), "host");
        lines.push(format!(
            "{} servers on {host_count}: losing one host loses several servers",
            addresses.len()
        ));
    }
}

fn check_same(
    present: &Cluster,
    addresses: &[NodeAddress],
    request: &RegisterCluster,
) -> Result<(), EditError> {
    let mut differences = Vec::new();
    let registered: Vec<&NodeAddress> = present.servers.iter().map(|s| &s.address).collect();
    let is_same_set =
        registered.len() == addresses.len() && addresses.iter().all(|a| registered.contains(&a));
    if !is_same_set {
        differences.push(format!("current servers: {}", join(registered.iter(), " ")));
    }
    if request.replicas.is_some_and(|r| r != present.replicas) {
        differences.push(format!("it has {}", counted(present.replicas, "replica")));
    }
    if request.tablets.is_some_and(|t| t != present.tablets) {
        differences.push(format!("current tablets: {}", present.tablets));
    }
    if request.config.as_ref().is_some_and(|config| present.config.as_ref() != Some(config)) {
        differences.push(match &present.config {
            Some(config) => format!("it is attached to configuration group {config}"),
            None => "it is attached to no configuration group".into(),
        });
    }
    // The request for a standby has its primary's fitted values, which the first attempt has replaced.
    for (name, value) in &fitted::chosen(&request.parameters) {
        if present.parameters.get(name) != Some(value) {
            differences.push(format!("{name} differs"));
        }
    }
    let advice = format!("modify cluster -n {} …     (except its servers)", request.name);
    EditError::require_same(format!("cluster {}", request.name), differences, advice)
}

/// Changes a cluster's parameters or configuration group. After bootstrap, the tablets cannot change, and
/// `value_max_bytes` can only rise. Nodes receive the change with the next `deploy` or `apply config`. Only
/// the latter changes the number of replicas.
pub fn modify_cluster(inventory: &Inventory, request: &ModifyCluster) -> Result<EditOutcome, EditError> {
    let mut after = inventory.clone();
    let cluster =
        after.clusters.get_mut(&request.name).ok_or_else(|| unknown_cluster(inventory, &request.name))?;
    if cluster.founded && request.tablets.is_some_and(|tablets| tablets != cluster.tablets) {
        let why = "it was set when the cluster first started; ring split and grow add tablets";
        return Err(EditError::Fixed { what: "the number of tablets", cluster: request.name.clone(), why });
    }
    cluster.replicas = request.replicas.unwrap_or(cluster.replicas);
    if let Some(tablets) = request.tablets.filter(|_| !cluster.founded) {
        cluster.tablets = tablets;
        cluster.has_chosen_tablets = tablets == default_tablets(cluster.servers.len());
    }
    check_replicas_and_tablets(cluster.replicas, cluster.tablets)?;
    request.config.apply_optional(&mut cluster.config);
    // Until the first start, the operator's choices replace the limits of a new cluster.
    let keeps_limit = request.set.get(VALUE_MAX) == cluster.parameters.get(VALUE_MAX);
    let is_new = !cluster.founded && !keeps_limit && remove_initial_limits(&mut cluster.parameters);
    let unsets_limit = request.unset.iter().any(|name| name == VALUE_MAX);
    let chooses_limit = is_new || (!cluster.founded && !unsets_limit && request.set.contains_key(VALUE_MAX));
    change(&mut cluster.parameters, &request.set, &request.unset)?;
    if let Change::Set(config) = &request.config {
        check_config_known(inventory, Some(config))?;
        prefer_group(&mut after, &request.name, &inventory.configs[config]);
    }
    let mut lines = Vec::new();
    if chooses_limit {
        extend_limit_to_memcached(&mut after, &request.name);
    }
    if is_new && !unsets_limit {
        lines.extend(add_initial_limits(&mut after, &request.name));
    }
    lines.extend(keep_initial_limits(inventory, &mut after, &request.name, &request.set));
    keep_memcached_limit(inventory, &mut after, &request.name);
    lines.extend(fit_segments(&mut after, &request.name, &request.set));
    check_cluster(inventory, &after, &request.name)?;
    lines.extend(super::quotas::removal_note(inventory, &after, &request.name, &request.set));
    lines.extend(unused_namespace_notes(&after, request));
    lines.extend(apply_hint(&after, &request.name).filter(|_| *inventory != after));
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Returns a note for each name in a new value of `pipelines_by_slot` that no registered pair uses. The edit
/// still succeeds, because a slave that has joined with a token may use the namespace.
fn unused_namespace_notes(inventory: &Inventory, request: &ModifyCluster) -> Vec<String> {
    let Some(Setting::Text(list)) = request.set.get(Parameters::PIPELINES_BY_SLOT) else {
        return Vec::new();
    };
    let is_used =
        |name| inventory.pairs_of(&request.name).any(|pair| Parameters::is_namespace_of(name, pair));
    Parameters::names_in(list)
        .filter(|name| *name != "none" && !is_used(name))
        .map(|name| format!("note: no registered pair of {} has the namespace {name}", request.name))
        .collect()
}

/// Removes a cluster from the inventory. Refused while slaves use it or it is installed.
pub fn unregister_cluster(
    inventory: &Inventory,
    request: &UnregisterCluster,
) -> Result<EditOutcome, EditError> {
    let cluster = known_cluster(inventory, &request.name)?;
    let slaves = inventory.slaves_of(&request.name);
    if !slaves.is_empty() {
        return Err(EditError::InUse {
            what: format!("cluster {}", request.name),
            by: slaves.iter().map(|id| format!("slave {id}")).collect(),
            first: slaves.iter().map(|id| format!("unregister slave --id {id}")).collect(),
        });
    }
    if !request.forget && (cluster.founded || cluster.servers.iter().any(|s| s.deployed.is_some())) {
        return Err(EditError::Deployed {
            what: format!("cluster {}", request.name),
            remove: format!("destroy cluster -n {}", request.name),
        });
    }
    let mut after = inventory.clone();
    after.clusters.remove(&request.name);
    for host in after.hosts.values_mut() {
        host.group.retain(|group| group != request.name.as_str());
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}
