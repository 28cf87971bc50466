//! Defines the JSON protocol of a node's control socket, through which the shell manages the node.
//!
//! A line that starts with `{` is a [`ControlRequest`], and the reply is one line with a [`ControlReply`].
//! Any other line is a text command such as `VERSION` or `SELFSTATUS` (see [`crate::member`]). Its reply is
//! text, after which the node closes the connection. The variants that serde skips are encoded in
//! `call_form.rs`, so use `to_json` and `from_json`.

use std::collections::BTreeMap;

use dkc_base::ids::{
    ClusterId, ClusterName, MemberNo, Namespace, NodeAddress, NodeId, NodeUuid, RingVersion, SlaveId,
    TabletId,
};
use dkc_kv::Reply;
use serde::{Deserialize, Serialize};

use crate::backup_node::Report;
use crate::feed::{FeedStatus, PartnerLink};
use crate::layout::{LayoutError, LayoutRecord, LayoutReply, LayoutRequest};
use crate::meta::{
    EnrolledSlave, MemberChange, MembershipOperation, Merge, NewToken, OperationId, TokenView,
};
use crate::ring::{Node, RingMap};
use crate::salvage::{SalvagedServer, SlotRange};
use crate::token::TokenId;
use crate::versions::{DiskFormats, ProgramVersions};

mod activity;
mod answer;
mod blob;
mod call_form;
mod cause;
pub mod crossings;
mod data;
mod exported;
mod feed;
mod figures;
mod health;
mod history;
mod import;
mod json;
mod latency;
pub mod packed;
mod previous_release;
mod replicas;
mod restart;
#[cfg(test)]
mod tests;
pub mod usage;
mod workers;

pub use activity::{ACTIVITY_ROWS_MAX, Activity, BigKey, BusyClient, HotKey, SlowCommand};
pub use blob::BadBase64;
pub use cause::Cause;
use crossings::{OversizedCall, PairCrossings};
pub use data::DataRequest;
pub use exported::{ExportedContent, ExportedRecord, is_inside_collection};
pub use feed::FeedHistoryId;
pub use figures::{Figures, OwnCertificateState, Refusals};
pub use health::{Health, PeerHealth};
pub use history::{HEAT_RANGES, HotSlot, PastEvent, SAMPLE_S, Sample};
pub use import::ImportGuard;
pub use latency::{LATENCY_BOUNDS_US, Latency};
pub use replicas::{
    Comparison, FREQUENT_ELECTIONS, FailedEntry, LockedKeys, RECENT_ELECTIONS_S, ReplicaChecksum,
    ReplicaProblems, ReplicaRequest, StoppedReplica, UNREADABLE,
};
pub use restart::RestartProgress;
pub use workers::WorkerStatus;

pub use crate::meta::MetaView;

/// The start of the error with which a server refuses a second [`ControlRequest::Cut`]. A shell of 0.5.0
/// compares it.
pub const SNAPSHOT_IN_USE: &str = "another backup of this cluster runs";
/// The maximum length of a request line.
pub const CONTROL_LINE_MAX_BYTES: usize = 96 * 1024 * 1024;
/// The maximum number of keys that one request names, and the records in an `Import` of a migration or of a
/// restore into a live cluster.
pub const IMPORT_RECORDS: usize = 500;
/// The number of records in an `Import` of a file or a backup. The server writes records of different keys
/// concurrently, so that they share Raft rounds.
pub const BULK_IMPORT_RECORDS: usize = 4000;
/// The maximum number of servers in one `RollCall`. Their answers add up to a few megabytes.
pub const ROLL_CALL_MAX: usize = 64;

