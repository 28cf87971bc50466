//! Plans host maintenance: taking the nodes of hosts away, bringing them back, and doing both for one host
//! after another with a program or a reboot in between.
//!
//! *Invariant:* a node is recorded as in maintenance before it stops, and until it is ready again.
//!
//! *Invariant:* no cluster stops serving. No flag accepts an outage.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::meta::MemberChange;

use super::cluster_state::is_up;
use super::forecast::Draft;
use super::gate::Gate;
use super::header::{endpoints_among, ring_version};
use super::restart::{gate_of, stop_action};
use super::start::{is_kept, is_running, start_action, start_refusals};
use super::steps::{ObservedNode, Phase, Steps, facts, leave_out_silent, nodes_with_facts};
use super::{ClusterAction, Danger, HostAction, Operation, Plan, PlanRefusals, Refusal, Target};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The most servers with a brief status through which a step may record the maintenance.
const ENDPOINTS_BRIEF_MAX: usize = 4;
/// The phases of one host in a rolling plan: record, work, end the record, and check the health.
const PHASES_PER_HOST: usize = 4;

/// The arguments of `maintenance`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaintenanceRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The hosts whose nodes stop or start.
    pub hosts: BTreeSet<HostAddress>,
    /// The form of the command.
    pub action: MaintenanceAction,
}

/// The forms of `maintenance`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MaintenanceAction {
    /// Stops the nodes of all hosts together.
    Enter {
        /// Only records the maintenance of a host that does not answer (`--allow-silent`).
        allow_silent: bool,
    },
    /// Starts the nodes that are in maintenance.
    Exit {
        /// Only ends the record of a host that does not answer (`--allow-silent`).
        allow_silent: bool,
    },
    /// Works on one host at a time.
    Rolling {
        /// The program and its arguments. It is empty if there is none.
        program: Vec<String>,
        /// Whether the host reboots after the program.
        reboots: bool,
        /// The time limit for the program, and again for the reboot.
        limit_s: u64,
    },
}

impl MaintenanceRequest {
    /// Returns the hosts to observe. These are the named hosts, and every server's host in each cluster that
    /// has a node on a named host.
    pub fn observed_hosts(&self, inventory: &Inventory) -> BTreeSet<HostAddress> {
        let nodes = nodes_on(inventory, &self.hosts);
        let servers = clusters_of(&nodes).into_iter().flat_map(|name| inventory.servers_of(name));
        servers.filter_map(|node| inventory.host_of(&node)).chain(self.hosts.iter().cloned()).gather()
    }
}

/// Plans the maintenance, or refuses it if a cluster cannot do without the hosts.
pub fn maintenance(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &MaintenanceRequest,
) -> Result<Plan, PlanRefusals> {
    let mut planner = Planner {
        inventory,
        observed,
        plan: Draft::new(inventory, &request.operation, Danger::Disruptive),
        steps: Steps::default(),
        refusals: Vec::new(),
    };
    planner.plan.accepted.requires_service = true;
    match &request.action {
        MaintenanceAction::Enter { allow_silent } => planner.enter(&request.hosts, *allow_silent),
        MaintenanceAction::Exit { allow_silent } => planner.exit(&request.hosts, *allow_silent),
        MaintenanceAction::Rolling { program, reboots, limit_s } => {
            planner.roll(&request.hosts, program, *reboots, *limit_s)
        }
    }
    let Planner { mut plan, steps, refusals, .. } = planner;
    PlanRefusals::unless_empty(refusals).map_err(|refused| match request.action {
        MaintenanceAction::Rolling { .. } => refused,
        _ => refused.with_silent_hint(&request.operation),
    })?;
    plan.steps = steps.into_numbered();
    let nodes = nodes_on(inventory, &request.hosts);
    // A plan has one ring version, so a plan for several clusters cannot name it.
    if let [cluster] = Vec::from_iter(clusters_of(&nodes))[..] {
        plan.ring_version = ring_version(observed, &inventory.servers_of(cluster));
    }
    plan.check(inventory, observed)
}

struct Planner<'a> {
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    plan: Draft,
    steps: Steps,
    refusals: Vec<Refusal>,
}

