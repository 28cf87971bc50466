//! Finds changes that have not been deployed, by comparing each node's wanted configuration with the digest
//! that the last deploy recorded.

use crate::deployment::render::{config_text, digest, node_config};
use crate::wanted::model::{Inventory, NodeName};

impl Inventory {
    /// Returns the nodes that were never deployed, or whose configuration has changed since the last deploy.
    pub fn undeployed(&self) -> Vec<NodeName> {
        let differs = |node: &NodeName| match (node_config(self, node), self.deployed_of(node)) {
            (Some(config), Some(deployed)) => digest(&config_text(&config)) != deployed,
            (config, deployed) => config.is_some() || deployed.is_some(),
        };
        self.node_names().into_iter().filter(differs).collect()
    }

    /// Returns whether the inventory has changes that are not deployed yet.
    pub fn is_dirty(&self) -> bool {
        !self.undeployed().is_empty()
    }
}