/// A request on the control socket. It is one line of JSON, and is answered with one [`ControlReply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum ControlRequest {
    /// Returns this node's status, without contacting other nodes.
    Status {
        /// Allows a server in a large ring to omit details that the meta group's voters report (see
        /// [`ServerStatus::is_brief`]).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_brief: bool,
    },
    /// Returns this node's copy of the ring map.
    Ring,
    /// Bootstraps the cluster from the configured initial members, and replies once every tablet has a
    /// leader. Idempotent.
    Found,
    /// Transfers all leaderships to other servers, because this node is about to stop. If no stop follows
    /// soon, the server accepts leadership again. A slave does nothing.
    PrepareStop,
    /// Rereads `node.yaml`, and applies the dynamic parameters and a slave's pairs.
    ///
    /// The request is refused without any change if the file is invalid, if it changes a setting that needs a
    /// restart, or if a pair cannot listen on its address.
    Reload,
    /// Loads changed certificates now, instead of within a few seconds. Unusable certificates are refused.
    ReloadCertificates,
    /// Performs one key-value operation at the tablet's leader. Keys and values are encoded as a [`Blob`].
    Data(DataRequest),
    /// Returns a page of keys with their values.
    Export {
        /// The namespace to export.
        namespace: Namespace,
        /// Only keys with this prefix are exported.
        prefix: Blob,
        /// The `next` value of the previous page, or `None` for the first page.
        cursor: Option<String>,
    },
    /// Writes exported records. After a failure some of them may have been written. A retry is safe unless
    /// the first record continues a list, whose elements would then be appended twice.
    Import {
        /// The namespace to write to.
        namespace: Namespace,
        /// The records, in the order of the export.
        records: Vec<ExportedRecord>,
        /// Whether existing keys are kept instead of replaced.
        keeps_existing: bool,
    },
    /// Like `Import`, but fails if another client changes a collection between two of its writes.
    ImportGuarded {
        /// The namespace to write to.
        namespace: Namespace,
        /// The records, in the order of the export.
        records: Vec<ExportedRecord>,
        /// Whether existing keys are kept instead of replaced.
        keeps_existing: bool,
        /// The guard of the previous reply. A retry omits it, because the first attempt may have outdated it.
        guard: Option<ImportGuard>,
    },
    /// Takes a consistent snapshot (a *cut*) of all tablets for a backup. The servers keep it while it is
    /// read.
    Cut {
        /// A random number below 2^56. The snapshot's id is this number followed by a byte that counts the
        /// server's attempts.
        id: u64,
    },
    /// Returns a page of a tablet's records from a consistent snapshot that this node keeps.
    CutPage {
        /// The snapshot's id, from [`ControlReply::Cut`].
        id: u64,
        /// The tablet to read.
        tablet: TabletId,
        /// The `next` value of the previous page, or `None` for the first page.
        cursor: Option<String>,
    },
    /// Releases a consistent snapshot that is no longer needed. Idempotent.
    EndCut {
        /// The snapshot's id.
        id: u64,
    },
    /// Lists the replicas of a stopped server. Only `dkcd salvage`, which reads such a server's directory,
    /// answers this.
    Salvage,
    /// Returns a page of a tablet's records from `dkcd salvage`.
    SalvagePage {
        /// The tablet to read.
        tablet: TabletId,
        /// Only records in these slots are returned.
        slots: Vec<SlotRange>,
        /// The `next` value of the previous page, or `None` for the first page.
        cursor: Option<String>,
    },
    /// Makes `dkcd salvage` exit.
    EndSalvage,
    /// Returns the node's metrics in the Prometheus text format.
    Metrics,
    /// Returns samples of the node's activity up to now.
    History {
        /// The start of the period, in seconds since the Unix epoch.
        from_s: u64,
        /// The number of seconds that each returned sample covers.
        step_s: u64,
    },
    /// Runs a CHMPX text command. The reply is [`ControlReply::Text`].
    Word {
        /// The command with its parameters. The command's name is case-insensitive.
        line: String,
    },
    /// Returns this node's copy of the meta state, without contacting other nodes.
    Meta,
    /// Takes the cluster-wide membership lock. Idempotent for the same id. If another operation holds the
    /// lock, the refusal names its holder.
    BeginOperation {
        /// The operation's id. The caller chooses it, and reuses it when it retries.
        id: OperationId,
        /// The operator, such as `ann@admin1`. Refusals show it to other operators.
        holder: String,
        /// A description of the operation, such as `grow c0 by 10.77.0.14:8020`.
        what: String,
    },
    /// A heartbeat from the holder of the membership lock. The shell sends it to every server before it takes
    /// the lock, and then every `HOLDER_SPEAKS_MS`.
    HoldOperation {
        /// The id that is given to `BeginOperation`.
        id: OperationId,
    },
    /// Releases the membership lock. Idempotent.
    EndOperation {
        /// The id that was given to `BeginOperation`.
        id: OperationId,
    },
    /// Revokes an identity of a slave at all servers. Idempotent.
    RevokeSlave {
        /// The slave's identity, or an access id, which revokes only the certificates for one grant of
        /// namespaces (see [`crate::certificate::access_uri`]).
        uuid: NodeUuid,
        /// The slave's id, which appears in the refusal that the slave receives.
        id: SlaveId,
        /// The operator who revokes it, such as `ann@admin1`.
        by: String,
    },
    /// Records a token with which slaves can enrol. Idempotent for the same token.
    IssueToken {
        /// The token, with only the hash of its secret.
        token: NewToken,
    },
    /// Revokes a token. Slaves that have already enrolled with it are not affected. Idempotent.
    RevokeToken {
        /// The token to revoke.
        id: TokenId,
        /// The operator who revokes it, such as `ann@admin1`.
        by: String,
    },
    /// Returns the tokens and enrolled slaves that this node knows, and the slaves that are connected to it.
    Tokens {
        /// Omits the tokens, and the enrolled slaves that are not connected.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_brief: bool,
    },
    /// Lists the namespaces that have, or once had, keys in this server's replicas.
    Namespaces,
    /// Describes this node's executable, which machines with a token may download from the node port.
    Program,
    /// Changes the membership. While an operation holds the lock, only its own changes are accepted.
    Change {
        /// The operation that the change belongs to. `None` is accepted only while the lock is free.
        operation: Option<OperationId>,
        /// The change to apply.
        change: MemberChange,
    },
    /// Collects the status of other servers, so that the shell need not log in to each host. Servers that
    /// this node is not connected to are skipped.
    RollCall {
        /// The servers to ask, at most [`ROLL_CALL_MAX`].
        nodes: Vec<NodeId>,
    },
    /// Inspects or repairs this server's replica of a tablet.
    Replica {
        /// The replica's tablet.
        tablet: TabletId,
        /// The action to perform.
        request: ReplicaRequest,
    },
    /// Returns a slave's slow commands, hot keys, big keys and busy clients.
    Activity,
    /// Tells a server that a backup is complete, for the metric of the backup's age. Idempotent.
    BackupDone {
        /// The moment that the backup shows, in milliseconds since the Unix epoch.
        taken_at_ms: u64,
    },
    /// Like `CutPage`, but returns only the records of one namespace.
    CutPageOf {
        /// The snapshot's id, from [`ControlReply::Cut`].
        id: u64,
        /// The tablet to read.
        tablet: TabletId,
        /// The namespace to read.
        namespace: Namespace,
        /// The `next` value of the previous page, or `None` for the first page.
        cursor: Option<String>,
        /// Whether the server may replace consecutive strings by a run (see [`packed`]).
        #[serde(default)]
        allows_runs: bool,
    },
    /// Executes independent commands concurrently. A command without a key goes to every tablet. After an
    /// error reply, any of them may have been executed.
    Execute {
        /// The commands, each encoded with [`dkc_kv::codec::encode_command`].
        commands: Vec<Blob>,
    },
    /// Uses the change feed or manages a standby.
    Feed {
        /// A [`FeedRequest`](crate::feed::FeedRequest), packed with [`dkc_kv::codec::pack`].
        request: Blob,
    },
    /// Like `Export`, but returns the listed keys. Absent keys are left out.
    ExportKeys {
        /// The namespace of the keys.
        namespace: Namespace,
        /// At most [`IMPORT_RECORDS`] distinct keys. They must be the same for every page.
        keys: Vec<Blob>,
        /// The `next` value of the previous page, or `None` for the first page.
        cursor: Option<String>,
    },
    /// Exchanges bytes with a connection to one of a slave's Redis pairs, which needs no password. The slave
    /// waits up to a second for output. Repeat the request without input until the reply is complete.
    Console {
        /// The namespace of the pair.
        namespace: Namespace,
        /// A random number that names the connection.
        id: u64,
        /// Whether the slave opens the connection if it does not exist. Otherwise it refuses the request.
        may_open: bool,
        /// Commands in the Redis protocol.
        input: Blob,
        /// How long the connection stays open after this request, at most ten minutes. 0 closes it now.
        keep_ms: u64,
    },
    /// Sums the next keys of a namespace by prefix.
    Usage(usage::UsageRequest),
    /// Returns the status of the node's background workers.
    Workers,
    /// Returns the node's [`Figures`].
    #[serde(skip)]
    Figures,
    /// Asks an initial member when it first started.
    #[serde(skip)]
    FirstStart,
    /// Asks a server about layouts, or changes one.
    #[serde(skip)]
    Layout(LayoutRequest),
    /// Asks a slave which commands would cross slots if their namespace were spread.
    #[serde(skip)]
    Crossings,
    /// Asks a server which calls would exceed a limit if their namespace were spread.
    #[serde(skip)]
    OversizedCalls,
    /// Makes a slave begin a restart in place. It does not wait for the result.
    #[serde(skip)]
    Restart,
    /// Asks a slave about that restart. Nothing answers at the moment when the program is replaced.
    #[serde(skip)]
    RestartProgress,
    /// Returns the report of a backup node.
    #[serde(skip)]
    BackupReport,
    /// Makes a backup node begin as it does with new settings, and returns its report.
    #[serde(skip)]
    BackupStartOver,
    /// Asks `dkcd salvage` for the attempts of which these tablets have commit records.
    #[serde(skip)]
    SalvageCommits(Vec<TabletId>),
    /// Makes later pages of `dkcd salvage` include the prepared parts of these attempts. Idempotent.
    #[serde(skip)]
    SalvageResolve(Vec<String>),
    /// Asks `dkcd salvage` which twins served in this tablet.
    #[serde(skip)]
    SalvageLinks(TabletId),
}