impl<'a> Planner<'a> {
    fn enter(&mut self, hosts: &BTreeSet<HostAddress>, allow_silent: bool) {
        let nodes = nodes_on(self.inventory, hosts);
        let running = self.running_nodes(&nodes);
        self.skip_silent_hosts(allow_silent);
        // A server that is already down is recorded too, so that it keeps its replicas.
        let is_recorded =
            |node: &&NodeName| node.is_server() || running.iter().any(|item| item.node == **node);
        let new: Vec<NodeName> =
            nodes.iter().filter(is_recorded).filter(|node| !self.is_in_maintenance(node)).cloned().collect();
        for cluster in clusters_of(&nodes) {
            let has_running = running.iter().any(|place| place.node.cluster() == cluster);
            if has_running && self.ring_facts(cluster).is_none() {
                self.refusals.push(refuse_no_ring(cluster));
            }
        }
        self.check_clusters(&new);
        self.record(Phase::Register, &new, true);
        self.stop(Phase::Stop, &running);
        let names = hosts.iter().map(|host| self.inventory.name_of(host));
        self.plan.undo = format!("maintenance exit {}", join(names, " "));
    }

    fn exit(&mut self, hosts: &BTreeSet<HostAddress>, allow_silent: bool) {
        let mut nodes = nodes_on(self.inventory, hosts);
        for cluster in clusters_of(&nodes) {
            if self.inventory.is_bootstrapped(cluster) && self.ring_facts(cluster).is_none() {
                self.refusals.push(refuse_no_ring(cluster));
            }
        }
        nodes.retain(|node| self.is_in_maintenance(node));
        let observed_nodes = nodes_with_facts(self.inventory, self.observed, &nodes, &mut self.refusals);
        self.skip_silent_hosts(allow_silent);
        for place in observed_nodes.iter().filter(|place| !is_kept(place)) {
            self.refusals.extend(start_refusals(self.inventory, self.observed, place));
        }
        self.start(Phase::Start, &observed_nodes, |place| !is_kept(place));
        self.record(Phase::Join, &nodes, false);
        for cluster in clusters_of(&nodes) {
            let of_cluster = || observed_nodes.iter().filter(|place| place.node.cluster() == cluster);
            let numbers = of_cluster().filter_map(ObservedNode::number);
            let started = Target::Servers { cluster: cluster.clone(), numbers: numbers.collect() };
            if let Some(server) = of_cluster().find(|place| place.node.is_server())
                && let Some((gate, failures)) = gate_of(self.inventory, self.observed, &started)
            {
                gate.at_least(failures).steps(&mut self.steps, Phase::Finish, server);
            }
        }
        let returned: BTreeSet<_> = nodes.iter().filter_map(|node| self.inventory.host_of(node)).gather();
        let names = returned.iter().map(|host| self.inventory.name_of(host));
        self.plan.undo = format!("maintenance enter {}", join(names, " "));
    }

    fn roll(&mut self, hosts: &BTreeSet<HostAddress>, program: &[String], reboots: bool, limit_s: u64) {
        let all = nodes_on(self.inventory, hosts);
        self.check_clusters(&all);
        for (index, host) in hosts.iter().enumerate() {
            let root = match facts(self.observed, host) {
                Ok(facts) => facts.root.clone(),
                Err(refusal) => {
                    self.refusals.push(refusal);
                    continue;
                }
            };
            let phase = |offset: usize| Phase::Sequential(index * PHASES_PER_HOST + offset);
            let running = self.running_nodes(&self.inventory.nodes_on(host));
            let nodes: Vec<NodeName> = running.iter().map(|place| place.node.clone()).collect();
            self.record(phase(0), &nodes, true);
            self.stop(phase(1), &running);
            if !program.is_empty() {
                let action =
                    HostAction::RunProgram { root: root.clone(), program: program.to_vec(), limit_s };
                self.steps.host(phase(1), host, action);
            }
            if reboots {
                if self.inventory.host(host).is_some_and(|entry| entry.local) {
                    self.refusals.push(refuse_own_machine(host));
                }
                self.steps.host(Phase::PrepareHosts, host, HostAction::CheckReboot { root: root.clone() });
                self.steps.host(phase(1), host, HostAction::Reboot { root, limit_s });
            }
            self.start(phase(1), &running, |_| true);
            self.record(phase(2), &nodes, false);
            for cluster in clusters_of(&nodes) {
                let first = running.iter().find(|place| place.node.cluster() == cluster);
                if let Some((gate, first)) =
                    Gate::for_cluster(self.inventory, self.observed, cluster).zip(first)
                {
                    gate.steps(&mut self.steps, phase(3), first);
                }
            }
        }
        self.plan.undo = "none; if a host fails, the plan stops before the next one".into();
    }

