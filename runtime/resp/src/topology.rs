//! Reads the answers in which a Sentinel or a node of a Redis Cluster names its primaries, and computes the
//! slots of Redis Cluster. These are unrelated to the slots of dkc.

use std::cmp::Reverse;
use std::net::Ipv6Addr;

use dkc_base::ids::{BadWord, HostAddress, NodeAddress};
use dkc_cluster::ring::routing_part;

use crate::reply::ServerReply;

/// The number of slots in a Redis Cluster.
pub const CLUSTER_SLOTS: u16 = 16_384;
/// The most Sentinels or cluster nodes that are asked at once. This covers all Sentinels of a usual
/// deployment.
pub const QUERIED_MAX: usize = 5;

/// Parses `HOST` or `HOST:PORT` of a server that is not a node of dkc, so that the default port of nodes does
/// not apply. An IPv6 address has a port only if it is in brackets.
pub fn host_and_port(text: &str) -> Result<(HostAddress, Option<u16>), BadWord> {
    let has_port = text.parse::<Ipv6Addr>().is_err()
        && text.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    if has_port {
        text.parse().map(|NodeAddress { host, port }| (host, Some(port)))
    } else {
        Ok((text.parse()?, None))
    }
}

/// Returns the Redis Cluster slot of a key, which is based on the CRC-16/XMODEM of the key or its hash tag.
pub fn cluster_slot(key: &[u8]) -> u16 {
    let step = |crc: u16, _| if crc >> 15 == 1 { crc << 1 ^ 0x1021 } else { crc << 1 };
    routing_part(key).iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte) << 8, step))
        % CLUSTER_SLOTS
}

/// One Sentinel's or cluster node's view of the upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// Redis's configuration epoch, which rises with each failover. It is 0 if the Sentinel or cluster node
    /// does not allow the query.
    pub epoch: u64,
    /// Each primary with the last Redis Cluster slot of its range, or `u16::MAX` under Sentinel. Never empty.
    pub primaries: Vec<(u16, NodeAddress)>,
    /// The Sentinels are replacing the primary, so its data cannot be trusted.
    pub is_failing_over: bool,
    /// Other Sentinels, or the nodes of the cluster.
    pub peers: Vec<NodeAddress>,
}

impl Topology {
    /// Returns the commands that ask a Sentinel for the primary of this name, or a cluster node for all
    /// primaries. The addresses are asked last, so that they are at least as new as the configuration epoch.
    pub fn queries(primary: Option<&str>) -> Vec<Vec<&[u8]>> {
        match primary {
            Some(name) => ["master", "sentinels", "get-master-addr-by-name"]
                .map(|query| vec![b"SENTINEL", query.as_bytes(), name.as_bytes()])
                .into(),
            None => vec![vec![b"CLUSTER", b"INFO"], vec![b"CLUSTER", b"SLOTS"]],
        }
    }

    /// Parses the replies of the host `queried` to [`Topology::queries`]. Returns `None` if they name no
    /// primary.
    pub fn of_replies(replies: &[ServerReply], queried: &HostAddress) -> Option<Topology> {
        sentinel_topology(replies, queried).or_else(|| cluster_topology(replies, queried))
    }

    /// Chooses the view with the highest epoch, because a server that has missed a failover still names the
    /// old primary. Among those it prefers a view that reports a failover in progress, of which the other
    /// servers may not have heard yet, and then the first.
    pub fn newest(views: impl IntoIterator<Item = Topology>) -> Option<Topology> {
        views.into_iter().min_by_key(|view| (Reverse(view.epoch), !view.is_failing_over))
    }
}

/// Parses a host and a port. An empty host stands for the node that was asked.
fn address(host: &ServerReply, port: &ServerReply, queried: &HostAddress) -> Option<NodeAddress> {
    let host = match host.text() {
        Some(host) if !host.is_empty() => host.parse().ok()?,
        _ => queried.clone(),
    };
    let port = match port {
        ServerReply::Integer(port) => (*port).try_into().ok()?,
        other => other.text()?.parse().ok()?,
    };
    Some(NodeAddress { host, port })
}

/// Reads a list that starts with a host and a port.
fn listed_address(node: &ServerReply, queried: &HostAddress) -> Option<NodeAddress> {
    address(node.items().first()?, node.items().get(1)?, queried)
}

/// Parses a Sentinel's replies. Only the primary's address is required, because an ACL may forbid the other
/// two queries.
fn sentinel_topology(all: &[ServerReply], queried: &HostAddress) -> Option<Topology> {
    let [state, sentinels, primary] = all else { return None };
    let named_address = |server: &ServerReply| address(server.field("ip")?, server.field("port")?, queried);
    let primary = listed_address(primary, queried)?;
    let flags = state.field("flags").and_then(ServerReply::text).unwrap_or_default();
    let is_failing = flags.split(',').any(|flag| matches!(flag, "o_down" | "failover_in_progress"));
    Some(Topology {
        epoch: state.field("config-epoch").and_then(|epoch| epoch.text()?.parse().ok()).unwrap_or(0),
        // During a failover, the flags and `state` describe the old primary until all replicas follow the
        // promoted one. So the flags count only if the Sentinel still names that old primary.
        is_failing_over: is_failing && named_address(state).as_ref() == Some(&primary),
        primaries: vec![(u16::MAX, primary)],
        peers: sentinels.items().iter().filter_map(named_address).collect(),
    })
}

/// Parses the replies to `CLUSTER INFO` and `CLUSTER SLOTS`. Each range lists its first slot, its last slot,
/// its primary and its replicas.
fn cluster_topology(all: &[ServerReply], queried: &HostAddress) -> Option<Topology> {
    let [info, ranges] = all else { return None };
    let mut lines = info.text().unwrap_or_default().lines();
    let epoch = lines.find_map(|line| line.strip_prefix("cluster_current_epoch:")?.parse().ok());
    let (mut primaries, mut peers) = (Vec::new(), Vec::new());
    for range in ranges.items() {
        let [_, ServerReply::Integer(last), nodes @ ..] = range.items() else { return None };
        primaries.push(((*last).try_into().ok()?, listed_address(nodes.first()?, queried)?));
        peers.extend(nodes.iter().filter_map(|node| listed_address(node, queried)));
    }
    let epoch = epoch.unwrap_or(0);
    (!primaries.is_empty()).then_some(Topology { epoch, primaries, is_failing_over: false, peers })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_epoch_wins_and_then_a_failover_in_progress() {
        let view = |epoch, is_failing_over| Topology {
            epoch,
            primaries: Vec::new(),
            is_failing_over,
            peers: Vec::new(),
        };
        assert_eq!(Topology::newest([view(1, true), view(2, false)]), Some(view(2, false)));
        assert_eq!(Topology::newest([view(2, false), view(2, true)]), Some(view(2, true)));
    }
}
