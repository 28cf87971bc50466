//! What a replica knows about the health of its tablet's other replicas, and the messages that tell it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId};
use dkc_cluster::control::Comparison;
use dkc_cluster::ring::SlotId;
use dkc_storage::TabletSnapshot;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Begins the body of a `PeerControl`. A release that does not know it gives an answer that does not parse.
const PREFIX: &[u8] = b"\x01replica";

#[derive(Default)]
pub struct RepairState {
    /// When each other replica last said that it has stopped.
    pub stopped_peers: Mutex<BTreeMap<NodeId, Instant>>,
    /// This replica has stopped, and so have all other voters that answer.
    pub is_tablet_stopped: AtomicBool,
    /// The latest comparison that this replica has heard of.
    pub comparison: Mutex<Option<Comparison>>,
    /// Held while this replica is rebuilt.
    pub rebuilding: tokio::sync::Mutex<()>,
    /// The states that other servers are copying from this replica.
    pub copies: Mutex<BTreeMap<NodeId, OutgoingCopy>>,
}

#[derive(Clone)]
pub struct OutgoingCopy {
    pub index: u64,
    pub snapshot: TabletSnapshot,
    pub slots: Option<RangeInclusive<SlotId>>,
    pub asked: Instant,
}

/// A replica's description of itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaView {
    pub is_stopped: bool,
    /// The first entry that it has not applied.
    pub next_index: u64,
    pub comparison: Option<Comparison>,
}

/// A message from one replica of a tablet to another.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaMessage {
    pub group: u16,
    pub from: NodeId,
    pub question: Question,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Question {
    /// Carries the sender's view, and is answered with the receiver's.
    View(ReplicaView),
    /// Answered with a `checksum::Progress`.
    Checksum { index: u64, is_background: bool },
    /// Answered with the position of a state that has applied at least the entries before `next_index`.
    BeginCopy { next_index: u64 },
    /// Answered with the rows that follow `after` in the state at `index`.
    CopyRows { index: u64, after: Option<Vec<u8>> },
}

impl ReplicaMessage {
    pub fn group(&self) -> GroupId {
        GroupId(self.group)
    }

    pub fn encode(&self) -> Bytes {
        [PREFIX, &json(self)].concat().into()
    }

    /// Returns `None` for other messages between servers.
    pub fn decode(body: &[u8]) -> Option<ReplicaMessage> {
        serde_json::from_slice(body.strip_prefix(PREFIX)?).ok()
    }
}

pub fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}
