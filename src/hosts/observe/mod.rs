//! Queries hosts and daemons and collects the results in [`ObservedState`]. It changes nothing on the hosts.
//!
//! Hosts are queried concurrently. A host that does not answer costs one timeout and is reported as silent.
//! It does not make the observation fail.

pub(crate) mod addresses;
mod answers;
pub(crate) mod certificates;
mod clock;
mod daemons;
mod down_hosts;
mod facts;
mod node_location;
mod node_ports;
pub(crate) mod playground;
mod roll_call;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use answers::Answers;
use daemons::Daemons;
use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Vocabulary, paths};
use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::check::wanted_reaches;
use dkc_inventory::model::{Host as HostEntry, Inventory, NodeName};
use dkc_inventory::observed::{HostFacts, HostView, NodeView, ObservedState, Obstacle, Silence};
use dkc_platform::concurrent::join_limited;
use down_hosts::DownHostDetector;
pub use node_location::open;
pub(crate) use node_location::{home_of, root_of};
use roll_call::{RollCallViews, RollCaller};

use crate::hosts::fleet::{Fleet, Host, HostError, Script};

/// Number of hosts to query concurrently. It is enough for a large cluster, without too many ssh processes on
/// this machine.
pub(crate) const WIDTH: usize = 16;
/// Maximum wait for a host whose servers are DOWN in the ring. A host that is up sends its SSH banner within
/// this time.
pub(crate) const DOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of the probe script. It only reads some files, but testing unreachable ports takes 3 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// Extra time for each additional node. The probe starts a dozen processes per node, and competes with the
/// nodes of a busy host.
const PROBE_TIMEOUT_PER_NODE: Duration = Duration::from_secs(1);

const PROBE: &str = concat!(
    include_str!("../fleet/scripts/alive.sh"),
    include_str!("../fleet/scripts/in_container.sh"),
    include_str!("scripts/clock.sh"),
    include_str!("scripts/connect.sh"),
    include_str!("scripts/root.sh"),
    include_str!("scripts/probe.sh")
);
const READ_OPTIONAL: &str = include_str!("scripts/read_optional.sh");
const PROGRAMS: &str = include_str!("scripts/programs.sh");

/// The hosts to observe, and the optional facts to collect.
#[derive(Default)]
pub struct Scope {
    pub hosts: BTreeSet<HostAddress>,
    /// Also test which members each host can reach.
    pub wants_reaches: bool,
    /// Do not use this machine's systemd (playground).
    pub is_supervised: bool,
    /// Also detect the service manager for new nodes. This may try sudo, once per connection.
    pub wants_manager: bool,
    /// Also ask the programs on each host which protocol and file format versions they support.
    pub wants_programs: bool,
    /// Read each host's clock with a request of its own. Otherwise the offset is only exact enough for plans,
    /// because its error includes the whole duration of the probe.
    pub wants_exact_clock: bool,
    /// Also ask about nodes on the hosts that the inventory does not know.
    pub wants_unregistered: bool,
    /// Also ask each server of a large cluster for its view of all members. By default only the voters of the
    /// meta group report that.
    pub wants_all_members: bool,
    /// Allow a roll call for the servers of a large cluster. Set this if you need only the facts that
    /// `status` shows. If all nodes of a host answer the roll call, its facts contain only `nodes`.
    pub may_call_roll: bool,
    /// Timeout of a daemon's reply.
    pub limit: Duration,
    /// Maximum wait for hosts whose servers are DOWN in the ring. With `None`, they get the normal timeouts.
    pub down_limit: Option<Duration>,
    /// Notified of each host's reply.
    pub on_view: Option<OnView>,
}

/// Receives each host's reply as it arrives.
pub type OnView = Arc<dyn Fn(&HostAddress, &HostView) + Send + Sync>;

impl Scope {
    pub fn of(hosts: impl IntoIterator<Item = HostAddress>, limit: Duration) -> Self {
        Scope { hosts: hosts.into_iter().gather(), limit, ..Scope::default() }
    }
}

