//! Fits a new cluster to its hosts, and compares an existing cluster with them.
//!
//! *Invariant:* once a server is installed, only the operator changes the cluster's sizes.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::{count, join};
use dkc_base::units::{Unit, format_size};
use dkc_cluster::config::sizing::{self, Fit, HostSize, SharedHost};
use dkc_cluster::config::{Parameter, Parameters, Setting};

use crate::edit::{EditOutcome, TABLETS_MAX, default_tablets};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::reports::check::{Finding, Grade};
use crate::wanted::fitted;
use crate::wanted::model::{Cluster, Inventory, Overrides};

const MEMORY: &str = "memory_bytes";
/// The parameters that a plan shows.
const SHOWN: [&str; 3] = [MEMORY, "connections_max", "merge_bytes_per_s"];

/// The hosts whose sizes are known.
pub type HostSizes = BTreeMap<HostAddress, HostSize>;

/// Returns whether the cluster is registered and has no installed server.
pub fn is_new(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> bool {
    inventory.clusters.get(name).is_some_and(|cluster| !cluster.founded)
        && inventory.servers_of(name).iter().all(|node| {
            inventory.deployed_of(node).is_none() && observed.node(node).is_none_or(|view| !view.exists)
        })
}

fn parameters(inventory: &Inventory, name: &ClusterName) -> Parameters {
    inventory.clusters.get(name).and_then(|it| inventory.parameters_of(it).ok()).unwrap_or_default()
}

fn shared_host(
    inventory: &Inventory,
    name: &ClusterName,
    address: &HostAddress,
    size: HostSize,
) -> SharedHost {
    let mut host = SharedHost { size, servers: 0, other_servers: 0, other_bytes: 0 };
    for node in inventory.nodes_on(address) {
        if !node.is_server() {
            host.other_bytes += parameters(inventory, node.cluster()).slave_memory_bytes;
        } else if node.cluster() == name {
            host.servers += 1;
        } else {
            host.other_servers += 1;
            host.other_bytes += parameters(inventory, node.cluster()).memory_bytes;
        }
    }
    host
}

/// Returns the cluster with the parameters that suit its hosts, or `None` if a size is unknown. It drops
/// values that were fitted to other hosts, such as the values that a standby has copied from its primary.
fn refit(inventory: &Inventory, name: &ClusterName, sizes: &HostSizes) -> Option<(Cluster, Fit)> {
    let mut cluster = inventory.clusters.get(name)?.clone();
    let backup_node = cluster.parameters.remove_entry(crate::wanted::backup_node::RECORD);
    let moves = cluster.parameters.remove_entry(crate::wanted::twins::RECORD);
    let plain_apps = cluster.parameters.remove_entry(crate::wanted::plain_apps::RECORD);
    cluster.parameters = fitted::chosen(&cluster.parameters);
    cluster.parameters.extend(moves.into_iter().chain(plain_apps));
    cluster.parameters.extend(backup_node.filter(|_| inventory.recorded_backup_node(name).is_some()));
    let hosts = inventory.hosts_of(inventory.servers_of(name));
    let hosts = hosts.iter().map(|host| Some(shared_host(inventory, name, host, *sizes.get(host)?)));
    let hosts: Vec<SharedHost> = hosts.collect::<Option<_>>()?;
    let mut fit = sizing::fit(&hosts, cluster.replicas, &inventory.overrides_of(&cluster))?;
    fit.tablets = fit.tablets.min(TABLETS_MAX.into());
    fitted::record(&mut cluster.parameters, fit.parameters.clone());
    Some((cluster, fit))
}

/// Gives a new cluster the sizes that suit its hosts. The edit's lines show them.
pub fn fit_cluster(inventory: &Inventory, name: &ClusterName, sizes: &HostSizes) -> EditOutcome {
    let mut after = inventory.clone();
    let Some((mut cluster, fit)) = refit(inventory, name, sizes) else {
        let line =
            format!("{name} is not fitted to its hosts, because not all of them have reported their size");
        return EditOutcome::from(inventory, after, vec![line]);
    };
    if !cluster.has_chosen_tablets && cluster.tablets == default_tablets(cluster.servers.len()) {
        cluster.tablets = fit.tablets as u16;
    }
    let (threads, tablets) =
        (count(fit.threads, "worker thread"), count(usize::from(cluster.tablets), "tablet"));
    after.clusters.insert(name.clone(), cluster);
    let all = parameters(&after, name);
    let rows = SHOWN.into_iter().filter_map(Parameter::named);
    let mut shown: Overrides = rows.map(|row| (row.name.to_owned(), row.value_in(&all))).gather();
    shown.extend(fit.parameters);
    let lines = vec![
        format!("{name} is sized for servers with {}: {threads}, {tablets}", describe(fit.share)),
        format!("{name} gets {}", assignments(&shown)),
    ];
    EditOutcome::from(inventory, after, lines)
}

fn describe(size: HostSize) -> String {
    format!("{} and {}", count(size.cores, "core"), format_size(size.memory_bytes))
}

fn assignments(values: &Overrides) -> String {
    join(
        values.iter().filter_map(|(name, it)| Some(format!("{name}={}", Parameter::named(name)?.spell(it)))),
        " ",
    )
}

fn change_advice(inventory: &Inventory, name: &ClusterName, values: &Overrides) -> String {
    let apply = inventory.is_bootstrapped(name).then(|| format!(", then apply config -c {name}"));
    format!("modify config -c {name} {}{}", assignments(values), apply.unwrap_or_default())
}

/// Reports a host on which the budget takes more than two thirds of a server's memory. The grade is `Fail` if
/// a budget that dkc has fitted to other hosts exceeds that memory.
pub fn small_host(
    inventory: &Inventory,
    name: &ClusterName,
    address: &HostAddress,
    size: HostSize,
) -> Option<Finding> {
    let host = shared_host(inventory, name, address, size);
    let (budget, available) = (parameters(inventory, name).memory_bytes, host.share().memory_bytes);
    let mut suited = sizing::fit(&[host], 1, &Overrides::new())?.parameters;
    let suited = suited.remove(MEMORY).unwrap_or(Setting::Number(Parameters::default().memory_bytes));
    if budget <= available / 3 * 2 || matches!(suited, Setting::Number(bytes) if bytes >= budget) {
        return None;
    }
    let is_refused =
        budget > available && fitted::values(&inventory.clusters.get(name)?.parameters).contains_key(MEMORY);
    Some(Finding {
        host: address.clone(),
        grade: if is_refused { Grade::Fail } else { Grade::Warn },
        topic: "cluster",
        what: format!(
            "{address} may run out of memory: it has {} for a server, and {name} has memory_bytes={}",
            format_size(available),
            Unit::Bytes.spell(budget)
        ),
        advice: Some(change_advice(inventory, name, &Overrides::from([(MEMORY.to_owned(), suited)]))),
    })
}

/// Advises a cluster that is too large for a host, or that leaves much of its hosts unused.
pub fn findings(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    sizes: &HostSizes,
) -> Vec<Finding> {
    if is_new(inventory, observed, name) {
        return Vec::new();
    }
    let small = sizes.iter().filter_map(|(address, size)| small_host(inventory, name, address, *size));
    let mut all = Vec::from_iter(small.map(|found| Finding { grade: Grade::Warn, ..found }));
    let Some(((_, mut fit), host)) = refit(inventory, name, sizes).zip(sizes.keys().next()) else {
        return all;
    };
    let mut add = |grade, what, advice| {
        all.push(Finding { host: host.clone(), grade, topic: "cluster", what, advice: Some(advice) })
    };
    let present = parameters(inventory, name);
    fit.parameters.retain(|name, suited| {
        match (Parameter::named(name).map(|row| row.value_in(&present)), suited) {
            (Some(Setting::Number(now @ 1..)), Setting::Number(suited)) => *suited > now + now / 2,
            _ => false,
        }
    });
    if !fit.parameters.is_empty() {
        let what = format!("{name} could use more of its hosts, where a server has {}", describe(fit.share));
        add(Grade::Warn, what, change_advice(inventory, name, &fit.parameters));
    }
    let tablets = RingFacts::of(inventory, observed, name).map(|facts| facts.view.ring.tablets.len());
    let has_many_threads = fit.tablets > default_tablets(inventory.members_of(name).len()).into();
    if let Some(tablets) = tablets.filter(|tablets| has_many_threads && *tablets < fit.tablets) {
        let (has, Fit { tablets, threads, .. }) = (count(tablets, "tablet"), fit);
        let what = format!("{name} has {has}; spread writes need {tablets} to use {threads} worker threads");
        add(Grade::Ok, what, "help ring split".into());
    }
    all
}
