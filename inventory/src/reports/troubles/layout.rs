//! Reports a namespace that is changing its layout, and an inventory that disagrees with the servers.

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::layout::{LayoutRecord, Phase};

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::wanted::model::Inventory;
use crate::wanted::twins::{MovedNamespace, RECORD, progress};

pub(super) fn layouts(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let DiagnosisContext { inventory, cluster, .. } = *context;
    let Some((ring, record)) = context.ring.as_ref().zip(context.details.layouts.get(cluster)) else {
        return Vec::new();
    };
    let mut found = layout_problems(inventory, cluster, record);
    // A standby may not have received the record yet.
    if ring.standby().is_none_or(|pairing| pairing.role == ClusterRole::Primary) {
        found.extend(unlinked_moves(inventory, cluster, record));
    }
    found
}

/// Returns the notices for the record that a cluster's servers have reported.
fn layout_problems(inventory: &Inventory, cluster: &ClusterName, record: &LayoutRecord) -> Vec<Problem> {
    let notice = |kind, message: String| Problem::new(kind, Severity::Notice, "", message);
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
            notice(
                Kind::LayoutMoving,
                format!("is moving {} to {}: {}", moved.from, moved.to, progress(change)),
            )
            .advise(advice),
        ];
    }
    let known = inventory.moved_namespaces(cluster);
    let missed = record.links.iter().map(MovedNamespace::from).filter(|moved| !known.contains(moved));
    let notices = missed.map(|moved| {
        let message = format!("has moved {} to {}, but the inventory has the old name", moved.from, moved.to);
        notice(Kind::LayoutDiffers, message).about(&moved.from).advise(moved.command(cluster))
    });
    notices.collect()
}

/// Returns a notice for each move that only the inventory knows. Its two names then have separate keys.
fn unlinked_moves(inventory: &Inventory, cluster: &ClusterName, record: &LayoutRecord) -> Vec<Problem> {
    let known = inventory.moved_namespaces(cluster).into_iter();
    let unlinked = known.filter(|moved| record.link_of(&moved.from).is_none());
    let notices = unlinked.map(|MovedNamespace { from, to }| {
        let message = format!("does not forward {from} to {to}, so the two names have separate keys");
        let reset = format!("modify config -c {cluster} --reset {RECORD}");
        let advice = format!("use {to} in tokens, joined slaves and files for apply, then: {reset}");
        Problem::new(Kind::LayoutDiffers, Severity::Notice, "", message).about(from).advise(advice)
    });
    notices.collect()
}
