//! Brings a cluster's description into the inventory, for `apply FILE`.
//!
//! The edit adds and changes entries. Servers and slaves that the description no longer lists stay in the
//! inventory until the plan has removed them from the cluster.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeUuid, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, Parameters, PasswordHash, Setting};
use dkc_cluster::meta::ENROLLED_ID_FIRST;
use dkc_kv::VALUE_MAX_BYTES_LIMIT;

use super::{BackupSpec, ClusterSpec, HostSpec, PairSpec};
use crate::edit::{
    Change, EditError, EditOutcome, ModifyCluster, ModifyHost, RegisterCluster, UnregisterSlave, UuidSource,
    add_members, apply_to_host, check_free, check_host, check_listen, is_same_listener, keep_open_socket,
    kept_settings, modify_cluster, register_cluster, set_backup_node, unregister_slave, validate_pairs,
};
use crate::wanted::fitted;
use crate::wanted::model::{Host, Inventory, Slave, THIS_MACHINE, this_machine};
use crate::wanted::siblings::adopt_password;

/// Commands such as `upgrade` set these parameters, so they stay unless a description names them.
const KEPT_PARAMETERS: [&str; 9] = [
    Parameters::APPS_WITHOUT_TLS,
    Parameters::BACKUP_NODE,
    "fitted_parameters",
    dkc_cluster::config::FormatHold::PARAMETER,
    Parameters::MEMCACHED_VALUE_MAX,
    Parameters::MOVED_NAMESPACES,
    Parameters::PIPELINES_BY_SLOT,
    Parameters::SLAVE_WORKER_THREADS,
    Parameters::WORKER_THREADS,
];

/// The result of [`match_spec`].
#[derive(Debug, Clone, PartialEq)]
pub struct SpecEdit {
    /// The inventory with the description's additions and changes.
    pub outcome: EditOutcome,
    /// The slaves of a running cluster that the description does not list.
    pub retired: Vec<SlaveId>,
}

