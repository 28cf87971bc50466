//! Samples a cluster's usage for `autoscale`. Rates are computed from the counters of two consecutive
//! observations.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, MemberNo};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{NodeStatus, ServerStatus};

use super::Rules;
use super::rules::LOW_PERCENT_OF_HIGH;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};

/// A sample of a cluster's usage at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageSample {
    /// The time of the sample, in milliseconds on any monotonic clock.
    pub at_ms: u64,
    /// One entry for each registered server that is in the ring.
    pub servers: Vec<ServerUsage>,
    /// The reason, if any, why the membership must not change now.
    pub busy: Option<String>,
}

/// A sample of one server's usage. A measurement is `None` if the server did not report it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerUsage {
    /// The server's member number.
    pub number: MemberNo,
    /// Whether the server answers the shell, or other servers consider it up.
    pub is_up: bool,
    /// Milliseconds since any server last heard from it. It is `None` if the server is up, or if no server
    /// reports a time.
    pub silent_ms: Option<u64>,
    /// The memory in use, as a percentage of the server's memory budget.
    pub memory_percent: Option<u64>,
    /// The size of the server's data, as a percentage of that size plus the free disk space.
    pub disk_percent: Option<u64>,
    /// Reads and writes per second since the previous observation.
    pub operations_per_s: Option<u64>,
}

impl UsageSample {
    /// Describes the first measurement that exceeds its threshold, checking memory, disk and load in that
    /// order.
    pub fn high(&self, rules: &Rules) -> Option<String> {
        let memory = self.fullest_server(|server| server.memory_percent);
        if let Some((number, percent)) = memory.filter(|(_, percent)| *percent > rules.memory_percent.into())
        {
            return Some(format!("No.{number} uses {percent} % of its memory"));
        }
        let disk = self.fullest_server(|server| server.disk_percent);
        if let Some((number, percent)) = disk.filter(|(_, percent)| *percent > rules.disk_percent.into()) {
            return Some(format!("No.{number} uses {percent} % of its disk"));
        }
        let (load, bound) = (self.average_operations()?, rules.operations_per_s?);
        (load > bound).then(|| format!("{load} operations/s per server"))
    }

    /// Returns whether the cluster could lose one server and still stay well below its thresholds.
    pub fn is_low(&self, rules: &Rules) -> bool {
        let count = self.servers.len() as u64;
        if count < 2 {
            return false;
        }
        let after = |now: u64| now * count / (count - 1);
        let fits = |now: Option<u64>, bound: u64| {
            now.is_some_and(|now| after(now) * 100 < bound * LOW_PERCENT_OF_HIGH)
        };
        // A server fills its memory budget however little data it holds, so memory use cannot show that the
        // cluster is too large. It only has to be within its threshold.
        let memory = self.fullest_server(|server| server.memory_percent).map(|(_, percent)| percent);
        let disk = self.fullest_server(|server| server.disk_percent).map(|(_, percent)| percent);
        let load = match rules.operations_per_s {
            None => true,
            Some(bound) => fits(self.average_operations(), bound),
        };
        memory.is_some_and(|percent| percent <= rules.memory_percent.into())
            && fits(disk, rules.disk_percent.into())
            && load
    }

    fn fullest_server(&self, metric: impl Fn(&ServerUsage) -> Option<u64>) -> Option<(MemberNo, u64)> {
        let known = self.servers.iter().filter_map(|server| Some((server.number, metric(server)?)));
        known.max_by_key(|(_, percent)| *percent)
    }

    fn average_operations(&self) -> Option<u64> {
        let known: Vec<u64> = self.servers.iter().filter_map(|server| server.operations_per_s).collect();
        (!known.is_empty()).then(|| known.iter().sum::<u64>() / known.len() as u64)
    }
}

/// Builds a sample from the current observation and the previous one, each with its time in milliseconds.
/// Returns `None` if no server reports a bootstrapped ring.
pub fn look(
    inventory: &Inventory,
    name: &ClusterName,
    before: Option<(&ObservedState, u64)>,
    now: (&ObservedState, u64),
) -> Option<UsageSample> {
    let cluster = inventory.clusters.get(name)?;
    let (observed, at_ms) = now;
    let facts = RingFacts::of(inventory, observed, name)?;
    let counted = before.map(|(observed, at_ms)| (operations_by_server(inventory, observed, name), at_ms));
    let server = |server: &crate::wanted::model::Server| {
        let node = NodeName::Server(name.clone(), server.number);
        let status = observed.node(&node).and_then(|view| view.status.as_deref());
        let own = status.and_then(NodeStatus::server);
        let rate = counted.as_ref().and_then(|(counted, before_ms)| {
            let passed_ms = at_ms.checked_sub(*before_ms).filter(|passed| *passed > 0)?;
            let done = operation_count(own?).checked_sub(*counted.get(&server.number)?)?;
            Some(done.saturating_mul(1000) / passed_ms)
        });
        ServerUsage {
            number: server.number,
            is_up: facts.is_up(server.node_id),
            silent_ms: facts.silent_ms(server.node_id),
            memory_percent: status.and_then(memory_percent),
            disk_percent: own.map(disk_percent),
            operations_per_s: rate,
        }
    };
    // Skip servers that never entered the ring because their `grow` was rolled back. They must not count as
    // dead.
    let members = cluster.servers.iter().filter(|server| facts.node(server.number).is_some());
    Some(UsageSample { at_ms, servers: members.map(server).collect(), busy: busy_reason(&facts) })
}

fn busy_reason(facts: &RingFacts<'_>) -> Option<String> {
    let view = facts.view;
    if let Some(operation) = &view.operation {
        let (holder, text) = (&operation.holder, &operation.what);
        return Some(format!("{holder} is changing members: {text}; if that was interrupted: resume"));
    }
    if view.merge.is_some() || !view.splits.pending.is_empty() {
        return Some("data is moving".into());
    }
    if let Some(node) = view.ring.nodes.iter().find(|node| view.maintenance.contains(&node.uuid)) {
        return Some(format!("No.{} is in maintenance", node.number));
    }
    if view.is_merge_suspended {
        return Some("merges are suspended".into());
    }
    facts.lacks_leader().then(|| "tablets have no leader".into())
}

fn operation_count(server: &ServerStatus) -> u64 {
    server.served.reads.saturating_add(server.served.writes)
}

fn operations_by_server(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> BTreeMap<MemberNo, u64> {
    let nodes = inventory.servers_of(name).into_iter();
    let counted = nodes.filter_map(|node| {
        let NodeName::Server(_, number) = &node else { return None };
        Some((*number, operation_count(observed.node(&node)?.server_status()?)))
    });
    counted.gather()
}

fn memory_percent(status: &NodeStatus) -> Option<u64> {
    status.memory_bytes.saturating_mul(100).checked_div(status.memory_max_bytes)
}

/// Returns the server's data size as a percentage of data size plus free space. Other files on the disk are
/// not counted as its data.
fn disk_percent(server: &ServerStatus) -> u64 {
    let used = server.tablets.iter().map(|tablet| tablet.bytes).sum::<u64>();
    used.saturating_mul(100).checked_div(used.saturating_add(server.disk_free_bytes)).unwrap_or(0)
}
