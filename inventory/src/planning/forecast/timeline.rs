//! Predicts the states through which a plan leads each cluster.
//!
//! Hosts do not wait for each other within a phase. The prediction therefore assumes the worst order, in
//! which all stops of a phase come before its starts.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, Namespace, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{NodeConfig, paths};
use dkc_cluster::control::StateSize;
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::versions::{DiskFormats, ProgramVersions};

use super::Inputs;
use super::effect::Effect;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::facts::situation::{Assessment, Formats, NodeState, Ring, Situation};
use crate::planning::cluster_state::{is_bootstrapped, members_up};
use crate::planning::{Action, Plan, Step};
use crate::wanted::model::{Inventory, NodeName};

/// The disk space that a slave needs for its configuration, certificates and logs.
const SLAVE_BYTES: u64 = 16 * 1024 * 1024;
/// The number of log segments that a server needs: the active one and two others.
const LOG_SEGMENTS_MIN: u64 = 3;

/// The predicted states of one cluster.
pub(super) struct Timeline {
    pub cluster: ClusterName,
    pub before: Assessment,
    /// The states in which servers that the plan has stopped are down.
    pub interruptions: Vec<Moment>,
    pub merges: Vec<Merge>,
    pub after: Moment,
    /// The cluster's role and partner before the plan.
    pub pairing: Option<(ClusterRole, ClusterName)>,
    /// The servers whose directories the plan deletes.
    pub deleted: BTreeSet<NodeName>,
    /// The nodes that the plan starts or restarts.
    pub started: BTreeSet<NodeName>,
    /// The namespaces with a `refuse` quota in which an undo replaces keys. It deletes those that have grown
    /// if it needs their space.
    pub undone: BTreeSet<Namespace>,
    pub is_bootstrapped: bool,
    /// Whether the cluster becomes the primary without the last writes of its partner.
    pub is_promoted_by_force: bool,
}

/// One predicted state.
#[derive(Debug, Clone)]
pub(super) struct Moment {
    /// The number of members that the plan has stopped and not started again.
    pub stopped: usize,
    /// The members that accept writes, but have an incomplete replica.
    pub catching_up: Vec<MemberNo>,
    pub assessment: Assessment,
}

/// One merge, with the states around it.
pub(super) struct Merge {
    /// The steps that begin it and wait for it. It is `None` if the merge follows after the plan.
    pub steps: Option<(u32, u32)>,
    /// Whether it had begun before the plan was made.
    pub was_running: bool,
    /// The members that must receive replicas, but do not run.
    pub absent: Vec<MemberNo>,
    pub before: Assessment,
    pub after: Assessment,
}

/// Returns the course of each cluster that the plan can affect.
pub(super) fn predict(
    inventory: &Inventory,
    observed: &ObservedState,
    plan: &Plan,
    inputs: &Inputs,
) -> Vec<Timeline> {
    let mut forecast =
        Forecast { inventory, observed, inputs, clusters: BTreeMap::new(), used_bytes: BTreeMap::new() };
    // A cluster that only shares a host is affected through the host's disk.
    let hosts: BTreeSet<&HostAddress> = plan.steps.iter().map(|step| &step.host).gather();
    let facts = hosts.into_iter().filter_map(|host| observed.facts(host));
    facts.flat_map(|facts| facts.nodes.keys()).for_each(|node| _ = forecast.cluster(node.cluster()));
    for phase in plan.steps.chunk_by(|one, next| one.phase == next.phase) {
        forecast.phase(phase);
    }
    plan.leaves.iter().for_each(|node| _ = forecast.cluster(node.cluster()).situation.nodes.remove(node));
    let names: Vec<ClusterName> = forecast.clusters.keys().cloned().collect();
    names.iter().for_each(|name| forecast.complete_merge(name, None));
    let Forecast { clusters, used_bytes, .. } = forecast;
    let finish = |mut cluster: PredictedCluster| {
        // Only a server that starts or leaves gives the meta group's leader a new choice.
        let is_member = |node: &NodeName| node.is_server() && *node.cluster() == cluster.timeline.cluster;
        if !cluster.timeline.started.is_empty() || plan.leaves.iter().any(is_member) {
            cluster.choose_meta_voters();
        }
        Timeline { after: cluster.moment(&used_bytes), ..cluster.timeline }
    };
    clusters.into_values().map(finish).collect()
}

