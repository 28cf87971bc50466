//! Parses a host's addresses from the output of `scripts/addresses.sh`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dkc_base::ordering::Order;
use dkc_net::is_private;

/// The prefixes of interfaces that lead to a host's own containers and virtual machines.
const INNER_INTERFACES: [&str; 12] =
    ["lo", "docker", "br-", "virbr", "cni", "flannel", "cali", "cilium", "kube", "lxc", "lxd", "podman"];

#[derive(Default)]
pub(crate) struct Addresses {
    pub all: BTreeSet<IpAddr>,
    /// The lasting addresses that other hosts may reach, with the most likely one first.
    pub candidates: Vec<IpAddr>,
}

impl Addresses {
    /// Ignores the lines of other scripts.
    pub(crate) fn parse(text: &str) -> Addresses {
        let mut found = Addresses::default();
        for line in text.lines() {
            let mut words = line.split(' ');
            let [fact, value, interface] = [(); 3].map(|()| words.next().unwrap_or_default());
            let ("address" | "passing", Ok(ip)) = (fact, value.parse::<IpAddr>()) else { continue };
            found.all.insert(ip);
            let is_inner = INNER_INTERFACES.iter().any(|prefix| interface.starts_with(prefix));
            if fact == "address" && !is_inner && !ip.is_loopback() && !is_link_local(ip) {
                found.candidates.push(ip);
            }
        }
        found.candidates.order_by_key(|ip| (!is_private(*ip), ip.is_ipv6()));
        found
    }
}

pub(crate) fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
