//! Defines a server's measurements of its disk, its clock and its links to other servers. They reveal
//! components that are slow but have not failed.

use dkc_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// A server's health measurements. Unless stated otherwise, they cover the last 30 seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The typical time to make a log write durable: the median of each second's fastest sync. `None` if
    /// there was no measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_sync_us: Option<u64>,
    /// The longest sync of the Raft log, including a sync that is still in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_sync_max_us: Option<u64>,
    /// How long the log has been waiting for the disk, if it is waiting now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_waits_ms: Option<u64>,
    /// How far this host's clock is ahead of the servers' agreed time. It is negative if the clock is behind.
    #[serde(default)]
    pub clock_ahead_ms: i64,
    /// The measurements of the links to the servers in this server's peer set.
    #[serde(default)]
    pub peers: Vec<PeerHealth>,
}

/// The measurements of the link from this server to another server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHealth {
    /// The other server.
    pub node: NodeId,
    /// The typical round-trip time: the median of each second's fastest reply. `None` if there was no reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// The share of packets to the peer that were retransmitted, in per mille. It is 0 while there are too
    /// few packets to judge.
    #[serde(default)]
    pub sent_again_permille: u32,
    /// How long the peer has been silent. It is set only once the silence is longer than normal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unanswered_ms: Option<u64>,
    /// Whether the peer's process hangs: its host accepts connections, but the server does not respond.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs: bool,
    /// Whether the link works in one direction only: the peer's packets arrive here, but it receives none
    /// from this server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deaf: bool,
}
