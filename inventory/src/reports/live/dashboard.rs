//! Computes the numbers on `top`'s screen from the current sample and the previous one.

use dkc_base::ids::{MemberNo, SlaveId, TabletId};
use dkc_base::ordering::Order;
use dkc_cluster::control::{Latency, NodeStatus, TabletStatus};

use super::sample::{ClusterSample, slave_status};
use crate::facts::ring_facts::MergeProgress;
use crate::reports::status::{ServerReport, SlaveReport, State};

/// The data for one refresh of `top`'s screen.
#[derive(Debug, Clone)]
pub struct Dashboard {
    /// The cluster's name.
    pub name: String,
    /// The cluster's overall state.
    pub state: State,
    /// The reason for the state, the current activity and the number of failures tolerated.
    pub words: String,
    /// The worst problem, if there is one.
    pub trouble: Option<String>,
    /// Version of the ring map.
    pub ring_version: Option<u64>,
    /// The combined rates of all servers. It is `None` until there are two samples.
    pub rates: Option<Rates>,
    /// The servers, in inventory order. In a large cluster, servers that are not running come first.
    pub servers: Vec<ServerLine>,
    /// The tablets, in slot order.
    pub tablets: Vec<TabletLine>,
    /// The slaves, ordered by id.
    pub slaves: Vec<SlaveLine>,
    /// The progress of the running merge, if any.
    pub merge: Option<MergeProgress>,
    /// The pending splits, such as `tablet 3 into 3 and 12`.
    pub splits: Vec<String>,
}

/// The request rates and write latency between two samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rates {
    /// Read requests per second.
    pub reads_per_s: u64,
    /// Write requests per second.
    pub writes_per_s: u64,
    /// The latency distribution of the writes between the two samples.
    pub write_latency: Latency,
}

/// A row of the server table.
#[derive(Debug, Clone)]
pub struct ServerLine {
    /// The server's member number.
    pub number: MemberNo,
    /// The server's address, as `HOST:PORT`.
    pub address: String,
    /// The state of the server's process.
    pub state: State,
    /// The server's state in the ring, in CHMPX's notation, such as `[SERVICE IN] [UP] …`.
    pub ring: String,
    /// The server's rates. It is `None` unless the same process answered in both samples.
    pub rates: Option<Rates>,
    /// The number of tablets that the server leads.
    pub leads: Option<usize>,
    /// The number of replicas that the server holds.
    pub replicas: Option<usize>,
    /// The reason for the state, followed by any notice.
    pub what: String,
    /// The full status that the daemon reported.
    pub said: Option<Box<NodeStatus>>,
}

/// A row of the tablet table.
#[derive(Debug, Clone)]
pub struct TabletLine {
    /// The tablet's id.
    pub tablet: TabletId,
    /// The tablet's first slot and its number of slots.
    pub slots: (u32, u32),
    /// The server that leads the tablet.
    pub leader: Option<MemberNo>,
    /// The servers that hold a voting replica.
    pub voters: Vec<MemberNo>,
    /// The servers whose replica is still catching up.
    pub learners: Vec<MemberNo>,
    /// The number of live records.
    pub records: u64,
    /// The size of the live records, in bytes.
    pub bytes: u64,
    /// Requests per second. It is `None` until there are two samples.
    pub operations_per_s: Option<u64>,
    /// The number of log entries that the slowest replica has not applied.
    pub lag: u64,
}

/// A row of the slave table.
#[derive(Debug, Clone)]
pub struct SlaveLine {
    /// The slave's id.
    pub id: SlaveId,
    /// The slave's host.
    pub address: String,
    /// The slave's state.
    pub state: State,
    /// Application requests answered per second. It is `None` unless the same process answered in both
    /// samples.
    pub operations_per_s: Option<u64>,
    /// The latency distribution, measured per batch of pipelined requests.
    pub latency: Option<Latency>,
    /// The number of open application connections.
    pub connections: u32,
    /// The number of connected servers, and the total number of the slave's server links.
    pub servers: (usize, usize),
    /// The reason for the state, followed by any notice.
    pub what: String,
    /// The full status that the daemon reported.
    pub said: Option<Box<NodeStatus>>,
}

/// The time between two samples, in milliseconds.
#[derive(Clone, Copy)]
struct SampleInterval(u64);
impl SampleInterval {
    fn per_s(self, before: u64, after: u64) -> u64 {
        after.saturating_sub(before).saturating_mul(1000) / self.0.max(1)
    }
}

impl Dashboard {
    pub(super) fn from_samples(before: Option<&ClusterSample>, now: &ClusterSample) -> Dashboard {
        let elapsed = before.map(|before| SampleInterval(now.at_ms.saturating_sub(before.at_ms)));
        let server_before = |number| before?.cluster.server.iter().find(|server| server.number == number);
        let slave_before = |id| before?.slaves.iter().find(|slave| slave.id == id);
        let mut servers: Vec<ServerLine> = now
            .cluster
            .server
            .iter()
            .map(|server| ServerLine::from_reports(elapsed, server_before(server.number), server))
            .collect();
        if servers.len() > crate::LISTED_MAX {
            servers.order_by_key(|server| server.state == State::Running);
        }
        let slaves =
            now.slaves.iter().map(|slave| SlaveLine::from_reports(elapsed, slave_before(slave.id), slave));
        let ring = now.cluster.ring.as_ref();
        Dashboard {
            name: now.cluster.name.clone(),
            state: now.cluster.status,
            words: now.cluster.words(),
            trouble: now.worst_problem(),
            ring_version: now.cluster.ring_version,
            rates: total_rates(&servers),
            slaves: slaves.collect(),
            tablets: tablet_lines(elapsed, before, now),
            merge: ring.and_then(|ring| ring.merge.clone()),
            splits: ring.map(|ring| ring.splits.clone()).unwrap_or_default(),
            servers,
        }
    }
}

