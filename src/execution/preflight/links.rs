//! Chooses the network paths to test. Their number grows linearly with the number of hosts.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeAddress};

/// Up to this number of paths, all are tested.
const ALL_LINKS_MAX: usize = 256;
/// The number of servers that a host tests in any case. Several are needed to tell which end is at fault.
const TARGETS_MIN: usize = 4;
/// A host tests its servers at the same time, with a few processes for each.
const TARGETS_MAX: usize = 128;

/// The path from a host to a server's port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub from: HostAddress,
    pub to: NodeAddress,
}

/// Returns the paths from the hosts to the servers on other hosts, or an evenly spread sample of them.
pub(crate) fn between(hosts: &BTreeSet<HostAddress>, servers: &BTreeSet<NodeAddress>) -> Vec<Link> {
    let servers = Vec::from_iter(servers);
    let total = ALL_LINKS_MAX.max(2 * servers.len());
    let count = total.div_ceil(hosts.len().max(1)).clamp(TARGETS_MIN, TARGETS_MAX).min(servers.len());
    let mut links = Vec::new();
    for (index, from) in hosts.iter().enumerate() {
        let chosen = (0..count).map(|at| servers[(index + 1 + at * servers.len() / count) % servers.len()]);
        let remote = chosen.filter(|to| to.host != *from);
        links.extend(remote.map(|to| Link { from: from.clone(), to: to.clone() }));
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_linear_number_of_links_covers_every_host_and_every_server() {
        for (hosts, servers, count) in [
            (0..3, 0..3, 6),
            (0..16, 0..16, 240),
            (0..100, 0..100, 400),
            (0..1000, 0..1000, 4000),
            (0..100, 100..101, 100),
            (100..101, 0..100, 100),
        ] {
            let hosts = hosts.map(|at| format!("h{at}").parse().unwrap()).collect();
            let servers = servers.map(|at| format!("h{at}:8020").parse().unwrap()).collect();
            let links = between(&hosts, &servers);
            assert_eq!(links.len(), count);
            assert_eq!(BTreeSet::from_iter(links.iter().map(|link| link.from.clone())), hosts);
            assert_eq!(BTreeSet::from_iter(links.iter().map(|link| link.to.clone())), servers);
        }
    }
}
