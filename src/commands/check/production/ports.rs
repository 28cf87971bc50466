//! Judges who may reach a node's TCP ports, from its deployed configuration and its host's table of
//! listening sockets. This opens no connection, and says nothing about the ports of other programs.

use std::net::{IpAddr, SocketAddr};

use dkc_base::ids::ClusterName;
use dkc_cluster::config::{NodeConfig, Role};
use dkc_inventory::observed::HostFacts;
use dkc_net::is_private;

use super::item::Item;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Nodes,
    Applications,
    Metrics,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    pub purpose: Purpose,
    pub host: String,
    pub port: u16,
    /// Whether clients need TLS, and a certificate, password or token.
    pub is_protected: bool,
}

pub(crate) fn metrics_listener(config: &NodeConfig) -> Option<Listener> {
    let port = match config.role {
        Role::Server(_) => config.parameters.metrics_port,
        Role::Slave(_) => config.parameters.slave_metrics_port,
    };
    let access = config.parameters.metrics_access().ok().filter(|_| port != 0)?;
    let (host, is_protected) = (access.address.to_string(), access.token.is_some());
    Some(Listener { purpose: Purpose::Metrics, host, port, is_protected })
}

pub(crate) fn listeners(config: &NodeConfig) -> Vec<Listener> {
    let mut all = match &config.role {
        Role::Server(server) => {
            let (host, port) = (server.listen.host.to_string(), server.listen.port);
            vec![Listener { purpose: Purpose::Nodes, host, port, is_protected: true }]
        }
        Role::Slave(slave) => Vec::from_iter(slave.pairs.iter().filter_map(|pair| {
            let socket: SocketAddr = pair.listen.parse().ok()?;
            let (host, is_protected) = (socket.ip().to_string(), pair.password_sha256.is_some());
            Some(Listener { purpose: Purpose::Applications, host, port: socket.port(), is_protected })
        })),
    };
    all.extend(metrics_listener(config));
    all
}

/// Returns the addresses of a listener. Only a server may listen elsewhere than its configuration says.
fn addresses(listener: &Listener, facts: &HostFacts) -> Vec<IpAddr> {
    let sockets = facts.listening.iter().filter_map(|socket| socket.parse::<SocketAddr>().ok());
    let on_port = sockets.filter(|socket| socket.port() == listener.port);
    let bound = Vec::from_iter(on_port.map(|socket| socket.ip().to_canonical()));
    match listener.host.parse::<IpAddr>() {
        Ok(ip) if listener.purpose != Purpose::Nodes || bound.contains(&ip) => vec![ip],
        _ => bound,
    }
}

pub(crate) fn judge(name: &ClusterName, listener: &Listener, facts: &HostFacts) -> Item {
    let (port, addresses) = (listener.port, addresses(listener, facts));
    let (clients, proof) = match listener.purpose {
        Purpose::Nodes => ("the cluster's nodes", "a certificate"),
        Purpose::Applications => ("your applications", "a password"),
        Purpose::Metrics => ("Prometheus", "a token"),
    };
    let firewall = format!("on each host, let the firewall admit only {clients} to TCP port {port}");
    if addresses.is_empty() {
        Item::unknown(format!("where {port} is open, because the host lists no such socket"), firewall)
    } else if addresses.iter().all(IpAddr::is_loopback) {
        let users = if listener.is_protected { "" } else { ", to every user of the host" };
        Item::ok(format!("{port} is open only on loopback{users}"))
    } else if !listener.is_protected {
        // A valid configuration allows this only for metrics. Their protection needs a token first.
        Item::fail(
            format!("{port} is open to the network without TLS or {proof}"),
            format!(
                "modify config -c {name} metrics_address=127.0.0.1 metrics_protection=on, \
                 then prometheus -n {name} --to monitoring, then apply config -c {name}"
            ),
        )
    } else if addresses.iter().copied().all(is_private) {
        Item::ok(format!("{port} is open on a private address, and needs TLS and {proof}"))
    } else {
        let place =
            if addresses.iter().any(IpAddr::is_unspecified) { "all addresses" } else { "a public address" };
        Item::unknown(format!("whether a firewall guards {port}, which is open on {place}"), firewall)
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::*;

    #[test]
    fn a_port_is_judged_by_its_real_address_and_its_protection() {
        for (purpose, host, is_protected, sockets, grade, text) in [
            (Purpose::Nodes, "10.0.0.1", true, "10.0.0.1:1 192.0.2.1:1", Grade::Ok, "private"),
            (Purpose::Nodes, "10.0.0.1", true, "0.0.0.0:1", Grade::Warn, "all addresses"),
            (Purpose::Nodes, "db1", true, "10.0.0.1:1 [2001:db8::1]:1", Grade::Warn, "public"),
            (Purpose::Nodes, "10.0.0.1", true, "0.0.0.0:22", Grade::Warn, "no such socket"),
            (Purpose::Applications, "127.0.0.1", false, "10.0.0.1:1", Grade::Ok, "every user"),
            (Purpose::Applications, "::", true, "[::]:1", Grade::Warn, "your applications"),
            (Purpose::Metrics, "10.0.0.1", false, "10.0.0.1:1", Grade::Fail, "without TLS"),
        ] {
            let listening = sockets.split(' ').map(str::to_owned).collect();
            let facts = HostFacts { listening, ..HostFacts::default() };
            let listener = Listener { purpose, host: host.into(), port: 1, is_protected };
            judge(&"c0".parse().unwrap(), &listener, &facts).assert(grade, text);
        }
    }
}
