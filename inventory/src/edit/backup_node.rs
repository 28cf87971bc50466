//! Registers, changes and moves a cluster's backup node.

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid};
use dkc_base::ordering::Order;
use dkc_cluster::backup_node::Settings;

use super::slave::{check_cluster_and_host, smallest_free_id};
use super::{EditError, EditOutcome, UuidSource};
use crate::wanted::backup_node::{BackupNode, summary};
use crate::wanted::model::{Inventory, NodeName, Slave};

/// Gives the cluster a backup node on `host`. An earlier node stays registered until a plan removes it.
pub fn set_backup_node(
    inventory: &Inventory,
    cluster: &ClusterName,
    host: &HostAddress,
    settings: Settings,
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    check_cluster_and_host(inventory, cluster, Some(host))?;
    if settings.keep_daily == 0 && settings.keep_weekly == 0 {
        let rule = "keep at least one daily or weekly backup".into();
        return Err(EditError::BadValue { what: "retention".into(), rule });
    }
    let line = format!("the backup node on {host} {}", summary(&settings));
    let (mut after, former) = (inventory.clone(), inventory.recorded_backup_node(cluster));
    let stays = |present: &BackupNode| inventory.host_of(&present.node()).as_ref() == Some(host);
    let record = match inventory.backup_node_of(cluster).filter(stays) {
        Some(present) => BackupNode { settings, ..present },
        None => {
            let (id, uuid) = (smallest_free_id(inventory), NodeUuid(fresh()));
            after.slaves.insert(id, Slave::new(cluster.clone(), Some(host.clone()), uuid));
            let mut replaces = former.as_ref().map(|former| former.replaces.clone()).unwrap_or_default();
            replaces.retain(|(id, uuid)| inventory.has_slave(*id, *uuid));
            replaces.extend(former.as_ref().map(|former| (former.id, former.uuid)));
            let revision = former.as_ref().map_or(0, |former| former.revision);
            BackupNode { cluster: cluster.clone(), id, uuid, settings, revision, replaces }
        }
    };
    record.record_in(&mut after);
    let lines = Vec::from_iter((former != Some(record)).then_some(line));
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Removes the record of the backup node, and leaves its slave registered.
pub fn forget_backup_node(inventory: &Inventory, cluster: &ClusterName) -> EditOutcome {
    let mut after = inventory.clone();
    after.remove_backup_record(cluster);
    EditOutcome::from(inventory, after, Vec::new())
}

/// Returns the hosts that could get a backup node, best first. A host without a server is best, because it
/// can report the loss of any server. The hosts of other clusters are left out.
pub fn backup_hosts(inventory: &Inventory, cluster: &ClusterName) -> Vec<HostAddress> {
    let is_local = |host: &HostAddress| inventory.host(host).is_some_and(|host| host.local);
    let is_all_local = inventory.hosts_of(inventory.servers_of(cluster)).iter().all(is_local);
    let mut ranked = Vec::new();
    // The admin machine may be switched off.
    for host in inventory.hosts.keys().filter(|host| is_all_local || !is_local(host)) {
        let nodes = inventory.nodes_on(host);
        if nodes.is_empty() || nodes.iter().any(|node| node.cluster() == cluster) {
            // An unused host may be meant for something else, or may not reach the servers.
            ranked.push((nodes.iter().any(NodeName::is_server), nodes.is_empty(), host.clone()));
        }
    }
    ranked.order();
    ranked.into_iter().map(|(.., host)| host).collect()
}
