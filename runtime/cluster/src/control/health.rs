//! What a server measures of its own disk and clock and of its connections to the others: slow is a fault,
//! too.

use dkc_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Of the last half minute, unless it says otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// How long the log's disk takes until what was written is durable: the fastest of a second, the median
    /// over the seconds. `None` if nothing was measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_sync_us: Option<u64>,
    /// The longest of them, or one that has not ended yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_sync_max_us: Option<u64>,
    /// For how long the log has been waiting for its disk, if it does now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_waits_ms: Option<u64>,
    /// How far this host's clock is ahead of the one that the servers agree on; negative for one that is
    /// behind.
    #[serde(default)]
    pub clock_ahead_ms: i64,
    /// Each other server, as this one reaches it.
    #[serde(default)]
    pub peers: Vec<PeerHealth>,
}

/// The way from this server to another one and back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHealth {
    /// The other one.
    pub node: NodeId,
    /// The fastest answer of a second, the median over the seconds; `None` if nothing was answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// Of the packets that this server has sent there, how many got lost and were sent again, in per mille. 0
    /// while there are too few to tell.
    #[serde(default)]
    pub sent_again_permille: u32,
    /// For how long it has said nothing, once that is longer than a living server is silent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unanswered_ms: Option<u64>,
    /// Its host takes connections, and the server there says nothing on them: the process hangs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs: bool,
    /// Packets from there arrive while none of this server's get there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deaf: bool,
}
