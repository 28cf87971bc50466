//! Plans `recover`, which rebuilds a cluster that has permanently lost its quorum from the data of its
//! stopped servers.
//!
//! The plan first writes that data into a backup and marks the old servers as removed. It then bootstraps a
//! cluster with a new id and authority on the remaining hosts, and restores the backup into it. The old
//! directories are kept.
//!
//! *Invariant:* nothing changes on any host until the backup is complete. The old cluster can be started
//! again until its first server is marked as removed.
//!
//! *Invariant:* recovery is refused while a majority could still serve ([`super::survivors()`]), and if the
//! stopped servers form a majority themselves ([`check_found`]).

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::ring::SLOTS;
use dkc_cluster::salvage::{SalvagePart, SalvagePlan, SalvagedServer, SlotRange, choose};

use super::authority::Authorities;
use super::deploy::{host_steps, install_refusals, node_steps, parameter_refusals};
use super::forecast::Draft;
use super::restart::stop_action;
use super::start::{port_refusals, start_action};
use super::steps::{ObservedNode, Phase, Steps, facts, nodes_with_facts};
use super::{
    Action, ClusterAction, Danger, DeployRequest, Endpoint, HostAction, NewerSlots, Operation, Plan,
    PlanRefusals, Program, Refusal, SalvageSource,
};
use crate::edit::counted;
use crate::facts::hidden::BlankDirectory;
use crate::facts::observed::ObservedState;
use crate::wanted::generation::Generation;
use crate::wanted::model::{Cluster, Inventory, NodeName, node_dir};
use crate::wording::error_ids;
use crate::wording::plural::plural;

/// The line that marks a recovery without losses. Manifests store it, so it must not change.
pub const NOTHING_LOST: &str = "no acknowledged write is lost: every majority included one of these servers";
/// An intact backup is preferred to a damaged replica that is at most this much newer.
const DAMAGE_WORTH_MS: u64 = 60_000;
const NOT_ENCRYPTED: &str = "the backup is not encrypted: anyone who can read its files can read the records";

/// The arguments of `recover`.
#[derive(Debug, Clone)]
pub struct RecoverRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to recover. In the inventory passed to [`recover()`], it already has its new id and
    /// servers.
    pub cluster: ClusterName,
    /// The generation on disk. The plan is valid only for this generation.
    pub base: Generation,
    /// The program to install.
    pub program: Program,
    /// The cluster's inventory entry before the recovery.
    pub old: Cluster,
    /// The data found on the stopped servers.
    pub found: SalvageFindings,
    /// The backup that has newer data than some of those servers.
    pub newer: Option<NewerSlots>,
    /// The backup's name.
    pub backup: String,
    /// The directory in which the backup is written.
    pub directory: String,
    /// Formats a time, given in milliseconds since the Unix epoch, for the operator.
    pub time_of: fn(u64) -> String,
}

impl RecoverRequest {
    fn is_superseded(&self, part: &SalvagePart) -> bool {
        self.newer.as_ref().is_some_and(|newer| newer.replaces(part))
    }
}

impl NewerSlots {
    /// Returns whether the backup is read instead of this replica.
    pub fn replaces(&self, part: &SalvagePart) -> bool {
        part.slots.iter().all(|range| self.slots.contains(range))
    }
}

/// The result of inspecting the data directories of a cluster's stopped servers.
#[derive(Debug, Clone)]
pub struct SalvageFindings {
    /// The servers whose data is readable, each with its location and a summary of its replicas.
    pub read: BTreeMap<MemberNo, (Endpoint, SalvagedServer)>,
    /// The servers whose directory exists but cannot be read, each with the reason.
    pub damaged: BTreeMap<MemberNo, String>,
}

impl SalvageFindings {
    /// Chooses the replicas to read, and determines which slots are lost.
    pub fn salvage(&self) -> SalvagePlan {
        choose(&self.read.values().map(|(_, server)| server.clone()).collect::<Vec<_>>())
    }

