//! Defines the messages with which one server asks the others for their parts of the change feed.

use dkc_base::ids::{Namespace, NodeId, TabletId};
use dkc_cluster::feed::{ChangeCursor, ConsumerReport, CopyRequest, FeedReply};
use dkc_kv::change::Slots;
use serde::{Deserialize, Serialize};

/// The prefix of the `PeerControl` request and of its reply. The rest is packed.
pub const PREFIX: &[u8] = b"\x01feed";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Announces a marker, which starts the recording of changes.
    Prepare(Option<ConsumerReport>),
    /// Closes the gate for the marker with this number, for at most these milliseconds, and reports.
    Close(u64, u32),
    /// Reports again, and opens the gate.
    Open(u64),
    Forget(String),
    /// Returns the changes from a cursor up to this index of the cursor's tablet.
    Changes(ChangeCursor, u64, Option<Namespace>),
    /// Uses the snapshot with this number.
    Copy(u64, CopyRequest),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerReply {
    Reports(Vec<ReplicaReport>),
    /// The reply in the form in which the consumer gets it.
    Feed(FeedReply),
    /// The server has no replica of the tablet.
    NoReplica,
}

/// See [`dkc_raft::group::FeedReport`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub tablet: TabletId,
    pub index: u64,
    pub slots: Slots,
    pub term: u64,
    pub led_voters: Vec<Vec<NodeId>>,
}