/// Observes every host of the scope. The result has exactly those hosts.
pub async fn observe(fleet: &Fleet, inventory: &Inventory, scope: &Scope) -> ObservedState {
    observe_awaiting(fleet, inventory, scope, &BTreeSet::new()).await
}

/// Like [`observe`], but the `awaited` hosts get the normal timeouts even if their servers are DOWN.
pub(crate) async fn observe_awaiting(
    fleet: &Fleet,
    inventory: &Inventory,
    scope: &Scope,
    awaited: &BTreeSet<HostAddress>,
) -> ObservedState {
    let known: Vec<_> = scope.hosts.iter().filter_map(|a| Some((a, inventory.hosts.get(a)?))).collect();
    fleet.expect(known.iter().copied());
    fleet.meet(known.into_iter()).await;
    let (lost, daemons) =
        (&DownHostDetector::default(), &Daemons::new(scope.limit, !scope.wants_all_members));
    let answers = Answers::new(fleet, inventory, daemons, lost);
    let roll = RollCaller { fleet, inventory, limit: scope.limit };
    let may_call_roll = scope.may_call_roll && !inventory.is_ring_view();
    let mut roll_views =
        roll.call(|server| may_call_roll && scope.hosts.contains(&server.address.host)).await;
    let questions = scope.hosts.iter().map(|address| {
        let on_host = inventory.nodes_on(address);
        let roll_views: RollCallViews =
            on_host.iter().filter_map(|node| roll_views.remove_entry(node)).gather();
        let answers = &answers;
        async move {
            let query = ask_host(fleet, inventory, scope, address, daemons, roll_views);
            let view = match scope.down_limit.filter(|_| !awaited.contains(address)) {
                None => query.await,
                Some(limit) => {
                    let entry =
                        inventory.host(address).map_or_else(HostEntry::with_defaults, Cow::into_owned);
                    tokio::select! {
                        biased;
                        view = query => view,
                        view = lost.given_up(fleet, inventory, (address, &entry), limit) => view,
                    }
                }
            };
            if let Some(on_view) = &scope.on_view {
                on_view(address, &view);
            }
            answers.add(address, view);
        }
    });
    tokio::select! {
        biased;
        _ = join_limited(WIDTH, questions) => {}
        () = Box::pin(answers.keep_current()), if scope.down_limit.is_some() => {}
    }
    Box::pin(answers.finish(scope.down_limit.is_some())).await
}

async fn ask_host(
    fleet: &Fleet,
    inventory: &Inventory,
    scope: &Scope,
    address: &HostAddress,
    daemons: &Daemons,
    roll_views: RollCallViews,
) -> HostView {
    let mut nodes = inventory.nodes_on(address);
    nodes.retain(|node| !roll_views.contains_key(node));
    let facts = if nodes.is_empty() && !roll_views.is_empty() {
        Ok(facts::empty_facts())
    } else if inventory.is_ring_view() {
        Box::pin(node_ports::facts_of(fleet, inventory, address, daemons)).await
    } else {
        facts_of(fleet, inventory, scope, address, daemons, nodes).await
    };
    match facts {
        Ok(mut facts) => {
            facts.other_nodes.retain(|name| !name.parse().is_ok_and(|node| roll_views.contains_key(&node)));
            facts.nodes.extend(roll_views);
            HostView::Facts(Box::new(facts))
        }
        Err(error) => silence(error),
    }
}

/// Converts a host error to a silent host view, with a kind for the exit status and a message for the
/// operator.
pub fn silence(error: HostError) -> HostView {
    match error {
        HostError::Silent { kind, message, .. } => HostView::Silent { kind, message },
        HostError::TooSlow { limit_s, .. } => {
            HostView::Silent { kind: Silence::Timeout, message: format!("no reply within {limit_s} s") }
        }
        other => HostView::Silent { kind: Silence::Other, message: other.to_string() },
    }
}

