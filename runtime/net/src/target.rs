//! Defines the target of an outgoing connection.

use dkc_base::ids::{NodeAddress, NodeUuid};
use dkc_cluster::config::ServerEntry;
use dkc_cluster::ring::Node;

/// The node to connect to. If `node` is set, the connection fails when another node answers at the address.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    pub address: NodeAddress,
    pub node: Option<NodeUuid>,
}

impl From<&Node> for Target {
    fn from(node: &Node) -> Target {
        Target { address: node.address.clone(), node: Some(node.uuid) }
    }
}

impl From<&ServerEntry> for Target {
    fn from(server: &ServerEntry) -> Target {
        Target { address: server.address.clone(), node: Some(server.node_uuid) }
    }
}
