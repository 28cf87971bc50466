//! Finds the nodes of clusters by querying hosts, and then the hosts of the servers and slaves that these
//! know. `fetch` and `apply FILE` use it to bring the inventory up to date.
//!
//! *Invariant:* a host that is queried only because of a slave can contribute nothing but slaves of known
//! clusters. Otherwise an application host could pose as a server, and would be sent a server's certificate.
//! Nor is its record of the other hosts read.

mod records;

use std::collections::BTreeSet;
use std::net::IpAddr;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::meta::ENROLLED_ID_FIRST;
use dkc_inventory::edit::{self, Fetch};
use dkc_inventory::enrolled::unknown_slaves;
use dkc_inventory::model::{Host, Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState};
use records::RecordedHosts;
pub(crate) use records::{is_free_name, read_records};

use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::operation::host_record::is_machine_id;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;

/// Maximum number of rounds. Each round adds the hosts that the previous one discovered.
const ROUNDS_MAX: usize = 8;
/// The most hosts whose records are read for one cluster. One record may be out of date.
const RECORDS_MAX: usize = 3;

/// Where a discovery starts and how far it goes.
pub(crate) struct Search<'a> {
    /// The inventory, with the hosts of `named` and `also` added.
    pub inventory: Inventory,
    /// The hosts that the operator named. Every node on them counts.
    pub named: BTreeSet<HostAddress>,
    /// Further hosts to query in the first round.
    pub also: BTreeSet<HostAddress>,
    /// If set, the nodes of other clusters are ignored.
    pub cluster: Option<&'a ClusterName>,
    /// The login for discovered hosts. With `None`, they are not queried.
    pub follow: Option<Host>,
}

/// The result of a discovery.
pub(crate) struct Discovery {
    /// The inventory on disk.
    pub saved: Inventory,
    /// The answers, with the logins that reached the hosts.
    pub fetch: Fetch,
}

pub(crate) async fn discover(session: &mut Session, search: Search<'_>) -> Result<Discovery, CommandError> {
    let (mut logins, mut known) = (search.inventory.clone(), search.inventory.clone());
    let mut next: BTreeSet<HostAddress> = search.named.union(&search.also).cloned().gather();
    let (mut answers, mut rounds) = (ObservedState::default(), 0);
    let mut recorded = RecordedHosts::default();
    loop {
        let scope = Scope { wants_unregistered: true, ..Scope::of(next, session.timeout()) };
        let (saved, pinned, observed) = operation::observe_provisional(session, &logins, scope).await?;
        logins = pinned;
        answers.hosts.extend(observed.hosts);
        let queried =
            answers.hosts.keys().filter_map(|item| Some((item.clone(), logins.host(item)?.into_owned())));
        let mut fetch = Fetch { hosts: queried.gather(), observed: ObservedState::default() };
        // The first pass learns the members from the ring, and the second trusts their hosts.
        for _ in 0..2 {
            let credible = search.adoptable_nodes(&answers, &known);
            if credible == fetch.observed {
                break;
            }
            fetch.observed = credible;
            known = edit::fetch(&search.inventory, &fetch)?.inventory;
        }
        let is_new = |host: &HostAddress| logins.host(host).is_none();
        if search.hosts_of(&known, &fetch.observed, &recorded).iter().any(is_new) {
            for address in search.record_sources(&known, &fetch.observed) {
                let Some(facts) = fetch.observed.facts(&address) else { continue };
                for record in read_records(session, &logins, &address, facts).await {
                    recorded.add(record);
                }
            }
        }
        next = search.hosts_of(&known, &fetch.observed, &recorded);
        next.retain(|host| !answers.hosts.contains_key(host));
        rounds += 1;
        let added = search.add_logins(session, &mut logins, &next, &recorded);
        if search.follow.is_none() || next.is_empty() || rounds >= ROUNDS_MAX {
            fetch.hosts.extend(added.into_iter().map(|host| (host.clone(), logins.hosts[&host].clone())));
            complete_new_hosts(&saved, &mut fetch);
            return Ok(Discovery { saved, fetch });
        }
        session.ui.say(&format!("asking {}", join(&next, " ")));
    }
}

/// Gives each new host the data directory and the machine id with which its nodes were found.
fn complete_new_hosts(saved: &Inventory, fetch: &mut Fetch) {
    for (address, entry) in fetch.hosts.iter_mut().filter(|(address, _)| saved.host(address).is_none()) {
        let Some(facts) = fetch.observed.facts(address) else { continue };
        let found = Host { data_dir: Some(facts.root.clone()), ..entry.clone() };
        if facts.nodes.values().any(|view| view.exists) && edit::is_valid_host(&found) {
            let machine_id = facts.machine_id.clone().filter(|id| !entry.local && is_machine_id(id));
            *entry = Host { machine_id, ..found };
        }
    }
}