/// Registers the hosts that a description uses, and applies its host settings.
pub fn spec_hosts(inventory: &Inventory, spec: &ClusterSpec) -> Result<EditOutcome, EditError> {
    let mut after = inventory.clone();
    for address in spec.node_hosts().into_iter().chain(spec.hosts.keys().cloned()) {
        let is_here = address.as_str() == THIS_MACHINE;
        // A slave on this machine needs no host entry.
        if !is_here
            || spec.hosts.contains_key(&address)
            || spec.servers.iter().any(|item| item.host == address)
        {
            after.hosts.entry(address).or_insert_with(|| Host { local: is_here, ..Host::with_defaults() });
        }
    }
    let mut lines = Vec::new();
    for (address, settings) in &spec.hosts {
        let (Some(settings), Some(host)) = (settings, after.hosts.get_mut(address)) else { continue };
        let before = host.clone();
        apply_to_host(host, &host_change(address, &before, settings)?);
        check_host(host)?;
        if inventory.hosts.contains_key(address) && *host != before && !inventory.nodes_on(address).is_empty()
        {
            lines.extend(kept_settings(address, &before, host));
        }
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

fn host_change(address: &HostAddress, present: &Host, wanted: &HostSpec) -> Result<ModifyHost, EditError> {
    fn set<T: Clone>(value: &Option<T>) -> Change<T> {
        value.clone().map_or(Change::Keep, Change::Set)
    }
    let is_pinned = !present.host_key.is_empty();
    if is_pinned
        && !wanted.host_key.is_empty()
        && !wanted.host_key.iter().any(|item| present.host_key.contains(item))
    {
        return Err(EditError::Different {
            what: format!("host {address}"),
            differences: vec![format!("its pinned host key is {}", present.host_key.join(", "))],
            modify: format!(
                "find out why the description has another key; if it is right: trust update {address}"
            ),
        });
    }
    Ok(ModifyHost {
        hosts: vec![address.clone()],
        user: set(&wanted.user),
        port: set(&wanted.port),
        group: Change::Keep,
        host_key: if is_pinned { Change::Keep } else { Change::Set(wanted.host_key.clone()) },
        accept_new: set(&wanted.accept_new),
        sudo_password: set(&wanted.sudo_password),
        data_dir: set(&wanted.data_dir),
        zone: set(&wanted.zone),
        local: set(&wanted.local),
    })
}

/// Adds the description's cluster, servers and slaves, and changes parameters and pairs to match it.
/// `new_password` is called with the slave and the listen address of each pair that gets its first password.
pub fn match_spec(
    inventory: &Inventory,
    spec: &ClusterSpec,
    fresh: UuidSource<'_>,
    new_password: &mut dyn FnMut(SlaveId, &str) -> PasswordHash,
) -> Result<SpecEdit, EditError> {
    let name = &spec.cluster;
    let mut edited = spec_hosts(inventory, spec)?;
    check_local_slaves(&edited.inventory, spec)?;
    let is_bootstrapped = inventory.is_bootstrapped(name);
    if inventory.clusters.contains_key(name) {
        let settings = match_settings(&edited.inventory, spec)?;
        edited = edited.and(settings);
    }
    let servers = if is_bootstrapped {
        add_members(&edited.inventory, name, &spec.servers, fresh)?
    } else {
        let is_new = !inventory.clusters.contains_key(name);
        let request = RegisterCluster {
            name: name.clone(),
            servers: spec.servers.clone(),
            replicas: spec.replicas,
            tablets: spec.tablets,
            config: None,
            parameters: if is_new { spec.parameters.clone() } else { Default::default() },
        };
        register_cluster(&edited.inventory, &request, fresh)?
    };
    edited = edited.and(servers);
    let mut after = edited.inventory.clone();
    let mut retired = match_slaves(&mut after, spec, fresh, new_password)?;
    if let BackupSpec::On { host, settings, .. } = &spec.backup {
        let backup = set_backup_node(&after, name, host, settings.clone(), fresh)?;
        after = backup.inventory;
        edited.lines.extend(backup.lines);
    }
    retired.extend(after.recorded_backup_node(name).iter().flat_map(|record| record.retired(&after)));
    if spec.backup == BackupSpec::Off && after.recorded_backup_node(name).is_some() {
        let record = after.backup_node_of(name).ok_or_else(|| EditError::BadValue {
            what: "backup section".into(),
            rule: format!(
                "the backup node was not found; to revoke it: fetch, then backup disable -n {name}"
            ),
        })?;
        retired.push(record.id);
        after.remove_backup_record(name);
    }
    if !is_bootstrapped {
        for id in retired.drain(..) {
            after = unregister_slave(&after, &UnregisterSlave { id, forget: false })?.inventory;
        }
    }
    after.generation = inventory.generation;
    Ok(SpecEdit { outcome: EditOutcome::from(inventory, after, edited.lines), retired })
}

/// Refuses a new slave on `localhost` for a cluster elsewhere. The name means another machine to each
/// operator, so their runs would remove each other's slaves.
fn check_local_slaves(inventory: &Inventory, spec: &ClusterSpec) -> Result<(), EditError> {
    let local_host = this_machine();
    let is_listed = spec.slaves.iter().any(|slave| slave.hosts.contains(&local_host))
        || spec.backup.host() == Some(&local_host);
    let is_known = inventory.nodes_on(&local_host).iter().any(|node| *node.cluster() == spec.cluster);
    let is_remote =
        spec.servers.iter().any(|item| inventory.host(&item.host).is_some_and(|host| !host.local));
    if is_listed && is_remote && !is_known {
        let rule =
            "it is another machine for each operator; use the address under which the servers see it".into();
        return Err(EditError::BadValue { what: format!("slave host {local_host}"), rule });
    }
    Ok(())
}

/// Matches the replicas and parameters. Parameters that already have the wanted values stay as they are
/// written, so the cluster keeps its configuration group.
fn match_settings(inventory: &Inventory, spec: &ClusterSpec) -> Result<EditOutcome, EditError> {
    let cluster = &inventory.clusters[&spec.cluster];
    let mut request = ModifyCluster::parameters(spec.cluster.clone(), Default::default(), Vec::new());
    request.replicas = spec.replicas;
    request.tablets = spec.tablets.filter(|_| !cluster.founded);
    let mut lines = Vec::new();
    let (mut set, now) = (spec.parameters.clone(), inventory.parameters_of(cluster).unwrap_or_default());
    // The same quotas can be written in many ways.
    let quotas = Parameters::with_overrides(&set).and_then(|wanted| wanted.quotas());
    if quotas.is_ok_and(|quotas| Ok(inventory.follow_quotas(&spec.cluster, &quotas)) == now.quotas()) {
        set.remove("quotas");
        if now.quotas != Parameters::default().quotas {
            set.insert("quotas".into(), Setting::Text(now.quotas.clone()));
        }
    }
    // A description that does not name the limit of values keeps the limit of a new cluster.
    if now.value_max_bytes == VALUE_MAX_BYTES_LIMIT as u64 {
        set.extend(Parameters::initial_limits(&spec.parameters));
    }
    // The values that were fitted to the hosts stay unless the description names them.
    let sizes = fitted::values(&cluster.parameters);
    let mut kept = inventory.overrides_of(cluster);
    kept.retain(|name, _| KEPT_PARAMETERS.contains(&name.as_str()));
    for (name, value) in kept.into_iter().chain(sizes.clone()) {
        set.entry(name).or_insert(value);
    }
    if Parameters::with_overrides(&set).as_ref() != Ok(&now) {
        request.unset = cluster.parameters.keys().cloned().collect();
        fitted::unmark(&mut set, &spec.parameters);
        request.set = set;
        request.config = Change::Reset;
        let detached = |group| format!("{} leaves the configuration group {group}", spec.cluster);
        lines.extend(cluster.config.as_ref().map(detached));
    } else {
        // A fitted value that the description repeats becomes the operator's choice.
        request.set = sizes.into_iter().filter(|(name, _)| spec.parameters.contains_key(name)).gather();
    }
    Ok(EditOutcome { lines, ..modify_cluster(inventory, &request)? })
}

/// Gives each described slave an entry with its pairs, and returns the entries that are left over.
fn match_slaves(
    inventory: &mut Inventory,
    spec: &ClusterSpec,
    fresh: UuidSource<'_>,
    new_password: &mut dyn FnMut(SlaveId, &str) -> PasswordHash,
) -> Result<Vec<SlaveId>, EditError> {
    let mut wanted = Vec::new();
    for slave in &spec.slaves {
        let mut pairs: Vec<Pair> = slave.pairs.iter().map(PairSpec::pair).collect::<Result<_, _>>()?;
        pairs.iter_mut().for_each(|pair| inventory.follow_pair(&spec.cluster, pair));
        wanted.extend(slave.hosts.iter().map(|host| (host, &slave.pairs, pairs.clone(), None)));
    }
    let mut left: BTreeSet<SlaveId> = inventory.proxies_of(&spec.cluster).into_iter().gather();
    left.retain(|id| *id < ENROLLED_ID_FIRST);
    // A slave is identified by its host. Among several on one host, a shared listen address decides.
    for needs_listener in [true, false] {
        for (host, _, pairs, id) in wanted.iter_mut().filter(|(.., id)| id.is_none()) {
            let is_selected = |slave: &Slave| {
                slave.host.clone().unwrap_or_else(this_machine) == **host
                    && (!needs_listener
                        || pairs.iter().any(|pair| pair_with_same_listener(&slave.pairs, pair).is_some()))
            };
            *id = left.iter().copied().find(|id| is_selected(&inventory.slaves[id]));
            left.retain(|other| Some(*other) != *id);
        }
    }
    let mut matched = Vec::new();
    for (host, specs, mut pairs, id) in wanted {
        let id = id
            .or_else(|| (0..).map(SlaveId).find(|id| !inventory.slaves.contains_key(id)))
            .unwrap_or_default();
        let before = inventory.slaves.get(&id).map_or(&[][..], |slave| &slave.pairs);
        for pair in &mut pairs {
            pair_with_same_listener(before, pair).inspect(|present| keep_open_socket(present, pair));
        }
        for (pair, _) in pairs.iter_mut().zip(specs).filter(|(_, spec)| spec.password) {
            let present = pair_with_same_listener(before, pair);
            pair.old_password_sha256 = present.and_then(|present| present.old_password_sha256);
            if let Some(password) = present.and_then(|present| present.password_sha256) {
                pair.password_sha256 = Some(password);
                continue;
            }
            // Only a pair with a password has siblings. One of the two following steps replaces this one.
            pair.password_sha256 = Some(PasswordHash::of(b""));
            if adopt_password(inventory, &spec.cluster, id, pair).is_none() {
                pair.password_sha256 = Some(new_password(id, &pair.listen));
            }
        }
        let slave = inventory
            .slaves
            .entry(id)
            .or_insert_with(|| Slave::new(spec.cluster.clone(), Some(host.clone()), NodeUuid(fresh())));
        // The order of pairs has no meaning, so another order is no change.
        if pairs.len() != slave.pairs.len() || !slave.pairs.iter().all(|pair| pairs.contains(pair)) {
            slave.pairs = pairs;
        }
        matched.push(id);
    }
    for id in matched {
        validate_pairs(&inventory.slaves[&id], id)?;
        for pair in &inventory.slaves[&id].pairs {
            check_listen(pair)?;
            check_free(inventory, id, &pair.listen)?;
        }
    }
    Ok(left.into_iter().collect())
}

fn pair_with_same_listener<'a>(among: &'a [Pair], pair: &Pair) -> Option<&'a Pair> {
    among.iter().find(|other| is_same_listener(&other.listen, &pair.listen))
}
