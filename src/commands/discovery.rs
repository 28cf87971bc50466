//! Finds the nodes of clusters by querying hosts, and then the hosts of the servers and slaves that these
//! know. `fetch` and `apply FILE` use it to bring the inventory up to date.
//!
//! *Invariant:* a host that is queried only because of a slave can contribute nothing but slaves of known
//! clusters. Otherwise an application host could pose as a server, and would be sent a server's certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::text::join;
use dkc_cluster::meta::ENROLLED_ID_FIRST;
use dkc_inventory::edit::{self, Fetch};
use dkc_inventory::enrolled::unknown_slaves;
use dkc_inventory::model::{Host, Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState};

use crate::error::CommandError;
use crate::observe::Scope;
use crate::operation;
use crate::session::Session;

/// Maximum number of rounds. Each round adds the hosts that the previous one discovered.
const ROUNDS_MAX: usize = 8;

/// Where a discovery starts and how far it goes.
pub struct Search<'a> {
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
pub struct Discovery {
    /// The inventory on disk.
    pub saved: Inventory,
    /// The answers, with the logins that reached the hosts.
    pub fetch: Fetch,
}

pub async fn discover(session: &mut Session, search: Search<'_>) -> Result<Discovery, CommandError> {
    let (mut logins, mut known) = (search.inventory.clone(), search.inventory.clone());
    let mut next: BTreeSet<HostAddress> = search.named.union(&search.also).cloned().collect();
    let (mut answers, mut rounds) = (ObservedState::default(), 0);
    loop {
        let scope = Scope { wants_unregistered: true, ..Scope::of(next, session.timeout()) };
        let (saved, pinned, observed) = operation::observe_provisional(session, &logins, scope).await?;
        logins = pinned;
        answers.hosts.extend(observed.hosts);
        let queried =
            answers.hosts.keys().filter_map(|item| Some((item.clone(), logins.host(item)?.into_owned())));
        let mut fetch = Fetch { hosts: queried.collect(), observed: ObservedState::default() };
        // The first pass learns the members from the ring, and the second trusts their hosts.
        for _ in 0..2 {
            let credible = search.adoptable_nodes(&answers, &known);
            if credible == fetch.observed {
                break;
            }
            fetch.observed = credible;
            known = edit::fetch(&search.inventory, &fetch)?.inventory;
        }
        next = search.hosts_of(&known, &fetch.observed);
        next.retain(|host| !answers.hosts.contains_key(host));
        rounds += 1;
        let Some(login) = search.follow.as_ref().filter(|_| !next.is_empty() && rounds < ROUNDS_MAX) else {
            return Ok(Discovery { saved, fetch });
        };
        session.ui.say(&format!("asking {}", join(&next, " ")));
        let new: BTreeMap<_, _> = next
            .iter()
            .filter(|item| logins.host(item).is_none())
            .map(|item| (item.clone(), login.clone()))
            .collect();
        logins.hosts.extend(new);
    }
}

impl Search<'_> {
    fn is_wanted(&self, cluster: &ClusterName) -> bool {
        self.cluster.is_none_or(|wanted| wanted == cluster)
    }

    /// Returns the answers without the nodes that this search must not adopt.
    fn adoptable_nodes(&self, answers: &ObservedState, known: &Inventory) -> ObservedState {
        let servers =
            known.clusters.values().flat_map(|cluster| cluster.servers.iter().chain(&cluster.removed));
        let trusted: BTreeSet<&HostAddress> =
            servers.map(|item| &item.address.host).chain(&self.named).collect();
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

    /// Returns the hosts of all known nodes, and the addresses from which other slaves are connected.
    fn hosts_of(&self, known: &Inventory, observed: &ObservedState) -> BTreeSet<HostAddress> {
        let mut hosts = BTreeSet::new();
        for name in known.clusters.keys().filter(|name| self.is_wanted(name)) {
            hosts.extend(known.hosts_of(known.nodes_of(name)));
            let sources = unknown_slaves(known, observed, name).into_iter();
            let sources = sources.filter_map(|slave| slave.address.parse::<IpAddr>().ok());
            // A loopback address means a server's own host, not this machine.
            let sources = sources.map(|ip| ip.to_canonical()).filter(|ip| !ip.is_loopback());
            hosts.extend(sources.filter_map(|ip| ip.to_string().parse::<HostAddress>().ok()));
        }
        hosts
    }
}

/// Returns the SSH settings to try on a discovered host. They are copied from the first registered remote
/// host in `hosts`. If there is no such host, the defaults are used.
pub fn default_login<'a>(inventory: &Inventory, mut hosts: impl Iterator<Item = &'a HostAddress>) -> Host {
    let like = hosts.find_map(|host| inventory.hosts.get(host).filter(|host| !host.local));
    let like = like.cloned().unwrap_or_else(Host::with_defaults);
    Host { group: Vec::new(), host_key: Vec::new(), zone: None, ssh_alias: None, ..like }
}
