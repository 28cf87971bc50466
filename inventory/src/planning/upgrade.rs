//! Plans `upgrade`, which switches the nodes of a cluster to another program one at a time, or rolls them
//! back.
//!
//! A health check ([`Gate`]) follows each node. Before the first node stops, the new program must report that
//! it can communicate with the running programs and read their data.
//!
//! *Invariant:* the plan contains each node's target digest, so that `resume` reaches the same result even if
//! the hosts have changed since.

mod goal;
mod refusals;

use std::collections::BTreeMap;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::Vocabulary;
use dkc_cluster::versions::{DiskFormats, ProgramVersions};
use goal::TargetProgram;

use super::cluster_state::{is_up, members_up, tolerated_failures};
use super::deploy::{config_step, host_refusals, new_parameters_step, service_step};
use super::forecast::{Draft, assess};
use super::gate::Gate;
use super::header::ring_version;
use super::ownership::has_lost_data;
use super::restart::{meta_leader_last, stop_action};
use super::staleness::divergence_refusals;
use super::start::{is_running, start_action, start_refusals};
use super::steps::{ObservedNode, Phase, Steps, leave_out_silent, nodes_with_facts};
use super::timeouts::{timeouts, timeouts_refusal};
use super::{Danger, HostAction, Operation, Plan, PlanRefusals, Program, Refusal, Target};
use crate::deployment::render;
use crate::facts::hidden::BlankDirectory;
use crate::facts::observed::ObservedState;
use crate::wanted::model::Inventory;

/// The number of unused programs that a host keeps after an upgrade. The newest ones are kept.
pub(crate) const PROGRAMS_KEPT: u32 = 2;
/// A server in a crash loop runs for a moment after each restart. It still counts as down if it was restarted
/// this often and has crashed recently.
const CRASH_LOOP_RESTARTS: u64 = 3;

/// The arguments of `upgrade`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to upgrade.
    pub cluster: ClusterName,
    /// The program to switch to.
    pub to: UpgradeTarget,
    /// Leave the slaves as they are.
    pub without_slaves: bool,
    /// Leave out hosts that do not answer (`--allow-silent`).
    pub allow_silent: bool,
}

/// The program that the nodes should run after an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeTarget {
    /// A program on the operator's machine. It is uploaded to the hosts that lack it.
    Program {
        /// The program's builds.
        program: Program,
        /// The release, wire versions and disk formats that the program reports.
        versions: ProgramVersions,
    },
    /// A program that is already on the hosts.
    Kept {
        /// The first 16 hex digits of the program's SHA-256.
        digest: String,
    },
    /// The program that each node had before the last change (`--rollback`).
    Before,
}