impl ControlRequest {
    /// A request for the full status, which lists all members.
    pub const STATUS: ControlRequest = ControlRequest::Status { is_brief: false };
}

/// A key or value in JSON: plain text where it is UTF-8, else base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blob {
    /// Bytes that are valid UTF-8.
    Text(String),
    /// Bytes in base64 (RFC 4648, standard alphabet, padded).
    Base64(String),
}

/// The answer to a `ControlRequest`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlReply {
    /// The reply to `Status`. It is boxed because it is far larger than the other variants.
    Status(Box<NodeStatus>),
    /// The reply to `Ring`. It is `None` until this node has a ring map.
    Ring(Option<RingMap>),
    /// The request succeeded and has no result.
    Ok,
    /// The reply to `Reload`.
    Reloaded {
        /// The names of the changed settings, such as a parameter or `pairs`. It is empty if nothing changed.
        changed: Vec<String>,
    },
    /// The outcome of a key-value operation.
    #[serde(with = "data")]
    Data(Reply),
    /// A page of an export.
    Exported {
        /// The page's records. The list may be empty even if more pages follow.
        records: Vec<ExportedRecord>,
        /// The cursor for the next request, or `None` after the last page.
        next: Option<String>,
    },
    /// The reply to `Cut`, which describes the new consistent snapshot.
    Cut {
        /// The consistent snapshot's id, for the requests `CutPage` and `EndCut`.
        id: u64,
        /// For each tablet, the server that keeps its part of the snapshot.
        parts: Vec<SnapshotPart>,
        /// The answering server's ring version just after the snapshot was taken.
        ring_version: RingVersion,
        /// The time of the snapshot at the server that took it, in milliseconds since the Unix epoch.
        taken_at_ms: u64,
    },
    /// The reply to `CutPage` and `SalvagePage`. It is `None` if this node does not have, or no longer has,
    /// that consistent snapshot of the tablet.
    CutPage(Option<SnapshotPage>),
    /// The reply to `Salvage`.
    Salvaged(Box<SalvagedServer>),
    /// The reply to `Import`. All records were written, except for the keys in `kept`.
    Imported {
        /// The existing keys that were left unchanged because of `keeps_existing`.
        kept: Vec<Blob>,
    },
    /// The reply to `ImportGuarded` if its last record has written a collection. Otherwise it is `Imported`.
    ImportedGuarded {
        /// The existing keys that were left unchanged because of `keeps_existing`.
        kept: Vec<Blob>,
        /// The guard for the next request, which may continue that collection.
        guard: ImportGuard,
    },
    /// The reply to `Execute`. For each command, it has the reply in the encoding of
    /// [`dkc_kv::codec::encode_reply`], or the reason why the command was refused.
    Executed(Vec<Result<Blob, String>>),
    /// The reply to `Console`, with the bytes that the connection has received. `None` means that it has
    /// closed.
    Console(Option<Blob>),
    /// The reply to `Feed`, which is a packed [`FeedReply`](crate::feed::FeedReply).
    Feed(Blob),
    /// The reply to `Word` and `Metrics`.
    Text(String),
    /// The reply to `Meta`. It is `None` until this node knows that the cluster is bootstrapped.
    Meta(Option<Box<MetaView>>),
    /// The reply to `History`.
    History(Vec<Sample>),
    /// The reply to `Tokens`.
    Tokens(Box<TokensView>),
    /// The reply to `RollCall`, with one entry for each server that answered.
    Roll(Vec<RollCallAnswer>),
    /// The reply to [`ReplicaRequest::ReadEntry`].
    FailedEntry(FailedEntry),
    /// The reply to [`ReplicaRequest::Compare`].
    Compared(Comparison),
    /// The reply to `Namespaces`.
    Namespaces(Vec<Namespace>),
    /// The reply to `Activity`.
    Activity(Activity),
    /// The reply to `Program`.
    Program(ProgramView),
    /// The reply to `Usage`. It is `None` unless this server leads the tablet of the slot.
    Usage(Option<Box<usage::UsagePage>>),
    /// The reply to `Workers`.
    Workers(Vec<WorkerStatus>),
    /// The node was registered as a member, now or by an earlier attempt.
    Registered {
        /// The member's Raft id. A retry returns the same id.
        node_id: NodeId,
    },
    /// The reply to [`ControlRequest::Figures`].
    #[serde(skip)]
    Figures(Box<Figures>),
    /// The time of the first start, in milliseconds since the Unix epoch.
    #[serde(skip)]
    FirstStart(u64),
    /// The reply to [`ControlRequest::Layout`].
    #[serde(skip)]
    Layout(Box<LayoutReply>),
    /// The counts of each Redis pair.
    #[serde(skip)]
    Crossings(Vec<PairCrossings>),
    /// The findings of all replicas on a server, since each was opened.
    #[serde(skip)]
    OversizedCalls(Vec<OversizedCall>),
    /// The reply to [`ControlRequest::Restart`] and [`ControlRequest::RestartProgress`].
    #[serde(skip)]
    Restart(RestartProgress),
    /// The report, or `None` from a slave that is no backup node.
    #[serde(skip)]
    BackupReport(Option<Box<Report>>),
    /// The names of committed attempts.
    #[serde(skip)]
    Commits(Vec<String>),
    /// The tablets in which [`ControlRequest::SalvageResolve`] has failed.
    #[serde(skip)]
    Unresolved(Vec<TabletId>),
    /// The reply to [`ControlRequest::SalvageLinks`].
    #[serde(skip)]
    Links(Vec<dkc_kv::layout::Link>),
    /// The request was refused or has failed. Nothing changed, unless `is_outcome_unknown` is set.
    Error {
        /// A human-readable message.
        message: String,
        /// Whether the change may have happened anyway. If so, check the current state before you retry.
        is_outcome_unknown: bool,
        /// Whether no server was able to serve the request. The cause is then the state of the cluster, not
        /// the request.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_unreachable: bool,
        /// `None` from a node of 0.5.0. Read it with [`ControlReply::cause`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<Cause>,
    },
}

