//! Runs the tests on the hosts, with at most four scripts for each host.
//!
//! A firewall's REJECT rule looks like a closed port, and large packets need a receiver. So a server that is
//! not installed yet gets a temporary listener on its port. The tests use only TCP to that port, because
//! many networks filter everything else.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_platform::concurrent::join_limited;

use super::links::Link;
use super::machine::Machine;
use crate::hosts::fleet::{Fleet, Host, Script};
use crate::hosts::observe::WIDTH;

const MACHINE: &str = concat!(
    include_str!("../../hosts/observe/scripts/addresses.sh"),
    include_str!("scripts/listeners.sh"),
    include_str!("scripts/machine.sh")
);
const LINKS: &str =
    concat!(include_str!("../../hosts/observe/scripts/connect.sh"), include_str!("scripts/links.sh"));
const STOP_LISTENERS: &str = include_str!("scripts/stop_listeners.sh");
/// The test of a link makes up to six attempts of 3 s.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkFault {
    /// A connection times out or has no route.
    Blocked,
    /// A connection is refused, although a program listens on the port.
    Rejected,
    LargePacketsLost,
}

/// The results of the tests. Hosts that gave no answer are missing.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub machines: BTreeMap<HostAddress, Machine>,
    pub broken: BTreeMap<Link, LinkFault>,
}

/// Returns whether the host is the operator's own machine, where several servers run on purpose.
pub(crate) fn is_own_machine(inventory: &Inventory, host: &HostAddress) -> bool {
    inventory.host(host).is_some_and(|entry| entry.local) || host.ip().is_some_and(|ip| ip.is_loopback())
}

/// Returns the addresses of the servers among the nodes.
pub(crate) fn server_addresses<'a>(
    inventory: &Inventory,
    nodes: impl IntoIterator<Item = &'a NodeName>,
) -> BTreeSet<NodeAddress> {
    let address = |node: &NodeName| match node {
        NodeName::Server(cluster, number) => Some(inventory.server(cluster, *number)?.address.clone()),
        NodeName::Slave(..) => None,
    };
    nodes.into_iter().filter_map(address).gather()
}

/// Describes the hosts and tests the links. The `uninstalled` servers get temporary listeners.
pub(crate) async fn survey(
    fleet: &Fleet,
    hosts: &BTreeSet<HostAddress>,
    links: &BTreeSet<Link>,
    uninstalled: &BTreeSet<NodeAddress>,
) -> Survey {
    let lifetime_s = SCRIPT_TIMEOUT.as_secs() * (1 + hosts.len().div_ceil(WIDTH) as u64);
    let targets: BTreeSet<&NodeAddress> = links.iter().map(|link| &link.to).gather();
    let visits = concurrently(hosts.iter().map(|address| {
        let servers = uninstalled.iter().filter(|server| server.host == *address && targets.contains(server));
        let ports = Vec::from_iter(servers.map(|server| server.port));
        async move {
            let host = fleet.connected(address).await?;
            let machine = describe(&host, address, &ports, lifetime_s).await?;
            Some(Visit { address: address.clone(), host, machine })
        }
    }));
    let mut visits: Vec<Visit> = visits.await.into_iter().flatten().collect();
    let results = concurrently(visits.iter().map(|visit| visit.test(links))).await;
    let mut broken: BTreeMap<Link, LinkFault> = results.into_iter().flatten().gather();
    let refusals = broken.iter().filter(|(_, fault)| **fault == LinkFault::Rejected);
    let refusing: BTreeSet<NodeAddress> = refusals.map(|(link, _)| link.to.clone()).gather();
    let listening = concurrently(visits.iter().map(|visit| visit.still_listening(&refusing))).await.concat();
    broken.retain(|link, fault| *fault != LinkFault::Rejected || listening.contains(&link.to));
    let machines = concurrently(visits.iter_mut().map(Visit::finish)).await;
    Survey { machines: machines.into_iter().gather(), broken }
}

/// A host that has answered, and may run temporary listeners.
struct Visit {
    address: HostAddress,
    host: Host,
    machine: Machine,
}

impl Visit {
    /// Tests the links from this host. Every refused connection counts as rejected for now.
    async fn test(&self, links: &BTreeSet<Link>) -> Vec<(Link, LinkFault)> {
        let own = links.iter().filter(|link| link.from == self.address);
        let own: BTreeMap<String, &Link> = own.map(|link| (link.to.to_string(), link)).gather();
        if own.is_empty() {
            return Vec::new();
        }
        let text = run(&self.host, LINKS, own.keys().cloned().collect()).await.unwrap_or_default();
        let parse = |line: &str| {
            let (to, result) = line.split_once(' ')?;
            let fault = match result {
                "blocked" => LinkFault::Blocked,
                "refused" => LinkFault::Rejected,
                "small_only" => LinkFault::LargePacketsLost,
                _ => return None,
            };
            Some((Link::clone(own.get(to)?), fault))
        };
        text.lines().filter_map(parse).collect()
    }

    /// Returns the servers of this host whose ports were open both before and after the tests.
    async fn still_listening(&self, servers: &BTreeSet<NodeAddress>) -> Vec<NodeAddress> {
        let was_open =
            |server: &&NodeAddress| server.host == self.address && self.machine.listens_on(server.port);
        let mut open = Vec::from_iter(servers.iter().filter(was_open).cloned());
        if !open.is_empty() {
            let now = describe(&self.host, &self.address, &[], 0).await.unwrap_or_default();
            open.retain(|server| now.listens_on(server.port));
        }
        open
    }

    async fn finish(&mut self) -> (HostAddress, Machine) {
        if !self.machine.listeners.is_empty() {
            run(&self.host, STOP_LISTENERS, self.machine.listeners.clone()).await;
        }
        (self.address.clone(), std::mem::take(&mut self.machine))
    }
}

impl Drop for Visit {
    /// Frees the ports after Ctrl-C at the prompt, where the connection stays open.
    fn drop(&mut self) {
        if !self.machine.listeners.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let (host, listeners) = (self.host.clone(), self.machine.listeners.clone());
            runtime.spawn(async move { run(&host, STOP_LISTENERS, listeners).await });
        }
    }
}

async fn describe(host: &Host, address: &HostAddress, ports: &[u16], lifetime_s: u64) -> Option<Machine> {
    let mut arguments = vec![address.as_str().to_owned(), lifetime_s.to_string()];
    arguments.extend(ports.iter().map(u16::to_string));
    Some(Machine::parse(address, &run(host, MACHINE, arguments).await?))
}

pub(crate) async fn run(host: &Host, text: &str, arguments: Vec<String>) -> Option<String> {
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let script = Script::new("the check of the network", text, &arguments, SCRIPT_TIMEOUT);
    Some(host.must(script).await.ok()?.text())
}

pub(crate) async fn concurrently<T: Send>(
    jobs: impl Iterator<Item = impl Future<Output = T> + Send>,
) -> Vec<T> {
    join_limited(WIDTH, jobs).await
}
