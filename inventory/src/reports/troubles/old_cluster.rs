//! Detects the nodes of the cluster that `recover` has replaced. They return with their hosts, and together
//! they can acknowledge writes.

use dkc_base::ids::SlaveId;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::facts::observed::NodeView;
use crate::wanted::model::NodeName;

pub(super) fn returned_slave(
    context: &DiagnosisContext<'_>,
    id: SlaveId,
    view: &NodeView,
) -> Option<Problem> {
    let name = context.cluster;
    (view.status.as_ref()?.cluster_id != context.inventory.clusters.get(name)?.id).then(|| {
        let message = format!("serves the old cluster of that name, so {name} never gets its writes");
        Problem::new(Kind::OldCluster, Severity::Outage, format!("slave {id}"), message)
            .advise(format!("deploy -n {name}, then restart slave --id {id}"))
    })
}

pub(super) fn returned_servers(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let name = context.cluster;
    let is_running = |node: &NodeName| context.observed.node(node).is_some_and(NodeView::is_running);
    let problem = |node: NodeName| {
        let host = context.host_of(&node);
        let message = format!(
            "is split: {node} of the old cluster runs on {host}, and may accept writes that {name} never gets"
        );
        Problem::new(Kind::OldCluster, Severity::Outage, "", message)
            .about(node.to_string())
            .advise(format!("check host {host} --fix"))
    };
    context.inventory.old_servers_of(name).into_iter().filter(is_running).map(problem).collect()
}
