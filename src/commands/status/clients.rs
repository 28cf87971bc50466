//! Says where the applications of a cluster connect.
//!
//! *Invariant:* the slave's certificate covers every address shown for TLS clients. None is `0.0.0.0`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_base::text::join;
use dkc_cluster::config::{Pair, Protocol};
use dkc_inventory::model::{Inventory, this_machine};

use crate::ui::numbers;

/// The most hosts that a line names, and the most lines.
const NAMED_MAX: usize = 3;

/// Returns the address to which the clients of a pair on `host` connect, or `None` for a Unix socket.
pub(crate) fn client_address(host: &HostAddress, pair: &Pair) -> Option<NodeAddress> {
    let listen: SocketAddr = pair.listen.parse().ok()?;
    let host =
        if listen.ip().is_unspecified() { host.clone() } else { listen.ip().to_string().parse().ok()? };
    Some(NodeAddress { host, port: listen.port() })
}

/// Returns whether only clients on the slave's own host can reach a pair.
pub(crate) fn is_host_only(pair: &Pair) -> bool {
    pair.listen.parse::<SocketAddr>().ok().is_none_or(|listen| listen.ip().is_loopback())
}

fn destination(host: &HostAddress, pair: &Pair) -> String {
    let address = client_address(host, pair).map(|address| address.to_string());
    match (address, pair.password_sha256.is_some()) {
        (Some(address), true) if pair.protocol == Protocol::Redis => format!("rediss://{address}"),
        (address, true) => format!("{} with TLS", address.as_ref().unwrap_or(&pair.listen)),
        (address, false) => address.unwrap_or_else(|| pair.listen.clone()),
    }
}

/// Returns a line for each address, such as `Redis clients connect to 127.0.0.1:6379 on h4`.
pub(crate) fn connections(inventory: &Inventory, cluster: &str) -> Vec<String> {
    let mut listeners: BTreeMap<_, Vec<(HostAddress, &Pair)>> = BTreeMap::new();
    for (id, slave) in inventory.slaves.iter().filter(|(_, slave)| slave.cluster.as_str() == cluster) {
        for pair in &slave.pairs {
            let protocol = if pair.protocol == Protocol::Redis { "Redis" } else { "memcached" };
            let host = slave.host.clone().unwrap_or_else(this_machine);
            listeners
                .entry((
                    protocol,
                    &pair.listen,
                    pair.password_sha256.is_some(),
                    inventory.allows_no_tls(*id, pair),
                ))
                .or_default()
                .push((host, pair));
        }
    }
    if listeners.len() > NAMED_MAX {
        return vec![format!("clients connect to {} addresses, which show pair lists", listeners.len())];
    }
    let lines = listeners.iter().map(|((protocol, .., is_plain), pairs)| {
        format!("{protocol} clients connect to {}", destinations(inventory, pairs, *is_plain))
    });
    lines.collect()
}

/// Describes one or more pairs that listen on the same address of their hosts.
fn destinations(inventory: &Inventory, pairs: &[(HostAddress, &Pair)], is_plain: bool) -> String {
    let name = |host: &HostAddress| {
        let is_local = inventory.host(host).is_some_and(|entry| entry.local);
        if is_local { "this machine".to_owned() } else { inventory.name_of(host).to_string() }
    };
    let first = match pairs[0].1.protocol {
        Protocol::Redis if is_plain => format!("redis://{}", pairs[0].1.listen),
        Protocol::Memcache if is_plain => pairs[0].1.listen.clone(),
        _ => destination(&pairs[0].0, pairs[0].1),
    };
    match (is_host_only(pairs[0].1), pairs.len() > NAMED_MAX) {
        (true, true) => format!("{first} on {}", numbers::count(pairs.len(), "host")),
        (true, false) => format!("{first} on {}", join(pairs.iter().map(|(host, _)| name(host)), ", ")),
        (false, true) => format!("{first}, or to one of {} other hosts", pairs.len() - 1),
        (false, false) => join(pairs.iter().map(|(host, pair)| destination(host, pair)), ", "),
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::config::PasswordHash;

    use super::*;

    #[test]
    fn clients_get_the_name_of_the_host_for_a_pair_on_all_addresses() {
        let text = |protocol: &str, listen: &str, hosts: &str| {
            let fields = format!("{{listen: '{listen}', protocol: {protocol}, namespace: default}}");
            let mut pair: Pair = serde_yaml::from_str(&fields).unwrap();
            pair.password_sha256 = Some(PasswordHash::of(b"secret"));
            let pairs = Vec::from_iter(hosts.split(' ').map(|host| (host.parse().unwrap(), &pair)));
            destinations(&Inventory::default(), &pairs, false)
        };
        assert_eq!(text("redis", "0.0.0.0:6380", "h4 h5"), "rediss://h4:6380, rediss://h5:6380");
        assert_eq!(text("redis", "[::]:6380", "a b c d"), "rediss://a:6380, or to one of 3 other hosts");
        assert_eq!(text("redis", "[::1]:6380", "h4"), "rediss://[::1]:6380 on h4");
        assert_eq!(text("redis", "/run/r.sock", "h4"), "/run/r.sock with TLS on h4");
        assert_eq!(text("memcache", "10.0.0.5:11211", "h4"), "10.0.0.5:11211 with TLS");
    }
}