fn total_rates(servers: &[ServerLine]) -> Option<Rates> {
    servers.iter().filter_map(|server| server.rates.as_ref()).cloned().reduce(|sum, one| Rates {
        reads_per_s: sum.reads_per_s + one.reads_per_s,
        writes_per_s: sum.writes_per_s + one.writes_per_s,
        write_latency: sum.write_latency.and(&one.write_latency),
    })
}

/// Returns whether both statuses come from the same process, so that their counters can be subtracted.
fn is_same_process(before: Option<&NodeStatus>, now: Option<&NodeStatus>) -> bool {
    let process = |status: &NodeStatus| (status.pid, status.node_uuid);
    matches!((before, now), (Some(before), Some(now)) if process(before) == process(now) && before.uptime_s <= now.uptime_s)
}

impl ServerLine {
    fn from_reports(
        elapsed: Option<SampleInterval>,
        before: Option<&ServerReport>,
        now: &ServerReport,
    ) -> ServerLine {
        let rates = || {
            let (before, elapsed) = (before?, elapsed?);
            let is_same = is_same_process(before.long.as_deref(), now.long.as_deref());
            let (previous, status) = (before.said()?, now.said()?);
            is_same.then(|| Rates {
                reads_per_s: elapsed.per_s(previous.served.reads, status.served.reads),
                writes_per_s: elapsed.per_s(previous.served.writes, status.served.writes),
                write_latency: status.served.write_latency.since(&previous.served.write_latency),
            })
        };
        ServerLine {
            number: now.number,
            address: now.address_and_port(),
            state: now.status,
            ring: now.state.clone().unwrap_or_default(),
            rates: rates(),
            leads: now.leads,
            replicas: now.replicas,
            what: now.why.iter().chain(&now.notice).cloned().collect::<Vec<_>>().join("; "),
            said: now.long.clone(),
        }
    }
}

impl SlaveLine {
    fn from_reports(
        elapsed: Option<SampleInterval>,
        before: Option<&SlaveReport>,
        now: &SlaveReport,
    ) -> SlaveLine {
        let status = slave_status(now);
        let previous = before.and_then(slave_status).filter(|_| {
            is_same_process(before.and_then(|before| before.long.as_deref()), now.long.as_deref())
        });
        let both = previous.zip(status);
        let links = status.map(|status| status.servers.as_slice()).unwrap_or_default();
        SlaveLine {
            id: now.id,
            address: now.address.clone().unwrap_or_default(),
            state: now.status,
            operations_per_s: both
                .zip(elapsed)
                .map(|((previous, status), elapsed)| elapsed.per_s(previous.operations, status.operations)),
            latency: both.map(|(previous, status)| status.latency.since(&previous.latency)),
            connections: status.map_or(0, |status| status.client_connections),
            servers: (links.iter().filter(|link| link.is_connected).count(), links.len()),
            what: now.why.iter().chain(&now.notice).cloned().collect::<Vec<_>>().join("; "),
            said: now.long.clone(),
        }
    }
}

fn tablet_lines(
    elapsed: Option<SampleInterval>,
    before: Option<&ClusterSample>,
    now: &ClusterSample,
) -> Vec<TabletLine> {
    let leaders = now.leaders();
    let ring = now.ring.iter();
    let placements = ring.flat_map(|ring| &ring.tablets);
    let numbers =
        |nodes: &[dkc_base::ids::NodeId]| nodes.iter().filter_map(|node| now.number_of(*node)).collect();
    placements
        .map(|place| {
            let held: Vec<&TabletStatus> = tablet_replicas(now, place.tablet).map(|(_, held)| held).collect();
            let ends = held.iter().map(|tablet| tablet.last_index).max().unwrap_or(0);
            let applied = held.iter().map(|tablet| tablet.applied_index).min().unwrap_or(ends);
            let first = u32::from(place.first_slot.0);
            TabletLine {
                tablet: place.tablet,
                slots: (first, u32::from(place.last_slot.0) + 1 - first),
                leader: leaders.get(&place.tablet.0).copied(),
                voters: numbers(&place.voters),
                learners: numbers(&place.learners),
                records: held.iter().map(|tablet| tablet.records).max().unwrap_or(0),
                bytes: held.iter().map(|tablet| tablet.bytes).max().unwrap_or(0),
                operations_per_s: before
                    .zip(elapsed)
                    .map(|(before, elapsed)| operations_per_s(elapsed, before, now, place.tablet)),
                lag: ends.saturating_sub(applied),
            }
        })
        .collect()
}

fn tablet_replicas(
    sample: &ClusterSample,
    tablet: TabletId,
) -> impl Iterator<Item = (&ServerReport, &TabletStatus)> {
    sample.cluster.server.iter().filter_map(move |server| {
        let mut held = server.said()?.tablets.iter();
        Some((server, held.find(|held| held.tablet == tablet)?))
    })
}

/// Returns a tablet's request rate, summed over all replicas. The leader serves most requests, but leadership
/// may have moved between the samples.
fn operations_per_s(
    elapsed: SampleInterval,
    before: &ClusterSample,
    now: &ClusterSample,
    tablet: TabletId,
) -> u64 {
    tablet_replicas(now, tablet)
        .filter_map(|(server, held)| {
            let (earlier, previous) =
                tablet_replicas(before, tablet).find(|(other, _)| other.number == server.number)?;
            let is_same = is_same_process(earlier.long.as_deref(), server.long.as_deref());
            is_same.then(|| elapsed.per_s(previous.operations, held.operations))
        })
        .sum()
}