async fn facts_of(
    fleet: &Fleet,
    inventory: &Inventory,
    scope: &Scope,
    address: &HostAddress,
    daemons: &Daemons,
    mut nodes: Vec<NodeName>,
) -> Result<HostFacts, HostError> {
    let host = open(fleet, inventory, address).await?;
    let data_dir = playground::data_dir(inventory, address);
    let removed = inventory.clusters.keys().flat_map(|cluster| inventory.removed_of(cluster));
    nodes.extend(removed.filter(|node| inventory.host_of(node).as_ref() == Some(address)));
    let service = match (scope.is_supervised, scope.wants_manager) {
        (true, _) => "supervise",
        (false, true) => "any",
        (false, false) => "kept",
    };
    let reaches = if scope.wants_reaches { wanted_reaches(inventory, address) } else { BTreeSet::new() };
    let reaches = &reaches.iter().map(ToString::to_string).gather();
    let deployed = &node_location::deployed_names(inventory, address);
    let question =
        ProbeArguments { data_dir: data_dir.as_deref().unwrap_or("-"), deployed, service, reaches };
    if let Host::Ssh(host) = &host
        && service == "any"
    {
        host.sudo_password().await?;
    }
    let sudo = match (host.root_access().verdict(), scope.wants_manager && !scope.is_supervised) {
        (_, false) | (Some(false), _) => "no",
        (Some(true), _) => "yes",
        (None, _) => "try",
    };
    let mut facts = question.run(&host, &nodes, sudo).await?;
    let others: Vec<NodeName> = facts.other_nodes.iter().filter_map(|name| name.parse().ok()).collect();
    if scope.wants_unregistered && !others.is_empty() {
        nodes.extend(others);
        facts = question.run(&host, &nodes, "no").await?;
    }
    if scope.wants_exact_clock || !clock::is_surely_acceptable((facts.clock_offset_ms, facts.clock_doubt_ms))
    {
        (facts.clock_offset_ms, facts.clock_doubt_ms) = clock::offset_and_uncertainty_ms(&host).await?;
    }
    // A playground's data is meant to be thrown away.
    facts.obstacles.retain(|obstacle| !scope.is_supervised || *obstacle != Obstacle::RootInMemory);
    daemons.query(&host, &mut facts).await;
    let own = fleet.inventory_id();
    for view in facts.nodes.values_mut() {
        let present = view.files.get(paths::CONFIG);
        let author = view.other_author.take().filter(|author| Some(&author.digest) == present);
        view.config_written_at = author.as_ref().map(|author| author.time.clone());
        view.other_author = author.filter(|author| author.inventory != own);
    }
    for (node, view) in &mut facts.nodes {
        let is_replaced =
            |digest: &&str| view.other_author.as_ref().is_some_and(|item| item.digest != *digest);
        if let Some(digest) = inventory.deployed_of(node).filter(is_replaced) {
            view.base_config_text = replaced_config(&host, &facts.root, node, digest).await?;
        }
    }
    let lacks_vocabulary = |view: &NodeView| view.program.is_some() && reported_vocabulary(view).is_none();
    // `status` says whether the previous program of a server can still read the data.
    let is_upgraded =
        facts.nodes.iter().any(|(node, view)| node.is_server() && view.program_before.is_some());
    let needs_programs = scope.wants_programs || is_upgraded || facts.nodes.values().any(lacks_vocabulary);
    let programs =
        if needs_programs { ask_program_versions(&host, &facts.root).await? } else { BTreeMap::new() };
    for view in facts.nodes.values_mut() {
        let Some(program) = &view.program else { continue };
        let from_program =
            || programs.get(program).map_or(Vocabulary::UNREPORTED, |versions| versions.vocabulary);
        view.reads = Some(reported_vocabulary(view).unwrap_or_else(from_program));
    }
    facts.program_versions = programs;
    Ok(facts)
}

/// Returns a node's earlier configuration file with this digest, if the step that replaced it has left a
/// copy.
async fn replaced_config(
    host: &Host,
    root: &str,
    node: &NodeName,
    digest: &str,
) -> Result<Option<String>, HostError> {
    let path = format!("{root}/{}/.replaced-{node}/{digest}", paths::RECEIPTS_DIR);
    let text =
        host.must(Script::new("the replaced file", READ_OPTIONAL, &[&path], PROBE_TIMEOUT)).await?.text();
    Ok((dkc_inventory::render::digest(&text) == digest).then_some(text))
}

