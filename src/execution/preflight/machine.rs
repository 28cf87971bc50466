//! Parses a machine's description of its identity, its addresses and its listening sockets.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;

use crate::hosts::observe::addresses::Addresses;

/// The output of `scripts/machine.sh`. It has no machine id and no host key, because clones share both.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    boot_id: Option<String>,
    network_namespace: Option<String>,
    /// The addresses on which a program can listen, each with the length of its prefix.
    local: BTreeSet<(IpAddr, u32)>,
    binds_any_address: bool,
    /// The addresses that other hosts may reach, with the most likely one first.
    pub candidates: Vec<IpAddr>,
    /// The addresses that the host's name has on the host itself.
    resolved: BTreeSet<IpAddr>,
    sockets: Vec<SocketAddr>,
    /// The process ids of the temporary listeners.
    pub listeners: Vec<String>,
}

impl Machine {
    pub(crate) fn parse(host: &HostAddress, text: &str) -> Machine {
        let mut machine = Machine {
            resolved: host.ip().into_iter().gather(),
            candidates: Addresses::parse(text).candidates,
            ..Machine::default()
        };
        for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match name {
                "boot" => machine.boot_id = Some(value.into()),
                "network" => machine.network_namespace = Some(value.into()),
                "local" => machine.local.extend(parse_prefix(value)),
                "local6" => {
                    let bits = u128::from_str_radix(value, 16);
                    machine.local.extend(bits.map(|bits| (IpAddr::V6(bits.into()), 128)));
                }
                "binds" => machine.binds_any_address = true,
                "resolved" => machine.resolved.extend(value.parse::<IpAddr>()),
                "socket" => machine.sockets.extend(dkc_platform::socket_table::address(value)),
                "listener" => machine.listeners.push(value.into()),
                _ => {}
            }
        }
        machine
    }

    pub(crate) fn is_identified(&self) -> bool {
        self.boot_id.is_some() && self.network_namespace.is_some() && !self.local.is_empty()
    }

    /// Copies of a running virtual machine differ only in their addresses.
    pub(crate) fn is_same(&self, other: &Machine) -> bool {
        self.has_boot_id_of(other)
            && self.network_namespace == other.network_namespace
            && self.local == other.local
    }

    /// Returns whether the two hosts are separate containers on one kernel, or a container and its host.
    pub(crate) fn shares_kernel(&self, other: &Machine) -> bool {
        self.has_boot_id_of(other) && self.network_namespace != other.network_namespace
    }

    fn has_boot_id_of(&self, other: &Machine) -> bool {
        self.is_identified() && other.is_identified() && self.boot_id == other.boot_id
    }

    /// Returns whether a program listens on this port of the host's address.
    pub(crate) fn listens_on(&self, port: u16) -> bool {
        let is_own =
            |ip: IpAddr| ip.is_unspecified() || self.resolved.is_empty() || self.resolved.contains(&ip);
        self.sockets.iter().any(|socket| socket.port() == port && is_own(socket.ip()))
    }

    /// Returns the host's address if no program on the host can listen on it.
    pub(crate) fn foreign_address(&self) -> Option<IpAddr> {
        let is_local = |ip: &IpAddr| self.local.iter().any(|prefix| contains(*prefix, ip.to_canonical()));
        // A readable table has at least the loopback address.
        let is_known = self.local.iter().any(|(ip, _)| ip.is_ipv4()) && !self.binds_any_address;
        self.resolved.first().copied().filter(|_| is_known && !self.resolved.iter().any(is_local))
    }
}

fn contains((network, length): (IpAddr, u32), ip: IpAddr) -> bool {
    match (network, ip) {
        (IpAddr::V4(network), IpAddr::V4(ip)) => (network.to_bits() ^ ip.to_bits()).leading_zeros() >= length,
        _ => network == ip,
    }
}

fn parse_prefix(text: &str) -> Option<(IpAddr, u32)> {
    let (ip, length) = text.split_once('/')?;
    Some((ip.parse().ok()?, length.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(host: &str, text: &str) -> Machine {
        Machine::parse(&host.parse().unwrap(), text)
    }

    #[test]
    fn clones_and_containers_are_not_one_machine_under_two_names() {
        let of = |boot, network, last| {
            machine("h", &format!("boot {boot}\nnetwork {network}\nlocal 10.0.0.{last}/32"))
        };
        let compare = |other: Machine| (of(1, 1, 1).is_same(&other), of(1, 1, 1).shares_kernel(&other));
        assert_eq!(compare(of(1, 1, 1)), (true, false));
        assert_eq!(compare(of(2, 1, 1)), (false, false), "a clone of the disk");
        assert_eq!(compare(of(1, 1, 2)), (false, false), "a clone of the memory");
        assert_eq!(compare(of(1, 2, 2)), (false, true), "a container");
        assert!(!machine("h", "").is_same(&machine("h", "")));
    }

    #[test]
    fn an_address_is_foreign_only_if_the_host_surely_cannot_listen_on_it() {
        let local = "local 127.0.0.0/8\nlocal 10.0.0.1/32\nlocal6 fd770000000000000000000000000011\n";
        for (host, more, is_foreign) in [
            ("10.0.0.1", "", false),
            ("10.0.0.2", "", true),
            ("10.0.0.2", "binds any", false),
            ("fd77::11", "", false),
            ("fd77::12", "", true),
            ("h", "", false),
            ("h", "resolved 127.0.1.1", false),
            ("h", "resolved 10.0.0.2", true),
            ("h", "resolved 10.0.0.2\nresolved fd77::11", false),
        ] {
            let found = machine(host, &format!("{local}{more}")).foreign_address();
            assert_eq!(found.is_some(), is_foreign, "{host} {more}");
        }
        assert_eq!(machine("10.0.0.2", "").foreign_address(), None);
    }

    #[test]
    fn a_socket_counts_only_on_the_address_of_the_host() {
        let sockets =
            "socket 0100000A:0001\nsocket 000077FD000000000000000011000000:0002\nsocket 00000000:0003";
        let ports = |host| [1, 2, 3].map(|port| machine(host, sockets).listens_on(port));
        assert_eq!(ports("10.0.0.1"), [true, false, true]);
        assert_eq!(ports("fd77::11"), [false, true, true]);
    }
}
