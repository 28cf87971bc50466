//! Adds the faults of machines and links to the findings of `check`.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::check::{Finding, Grade};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{NodeView, ObservedState};

use super::faults::{self, Fault, Kind};
use super::links::{self, Link};
use super::survey::{Survey, is_own_machine, server_addresses, survey};
use crate::hosts::fleet::Fleet;

/// Checks the observed hosts of the selected clusters, and removes the findings that the results disprove.
pub(crate) async fn complete_findings(
    fleet: &Fleet,
    inventory: &Inventory,
    observed: &ObservedState,
    is_selected: &dyn Fn(&ClusterName) -> bool,
    findings: &mut Vec<Finding>,
) {
    let hosts =
        observed.hosts.keys().filter(|host| observed.facts(host).is_some()).cloned().gather::<BTreeSet<_>>();
    if hosts.iter().all(|host| is_own_machine(inventory, host)) {
        return;
    }
    let clusters = Vec::from_iter(inventory.clusters.keys().filter(|name| is_selected(name)));
    let servers = Vec::from_iter(clusters.iter().flat_map(|name| inventory.servers_of(name)));
    // An installed server gets no temporary listener, because it may start at any moment.
    let absent = servers.iter().filter(|node| observed.node(node).is_none());
    let mut uninstalled = server_addresses(inventory, absent);
    uninstalled.retain(|to| {
        observed.facts(&to.host).is_some_and(|facts| facts.listener_on(to.host.as_str(), to.port).is_none())
    });
    let may_run = |node: &&NodeName| {
        observed.node(node).map_or(inventory.is_bootstrapped(node.cluster()), NodeView::is_running)
    };
    let listening = &server_addresses(inventory, servers.iter().filter(may_run)) | &uninstalled;
    let members = |name: &ClusterName| server_addresses(inventory, &inventory.servers_of(name));
    let links = clusters.iter().flat_map(|name| {
        links::between(
            &(&inventory.hosts_of(inventory.nodes_of(name)) & &hosts),
            &(&members(name) & &listening),
        )
    });
    let is_reported = |link: &Link| {
        observed
            .facts(&link.from)
            .is_some_and(|facts| facts.reaches.get(&link.to.to_string()) == Some(&false))
    };
    let found = survey(fleet, &hosts, &links.filter(|link| !is_reported(link)).gather(), &uninstalled).await;

    findings.retain(|finding| match (finding.topic, finding.grade) {
        ("mesh", Grade::Ok) => found.broken.keys().all(|link| link.from != finding.host),
        ("machine", Grade::Warn) => !is_only_a_clone(&found, observed, &finding.host),
        _ => true,
    });
    let mut all = faults::of_addresses(&found, inventory, &server_addresses(inventory, &servers));
    all.extend(faults::of_links(&found.broken, observed));
    all.extend(clusters.iter().flat_map(|name| faults::of_machines(&found, name, &members(name))));
    all.into_iter().for_each(|fault| insert(findings, fault));
}

/// Returns whether other hosts have the machine id of this host, but are surely other machines.
fn is_only_a_clone(found: &Survey, observed: &ObservedState, host: &HostAddress) -> bool {
    let id = |host: &HostAddress| observed.facts(host).and_then(|facts| facts.machine_id.as_ref());
    let machine = |host: &HostAddress| found.machines.get(host).filter(|machine| machine.is_identified());
    let mut twins = observed.hosts.keys().filter(|other| *other != host && id(other) == id(host)).peekable();
    twins.peek().is_some()
        && twins.all(|twin| machine(host).zip(machine(twin)).is_some_and(|(one, other)| !one.is_same(other)))
}

/// Lists the fault under the first of its hosts that was checked.
fn insert(findings: &mut Vec<Finding>, fault: Fault) {
    let (grade, topic) = match fault.kind {
        Kind::Link => (Grade::Fail, "mesh"),
        Kind::ForeignAddress => (Grade::Warn, "port"),
        Kind::SameMachine | Kind::SharedKernel => (Grade::Warn, "machine"),
    };
    let last_of = |host: &HostAddress| findings.iter().rposition(|finding| finding.host == *host);
    let Some(last) = fault.hosts.iter().find_map(last_of) else { return };
    let host = findings[last].host.clone();
    findings
        .insert(last + 1, Finding { host, grade, topic, what: fault.message, advice: Some(fault.advice) });
}
