//! Detects servers whose network latency is higher than the cluster's parameters allow for. Such a cluster
//! works, but reads occasionally wait for the leader's lease.

use dkc_base::ids::NodeId;
use dkc_base::ordering::Order;
use dkc_cluster::config::Parameters;
use dkc_cluster::control::Health;

use super::{DiagnosisContext, Kind, Problem, Severity};

/// The suggested `round_trip_ms` is a multiple of this.
const ROUND_TRIP_STEP_MS: u64 = 10;

/// Reports a problem if some server's round trip to a majority is too long for a leader to hold its lease
/// continuously.
pub(super) fn high_latency(context: &DiagnosisContext<'_>) -> Option<Problem> {
    let name = context.cluster;
    let cluster = context.inventory.clusters.get(name)?;
    let parameters = context.inventory.parameters_of(cluster).ok()?;
    let nodes: Vec<NodeId> = cluster.servers.iter().map(|server| server.node_id).collect();
    let replicas = (cluster.replicas as usize).min(nodes.len());
    let farthest_us = cluster
        .servers
        .iter()
        .filter_map(|server| majority_round_trip_us(context.health(server.number)?, &nodes, replicas))
        .max()?;
    let round_trip_ms = farthest_us.div_ceil(1_000);
    // A busy host inflates the measurement. An excess of up to 25 % is not worth the restart that a change
    // needs.
    if parameters.has_lease_over(round_trip_ms) || round_trip_ms <= parameters.round_trip_ms * 5 / 4 {
        return None;
    }
    let message = format!("its servers are {round_trip_ms} ms apart: that is more than its timeouts allow");
    let allows = |proposed_ms: &u64| {
        let parameters = Parameters { round_trip_ms: *proposed_ms, ..parameters.clone() };
        parameters.has_lease_over(round_trip_ms)
    };
    let nearest_ms = (round_trip_ms + ROUND_TRIP_STEP_MS / 2) / ROUND_TRIP_STEP_MS * ROUND_TRIP_STEP_MS;
    let proposed_ms = (nearest_ms..).step_by(ROUND_TRIP_STEP_MS as usize).find(allows)?;
    let advice = format!("modify config -c {name} round_trip_ms={proposed_ms}");
    Some(Problem::new(Kind::HighLatency, Severity::Slow, "", message).advise(advice))
}

/// Returns the round-trip time that a server needs to reach a majority of the replicas, counting itself. It
/// assumes that the replicas are on the server's nearest peers.
fn majority_round_trip_us(health: &Health, nodes: &[NodeId], replicas: usize) -> Option<u64> {
    let others = health.peers.iter().filter(|peer| nodes.contains(&peer.node));
    let mut round_trips_us: Vec<u64> = others.filter_map(|peer| peer.round_trip_us).collect();
    round_trips_us.order();
    round_trips_us.get((replicas / 2).checked_sub(1)?).copied()
}
