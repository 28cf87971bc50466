//! Records which slave is a cluster's backup node, and what it does.
//!
//! The record is an added parameter of the cluster. So it reaches the files of the servers, where `fetch`
//! finds it, and a change makes the node's file outdated like any other change.
//!
//! *Invariant:* only servers tell `fetch` which slave has the role, because that slave can read all data.

use dkc_base::ids::{ClusterName, NodeUuid, SlaveId};
use dkc_cluster::backup_node::Settings;
use dkc_cluster::config::{AddedParameters, Setting};
use serde::{Deserialize, Serialize};

use crate::model::{Inventory, NodeName};

pub(crate) const RECORD: &str = AddedParameters::BACKUP_NODE;

/// The record of a backup node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupNode {
    /// The node's cluster. A standby that has copied the parameters ignores the record.
    pub cluster: ClusterName,
    /// The slave that has the role.
    pub id: SlaveId,
    /// The slave's identity. A later slave with the same id does not inherit the role.
    pub uuid: NodeUuid,
    /// What the node does.
    pub settings: Settings,
    /// A random number that changes with the node's secrets.
    pub revision: u32,
}

impl BackupNode {
    /// Returns the name of the slave.
    pub fn node(&self) -> NodeName {
        NodeName::Slave(self.cluster.clone(), self.id)
    }

    /// Stores the record in the inventory.
    pub fn record_in(&self, inventory: &mut Inventory) {
        if let Some(cluster) = inventory.clusters.get_mut(&self.cluster) {
            let text = serde_json::to_string(self).expect("a record is plain data");
            cluster.parameters.insert(RECORD.to_owned(), Setting::Text(text));
        }
    }
}

impl Inventory {
    /// Returns a cluster's record, even if the slave is not registered because `fetch` did not reach its host.
    pub fn recorded_backup_node(&self, cluster: &ClusterName) -> Option<BackupNode> {
        let Setting::Text(text) = self.clusters.get(cluster)?.parameters.get(RECORD)? else { return None };
        serde_json::from_str::<BackupNode>(text).ok().filter(|record| record.cluster == *cluster)
    }

    /// Returns a cluster's backup node, if it is a registered slave.
    pub fn backup_node_of(&self, cluster: &ClusterName) -> Option<BackupNode> {
        let record = self.recorded_backup_node(cluster)?;
        let slave = self.slaves.get(&record.id)?;
        (slave.node_uuid == record.uuid && slave.cluster == *cluster && slave.pairs.is_empty())
            .then_some(record)
    }

    /// Returns the node's record, if it is a backup node.
    pub fn as_backup_node(&self, node: &NodeName) -> Option<BackupNode> {
        self.backup_node_of(node.cluster()).filter(|record| record.node() == *node)
    }

    /// Returns whether the slave is the backup node of its cluster.
    pub fn is_backup_node(&self, id: SlaveId) -> bool {
        self.slave_node(id).is_some_and(|node| self.as_backup_node(&node).is_some())
    }

    /// Returns the slaves of a cluster that can have pairs.
    pub fn proxies_of(&self, cluster: &ClusterName) -> Vec<SlaveId> {
        let backup = self.backup_node_of(cluster).map(|record| record.id);
        self.slaves_of(cluster).into_iter().filter(|id| Some(*id) != backup).collect()
    }
}
