//! Determines which servers are left before a recovery, and whether they could still serve.
//!
//! Servers that run but cannot serve are stopped, so that their data can be read. Servers that still serve
//! some tablets are stopped only with `--allow-serving`.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress, NodeId};

use super::cluster_state::is_up;
use super::forecast::Draft;
use super::recover::not_recoverable;
use super::restart::stop_action;
use super::start::command_for_nodes;
use super::steps::{ObservedNode, Phase, Steps, facts};
use super::trial::installed_versions;
use super::{Danger, Endpoint, Operation, Plan, PlanRefusals};
use crate::edit::counted;
use crate::facts::observed::{NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Cluster, Inventory, NodeName, Server, node_dir};
use crate::wording::error_ids;
use crate::wording::remedy::Remedy;

/// The remaining servers of a cluster that has lost its majority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survivors {
    /// The stopped servers that still have their directory, with its location.
    pub stopped: BTreeMap<MemberNo, Endpoint>,
    /// The running servers. They must be stopped before their data can be read.
    pub running: BTreeSet<MemberNo>,
}

/// Returns the servers on unreachable hosts that the operator has not declared as `lost`.
pub fn silent_servers(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    lost: &BTreeSet<MemberNo>,
) -> Vec<(MemberNo, NodeAddress)> {
    let is_silent =
        |server: &&Server| !lost.contains(&server.number) && facts(observed, &server.address.host).is_err();
    let silent = inventory.members_of(name).iter().filter(is_silent);
    silent.map(|server| (server.number, server.address.clone())).collect()
}

/// Returns the remaining servers. Refuses the recovery in these cases:
///
/// - A server is unreachable but not listed in `lost`, or is listed although its data is reachable.
/// - A server answers, but its data was not found.
/// - A server's program is too old to finish its transactions for this shell.
/// - The remaining servers are enough to serve all data.
/// - The running servers serve some of the data, and `allow_serving` is not set.
pub fn survivors(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    lost: &BTreeSet<MemberNo>,
    allow_serving: bool,
) -> Result<Survivors, PlanRefusals> {
    let nodes = super::Target::Servers { cluster: name.clone(), numbers: lost.iter().copied().collect() };
    nodes.nodes(inventory)?;
    let Some(cluster) = inventory.clusters.get(name) else { return Ok(Survivors::default()) };
    if !cluster.founded {
        let (reason, next) = ("it was never started".to_owned(), format!("start cluster -n {name}"));
        return Err(not_recoverable(name, reason, next).into());
    }
    let hidden = |node: &NodeName| super::Refusal::hidden(inventory, observed, node);
    let servers = inventory.servers_of(name);
    let mut refusals = Vec::from_iter(servers.iter().filter_map(hidden));
    let mut programs = servers.iter().filter_map(|node| installed_versions(inventory, observed, node));
    if let Some(old) = programs.find(|versions| !versions.vocabulary.is_supported()) {
        let message = format!("this dkc cannot recover {name}, whose servers have {}", old.release);
        let refusal = super::Refusal::new(error_ids::PROGRAM_TOO_OLD, message)
            .because("a transaction across slots could lose some of its writes");
        refusals.push(refusal.advise([format!("with the dkc of 0.5.0, run: recover -n {name}")]));
    }
    // Without any data, the recovery would end with the advice to destroy the cluster.
    let has_data = servers.iter().filter_map(|node| observed.node(node)).any(|view| view.identity.is_some());
    if refusals.is_empty() && !has_data {
        refusals.extend(servers.iter().filter_map(|node| super::Refusal::blank(inventory, observed, node)));
    }
    for server in cluster.servers.iter().filter(|server| lost.contains(&server.number)) {
        let host = &server.address.host;
        let Ok(facts) = facts(observed, host) else { continue };
        if facts.node(&NodeName::Server(name.clone(), server.number)).marker == Some(server.node_uuid) {
            let reason = format!("the host of No.{}, {host}, answers, and has its data", server.number);
            refusals.push(not_recoverable(name, reason, format!("leave out --lost {}", server.number)));
        }
    }
    let silent = silent_servers(inventory, observed, name, lost);
    if !silent.is_empty() {
        refusals.extend(silent.iter().filter_map(|(_, address)| facts(observed, &address.host).err()));
        refusals.push(refuse_not_declared_lost(name, &silent));
    }
    PlanRefusals::unless_empty(refusals)?;
    let (found, startable) = find_survivors(observed, cluster, name);
    if !found.running.is_empty() {
        let can = TabletAvailability::new(inventory, observed, cluster, name, &found.running, &startable);
        PlanRefusals::unless_empty(
            can.refusal(name, &found.running, &startable, allow_serving).into_iter().collect(),
        )?;
    }
    Ok(found)
}