    /// Returns the slots for which a backup of this moment has the newest data.
    pub fn slots_older_than(&self, at_ms: u64) -> Vec<SlotRange> {
        let SalvagePlan { parts, lost, .. } = self.salvage();
        // A damaged replica may have lost its own clock.
        let clock_ms = |part: &SalvagePart| {
            if part.is_damaged() {
                self.last_write_ms(part).saturating_sub(DAMAGE_WORTH_MS)
            } else {
                part.clock_ms
            }
        };
        let is_older = |part: &SalvagePart| !part.is_complete && clock_ms(part) < at_ms;
        parts.into_iter().filter(is_older).flat_map(|part| part.slots).chain(lost).collect()
    }

    /// Returns whether every slot is on a server that has written since this moment. A backup of that moment
    /// is then ahead only of replicas that were catching up.
    pub fn is_newer_than(&self, at_ms: u64) -> bool {
        let SalvagePlan { parts, lost, .. } = self.salvage();
        lost.is_empty() && parts.iter().all(|part| part.is_complete || self.last_write_ms(part) >= at_ms)
    }

    /// Returns the time of the newest write on the part's server. An idle tablet's own clock stands still.
    fn last_write_ms(&self, part: &SalvagePart) -> u64 {
        let servers = self.read.values().filter(|(_, server)| server.node_id == part.node);
        servers.flat_map(|(_, server)| &server.tablets).map(|it| it.clock_ms).max().unwrap_or(part.clock_ms)
    }

    fn source(&self, part: &SalvagePart) -> Option<(MemberNo, &Endpoint)> {
        let is_of = |server: &SalvagedServer| server.node_id == part.node;
        let found = self.read.iter().find(|(_, (_, server))| is_of(server));
        found.map(|(number, (endpoint, _))| (*number, endpoint))
    }

    fn sources(&self, salvage: &SalvagePlan) -> Vec<SalvageSource> {
        let source = |part: &SalvagePart| {
            let (_, endpoint) = self.source(part)?;
            Some(SalvageSource { endpoint: endpoint.clone(), part: part.clone() })
        };
        salvage.parts.iter().filter_map(source).collect()
    }
}

pub(super) fn not_recoverable(cluster: &ClusterName, reason: String, next: String) -> Refusal {
    Refusal::new(error_ids::NOT_RECOVERABLE, format!("{cluster} does not need `recover`: {reason}"))
        .advise([next])
}

/// Returns the parts to salvage. Refuses if no data is readable, or if the readable servers form a majority
/// and only need to be started.
pub fn check_found(name: &ClusterName, found: &SalvageFindings) -> Result<SalvagePlan, PlanRefusals> {
    let salvage = found.salvage();
    if salvage.parts.is_empty() {
        let whys = found.damaged.iter().map(|(number, reason)| format!("; No.{number}: {reason}"));
        let reason = format!("no server has data that can be read{}", whys.collect::<String>());
        let refusal =
            Refusal::new(error_ids::NOT_RECOVERABLE, format!("{name} cannot be recovered: {reason}"));
        let advice = [
            format!("destroy cluster -n {name}, then deploy and start it: it is empty again"),
            format!("then, if you have a backup: restore -n {name} --backup BACKUP"),
        ];
        let caution = "a disk that is not mounted looks the same, so check the mounts on every host first";
        return Err(refusal.because(caution).advise(advice).into());
    }
    if salvage.has_quorum {
        let numbers: Vec<String> = found.read.keys().map(|number| format!("No.{number}")).collect();
        let reason = format!("{} are a majority and can serve without losing data", numbers.join(", "));
        return Err(not_recoverable(name, reason, format!("start cluster -n {name}")).into());
    }
    Ok(salvage)
}

/// Plans only the backup of the remaining data. The cluster is not changed.
pub fn salvage(inventory: &Inventory, request: &RecoverRequest) -> Result<Plan, PlanRefusals> {
    let salvage = check_found(&request.cluster, &request.found)?;
    let mut steps = Steps::default();
    salvage_step(&mut steps, request, &salvage);
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    plan.steps = steps.into_numbered();
    plan.impact = describe_sources(request, &salvage);
    plan.impact.push(NOT_ENCRYPTED.into());
    plan.undo = format!("backup delete {}", request.backup);
    plan.check(inventory, &ObservedState::default())
}

