//! Adds a slave that joined with a token to the inventory. From then on it is managed like any registered
//! slave.

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid, SlaveId};
use dkc_cluster::config::Pair;

use super::pair::check_free;
use super::slave::{check_cluster_and_host, check_same};
use super::{EditError, EditOutcome, RegisterSlave};
use crate::wanted::model::{Inventory, Slave};

/// The request of `adopt slave`, including the facts read from the slave's host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptSlave {
    /// The cluster to which the slave forwards requests.
    pub cluster: ClusterName,
    /// The id that the cluster assigned to the slave.
    pub id: SlaveId,
    /// The slave's host. `None` means the shell's own machine.
    pub host: Option<HostAddress>,
    /// The UUID in the slave's certificate.
    pub node_uuid: NodeUuid,
    /// The slave's current listeners.
    pub pairs: Vec<Pair>,
    /// The SHA-256 of the slave's `node.yaml`.
    pub deployed: String,
}

/// Registers the slave with its current configuration. Repeating the request changes nothing.
pub fn adopt_slave(inventory: &Inventory, request: &AdoptSlave) -> Result<EditOutcome, EditError> {
    let AdoptSlave { cluster, id, host, node_uuid, pairs, deployed } = request;
    check_cluster_and_host(inventory, cluster, host.as_ref())?;
    if let Some(present) = inventory.slaves.get(id) {
        let same = RegisterSlave { cluster: cluster.clone(), id: Some(*id), host: host.clone() };
        check_same(*id, present, &same)?;
        if present.node_uuid != *node_uuid {
            return Err(EditError::Different {
                what: format!("slave {id}"),
                differences: vec![format!("its identity is {}, not {node_uuid}", present.node_uuid)],
                modify: format!("unregister slave --id {id}"),
            });
        }
        let lines = vec![format!("slave {id}: already registered")];
        return Ok(EditOutcome::from(inventory, inventory.clone(), lines));
    }
    let mut after = inventory.clone();
    let slave = Slave {
        pairs: pairs.clone(),
        deployed: Some(deployed.clone()),
        ..Slave::new(cluster.clone(), host.clone(), *node_uuid)
    };
    after.slaves.insert(*id, slave);
    for pair in pairs {
        check_free(&after, *id, &pair.listen)?;
    }
    let place = host.as_ref().map_or("this machine".into(), |host| format!("host {host}"));
    Ok(EditOutcome::from(inventory, after, vec![format!("slave {id}: adopted on {place}")]))
}
