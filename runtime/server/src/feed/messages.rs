//! Defines the messages with which one server asks the others for their parts of the change feed.

use dkc_base::ids::{Namespace, NodeId, TabletId};
use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{BackupCheck, ChangeCursor, ConsumerReport, CopyRequest, FeedReply, TabletPosition};
use dkc_kv::change::{ChangeForm, Slots};
use dkc_tablet::{NamespaceRead, NamespaceReply};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// The first round of taking a marker. The server starts or continues recording changes, and notes the
    /// consumer's progress if a report is included.
    Prepare(Option<ConsumerReport>),
    /// The second round of taking a marker. The server pauses applying log entries and reports its replicas'
    /// indexes. The fields are the marker's number and the longest pause in milliseconds.
    Close(u64, u32),
    /// The third round of taking the marker with this number. The server reports its replicas' indexes again,
    /// and ends the pause that `Close` began.
    Open(u64),
    Forget(String),
    /// The place of a removed variant, because postcard encodes a variant by its position.
    Unused,
    /// Describes, reads or drops the single-tablet snapshot that the server keeps under this number.
    Copy(u64, CopyRequest),
    /// Tells the server the id that the sender has given to a marker.
    RememberHistory(FeedHistoryId),
    /// Asks whether the server remembers this id. The reply is `Done` or `Gap`.
    FindHistory(FeedHistoryId),
    /// Asks for one page of a tablet's changes, from the cursor up to and including this log index. If a
    /// namespace is given, only its changes are returned.
    ChangesIn(ChangeForm, ChangeCursor, u64, Option<Namespace>),
    /// Passes on the last check of the continuous backup with this name.
    ReportCheck(String, BackupCheck),
    /// An extra round before `Close`. The server pauses the decisions of transactions until `Open`, and waits
    /// for the committed ones. The fields are the marker's number and the longest wait in milliseconds.
    Drain(u64, u32),
    /// Like `ChangesIn`, for a consumer whose history is confirmed. It also gets changes from before a crash.
    ConfirmedChanges(ChangeForm, ChangeCursor, u64, Option<Namespace>),
    /// Starts or prolongs the recording for the consumer with this name, without a marker.
    Record(String),
    /// Reads from the single-tablet snapshot with this number.
    ReadNamespace(u64, NamespaceRead),
}

impl PeerRequest {
    /// Returns whether the reply can be large.
    pub(crate) fn asks_for_page(&self) -> bool {
        use PeerRequest::{ChangesIn, ConfirmedChanges, Copy, ReadNamespace};
        matches!(self, ChangesIn(..) | ConfirmedChanges(..) | Copy(..) | ReadNamespace(..))
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerReply {
    Reports(Vec<ReplicaReport>),
    /// A reply of the type that consumers get, which the asking server can pass on.
    Feed(FeedReply),
    /// The server has no replica of the tablet, or its replica is behind and makes no progress.
    NoReplica,
    /// The reply to `Prepare` of a server whose tablets have seen transactions across slots.
    NeedsDrain,
    /// Like `Reports`, with the tablets that may have a commit record at the reported index.
    Unresolved(Vec<ReplicaReport>, Vec<TabletId>),
    /// The reply to `ReadNamespace`, with the snapshot's position.
    Namespace(Result<(TabletPosition, NamespaceReply), String>),
}

/// One replica's log index and term, for taking a marker. See [`dkc_raft::group::FeedReport`] for the fields.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub tablet: TabletId,
    pub index: u64,
    pub slots: Slots,
    pub term: u64,
    pub led_voters: Vec<Vec<NodeId>>,
    /// Whether [`PeerReply::Unresolved`] has named the tablet.
    #[serde(skip)]
    pub is_unresolved: bool,
}
