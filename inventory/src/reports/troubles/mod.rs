//! Detects problems in a cluster. Each problem has a severity and, where known, a duration and the command
//! that fixes or investigates it.
//!
//! *Invariant:* `status`, `check` and `top` all use these functions, so they agree on whether a node is
//! healthy.

mod backup_node;
mod cluster;
mod continuous_backup;
mod distance;
mod feed;
mod layout;
mod leader_zone;
mod locked_keys;
mod maintenance;
mod node;
mod one_slot;
mod out_of_date;
mod quotas;
mod replicas;
mod risks;
mod screen;
mod server;
mod slave;
mod slow;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};

pub use backup_node::troubles_of_backup_node;
use dkc_base::ids::{ClusterName, HostAddress, MemberNo, SlaveId};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::control::Health;
#[doc(hidden)]
pub use layout::{layout_notices, unlinked_notices};
pub use node::RESTARTED_LATELY_S;
pub(crate) use node::renew_command;
pub use screen::screen;
use serde::Serialize;
pub(crate) use slave::link_problem;
pub(crate) use unreachable::silent_advice;

use crate::deployment::divergence;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName, Server};

/// A problem's effect on applications. The worst severity sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Some application requests fail.
    Outage,
    /// All requests are served, but the cluster tolerates fewer failures.
    Weak,
    /// Everything works, but more slowly than it should.
    Slow,
    /// Everything works, but the problem needs attention soon.
    Notice,
}

/// A problem of a cluster, a node or a link between servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HealthProblem {
    /// The problem's effect on applications.
    pub severity: Severity,
    /// The affected nodes, such as `No.3`, `slave 0` or `No.3 and No.5`. It is empty for the whole cluster.
    pub subject: String,
    /// A description of the problem, including its cause if known.
    pub what: String,
    /// How long the problem has lasted, in seconds, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_s: Option<u64>,
    /// The command to run, or a manual task if no command can fix the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

impl HealthProblem {
    fn new(severity: Severity, subject: impl Into<String>, what: impl Into<String>) -> HealthProblem {
        let (subject, what) = (subject.into(), what.into());
        HealthProblem { severity, subject, what, since_s: None, advice: None }
    }

    fn since(self, since_s: Option<u64>) -> HealthProblem {
        HealthProblem { since_s, ..self }
    }

    fn advise(self, advice: impl Into<String>) -> HealthProblem {
        HealthProblem { advice: Some(advice.into()), ..self }
    }

    /// Returns the first node that `subject` names, or `None` for a problem of the whole cluster.
    pub fn node(&self, cluster: &ClusterName) -> Option<NodeName> {
        let mut parts = self.subject.split_whitespace();
        match (parts.next()?, parts.next()) {
            ("slave", Some(id)) => Some(NodeName::Slave(cluster.clone(), id.parse().ok()?)),
            (word, _) => Some(NodeName::Server(cluster.clone(), word.strip_prefix("No.")?.parse().ok()?)),
        }
    }
}

/// Sorts problems worst first, and keeps only the worst of those that have the same advice.
fn worst_problem_per_advice(mut found: Vec<HealthProblem>) -> Vec<HealthProblem> {
    found.order_by_key(|problem| problem.severity);
    let mut seen = BTreeSet::new();
    found.retain(|problem| problem.advice.as_ref().is_none_or(|advice| seen.insert(advice.clone())));
    found
}

/// The inputs that all detection rules share.
struct DiagnosisContext<'a> {
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    cluster: &'a ClusterName,
    /// The combined view of the ring. It is `None` if no server with a bootstrapped ring answered.
    ring: Option<RingFacts<'a>>,
}