/// Plans the change of programs. The plan is empty if every node already runs its target program.
pub(super) fn change_programs(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    Target::Servers { cluster: name.clone(), numbers: Vec::new() }.nodes(inventory)?;
    let mut nodes = inventory.nodes_of(name);
    nodes.retain(|node| node.is_server() || !request.without_slaves);
    let mut refusals = divergence_refusals(inventory, observed, &nodes);
    let (lost, observed_nodes): (Vec<_>, Vec<_>) =
        nodes_with_facts(inventory, observed, &nodes, &mut refusals).into_iter().partition(|place| {
            !place.view().is_closed && has_lost_data(inventory, &place.node, &place.view())
        });
    let up = members_up(inventory, observed, name);
    // Every server either runs or can be started by this plan. One on a silent host may still run.
    let has_all_servers = lost.is_empty()
        && inventory
            .members_of(name)
            .iter()
            .all(|server| up.contains(&server.number) || observed.facts(&server.address.host).is_some());
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.accepted.is_rolling = true;
    if request.allow_silent {
        plan.impact = leave_out_silent(&mut refusals);
    }
    if let UpgradeTarget::Program { program, .. } = &request.to {
        refusals.extend(host_refusals(program, &observed_nodes));
    }
    let goals = goal::target_programs(name, &request.to, &observed_nodes)?;
    let is_serving = !up.is_empty();
    let upgrade = |(place, target)| NodeUpgrade::new(place, target, is_serving, request);
    let mut upgrades: Vec<NodeUpgrade<'_>> =
        observed_nodes.into_iter().zip(goals).filter_map(upgrade).collect();
    // `rescue` needs a majority, and the other servers may need this plan before they can start.
    let revives = |upgrade: &NodeUpgrade<'_>| upgrade.is_linked && upgrade.is_server_down();
    if !lost.is_empty()
        && upgrades.iter().any(revives)
        && assess(inventory, observed, name).groups_without_quorum > 0
    {
        let postponed = upgrades.extract_if(.., |upgrade| !upgrade.is_server_down());
        plan.impact.extend(postponed.map(|upgrade| {
            format!("left out; run the command again after the rescue: {}", upgrade.place.node)
        }));
    }
    if upgrades.is_empty() || upgrades.iter().any(NodeUpgrade::stops_server) {
        refusals.extend(lost.iter().map(|place| Refusal::lost_data(inventory, place)));
    } else {
        refusals.extend(lost.iter().filter_map(|place| Refusal::hidden(inventory, observed, &place.node)));
    }
    plan.impact.extend(lost.iter().map(|place| {
        match BlankDirectory::find(inventory, observed, &place.node) {
            Some(blank) => format!("left out: {} {}", place.node, blank.message()),
            None => format!("left out: {} has lost its data", place.node),
        }
    }));
    if upgrades.is_empty() {
        PlanRefusals::unless_empty(refusals)?;
        plan.undo = "not needed".into();
        return plan.check(inventory, observed);
    }
    refusals.extend(refusals::all_refusals(inventory, observed, request, &upgrades));
    sort_for_upgrade(inventory, observed, name, &mut upgrades);
    for upgrade in upgrades.iter().filter(|upgrade| upgrade.is_started && !is_up(&upgrade.place.view())) {
        refusals.extend(start_refusals(inventory, observed, &upgrade.place));
    }
    let restarted = upgrades.iter().filter(|upgrade| upgrade.is_started && upgrade.place.node.is_server());
    refusals.extend(timeouts_refusal(name, restarted.filter_map(|upgrade| timeouts(&upgrade.place)), true));
    PlanRefusals::unless_empty(refusals).map_err(|refused| refused.with_silent_hint(&request.operation))?;

    let restores_all = has_all_servers && upgrades.iter().any(NodeUpgrade::is_server_down);
    let gate = health_gate(inventory, observed, name, restores_all);
    plan.ring_version = ring_version(observed, &nodes);
    plan.impact.extend(impact_lines(name, &upgrades));
    plan.undo = undo_advice(name, request, &upgrades);
    let goals = upgrades
        .iter()
        .filter_map(|upgrade| Some((upgrade.target.digest.clone(), upgrade.target.versions.clone()?)));
    plan.inputs.programs = goals.gather();
    plan.steps = steps(inventory, request, &upgrades, gate.as_ref());
    plan.check(inventory, observed)
}

/// The work that the upgrade has to do on one node.
struct NodeUpgrade<'a> {
    place: ObservedNode<'a>,
    target: TargetProgram,
    /// Whether the plan changes the node's program link.
    is_linked: bool,
    /// Whether the plan starts the node, after stopping it if it is running.
    is_started: bool,
}

impl<'a> NodeUpgrade<'a> {
    /// Returns `None` if the node needs no change.
    ///
    /// A stopped node stays stopped, with two exceptions in a running cluster. A stopped server is started,
    /// because the cluster would otherwise lack it during every restart. A rollback also starts the slaves
    /// that it switches, because the newer program may have failed to start them.
    fn new(
        place: ObservedNode<'a>,
        target: TargetProgram,
        is_serving: bool,
        request: &UpgradeRequest,
    ) -> Option<NodeUpgrade<'a>> {
        let view = place.view();
        let is_linked = view.program.as_ref() != Some(&target.digest);
        let runs = view.running_program();
        let runs_target = runs.and_then(|program| program.digest.as_ref()) == Some(&target.digest);
        let is_wanted = place.node.is_server() || (request.to == UpgradeTarget::Before && is_linked);
        // A node that keeps crashing or does not report its program is not running the target.
        let is_started = if is_up(&view) { !runs_target } else { is_serving && is_wanted };
        (is_linked || is_started).then_some(NodeUpgrade { place, target, is_linked, is_started })
    }

    fn stops_server(&self) -> bool {
        self.is_started && self.place.node.is_server() && !self.is_server_down()
    }

    /// Returns whether this is a server that is not running, or that runs only between two crashes.
    fn is_server_down(&self) -> bool {
        let view = self.place.view();
        let is_looping = view.restarts >= CRASH_LOOP_RESTARTS && view.has_ended_recently();
        self.place.node.is_server() && (!view.is_running() || is_looping)
    }
}

/// Returns the health check for the upgrade. If the plan `restores_all` servers that are down, they start
/// first, and the check requires the full failure tolerance.
fn health_gate(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    restores_all: bool,
) -> Option<Gate> {
    let gate = Gate::for_cluster(inventory, observed, name)?;
    let copies = inventory.clusters.get(name)?.copies();
    Some(if restores_all { gate.at_least(tolerated_failures(copies) as u32) } else { gate })
}