/// Plans the whole recovery. `inventory` must already contain the new servers.
pub fn recover(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RecoverRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    let salvage = check_found(name, &request.found)?;
    let servers = inventory.servers_of(name);
    let mut refusals = parameter_refusals(inventory, &servers);
    let mut nodes = nodes_with_facts(inventory, observed, &servers, &mut refusals);
    let slaves = nodes_with_facts(inventory, observed, &inventory.slave_nodes_of(name), &mut Vec::new());
    // The old authority must not sign any further certificate.
    let deploy = DeployRequest::new(&request.operation, &request.program, &BTreeMap::new());
    // Installed slaves are reconfigured for the new cluster. Other slaves are left to a later deploy.
    nodes.extend(slaves.into_iter().filter(|place| place.view().exists));
    refusals.extend(install_refusals(inventory, &deploy, &nodes));
    for place in nodes.iter().filter(|place| place.node.is_server()) {
        refusals.extend(port_refusals(inventory, place));
    }
    PlanRefusals::unless_empty(refusals)?;

    let mut steps = Steps::default();
    salvage_step(&mut steps, request, &salvage);
    fence_steps(&mut steps, observed, request);
    install_steps(&mut steps, inventory, request, &deploy, &nodes);
    start_steps(&mut steps, request, &nodes);
    let mut plan = Draft::new(inventory, &request.operation, Danger::LosesData);
    plan.base = request.base;
    plan.confirm = Some(format!("{name}@g{}", request.base));
    plan.steps = steps.into_numbered();
    plan.target = inventory.generation.next();
    plan.impact = describe_sources(request, &salvage);
    let blank = servers.iter().filter_map(|node| BlankDirectory::find(inventory, observed, node));
    plan.impact.extend(blank.map(|blank| format!("more data may exist, so first {}", blank.advice()[0])));
    plan.impact.extend(describe_leftovers(inventory, observed, request));
    plan.impact.push(NOT_ENCRYPTED.into());
    plan.undo = format!("none; the records that were found stay in the backup {}", request.backup);
    plan.check(inventory, observed)
}

impl Plan {
    /// Makes a plan of [`salvage`] or [`recover()`] encrypt its backup to these public keys, if any.
    pub fn encrypt_salvage(&mut self, recipients: &[String]) {
        if recipients.is_empty() {
            return;
        }
        let mut actions = self.steps.iter().filter_map(|step| step.action.on_cluster());
        let is_restored = actions.any(|action| matches!(action, ClusterAction::RestoreSalvaged { .. }));
        for step in &mut self.steps {
            if let Action::Cluster { action, .. } = &mut step.action
                && matches!(action, ClusterAction::Salvage { .. })
            {
                let (salvage, encrypt_to) = (Box::new(action.clone()), recipients.to_vec());
                *action = ClusterAction::SalvageEncrypted { salvage, encrypt_to, is_restored };
            }
        }
        self.impact.retain(|line| line != NOT_ENCRYPTED);
        self.impact
            .push(format!("the backup is readable only with one of these keys: {}", recipients.join(", ")));
        if is_restored {
            self.impact
                .push("a temporary key on this machine reads it until the recovery is complete".into());
        }
    }
}

fn salvage_step(steps: &mut Steps, request: &RecoverRequest, salvage: &SalvagePlan) {
    let sources = request.found.sources(salvage);
    let endpoints: BTreeSet<Endpoint> = sources.iter().map(|source| source.endpoint.clone()).gather();
    let action = ClusterAction::Salvage {
        cluster: request.cluster.clone(),
        cluster_id: request.old.id,
        name: request.backup.clone(),
        description: format!("recovery of {}", request.cluster),
        directory: request.directory.clone(),
        operation: request.operation.id.clone(),
        sources,
        missing: describe_losses(request, salvage),
        newer: request.newer.clone().map(Box::new),
    };
    steps.cluster_action(Phase::Salvage, endpoints.into_iter().collect(), action);
}