/// Returns the node that a host action works on, or the first endpoint of a cluster action.
pub(super) fn node_of(step: &Step) -> Option<NodeName> {
    let dir = match &step.action {
        Action::Host(action) => action.node_dir()?,
        Action::Cluster { endpoints, .. } => &endpoints.first()?.dir,
    };
    dir.rsplit('/').next()?.parse().ok()
}

struct Forecast<'a> {
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    inputs: &'a Inputs,
    clusters: BTreeMap<ClusterName, PredictedCluster>,
    /// The space that the plan has taken on each host. Space that it frees is not counted, because servers
    /// reclaim it later.
    used_bytes: BTreeMap<HostAddress, u64>,
}

/// The state of one cluster at the step that the prediction has reached.
struct PredictedCluster {
    situation: Situation,
    timeline: Timeline,
    stopped: BTreeSet<NodeId>,
    /// The configurations that this or an earlier plan has written, and that the nodes have not read yet.
    written: BTreeMap<NodeName, NodeConfig>,
    /// The first step of a merge that has not been completed.
    merge_first_step: Option<u32>,
    /// Whether the merge that was observed is still running.
    is_merging: bool,
}

impl Forecast<'_> {
    fn cluster(&mut self, name: &ClusterName) -> &mut PredictedCluster {
        let (inventory, observed, inputs) = (self.inventory, self.observed, self.inputs);
        self.clusters
            .entry(name.clone())
            .or_insert_with(|| PredictedCluster::new(inventory, observed, inputs, name))
    }

    fn phase(&mut self, steps: &[Step]) {
        let effects: Vec<_> =
            steps.iter().map(|step| (step, node_of(step), Effect::from_action(&step.action))).collect();
        let mut interrupted = BTreeSet::new();
        for (_, node, effect) in &effects {
            if let (Some(node), Effect::Stops | Effect::Starts) = (node, effect)
                && self.cluster(node.cluster()).stop(node)
            {
                interrupted.insert(node.cluster());
            }
        }
        for name in interrupted {
            let cluster = self.clusters.get_mut(name).expect("it was just stopped");
            let moment = cluster.moment(&self.used_bytes);
            cluster.timeline.interruptions.extend(Some(moment).filter(|moment| moment.stopped > 0));
        }
        for (step, node, effect) in effects {
            match (node, effect) {
                (_, Effect::Occupies(bytes)) => self.use_space(&step.host, bytes),
                (Some(node), effect) => self.apply(step, &node, effect),
                (None, _) => {}
            }
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn apply(&mut self, step: &Step, node: &NodeName, effect: Effect<'_>) {
        let (inventory, name) = (self.inventory, node.cluster());
        match effect {
            Effect::None | Effect::Occupies(_) => {}
            Effect::Installs => {
                let bytes = if node.is_server() { self.log_bytes(name) } else { SLAVE_BYTES };
                self.use_space(&step.host, bytes);
                self.cluster(name).install(node);
            }
            Effect::Configures(text) => {
                let config = node.is_server().then(|| NodeConfig::parse(text, paths::CONFIG).ok()).flatten();
                self.cluster(name).written.extend(config.map(|config| (node.clone(), config)));
            }
            Effect::Reloads => self.cluster(name).read_config(node),
            Effect::Links(digest) => self.cluster(name).link(node, digest),
            Effect::VerifiesProgram => self.cluster(name).verify(node),
            Effect::Starts => self.cluster(name).start(node),
            Effect::Stops => _ = self.cluster(name).stop(node),
            Effect::Retires => _ = self.cluster(name).situation.nodes.remove(node),
            Effect::Deletes => self.cluster(name).delete(node),
            Effect::Bootstraps => self.cluster(name).bootstrap(inventory),
            Effect::Submits(command) => _ = self.ring(name).map(|ring| ring.submit(&command)),
            Effect::Rebalances(command) => {
                self.ring(name).map(|ring| ring.submit(&command));
                self.cluster(name).merge_first_step.get_or_insert(step.number);
            }
            Effect::CompletesSplits => _ = self.ring(name).map(Ring::complete_splits),
            Effect::CompletesMerge => self.complete_merge(name, Some(step.number)),
            Effect::Restores => {
                let restored = &self.inputs.restored_bytes;
                let Situation { ring: Some(ring), quotas, .. } = &mut self.cluster(name).situation else {
                    return;
                };
                quotas.restore(restored, ring.map());
                let bytes = restored.disk_bytes(ring.data_bytes());
                let undone = restored.undone.iter().filter_map(|item| quotas.refusing(item)).gather();
                self.cluster(name).timeline.undone = undone;
                self.store(name, bytes);
            }
            Effect::Follows(primary) => {
                let [copied, present] =
                    [primary, name].map(|item| self.ring(item).map_or(0, |item| item.data_bytes()));
                self.store(name, copied.saturating_sub(present));
                let sizes = self.cluster(primary).situation.quotas.clone();
                self.cluster(name).situation.quotas.copy_sizes(&sizes);
                self.cluster(name).situation.pairing = Some((ClusterRole::Standby, primary.clone()));
                self.cluster(primary).situation.pairing = Some((ClusterRole::Primary, name.clone()));
            }
            Effect::Promotes { is_forced } => self.promote(name, is_forced),
            Effect::Unpairs => self.cluster(name).situation.pairing = None,
        }
    }

    fn ring(&mut self, name: &ClusterName) -> Option<&mut Ring> {
        self.cluster(name).situation.ring.as_mut()
    }

    fn use_space(&mut self, host: &HostAddress, bytes: u64) {
        let used = self.used_bytes.entry(host.clone()).or_default();
        *used = used.saturating_add(bytes);
    }

    /// Returns the space that a server's Raft log needs besides the reserve. A server allocates its first
    /// segment when it starts, and the reserve must have room for the others.
    fn log_bytes(&self, name: &ClusterName) -> u64 {
        let parameters =
            self.inventory.clusters.get(name).and_then(|item| self.inventory.parameters_of(item).ok());
        let segment = parameters.unwrap_or_default().log_segment_bytes;
        segment.max(segment.saturating_mul(LOG_SEGMENTS_MIN).saturating_sub(StateSize::BASE_RESERVE_BYTES))
    }

    /// Completes a merge. `step` is the step that waits for it. Without one, only a merge that the plan has
    /// begun is completed.
    fn complete_merge(&mut self, name: &ClusterName, step: Option<u32>) {
        let Some(first) = self.cluster(name).merge_first_step.take().or(step) else { return };
        let before = self.clusters[name].situation.assess(&self.used_bytes);
        let Some(received) = self.ring(name).and_then(Ring::complete_merge) else { return };
        self.receive(name, &received);
        self.cluster(name).choose_meta_voters();
        let after = self.clusters[name].situation.assess(&self.used_bytes);
        let cluster = self.cluster(name);
        let (steps, was_running) = (step.map(|last| (first, last)), std::mem::take(&mut cluster.is_merging));
        let members = cluster.situation.ring.iter().flat_map(|ring| &ring.map().nodes);
        let receivers = members.filter(|node| received.contains_key(&node.node_id)).map(|node| node.number);
        let absent = receivers.filter(|number| after.down.contains(number)).collect();
        cluster.timeline.merges.push(Merge { steps, was_running, absent, before, after });
    }

    fn store(&mut self, name: &ClusterName, bytes: u64) {
        if let Some(received) = self.ring(name).filter(|_| bytes > 0).map(|ring| ring.store(bytes)) {
            self.receive(name, &received);
        }
    }

    /// Gives servers more data, in the formats that the cluster uses.
    fn receive(&mut self, name: &ClusterName, received: &BTreeMap<NodeId, u64>) {
        let nodes = &mut self.cluster(name).situation.nodes;
        let reported = nodes.values().filter_map(|node| match node.formats {
            Formats::Reported(formats) => Some(formats),
            Formats::Any | Formats::AtMost(_) => None,
        });
        let formats = reported.reduce(|one, other| DiskFormats {
            state: one.state.max(other.state),
            log: one.log.max(other.log),
            meta: one.meta.max(other.meta),
        });
        let mut used = Vec::new();
        for node in nodes.values_mut() {
            let Some(bytes) = node.node_id.and_then(|id| received.get(&id)) else { continue };
            node.stored_bytes += bytes;
            if node.reserve_bytes > 0 {
                node.reserve_bytes = node.reserve_bytes.max(StateSize::reserve_for(node.stored_bytes));
            }
            node.formats = formats.map_or(node.formats, Formats::Reported);
            used.push((node.host.clone(), *bytes));
        }
        used.into_iter().for_each(|(host, bytes)| self.use_space(&host, bytes));
    }

    fn promote(&mut self, name: &ClusterName, is_forced: bool) {
        let cluster = self.cluster(name);
        cluster.timeline.is_promoted_by_force = is_forced;
        let Some((role, partner)) = &mut cluster.situation.pairing else { return };
        *role = ClusterRole::Primary;
        let partner = partner.clone();
        self.cluster(&partner).situation.pairing = Some((ClusterRole::Fenced, name.clone()));
    }
}

impl PredictedCluster {
    fn new(
        inventory: &Inventory,
        observed: &ObservedState,
        inputs: &Inputs,
        name: &ClusterName,
    ) -> PredictedCluster {
        let facts = RingFacts::of(inventory, observed, name);
        let mut situation = Situation::from_observed(inventory, observed, name, facts.as_ref());
        situation.programs.extend(inputs.programs.clone());
        if situation.ring.is_none() && is_bootstrapped(inventory, observed, name) {
            // Servers may run without reporting the ring. Assume the placement of a new cluster then.
            let up = members_up(inventory, observed, name).into_iter();
            let up: BTreeSet<NodeId> =
                up.filter_map(|item| Some(inventory.server(name, item)?.node_id)).gather();
            situation.ring = (!up.is_empty()).then(|| Ring::after_bootstrap(inventory, name, up)).flatten();
        }
        let before = situation.assess(&BTreeMap::new());
        let timeline = Timeline {
            cluster: name.clone(),
            after: Moment { stopped: 0, catching_up: Vec::new(), assessment: Assessment::default() },
            before,
            interruptions: Vec::new(),
            merges: Vec::new(),
            pairing: situation.pairing.clone(),
            deleted: BTreeSet::new(),
            started: BTreeSet::new(),
            undone: BTreeSet::new(),
            is_bootstrapped: false,
            is_promoted_by_force: false,
        };
        let unread = |node: &NodeName| {
            let view = observed.node(node)?;
            let in_use = view.status.as_ref().and_then(|status| status.config_in_use.as_ref());
            let text = view.config_text.as_ref().filter(|text| node.is_server() && in_use != Some(*text))?;
            Some((node.clone(), NodeConfig::parse(text, paths::CONFIG).ok()?))
        };
        let written = situation.nodes.keys().filter_map(unread).gather();
        PredictedCluster {
            situation,
            timeline,
            stopped: BTreeSet::new(),
            written,
            merge_first_step: None,
            is_merging: facts.is_some_and(|facts| facts.view.merge.is_some()),
        }
    }

    fn moment(&self, used_bytes: &BTreeMap<HostAddress, u64>) -> Moment {
        let members = self.situation.ring.iter().flat_map(|ring| &ring.map().nodes);
        let stopped = members.filter(|node| self.stopped.contains(&node.node_id)).count();
        let catching_up = self.situation.ring.iter().flat_map(|ring| ring.catching_up()).collect();
        Moment { stopped, catching_up, assessment: self.situation.assess(used_bytes) }
    }

    fn choose_meta_voters(&mut self) {
        if let Some(ring) = &mut self.situation.ring {
            ring.choose_meta_voters();
        }
    }

    fn install(&mut self, name: &NodeName) {
        let Some(node) = self.situation.nodes.get_mut(name) else { return };
        node.is_installed = true;
        node.reserve_bytes = if name.is_server() { StateSize::reserve_for(0) } else { 0 };
    }

    fn link(&mut self, name: &NodeName, digest: &str) {
        let own = || ProgramVersions::own(env!("CARGO_PKG_VERSION"));
        self.situation.programs.entry(digest.into()).or_insert_with(own);
        let Some(node) = self.situation.nodes.get_mut(name) else { return };
        node.linked = Some(digest.into());
        // The releases that do not report their reserve have a smaller one.
        if name.is_server() && node.has_answered && node.reserve_bytes == 0 {
            node.reserve_bytes = StateSize::reserve_for(node.stored_bytes);
        }
    }

    fn verify(&mut self, name: &NodeName) {
        let node = self.situation.nodes.get_mut(name);
        if let Some(node) = node.filter(|node| matches!(node.formats, Formats::AtMost(_))) {
            node.formats = Formats::Any;
        }
    }

    fn start(&mut self, name: &NodeName) {
        self.read_config(name);
        self.timeline.started.insert(name.clone());
        let Some(node) = self.situation.nodes.get_mut(name) else { return };
        node.running.clone_from(&node.linked);
        if let Some((ring, node_id)) = self.situation.ring.as_mut().zip(node.node_id) {
            ring.start(node_id);
            self.stopped.remove(&node_id);
        }
    }

    /// Returns whether this takes a running server from the ring.
    fn stop(&mut self, name: &NodeName) -> bool {
        let Some(node) = self.situation.nodes.get_mut(name) else { return false };
        node.running = None;
        let Some((ring, node_id)) = self.situation.ring.as_mut().zip(node.node_id) else { return false };
        ring.up.remove(&node_id) && self.stopped.insert(node_id)
    }

    /// Puts the quotas of a server's new configuration in force.
    fn read_config(&mut self, name: &NodeName) {
        if let Some(quotas) = self.written.remove(name).and_then(|config| config.parameters.quotas().ok())
            && let Some(node_id) = self.situation.nodes.get(name).and_then(|node| node.node_id)
        {
            self.situation.quotas.enforce(node_id, quotas);
        }
    }

    fn delete(&mut self, name: &NodeName) {
        self.timeline.deleted.extend(Some(name.clone()).filter(NodeName::is_server));
        let was_member = self.situation.nodes.remove(name).is_some() && name.is_server();
        let is_left = |(name, node): (&NodeName, &NodeState)| name.is_server() && node.is_installed;
        if was_member && !self.situation.nodes.iter().any(is_left) {
            self.situation.ring = None;
        }
    }

    fn bootstrap(&mut self, inventory: &Inventory) {
        let running = self.situation.nodes.values().filter(|node| node.running.is_some());
        let up = running.filter_map(|node| node.node_id).gather();
        self.situation.ring = Ring::after_bootstrap(inventory, &self.timeline.cluster, up);
        self.timeline.is_bootstrapped = true;
        self.choose_meta_voters();
    }
}
