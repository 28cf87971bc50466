//! Records the results of plans in the inventory: which configurations are deployed, and which rings are
//! bootstrapped.

use dkc_base::ids::ClusterName;

use super::EditOutcome;
use crate::deployment::render;
use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::twins;

/// Records that the configurations of these nodes, rendered from this inventory, are deployed.
pub fn record_deployed(inventory: &Inventory, nodes: &[NodeName]) -> EditOutcome {
    let mut after = inventory.clone();
    for node in nodes {
        let digest =
            render::node_config(inventory, node).map(|file| render::digest(&render::config_text(&file)));
        set_deployed(&mut after, node, digest);
    }
    EditOutcome::from(inventory, after, Vec::new())
}

/// Records that these nodes were removed from their hosts. A cluster with no deployed server left must be
/// bootstrapped again.
pub fn forget_deployed(inventory: &Inventory, nodes: &[NodeName]) -> EditOutcome {
    let mut after = inventory.clone();
    nodes.iter().for_each(|node| set_deployed(&mut after, node, None));
    for node in nodes.iter().filter(|node| node.is_server()) {
        if let Some(cluster) = after.clusters.get_mut(node.cluster())
            && cluster.servers.iter().all(|server| server.deployed.is_none())
        {
            // The present servers bootstrap the next ring, whichever servers bootstrapped the last one.
            cluster.founded = false;
            cluster.servers.iter_mut().for_each(|entry| (entry.is_founder, entry.joins) = (true, Vec::new()));
            cluster
                .removed
                .iter_mut()
                .for_each(|entry| (entry.is_founder, entry.joins) = (false, Vec::new()));
        }
    }
    EditOutcome::from(inventory, after, Vec::new())
}

/// Records that this cluster's ring has been bootstrapped.
pub fn record_founded(inventory: &Inventory, cluster: &ClusterName) -> EditOutcome {
    let mut after = inventory.clone();
    if let Some(cluster) = after.clusters.get_mut(cluster) {
        cluster.founded = true;
    }
    EditOutcome::from(inventory, after, Vec::new())
}

/// Prepares an earlier inventory to replace the current one in an undo. The operator's settings come from
/// `earlier`. Records of deploys and membership come from `now`, because an undo does not change the hosts.
pub fn keep_recorded(mut earlier: Inventory, now: &Inventory) -> Inventory {
    for (name, cluster) in &mut earlier.clusters {
        let Some(present) = now.clusters.get(name).filter(|present| present.id == cluster.id) else {
            continue;
        };
        cluster.founded = present.founded;
        if present.founded {
            // An undo moves no data back, so it keeps the record of moved namespaces.
            let moves = present.parameters.get(twins::RECORD).cloned();
            cluster.parameters.extend(moves.map(|moves| (twins::RECORD.to_owned(), moves)));
            // The ring decides membership, so an undo cannot revert it.
            let mut before = std::mem::replace(&mut cluster.servers, present.servers.clone());
            before.extend(std::mem::replace(&mut cluster.removed, present.removed.clone()));
            // The operator sets addresses, so an undo does revert them.
            for server in
                cluster.servers.iter_mut().chain(&mut cluster.removed).filter(|server| server.has_moved)
            {
                if let Some(same) = before.iter().find(|same| same.node_uuid == server.node_uuid) {
                    server.address = same.address.clone();
                }
            }
            cluster.next_node_id = present.next_node_id;
            for server in &cluster.servers {
                let host = &server.address.host;
                if let (None, Some(entry)) = (earlier.hosts.get(host), now.hosts.get(host)) {
                    earlier.hosts.insert(host.clone(), entry.clone());
                }
            }
        }
        for server in &mut cluster.servers {
            if let Some(same) = present.servers.iter().find(|s| s.node_uuid == server.node_uuid) {
                server.deployed.clone_from(&same.deployed);
                (server.is_founder, server.joins) = (same.is_founder, same.joins.clone());
            }
        }
        if !present.founded {
            cluster.removed.iter_mut().for_each(|server| server.is_founder = false);
        }
    }
    for (id, slave) in &mut earlier.slaves {
        if let Some(same) = now.slaves.get(id).filter(|same| same.node_uuid == slave.node_uuid) {
            slave.deployed.clone_from(&same.deployed);
        }
    }
    earlier.follow_moves();
    earlier
}

pub(super) fn set_deployed(inventory: &mut Inventory, node: &NodeName, digest: Option<String>) {
    match node {
        NodeName::Server(cluster, number) => {
            let servers = inventory.clusters.get_mut(cluster).map(|c| c.servers.iter_mut());
            if let Some(server) = servers.into_iter().flatten().find(|s| s.number == *number) {
                server.deployed = digest;
            }
        }
        NodeName::Slave(_, id) => {
            if let Some(slave) = inventory.slaves.get_mut(id) {
                slave.deployed = digest;
            }
        }
    }
}
