//! Holds the mode and the addresses that a pair reports to its clients when it emulates Redis Cluster or
//! Sentinel, and decides to which sibling it sends a client.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dkc_base::ids::NodeAddress;
use dkc_cluster::config::{Emulation, Pair};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Valkey GLIDE compares the replies of the nodes of a Cluster, and rejects a tie among this many or more.
const AGREEING_NODES_MIN: usize = 3;

/// The emulation of one pair. Its addresses change with a reload, while the connections stay open.
#[derive(Default)]
pub(crate) struct PairEmulation {
    pub kind: Option<Emulation>,
    /// The address on which the pair acts as a second Sentinel (see `second_sentinel.rs`).
    pub second_address: Option<SocketAddr>,
    addresses: Mutex<Vec<NodeAddress>>,
    /// The siblings that passed their last probe.
    running: Mutex<BTreeSet<NodeAddress>>,
    /// Whether this slave is cut off from its cluster, and so sends its clients to a sibling.
    is_cut_off: AtomicBool,
    /// The latest `+switch-master` message. A client needs no earlier one.
    switch: watch::Sender<Bytes>,
}

impl PairEmulation {
    pub(crate) fn for_pair(pair: &Pair) -> PairEmulation {
        let emulation = PairEmulation { kind: pair.emulate.clone(), ..PairEmulation::default() };
        emulation.announce(pair);
        emulation
    }

    /// Sets the reported addresses to the pair's `announce` list, or to its listen address if that list is
    /// empty.
    pub(crate) fn announce(&self, pair: &Pair) {
        *self.addresses.lock() = if pair.announce.is_empty() {
            pair.listen.parse().into_iter().collect()
        } else {
            pair.announce.clone()
        };
        // A removed sibling is no longer probed, so its clients must leave it now.
        let running = self.running.lock().clone();
        for removed in running.iter().filter(|sibling| !pair.announce.contains(sibling)) {
            self.record_probe(removed, false);
        }
    }

    /// Records whether a sibling is running. If it has just stopped, a Sentinel calls the clients to itself.
    pub(crate) fn record_probe(&self, sibling: &NodeAddress, is_running: bool) {
        let (addresses, mut running) = (self.addresses.lock(), self.running.lock());
        if is_running && addresses.contains(sibling) {
            running.insert(sibling.clone());
        } else if running.remove(sibling)
            && let Some(own) = addresses.first().filter(|_| !self.is_cut_off())
        {
            self.announce_switch(sibling, own);
        }
    }

