//! Looks up names in the inventory, and builds the errors for those that are not registered. Each error
//! carries the registered names for its advice.

use dkc_base::ids::{ClusterName, ConfigName, HostAddress, SlaveId};

use super::EditError;
use crate::wanted::model::{Cluster, Inventory, Slave};

pub(crate) fn known_cluster<'a>(
    inventory: &'a Inventory,
    name: &ClusterName,
) -> Result<&'a Cluster, EditError> {
    inventory.clusters.get(name).ok_or_else(|| unknown_cluster(inventory, name))
}

pub(crate) fn known_slave(inventory: &Inventory, id: SlaveId) -> Result<&Slave, EditError> {
    let known = || inventory.slaves.keys().map(|id| id.to_string()).collect();
    inventory.slaves.get(&id).ok_or_else(|| EditError::UnknownSlave { id, known: known() })
}

pub(crate) fn check_hosts_known<'a>(
    inventory: &Inventory,
    hosts: impl IntoIterator<Item = &'a HostAddress>,
) -> Result<(), EditError> {
    let unknown = hosts.into_iter().find(|host| !inventory.hosts.contains_key(host));
    unknown.map_or(Ok(()), |host| Err(unknown_host(inventory, host)))
}

pub(crate) fn unknown_host(inventory: &Inventory, name: &HostAddress) -> EditError {
    EditError::UnknownHost {
        name: name.clone(),
        known: inventory.hosts.keys().map(|h| h.to_string()).collect(),
    }
}

pub(crate) fn unknown_cluster(inventory: &Inventory, name: &ClusterName) -> EditError {
    let known = inventory.clusters.keys().map(|c| c.to_string()).collect();
    EditError::UnknownCluster { name: name.clone(), known }
}

pub(crate) fn unknown_config(inventory: &Inventory, name: &ConfigName) -> EditError {
    EditError::UnknownConfig {
        name: name.clone(),
        known: inventory.configs.keys().map(|config| config.to_string()).collect(),
        is_cluster: inventory.clusters.keys().any(|cluster| cluster.as_str() == name.as_str()),
    }
}
