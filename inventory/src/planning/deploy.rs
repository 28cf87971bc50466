//! Plans `deploy`, which makes the hosts match the inventory by applying only the differences.
//!
//! A running node reloads its configuration if that is enough. Otherwise it keeps the old configuration, and
//! the plan says that a restart is needed. A deploy starts or restarts a node only in the cases that
//! [`super::revive`] describes. Other planners reuse the checks and steps in this file.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::config::{ConfigChange, FormatHold, NodeConfig, PARAMETERS, ReadPolicy, Vocabulary, paths};

use super::authority::{Authorities, AuthorityView, issue_certificate, replaced_authorities};
use super::forecast::Draft;
use super::header::ring_version;
use super::ownership::{has_lost_data, ownership_refusal};
use super::reclaim::{is_reclaimed, reclaim_steps};
use super::revive::{listens_elsewhere, move_steps, revive_steps};
use super::revoke_access::{pending_revocation_steps, revocation_steps};
use super::staleness::divergence_refusals;
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::timeouts::{timeouts_refusal, wanted_timeouts};
use super::{
    Danger, HostAction, Operation, PastPlan, Plan, PlanRefusals, Program, Refusal, Selection, grants, unified,
};
use crate::deployment::config_drift::{change_in_use, closed_by_reload};
use crate::deployment::render;
use crate::edit::record_deployed;
use crate::facts::observed::Obstacle;
use crate::facts::observed::{HostFacts, NodeView, ObservedState, ServiceManager, UNIT_FILE};
use crate::facts::system_user;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The largest allowed offset of a host's clock, in milliseconds. A larger offset would make new certificates
/// invalid and expiry times wrong.
pub const CLOCK_OFFSET_MAX_MS: i64 = 30_000;
/// The permissions of `node.yaml`. It holds no secrets, but only its owner and the login user's group need to
/// read it.
const CONFIG_MODE: u32 = 0o640;

/// The arguments of `deploy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeployRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The clusters, groups and hosts to deploy to.
    pub selection: Selection,
    /// The program to install.
    pub program: Program,
    /// Each cluster's authority, if it is present. A step creates a missing authority. If the cluster is
    /// already bootstrapped and needs a certificate, the plan is refused instead.
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// Write only configuration files and certificates (`--config-only`).
    pub config_only: bool,
    /// The earlier operations on this machine, newest first. The deploy completes any certificate revocation
    /// that they left unfinished.
    pub past: Vec<PastPlan>,
}

impl DeployRequest {
    /// Returns the request for a complete deploy of all nodes, without earlier operations.
    pub fn new(
        operation: &Operation,
        program: &Program,
        authorities: &BTreeMap<ClusterName, AuthorityView>,
    ) -> DeployRequest {
        DeployRequest {
            operation: operation.clone(),
            selection: Selection::default(),
            program: program.clone(),
            authorities: authorities.clone(),
            config_only: false,
            past: Vec::new(),
        }
    }
}

/// Plans the steps that make the hosts match the inventory. The plan is empty if they already match.
pub fn deploy(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &DeployRequest,
) -> Result<Plan, PlanRefusals> {
    let nodes = request.selection.nodes(inventory)?;
    let mut refusals = inventory_refusals(inventory, observed, &nodes, &request.authorities);
    let observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    refusals.extend(install_refusals(inventory, request, &observed_nodes));
    refusals.extend(timeouts_refusals(inventory, &observed_nodes));
    let authorities = Authorities::new(inventory, &request.authorities, &observed_nodes);
    refusals.extend(authorities.refusals(&observed_nodes));
    PlanRefusals::unless_empty(refusals)?;

    let mut steps = Steps::default();
    authorities.steps(&mut steps, &observed_nodes);
    if request.config_only {
        reclaim_steps(&mut steps, inventory, &observed_nodes);
    } else {
        host_steps(&mut steps, inventory, &request.program, &observed_nodes);
    }
    for place in &observed_nodes {
        node_steps(&mut steps, inventory, request, &authorities, place);
        reload_step(&mut steps, inventory, place);
    }
    revive_steps(&mut steps, inventory, observed, &observed_nodes);
    for place in observed_nodes.iter().filter(|place| authorities.needs_certificate(place)) {
        revocation_steps(&mut steps, Phase::Finish, (inventory, observed), &request.operation, place);
    }
    pending_revocation_steps(&mut steps, (inventory, observed), request, &observed_nodes);
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    move_steps(&mut steps, (inventory, observed), &observed_nodes, &mut plan);
    plan.ring_version = ring_version(observed, &nodes);
    plan.target = record_deployed(inventory, &nodes).inventory.generation;
    plan.steps = steps.into_numbered();
    plan.impact = impact(inventory, &plan, &observed_nodes);
    plan.undo = undo_advice(inventory, &observed_nodes);
    plan.check(inventory, observed)
}

