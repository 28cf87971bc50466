//! Implements the edit of `recover`, which restarts a cluster under the same name but with a new id, on the
//! remaining hosts. The old servers are kept as removed members, so their numbers, ids and directories are
//! never reused.

use dkc_base::ids::{ClusterId, ClusterName, NodeAddress, NodeId, NodeUuid};

use super::cluster::deduplicate;
use super::unknown::unknown_cluster;
use super::{EditError, EditOutcome, UuidSource};
use crate::wanted::model::{Inventory, Server};

/// `recover -n NAME [HOST:PORT…]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverCluster {
    /// The cluster to recover.
    pub name: ClusterName,
    /// The initial members of the new cluster, at least one. Their hosts must be registered.
    pub servers: Vec<NodeAddress>,
}

/// Gives the cluster a new id and new servers.
pub fn recover_cluster(
    inventory: &Inventory,
    request: &RecoverCluster,
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    let mut lines = Vec::new();
    let addresses = deduplicate(&request.servers, &mut lines)?;
    super::cluster::check_size(addresses.len())?;
    super::cluster::check_addresses_free(inventory, &addresses, Some(&request.name))?;
    if let Some(unknown) = addresses.iter().find(|address| inventory.host(&address.host).is_none()) {
        return Err(super::unknown_host(inventory, &unknown.host));
    }
    let mut after = inventory.clone();
    let cluster =
        after.clusters.get_mut(&request.name).ok_or_else(|| unknown_cluster(inventory, &request.name))?;
    let first = cluster.next_number();
    cluster.removed.append(&mut cluster.servers);
    for server in &mut cluster.removed {
        // The old servers are not initial members of the new cluster.
        (server.is_founder, server.joins, server.deployed) = (false, Vec::new(), None);
    }
    cluster.id = ClusterId(fresh());
    cluster.founded = false;
    for (address, index) in addresses.into_iter().zip(0..) {
        cluster.servers.push(Server::new(
            dkc_base::ids::MemberNo(first.0 + index),
            NodeId(cluster.next_node_id.0 + u64::from(index)),
            NodeUuid(fresh()),
            address,
        ));
    }
    cluster.next_node_id = NodeId(cluster.next_node_id.0 + cluster.servers.len() as u64);
    Ok(EditOutcome::from(inventory, after, lines))
}
