//! Registers, modifies and unregisters slaves.

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid, SlaveId};

use super::unknown::unknown_host;
use super::{Change, EditError, EditOutcome, UuidSource, known_cluster, known_slave};
use crate::wanted::model::{Inventory, Slave};

/// `register slave --cluster NAME [--id N] [--host HOST]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterSlave {
    /// The cluster to which the slave forwards requests.
    pub cluster: ClusterName,
    /// The slave's id. `None` selects the smallest free id.
    pub id: Option<SlaveId>,
    /// The slave's host. `None` means the shell's own machine.
    pub host: Option<HostAddress>,
}

/// `modify slave`. `None` keeps a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModifySlave {
    /// The slave to modify.
    pub id: SlaveId,
    /// The new cluster. A change is refused while the slave is installed.
    pub cluster: Option<ClusterName>,
    /// The new host. A change is refused while the slave is installed.
    pub host: Change<HostAddress>,
}

/// `unregister slave`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnregisterSlave {
    /// The slave to unregister, together with its pairs.
    pub id: SlaveId,
    /// Whether to unregister the slave even if it is still installed on its host.
    pub forget: bool,
}

/// Adds a slave without pairs. Repeating a request that has an id changes nothing.
pub fn register_slave(
    inventory: &Inventory,
    request: &RegisterSlave,
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    check_cluster_and_host(inventory, &request.cluster, request.host.as_ref())?;
    let id = request.id.unwrap_or_else(|| smallest_free_id(inventory));
    if let Some(present) = inventory.slaves.get(&id) {
        check_same(id, present, request)?;
        let lines = vec![format!("slave {id}: already registered")];
        return Ok(EditOutcome::from(inventory, inventory.clone(), lines));
    }
    let mut after = inventory.clone();
    let slave = Slave::new(request.cluster.clone(), request.host.clone(), NodeUuid(fresh()));
    after.slaves.insert(id, slave);
    let place = request.host.as_ref().map_or("this machine".into(), |host| format!("host {host}"));
    Ok(EditOutcome::from(inventory, after, vec![format!("slave {id}: registered on {place}")]))
}

pub(super) fn check_cluster_and_host(
    inventory: &Inventory,
    cluster: &ClusterName,
    host: Option<&HostAddress>,
) -> Result<(), EditError> {
    known_cluster(inventory, cluster)?;
    match host {
        Some(host) if inventory.host(host).is_none() => Err(unknown_host(inventory, host)),
        _ => Ok(()),
    }
}

pub(super) fn smallest_free_id(inventory: &Inventory) -> SlaveId {
    (0..).map(SlaveId).find(|id| !inventory.slaves.contains_key(id)).unwrap_or_default()
}

pub(super) fn check_same(id: SlaveId, present: &Slave, request: &RegisterSlave) -> Result<(), EditError> {
    let mut differences = Vec::new();
    if present.cluster != request.cluster {
        differences.push(format!("its cluster is {}, not {}", present.cluster, request.cluster));
    }
    if present.host != request.host {
        let name =
            |host: &Option<HostAddress>| host.as_ref().map_or("this machine".into(), |h| h.to_string());
        differences.push(format!("its host is {}, not {}", name(&present.host), name(&request.host)));
    }
    let advice = format!("modify slave --id {id} …");
    EditError::require_same(format!("slave {id}"), differences, advice)
}

/// Moves a slave that is not installed to another cluster or host.
pub fn modify_slave(inventory: &Inventory, request: &ModifySlave) -> Result<EditOutcome, EditError> {
    let present = known_slave(inventory, request.id)?;
    let mut slave = present.clone();
    request.host.apply_optional(&mut slave.host);
    if let Some(cluster) = &request.cluster {
        slave.cluster = cluster.clone();
    }
    check_cluster_and_host(inventory, &slave.cluster, slave.host.as_ref())?;
    let moves = slave.host != present.host || slave.cluster != present.cluster;
    if moves && inventory.is_backup_node(request.id) {
        let rule = format!("it is a backup node; to move it: backup enable -n {} --on HOST", present.cluster);
        return Err(EditError::BadValue { what: format!("slave {}", request.id), rule });
    }
    if moves && present.deployed.is_some() {
        return Err(EditError::Fixed {
            what: "host and cluster of a slave",
            cluster: present.cluster.clone(),
            why: "it is installed: destroy it first, or register another",
        });
    }
    let mut after = inventory.clone();
    after.slaves.insert(request.id, slave.clone());
    for pair in &slave.pairs {
        super::pair::check_free(&after, request.id, &pair.listen)?;
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}

/// Removes a slave and its pairs. Refused while it is installed.
pub fn unregister_slave(inventory: &Inventory, request: &UnregisterSlave) -> Result<EditOutcome, EditError> {
    let slave = known_slave(inventory, request.id)?;
    if slave.deployed.is_some() && !request.forget {
        let remove = if inventory.is_backup_node(request.id) {
            format!("backup disable -n {}", slave.cluster)
        } else {
            format!("destroy slave --id {}", request.id)
        };
        return Err(EditError::Deployed { what: format!("slave {}", request.id), remove });
    }
    let mut after = inventory.clone();
    after.slaves.remove(&request.id);
    if inventory.is_backup_node(request.id) {
        after.remove_backup_record(&slave.cluster);
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}
