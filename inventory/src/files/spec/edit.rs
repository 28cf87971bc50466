//! Brings a cluster's description into the inventory, for `apply FILE`.
//!
//! The edit adds and changes entries. Servers and slaves that the description no longer lists stay in the
//! inventory until the plan has removed them from the cluster.

use dkc_base::ids::{HostAddress, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, Parameters, PasswordHash, Setting};
use dkc_kv::VALUE_MAX_BYTES_LIMIT;

use super::slaves::match_slaves;
use super::{AppSpec, BackupSpec, ClusterSpec, HostSpec};
use crate::edit::{
    Change, EditError, EditOutcome, ModifyCluster, ModifyHost, RegisterCluster, UnregisterSlave, UuidSource,
    add_members, apply_to_host, check_host, kept_settings, modify_cluster, register_cluster, set_backup_node,
    unregister_slave,
};
use crate::wanted::fitted;
use crate::wanted::model::{Host, Inventory, THIS_MACHINE, this_machine};
use crate::wanted::plain_apps::PlainApps;
use crate::wanted::record::Record;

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
    edited.lines.extend(app_lines(inventory, &after, spec));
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
    let is_listed = spec.slave_hosts().any(|host| *host == local_host);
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
    if set.contains_key(PlainApps::NAME) {
        // The applications add their own names to that list.
        let mut listed = PlainApps::read(&set);
        let present = PlainApps::read(&cluster.parameters).0.into_iter();
        listed.0.extend(present.filter(|name| spec.apps.contains_key(name)));
        listed.store(&mut set);
    }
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

/// Names the address of each new application, which the description may not show.
fn app_lines(before: &Inventory, after: &Inventory, spec: &ClusterSpec) -> Vec<String> {
    let line = |(name, app): (&String, &AppSpec)| {
        let Pair { listen, namespace, .. } = app.open_pair(name).ok()?;
        let namespace = after.serving_namespace(&spec.cluster, &namespace);
        let is_new = before.pairs_of(&spec.cluster).all(|pair| pair.namespace != namespace);
        is_new.then(|| format!("the application {name} connects to {listen}"))
    };
    spec.apps.iter().filter_map(line).collect()
}
