//! Asks each cluster whether a namespace is changing its layout.

use dkc_cluster::call::Call;
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::layout::{LayoutRecord, LayoutRequest};
use dkc_cluster::ring::slot_of;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::status::ClusterReport;
use dkc_inventory::troubles::{layout_notices, unlinked_notices};

use crate::execution::operation::call_running;
use crate::hosts::world::World;

/// Adds the notices to the reports. The states stay unchanged.
pub async fn add_notices(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    clusters: &mut [ClusterReport],
) {
    let (key, call) = (LayoutRecord::key(), Call::Layout(LayoutRequest::LocalStatus));
    let slot = slot_of(&key.namespace, &key.bytes);
    for name in inventory.clusters.keys() {
        let Some(report) = clusters.iter_mut().find(|report| report.name == name.as_str()) else { continue };
        let Some(facts) = RingFacts::of(inventory, observed, name) else { continue };
        let ring = &facts.view.ring;
        // A standby may not have received the record yet.
        let owns_record = facts.standby().is_none_or(|pairing| pairing.role == ClusterRole::Primary);
        // Only the leader of the record's tablet answers.
        let places = ring.tablets.iter().filter(|place| (place.first_slot..=place.last_slot).contains(&slot));
        let voters = places.flat_map(|place| &place.voters).filter_map(|voter| ring.node(*voter));
        let servers = voters.map(|node| NodeName::Server(name.clone(), node.number)).collect();
        let replies = call_running(world, inventory, observed, servers, &call).await;
        if let Some(record) = replies.into_iter().find_map(|(_, reply)| reply.into_layout().ok()) {
            report.troubles.extend(layout_notices(inventory, name, &record));
            if owns_record {
                report.troubles.extend(unlinked_notices(inventory, name, &record));
            }
        }
    }
}
