//! Detects the problems of a cluster. Each [`Problem`] has a kind, a stable id, a severity and, where known,
//! a duration and the command that fixes or investigates it.
//!
//! *Invariant:* [`problems_of`] is the only source of problems. `status`, `top`, `check`, the web page and
//! the backup node all use it, so they agree.

mod backup_node;
mod cluster;
mod continuous_backup;
mod distance;
mod feed;
mod figures;
mod kind;
mod layout;
mod leader_zone;
mod locked_keys;
mod maintenance;
mod node;
mod old_cluster;
mod one_slot;
mod out_of_date;
mod own_certificates;
mod problem;
mod quotas;
mod refusals;
mod replicas;
mod risks;
mod screen;
mod server;
mod slave;
mod slow;
mod tokens;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};

pub use backup_node::problems_of_backup_node;
use dkc_base::ids::{ClusterName, HostAddress, MemberNo, SlaveId};
use dkc_base::ordering::Order;
use dkc_cluster::backup_node::Report;
use dkc_cluster::control::{Figures, Health};
use dkc_cluster::layout::LayoutRecord;
pub use kind::Kind;
pub use node::RESTARTED_LATELY_S;
pub(crate) use node::renew_command;
pub use problem::{Problem, Severity};
pub use screen::screen;
pub(crate) use slave::link_problem;
pub(crate) use unreachable::silent_advice;

use crate::deployment::divergence;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName, Server};

/// The data that running nodes report besides their status. A node that was not asked has no entry.
#[derive(Debug, Clone, Default)]
pub struct Details {
    /// The time of the answers, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The figures of servers and slaves.
    pub figures: BTreeMap<NodeName, Figures>,
    /// Each cluster's record of its namespaces' layouts.
    pub layouts: BTreeMap<ClusterName, LayoutRecord>,
    /// The report of each backup node, or `None` if a running node has not sent one.
    pub backup_reports: BTreeMap<SlaveId, Option<Report>>,
}

/// Sorts problems worst first, and keeps only the worst of those that have the same advice.
fn worst_problem_per_advice(mut found: Vec<Problem>) -> Vec<Problem> {
    found.order_by_key(|problem| problem.severity);
    let mut seen = BTreeSet::new();
    found.retain(|problem| problem.advice.as_ref().is_none_or(|advice| seen.insert(advice.clone())));
    found
}

/// The inputs that all detection rules share.
struct DiagnosisContext<'a> {
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    details: &'a Details,
    cluster: &'a ClusterName,
    /// The combined view of the ring. It is `None` if no server with a bootstrapped ring answered.
    ring: Option<RingFacts<'a>>,
}

impl<'a> DiagnosisContext<'a> {
    fn new(
        inventory: &'a Inventory,
        observed: &'a ObservedState,
        details: &'a Details,
        cluster: &'a ClusterName,
    ) -> DiagnosisContext<'a> {
        DiagnosisContext {
            inventory,
            observed,
            details,
            cluster,
            ring: RingFacts::of(inventory, observed, cluster),
        }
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

/// Returns all problems of a cluster, its servers and its slaves, worst first. Their ids are distinct.
///
/// *Invariant:* a host that was not queried is never reported as a problem.
pub fn problems_of(
    inventory: &Inventory,
    observed: &ObservedState,
    details: &Details,
    cluster: &ClusterName,
) -> Vec<Problem> {
    let context = DiagnosisContext::new(inventory, observed, details, cluster);
    let mut found = match out_of_date::all_replaced(&context).or_else(|| cluster::stopped_cluster(&context)) {
        Some(rest) => vec![rest],
        None => {
            let mut found: Vec<Problem> = cluster::cluster(&context);
            found.extend(replicas::replicas(&context));
            found.extend(locked_keys::locked_keys(&context));
            found.extend(out_of_date::out_of_date(&context));
            found.extend(risks::risks(&context));
            found.extend(one_slot::large_namespaces(&context));
            found
                .extend(inventory.servers_of(cluster).iter().flat_map(|node| server::server(&context, node)));
            found
        }
    };
    for id in inventory.slaves_of(cluster) {
        found.extend(slave::slave(&context, id));
        found.extend(refusals::refusals(&context, id));
        found.extend(own_certificates::own_certificates(&context, id));
        found.extend(backup_node::backup_node(&context, id));
    }
    found.extend(old_cluster::returned_servers(&context));
    found.extend(slave::unknown_slave_problems(&context));
    found.extend(tokens::expiring_tokens(&context));
    found.extend(quotas::misnamed_quotas(&context));
    found.extend(leader_zone::unmatched_leader_zone(&context));
    // Skip a measured problem if the same server already has a problem of equal or higher severity.
    let is_reported = |slow: &Problem| {
        found.iter().any(|known| known.subject == slow.subject && known.severity <= slow.severity)
    };
    let slow = slow::measured_problems(&context);
    let slow: Vec<Problem> = slow.into_iter().filter(|slow| !is_reported(slow)).collect();
    found.extend(slow);
    found.extend(distance::high_latency(&context));
    found.extend(feed::feed_problems(&context));
    found.extend(continuous_backup::continuous_backups(&context));
    found.extend(figures::of_servers(&context));
    found.extend(layout::layouts(&context));
    found.order_by_key(|problem| problem.severity);
    let mut ids = BTreeSet::new();
    found.retain(|problem| ids.insert(problem.id.clone()));
    found
}