impl<'a> DiagnosisContext<'a> {
    fn new(
        inventory: &'a Inventory,
        observed: &'a ObservedState,
        cluster: &'a ClusterName,
    ) -> DiagnosisContext<'a> {
        DiagnosisContext { inventory, observed, cluster, ring: RingFacts::of(inventory, observed, cluster) }
    }

    /// Returns whether every tablet has a leader and a quorum of servers that can accept writes.
    fn has_quorum(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.tolerates().is_some() && ring.trouble().is_none())
    }

    /// Returns whether the meta group or some tablets have no leader, or no member answers at all.
    fn has_lost_majority(&self) -> bool {
        match &self.ring {
            Some(ring) => ring.trouble().is_some(),
            None => !self.any_member_answered(),
        }
    }

    /// Returns whether any server has answered. Once the cluster has a ring, a server that has not joined it
    /// does not count.
    fn any_member_answered(&self) -> bool {
        let is_founded = self.inventory.is_bootstrapped(self.cluster);
        let servers = self.inventory.servers_of(self.cluster);
        let mut views = servers.iter().filter_map(|node| self.observed.node(node));
        views.any(|view| view.status.is_some() && !(is_founded && view.awaits_ring()))
    }

    /// Returns whether the cluster has removed a server that the inventory still lists.
    fn has_left(&self, server: &Server) -> bool {
        divergence::has_left(self.observed, self.cluster, self.ring.as_ref(), server)
    }

    /// Returns a server's measurements of its disk, clock and links.
    fn health(&self, number: MemberNo) -> Option<&Health> {
        self.observed.node(&NodeName::Server(self.cluster.clone(), number))?.server_status()?.health.as_ref()
    }

    fn host_of(&self, node: &NodeName) -> HostAddress {
        self.inventory.host_of(node).expect("a node of this inventory")
    }
}

/// Returns the problems of each of these slaves, worst first. A slave whose host was not queried has none.
pub fn troubles_of_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    ids: &[SlaveId],
) -> BTreeMap<SlaveId, Vec<HealthProblem>> {
    let mut contexts = BTreeMap::new();
    let problems = |id: &SlaveId| {
        let cluster = &inventory.slaves.get(id)?.cluster;
        let context =
            contexts.entry(cluster).or_insert_with(|| DiagnosisContext::new(inventory, observed, cluster));
        Some((*id, slave::slave(context, *id)))
    };
    ids.iter().filter_map(problems).gather()
}

/// Returns all problems of a cluster, its servers and its slaves, worst first.
///
/// *Invariant:* a host that was not queried is never reported as a problem.
pub fn troubles_of(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
) -> Vec<HealthProblem> {
    let context = DiagnosisContext::new(inventory, observed, cluster);
    let mut found = match out_of_date::all_replaced(&context).or_else(|| cluster::stopped_cluster(&context)) {
        Some(rest) => vec![rest],
        None => {
            let mut found: Vec<HealthProblem> = cluster::cluster(&context);
            found.extend(replicas::replicas(&context));
            found.extend(locked_keys::locked_keys(&context));
            found.extend(out_of_date::out_of_date(&context));
            found.extend(risks::risks(&context));
            found.extend(one_slot::large_namespaces(&context));
            found
                .extend(inventory.servers_of(cluster).iter().flat_map(|node| server::server(&context, node)));
            found.extend(inventory.slaves_of(cluster).into_iter().flat_map(|id| slave::slave(&context, id)));
            found
        }
    };
    found.extend(slave::unknown_slave_problems(&context));
    found.extend(quotas::misnamed_quotas(&context));
    found.extend(leader_zone::unmatched_leader_zone(&context));
    // Skip a measured problem if the same server already has a problem of equal or higher severity.
    let is_reported = |slow: &HealthProblem| {
        found.iter().any(|known| known.subject == slow.subject && known.severity <= slow.severity)
    };
    let slow = slow::measured_problems(&context);
    let slow: Vec<HealthProblem> = slow.into_iter().filter(|slow| !is_reported(slow)).collect();
    found.extend(slow);
    found.extend(distance::high_latency(&context));
    found.extend(feed::feed_problems(&context));
    found.extend(continuous_backup::continuous_backups(&context));
    found.order_by_key(|problem| problem.severity);
    found
}

// Names that releases up to 0.2.0 made public.
#[doc(hidden)]
pub use crate::released::aliases::troubles::Trouble;
