//! Checks the ports on which nodes listen, and the connectivity between hosts.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_base::ordering::Gather;

use super::{Finding, Grade, finding};
use crate::deployment::listeners::listeners;
use crate::facts::observed::{Firewall, HostFacts, ObservedState, Obstacle, ServiceManager};
use crate::planning::Refusal;
use crate::wanted::model::{Inventory, NodeName, Server};

/// The maximum number of a cluster's servers that one host probes, in addition to the servers on the next
/// host. Probing all pairs among a thousand servers would take a million connections.
const PROBES_MAX: usize = 64;

/// Checks that each node's ports are free, or in use by that node.
pub(super) fn ports(inventory: &Inventory, address: &HostAddress, facts: &HostFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in inventory.nodes_on(address) {
        for (place, port) in listeners(inventory, &node) {
            let runs = facts.node(&node).is_running();
            let found =
                |grade, message: String| finding(address, grade, "port", format!("{port}: {message}"));
            findings.push(match facts.listener_on(&place, port) {
                Some(_) if runs => found(Grade::Ok, format!("{node} is listening")),
                // If the host lists no ports at all, not even sshd's, it cannot report them.
                None if runs && facts.listening.is_empty() => {
                    found(Grade::Ok, format!("assigned to {node}, which is running"))
                }
                None if runs => {
                    found(Grade::Fail, format!("{node} is running but not listening on this port"))
                        .advise(format!("status cluster -n {}", node.cluster()))
                }
                None if is_privileged(facts, port) => {
                    let sysctl = format!("sysctl net.ipv4.ip_unprivileged_port_start={port}");
                    found(Grade::Fail, format!("privileged, {node} may not listen there"))
                        .advise(format!("use a higher port, or: {sysctl}"))
                }
                None => found(Grade::Ok, format!("free for {node}")),
                Some(listener) => {
                    Finding::from_refusal(address, "port", &Refusal::port_taken(address, port, listener))
                }
            });
        }
    }
    findings
}

/// Returns whether a node lacks the privilege to listen on `port`. A systemd system unit has no capabilities,
/// even if it runs as root.
fn is_privileged(facts: &HostFacts, port: u16) -> bool {
    let is_capable = facts.user == "root" && facts.service != ServiceManager::SystemdSystem;
    !is_capable && facts.first_unprivileged_port.is_some_and(|first| port < first)
}

/// Returns the server addresses that `host` should probe.
///
/// Every host with a node of a cluster must reach all of that cluster's servers. Servers on the host itself
/// are included if they are addressed by name, because the name may be known only to the operator's SSH
/// configuration.
pub fn wanted_reaches(inventory: &Inventory, host: &HostAddress) -> BTreeSet<NodeAddress> {
    let clusters: BTreeSet<_> = inventory.nodes_on(host).iter().map(|node| node.cluster().clone()).gather();
    let clusters = clusters.iter().filter_map(|name| inventory.clusters.get(name));
    let servers = clusters.flat_map(|cluster| servers_to_probe(inventory, host, &cluster.servers));
    let is_probed = |address: &NodeAddress| address.host != *host || host.ip().is_none();
    servers.map(|server| server.address.clone()).filter(is_probed).gather()
}

/// Selects the servers that `host` probes. In a large cluster these are an evenly spaced sample plus all
/// servers on the next host, so that every server is probed from at least one host.
fn servers_to_probe<'a>(inventory: &Inventory, host: &HostAddress, servers: &'a [Server]) -> Vec<&'a Server> {
    let own = servers.iter().rposition(|server| server.address.host == *host);
    let begin = own.or_else(|| inventory.hosts.keys().position(|known| known == host)).unwrap_or(0) + 1;
    let count = servers.len().min(PROBES_MAX);
    let even = (0..count).map(|at| &servers[(begin + at * servers.len() / count) % servers.len()]);
    // Hosts are ordered by the position of their last server in the list.
    let host_at = |at: usize| &servers[at].address.host;
    let is_last = |at: &usize| (at + 1..servers.len()).all(|later| host_at(later) != host_at(*at));
    let next = own.and_then(|own| (own + 1..servers.len()).chain(0..own).find(is_last)).map(host_at);
    even.chain(servers.iter().filter(|server| Some(&server.address.host) == next)).collect()
}

/// Checks that this host can connect to every server that it needs.
pub(super) fn mesh(
    inventory: &Inventory,
    observed: &ObservedState,
    address: &HostAddress,
    facts: &HostFacts,
) -> Vec<Finding> {
    let wanted = wanted_reaches(inventory, address);
    let probed: BTreeMap<&NodeAddress, bool> =
        wanted.iter().filter_map(|to| Some((to, *facts.reaches.get(&to.to_string())?))).gather();
    // Only the target host can report whether a process listens on that port.
    let state_of = |to: &NodeAddress| {
        let facts = observed.facts(&to.host).filter(|facts| !facts.listening.is_empty())?;
        Some(match facts.listener_on(to.host.as_str(), to.port) {
            Some(_) => ", which is listening",
            None => ", where nothing listens yet",
        })
    };
    let mut findings: Vec<Finding> = probed
        .iter()
        .filter(|(_, reaches)| !**reaches)
        .map(|(to, _)| {
            let failure = finding(address, Grade::Fail, "mesh", format!("cannot reach {to}"));
            let state_of = state_of(to).unwrap_or_default();
            let opening = open_port_command(observed, to).unwrap_or_default();
            let allow =
                format!("allow connections from {address} to {to}{state_of} (firewall, routing){opening}");
            failure.advise(match to.host.ip() {
                Some(_) => allow,
                None => {
                    format!("make sure that {address} resolves {} (DNS, /etc/hosts), and {allow}", to.host)
                }
            })
        })
        .collect();
    if findings.is_empty() && !probed.is_empty() {
        let is_large = |node: &NodeName| inventory.clusters[node.cluster()].servers.len() > PROBES_MAX;
        let of_more = if inventory.nodes_on(address).iter().any(is_large) { " that it tried" } else { "" };
        let message = match probed.len() {
            1 => "can reach the 1 server that it needs".to_owned(),
            count => format!("can reach all {count} servers{of_more}"),
        };
        findings.push(finding(address, Grade::Ok, "mesh", message));
    }
    findings
}

/// Returns the end of a line of advice: the command that opens a server's port, if its host runs a known
/// firewall.
pub fn open_port_command(
    observed: &ObservedState,
    NodeAddress { host, port }: &NodeAddress,
) -> Option<String> {
    let command = observed.facts(host)?.obstacles.iter().find_map(|obstacle| match obstacle {
        Obstacle::Firewall(Firewall::Firewalld) => {
            Some(format!("firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload"))
        }
        Obstacle::Firewall(Firewall::Ufw) => Some(format!("ufw allow {port}/tcp")),
        _ => None,
    })?;
    Some(format!("; on {host}: {command}"))
}
