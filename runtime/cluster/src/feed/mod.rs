//! Defines the protocol of the change feed.
//!
//! A consumer alternates between two requests to any server. [`FeedRequest::Mark`] returns a *marker*: a
//! position at which the data was a state that the cluster really had. [`FeedRequest::ChangesIn`] returns the
//! changes between two markers. The servers keep no state for a consumer, only a bounded buffer of recent
//! changes.
//!
//! Requests and replies are packed with postcard, so their types only gain variants at the end. A primary and
//! its standby may run different releases, and `tests.rs` pins the bytes that they exchange.

mod backup_check;
mod copy;
mod pairing;
mod position;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use backup_check::{BackupCheck, Hole, HoleCause, RestoreWindow};
use bytes::Bytes;
pub use copy::{BUCKETS_MAX, CopyCursor, CopyId, CopyPage, CopyRequest, CopyScope, CopySource, bucket_of};
use dkc_base::ids::{Namespace, NodeUuid, TabletId};
use dkc_kv::change::ChangeForm;
pub use pairing::{
    ClusterRole, Order, Pairing, PartnerCertificate, PartnerLink, RoleView, StandbyStatus, is_link,
    link_token_id,
};
pub use position::{EntryChanges, FeedPosition, TabletPosition, feed_slots};
use serde::{Deserialize, Serialize};

/// A consumer whose lag exceeds this is reported as a problem.
pub const LAG_WARNING_MS: u64 = 60_000;

/// A state that the cluster really had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The time of that state by the servers' clocks, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The log entries that the state includes.
    pub position: FeedPosition,
}

/// Returns how long a consumer waits between two markers. A marker delays writes for one round trip between
/// the servers, so a cluster that spans regions gets fewer of them.
pub fn marker_interval(pause_ms: u32) -> Duration {
    Duration::from_millis((u64::from(pause_ms) * 20).clamp(1_000, 4_000))
}

/// The kinds of consumer whose lag is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConsumerKind {
    /// A continuous backup.
    Backup,
    /// A standby cluster.
    Standby,
}

/// A consumer's report of its progress, from which the servers compute its lag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerReport {
    /// The consumer's name, such as `standby c1`.
    pub name: String,
    /// Whether it is a backup or a standby.
    pub kind: ConsumerKind,
    /// The time of the last marker that the consumer has stored, or `None` while it has no complete copy.
    pub stored_ms: Option<u64>,
}

/// A consumer as one server knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerStatus {
    /// The consumer's name.
    pub name: String,
    /// Whether it is a backup or a standby.
    pub kind: ConsumerKind,
    /// The age of the last marker that it has stored, or the time since it started if there is none.
    pub lag_ms: u64,
    /// Whether it is still making its first copy.
    pub is_copying: bool,
    /// The time since its last request.
    pub silent_ms: u64,
    /// The moments that a continuous backup can restore, if its follower has reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<BackupCheck>,
}

/// One server's report on the change feed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedStatus {
    /// The continuous backups and the standby.
    pub consumers: Vec<ConsumerStatus>,
    /// The size of the changes that the server keeps for them.
    pub buffered_bytes: u64,
    /// The cluster's role and partner. Only the leader of the tablet with slot 0 reports it.
    pub standby: Option<StandbyStatus>,
}

impl FeedStatus {
    /// Returns whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == FeedStatus::default()
    }
}

/// The place at which the changes between two markers continue. All tablets with a lower id are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    /// The tablet.
    pub tablet: TabletId,
    /// The next log entry.
    pub index: u64,
    /// The number of that entry's changes that are done.
    pub offset: u32,
}

/// A request for one page of the changes between two positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// The position that the consumer has reached.
    pub from: FeedPosition,
    /// A later marker's position.
    pub to: FeedPosition,
    /// The `next` of the previous page.
    pub cursor: Option<ChangeCursor>,
    /// If set, only the changes of this namespace are returned.
    pub namespace: Option<Namespace>,
}

/// A request that any server answers, at its control socket or at its node port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedRequest {
    /// Takes a marker. It also makes the servers record changes, from this marker on.
    Mark(Option<ConsumerReport>),
    /// The place of a removed variant, because postcard encodes a variant by its position.
    Unused,
    /// Makes the servers forget the consumer with this name, so that they stop reporting its lag and
    /// stop recording changes for it.
    Forget(String),
    /// Returns the position of the parts that this server keeps of the consistent snapshot with this id.
    SnapshotPosition(u64),
    /// Takes a snapshot of the tablet that has this slot.
    OpenCopy(u16),
    /// Uses such a snapshot.
    Copy(CopyId, CopyRequest),
    /// Returns the cluster's role. Every slave may ask.
    Role,
    /// Gives the driver an order, and waits for its outcome. A repeated request has the same number.
    Order(u64, Order),
    /// Asks for a certificate of the partner for these namespaces. The bytes are a signing request. Every
    /// slave may ask, for the namespaces that it may use here.
    PartnerCertificate(Bytes, Vec<Namespace>),
    /// The partner passes such a request on, with the slave's identity. The slave has the same identity in
    /// both clusters, so that `tls revoke` can revoke it in both.
    Certify(NodeUuid, Bytes, Vec<Namespace>),
    /// Returns a page of changes in this form, or [`FeedReply::Gap`].
    ChangesIn(ChangeForm, ChangesRequest),
    /// Gives the servers the last check of the continuous backup with this name.
    ReportCheck(String, BackupCheck),
    /// Asks a standby about its link to the primary. The reply is [`FeedReply::Link`].
    Link,
}

/// The reply to a [`FeedRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedReply {
    /// The request succeeded and has no result.
    Done,
    /// The request failed for this reason, but may succeed later or at another server.
    Unavailable(String),
    /// The request failed for this reason, and a retry would not help.
    Refused(String),
    /// A marker, and the milliseconds for which it delayed writes.
    Marker(Marker, u32),
    /// A page of changes, and the cursor if more follow. Of several changes that replace the same key, only
    /// the last may be included.
    Changes(Vec<EntryChanges>, Option<ChangeCursor>),
    /// The servers no longer have all changes after the consumer's position.
    Gap,
    /// The reply to `SnapshotPosition`.
    Positions(Vec<TabletPosition>),
    /// The reply to `OpenCopy` and `Describe`.
    CopySource(CopySource),
    /// The reply to `Digest`, with the cursor if more keys follow.
    Digests(Vec<u64>, Option<CopyCursor>),
    /// The reply to `Read`.
    CopyPage(CopyPage),
    /// The reply to `Role`.
    Role(RoleView),
    /// The reply to `PartnerCertificate` and `Certify`.
    Certificate(PartnerCertificate),
    /// The reply to [`FeedRequest::Link`].
    Link(LinkState),
}

/// The state of a standby's link to its primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkState {
    /// The time since the primary's last reply, or `None` if this server has had none.
    pub silent_ms: Option<u64>,
    /// Whether the standby is copying or comparing all data.
    pub is_copying: bool,
}

impl LinkState {
    /// Returns whether the standby follows its primary. A primary answers every few seconds.
    pub fn is_up(self) -> bool {
        self.silent_ms.is_some_and(|ms| ms < 10_000) && !self.is_copying
    }
}

impl FeedReply {
    /// Describes a reply that the caller did not hope for.
    pub fn into_error(self) -> String {
        match self {
            FeedReply::Unavailable(reason) | FeedReply::Refused(reason) => reason,
            FeedReply::Gap => "the servers no longer have these changes".into(),
            _ => "unexpected reply to a request for the change feed".into(),
        }
    }
}