/// Refuses to write the nodes' files from invalid parameters, or from an outdated inventory or authority.
pub(super) fn inventory_refusals(
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: &[NodeName],
    authorities: &BTreeMap<ClusterName, AuthorityView>,
) -> Vec<Refusal> {
    let mut refusals = parameter_refusals(inventory, nodes);
    refusals.extend(divergence_refusals(inventory, observed, nodes));
    refusals.extend(replaced_authorities(inventory, observed, authorities));
    refusals
}

/// Refuses the hosts and directories in which the nodes cannot be installed.
pub(super) fn install_refusals(
    inventory: &Inventory,
    request: &DeployRequest,
    nodes: &[ObservedNode<'_>],
) -> Vec<Refusal> {
    let mut refusals = host_refusals(&request.program, nodes);
    refusals.extend(nodes.iter().filter_map(|place| node_refusal(inventory, request, place)));
    refusals
}

pub(super) fn parameter_refusals(inventory: &Inventory, nodes: &[NodeName]) -> Vec<Refusal> {
    let clusters: BTreeSet<&ClusterName> = nodes.iter().map(|node| node.cluster()).gather();
    let refusal = |name: &ClusterName| {
        let message = inventory.parameters_of(inventory.clusters.get(name)?).err()?;
        let text = format!("invalid parameters of {name}: {message}");
        Some(Refusal::new(error_ids::PARAMETERS, text).advise([format!("modify cluster -n {name} …")]))
    };
    clusters.into_iter().filter_map(refusal).collect()
}

/// Refuses election timeouts that running servers could not adopt in a rolling restart. If they were written,
/// the next rolling restart would be refused.
pub(super) fn timeouts_refusals(inventory: &Inventory, nodes: &[ObservedNode<'_>]) -> Vec<Refusal> {
    let clusters: BTreeSet<&ClusterName> = nodes.iter().map(|place| place.node.cluster()).gather();
    let refusal = |name: &ClusterName| {
        let servers = nodes.iter().filter(|place| place.node.is_server() && place.node.cluster() == name);
        timeouts_refusal(name, servers.filter_map(|place| wanted_timeouts(inventory, place)), false)
    };
    clusters.into_iter().filter_map(refusal).collect()
}

pub(super) fn host_refusals(program: &Program, nodes: &[ObservedNode<'_>]) -> Vec<Refusal> {
    let hosts: BTreeMap<&HostAddress, &HostFacts> = nodes.iter().map(|p| (&p.host, p.facts)).gather();
    let mut refusals = Vec::new();
    for (host, facts) in hosts {
        refusals.extend(root_refusal(host, facts));
        refusals.extend(program.refusal(host, facts));
        refusals.extend(super::program::missing_tools(host, facts));
        if facts.clock_is_off_by_ms() > CLOCK_OFFSET_MAX_MS {
            refusals.push(Refusal::clock(host, facts.clock_offset_ms));
        }
    }
    refusals
}

pub(super) fn root_refusal(host: &HostAddress, facts: &HostFacts) -> Option<Refusal> {
    match (facts.root_is_foreign, facts.root_is_writable) {
        (true, _) => Some(Refusal::foreign_root(host, &facts.root)),
        (false, false) => Some(Refusal::root_not_writable(host, &facts.root, &facts.user)),
        (false, true) => exposure_refusals(host, facts).into_iter().next(),
    }
}

/// Returns a refusal for each of dkc's directories in which another user could replace files.
pub(crate) fn exposure_refusals(host: &HostAddress, facts: &HostFacts) -> Vec<Refusal> {
    let exposed = |(dir, reason): (String, String)| {
        Refusal::new(error_ids::EXPOSED, format!("{host}: {dir} is not safe: {reason}"))
            .because("anyone who can write there could replace the program")
            .advise([format!("on {host}: chown {} {dir} && chmod go-w {dir}", facts.user)])
    };
    let root = facts.root_exposure.clone().map(|reason| (facts.root.clone(), reason));
    let runtime = facts.runtime_exposure.clone().map(|exposure| (exposure.dir, exposure.why));
    root.into_iter().chain(runtime).map(exposed).collect()
}

fn node_refusal(inventory: &Inventory, request: &DeployRequest, place: &ObservedNode<'_>) -> Option<Refusal> {
    let (host, node, view) = (&place.host, &place.node, place.view());
    let uuid = inventory.uuid_of(node)?;
    if let Some(refusal) = Refusal::socket_path(inventory, host, &place.dir()) {
        return Some(refusal);
    }
    let is_repaired = is_reclaimed(inventory, place) && view.identity == Some(uuid);
    ownership_refusal(host, &place.dir(), &view, uuid).filter(|_| !is_repaired).or_else(|| {
        if request.config_only && !view.exists {
            return Some(Refusal::not_installed(host, node));
        }
        // If a server has changed its address, a running node needs the new configuration, so its program
        // must be able to read it.
        let has_moved = inventory.clusters[node.cluster()].servers.iter().any(|server| server.has_moved);
        let must_read = request.config_only || (has_moved && view.is_running());
        let lost = has_lost_data(inventory, node, &view).then(|| Refusal::lost_data(inventory, place));
        let in_memory = memory_refusal(place, place.facts).filter(|_| !view.exists);
        unsupported_config_refusal(inventory, place).filter(|_| must_read).or(lost).or(in_memory)
    })
}

/// Refuses to put a server into a root that is in memory.
pub(super) fn memory_refusal(place: &ObservedNode<'_>, root: &HostFacts) -> Option<Refusal> {
    (place.node.is_server() && root.obstacles.contains(&Obstacle::RootInMemory))
        .then(|| Refusal::root_in_memory(&place.host, &root.root))
}

/// Adds the steps that prepare the hosts for node directories: the root, the program and the system users.
pub(super) fn host_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    program: &Program,
    nodes: &[ObservedNode<'_>],
) {
    reclaim_steps(steps, inventory, nodes);
    let hosts: BTreeMap<&HostAddress, &HostFacts> = nodes.iter().map(|p| (&p.host, p.facts)).gather();
    for (host, facts) in hosts {
        if !facts.root_has_marker {
            steps.host(Phase::PrepareHosts, host, HostAction::MakeRoot { root: facts.root.clone() });
        }
        if !program.is_on_host(facts) {
            steps.host(Phase::PrepareHosts, host, program.upload(facts));
        }
    }
    let is_new = |place: &&ObservedNode<'_>| !place.view().exists;
    let wanted = nodes
        .iter()
        .filter(is_new)
        .filter_map(|place| Some((&place.host, place.facts.root.clone(), runs_as(inventory, place)?)));
    for (host, root, user) in wanted.gather::<BTreeSet<_>>() {
        steps.host(Phase::PrepareHosts, host, HostAction::MakeUser { root, user });
    }
}

/// Returns the system user that runs the node, or `None` if the login user runs it.
pub(super) fn runs_as(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<String> {
    system_user::runs_as(inventory, place.facts, &place.node)
}

/// Adds the steps that install or update one node: its directory, program link, certificate, configuration,
/// data directory and service.
pub(super) fn node_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    request: &DeployRequest,
    authorities: &Authorities<'_>,
    place: &ObservedNode<'_>,
) {
    let view = place.view();
    let config = if request.config_only {
        render::installed_config(inventory, &place.node, &view)
    } else {
        render::node_config(inventory, &place.node)
    };
    let (Some(config), Some(uuid)) = (config, inventory.uuid_of(&place.node)) else { return };
    let dir = place.dir();
    let mut actions = Vec::new();
    if !request.config_only && view.marker != Some(uuid) {
        let owner = runs_as(inventory, place);
        actions.push(HostAction::MakeNode { dir: dir.clone(), uuid, owner });
    }
    let program = request.program.for_host(place.facts);
    let is_linked = !request.config_only && view.program.as_ref() != Some(&program.digest);
    if is_linked && view.program.is_some() {
        // Switch the program first. A node that restarts during the deploy must be able to read its files,
        // and a newer program can read older files.
        actions.push(program.link(&dir));
    }
    if authorities.needs_certificate(place) && (!request.config_only || view.is_supported()) {
        actions.push(issue_certificate(inventory, place, uuid));
    }
    let vocabulary = if request.config_only { view.vocabulary() } else { Vocabulary::NEWEST };
    actions.extend(config_step(&dir, &config, &view, vocabulary));
    if is_linked && view.program.is_none() {
        actions.push(program.link(&dir));
    }
    if !request.config_only && view.identity.is_none() {
        actions.push(HostAction::InitialiseData { dir: dir.clone(), uuid });
    }
    if !actions.is_empty() {
        actions.push(HostAction::CheckConfiguration { dir: dir.clone() });
    }
    if !request.config_only || is_reclaimed(inventory, place) {
        actions.extend(service_step(inventory, place, &config));
    }
    actions.into_iter().for_each(|action| steps.node(Phase::InstallNodes, place, action));
}

/// Returns the action that writes the configuration in the given vocabulary. Returns `None` if the file is up
/// to date, or if the vocabulary cannot express the configuration. [`unsupported_config_refusal`]
/// reports the second case.
pub(super) fn config_step(
    dir: &str,
    config: &NodeConfig,
    view: &NodeView,
    vocabulary: Vocabulary,
) -> Option<HostAction> {
    let text = render::config_text_for(config, vocabulary, view.config_text.as_deref()).ok()?;
    let present = view.files.get(paths::CONFIG);
    (present != Some(&render::digest(&text))).then(|| HostAction::WriteFile {
        path: format!("{dir}/{}", paths::CONFIG),
        diff: unified(view.config_text.as_deref(), &text),
        mode: CONFIG_MODE,
        replaces: present.cloned(),
        text,
    })
}

/// Returns the action that gives a node the hold and the parameters that its present program lacks, for a
/// program with this vocabulary. It also sets `read=index` if the inventory has that value. It leaves the
/// other settings as they are, because their changes need the checks of a deploy.
pub(super) fn new_parameters_step(
    inventory: &Inventory,
    place: &ObservedNode<'_>,
    vocabulary: Vocabulary,
) -> Option<HostAction> {
    let view = place.view();
    if !vocabulary.reads(view.config_text.as_deref()?) {
        return None;
    }
    let (chosen, present) = (inventory.parameters_of_node(&place.node)?, view.written_config()?);
    let mut wanted = present.clone();
    for row in PARAMETERS {
        if row.name == FormatHold::PARAMETER
            || !view.vocabulary().has_setting(row.name, &row.value_in(&chosen))
        {
            row.copy(&chosen, &mut wanted.parameters);
        }
    }
    // Up to 0.5.0 the default was a lease, which an upgrade must not keep.
    if vocabulary > Vocabulary::PREVIOUS && chosen.read == ReadPolicy::Index {
        wanted.parameters.read = ReadPolicy::Index;
    }
    (wanted != present).then(|| config_step(&place.dir(), &wanted, &view, vocabulary))?
}

/// Refuses a configuration with settings that the node's program does not support.
pub(super) fn unsupported_config_refusal(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<Refusal> {
    let (view, config) = (place.view(), render::node_config(inventory, &place.node)?);
    let text = render::config_text_for(&config, view.vocabulary(), view.config_text.as_deref()).err()?;
    Some(Refusal::program_too_old(&place.host, &place.node, &text))
}

/// Returns the difference between a running node's configuration and the wanted one. Returns `None` if the
/// node is not running or does not report its configuration.
fn pending_config_change(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<ConfigChange> {
    let view = place.view();
    change_in_use(&view, &render::installed_config(inventory, &place.node, &view)?)
}

pub(super) fn reload_step(steps: &mut Steps, inventory: &Inventory, place: &ObservedNode<'_>) {
    if pending_config_change(inventory, place).is_some_and(|change| change.is_reload()) {
        steps.node(Phase::Reload, place, HostAction::ReloadNode { dir: place.dir() });
    }
    reload_access_step(steps, Phase::Reload, inventory, place);
}

/// Makes a running slave use a new certificate whose namespaces have changed although its pairs have not.
pub(super) fn reload_access_step(
    steps: &mut Steps,
    phase: Phase,
    inventory: &Inventory,
    place: &ObservedNode<'_>,
) {
    if steps.issues_certificate(&place.node)
        && grants::installed_namespaces(place)
            .is_some_and(|present| present != grants::namespaces(inventory, place))
        && pending_config_change(inventory, place)
            .is_some_and(|change| !change.reloads_pairs() && change.restart_needed.is_empty())
    {
        steps.node(phase, place, HostAction::ReloadCertificates { dir: place.dir() });
    }
}

pub(super) fn service_step(
    inventory: &Inventory,
    place: &ObservedNode<'_>,
    config: &NodeConfig,
) -> Option<HostAction> {
    let (view, dir) = (place.view(), place.dir());
    let manager = place.facts.service;
    let user = runs_as(inventory, place).unwrap_or_else(|| place.facts.user.clone());
    // If the host was not probed for sandbox support, keep the setting of the existing unit.
    let has_sandbox = || view.unit_text.as_deref().is_some_and(render::is_in_sandbox);
    let is_in_sandbox = match manager {
        // That sandbox maps no other groups than the user's own.
        ServiceManager::SystemdUser if config.pairs().iter().any(|it| it.socket_group().is_some()) => false,
        ServiceManager::SystemdUser => place.facts.user_sandbox.unwrap_or_else(has_sandbox),
        _ => manager == ServiceManager::SystemdSystem,
    };
    let host = render::UnitHost { manager, is_in_sandbox, has_selinux: place.facts.has_selinux };
    let mut text = render::unit_text(&place.node, &dir, &user, host, config)?;
    if let Some(record) = inventory.as_backup_node(&place.node) {
        text = render::unit_with_backups(&text, &record.settings.to);
    }
    if let Some(id) = machine_to_require(inventory, place) {
        text = text.replacen("\n\n[Service]", &format!("\nConditionHost={id}\n\n[Service]"), 1);
    }
    (view.files.get(UNIT_FILE) != Some(&render::digest(&text))).then(|| HostAction::InstallService {
        dir,
        manager,
        unit: render::unit_name(&place.node),
        text,
    })
}

/// Returns the id of the node's machine if other hosts see its unit too, because they share their home.
fn machine_to_require<'p>(inventory: &Inventory, place: &'p ObservedNode<'_>) -> Option<&'p String> {
    let mut hosts = place.facts.other_nodes.iter().filter_map(|name| inventory.host_of(&name.parse().ok()?));
    let is_shared = hosts.any(|host| host != place.host);
    let is_id = |id: &&String| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    place
        .facts
        .machine_id
        .as_ref()
        .filter(is_id)
        .filter(|_| is_shared && place.facts.service == ServiceManager::SystemdUser)
}

/// Returns the command that restarts the node with the least disruption.
pub(crate) fn restart_command(node: &NodeName) -> String {
    match node {
        NodeName::Server(cluster, _) => format!("restart cluster -n {cluster} --rolling"),
        NodeName::Slave(_, id) => format!("restart slave --id {id}"),
    }
}

/// Returns impact lines that say which nodes reload, which are started, and which keep their old version
/// until the operator restarts them.
pub(super) fn impact(inventory: &Inventory, plan: &Plan, observed_nodes: &[ObservedNode<'_>]) -> Vec<String> {
    let mut lines = reload_impact(inventory, plan, observed_nodes);
    let started = observed_nodes.iter().filter(|place| is_started(plan, &place.node));
    let (moved, repaired): (Vec<_>, Vec<_>) =
        started.partition(|place| listens_elsewhere(inventory, place, &place.view()));
    for (observed_nodes, reason) in [
        (repaired, "started, because this fixes the cause of the failure"),
        (moved, "restarted at the inventory's address"),
    ] {
        if !observed_nodes.is_empty() {
            lines.push(format!("{reason}: {}", join(observed_nodes.iter().map(|place| &place.node), ", ")));
        }
    }
    let running = observed_nodes.iter().filter(|place| place.view().is_running());
    let mut by_command: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for place in running.filter(|place| needs_restart(inventory, plan, place)) {
        by_command.entry(restart_command(&place.node)).or_default().push(place.node.to_string());
    }
    for (command, nodes) in by_command {
        let nodes = nodes.join(", ");
        lines.push(format!("restart needed ({command}); until then the old version is used by {nodes}"));
    }
    let is_switched = |place: &ObservedNode<'_>| {
        place.view().is_running()
            && !is_started(plan, &place.node)
            && actions_of(plan, &place.node).any(|action| matches!(action, HostAction::LinkProgram { .. }))
    };
    if observed_nodes.iter().any(is_switched) {
        lines.push(
            "a restart switches them to this program without the checks of upgrade; deploy --config-only keeps theirs".into(),
        );
    }
    if lines.is_empty() && !plan.is_empty() {
        lines.push("running nodes are not touched".into());
    }
    lines
}

fn reload_impact(inventory: &Inventory, plan: &Plan, observed_nodes: &[ObservedNode<'_>]) -> Vec<String> {
    let mut by_parameters: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let (mut writes_replicas, mut writes_zones) = (false, false);
    let reloaded = || observed_nodes.iter().filter(|place| is_reloaded(plan, &place.node));
    for place in reloaded() {
        let Some(change) = pending_config_change(inventory, place) else { continue };
        by_parameters.entry(change.dynamic.join(", ")).or_default().push(place.node.to_string());
        writes_replicas |= change.dynamic.contains(&"replicas");
        writes_zones |= change.reloads_zones();
    }
    let mut lines = Vec::new();
    for (parameters, nodes) in by_parameters {
        lines.push(format!("reload, no restart: {parameters} on {}", nodes.join(", ")));
    }
    if writes_replicas {
        let line =
            "the number of replicas is only written to the files; apply config adds or removes replicas";
        lines.push(line.into());
    }
    if writes_zones {
        lines.push("the zones are only written to the files; apply config moves replicas to match".into());
    }
    lines.extend(reloaded().filter_map(|place| closed_by_reload(inventory, &place.node, &place.view())));
    lines
}

fn actions_of<'a>(plan: &'a Plan, node: &NodeName) -> impl Iterator<Item = &'a HostAction> {
    let steps = plan.steps.iter().filter(move |step| step.node.as_ref() == Some(node));
    steps.filter_map(|step| step.action.on_host())
}

fn is_started(plan: &Plan, node: &NodeName) -> bool {
    actions_of(plan, node).any(|action| matches!(action, HostAction::StartNode { .. }))
}

fn is_reloaded(plan: &Plan, node: &NodeName) -> bool {
    actions_of(plan, node).any(|action| matches!(action, HostAction::ReloadNode { .. }))
}

/// Returns whether the plan writes something that takes effect only at the next start, and does not start the
/// node.
fn needs_restart(inventory: &Inventory, plan: &Plan, place: &ObservedNode<'_>) -> bool {
    if is_started(plan, &place.node) {
        return false;
    }
    let is_reloaded = is_reloaded(plan, &place.node);
    // The write may only revert a manual edit, so that the file matches the running configuration again.
    let is_config_in_use = || pending_config_change(inventory, place) == Some(ConfigChange::default());
    actions_of(plan, &place.node).any(|action| match action {
        HostAction::LinkProgram { .. } => true,
        // A reloadable parameter in a unit needs no restart. It either matters only at the next start, or
        // systemd applies it immediately.
        HostAction::InstallService { .. } => !is_reloaded,
        HostAction::WriteFile { .. } => !is_reloaded && !is_config_in_use(),
        _ => false,
    })
}

fn undo_advice(inventory: &Inventory, nodes: &[ObservedNode<'_>]) -> String {
    let is_new = |place: &&ObservedNode<'_>| !place.view().exists;
    let new: BTreeSet<&NodeName> = nodes.iter().filter(is_new).map(|place| &place.node).gather();
    // `destroy` cannot remove a single server, only its whole cluster.
    let was_deployed = |server: &NodeName| !new.contains(server) && inventory.deployed_of(server).is_some();
    let command = |place: &ObservedNode<'_>| match &place.node {
        NodeName::Server(cluster, _) if inventory.servers_of(cluster).iter().any(was_deployed) => {
            format!("destroy cluster -n {cluster}, which also removes servers installed before")
        }
        NodeName::Server(cluster, _) => format!("destroy cluster -n {cluster}"),
        NodeName::Slave(_, id) => format!("destroy slave --id {id}"),
    };
    let commands: BTreeSet<String> = nodes.iter().filter(is_new).map(command).gather();
    if !commands.is_empty() {
        // Slaves first: a cluster with installed slaves cannot be destroyed.
        join(commands.iter().rev(), "; ")
    } else {
        "undo the inventory change, then deploy".into()
    }
}
