//! `check --production` adds the checklist for production to the findings about each cluster.
//!
//! *Invariant:* only evidence passes an item. Evidence that dkc could not collect is a failure, and a fact
//! that dkc cannot know is a warning that says so.

mod alerts;
mod authority;
mod backups;
mod boot;
mod item;
mod node;
mod ports;
mod sizes;
mod zones;

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::{NodeConfig, paths};
use dkc_inventory::check::Finding;
use dkc_inventory::enrolled::unknown_slaves;
use dkc_inventory::model::{Inventory, NodeName, this_machine};
use dkc_inventory::observed::{NodeView, ObservedState};
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::status::joined_slaves;

use self::item::Item;
use crate::commands::backup::node::place;
use crate::errors::CommandError;
use crate::execution::preflight;
use crate::execution::session::Session;
use crate::local::store::RECIPIENTS_FILE;
use crate::ui::numbers;

/// The topics in the order of the output.
const TOPICS: [&str; 9] =
    ["nodes", "backups", "backup test", "authority", "alerts", "zones", "boot", "sizes", "open ports"];

/// Each item with its topic and the nodes that share it. An item about the whole cluster has no nodes.
#[derive(Default)]
struct Checklist(Vec<(&'static str, Item, Vec<NodeName>)>);

impl Checklist {
    fn add(&mut self, topic: &'static str, item: Item) {
        self.0.push((topic, item, Vec::new()));
    }

    fn add_for(&mut self, node: &NodeName, topic: &'static str, item: Item) {
        match self.0.iter_mut().find(|entry| entry.0 == topic && entry.1 == item) {
            Some((_, _, nodes)) => nodes.push(node.clone()),
            None => self.0.push((topic, item, vec![node.clone()])),
        }
    }

    /// A finding belongs to the host of its first node, or of the cluster's first server.
    fn into_findings(mut self, inventory: &Inventory, name: &ClusterName) -> Vec<Finding> {
        self.0.order_by_key(|entry| TOPICS.iter().position(|topic| *topic == entry.0));
        let servers = inventory.servers_of(name);
        let findings = self.0.into_iter().map(|(topic, Item { grade, what, advice }, nodes)| {
            let host = nodes.first().or(servers.first()).and_then(|node| inventory.host_of(node));
            let is_whole = nodes.is_empty() || nodes == inventory.nodes_of(name);
            let subject = if is_whole { name.to_string() } else { preflight::listed(&nodes) };
            let what = format!("{subject}: {what}");
            Finding { host: host.unwrap_or_else(this_machine), grade, topic, what, advice }
        });
        findings.collect()
    }
}

/// Returns the checklist of a registered cluster. `of_hosts` has the findings of the ordinary checks.
pub(crate) async fn findings(
    session: &Session,
    inventory: &Inventory,
    observed: &ObservedState,
    details: &dkc_inventory::troubles::Details,
    name: &ClusterName,
    of_hosts: &[Finding],
) -> Result<Vec<Finding>, CommandError> {
    let (cluster, mut list) = (&inventory.clusters[name], Checklist::default());
    if !cluster.founded {
        list.add(
            "nodes",
            Item::fail("has never been started", format!("deploy, then start cluster -n {name}")),
        );
        return Ok(list.into_findings(inventory, name));
    }
    let (ring, now_ms) = (RingFacts::of(inventory, observed, name), dkc_platform::clock::now_ms());
    let mut backup_node = None;
    if let Some(record) = inventory.backup_node_of(name) {
        let report = details.backup_reports.get(&record.id).cloned().flatten();
        let place = place::for_admin(inventory, &record.node(), &record.settings.to)?.to_string();
        backup_node = Some(node::Node { record, report, place });
    }
    if let Some(node) = &backup_node {
        let file = session.store.dir().join(RECIPIENTS_FILE);
        let item = match session.store.backup_recipients() {
            Ok(listed) => node.outdated_keys(&listed, &file),
            Err(error) => Some(Item::warn(error.what, format!("correct or remove {}", file.display()))),
        };
        item.into_iter().for_each(|item| list.add("backups", item));
    }
    let own_alerts = backup_node.as_ref().map(node::Node::alerts).unwrap_or_default();
    let has_webhook = !own_alerts.is_empty();
    own_alerts.into_iter().for_each(|item| list.add("alerts", item));
    if let Some(item) = ring.as_ref().and_then(backups::of_standby) {
        list.add("backups", item);
    } else {
        let failed_test = backup_node.as_ref().and_then(node::Node::failed_test);
        let node_test = backup_node.as_ref().and_then(|node| node.passed_test(cluster.id));
        let stored = backups::Evidence::collect(session, inventory, name, ring.as_ref(), backup_node).await?;
        for item in stored.judge(name, now_ms) {
            list.add("backups", item);
        }
        let tests = session.store.last_backup_test(cluster.id)?.into_iter().chain(node_test);
        let test = tests.max_by_key(|test| test.tested_at_ms);
        list.add(
            "backup test",
            failed_test.unwrap_or_else(|| stored.judge_test(name, test.as_ref(), now_ms)),
        );
    }
    let node_figures = inventory.backup_node_of(name).and_then(|record| details.figures.get(&record.node()));
    if let Some(loss) = node_figures.and_then(|figures| figures.backup_findings.as_ref()?.loss.as_ref()) {
        list.add("backups", Item::fail(format!("backups are lost: {loss}"), format!("status -n {name}")));
    }
    list.add("authority", authority::judge(&session.store, name, cluster.id)?);

    let hosts = inventory.hosts_of(inventory.servers_of(name));
    let shares_machine = of_hosts.iter().any(|found| found.topic == "machine" && hosts.contains(&found.host));
    let placement = ring.as_ref().map(|ring| zones::Placement::of(inventory, ring, shares_machine));
    list.add("zones", placement.map_or_else(|| Item::unanswered(name), |it| zones::judge(name, &it)));

    add_nodes(&mut list, session, inventory, observed, name, has_webhook).await?;
    let outside =
        joined_slaves(inventory, observed, name).len() + unknown_slaves(inventory, observed, name).len();
    if outside > 0 {
        list.add("nodes", unregistered_slaves(name, outside));
    }
    Ok(list.into_findings(inventory, name))
}

async fn add_nodes(
    list: &mut Checklist,
    session: &Session,
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    has_webhook: bool,
) -> Result<(), CommandError> {
    let nodes = inventory.nodes_of(name);
    let host_sizes = preflight::measure(session, inventory, Some(observed), name).await?.unwrap_or_default();
    let replies = preflight::concurrently(inventory.hosts_of(&nodes).into_iter().map(|host| async move {
        let units = boot::enabled_units(session, &host, observed.facts(&host)?).await?;
        Some((host, units))
    }));
    let enabled: BTreeMap<HostAddress, String> = replies.await.into_iter().flatten().gather();
    let is_standby =
        RingFacts::of(inventory, observed, name).as_ref().and_then(backups::of_standby).is_some();
    for node in &nodes {
        let host = inventory.host_of(node).unwrap_or_else(this_machine);
        let Some(facts) = observed.facts(&host) else {
            list.add_for(node, "nodes", Item::unanswered(name));
            continue;
        };
        let view = facts.node(node);
        let (Some(status), Some(config)) = (&view.status, deployed_config(&view)) else {
            list.add_for(node, "nodes", unchecked_node(node, &view));
            continue;
        };
        let metrics = ports::metrics_listener(&config);
        let others = facts.nodes.iter().filter(|(other, view)| *other != node && view.is_running());
        let is_shared = others
            .filter_map(|(_, view)| ports::metrics_listener(&deployed_config(view)?))
            .any(|other| metrics.as_ref().is_some_and(|own| own.port == other.port));
        if let Some(metrics) = &metrics {
            list.add_for(node, "alerts", alerts::judge(name, metrics, facts, is_shared));
        } else if !has_webhook {
            let place = if inventory.backup_node_of(name).is_some() { "" } else { " --to PLACE" };
            let regular = if is_standby { " --no-continuous" } else { "" };
            let advice = format!("backup enable -n {name}{place}{regular} --webhook URL");
            list.add_for(node, "alerts", Item::fail("no webhook or metrics would report a problem", advice));
        }
        list.add_for(node, "boot", boot::judge(node, &host, facts, enabled.get(&host).map(String::as_str)));
        if let Some(server) = status.server() {
            list.add_for(node, "sizes", sizes::disk(name, &server.state, facts.disk_free_bytes));
            list.add_for(
                node,
                "sizes",
                sizes::memory(inventory, name, &host, host_sizes.get(&host).copied()),
            );
        }
        for listener in ports::listeners(&config) {
            list.add_for(node, "open ports", ports::judge(name, &listener, facts));
        }
    }
    Ok(())
}

fn deployed_config(view: &NodeView) -> Option<NodeConfig> {
    NodeConfig::parse(view.config_text.as_deref()?, paths::CONFIG).ok()
}

/// Reports a node that lacks a status or a valid configuration.
fn unchecked_node(node: &NodeName, view: &NodeView) -> Item {
    let start = match node {
        NodeName::Server(name, _) => format!("start cluster -n {name}"),
        NodeName::Slave(_, id) => format!("start slave --id {id}"),
    };
    if deployed_config(view).is_none() {
        Item::fail("no valid configuration is deployed", format!("deploy, then {start}"))
    } else if view.is_running() {
        Item::unanswered(node.cluster())
    } else {
        Item::fail("not running", start)
    }
}

fn unregistered_slaves(name: &ClusterName, count: usize) -> Item {
    Item::unknown(
        format!(
            "the alerts, start at boot and ports of {} outside the inventory",
            numbers::count(count, "slave")
        ),
        format!("check or adopt each of them: status slave -n {name}"),
    )
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::*;

    #[test]
    fn nodes_without_evidence_do_not_pass() {
        for node in ["c0-0", "c0-slave0"] {
            unchecked_node(&node.parse().unwrap(), &NodeView::default()).assert(Grade::Fail, "start");
        }
        unregistered_slaves(&"c0".parse().unwrap(), 2).assert(Grade::Warn, "2 slaves");
    }
}
