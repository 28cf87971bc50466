//! Lets the hosts of a cluster try each other's addresses, and gives each new host the best one.
//!
//! Each host tries only the next new server, so the work grows with the number of hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_inventory::model::Inventory;
use dkc_net::is_private;
use dkc_platform::concurrent::join_limited;

use super::choice::{self, Network, Options, host_address};
use super::newcomer::Newcomer;
use super::survey::{self, Survey};
use crate::errors::{CommandError, codes, remedy};
use crate::hosts::fleet::{Fleet, Host};
use crate::hosts::observe::addresses::is_link_local;
use crate::hosts::observe::{self, WIDTH};

/// The most registered hosts to try, until one answers.
const MEMBERS_MAX: usize = 3;
/// The most addresses of one host to test.
const CANDIDATES_MAX: usize = 8;

pub(crate) struct Peers<'a> {
    pub fleet: &'a Fleet,
    pub inventory: &'a Inventory,
    /// The registered hosts that will connect to the new ones.
    pub members: &'a [HostAddress],
    pub network: Network,
}

/// A new host that has answered.
type Open<'a> = (&'a Newcomer, &'a Host, &'a Survey);

impl Peers<'_> {
    /// Returns the final address of each host.
    pub(crate) async fn addresses(&self, hosts: &[Open<'_>]) -> Result<Vec<HostAddress>, CommandError> {
        let is_settled = |(new, _, survey): &Open| {
            new.ssh_address.ip().is_some_and(|ip| is_private(ip) && survey.addresses.contains(&ip))
                && !new.is_forwarded()
                && *new.names()[0] == new.ssh_address
        };
        let member = if hosts.iter().all(is_settled) { None } else { self.first_member().await };
        let lookups = hosts.iter().enumerate().map(|(at, host)| {
            let neighbour = hosts[(at + 1) % hosts.len()].1;
            options_of(*host, member.as_ref().map_or(neighbour, |(host, _)| host))
        });
        let mut options: Vec<Options> = join_limited(WIDTH, lookups).await;
        let mut network = self.network;
        let surveys = hosts.iter().map(|host| host.2).chain(member.iter().map(|(_, survey)| survey));
        drop_shared_addresses(&mut options, surveys);
        replace_shared_names(&mut options);
        if let Some(ip) = member.as_ref().and_then(|(host, _)| host.address().ip()) {
            options.iter_mut().for_each(|host| host.prefer_network_of(ip));
        }
        // A cluster that runs on its hosts' SSH addresses may have slaves outside the private network.
        if network == Network::Private
            && let Some((host, _)) = &member
            && self.inventory.hosts.get(host.address()).is_none_or(|member| member.ssh_address.is_none())
        {
            network = Network::Working;
        }
        test_addresses(hosts, member.as_ref().map(|(host, _)| host), &mut options, network).await;
        let mut addresses = Vec::new();
        for ((host, options), chosen) in hosts.iter().zip(&options).zip(choice::choose(&options, network)) {
            let (new, _, survey) = host;
            let chosen = match self.registered_as(*host, options).await {
                Some(registered) => registered,
                None => {
                    // A server listens on all addresses if it runs under a translated one.
                    let is_in_use = new.wanted.settings.may_have_nodes
                        && options.direct.is_empty()
                        && new.wanted.node_port.is_some_and(|port| survey.wildcard_ports.contains(&port));
                    let in_use = is_in_use.then(|| options.name.clone());
                    let chosen = new.wanted.settings.address.clone().or(in_use).or(chosen);
                    self.refuse_taken(new, chosen.ok_or_else(|| outside_subnet(new, survey))?)?
                }
            };
            addresses.push(chosen);
        }
        Ok(addresses)
    }

    async fn first_member(&self) -> Option<(Host, Survey)> {
        for address in self.members.iter().take(MEMBERS_MAX) {
            if let Ok(host) = observe::open(self.fleet, self.inventory, address).await
                && let Ok(survey) = Survey::of(&host).await
            {
                return Some((host, survey));
            }
        }
        None
    }

    /// Returns the address under which the same machine is registered already. Clones share their host keys,
    /// and sites share private addresses, so both must match.
    async fn registered_as(&self, (new, _, survey): Open<'_>, options: &Options) -> Option<HostAddress> {
        let key = self.fleet.accepted_key(&new.address);
        let keys = Vec::from_iter(key.iter().chain(&new.entry.host_key));
        let own = if options.direct.is_empty() { &survey.addresses } else { &options.direct };
        for (address, host) in &self.inventory.hosts {
            let has_key = host.host_key.iter().any(|pin| keys.contains(&pin));
            if (has_key || host.host_key.is_empty() && address.ip().is_some() && !host.local)
                && survey::resolve_here(address).await.iter().any(|ip| own.contains(ip) && !ip.is_loopback())
            {
                return Some(address.clone());
            }
        }
        None
    }

    fn refuse_taken(&self, new: &Newcomer, address: HostAddress) -> Result<HostAddress, CommandError> {
        if !self.inventory.hosts.contains_key(&address) {
            return Ok(address);
        }
        let message = format!("{} has the address {address} of another registered host", new.name);
        Err(CommandError::unchanged(&codes::REFUSED, message).next(format!(
            "if it has taken that host's place: modify host {address} --ssh-address {}, then trust update {address}\n\
             otherwise choose other addresses with --network",
            new.ssh_address
        )))
    }
}

