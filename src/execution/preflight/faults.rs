//! Judges the results of a survey, and names the host at fault.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use dkc_base::ids::{ClusterName, HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_inventory::check::open_port_command;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;

use super::links::Link;
use super::survey::{LinkFault, Survey};

/// The number of hosts that a message names. It only counts the others.
const NAMED_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Link,
    ForeignAddress,
    SameMachine,
    SharedKernel,
}

#[derive(Debug)]
pub(crate) struct Fault {
    pub kind: Kind,
    /// The hosts involved, starting with the host at fault.
    pub hosts: Vec<HostAddress>,
    pub message: String,
    pub advice: String,
}

/// Finds the servers that depend on a translation of their addresses. `saved` is the inventory on disk.
pub(crate) fn of_addresses(
    survey: &Survey,
    saved: &Inventory,
    servers: &BTreeSet<NodeAddress>,
) -> Vec<Fault> {
    let fault = |host: &HostAddress| {
        let machine = survey.machines.get(host)?;
        let (ip, own) = (machine.foreign_address()?, &machine.candidates);
        let message =
            format!("{ip} is on no interface of {host}, so its server is reachable only through NAT");
        let mut advice = format!("use an address that the host has ({})", listed(own));
        if let Some(first) = own.first().filter(|_| saved.hosts.contains_key(host)) {
            advice += &format!(": modify host {host} --address {first} --ssh-address {host}");
        }
        Some(Fault { kind: Kind::ForeignAddress, hosts: vec![host.clone()], message, advice })
    };
    hosts_of(servers).into_iter().filter_map(fault).collect()
}

/// Finds the hosts of a cluster's servers that look independent, but fail together.
pub(crate) fn of_machines(
    survey: &Survey,
    cluster: &ClusterName,
    servers: &BTreeSet<NodeAddress>,
) -> Vec<Fault> {
    let known = hosts_of(servers).into_iter().filter_map(|host| survey.machines.get_key_value(host));
    let (known, mut faults) = (Vec::from_iter(known), Vec::new());
    for (kind, relation) in
        [(Kind::SameMachine, "are the same"), (Kind::SharedKernel, "are containers on one")]
    {
        let mut left = known.clone();
        while let Some((host, machine)) = left.pop() {
            let related = left.extract_if(.., |(_, other)| match kind {
                Kind::SameMachine => machine.is_same(other),
                _ => machine.shares_kernel(other),
            });
            let hosts = Vec::from_iter(related.map(|(other, _)| other).chain([host]).cloned());
            if hosts.len() > 1 {
                let names = listed(&hosts);
                let message = format!("{names} {relation} machine, so {cluster} may not survive its loss");
                let advice = "give each server a machine of its own".into();
                faults.push(Fault { kind, hosts, message, advice });
            }
        }
    }
    faults
}

/// Groups the broken links by the host that takes part in most of them. A tie goes to the receiving host,
/// because most firewalls filter incoming connections.
pub(crate) fn of_links(broken: &BTreeMap<Link, LinkFault>, observed: &ObservedState) -> Vec<Fault> {
    let (mut left, mut faults) = (Vec::from_iter(broken), Vec::new());
    loop {
        let mut counts: BTreeMap<&HostAddress, (usize, usize)> = BTreeMap::new();
        for &(link, _) in &left {
            counts.entry(&link.from).or_default().0 += 1;
            counts.entry(&link.to.host).or_default().1 += 1;
        }
        let worst =
            counts.into_iter().max_by_key(|(_, (outgoing, incoming))| (outgoing + incoming, *incoming));
        let Some((host, _)) = worst else { return faults };
        let mut groups: BTreeMap<_, Vec<&Link>> = BTreeMap::new();
        for (link, fault) in left.extract_if(.., |(link, _)| link.from == *host || link.to.host == *host) {
            // Either direction of a connection may have lost the large packets.
            let is_outgoing = link.from == *host && *fault != LinkFault::LargePacketsLost;
            groups.entry((*fault, is_outgoing)).or_default().push(link);
        }
        faults.extend(groups.iter().map(|((fault, _), links)| describe(host, *fault, links, observed)));
    }
}

fn describe(host: &HostAddress, fault: LinkFault, links: &[&Link], observed: &ObservedState) -> Fault {
    let mut peers = links.iter().flat_map(|link| [&link.from, &link.to.host]).gather::<BTreeSet<_>>();
    peers.remove(host);
    let (from, to) = (listed(links.iter().map(|link| &link.from)), listed(links.iter().map(|link| &link.to)));
    let (message, advice) = if fault == LinkFault::LargePacketsLost {
        (
            format!(
                "large packets are lost between {host} and {}, although small ones arrive",
                listed(&peers)
            ),
            format!("give {host}, its peers and the network between them the same MTU (ip link shows it)"),
        )
    } else {
        let reason = if fault == LinkFault::Rejected { "connections are rejected" } else { "no answer" };
        let (message, opening) = if links[0].from == *host {
            (format!("{from} cannot reach {to}: {reason}"), None)
        } else {
            (
                format!("{to} is not reachable from {from}: {reason}"),
                open_port_command(observed, &links[0].to),
            )
        };
        let opening = opening.unwrap_or_default();
        (message, format!("allow connections from {from} to {to} (firewall, routing){opening}"))
    };
    Fault { kind: Kind::Link, hosts: [host].into_iter().chain(peers).cloned().collect(), message, advice }
}

fn hosts_of(servers: &BTreeSet<NodeAddress>) -> BTreeSet<&HostAddress> {
    servers.iter().map(|server| &server.host).gather()
}

/// Names the first few items, and counts the others.
pub(crate) fn listed(items: impl IntoIterator<Item = impl Display + Ord>) -> String {
    let items = BTreeSet::from_iter(items);
    let named = join(items.iter().take(NAMED_MAX), ", ");
    match items.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(fault: LinkFault, pairs: &[(u8, u8)]) -> Vec<String> {
        let link = |(from, to): &(u8, u8)| Link {
            from: format!("h{from}").parse().unwrap(),
            to: format!("h{to}:8020").parse().unwrap(),
        };
        let broken = pairs.iter().map(|pair| (link(pair), fault)).collect();
        of_links(&broken, &ObservedState::default()).into_iter().map(|fault| fault.message).collect()
    }

    #[test]
    fn the_host_that_the_broken_links_share_is_named_first() {
        assert_eq!(messages(LinkFault::Blocked, &[(2, 1)]), ["h1:8020 is not reachable from h2: no answer"]);
        assert_eq!(
            messages(LinkFault::Rejected, &[(2, 1), (2, 3)]),
            ["h2 cannot reach h1:8020, h3:8020: connections are rejected"]
        );
        let both_ways = [(1, 2), (2, 1), (3, 2), (2, 3)];
        assert_eq!(
            messages(LinkFault::Blocked, &both_ways),
            [
                "h2:8020 is not reachable from h1, h3: no answer",
                "h2 cannot reach h1:8020, h3:8020: no answer"
            ]
        );
        assert_eq!(
            messages(LinkFault::LargePacketsLost, &both_ways),
            ["large packets are lost between h2 and h1, h3, although small ones arrive"]
        );
    }
}