    /// Records whether this slave is cut off. If that has just begun, a Sentinel sends its clients away.
    pub(crate) fn record_cut_off(&self, is_cut_off: bool) {
        let (was_cut_off, nodes) = (self.is_cut_off.swap(is_cut_off, Ordering::Relaxed), self.addresses());
        if let at @ 1.. = self.primary_for(None, &nodes)
            && !was_cut_off
        {
            self.announce_switch(&nodes[0], &nodes[at]);
        }
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    fn announce_switch(&self, old: &NodeAddress, new: &NodeAddress) {
        if let Some(Emulation::Sentinel(name)) = &self.kind {
            let [old, new] = [old, new].map(|node| format!("{} {}", node.host.as_str(), node.port));
            self.switch.send_replace(format!("{name} {old} {new}").into());
        }
    }

    /// Returns a receiver of the future `+switch-master` messages.
    pub(crate) fn switches(&self) -> watch::Receiver<Bytes> {
        self.switch.subscribe()
    }

    /// Returns the position in `nodes`, a result of [`Self::addresses`], of the primary for a Cluster client.
    /// Siblings that reach each other choose the same one. They prefer a sibling on the client's host, and
    /// spread other clients by rendezvous hashing, so that no slave gets all the load. Without a client,
    /// it is this pair unless that is cut off.
    pub(crate) fn primary_for(&self, client: Option<IpAddr>, nodes: &[NodeAddress]) -> usize {
        let running = self.running.lock();
        let is_healthy = |at: usize, node| if at == 0 { !self.is_cut_off() } else { running.contains(node) };
        let mut candidates = nodes.iter().enumerate().filter(|(at, node)| is_healthy(*at, *node));
        let Some(client) = client.filter(|_| nodes.len() >= AGREEING_NODES_MIN) else {
            return candidates.next().map_or(0, |(at, _)| at);
        };
        let client = client.to_canonical();
        let rank = |node: &NodeAddress| {
            (node.host.ip() == Some(client), dkc_script::digest(format!("{client} {node}").as_bytes()))
        };
        candidates.max_by_key(|(_, node)| rank(node)).map_or(0, |(at, _)| at)
    }

    /// Returns the pair's own address, followed by its siblings' addresses.
    pub(crate) fn addresses(&self) -> Vec<NodeAddress> {
        self.addresses.lock().clone()
    }

    /// Returns the pair's second address, unless `own`, its announced address, shows that clients connect
    /// through a port mapping.
    pub(crate) fn second_sentinel(&self, own: &NodeAddress) -> Option<NodeAddress> {
        let is_local = own.host.ip().is_some_and(|ip| ip.is_loopback());
        self.second_address.filter(|second| is_local && second.port() == own.port)?.to_string().parse().ok()
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.kind == Some(Emulation::Cluster)
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::config::Protocol;

    use super::*;

    fn address(host: u8) -> NodeAddress {
        format!("10.0.0.{host}:7000").parse().unwrap()
    }

    fn pair(kind: &str, hosts: &[u8]) -> Pair {
        let mut pair = Pair::new("0.0.0.0:7000", Protocol::Redis, "default".parse().unwrap());
        pair.emulate = Some(kind.parse().unwrap());
        pair.announce = hosts.iter().copied().map(address).collect();
        pair
    }

    fn with_running_siblings(kind: &str, hosts: &[u8]) -> PairEmulation {
        let emulation = PairEmulation::for_pair(&pair(kind, hosts));
        hosts[1..].iter().for_each(|host| emulation.record_probe(&address(*host), true));
        emulation
    }

    fn primary(emulation: &PairEmulation, client: u8) -> NodeAddress {
        let nodes = emulation.addresses();
        nodes[emulation.primary_for(Some([10, 0, 0, client].into()), &nodes)].clone()
    }

    #[test]
    fn three_siblings_agree_on_a_running_primary_and_share_the_clients() {
        let all = [[1, 2, 3], [2, 1, 3], [3, 1, 2]].map(|hosts| with_running_siblings("cluster", &hosts));
        let choices = |at: usize| Vec::from_iter((10..60).map(|client| primary(&all[at], client)));
        assert_eq!([choices(1), choices(2)], [choices(0), choices(0)]);
        assert_eq!(BTreeSet::from_iter(choices(0)).len(), 3);
        assert_eq!([1, 2, 3].map(|client| primary(&all[0], client)), [1, 2, 3].map(address));

        all[..2].iter().for_each(|emulation| emulation.record_probe(&address(3), false));
        assert_eq!(choices(0), choices(1));
        assert!(!choices(0).contains(&address(3)));
    }

    #[test]
    fn a_pair_is_the_primary_if_it_has_one_sibling_or_reaches_none() {
        assert_eq!(primary(&with_running_siblings("cluster", &[1, 2]), 2), address(1));
        assert_eq!(primary(&PairEmulation::for_pair(&pair("cluster", &[1, 2, 3])), 2), address(1));
    }

    #[test]
    fn a_sentinel_announces_one_switch_when_a_sibling_stops_or_is_removed() {
        let emulation = with_running_siblings("sentinel:m", &[1, 2, 3]);
        let mut switches = emulation.switches();
        emulation.record_probe(&address(2), false);
        assert_eq!(*switches.borrow_and_update(), "m 10.0.0.2 7000 10.0.0.1 7000");
        emulation.record_probe(&address(2), false);
        assert!(!switches.has_changed().unwrap());
        emulation.announce(&pair("sentinel:m", &[1]));
        assert_eq!(*switches.borrow_and_update(), "m 10.0.0.3 7000 10.0.0.1 7000");
    }
}