/// Sorts the nodes: first the servers that are down, because the others need them, then those between two
/// crashes, then the running servers, then the slaves. The meta group's leader is the last server, so that
/// its leadership changes only once.
fn sort_for_upgrade(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    upgrades: &mut [NodeUpgrade<'_>],
) {
    meta_leader_last(inventory, observed, name, upgrades, |upgrade| &upgrade.place.node);
    upgrades.order_by_key(|upgrade| {
        let (runs, is_down) = (is_running(&upgrade.place), upgrade.is_server_down());
        // Servers that stay down come first, so that the others start without a wait between them.
        (!upgrade.place.node.is_server(), runs && !is_down, is_down && upgrade.is_started, runs)
    });
}

/// Returns the steps. The program is uploaded to all hosts and checked against all nodes before the first
/// node switches to it.
fn steps(
    inventory: &Inventory,
    request: &UpgradeRequest,
    upgrades: &[NodeUpgrade<'_>],
    gate: Option<&Gate>,
) -> Vec<super::Step> {
    let mut steps = Steps::default();
    let hosts: BTreeMap<_, _> =
        upgrades.iter().map(|upgrade| (&upgrade.place.host, upgrade.place.facts)).gather();
    if let UpgradeTarget::Program { program, .. } = &request.to {
        for (host, facts) in hosts.iter().filter(|(_, facts)| !program.is_on_host(facts)) {
            steps.host(Phase::PrepareHosts, host, program.upload(facts));
        }
    }
    for NodeUpgrade { place, target, .. } in upgrades {
        if let Some(write) = readable_config(inventory, place, target) {
            steps.node(Phase::InstallNodes, place, write);
        }
        let check = HostAction::CheckProgram { dir: place.dir(), digest: target.digest.clone() };
        steps.node(Phase::InstallNodes, place, check);
    }
    let (mut at, mut starting) = (0, Vec::new());
    for (index, upgrade) in upgrades.iter().enumerate() {
        let mut phase = Phase::Sequential(at);
        node_steps(&mut steps, phase, inventory, request, upgrade);
        at += 1;
        starting.extend(upgrade.is_started.then_some(&upgrade.place));
        // There may be no majority, and so no ready server, before all servers that are down have started.
        if upgrades.get(index + 1).is_some_and(|next| next.is_started && next.is_server_down()) {
            continue;
        }
        if starting.len() > 1 {
            phase = Phase::Sequential(at);
            at += 1;
        }
        for place in starting.drain(..) {
            steps.node(phase, place, HostAction::WaitReady { dir: place.dir() });
        }
        if let Some(gate) = gate.filter(|_| upgrade.is_started) {
            // Within a phase, only steps on the same host run in order. The health check after a slave runs
            // on a server's host, so it needs a phase of its own.
            let phase = if upgrade.place.node.is_server() { phase } else { Phase::Sequential(at) };
            gate.steps(&mut steps, phase, &upgrade.place);
            at += 1;
        }
    }
    for (host, facts) in hosts {
        let root = facts.root.clone();
        steps.host(Phase::Sequential(at), host, HostAction::PrunePrograms { root, keep: PROGRAMS_KEPT });
    }
    steps.into_numbered()
}

/// Returns the action that rewrites the configuration in the target program's vocabulary, if that program
/// cannot read the current file. Newer programs can read the older vocabulary too.
fn readable_config(
    inventory: &Inventory,
    place: &ObservedNode<'_>,
    target: &TargetProgram,
) -> Option<HostAction> {
    let vocabulary = target.versions.as_ref()?.vocabulary;
    let view = place.view();
    let is_read = view.config_text.as_ref().is_none_or(|text| vocabulary.reads(text));
    let config = render::node_config(inventory, &place.node).filter(|_| !is_read)?;
    config_step(&place.dir(), &config, &view, vocabulary)
}

/// Returns the action that gives a server this release's unit, unless its unit was changed by hand. A slave
/// keeps its unit, because a new one would cost it its connections.
fn server_unit_step(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<HostAction> {
    let view = place.view();
    if !place.node.is_server() || render::is_unit_as_written(view.unit_text.as_deref()?) == Some(false) {
        return None;
    }
    service_step(inventory, place, &view.written_config()?)
}

/// Adds the steps for one node. The link changes while the node still serves, so the downtime is only one
/// restart.
fn node_steps(
    steps: &mut Steps,
    phase: Phase,
    inventory: &Inventory,
    request: &UpgradeRequest,
    upgrade: &NodeUpgrade<'_>,
) {
    let NodeUpgrade { place, target, .. } = upgrade;
    if upgrade.is_linked {
        let (dir, digest) = (place.dir(), target.digest.clone());
        let link = match request.to {
            UpgradeTarget::Before => HostAction::ReturnProgram { dir, digest },
            _ => HostAction::LinkProgram { dir, digest },
        };
        steps.node(phase, place, link);
    }
    // The old program may not read these parameters, and the new one must start with them.
    let vocabulary = target.versions.as_ref().map(|versions| versions.vocabulary);
    if let Some(write) = vocabulary.and_then(|vocabulary| new_parameters_step(inventory, place, vocabulary)) {
        steps.node(phase, place, write);
    }
    if let Some(install) = server_unit_step(inventory, place) {
        steps.node(phase, place, install);
    }
    if !upgrade.is_started {
        return;
    }
    if upgrade.stops_server() {
        steps.node(phase, place, HostAction::PrepareStop { dir: place.dir() });
    }
    if is_up(&upgrade.place.view()) {
        steps.node(phase, place, stop_action(place));
    }
    steps.node(phase, place, start_action(place));
}

/// Returns impact lines with each node's old and new program, and the effects on applications.
fn impact_lines(name: &ClusterName, upgrades: &[NodeUpgrade<'_>]) -> Vec<String> {
    let mut lines: Vec<String> = upgrades.iter().map(version_change).collect();
    let down_count = upgrades.iter().filter(|upgrade| upgrade.is_started && upgrade.is_server_down()).count();
    if down_count > 1 {
        lines.push(format!(
            "{down_count} servers of {name} are down; they are started first, and the health check follows the last one"
        ));
    }
    let slaves = upgrades.iter().filter(|upgrade| upgrade.is_started && !upgrade.place.node.is_server());
    let slaves: Vec<String> = slaves.map(|upgrade| upgrade.place.node.to_string()).collect();
    if !slaves.is_empty() {
        lines.push(format!("TLS clients and subscribers of {} must reconnect", slaves.join(", ")));
    }
    lines
}

fn version_change(upgrade: &NodeUpgrade<'_>) -> String {
    let view = upgrade.place.view();
    let running_program = view.running_program();
    let release = view.status.as_ref().map(|status| status.release.clone());
    let digest = running_program.and_then(|program| program.digest.clone()).or(view.program.clone());
    let from = match (release, digest) {
        (Some(release), Some(digest)) => format!("{release} ({digest})"),
        (release, digest) => release.or(digest).unwrap_or_else(|| "no program".into()),
    };
    let timing = if upgrade.is_started { "" } else { ", at its next start" };
    format!("{}: {from} -> {}{timing}", upgrade.place.node, upgrade.target)
}

fn undo_advice(name: &ClusterName, request: &UpgradeRequest, upgrades: &[NodeUpgrade<'_>]) -> String {
    match (&request.to, upgrades.iter().find_map(|upgrade| upgrade.place.view().program)) {
        (UpgradeTarget::Before, Some(digest)) => format!("upgrade -n {name} --to {digest}"),
        _ => {
            let rollback_command = format!("upgrade -n {name} --rollback");
            match upgrades.iter().find_map(rollback_limit) {
                Some(RollbackLimit::AtOnce(reason)) => {
                    format!("none: {reason}; first stop {name} and copy the directory of each server")
                }
                Some(RollbackLimit::Later(reason)) => {
                    format!("{rollback_command}; refused as soon as {reason}")
                }
                None => rollback_command,
            }
        }
    }
}

/// The point at which a rollback to a node's current program becomes impossible, with the reason.
enum RollbackLimit {
    /// At the node's first start with the new program.
    AtOnce(String),
    /// When the new program first writes a newer disk format.
    Later(String),
}

/// Returns whether and when the upgrade prevents a rollback of this server. That happens if the new program
/// writes a disk format that the old one cannot read.
fn rollback_limit(upgrade: &NodeUpgrade<'_>) -> Option<RollbackLimit> {
    let (view, new) = (upgrade.place.view(), upgrade.target.versions.as_ref()?);
    if !upgrade.is_linked || !upgrade.place.node.is_server() {
        return None;
    }
    let running = view.running_program();
    let old = upgrade.place.facts.program_versions.get(view.program.as_ref()?);
    let old = old.or(running.map(|program| &program.versions));
    let written = DiskFormats { state: new.state.newest, log: new.log.newest, meta: new.meta.newest };
    match old {
        Some(old) if !old.vocabulary.is_supported() && new.vocabulary > Vocabulary::PREVIOUS => {
            let reason = old.cannot_read(&written)?;
            Some(RollbackLimit::AtOnce(format!("when {} has started, {reason}", upgrade.place.node)))
        }
        Some(old) => old.cannot_read(&written).map(RollbackLimit::Later),
        None if view.reads == Some(Vocabulary::UNREPORTED) => {
            let reason = ProgramVersions::first().cannot_read(&written)?;
            Some(RollbackLimit::AtOnce(format!("when {} has started, {reason}", upgrade.place.node)))
        }
        None => None,
    }
}
