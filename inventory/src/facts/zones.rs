//! Compares the zones in the inventory with the zones in a cluster's ring.
//!
//! The inventory has the wanted zone of each host. The ring has the zones by which the replicas are placed.
//!
//! *Invariant:* `status` and `apply` both use this module, so they agree on whether a change is pending.

use dkc_base::ids::ClusterName;
use dkc_cluster::ring::{Node, RingMap};

use crate::wanted::model::Inventory;

/// The number of servers that a message names. It only counts the others.
const SERVERS_NAMED_MAX: usize = 4;

/// A member whose zone in the ring is not the zone of its host in the inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ZoneDifference<'a> {
    pub node: &'a Node,
    pub wanted: Option<String>,
}

/// Returns the differences of all members that both the ring and the inventory list.
pub(crate) fn zone_differences<'a>(
    inventory: &Inventory,
    cluster: &ClusterName,
    ring: &'a RingMap,
) -> Vec<ZoneDifference<'a>> {
    let difference = |node: &'a Node| {
        let server = inventory.server(cluster, node.number).filter(|server| server.node_uuid == node.uuid)?;
        let wanted = inventory.server_entry(server).zone;
        (wanted != node.zone).then_some(ZoneDifference { node, wanted })
    };
    ring.nodes.iter().filter_map(difference).collect()
}

/// Returns `zone a` or `no zone`.
pub(crate) fn describe_zone(zone: Option<&str>) -> String {
    zone.map_or("no zone".into(), |zone| format!("zone {zone}"))
}

/// Describes the differences in one line, such as `No.2 from zone a to zone b, No.3 from no zone to zone c`.
pub(crate) fn summary(differences: &[ZoneDifference<'_>]) -> String {
    let describe = |ZoneDifference { node, wanted }: &ZoneDifference<'_>| {
        let (from, to) = (describe_zone(node.zone.as_deref()), describe_zone(wanted.as_deref()));
        format!("No.{} from {from} to {to}", node.number)
    };
    let named = Vec::from_iter(differences.iter().take(SERVERS_NAMED_MAX).map(describe)).join(", ");
    match differences.len().saturating_sub(SERVERS_NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