fn outside_subnet(new: &Newcomer, survey: &Survey) -> CommandError {
    CommandError::unchanged(&codes::REFUSED, format!("{} has no address in that network", new.name))
        .cause(format!("its addresses are {}", join(&survey.candidates, ", ")))
        .next(remedy::set("--network", "auto", "name another network, or let dkc choose with --network auto"))
}

async fn options_of(host: Open<'_>, peer: &Host) -> Options {
    let [first, second] = host.0.names();
    let options = options_with_name(host, peer, first.clone()).await;
    if !options.direct.is_empty() || first == second {
        return options;
    }
    let other = options_with_name(host, peer, second.clone()).await;
    if other.direct.is_empty() && *first == host.0.ssh_address { options } else { other }
}

async fn options_with_name((new, host, survey): Open<'_>, peer: &Host, name: HostAddress) -> Options {
    let is_own = |ip: &IpAddr| {
        // A peer cannot connect to a link-local IPv6 address without naming an interface.
        survey.addresses.contains(ip) && !(ip.is_loopback() || ip.is_ipv6() && is_link_local(*ip))
    };
    let seen = if name.ip().is_none() { survey::resolve_on(peer, &name).await } else { None };
    // Debian gives a host's own name a loopback address, which says nothing about its peers.
    let is_own_view = peer.address() == host.address();
    let seen = seen.filter(|seen| !(is_own_view && seen.iter().any(IpAddr::is_loopback)));
    // No peer connects to a slave, so this machine's view of its name is enough.
    let mut direct = match seen.filter(|seen| new.is_server || seen.iter().any(is_own)) {
        Some(seen) => seen,
        None => survey::resolve_here(&name).await,
    };
    let is_forwarded = new.is_forwarded();
    direct.retain(|ip| is_own(ip) || ip.is_loopback() && !is_forwarded);
    let (addresses, candidates) = (survey.addresses.clone(), survey.candidates.clone());
    let (is_server, reached) = (new.is_server, Default::default());
    Options { name, direct, is_forwarded, is_server, addresses, candidates, reached }
}

/// Drops an address that several hosts have, such as VirtualBox's 10.0.2.15. Each would reach only itself.
fn drop_shared_addresses<'a>(options: &mut [Options], surveys: impl Iterator<Item = &'a Survey>) {
    let mut seen = BTreeSet::new();
    let all = surveys.flat_map(|survey| &survey.addresses);
    let shared: BTreeSet<&IpAddr> = all.filter(|ip| !seen.insert(*ip)).gather();
    options.iter_mut().for_each(|host| host.candidates.retain(|ip| !shared.contains(ip)));
}

/// Replaces a name that leads to different machines, as behind two jump hosts, by each machine's address.
fn replace_shared_names(options: &mut [Options]) {
    let mut meanings: BTreeMap<HostAddress, BTreeSet<IpAddr>> = BTreeMap::new();
    for host in options.iter() {
        meanings.entry(host.name.clone()).or_default().extend(host.direct.first());
    }
    for host in options.iter_mut().filter(|host| meanings[&host.name].len() > 1) {
        if let Some(ip) = host.direct.first() {
            host.name = host_address(*ip);
        }
    }
}

async fn test_addresses(
    hosts: &[Open<'_>],
    member: Option<&Host>,
    options: &mut [Options],
    network: Network,
) {
    let tested = Vec::from_iter((0..hosts.len()).filter(|at| options[*at].needs_test(network)));
    let next = |from: usize| tested.iter().copied().find(|at| *at > from).or(tested.first().copied());
    let in_turn =
        (0..hosts.len()).filter_map(|from| Some((hosts[from].1, next(from).filter(|at| *at != from)?)));
    let from_member = member.into_iter().flat_map(|member| tested.iter().map(move |at| (member, *at)));
    let tests = in_turn.chain(from_member).map(|(from, at)| {
        let targets = targets_of(hosts[at], &options[at]);
        async move { (at, survey::reaches(from, &targets).await) }
    });
    let results: Vec<_> = join_limited(WIDTH, tests).await;
    for (at, answers) in results {
        for (address, is_reached) in answers {
            *options[at].reached.entry(address).or_insert(true) &= is_reached;
        }
    }
}

/// A private address is also tried at sshd's port, so that a closed node port does not move the cluster to
/// public addresses.
fn targets_of((new, _, survey): Open<'_>, options: &Options) -> Vec<NodeAddress> {
    let port = new.wanted.server().port;
    let mut targets = Vec::new();
    for ip in options.candidates.iter().copied().take(CANDIDATES_MAX) {
        let ports = survey.sshd_port.filter(|_| is_private(ip)).into_iter().chain([port]);
        targets.extend(ports.map(|port| NodeAddress { host: host_address(ip), port }));
    }
    if options.direct.is_empty() && !options.is_forwarded {
        targets.push(NodeAddress { host: options.name.clone(), port });
    }
    targets
}
