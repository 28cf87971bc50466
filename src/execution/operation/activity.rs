//! Asks running nodes for details that their status lacks, such as the slow commands of slaves.

use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_cluster::call::{Call, CallReply, Figures};
use dkc_cluster::control::{Activity, ControlReply, ControlRequest};
use dkc_inventory::model::{Inventory, NodeName, node_dir};
use dkc_inventory::observed::ObservedState;
use futures::StreamExt;

use crate::hosts::observe::{DOWN_TIMEOUT, WIDTH, home_of, open};
use crate::hosts::world::{ControlClient, World, WorldError};

/// A backup node answers from files, on a disk that a backup may keep busy.
const BACKUP_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends `request` to those of `nodes` that have just reported their status. A node that does not reply is
/// left out, because the same screen already shows its state.
pub(crate) async fn ask_running(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: Vec<NodeName>,
    request: &ControlRequest,
) -> Vec<(NodeName, ControlReply)> {
    let ask = |mut client: ControlClient| async move { client.ask(request, DOWN_TIMEOUT).await };
    on_running(world, inventory, observed, nodes, ask).await
}

/// Like [`ask_running`], for a call.
pub(crate) async fn call_running(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: Vec<NodeName>,
    call: &Call,
) -> Vec<(NodeName, CallReply)> {
    let ask_all = |nodes: Vec<NodeName>, limit: Duration| {
        let ask = move |mut client: ControlClient| async move { client.call(call, limit).await };
        on_running(world, inventory, observed, nodes, ask)
    };
    let is_backup_node =
        |node: &NodeName| matches!(node, NodeName::Slave(_, id) if inventory.is_backup_node(*id));
    let (slow, quick) = nodes.into_iter().partition(is_backup_node);
    let (mut replies, late) = tokio::join!(ask_all(quick, DOWN_TIMEOUT), ask_all(slow, BACKUP_NODE_TIMEOUT));
    replies.extend(late);
    replies
}

/// Returns the figures of those of `nodes` that run and answer.
pub(crate) async fn figures_of(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: Vec<NodeName>,
) -> Vec<(NodeName, Figures)> {
    let replies = call_running(world, inventory, observed, nodes, &Call::Figures).await;
    replies.into_iter().filter_map(|(node, reply)| Some((node, reply.into_figures()?))).collect()
}

async fn on_running<T, F: Future<Output = Result<T, WorldError>>>(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    mut nodes: Vec<NodeName>,
    ask: impl Fn(ControlClient) -> F,
) -> Vec<(NodeName, T)> {
    nodes.retain(|node| observed.node(node).is_some_and(|item| item.status.is_some()));
    let query = async |node: NodeName| {
        let address = inventory.host_of(&node)?;
        // The observed root saves a script. A host that has only answered a roll call reports none.
        let (host, dir) = match observed.facts(&address).filter(|facts| !facts.root.is_empty()) {
            Some(facts) => (open(world, inventory, &address).await.ok()?, node_dir(&facts.root, &node)),
            None => home_of(world, inventory, &node).await.ok()?,
        };
        Some((node, ask(host.control(&dir).await.ok()?).await.ok()?))
    };
    let replies: Vec<_> = futures::stream::iter(nodes).map(query).buffered(WIDTH).collect().await;
    replies.into_iter().flatten().collect()
}

/// Collects the slow commands, hot keys, big keys and busy clients of a cluster from its slaves.
pub(crate) async fn activity(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Activity {
    let slaves = inventory.nodes_of(name).into_iter().filter(|node| !node.is_server()).collect();
    let replies = ask_running(world, inventory, observed, slaves, &ControlRequest::Activity).await;
    Activity::merged(replies.into_iter().filter_map(|(_, reply)| match reply {
        ControlReply::Activity(activity) => Some(activity),
        _ => None,
    }))
}
