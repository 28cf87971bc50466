//! Derives a cluster's state from the inventory and the hosts: whether it is bootstrapped, which members run,
//! and how many failures it tolerates.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, MemberNo};

use crate::edit::counted;
use crate::facts::observed::{NodeView, ObservedState, RunState};
use crate::wanted::model::{Inventory, NodeName};

/// Returns whether the cluster is bootstrapped. It also asks the servers, because the inventory may not have
/// recorded it yet.
pub(super) fn is_bootstrapped(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> bool {
    let reports_bootstrap = |node: &NodeName| {
        observed.node(node).and_then(NodeView::server_status).is_some_and(|server| server.is_founded)
    };
    inventory.is_bootstrapped(cluster) || inventory.servers_of(cluster).iter().any(reports_bootstrap)
}

/// Returns whether the node is running or its service manager is restarting it. A node that was restored from
/// an old disk image is not restarted, so it counts as down.
pub(super) fn is_up(view: &NodeView) -> bool {
    view.run != RunState::Stopped && view.put_back.is_none()
}

/// Returns the running members. A member on an unreachable host counts if another server reports it as up.
pub(super) fn members_up(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> BTreeSet<MemberNo> {
    let mut up = BTreeSet::new();
    for server in inventory.members_of(cluster) {
        let name = NodeName::Server(cluster.clone(), server.number);
        let host_answers = observed.facts(&server.address.host).is_some();
        let runs = observed.node(&name).is_some_and(NodeView::is_running);
        if runs || (!host_answers && is_seen_up(inventory, observed, cluster, server.number)) {
            up.insert(server.number);
        }
    }
    up
}

/// Returns whether stopping `nodes` leaves no server of the cluster running.
pub(super) fn stops_all(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    nodes: &[NodeName],
) -> bool {
    let is_stopped = |number| nodes.contains(&NodeName::Server(cluster.clone(), number));
    members_up(inventory, observed, cluster).into_iter().all(is_stopped)
}

fn is_seen_up(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    number: MemberNo,
) -> bool {
    inventory.servers_of(cluster).iter().any(|node| {
        let Some(server) = observed.node(node).and_then(NodeView::server_status) else { return false };
        server.members.iter().any(|member| member.node.number == number && member.is_up)
    })
}

/// Returns the number of server failures that a healthy tablet tolerates. Health checks wait for this number.
pub(crate) fn tolerated_failures(replicas: u32) -> usize {
    (replicas.saturating_sub(1) / 2) as usize
}

/// Formats a count as `1 failure` or `2 failures`.
pub(crate) fn failure_count_text(count: usize) -> String {
    counted(count, "failure")
}