impl Search<'_> {
    fn is_wanted(&self, cluster: &ClusterName) -> bool {
        self.cluster.is_none_or(|wanted| wanted == cluster)
    }

    /// Returns the hosts whose records count: the named hosts, and a few servers' hosts of each cluster.
    fn record_sources(&self, known: &Inventory, observed: &ObservedState) -> Vec<HostAddress> {
        let mut sources = Vec::new();
        for name in known.clusters.keys().filter(|name| self.is_wanted(name)) {
            let found = known.servers_of(name).into_iter().filter(|node| observed.node(node).is_some());
            // The newest servers were installed with the newest records.
            sources.extend(found.rev().filter_map(|node| known.host_of(&node)).take(RECORDS_MAX));
        }
        let servers = known.hosts_of(known.node_names().into_iter().filter(NodeName::is_server));
        sources.extend(self.named.difference(&servers).cloned());
        sources
    }

    /// Adds the hosts that `logins` lacks. Returns the hosts whose settings come from a record.
    fn add_logins(
        &self,
        session: &Session,
        logins: &mut Inventory,
        hosts: &BTreeSet<HostAddress>,
        recorded: &RecordedHosts,
    ) -> Vec<HostAddress> {
        let first = || self.named.iter().chain(&self.also);
        let login = self.follow.clone().unwrap_or_else(|| default_login(logins, first()));
        let ssh_key = first().find_map(|host| logins.hosts.get(host)?.ssh_key.clone());
        let mut from_records = Vec::new();
        for address in hosts {
            if logins.host(address).is_some() {
                continue;
            }
            let settings = recorded.settings(logins, address, &login);
            from_records.extend(settings.is_some().then(|| address.clone()));
            let entry = Host { ssh_key: ssh_key.clone(), ..settings.unwrap_or_else(|| login.clone()) };
            logins.hosts.insert(address.clone(), entry);
            session.store.sightings().has_new_hosts = true;
        }
        from_records
    }

    /// Returns the answers without the nodes that this search must not adopt.
    fn adoptable_nodes(&self, answers: &ObservedState, known: &Inventory) -> ObservedState {
        let servers =
            known.clusters.values().flat_map(|cluster| cluster.servers.iter().chain(&cluster.removed));
        let trusted: BTreeSet<&HostAddress> =
            servers.map(|item| &item.address.host).chain(&self.named).gather();
        let mut answers = answers.clone();
        for (host, view) in &mut answers.hosts {
            let HostView::Facts(facts) = view else { continue };
            facts.nodes.retain(|node, _| {
                let is_credible = match node {
                    NodeName::Server(..) => trusted.contains(host),
                    // A slave that joined with a token belongs to no inventory until someone asks for it.
                    NodeName::Slave(_, id) if *id >= ENROLLED_ID_FIRST => {
                        known.slaves.contains_key(id) || (self.cluster.is_none() && self.named.contains(host))
                    }
                    NodeName::Slave(cluster, _) => {
                        trusted.contains(host) || known.clusters.contains_key(cluster)
                    }
                };
                is_credible && self.is_wanted(node.cluster())
            });
        }
        answers
    }

    /// Returns the hosts of all known nodes, and of the other slaves that are connected.
    fn hosts_of(
        &self,
        known: &Inventory,
        observed: &ObservedState,
        recorded: &RecordedHosts,
    ) -> BTreeSet<HostAddress> {
        let mut hosts = BTreeSet::new();
        for name in known.clusters.keys().filter(|name| self.is_wanted(name)) {
            hosts.extend(known.hosts_of(known.nodes_of(name)));
            for slave in unknown_slaves(known, observed, name) {
                let source = slave.address.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
                // A loopback address means a server's own host, not this machine.
                let source = source.filter(|ip| !ip.is_loopback()).and_then(|ip| ip.to_string().parse().ok());
                hosts.extend(recorded.host_of_slave(slave.node_uuid).or(source));
            }
        }
        hosts
    }
}

/// Returns the SSH settings to try on a discovered host. They are copied from the first registered remote
/// host in `hosts`. If there is no such host, the defaults are used.
pub(crate) fn default_login<'a>(
    inventory: &Inventory,
    mut hosts: impl Iterator<Item = &'a HostAddress>,
) -> Host {
    let like = hosts.find_map(|host| inventory.hosts.get(host).filter(|host| !host.local));
    let mut like = like.map_or_else(Host::with_defaults, Host::for_another_host);
    like.data_dir.take_if(|dir| edit::is_default_data_dir(dir));
    like
}