impl ControlReply {
    /// Returns an error reply for a request that changed nothing.
    pub fn refusal(message: impl Into<String>) -> ControlReply {
        ControlReply::refusal_for(Cause::Other, message)
    }

    /// Returns a refusal on whose cause the shell acts.
    pub fn refusal_for(cause: Cause, message: impl Into<String>) -> ControlReply {
        let (message, cause) = (message.into(), Some(cause));
        ControlReply::Error { message, is_outcome_unknown: false, is_unreachable: false, cause }
    }

    /// Returns an error reply for a request that has reached no leader. Another server may succeed.
    pub fn unreachable(message: impl Into<String>) -> ControlReply {
        let (message, cause) = (message.into(), Some(Cause::Other));
        ControlReply::Error { message, is_outcome_unknown: false, is_unreachable: true, cause }
    }

    /// Returns an error reply for a change that may or may not have happened.
    pub fn unknown(message: impl Into<String>) -> ControlReply {
        let (message, cause) = (message.into(), Some(Cause::Other));
        ControlReply::Error { message, is_outcome_unknown: true, is_unreachable: false, cause }
    }

    /// Returns the figures, if the node has sent them.
    pub fn into_figures(self) -> Option<Figures> {
        if let ControlReply::Figures(figures) = self { Some(*figures) } else { None }
    }