/// Returns the configuration vocabulary that a running node reports. Returns `None` if the node will start
/// with a different program next time.
fn reported_vocabulary(view: &NodeView) -> Option<Vocabulary> {
    let running = view.status.as_ref()?.program.as_ref()?;
    (running.digest.is_some() && running.digest == view.program).then_some(running.versions.vocabulary)
}

/// The probe's arguments, apart from the nodes.
struct ProbeArguments<'a> {
    data_dir: &'a str,
    deployed: &'a str,
    service: &'static str,
    reaches: &'a BTreeSet<String>,
}

impl ProbeArguments<'_> {
    async fn run(&self, host: &Host, nodes: &[NodeName], sudo: &str) -> Result<HostFacts, HostError> {
        let count = nodes.len().to_string();
        let names: Vec<String> = nodes.iter().map(NodeName::to_string).collect();
        let mut arguments = vec![self.data_dir, self.deployed, self.service, sudo, count.as_str()];
        arguments.extend(names.iter().map(String::as_str));
        arguments.extend(self.reaches.iter().map(String::as_str));
        let limit = PROBE_TIMEOUT + PROBE_TIMEOUT_PER_NODE * nodes.len().saturating_sub(1) as u32;
        let script = Script::new("the probe", PROBE, &arguments, limit);
        let sent_ns = clock::now_ns();
        let text = host.must(script).await?.text();
        let reading = clock::offset_from_output(&text, sent_ns);
        if let Some(sudo_result) = text.lines().find_map(|line| line.strip_prefix("sudo\t")) {
            host.root_access().learn(sudo_result == "yes");
        }
        let mut facts = facts::parse(&text, nodes).map_err(|message| HostError::Silent {
            host: host.address().clone(),
            kind: Silence::Other,
            message,
        })?;
        (facts.clock_offset_ms, facts.clock_doubt_ms) = reading.unwrap_or((0, i64::MAX));
        Ok(facts)
    }
}

/// Asks each program on a host for its versions. Programs without a valid answer are omitted.
async fn ask_program_versions(
    host: &Host,
    root: &str,
) -> Result<BTreeMap<String, ProgramVersions>, HostError> {
    let text = host.must(Script::new("the programs", PROGRAMS, &[root], PROBE_TIMEOUT)).await?.text();
    let parse_line = |line: &str| {
        let (digest, json) = line.split_once('\t')?;
        Some((digest.to_owned(), serde_json::from_str(json).ok()?))
    };
    Ok(text.lines().filter_map(parse_line).gather())
}

#[cfg(test)]
mod tests {
    use dkc_inventory::observed::ServiceManager;

    use super::*;
    use crate::hosts::fleet::NoAsker;

    #[tokio::test]
    async fn the_local_machine_is_observed_like_any_host() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root").display().to_string();
        let local: HostAddress = "127.0.0.1".parse().unwrap();
        let entry = HostEntry { local: true, data_dir: Some(root.clone()), ..HostEntry::with_defaults() };
        let inventory = Inventory { hosts: [(local.clone(), entry)].into(), ..Inventory::empty() };
        let scope = Scope { is_supervised: true, ..Scope::of([local.clone()], Duration::from_secs(5)) };
        let observed = observe(&Fleet::new(Arc::new(NoAsker)), &inventory, &scope).await;
        let HostView::Facts(facts) = &observed.hosts[&local] else { panic!("{observed:?}") };
        assert_eq!(facts.root, root);
        assert!(facts.root_is_writable && !facts.root_has_marker && !facts.root_is_foreign);
        assert_eq!(facts.service, ServiceManager::Supervise);
        assert!(facts.clock_offset_ms.abs() < 5_000);
        assert!(!dir.path().join("root").exists());
    }
}
