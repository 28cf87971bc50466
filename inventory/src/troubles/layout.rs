//! Reports a namespace that is changing its layout, and an inventory that has missed the end of a change.

use dkc_base::ids::ClusterName;
use dkc_cluster::layout::{LayoutRecord, Phase};

use super::{HealthProblem, Severity};
use crate::model::Inventory;
use crate::twins::{MovedNamespace, progress};

/// Returns the notices for the record that a cluster's servers have reported.
pub fn layout_notices(
    inventory: &Inventory,
    cluster: &ClusterName,
    record: &LayoutRecord,
) -> Vec<HealthProblem> {
    let notice = |message: String| HealthProblem::new(Severity::Notice, "", message);
    if let Some(change) = record.running() {
        let moved = MovedNamespace::from(change);
        let abort = moved.command_with(cluster, "--abort");
        let advice = match change.phase {
            Phase::Aborting | Phase::Unlinking => format!("to wait for it: {abort}"),
            Phase::Linking | Phase::Copying | Phase::CatchingUp if change.obstacle.is_some() => {
                format!("the servers keep trying; to give up: {abort}")
            }
            _ => format!("to wait for it: {}", moved.command(cluster)),
        };
        return vec![
            notice(format!("is moving {} to {}: {}", moved.from, moved.to, progress(change))).advise(advice),
        ];
    }
    let known = inventory.moved_namespaces(cluster);
    let missed = record.links.iter().map(MovedNamespace::from).filter(|moved| !known.contains(moved));
    let notices = missed.map(|moved| {
        let message = format!("has moved {} to {}, but the inventory has the old name", moved.from, moved.to);
        notice(message).advise(moved.command(cluster))
    });
    notices.collect()
}
