//! Derives the TCP addresses on which a node listens from its configuration.

use dkc_cluster::config::Role;

use crate::deployment::render;
use crate::wanted::model::{Inventory, NodeName};

/// Returns the host and port of each TCP listener of a node. Unix sockets are left out.
pub(crate) fn listeners(inventory: &Inventory, node: &NodeName) -> Vec<(String, u16)> {
    match render::node_config(inventory, node).map(|config| config.role) {
        Some(Role::Server(server)) => vec![(server.listen.host.to_string(), server.listen.port)],
        Some(Role::Slave(slave)) => {
            let sockets =
                slave.pairs.iter().filter_map(|pair| pair.listen.parse::<std::net::SocketAddr>().ok());
            sockets.map(|socket| (socket.ip().to_string(), socket.port())).collect()
        }
        None => Vec::new(),
    }
}