    /// Returns the outcome of a [`ControlRequest::Layout`].
    pub fn into_layout(self) -> LayoutReply {
        match self {
            ControlReply::Layout(reply) => *reply,
            _ if self.cause() == Some(Cause::UnknownRequest) => {
                Err(LayoutError::Refused(dkc_kv::NOT_EVERYWHERE.into()))
            }
            ControlReply::Error { message, .. } => Err(LayoutError::Refused(message)),
            _ => Err(LayoutError::Refused("the server's reply is unreadable".into())),
        }
    }
}

/// Returns the record in a reply to [`LayoutRequest::Status`], or the reason why there is none.
pub fn layout_record(reply: LayoutReply) -> Result<LayoutRecord, String> {
    reply.map_err(|(LayoutError::Refused(reason) | LayoutError::Unavailable(reason))| reason)
}

/// The tokens and slaves that one server knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokensView {
    /// All stored tokens, including ended ones, sorted by id.
    pub tokens: Vec<TokenView>,
    /// The slaves that enrolled with a token, by identity.
    pub enrolled: BTreeMap<NodeUuid, EnrolledSlave>,
    /// The remote address of each connected slave, by identity. This includes slaves that did not use a
    /// token.
    #[serde(default)]
    pub connected: BTreeMap<NodeUuid, String>,
    /// The expiry time of each connected slave's certificate, in seconds since the Unix epoch. Another server
    /// may have signed a newer certificate since.
    #[serde(default)]
    pub certificates_until_s: BTreeMap<NodeUuid, i64>,
}

