//! Returns problems without their kinds and ids, for the reports that show only their texts.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::backup_node::Report;
use dkc_cluster::layout::LayoutRecord;

use super::{
    Details, DiagnosisContext, HealthProblem, layout, problems_of, problems_of_backup_node, slave,
    without_kinds,
};
use crate::facts::observed::ObservedState;
use crate::wanted::model::Inventory;

/// Returns the problems of a cluster, its servers and its slaves that need no [`Details`], worst first.
pub fn troubles_of(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Vec<HealthProblem> {
    without_kinds(problems_of(inventory, observed, &Details::default(), cluster))
}

/// Returns the problems of each of these slaves, worst first. A slave whose host was not queried has none.
pub(crate) fn troubles_of_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    ids: &[SlaveId],
) -> BTreeMap<SlaveId, Vec<HealthProblem>> {
    let (details, mut contexts) = (Details::default(), BTreeMap::new());
    let problems = |id: &SlaveId| {
        let cluster = &inventory.slaves.get(id)?.cluster;
        let new = || DiagnosisContext::new(inventory, observed, &details, cluster);
        Some((*id, without_kinds(slave::slave(contexts.entry(cluster).or_insert_with(new), *id))))
    };
    ids.iter().filter_map(problems).gather()
}

/// Returns the problems in the report of the backup node `id`.
pub fn troubles_of_backup_node(
    cluster: &ClusterName,
    id: SlaveId,
    report: &Report,
    now_ms: u64,
) -> Vec<HealthProblem> {
    without_kinds(problems_of_backup_node(cluster, id, report, None, now_ms))
}

/// Returns the notices for the record that a cluster's servers have reported.
pub fn layout_notices(
    inventory: &Inventory,
    cluster: &ClusterName,
    record: &LayoutRecord,
) -> Vec<HealthProblem> {
    without_kinds(layout::layout_problems(inventory, cluster, record))
}

/// Returns a notice for each move that only the inventory knows.
pub fn unlinked_notices(
    inventory: &Inventory,
    cluster: &ClusterName,
    record: &LayoutRecord,
) -> Vec<HealthProblem> {
    without_kinds(layout::unlinked_moves(inventory, cluster, record))
}
