//! Collects the [`Details`] that the diagnosis needs beside an observation. Every view of health calls this.

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::layout::{LayoutRecord, LayoutRequest};
use dkc_cluster::ring::slot_of;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::troubles::Details;

use super::activity::{ask_running, figures_of};
use crate::hosts::fleet::Fleet;

/// Asks the nodes of these clusters that were observed running.
pub(crate) async fn details(
    fleet: &Fleet,
    inventory: &Inventory,
    observed: &ObservedState,
    clusters: &[ClusterName],
) -> Details {
    // A server that has only answered a roll call is left out, because asking it would need a login.
    let is_at_hand = |node: &NodeName| {
        let is_logged_in = |host| observed.facts(&host).is_some_and(|facts| !facts.root.is_empty());
        observed
            .node(node)
            .and_then(|view| view.status.as_ref())
            .is_some_and(|status| !status.is_brief() || inventory.host_of(node).is_some_and(is_logged_in))
    };
    let nodes = Vec::from_iter(clusters.iter().flat_map(|name| inventory.nodes_of(name)).filter(is_at_hand));
    let backup_node_id = |node: &NodeName| match node {
        NodeName::Slave(_, id) => Some(*id).filter(|id| inventory.is_backup_node(*id)),
        NodeName::Server(..) => None,
    };
    let backup_nodes = Vec::from_iter(nodes.iter().filter(|node| backup_node_id(node).is_some()).cloned());
    let backup_reports = backup_nodes.iter().filter_map(|node| Some((backup_node_id(node)?, None))).gather();
    let mut details = Details { backup_reports, ..Details::default() };
    let keepers = clusters.iter().flat_map(|name| layout_keepers(inventory, observed, name)).collect();
    let layout_call = ControlRequest::Layout(LayoutRequest::LocalStatus);
    let (figures, layouts, reports) = tokio::join!(
        figures_of(fleet, inventory, observed, nodes),
        ask_running(fleet, inventory, observed, keepers, &layout_call),
        ask_running(fleet, inventory, observed, backup_nodes, &ControlRequest::BackupReport),
    );
    details.now_ms = dkc_platform::clock::now_ms();
    details.figures = figures.into_iter().gather();
    let records = layouts
        .into_iter()
        .filter_map(|(node, reply)| Some((node.cluster().clone(), reply.into_layout().ok()?)));
    details.layouts = records.gather();
    for (node, reply) in reports {
        // Without the figures, a lost backup would go unnoticed.
        let id = backup_node_id(&node).filter(|_| details.figures.contains_key(&node));
        if let (Some(id), ControlReply::BackupReport(report)) = (id, reply) {
            details.backup_reports.insert(id, report.map(|report| *report));
        }
    }
    details
}

/// Returns the servers with a replica of the tablet that stores the layout record. Only that tablet's leader
/// answers requests for the record, and it does not answer a backup node.
fn layout_keepers(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Vec<NodeName> {
    let Some(facts) = RingFacts::of(inventory, observed, name).filter(|_| !inventory.is_ring_view()) else {
        return Vec::new();
    };
    let (ring, key) = (&facts.view.ring, LayoutRecord::key());
    let slot = slot_of(&key.namespace, &key.bytes);
    let places = ring.tablets.iter().filter(|place| (place.first_slot..=place.last_slot).contains(&slot));
    let voters = places.flat_map(|place| &place.voters).filter_map(|voter| ring.node(*voter));
    voters.map(|node| NodeName::Server(name.clone(), node.number)).collect()
}
