//! Collects the slow commands, hot keys, big keys and busy clients of a cluster from its slaves.

use dkc_base::ids::ClusterName;
use dkc_cluster::control::{Activity, ControlReply, ControlRequest};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use futures::StreamExt;

use crate::observe::{DOWN_TIMEOUT, WIDTH, home_of};
use crate::world::World;

/// Asks the slaves that have just reported their status. A slave that fails or runs an earlier release is
/// left out, because the same screen already shows its state.
pub async fn activity(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Activity {
    let is_running =
        |node: &NodeName| !node.is_server() && observed.node(node).is_some_and(|it| it.status.is_some());
    let ask = async |node: NodeName| {
        let (host, dir) = home_of(world, inventory, &node).await.ok()?;
        match host.control(&dir).await.ok()?.ask(&ControlRequest::Activity, DOWN_TIMEOUT).await {
            Ok(ControlReply::Activity(activity)) => Some(activity),
            _ => None,
        }
    };
    let slaves: Vec<NodeName> = inventory.nodes_of(name).into_iter().filter(is_running).collect();
    let answers: Vec<Option<Activity>> =
        futures::stream::iter(slaves).map(ask).buffered(WIDTH).collect().await;
    Activity::merged(answers.into_iter().flatten())
}
