//! Defines a replica's knowledge of the health of the other replicas, and the messages that they exchange for
//! repairs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId};
use dkc_cluster::control::Comparison;
use dkc_cluster::ring::SlotId;
use dkc_cluster::wire::PeerMessage;
use dkc_storage::TabletSnapshot;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::machine::Applier;

/// The in-memory state that one replica keeps for repairs.
pub(crate) struct RepairState {
    /// Repairs use the applier to read log entries, to pause the replica and to install a copy.
    pub applier: Arc<Applier>,
    /// The time at which each other replica last reported that it has stopped.
    pub stopped_peers: Mutex<BTreeMap<NodeId, Instant>>,
    /// Whether this replica and all other reachable voters had stopped when they last exchanged their status.
    /// Client requests are then refused, because no replica can take over.
    pub is_tablet_stopped: AtomicBool,
    /// The latest comparison of checksums that this replica knows.
    pub comparison: Mutex<Option<Comparison>>,
    /// Held while this replica is rebuilt, so that a second rebuild is refused.
    pub rebuilding: tokio::sync::Mutex<()>,
    /// The storage snapshots that other servers are copying from this replica.
    pub copies: Mutex<BTreeMap<NodeId, OutgoingCopy>>,
}

impl RepairState {
    pub(crate) fn new(applier: Arc<Applier>) -> RepairState {
        RepairState {
            applier,
            stopped_peers: Mutex::default(),
            is_tablet_stopped: AtomicBool::default(),
            comparison: Mutex::default(),
            rebuilding: tokio::sync::Mutex::default(),
            copies: Mutex::default(),
        }
    }
}

/// A storage snapshot that another server reads to rebuild its replica.
#[derive(Clone)]
pub(crate) struct OutgoingCopy {
    /// The index of the last entry that the snapshot includes.
    pub index: u64,
    pub snapshot: TabletSnapshot,
    /// The tablet's slots, if the snapshot may also contain rows that a split gave to another tablet. Only
    /// the rows of these slots are copied.
    pub slots: Option<RangeInclusive<SlotId>>,
    /// The time of the last request for this copy. A copy that is no longer read is released.
    pub requested_at: Instant,
}

/// The status that a replica reports to the other replicas.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaView {
    pub is_stopped: bool,
    /// The index of the first entry that the replica has not applied.
    pub next_index: u64,
    pub comparison: Option<Comparison>,
}

/// A message from one replica of a tablet to another.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaMessage {
    pub group: u16,
    pub from: NodeId,
    pub question: RepairQuery,
}

/// The request in a [`ReplicaMessage`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RepairQuery {
    /// Carries the sender's status. The reply is the receiver's status.
    View(ReplicaView),
    /// Asks for the checksum of the state at `index`, where the log has a checksum marker. The reply is a
    /// `ChecksumProgress`.
    Checksum { index: u64, is_background: bool },
    /// Starts a copy for the sender's rebuild. The receiver keeps a storage snapshot that includes all
    /// entries before `next_index`, and replies with the snapshot's last log id and membership.
    BeginCopy { next_index: u64 },
    /// Asks for the chunk of rows that follows the row `after`, from the storage snapshot that `BeginCopy`
    /// took at log index `index`.
    CopyRows { index: u64, after: Option<Vec<u8>> },
}

impl ReplicaMessage {
    pub fn group(&self) -> GroupId {
        GroupId(self.group)
    }

    pub fn encode(&self) -> Bytes {
        PeerMessage::Replica.with(&json(self))
    }

    /// Decodes the body of a `PeerControl` frame. Returns `None` if it is another kind of message or is
    /// invalid.
    pub fn decode(body: &[u8]) -> Option<ReplicaMessage> {
        serde_json::from_slice(body.strip_prefix(PeerMessage::Replica.tag())?).ok()
    }
}

pub(crate) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}
