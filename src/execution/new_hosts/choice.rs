//! Chooses the address at which the other hosts reach a new host.
//!
//! *Invariant:* a private address replaces a name that works only if a peer has reached the private
//! address of every new server. Hosts at two sites therefore keep their public addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::str::FromStr;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Order;
use dkc_net::is_private;

/// The addresses that the operator wants new hosts to use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Network {
    /// Private addresses, if the hosts reach each other there.
    #[default]
    Private,
    /// The names that were given, if they lead to the hosts' interfaces.
    Working,
    /// The names that were given, in any case.
    Named,
    Subnet(IpAddr, u32),
}

impl FromStr for Network {
    type Err = &'static str;

    fn from_str(word: &str) -> Result<Network, Self::Err> {
        let subnet = || {
            let (ip, bits) = word.split_once('/')?;
            let (ip, bits): (IpAddr, u32) = (ip.parse().ok()?, bits.parse().ok()?);
            (bits <= if ip.is_ipv4() { 32 } else { 128 }).then_some(Network::Subnet(ip, bits))
        };
        match word.to_lowercase().as_str() {
            "auto" => Ok(Network::Private),
            "ssh" => Ok(Network::Named),
            _ => subnet().ok_or("give auto, ssh, or a subnet such as 10.0.0.0/24"),
        }
    }
}

fn common_bits(one: IpAddr, other: IpAddr) -> Option<u32> {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => Some((one.to_bits() ^ other.to_bits()).leading_zeros()),
        (IpAddr::V6(one), IpAddr::V6(other)) => Some((one.to_bits() ^ other.to_bits()).leading_zeros()),
        _ => None,
    }
}

pub(crate) fn host_address(ip: IpAddr) -> HostAddress {
    ip.to_string().parse().expect("an IP address is a host's address")
}

/// The addresses that a new host could use.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// The name or address to which SSH connects.
    pub name: HostAddress,
    /// The addresses of the host to which that name leads its peers.
    pub direct: BTreeSet<IpAddr>,
    /// Whether only one port of that name leads to the host.
    pub is_forwarded: bool,
    pub is_server: bool,
    pub addresses: BTreeSet<IpAddr>,
    pub candidates: Vec<IpAddr>,
    /// For each address that was tested, whether every peer that tried it has reached it.
    pub reached: BTreeMap<HostAddress, bool>,
}

impl Options {
    /// Returns whether the choice depends on which addresses the peers reach.
    pub(crate) fn needs_test(&self, network: Network) -> bool {
        let may_be_private = || !self.has_private_name() && self.candidates.iter().copied().any(is_private);
        self.is_server
            && match network {
                Network::Private => self.direct.is_empty() || may_be_private(),
                Network::Working => self.direct.is_empty(),
                Network::Named | Network::Subnet(..) => false,
            }
    }

    /// Puts the candidates first that resemble the address of a present member.
    pub(crate) fn prefer_network_of(&mut self, member: IpAddr) {
        self.candidates.order_by_key(|ip| std::cmp::Reverse(common_bits(*ip, member)));
    }

    fn has_private_name(&self) -> bool {
        self.direct.iter().copied().any(is_private)
    }

    fn first_reached(&self, is_wanted: impl Fn(IpAddr) -> bool) -> Option<HostAddress> {
        let mut wanted = self.candidates.iter().copied().filter(|ip| is_wanted(*ip)).map(host_address);
        wanted.find(|address| self.reached.get(address) == Some(&true))
    }

    fn private(&self) -> Option<HostAddress> {
        if self.has_private_name() { Some(self.name.clone()) } else { self.first_reached(is_private) }
    }

    /// Returns the best address that does not rely on a common private network. If no address was reached,
    /// the checks of the plan will explain why.
    fn outside(&self) -> HostAddress {
        if !self.direct.is_empty() {
            return self.name.clone();
        }
        let is_translated = !self.is_forwarded && self.reached.get(&self.name) == Some(&true);
        self.first_reached(|ip| !is_private(ip))
            .or_else(|| is_translated.then(|| self.name.clone()))
            .or_else(|| self.first_reached(is_private))
            .or_else(|| self.candidates.first().copied().map(host_address))
            .unwrap_or_else(|| self.name.clone())
    }