/// Stops the reachable old servers and marks them as removed, so that they can never start again.
fn fence_steps(steps: &mut Steps, observed: &ObservedState, request: &RecoverRequest) {
    for server in &request.old.servers {
        let host = server.address.host.clone();
        let node = NodeName::Server(request.cluster.clone(), server.number);
        let Ok(facts) = facts(observed, &host) else { continue };
        let place = ObservedNode { node, host, facts, observed };
        let (dir, uuid) = (place.dir(), server.node_uuid);
        if place.view().marker == Some(uuid) {
            steps.node(Phase::Fence, &place, stop_action(&place));
            steps.node(Phase::Fence, &place, HostAction::MarkRemoved { dir, uuid });
        }
    }
}

fn install_steps(
    steps: &mut Steps,
    inventory: &Inventory,
    request: &RecoverRequest,
    deploy: &DeployRequest,
    nodes: &[ObservedNode<'_>],
) {
    if let Some(first) = nodes.first() {
        let action = HostAction::MakeAuthority {
            root: first.facts.root.clone(),
            cluster: request.cluster.clone(),
            instead_of: Some(request.old.id),
        };
        steps.host(Phase::PrepareHosts, &first.host, action);
    }
    let authorities = Authorities::new(inventory, &deploy.authorities, nodes);
    host_steps(steps, inventory, &deploy.program, nodes);
    for place in nodes {
        if !place.node.is_server() && place.view().is_running() {
            steps.node(Phase::StopOldSlaves, place, stop_action(place));
        }
        node_steps(steps, inventory, deploy, &authorities, place);
    }
}

/// Adds the steps that start all servers together, bootstrap the ring and restore the records. The slaves
/// start only after that.
fn start_steps(steps: &mut Steps, request: &RecoverRequest, nodes: &[ObservedNode<'_>]) {
    let (servers, slaves): (Vec<_>, Vec<_>) = nodes.iter().partition(|place| place.node.is_server());
    for (nodes, start, ready) in
        [(&servers, Phase::Start, Phase::Ready), (&slaves, Phase::Sequential(1), Phase::Sequential(2))]
    {
        for place in nodes.iter() {
            steps.node(start, place, start_action(place));
            steps.node(ready, place, HostAction::WaitReady { dir: place.dir() });
        }
    }
    if let Some(first) = servers.first() {
        steps.node(Phase::Found, first, HostAction::FoundCluster { dir: first.dir() });
    }
    let endpoints: Vec<Endpoint> = servers.iter().copied().map(ObservedNode::endpoint).collect();
    let restore = ClusterAction::RestoreSalvaged {
        directory: request.directory.clone(),
        operation: request.operation.id.clone(),
    };
    steps.cluster_action(Phase::Finish, endpoints.clone(), restore);
    steps.cluster_action(Phase::Sequential(0), endpoints, ClusterAction::Canary);
}

/// Returns impact lines that say which tablets are read from which server, and which data may be missing.
fn describe_sources(request: &RecoverRequest, salvage: &SalvagePlan) -> Vec<String> {
    let mut by_server: BTreeMap<MemberNo, Vec<&SalvagePart>> = BTreeMap::new();
    for part in salvage.parts.iter().filter(|part| !request.is_superseded(part)) {
        if let Some((number, _)) = request.found.source(part) {
            by_server.entry(number).or_default().push(part);
        }
    }
    let mut lines = Vec::new();
    for (number, parts) in by_server {
        let records = counted(parts.iter().map(|part| part.records).sum::<u64>(), "record");
        lines.push(format!("reads about {records} from No.{number}: {}", describe_tablets(&parts)));
    }
    lines.extend(describe_losses(request, salvage));
    if !salvage.lost.is_empty() || salvage.parts.iter().any(|part| !part.is_complete) {
        lines.push(
            "transactions across slots may be recovered in part if they used a tablet that lost data".into(),
        );
    }
    lines.push("unacknowledged writes may be recovered too, as after any leader change".into());
    lines
}

/// The most tablets that one impact line lists.
const TABLETS_NAMED_MAX: usize = 8;

fn describe_tablets(parts: &[&SalvagePart]) -> String {
    let name = |part: &&SalvagePart| {
        let state = if part.is_damaged() { "damaged".to_owned() } else { part.end.to_string() };
        format!("{} ({state})", part.tablet)
    };
    let named: Vec<String> = parts.iter().take(TABLETS_NAMED_MAX).map(name).collect();
    let more = parts.len() - named.len();
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{} {}{rest}", plural(parts.len(), "tablet"), named.join(", "))
}

/// Returns one line for each kind of data loss, or a line saying that nothing is lost.
fn describe_losses(request: &RecoverRequest, salvage: &SalvagePlan) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(NewerSlots { at_ms, slots, .. }) = &request.newer {
        lines.push(format!(
            "MAY BE LOST: writes to {} acknowledged after {}: those slots come from the cluster's newest backup, \
             because no server has later data",
            counted(slots.iter().map(slot_count).sum::<u32>(), "slot"),
            (request.time_of)(*at_ms)
        ));
    } else if !salvage.lost.is_empty() {
        let count: u32 = salvage.lost.iter().map(slot_count).sum();
        let share = f64::from(count) * 100.0 / f64::from(SLOTS);
        lines.push(format!(
            "LOST: all records of {count} slots ({share:.1} % of all keys): no server that can be read has slots {}",
            join(&salvage.lost, ", ")
        ));
    }
    let incomplete = salvage.parts.iter().filter(|part| !part.is_complete && !request.is_superseded(part));
    let (damaged, doubtful): (Vec<&SalvagePart>, Vec<&SalvagePart>) =
        incomplete.partition(|part| part.is_damaged());
    if !damaged.is_empty() {
        lines.push(format!(
            "LOST: some values of {}: their keys will be missing, incomplete or out of date",
            describe_tablets(&damaged)
        ));
    }
    if let Some(oldest_ms) = doubtful.iter().map(|part| request.found.last_write_ms(part)).min() {
        // The clock of a server without any write is 0.
        let timing = if oldest_ms == 0 {
            "at any time".into()
        } else {
            format!("after about {}", (request.time_of)(oldest_ms))
        };
        lines.push(format!(
            "MAY BE LOST: writes to {} acknowledged {timing}: they may have reached only the lost servers, like \
             earlier ones if a replica was catching up",
            describe_tablets(&doubtful),
        ));
    }
    if lines.is_empty() {
        lines.push(NOTHING_LOST.into());
    }
    for (number, reason) in &request.found.damaged {
        lines.push(format!("No.{number} is not read: {reason}"));
    }
    for (number, (_, server)) in &request.found.read {
        if server.is_put_back {
            lines.push(format!(
                "No.{number} is an older copy of itself: its data is read, but may lack acknowledged \
                 writes"
            ));
        }
    }
    lines
}

fn slot_count(range: &SlotRange) -> u32 {
    u32::from(range.last.0 - range.first.0) + 1
}

/// Returns impact lines about the old directories, the unreachable nodes and the operator's remaining tasks.
fn describe_leftovers(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RecoverRequest,
) -> Vec<String> {
    let name = &request.cluster;
    let mut lines = Vec::new();
    let (mut kept, mut away) = (Vec::new(), Vec::new());
    for server in &request.old.servers {
        let node = NodeName::Server(name.clone(), server.number);
        match facts(observed, &server.address.host) {
            Ok(facts) if facts.node(&node).marker == Some(server.node_uuid) => {
                kept.push(format!("{}:{}", server.address.host, node_dir(&facts.root, &node)));
            }
            Ok(_) => {}
            Err(_) => away.push(format!("No.{} on {}", server.number, server.address.host)),
        }
    }
    if !kept.is_empty() {
        lines.push(format!("old directories are kept, but can no longer be started: {}", kept.join(", ")));
    }
    if !away.is_empty() {
        lines.push(format!(
            "do not restart the unreachable servers ({}): they belong to the old cluster and cannot \
             join the new one",
            away.join(", ")
        ));
    }
    let is_left = |id: &dkc_base::ids::SlaveId| {
        let host = inventory.host_of(&NodeName::Slave(name.clone(), *id));
        host.is_some_and(|host| facts(observed, &host).is_err())
    };
    let left: Vec<_> = inventory.slaves_of(name).into_iter().filter(is_left).collect();
    if !left.is_empty() {
        let verb = plural(left.len(), "slave");
        lines.push(format!("{verb} {} cannot be reached: deploy and restart later", join(left, ", ")));
    }
    lines.push("slaves that joined with a token and are not registered here need a new token".into());
    lines
}
