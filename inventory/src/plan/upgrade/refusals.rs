//! Collects the reasons to refuse an upgrade: an unhealthy cluster, or a program that cannot communicate with
//! the running programs or read their data.

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::control::{RoleStatus, StateSize};
use dkc_cluster::versions::ProgramVersions;

use super::{NodeUpgrade, UpgradeRequest, UpgradeTarget, of_node};
use crate::error_ids;
use crate::model::{Inventory, NodeName, Server};
use crate::observed::ObservedState;
use crate::plan::Refusal;
use crate::plan::cluster_state::{members_up, tolerated};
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
    refusals.extend(turns.iter().filter_map(unreadable));
    refusals.extend(turns.iter().filter_map(|turn| short_of_reserve(request, turn)));
    let server = turns.iter().find(|turn| turn.place.node.is_server());
    let switch = |turn: &NodeUpgrade<'_>| {
        switch_refusal(inventory, observed, &request.cluster, turn.goal.versions.as_ref())
    };
    refusals.extend(server.and_then(switch));
    refusals.extend(speechless(observed, request, inventory, turns));
    refusals.extend(quorum(inventory, observed, request, turns));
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
        return Some(of_node(turn, |host, node| refuse_disk_format(&host, &node, &why)));
    }
    let digest = turn.goal.digest.clone();
    let cluster = turn.place.node.cluster().clone();
    Some(refuse_program_silent(&cluster, &digest))
}

fn unreadable(turn: &NodeUpgrade<'_>) -> Option<Refusal> {
    let disk = turn.view().status.as_ref()?.program.as_ref()?.disk?;
    let why = turn.goal.versions.as_ref()?.cannot_read(&disk)?;
    Some(of_node(turn, |host, node| refuse_disk_format(&host, &node, &why)))
}

/// Refuses a server that would restart into refusing writes. The releases that do not report their disk
/// reserve have a smaller one.
fn short_of_reserve(request: &UpgradeRequest, turn: &NodeUpgrade<'_>) -> Option<Refusal> {
    let UpgradeTarget::Program { program, .. } = &request.to else { return None };
    let RoleStatus::Server(said) = turn.view().status?.role else { return None };
    let facts = turn.place.facts;
    let stored_bytes = said.state.disk_bytes.max(said.tablets.iter().map(|tablet| tablet.bytes).sum());
    let program_bytes = if program.is_on(facts) { 0 } else { program.for_host(facts).bytes };
    let needed_bytes = StateSize::reserve_for(stored_bytes) + program_bytes;
    (said.state.reserve_bytes == 0 && facts.disk_free_bytes < needed_bytes)
        .then(|| Refusal::disk_space(&turn.place.host, &facts.root, facts.disk_free_bytes, needed_bytes))
}

/// Refuses incompatible wire versions. During a rolling upgrade, each target program must communicate with
/// every running program, including the slaves' programs.
fn speechless(
    observed: &ObservedState,
    request: &UpgradeRequest,
    inventory: &Inventory,
    turns: &[NodeUpgrade<'_>],
) -> Option<Refusal> {
    let nodes = inventory.nodes_of(&request.cluster);
    let running = nodes.iter().filter_map(|node| observed.node(node)?.status.as_ref()?.program.as_ref());
    let why = running
        .flat_map(|program| turns.iter().map(move |turn| (program, turn)))
        .find_map(|(program, turn)| turn.goal.versions.as_ref()?.cannot_speak_with(&program.versions))?;
    Some(refuse_wire_versions(&request.cluster, &why))
}

/// Refuses if restarting one more server would lose the quorum. Servers that are down count against it unless
/// the upgrade includes them.
fn quorum(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    turns: &[NodeUpgrade<'_>],
) -> Option<Refusal> {
    let name = &request.cluster;
    let cluster = inventory.clusters.get(name)?;
    let up = members_up(inventory, observed, name);
    let is_lost = |server: &&Server| {
        let node = NodeName::Server(name.clone(), server.number);
        !up.contains(&server.number) && turns.iter().all(|turn| turn.place.node != node)
    };
    let down = cluster.servers.iter().filter(is_lost).count() + 1;
    let (servers, tolerates) = (cluster.servers.len(), tolerated(cluster.copies()));
    let stops_one = turns.iter().any(|turn| turn.is_started && turn.place.node.is_server());
    let is_refused = down > 1 && down > tolerates && stops_one;
    is_refused.then(|| Refusal::quorum(name, down, servers, tolerates))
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

fn refuse_disk_format(host: &HostAddress, node: &NodeName, why: &str) -> Refusal {
    Refusal::new(error_ids::DISK_FORMAT, format!("{host}: the program cannot open {}: {why}", node.spoken()))
        .advise(["use a program that can read it: the current one or a newer one".into()])
}

fn refuse_program_silent(cluster: &ClusterName, digest: &str) -> Refusal {
    Refusal::new(
        error_ids::PROGRAM_SILENT,
        format!("the program {digest} does not report its wire and disk versions"),
    )
    .because("it could stop nodes that it cannot start again")
    .advise([format!("keep the current program, or choose another: upgrade -n {cluster} --to FILE")])
}

fn refuse_wire_versions(cluster: &ClusterName, why: &str) -> Refusal {
    Refusal::new(
        error_ids::WIRE_VERSIONS,
        format!("the programs of {cluster} would be unable to communicate: {why}"),
    )
    .advise(["upgrade to an intermediate release first".into()])
}
