//! Gives [`LocalHost`] the fields that it cannot gain. They are kept in its only part that can grow.

use std::sync::Arc;

use crate::hosts::world::NodePorts;
use crate::hosts::world::local::LocalHost;

#[derive(Default)]
pub(crate) struct AddedFields {
    node_ports: Option<Arc<NodePorts>>,
}

impl LocalHost {
    /// With node ports, the shell has no login on the host, and reaches its daemons only through them.
    pub(crate) fn with_node_ports(mut self, ports: Option<Arc<NodePorts>>) -> LocalHost {
        self.root_access.added.node_ports = ports;
        self
    }

    pub(crate) fn node_ports(&self) -> Option<&Arc<NodePorts>> {
        self.root_access.added.node_ports.as_ref()
    }
}
