//! Asks running nodes for details that their status lacks, such as the slow commands of slaves.

use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_cluster::control::{Activity, ControlReply, ControlRequest, Figures};
use dkc_inventory::model::{Inventory, NodeName, node_dir};
use dkc_inventory::observed::ObservedState;
use futures::StreamExt;

use crate::hosts::fleet::Fleet;
use crate::hosts::observe::{DOWN_TIMEOUT, WIDTH, home_of, open};

/// A backup node answers from files, on a disk that a backup may keep busy.
const BACKUP_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends `request` to those of `nodes` that have just reported their status. A node that does not reply is
/// left out, because the same screen already shows its state.
pub(crate) async fn ask_running(
    fleet: &Fleet,
    inventory: &Inventory,
    observed: &ObservedState,
    mut nodes: Vec<NodeName>,
    request: &ControlRequest,
) -> Vec<(NodeName, ControlReply)> {
    let query = async |node: NodeName| {
        let address = inventory.host_of(&node)?;
        // The observed root saves a script. A host that has only answered a roll call reports none.
        let (host, dir) = match observed.facts(&address).filter(|facts| !facts.root.is_empty()) {
            Some(facts) => (open(fleet, inventory, &address).await.ok()?, node_dir(&facts.root, &node)),
            None => home_of(fleet, inventory, &node).await.ok()?,
        };
        let is_backup_node = matches!(node, NodeName::Slave(_, id) if inventory.is_backup_node(id));
        let limit = if is_backup_node { BACKUP_NODE_TIMEOUT } else { DOWN_TIMEOUT };
        Some((node, host.control(&dir).await.ok()?.ask(request, limit).await.ok()?))
    };
    nodes.retain(|node| observed.node(node).is_some_and(|item| item.status.is_some()));
    let replies: Vec<_> = futures::stream::iter(nodes).map(query).buffered(WIDTH).collect().await;
    replies.into_iter().flatten().collect()
}

/// Returns the figures of those of `nodes` that run and answer.
pub(crate) async fn figures_of(
    fleet: &Fleet,
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: Vec<NodeName>,
) -> Vec<(NodeName, Figures)> {
    let replies = ask_running(fleet, inventory, observed, nodes, &ControlRequest::Figures).await;
    replies.into_iter().filter_map(|(node, reply)| Some((node, reply.into_figures()?))).collect()
}

/// Collects the slow commands, hot keys, big keys and busy clients of a cluster from its slaves.
pub(crate) async fn activity(
    fleet: &Fleet,
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Activity {
    let slaves = inventory.nodes_of(name).into_iter().filter(|node| !node.is_server()).collect();
    let replies = ask_running(fleet, inventory, observed, slaves, &ControlRequest::Activity).await;
    Activity::merged(replies.into_iter().filter_map(|(_, reply)| match reply {
        ControlReply::Activity(activity) => Some(activity),
        _ => None,
    }))
}
