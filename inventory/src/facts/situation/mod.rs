//! Reduces a cluster to the facts on which the safety of its data depends, and assesses them.
//!
//! `status` assesses the observed [`Situation`]. The check in `planning/forecast` changes the situation
//! as each phase would, and assesses it again.
//!
//! *Invariant:* both use [`Situation::assess`], so a plan and `status` never judge one state differently.

mod assessment;
mod disk_space;
mod quotas;
mod ring;

use std::collections::{BTreeMap, BTreeSet};

pub use assessment::{Assessment, Domain};
pub use disk_space::DiskSpace;
use dkc_base::ids::{ClusterName, HostAddress, MemberNo, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::Vocabulary;
use dkc_cluster::control::StateSize;
use dkc_cluster::feed::{ClusterRole, ConsumerKind, LAG_WARNING_MS};
use dkc_cluster::versions::{DiskFormats, ProgramVersions};
pub use quotas::{Cause, Excess, Growth};
pub(crate) use quotas::{KEY_OVERHEAD_BYTES, Quotas, raised_quotas};
pub(crate) use ring::Ring;

use crate::facts::observed::{HostFacts, NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// The state of one cluster, observed or predicted.
#[derive(Debug, Clone)]
pub(crate) struct Situation {
    /// `None` if the cluster has no ring yet, or if no server reports it.
    pub ring: Option<Ring>,
    /// The inventory's nodes on the hosts that answered.
    pub nodes: BTreeMap<NodeName, NodeState>,
    /// The versions of the programs whose versions are known, by digest.
    pub programs: BTreeMap<String, ProgramVersions>,
    /// The digests of the programs that ran when the cluster was observed. Slaves outside the inventory may
    /// run them for longer than any plan.
    observed_programs: BTreeSet<String>,
    pub quotas: Quotas,
    /// The names of the continuous backups that follow the cluster.
    pub followers: BTreeSet<String>,
    /// The cluster's role and its partner, if it has a standby or is one.
    pub pairing: Option<(ClusterRole, ClusterName)>,
}

/// The state of one node's directory and daemon.
#[derive(Debug, Clone)]
pub(crate) struct NodeState {
    pub host: HostAddress,
    /// A server's Raft id.
    pub node_id: Option<NodeId>,
    pub is_installed: bool,
    /// Whether the node reported its status when it was observed.
    pub has_answered: bool,
    /// The digest of the program with which the node starts next.
    pub linked: Option<String>,
    /// The digest of the program that the node runs.
    pub running: Option<String>,
    pub formats: Formats,
    /// The host's free space when it was observed, if it is known.
    pub free_bytes: Option<u64>,
    /// The size of a server's state files.
    pub stored_bytes: u64,
    /// The free space below which a server refuses writes, or 0 if it is unknown.
    pub reserve_bytes: u64,
}

/// The format versions on a server's disk, as reported by the server or inferred from its program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Formats {
    /// Nothing limits the choice of a program.
    Any,
    /// The server has reported them.
    Reported(DiskFormats),
    /// The server does not run. These are the newest formats that its program may have written.
    AtMost(DiskFormats),
}

impl Situation {
    /// Describes a cluster as it was observed.
    pub(crate) fn from_observed(
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &ClusterName,
        facts: Option<&RingFacts<'_>>,
    ) -> Situation {
        let follows = facts.iter().flat_map(|facts| facts.consumers());
        let follows =
            follows.filter(|item| item.kind == ConsumerKind::Backup && item.silent_ms <= LAG_WARNING_MS);
        let mut situation = Situation {
            ring: facts.map(|facts| Ring::from_reports(inventory, observed, cluster, facts)),
            nodes: BTreeMap::new(),
            programs: BTreeMap::new(),
            observed_programs: BTreeSet::new(),
            quotas: facts.map(Quotas::from_reports).unwrap_or_default(),
            followers: follows.map(|consumer| consumer.name.clone()).gather(),
            pairing: facts.and_then(RingFacts::standby).map(|item| (item.role, item.partner.clone())),
        };
        let servers = inventory.members_of(cluster).iter();
        let node_ids: BTreeMap<MemberNo, NodeId> = servers.map(|item| (item.number, item.node_id)).gather();
        for node in inventory.nodes_of(cluster) {
            let Some(host) = inventory.host_of(&node) else { continue };
            let Some(facts) = observed.facts(&host) else { continue };
            let node_id = match &node {
                NodeName::Server(_, number) => node_ids.get(number).copied(),
                NodeName::Slave(..) => None,
            };
            let absent = NodeView::default();
            let view = facts.nodes.get(&node).unwrap_or(&absent);
            situation.learn_programs(facts, view);
            if let Some((node_id, status)) = node_id.zip(view.server_status()) {
                situation.quotas.observe(node_id, status);
            }
            let mut state = situation.node_state(host, node_id, facts, view);
            if let Some(node_id) = node_id.filter(|_| state.is_installed && !state.has_answered) {
                // A stopped server will need its reserve again.
                state.stored_bytes = situation.ring.as_ref().map_or(0, |ring| ring.stored_bytes(node_id));
                state.reserve_bytes = StateSize::reserve_for(state.stored_bytes);
            }
            situation.observed_programs.extend(state.running.clone());
            situation.nodes.insert(node, state);
        }
        situation.quotas.predates_trees = !situation.has_trees();
        situation
    }

    fn learn_programs(&mut self, facts: &HostFacts, view: &NodeView) {
        let running = view.running_program();
        if let Some((digest, program)) = running_digest(view).zip(running) {
            self.programs.entry(digest.clone()).or_insert_with(|| program.versions.clone());
        }
        for (digest, versions) in &facts.program_versions {
            self.programs.entry(digest.clone()).or_insert_with(|| versions.clone());
        }
        // Only the oldest programs report no versions. A missing program reports none either, so check that
        // the host has it.
        let is_first = view.reads == Some(Vocabulary::UNREPORTED) && running.is_none();
        if let Some(linked) =
            view.program.as_ref().filter(|item| is_first && facts.programs.contains_key(*item))
        {
            self.programs.entry(linked.clone()).or_insert_with(ProgramVersions::first);
        }
    }

    fn node_state(
        &self,
        host: HostAddress,
        node_id: Option<NodeId>,
        facts: &HostFacts,
        view: &NodeView,
    ) -> NodeState {
        let role_status = view.server_status();
        let reported = view.status.as_ref().and_then(|status| status.program.as_ref()?.disk);
        let linked = view.program.as_ref().and_then(|digest| self.programs.get(digest));
        let formats = match (reported, linked) {
            (Some(formats), _) => Formats::Reported(formats),
            (None, Some(ProgramVersions { state, log, meta, .. })) if view.has_run => {
                Formats::AtMost(DiskFormats { state: state.newest, log: log.newest, meta: meta.newest })
            }
            (None, _) => Formats::Any,
        };
        // A host that answered only the roll call has no root and reports no free space.
        let of_host = (!facts.root.is_empty()).then_some(facts.disk_free_bytes);
        let replicas = role_status.iter().flat_map(|role_status| &role_status.tablets);
        NodeState {
            host,
            node_id,
            is_installed: view.identity.is_some() || view.status.is_some(),
            has_answered: view.status.is_some(),
            linked: view.program.clone(),
            running: running_digest(view).cloned(),
            formats,
            free_bytes: of_host.or(role_status.map(|role_status| role_status.disk_free_bytes)),
            stored_bytes: match role_status.map_or(0, |role_status| role_status.state.disk_bytes) {
                0 => replicas.map(|replica| replica.bytes).sum(),
                measured => measured,
            },
            reserve_bytes: role_status.map_or(0, |role_status| role_status.state.reserve_bytes),
        }
    }
}

/// Returns the digest of a running node's program. A node that does not report it is taken to run the linked
/// program.
fn running_digest(view: &NodeView) -> Option<&String> {
    let reported = view.status.as_ref().and_then(|status| status.program.as_ref()?.digest.as_ref());
    reported.or(view.program.as_ref()).filter(|_| view.is_running())
}
