//! Collects the reasons to refuse an upgrade: an unhealthy cluster, or a program whose versions are unknown.

use dkc_cluster::versions::ProgramVersions;

use super::{NodeUpgrade, UpgradeRequest, UpgradeTarget};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::planning::Refusal;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

pub(super) fn all_refusals(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    upgrades: &[NodeUpgrade<'_>],
) -> Vec<Refusal> {
    let missing =
        upgrades.iter().map(|upgrade| &upgrade.place).filter(|place| place.view().identity.is_none());
    let mut refusals = Vec::from_iter(missing.map(|place| Refusal::not_installed(&place.host, &place.node)));
    refusals.extend(upgrades.iter().filter_map(refuse_unknown_versions));
    refusals.extend(running_old_release(inventory, observed, request, upgrades));
    refusals.extend(unhealthy_refusal(inventory, observed, request, upgrades));
    refusals
}

/// Refuses to switch programs while a node runs a release that is too old to communicate with the new one.
fn running_old_release(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    upgrades: &[NodeUpgrade<'_>],
) -> Option<Refusal> {
    let (name, target) = (&request.cluster, upgrades.iter().find_map(|it| it.target.versions.as_ref())?);
    let conflict = |node: &NodeName| {
        let view = observed.node(node).filter(|view| view.is_running())?;
        let first = ProgramVersions::first();
        let running = view.running_program().map(|program| &program.versions);
        let running = running.or((!view.is_supported()).then_some(&first))?;
        running.cannot_speak_with(target).filter(|_| !running.vocabulary.is_supported())
    };
    let cause = inventory.nodes_of(name).iter().find_map(conflict)?;
    let message = format!("{name} cannot switch to {} while it runs: {cause}", target.release);
    let advice = [
        "to keep serving, upgrade with the dkc of 0.5.0 first".to_owned(),
        format!(
            "or take a backup, stop the slaves and run: stop cluster -n {name}; upgrade -n {name}; start cluster -n {name}"
        ),
    ];
    Some(Refusal::new(error_ids::WIRE_VERSIONS, message).advise(advice))
}

/// Refuses a program that does not report its versions. It might be unable to open the node's directory,
/// which would show only after the node has stopped.
fn refuse_unknown_versions(upgrade: &NodeUpgrade<'_>) -> Option<Refusal> {
    if upgrade.target.versions.is_some() {
        return None;
    }
    let disk = upgrade.place.view().status.and_then(|status| status.program?.disk);
    if let Some(cause) = disk.and_then(|disk| ProgramVersions::first().cannot_read(&disk)) {
        return Some(Refusal::switch_of_program(&upgrade.place.host, &upgrade.place.node, &cause));
    }
    let (digest, cluster) = (&upgrade.target.digest, upgrade.place.node.cluster());
    let what = format!("the program {digest} does not report its wire and disk versions");
    let reason = "it could stop nodes that it cannot start again";
    let advice = format!("keep the current program, or choose another: upgrade -n {cluster} --to FILE");
    Some(Refusal::new(error_ids::PROGRAM_SILENT, what).because(reason).advise([advice]))
}

/// Refuses an upgrade while a merge is running or some data is not served. A rollback is exempt, because it
/// is usually a response to such a problem.
fn unhealthy_refusal(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    upgrades: &[NodeUpgrade<'_>],
) -> Option<Refusal> {
    if request.to == UpgradeTarget::Before {
        return None;
    }
    let cluster = request.cluster.clone();
    let facts = RingFacts::of(inventory, observed, &cluster)?;
    if let Some(progress) = facts.progress() {
        return Some(Refusal::refuse_merging(&cluster, &progress.words()));
    }
    // Restarting servers does not fix a missing leader. The exception is a server that is down, because its
    // program may be the cause.
    let all_run = facts.down().is_empty() && !upgrades.iter().any(NodeUpgrade::is_server_down);
    facts.trouble().filter(|_| all_run).map(|reason| Refusal::not_serving(&cluster, &reason))
}