/// A server's answer to a roll call.
///
/// A server answers only if a supervisor would restart it, its previous process did not fail, and the
/// certificate on its disk is usable. Otherwise the shell inspects the host over SSH.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollCallAnswer {
    /// The server's brief status, without `config_in_use`.
    pub status: NodeStatus,
    /// The server's brief reply to `Tokens`.
    pub tokens: TokensView,
    /// The SHA-256 of the `node.yaml` on disk, in hex.
    pub config_digest: String,
}

/// A description of a node's executable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramView {
    /// The file's SHA-256, in hex.
    pub digest: String,
    /// The file's size.
    pub bytes: u64,
    /// The processor architecture, as `uname -m` prints it.
    pub architecture: String,
}

/// The location of one tablet's part of a consistent snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The tablet.
    pub tablet: TabletId,
    /// The server that keeps the part. It was the tablet's leader when the snapshot was taken.
    pub node: NodeId,
}

/// A page of records from a consistent snapshot. All belong to one tablet and one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPage {
    /// The namespace of the records.
    pub namespace: Namespace,
    /// The page's records. The list may be empty even if more pages follow.
    pub records: Vec<ExportedRecord>,
    /// The cursor for the next request, or `None` after the last page.
    pub next: Option<String>,
}

/// The progress of a Raft snapshot that this node is sending to a new or lagging replica. For a voter that is
/// far behind, the log that it lacks is reported in the same way. The replica is incomplete meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The tablet whose state is sent.
    pub tablet: TabletId,
    /// The server that receives the Raft snapshot.
    pub to: NodeId,
    /// The bytes of the Raft snapshot that were sent so far.
    pub bytes_sent: u64,
    /// The estimated size of the Raft snapshot. It does not include writes made during the transfer.
    pub bytes_total: u64,
    /// The average rate since the transfer began, as measured by the sender.
    pub bytes_per_s: u64,
}

/// A node's report on itself and on its view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The program's version, as in `dkc --version`.
    pub release: String,
    /// The cluster's name in `node.yaml`.
    pub cluster: ClusterName,
    /// The cluster's id, which also appears in certificates and in every `Hello`.
    pub cluster_id: ClusterId,
    /// The identity of the node's data directory.
    pub node_uuid: NodeUuid,
    /// The process id.
    pub pid: u32,
    /// The seconds since the process started.
    pub uptime_s: u64,
    /// The part of the status that is specific to servers or to slaves.
    pub role: RoleStatus,
    /// The version of this node's newest ring map, or 0 if it has none.
    pub ring_version: RingVersion,
    /// The resident memory of the process.
    pub memory_bytes: u64,
    /// The memory budget of the whole process, or 0 if none is configured.
    #[serde(default)]
    pub memory_max_bytes: u64,
    /// The number of open connections at a server's node port, or from applications to a slave.
    pub connections: u32,
    /// The configuration in use, including reloaded changes. It is YAML text, so that the shell can read the
    /// status of a release that has other parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_in_use: Option<String>,
    /// The certificate that new connections use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateStatus>,
    /// The running program and its format versions. Earlier releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<RunningProgram>,
}

impl NodeStatus {
    /// Returns whether this is a server's brief status (see [`ServerStatus::is_brief`]).
    pub fn is_brief(&self) -> bool {
        matches!(&self.role, RoleStatus::Server(server) if server.is_brief)
    }
}

/// The program that a node is running. After a deploy, the node's `dkcd` link may point to another program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningProgram {
    /// The first 16 hex digits of the program's SHA-256, taken from the name of its directory. `None` if the
    /// program was not installed by a deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The wire and disk format versions that the program supports.
    pub versions: ProgramVersions,
    /// The format versions on a server's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskFormats>,
}

/// The certificate that a node uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// The serial number, in hex.
    pub serial: String,
    /// The server that signed it, or `None` if the cluster's CA did.
    pub issuer: Option<NodeUuid>,
    /// The start of its validity, in seconds since the Unix epoch.
    pub from_s: i64,
    /// The end of its validity, in seconds since the Unix epoch.
    pub until_s: i64,
    /// The namespaces that a slave may use. The list is empty for servers.
    pub namespaces: Vec<Namespace>,
    /// The reason why a due renewal has failed, if it has.
    pub trouble: Option<String>,
}

impl NodeStatus {
    /// Returns the server's part of the status, or `None` for a slave.
    pub fn server(&self) -> Option<&ServerStatus> {
        if let RoleStatus::Server(server) = &self.role { Some(server) } else { None }
    }

    /// Returns the slave's part of the status, or `None` for a server.
    pub fn slave(&self) -> Option<&SlaveStatus> {
        if let RoleStatus::Slave(slave) = &self.role { Some(slave) } else { None }
    }
}