/// Returns the stopped servers whose start would restore a lost majority. `recover` is refused if there are
/// any, so `status` must not advise it.
pub(crate) fn startable_majority(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Option<BTreeSet<MemberNo>> {
    let cluster = inventory.clusters.get(name)?;
    let (Survivors { running, .. }, startable) = find_survivors(observed, cluster, name);
    let can = TabletAvailability::new(inventory, observed, cluster, name, &running, &startable);
    (!running.is_empty() && can.needs_only_a_start()).then_some(startable)
}

/// Returns the survivors on hosts that answer, and the stopped survivors whose data is intact.
fn find_survivors(
    observed: &ObservedState,
    cluster: &Cluster,
    name: &ClusterName,
) -> (Survivors, BTreeSet<MemberNo>) {
    let (mut found, mut startable) = (Survivors::default(), BTreeSet::new());
    for server in &cluster.servers {
        let host = &server.address.host;
        let Ok(facts) = facts(observed, host) else { continue };
        let node = NodeName::Server(name.clone(), server.number);
        let view = facts.node(&node);
        if is_up(&view) {
            found.running.insert(server.number);
        } else if view.marker == Some(server.node_uuid) {
            let dir = node_dir(&facts.root, &node);
            found.stopped.insert(server.number, Endpoint { host: host.clone(), dir });
            startable.extend(is_intact(&view).then_some(server.number));
        }
    }
    (found, startable)
}

/// Returns whether the server's data is intact, so that it could be started.
fn is_intact(view: &NodeView) -> bool {
    view.damaged.is_none() && view.put_back.is_none() && !view.is_removed && view.identity.is_some()
}

fn refuse_not_declared_lost(name: &ClusterName, silent: &[(MemberNo, NodeAddress)]) -> super::Refusal {
    let numbers: Vec<String> = silent.iter().map(|(number, _)| format!("No.{number}")).collect();
    let flags: Vec<String> =
        silent.iter().flat_map(|(number, _)| ["--lost".into(), number.to_string()]).collect();
    let (do_not, are) = if silent.len() == 1 { ("does not", "it is") } else { ("do not", "they are") };
    let reason = format!("{} {do_not} answer, but may still be serving", numbers.join(", "));
    let advice = format!("if {are} lost for good, add {}", flags.join(" "));
    not_recoverable(name, reason, advice.clone()).offer([Remedy::Add(flags).described(advice)])
}

/// Counts of the tablets that have a majority of their replicas.
struct TabletAvailability {
    tablets: usize,
    /// The tablets that have a majority now.
    served: usize,
    /// The tablets that would have a majority if the intact stopped servers were started.
    could_be: usize,
    /// Whether the meta group has a leader, so that members can be changed.
    has_meta_leader: bool,
    /// The copy that some tablet needs before it accepts writes. Such a tablet counts as served, because it
    /// has a leader and needs no recovery.
    awaited_copy: Option<String>,
}

impl TabletAvailability {
    fn new(
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &Cluster,
        name: &ClusterName,
        running: &BTreeSet<MemberNo>,
        startable: &BTreeSet<MemberNo>,
    ) -> TabletAvailability {
        let Some(ring) = RingFacts::of(inventory, observed, name) else {
            // No server reports the placement, so assume that every server has a replica of every tablet.
            let tablets = usize::from(cluster.tablets);
            let majority = cluster.copies() as usize / 2 + 1;
            let all = |count: usize| if count >= majority { tablets } else { 0 };
            let view = |number: &MemberNo| observed.node(&NodeName::Server(name.clone(), *number));
            let members = running.iter().filter_map(view).filter(|view| !view.awaits_ring()).count();
            let (served, could_be) = (all(members), all(members + startable.len()));
            return TabletAvailability {
                tablets,
                served,
                could_be,
                has_meta_leader: served > 0,
                awaited_copy: None,
            };
        };
        let started: Vec<NodeId> =
            startable.iter().filter_map(|number| Some(ring.node(*number)?.node_id)).collect();
        let count = |more: &[NodeId]| {
            let has_majority = |voters: &Vec<NodeId>| {
                let up = voters.iter().filter(|node| more.contains(node) || ring.is_up(**node)).count();
                up > voters.len() / 2
            };
            ring.view.ring.tablets.iter().filter(|place| has_majority(&place.voters)).count()
        };
        TabletAvailability {
            tablets: ring.view.ring.tablets.len(),
            served: count(&[]),
            could_be: count(&started),
            has_meta_leader: ring.statuses.iter().any(|status| status.meta_leader.is_some()),
            awaited_copy: ring.awaited_copy(None),
        }
    }

    fn needs_only_a_start(&self) -> bool {
        self.could_be == self.tablets && self.served < self.tablets
    }

    fn refusal(
        &self,
        name: &ClusterName,
        running: &BTreeSet<MemberNo>,
        startable: &BTreeSet<MemberNo>,
        allow_serving: bool,
    ) -> Option<super::Refusal> {
        let verb = if running.len() == 1 { "runs" } else { "run" };
        let still_running = format!("{} still {verb}", list_numbers(running));
        if self.served == self.tablets && self.has_meta_leader {
            let when = self.awaited_copy.as_ref().map(|copy| format!(" after a copy ends ({copy})"));
            let reason = format!("{still_running}, and can serve all data{}", when.unwrap_or_default());
            let next = format!(
                "status cluster -n {name}; for a server that is lost: replace -n {name} --no NO --address HOST:PORT"
            );
            return Some(not_recoverable(name, reason, next));
        }
        if self.needs_only_a_start() {
            let are = if startable.len() == 1 { "is" } else { "are" };
            let reason = format!(
                "{still_running}; there is a majority when {} {are} started",
                list_numbers(startable)
            );
            return Some(not_recoverable(name, reason, format!("start cluster -n {name}")));
        }
        if self.served > 0 && !allow_serving {
            let reason =
                format!("{still_running}, and can serve {} of {} tablets", self.served, self.tablets);
            let next = "to stop these servers and recover what is left of all tablets, add --allow-serving";
            return Some(not_recoverable(name, reason, next.into()));
        }
        None
    }
}

fn list_numbers(numbers: &BTreeSet<MemberNo>) -> String {
    numbers.iter().map(|number| format!("No.{number}")).collect::<Vec<_>>().join(", ")
}

/// Plans to stop the running survivors, so that their data can be read. The recovery itself is a second plan.
pub fn stop_survivors(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    name: &ClusterName,
    survivors: &Survivors,
) -> Plan {
    let mut steps = Steps::default();
    let mut plan = Draft::new(inventory, operation, Danger::Disruptive);
    let mut stopped = Vec::new();
    for number in &survivors.running {
        let node = NodeName::Server(name.clone(), *number);
        let Some(host) = inventory.host_of(&node) else { continue };
        let Ok(facts) = facts(observed, &host) else { continue };
        let place = ObservedNode { node, host, facts, observed };
        steps.node(Phase::Stop, &place, stop_action(&place));
        stopped.push(place.node);
    }
    if let Some(ring) = RingFacts::of(inventory, observed, name) {
        let has = ring.statuses.iter().filter(|status| survivors.running.contains(&status.number));
        plan.impact.extend(has.map(|status| {
            let (count, all) = (status.tablets.len(), ring.view.ring.tablets.len());
            let records: u64 = status.tablets.iter().map(|tablet| tablet.records).sum();
            format!(
                "No.{} has {count} of {}, about {}",
                status.number,
                counted(all, "tablet"),
                counted(records, "record")
            )
        }));
    }
    let subject = if stopped.len() == 1 { "it is" } else { "they are" };
    plan.impact.push(format!(
        "{} cannot serve without a majority; {subject} stopped so that the data can be read",
        list_numbers(&survivors.running)
    ));
    plan.impact.push("a second plan then says what is lost, before anything else changes".into());
    plan.undo = command_for_nodes(inventory, "start", stopped.iter()).unwrap_or_else(|| "not needed".into());
    plan.steps = steps.into_numbered();
    plan.check_or_confirm(inventory, observed)
}

/// Returns advice on restoring redundancy after a recovery, or `None` if there are enough servers. For
/// example: `1 server for 3 replicas → grow -n c0 10.0.0.12:8020 10.0.0.13:8020`. It suggests the addresses
/// of lost servers first, if their hosts answer.
pub fn left_to_do(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
    old: &Cluster,
) -> Option<String> {
    let cluster = inventory.clusters.get(name)?;
    let (servers, replicas) = (cluster.servers.len(), cluster.replicas as usize);
    let missing = replicas.checked_sub(servers).filter(|missing| *missing > 0)?;
    let is_free = |address: &&NodeAddress| {
        let is_used = cluster.servers.iter().any(|server| server.address.host == address.host);
        !is_used && facts(observed, &address.host).is_ok()
    };
    let again = old.servers.iter().map(|server| &server.address).filter(is_free).map(ToString::to_string);
    let anywhere = std::iter::repeat_n("HOST:PORT".to_owned(), missing);
    let addresses: Vec<String> = again.chain(anywhere).take(missing).collect();
    let servers = counted(servers, "server");
    Some(format!("{servers} for {replicas} replicas → grow -n {name} {}", addresses.join(" ")))
}