    fn in_subnet(&self, base: IpAddr, bits: u32) -> Option<HostAddress> {
        let is_inside = |ip: &&IpAddr| common_bits(**ip, base).is_some_and(|common| common >= bits);
        let named = self.direct.iter().find(is_inside).map(|_| self.name.clone());
        let own = self.candidates.iter().chain(&self.addresses).find(is_inside).copied().map(host_address);
        named.or(own).or_else(|| (!self.is_server).then(|| self.outside()))
    }
}

/// Returns the address of each host, or `None` for a server's host that has none in the wanted subnet.
pub(crate) fn choose(hosts: &[Options], network: Network) -> Vec<Option<HostAddress>> {
    let is_private_network = hosts.iter().all(|host| !host.is_server || host.private().is_some());
    let address_of = |host: &Options| match network {
        Network::Named => Some(host.name.clone()),
        Network::Subnet(base, bits) => host.in_subnet(base, bits),
        Network::Private | Network::Working => {
            Some(host.private().filter(|_| is_private_network).unwrap_or_else(|| host.outside()))
        }
    };
    hosts.iter().map(address_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the name for SSH, and then the addresses on interfaces. A `+` means that peers reach it.
    fn options(text: &str) -> Options {
        let plain = |word: &str| word.trim_end_matches('+').parse::<IpAddr>().unwrap();
        let all = Vec::from_iter(text.split(' ').map(plain));
        Options {
            name: host_address(all[0]),
            direct: all[1..].iter().copied().filter(|ip| *ip == all[0]).collect(),
            is_forwarded: false,
            is_server: true,
            addresses: all[1..].iter().copied().collect(),
            candidates: all[1..].to_vec(),
            reached: text.split(' ').map(|word| (host_address(plain(word)), word.ends_with('+'))).collect(),
        }
    }

    #[track_caller]
    fn check(network: &str, hosts: &[&str], wanted: &str) {
        let hosts = Vec::from_iter(hosts.iter().copied().map(options));
        let chosen = choose(&hosts, network.parse().unwrap()).into_iter();
        let chosen = chosen.map(|address| address.map_or("none".into(), |address| address.to_string()));
        assert_eq!(Vec::from_iter(chosen).join(" "), wanted);
    }

    #[test]
    fn hosts_with_a_common_private_network_use_it() {
        check("auto", &["192.0.2.1+ 10.0.0.1+", "192.0.2.2 10.9.0.2 10.0.0.2+"], "10.0.0.1 10.0.0.2");
        check("auto", &["192.0.2.1 10.0.0.1+ 192.0.2.1+", "10.0.0.2 10.0.0.2"], "10.0.0.1 10.0.0.2");
    }

    #[test]
    fn hosts_at_two_sites_keep_their_public_addresses() {
        check("auto", &["192.0.2.1 10.0.0.1+ 192.0.2.1+", "192.0.2.2+ 10.1.0.2"], "192.0.2.1 192.0.2.2");
    }

    #[test]
    fn a_host_that_no_peer_has_reached_gets_an_address_of_its_own() {
        check("auto", &["192.0.2.1 10.0.0.1"], "10.0.0.1");
        check("auto", &["192.0.2.1 10.0.0.1 192.0.2.1"], "192.0.2.1");
    }

    #[test]
    fn the_operator_can_choose_the_network() {
        let hosts = ["192.0.2.1 10.0.0.1+ 10.1.0.1", "192.0.2.2 10.0.0.2+"];
        check("ssh", &hosts, "192.0.2.1 192.0.2.2");
        check("10.1.0.0/16", &hosts, "10.1.0.1 none");
        assert!("10.1.0.0/33".parse::<Network>().is_err());
    }
}
