//! Collects the reasons to refuse an upgrade: an unhealthy cluster, or a program whose versions are unknown.

use dkc_base::ids::ClusterName;
use dkc_cluster::versions::ProgramVersions;

use super::{NodeUpgrade, UpgradeRequest, UpgradeTarget, of_node};
use crate::error_ids;
use crate::model::Inventory;
use crate::observed::ObservedState;
use crate::plan::Refusal;
use crate::plan::value_limit::switch_refusal;
use crate::ring_facts::RingFacts;

pub(super) fn of(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    turns: &[NodeUpgrade<'_>],
) -> Vec<Refusal> {
    let not_installed = |turn: &&NodeUpgrade<'_>| turn.view().identity.is_none();
    let refusal = |turn| of_node(turn, |host, node| Refusal::not_installed(&host, &node));
    let mut refusals: Vec<Refusal> = turns.iter().filter(not_installed).map(refusal).collect();
    refusals.extend(turns.iter().filter_map(untold));
    let server = turns.iter().find(|turn| turn.place.node.is_server());
    let switch = |turn: &NodeUpgrade<'_>| {
        switch_refusal(inventory, observed, &request.cluster, turn.goal.versions.as_ref())
    };
    refusals.extend(server.and_then(switch));
    refusals.extend(unhealthy(inventory, observed, request, turns));
    refusals
}

/// Refuses a program that does not report its versions. It might be unable to open the node's directory,
/// which would show only after the node has stopped.
fn untold(turn: &NodeUpgrade<'_>) -> Option<Refusal> {
    if turn.goal.versions.is_some() {
        return None;
    }
    let disk = turn.view().status.and_then(|status| status.program?.disk);
    if let Some(why) = disk.and_then(|disk| ProgramVersions::first().cannot_read(&disk)) {
        return Some(of_node(turn, |host, node| Refusal::disk_format(&host, &node, &why)));
    }
    let digest = turn.goal.digest.clone();
    let cluster = turn.place.node.cluster().clone();
    Some(refuse_program_silent(&cluster, &digest))
}

/// Refuses an upgrade while a merge is running or some data is not served. A rollback is exempt, because it
/// is usually a response to such a problem.
fn unhealthy(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    turns: &[NodeUpgrade<'_>],
) -> Option<Refusal> {
    if request.to == UpgradeTarget::Before {
        return None;
    }
    let cluster = request.cluster.clone();
    let facts = RingFacts::of(inventory, observed, &cluster)?;
    if let Some(progress) = facts.progress() {
        return Some(Refusal::merging(&cluster, &progress.words()));
    }
    // Restarting servers does not fix a missing leader. The exception is a server that is down, because its
    // program may be the cause.
    let all_run = facts.down().is_empty() && !turns.iter().any(NodeUpgrade::is_server_down);
    facts.trouble().filter(|_| all_run).map(|why| Refusal::not_serving(&cluster, &why))
}

fn refuse_program_silent(cluster: &ClusterName, digest: &str) -> Refusal {
    Refusal::new(
        error_ids::PROGRAM_SILENT,
        format!("the program {digest} does not report its wire and disk versions"),
    )
    .because("it could stop nodes that it cannot start again")
    .advise([format!("keep the current program, or choose another: upgrade -n {cluster} --to FILE")])
}