    fn ring_facts(&self, cluster: &ClusterName) -> Option<RingFacts<'a>> {
        RingFacts::of(self.inventory, self.observed, cluster)
    }

    fn is_in_maintenance(&self, node: &NodeName) -> bool {
        self.ring_facts(node.cluster()).is_some_and(|ring| ring.is_in_maintenance(self.inventory, node))
    }

    fn running_nodes(&mut self, nodes: &[NodeName]) -> Vec<ObservedNode<'a>> {
        let mut observed_nodes = nodes_with_facts(self.inventory, self.observed, nodes, &mut self.refusals);
        observed_nodes.retain(|place| is_up(&place.view()));
        observed_nodes
    }

    fn skip_silent_hosts(&mut self, allow_silent: bool) {
        if allow_silent {
            self.plan.impact.extend(leave_out_silent(&mut self.refusals));
        }
    }

    /// Refuses clusters that are moving data.
    fn check_clusters(&mut self, nodes: &[NodeName]) {
        for cluster in clusters_of(nodes) {
            let Some(ring) = self.ring_facts(cluster) else { continue };
            if ring.view.merge.is_some()
                && nodes.iter().any(|item| item.is_server() && item.cluster() == cluster)
            {
                let message = format!("{cluster} is moving data, which needs its servers");
                let advice = format!("status -n {cluster} --watch     (wait until the merge has ended)");
                self.refusals.push(Refusal::new(error_ids::MERGING, message).advise([advice]));
            }
        }
    }

    /// Adds a step for each cluster that begins or ends the maintenance of its nodes.
    fn record(&mut self, phase: Phase, nodes: &[NodeName], is_on: bool) {
        for cluster in clusters_of(nodes) {
            let own = || nodes.iter().filter(|node| node.cluster() == cluster);
            let servers = self.inventory.servers_of(cluster);
            let endpoints =
                endpoints_among(self.inventory, self.observed, servers.iter(), ENDPOINTS_BRIEF_MAX);
            let verb = if is_on { "begin" } else { "end" };
            let about = format!("{verb} the maintenance of {}", join(own(), " "));
            let nodes = own().filter_map(|node| self.inventory.uuid_of(node)).collect();
            let change = MemberChange::SetMaintenance { nodes, is_on };
            let action = ClusterAction::ChangeMembers { operation: None, change, about };
            self.steps.cluster_action(phase, endpoints, action);
        }
    }

    /// Stops the slaves first, so that their applications see closed connections instead of timeouts.
    fn stop(&mut self, phase: Phase, running: &[ObservedNode<'_>]) {
        let (servers, slaves): (Vec<_>, Vec<_>) = running.iter().partition(|place| place.node.is_server());
        const SLAVE_IMPACT: &str = "applications on a host lose their slave while the host is in maintenance";
        if !slaves.is_empty() && !self.plan.impact.iter().any(|line| line == SLAVE_IMPACT) {
            self.plan.impact.push(SLAVE_IMPACT.into());
        }
        for place in slaves.into_iter().chain(servers) {
            if place.node.is_server() && is_running(place) {
                self.steps.node(phase, place, HostAction::PrepareStop { dir: place.dir() });
            }
            self.steps.node(phase, place, stop_action(place));
        }
    }

    /// Starts the nodes that `needs_start` selects, and waits for all of them.
    fn start(
        &mut self,
        phase: Phase,
        nodes: &[ObservedNode<'_>],
        needs_start: fn(&ObservedNode<'_>) -> bool,
    ) {
        for place in nodes.iter().filter(|place| needs_start(place)) {
            self.steps.node(phase, place, start_action(place));
        }
        for place in nodes {
            self.steps.node(phase, place, HostAction::WaitReady { dir: place.dir() });
        }
    }
}

fn nodes_on(inventory: &Inventory, hosts: &BTreeSet<HostAddress>) -> Vec<NodeName> {
    hosts.iter().flat_map(|host| inventory.nodes_on(host)).collect()
}

fn clusters_of(nodes: &[NodeName]) -> BTreeSet<&ClusterName> {
    nodes.iter().map(NodeName::cluster).gather()
}

fn refuse_no_ring(cluster: &ClusterName) -> Refusal {
    Refusal::new(error_ids::RING_SILENT, format!("no server of {cluster} answers"))
        .because("the servers keep the record of the nodes in maintenance")
        .advise([format!("start cluster -n {cluster}")])
}

/// Refuses to reboot the machine on which the shell runs.
pub fn refuse_own_machine(host: &HostAddress) -> Refusal {
    Refusal::new(error_ids::BAD_VALUE, format!("{host} is this machine, and dkc cannot reboot it"))
        .advise([format!("maintenance enter {host}     (then reboot it yourself)")])
}