/// The part of a status that depends on the role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "there is one, inside the box of `ControlReply::Status`")]
pub enum RoleStatus {
    /// The status of a server.
    Server(ServerStatus),
    /// The status of a slave.
    Slave(SlaveStatus),
}

/// A server's view of the cluster. Everything except the state of its own replicas may be out of date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerStatus {
    /// The server's number (`No.`).
    pub number: MemberNo,
    /// The server's Raft id.
    pub node_id: NodeId,
    /// The address of the server's node port.
    pub address: NodeAddress,
    /// Whether this node knows that the cluster is bootstrapped.
    pub is_founded: bool,
    /// The meta group's leader, or `None` if this node knows of none.
    pub meta_leader: Option<NodeId>,
    /// Every server as this node sees it.
    pub members: Vec<MemberView>,
    /// Whether this status is brief. If so, `members` lists only this server and the servers that it is
    /// connected to, and `merge` is omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_brief: bool,
    /// The replicas this node holds.
    pub tablets: Vec<TabletStatus>,
    /// The tablets of the whole cluster that have no leader, as far as this node knows.
    pub tablets_without_leader: Vec<TabletId>,
    /// The number of further server failures after which every Raft group, including the meta group, would
    /// still accept writes. A server that has a full disk or is about to stop counts as failed.
    pub tolerates: u32,
    /// The space that is available to the service's user on the file system of the data directory.
    pub disk_free_bytes: u64,
    /// The reason why the server cannot acknowledge writes, such as a full disk or an unfinished rollback
    /// check after its start. `None` if it can.
    pub trouble: Option<String>,
    /// Whether a full disk is that reason. `None` from a server of 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_disk_full: Option<bool>,
    /// The running merge, as far as this node knows.
    #[serde(default)]
    pub merge: Option<Merge>,
    /// The membership operation that holds the lock, if any.
    #[serde(default)]
    pub operation: Option<MembershipOperation>,
    /// The time since this node last received a heartbeat from the holder of the membership lock. `None` if
    /// the lock is free, if this node has only just started, or if the holder sends no heartbeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder_silent_ms: Option<u64>,
    /// The voters of the meta group. Earlier releases do not report them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub meta_voters: Vec<NodeId>,
    /// The Raft snapshots that this node is sending.
    #[serde(default)]
    pub transfers: Vec<Transfer>,
    /// The requests that this server has received since the process started.
    #[serde(default)]
    pub served: RequestCounters,
    /// The server's disk, clock and network measurements. Earlier releases do not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The size of the server's replicas.
    #[serde(default)]
    pub state: StateSize,
    /// The quota usage in the tablets that this server leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<QuotaStatus>,
    /// Replicas that have stopped or that differ from each other.
    #[serde(default, skip_serializing_if = "ReplicaProblems::is_empty")]
    pub replica_problems: ReplicaProblems,
    /// The consumers of the change feed, and the state of a primary and its standby.
    #[serde(default, skip_serializing_if = "FeedStatus::is_empty")]
    pub feed: FeedStatus,
}

/// The logical size of a server's replicas, and the disk space that they use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSize {
    /// The approximate size of the live records.
    pub live_bytes: u64,
    /// The size of the state files. It includes obsolete data that is not reclaimed yet, but not the Raft
    /// log.
    pub disk_bytes: u64,
    /// The free disk space below which the server accepts no more data, or 0 if the server does not report
    /// it.
    #[serde(default)]
    pub reserve_bytes: u64,
}

impl StateSize {
    /// The free space that a server needs for its log and its metadata.
    pub const BASE_RESERVE_BYTES: u64 = 192 << 20;
    /// The least and the most free space that a server needs for compactions, in addition to the base
    /// reserve.
    pub const COMPACTION_RESERVE_BYTES: (u64, u64) = (64 << 20, 50 * (64 << 20));

    /// Returns the reserve that a server of this release keeps if its state files have this size.
    pub fn reserve_for(disk_bytes: u64) -> u64 {
        let (least, most) = StateSize::COMPACTION_RESERVE_BYTES;
        StateSize::BASE_RESERVE_BYTES + disk_bytes.clamp(least, most)
    }
}

/// An extra command that [`DataRequest::Run`] accepts. It returns the version of a key of any type.
pub const VERSION_WORD: &str = "VERSION";

/// The quota usage of a namespace in the tablets that one server leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaStatus {
    /// The namespace.
    pub namespace: Namespace,
    /// The quota of the whole namespace.
    pub quota: dkc_kv::quota::Quota,
    /// The bytes that count towards the quota.
    pub bytes: u64,
    /// The total number of keys that were evicted.
    pub evicted: u64,
}

