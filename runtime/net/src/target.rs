//! Defines the target of an outgoing connection.

use dkc_base::ids::{NodeAddress, NodeUuid};

/// The node to connect to. If `node` is set, the connection fails when another node answers at the address.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    pub address: NodeAddress,
    pub node: Option<NodeUuid>,
}