impl QuotaStatus {
    /// Returns the quotas that one server has reported.
    pub fn quotas_in(report: &[QuotaStatus]) -> dkc_kv::quota::Quotas {
        report.iter().map(|part| (part.namespace.clone(), part.quota)).collect()
    }

    /// Returns the part of one server's report that counts the namespace's keys.
    pub fn limiting<'r>(report: &'r [QuotaStatus], namespace: &Namespace) -> Option<&'r QuotaStatus> {
        let limit = dkc_kv::quota::Limit::of(namespace, &QuotaStatus::quotas_in(report))?;
        report.iter().find(|part| part.namespace == *limit.name())
    }
}

/// A server's request counters since its process started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounters {
    /// The number of read requests received.
    pub reads: u64,
    /// The number of write requests received.
    pub writes: u64,
    /// The latency of the writes for which this node was the leader, from proposal to reply.
    pub write_latency: Latency,
}

/// A member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The member's entry in the ring map.
    pub node: Node,
    /// Whether this node is connected to the member. For a member outside its peer set, it relies on gossip.
    /// This node itself is always up.
    pub is_up: bool,
    /// How long the member has been unreachable, as this node has observed or learnt through gossip. `None`
    /// if the member is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// The number of tablets that the member leads. For a tablet without a replica on this node, the
    /// preferred leader is assumed to lead while it is up.
    pub leaders: u32,
    /// The number of replicas that the ring map assigns to the member.
    pub replicas: u32,
}

/// The status of a replica on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletStatus {
    /// The replica's tablet.
    pub tablet: TabletId,
    /// The tablet's leader, or `None` if this node knows of none.
    pub leader: Option<NodeId>,
    /// The replica's Raft term.
    pub term: u64,
    /// The index of the last entry in the replica's log, committed or not.
    pub last_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The number of records, including expired records that are not removed yet.
    pub records: u64,
    /// The total size of the keys and values of those records.
    #[serde(default)]
    pub bytes: u64,
    /// The number of requests that this node has received for the tablet since the replica was opened.
    #[serde(default)]
    pub operations: u64,
}

/// A slave's report on itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlaveStatus {
    /// The slave's id, which is unique within the cluster.
    pub id: dkc_base::ids::SlaveId,
    /// The open listeners, each as `ADDRESS (protocol)`.
    pub listeners: Vec<String>,
    /// The state of the connection to each server.
    pub servers: Vec<ServerLink>,
    /// The number of application operations answered since the process started.
    pub operations: u64,
    /// The number of open application connections on all listeners.
    pub client_connections: u32,
    /// The latency of batches of application requests, from a batch's last byte to its last reply.
    #[serde(default)]
    pub latency: Latency,
    /// The upstreams from which the slave's pairs are migrating.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<UpstreamStatus>,
    /// The listen addresses of the pairs that have refused a command with `CROSSSLOT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cross_slot: Vec<String>,
    /// Whether a reload applies changed pairs. Earlier releases read their pairs only at start, and do not
    /// report this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reloads_pairs: bool,
    /// The partner of the slave's cluster, once the slave is ready to follow its promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partner: Option<PartnerLink>,
}

/// The counters of a pair's upstream (an existing memcached or Redis) since the slave started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpstreamStatus {
    /// The pair's listen address.
    pub listen: String,
    /// The upstream's address.
    pub address: NodeAddress,
    /// Whether writes also go to the upstream.
    pub writes: crate::config::UpstreamWrites,
    /// The number of keys that were looked up in the upstream.
    pub asked: u64,
    /// The number of keys that the upstream had.
    pub found: u64,
    /// The number of keys that were copied into the cluster.
    pub stored: u64,
    /// The number of keys whose lookup failed, or whose values could not be stored.
    pub failed: u64,
    /// The number of writes that were forwarded to the upstream.
    pub written: u64,
    /// The number of writes that did not reach the upstream.
    pub unwritten: u64,
    /// The seconds since a key was last found in the upstream, or since the start if none was found.
    pub nothing_found_s: u64,
    /// The reason why the last exchange with the upstream failed, if it did.
    pub error: Option<String>,
}

/// A slave's connection to one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerLink {
    /// The server's number (`No.`).
    pub number: MemberNo,
    /// The server's address.
    pub address: NodeAddress,
    /// Whether the connection is open and has completed its handshake.
    pub is_connected: bool,
    /// The reason why the last connection attempt failed, or `None` if it succeeded.
    pub error: Option<String>,
    /// The number of requests for this server that were relayed through another server, because no direct
    /// connection worked.
    #[serde(default)]
    pub relayed: u64,
    /// Whether any request was relayed in the last few seconds.
    #[serde(default)]
    pub is_relayed: bool,
}
