//! The control socket's words. A line that begins with `{` is a structured request and gets one JSON line;
//! any other line is a CHMPX word (`VERSION`, `SELFSTATUS`, …) and gets text, after which the connection is
//! closed.

use std::collections::BTreeMap;

use dkc_base::ids::{
    ClusterId, ClusterName, MemberNo, Namespace, NodeAddress, NodeId, NodeUuid, RingVersion, SlaveId,
    TabletId,
};
use dkc_kv::Reply;
use serde::{Deserialize, Serialize};

use crate::meta::{
    EnrolledSlave, MemberChange, MembershipOperation, Merge, NewToken, OperationId, TokenView,
};
use crate::ring::{Node, RingMap};
use crate::salvage::{SalvagedServer, SlotRange};
use crate::token::TokenId;
use crate::versions::{DiskFormats, ProgramVersions};

mod answer;
mod blob;
mod data;
mod exported;
mod health;
mod history;
mod latency;
mod replicas;
#[cfg(test)]
mod tests;

pub use blob::BadBase64;
pub use data::DataRequest;
pub use exported::{ExportedContent, ExportedRecord};
pub use health::{Health, PeerHealth};
pub use history::{HEAT_RANGES, HotSlot, PastEvent, SAMPLE_S, Sample};
pub use latency::{LATENCY_BOUNDS_US, Latency};
pub use replicas::{
    Comparison, FailedEntry, ReplicaChecksum, ReplicaProblems, ReplicaRequest, StoppedReplica,
};

pub use crate::meta::MetaView;

/// Longest request line.
pub const CONTROL_LINE_MAX_BYTES: usize = 96 * 1024 * 1024;
/// Records of one `Import`, as the shell sends them; they are written at once, so that they share their
/// rounds.
pub const IMPORT_RECORDS: usize = 500;
/// Servers of one `RollCall`, whose answers have some megabytes together.
pub const ROLL_CALL_MAX: usize = 64;

/// One line of JSON on the control socket; answered with one line, a `ControlReply`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum ControlRequest {
    /// This node, from its own point of view. Never asks another node.
    Status {
        /// A server of a large ring may leave out what the voters of the meta group say: see
        /// `ServerStatus::is_brief`. Earlier releases ignore it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_brief: bool,
    },
    /// The ring map this node knows.
    Ring,
    /// Found the cluster from the configured founders. Idempotent; answered when every tablet has a leader.
    Found,
    /// Hand all leadership away, because this node will stop.
    PrepareStop,
    /// Read `node.yaml` again and take over the parameters that can change in a running node, and the pairs
    /// of a slave. Refused, and nothing is changed, when the file is bad, when something else in it differs
    /// from what is in use, or when a pair cannot listen where it should.
    Reload,
    /// Take over changed certificates now instead of within seconds. Refused when they cannot be used.
    ReloadCertificates,
    /// One key-value operation, routed to its leader. Bytes are given as text where they are UTF-8, else as
    /// base64.
    Data(DataRequest),
    /// A page of keys with all that they hold.
    Export {
        /// Whose keys.
        namespace: Namespace,
        /// Only keys that begin with this.
        prefix: Blob,
        /// Where to go on: what the last page's `next` said.
        cursor: Option<String>,
    },
    /// Writes records of an export. Some may have been written when it fails; to do it again is harmless.
    Import {
        /// Into which namespace.
        namespace: Namespace,
        /// In the order of the export.
        records: Vec<ExportedRecord>,
        /// A key that exists stays as it is; otherwise it is replaced.
        keeps_existing: bool,
    },
    /// Takes the state of all tablets of the cluster at one moment; the servers keep it while it is read.
    Cut {
        /// Random, below 2^56: the beginning of the cut's id.
        id: u64,
    },
    /// A page of a tablet's records, of a cut that this node keeps.
    CutPage {
        /// Which cut.
        id: u64,
        /// Which tablet.
        tablet: TabletId,
        /// Where to go on: what the last page's `next` said.
        cursor: Option<String>,
    },
    /// No backup reads the cut any more. Idempotent.
    EndCut {
        /// Which cut.
        id: u64,
    },
    /// What this stopped server has; only a process that reads the directory of one answers (`dkcd salvage`).
    Salvage,
    /// A page of what such a process reads, of these slots of a tablet.
    SalvagePage {
        /// Which tablet.
        tablet: TabletId,
        /// Records of other slots are left out.
        slots: Vec<SlotRange>,
        /// Where to go on: what the last page's `next` said.
        cursor: Option<String>,
    },
    /// Such a process ends.
    EndSalvage,
    /// Prometheus text.
    Metrics,
    /// What the node did, up to this moment.
    History {
        /// Seconds since the Unix epoch.
        from_s: u64,
        /// What one sample of the answer covers.
        step_s: u64,
    },
    /// A CHMPX word with its parameters; answers `ControlReply::Text`.
    Word {
        /// As it was typed; case does not matter.
        line: String,
    },
    /// Members, merge and operation as this node knows them. Never asks another node.
    Meta,
    /// Takes the lock for a membership operation, for the whole cluster. Idempotent for the same id; refused
    /// with the name of who holds it.
    BeginOperation {
        /// Chosen by the caller, so that a retry is the same operation.
        id: OperationId,
        /// For the refusal that others get, as in `ann@admin1`.
        holder: String,
        /// In the operator's words.
        what: String,
    },
    /// The holder of a membership operation lives. Said at every server, every `HOLDER_SPEAKS_MS`, first
    /// before it takes the lock.
    HoldOperation {
        /// The id that it begins it with.
        id: OperationId,
    },
    /// Gives it back. Idempotent.
    EndOperation {
        /// The id it was begun with.
        id: OperationId,
    },
    /// The identity of a slave is of no use from now on, at any server. Idempotent.
    RevokeSlave {
        /// The identity.
        uuid: NodeUuid,
        /// The slave's id, for the refusal that it gets.
        id: SlaveId,
        /// Who revokes it, as in `ann@admin1`.
        by: String,
    },
    /// From now on a slave can enrol with this token. Idempotent for the same token.
    IssueToken {
        /// Without its secret.
        token: NewToken,
    },
    /// A token enrols nobody any more; slaves that it has enrolled stay. Idempotent.
    RevokeToken {
        /// Which one.
        id: TokenId,
        /// Who revokes it, as in `ann@admin1`.
        by: String,
    },
    /// Tokens and the slaves that they enrolled, as this node knows them, and the slaves that are connected
    /// to it.
    Tokens {
        /// Without tokens, and of the enrolled slaves only those that are connected. Earlier releases ignore
        /// it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_brief: bool,
    },
    /// The program that this node runs, which machines with a token may fetch at the node port.
    Program,
    /// One change of members. While an operation runs, only changes that name it are carried out.
    Change {
        /// The operation that the change belongs to; `None` is refused while one runs.
        operation: Option<OperationId>,
        /// What is changed.
        change: MemberChange,
    },
    /// Asks other servers for their status, as far as this one is connected to them.
    RollCall {
        /// `ROLL_CALL_MAX` at most.
        nodes: Vec<NodeId>,
    },
    /// Inspects or repairs this server's replica of a tablet.
    Replica {
        /// Which tablet.
        tablet: TabletId,
        /// What to do.
        request: ReplicaRequest,
    },
}

impl ControlRequest {
    /// With all members.
    pub const STATUS: ControlRequest = ControlRequest::Status { is_brief: false };
}

/// A key or value in JSON: plain text where it is UTF-8, else base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blob {
    /// Bytes that are UTF-8.
    Text(String),
    /// RFC 4648, standard alphabet, padded.
    Base64(String),
}

/// The answer to a `ControlRequest`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlReply {
    /// To `Status`. Boxed, because it is far larger than the others.
    Status(Box<NodeStatus>),
    /// To `Ring`; `None` until this node knows one.
    Ring(Option<RingMap>),
    /// Carried out; nothing else to say.
    Ok,
    /// What was taken over; nothing when all was in use already.
    Reloaded {
        /// The names of parameters, and `pairs`.
        changed: Vec<String>,
    },
    /// The outcome of a key-value operation.
    #[serde(with = "data")]
    Data(Reply),
    /// A page of an export.
    Exported {
        /// May be none although there are more.
        records: Vec<ExportedRecord>,
        /// Give this to the next request; `None` after the last page.
        next: Option<String>,
    },
    /// To `Cut`.
    Cut {
        /// For its pages.
        id: u64,
        /// Every tablet once.
        parts: Vec<CutPart>,
        /// Of the ring map.
        ring_version: RingVersion,
        /// By the clock of the server that took it; milliseconds since the Unix epoch.
        taken_at_ms: u64,
    },
    /// To `CutPage` and `SalvagePage`; `None` if this node does not keep that cut of that tablet, or no
    /// longer does.
    CutPage(Option<CutPage>),
    /// To `Salvage`.
    Salvaged(Box<SalvagedServer>),
    /// All records of an import are written, but for those of keys that exist and were to stay.
    Imported {
        /// The keys that stayed as they were.
        kept: Vec<Blob>,
    },
    /// To `Word` and `Metrics`.
    Text(String),
    /// `None` until the cluster is founded as far as this node knows.
    Meta(Option<Box<MetaView>>),
    /// To `History`.
    History(Vec<Sample>),
    /// To `Tokens`.
    Tokens(Box<TokensView>),
    /// To `RollCall`: those that have answered.
    Roll(Vec<Present>),
    /// To `ReplicaRequest::ReadEntry`.
    FailedEntry(FailedEntry),
    /// To `ReplicaRequest::Compare`.
    Compared(Comparison),
    /// To `Program`.
    Program(ProgramView),
    /// A node was registered, or had been before.
    Registered {
        /// The id it has; on a retry the one of the first time.
        node_id: NodeId,
    },
    /// Refused or failed; nothing was changed unless `is_outcome_unknown`.
    Error {
        /// For people.
        message: String,
        /// The change may or may not have happened: observe before anything is done again.
        is_outcome_unknown: bool,
        /// No server could carry it out, whatever was asked: the state of the cluster says why.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_unreachable: bool,
    },
}

impl ControlReply {
    /// A refusal that changed nothing.
    pub fn refusal(message: impl Into<String>) -> ControlReply {
        ControlReply::Error { message: message.into(), is_outcome_unknown: false, is_unreachable: false }
    }

    /// The change may or may not have happened.
    pub fn unknown(message: impl Into<String>) -> ControlReply {
        ControlReply::Error { message: message.into(), is_outcome_unknown: true, is_unreachable: false }
    }
}

/// Tokens and slaves, as one server knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokensView {
    /// Living ones and dead ones that are remembered, by id.
    pub tokens: Vec<TokenView>,
    /// Slaves that a token enrolled, by identity.
    pub enrolled: BTreeMap<NodeUuid, EnrolledSlave>,
    /// Where slaves of any origin are connected from, by identity.
    #[serde(default)]
    pub connected: BTreeMap<NodeUuid, String>,
    /// When the certificates of these end, in seconds since the Unix epoch. Another server may have signed
    /// newer ones.
    #[serde(default)]
    pub certificates_until_s: BTreeMap<NodeUuid, i64>,
}

/// A server's answer to a roll call. It gives one only if it is kept running, did not fail the last time, and
/// can use the certificate on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Present {
    /// Brief, and without the configuration in use.
    pub status: NodeStatus,
    /// Brief.
    pub tokens: TokensView,
    /// SHA-256 of `node.yaml` as it is on the disk, in hex.
    pub config_digest: String,
}

/// An executable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramView {
    /// SHA-256 in hex.
    pub digest: String,
    /// Its size.
    pub bytes: u64,
    /// As `uname -m` prints it.
    pub architecture: String,
}

/// Who keeps a tablet of a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutPart {
    /// The tablet.
    pub tablet: TabletId,
    /// Its leader when the cut was taken.
    pub node: NodeId,
}

/// Records of one tablet and one namespace, as they were when a cut was taken.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutPage {
    /// Of all these records.
    pub namespace: Namespace,
    /// May be none although there are more.
    pub records: Vec<ExportedRecord>,
    /// Give this to the next request; `None` after the last page.
    pub next: Option<String>,
}

/// A replica on its way from this node to another, while a merge runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The tablet whose state is sent.
    pub tablet: TabletId,
    /// The receiver, a learner.
    pub to: NodeId,
    /// Of the snapshot, since this transfer began.
    pub bytes_sent: u64,
    /// An estimate; what is written meanwhile is not in it.
    pub bytes_total: u64,
    /// Since the transfer began, as measured here.
    pub bytes_per_s: u64,
}

/// What a node says of itself and of what it sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Version of the program, as in `dkc --version`.
    pub release: String,
    /// Name in `node.yaml`.
    pub cluster: ClusterName,
    /// Identity of the cluster, in certificates and every Hello.
    pub cluster_id: ClusterId,
    /// Identity of the data directory.
    pub node_uuid: NodeUuid,
    /// Process number on its host.
    pub pid: u32,
    /// Since the process started.
    pub uptime_s: u64,
    /// What only a server or only a slave can say.
    pub role: RoleStatus,
    /// Of the newest ring map this node knows; 0 before it knows one.
    pub ring_version: RingVersion,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    /// What it may use; 0 where nothing is configured for the whole process.
    #[serde(default)]
    pub memory_max_bytes: u64,
    /// Open connections at the node port, or of applications to a slave.
    pub connections: u32,
    /// The text of the configuration in use: that of the last start, with what was reloaded since. Text, so
    /// that another release with other parameters can be asked for its status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_in_use: Option<String>,
    /// The certificate that new connections use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateStatus>,
    /// `None` in the words of a release before this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<RunningProgram>,
}

impl NodeStatus {
    /// See `ServerStatus::is_brief`.
    pub fn is_brief(&self) -> bool {
        matches!(&self.role, RoleStatus::Server(server) if server.is_brief)
    }
}

/// The program that a node runs, which is not what its link names after a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningProgram {
    /// The first 16 hex digits of its SHA-256, by the directory that it lies in; `None` for one that was not
    /// deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// What it speaks and reads.
    pub versions: ProgramVersions,
    /// What is on a server's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskFormats>,
}

/// The certificate that a node uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// In hex.
    pub serial: String,
    /// The server that signed it; `None` for the cluster's CA.
    pub issuer: Option<NodeUuid>,
    /// Seconds since the Unix epoch.
    pub from_s: i64,
    /// Seconds since the Unix epoch.
    pub until_s: i64,
    /// What a slave may use; empty for servers.
    pub namespaces: Vec<Namespace>,
    /// Why its renewal, which is due, has failed.
    pub trouble: Option<String>,
}

/// The part of a status that depends on the role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "there is one, inside the box of `ControlReply::Status`")]
pub enum RoleStatus {
    /// Of a node that holds replicas.
    Server(ServerStatus),
    /// Of a node beside applications.
    Slave(SlaveStatus),
}

/// What a server sees of the ring. Everything but its own replicas may lag behind the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerStatus {
    /// `No.` of the inventory.
    pub number: MemberNo,
    /// Its Raft id.
    pub node_id: NodeId,
    /// Its node port.
    pub address: NodeAddress,
    /// True once the cluster has been founded as far as this node knows.
    pub is_founded: bool,
    /// `None` while this node knows of no leader of the meta group.
    pub meta_leader: Option<NodeId>,
    /// Every server as this node sees it.
    pub members: Vec<MemberView>,
    /// `members` has only this server and those that it is connected to, and `merge` is left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_brief: bool,
    /// The replicas this node holds.
    pub tablets: Vec<TabletStatus>,
    /// Tablets (all of them) that have no leader as far as this node can tell.
    pub tablets_without_leader: Vec<TabletId>,
    /// Further server failures that every tablet would survive.
    pub tolerates: u32,
    /// On the file system of the data directory, for the service's user.
    pub disk_free_bytes: u64,
    /// The log stopped acknowledging (full disk): why.
    pub trouble: Option<String>,
    /// The merge that runs, as far as this node knows.
    #[serde(default)]
    pub merge: Option<Merge>,
    /// The membership operation that runs: who does what.
    #[serde(default)]
    pub operation: Option<MembershipOperation>,
    /// For how long this node has not heard the holder of that operation. `None` while it cannot tell: it has
    /// started a moment ago, or the holder does not say that it lives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder_silent_ms: Option<u64>,
    /// The voters of the meta group; earlier releases name none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub meta_voters: Vec<NodeId>,
    /// Replicas that this node is sending.
    #[serde(default)]
    pub transfers: Vec<Transfer>,
    /// What it had to do since the process started.
    #[serde(default)]
    pub served: Served,
    /// `None` in the words of a release before this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// What its replicas take.
    #[serde(default)]
    pub state: StateSize,
    /// Of the tablets that it leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<QuotaStatus>,
    /// Replicas that have stopped or that differ from each other.
    #[serde(default, skip_serializing_if = "ReplicaProblems::is_empty")]
    pub replica_problems: ReplicaProblems,
}

/// The replicas of a server: what lives, and the files it is in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSize {
    /// About what the records have.
    pub live_bytes: u64,
    /// With what was replaced and is not cleared away yet; without the Raft log.
    pub disk_bytes: u64,
    /// The free space below which the server takes no more data; 0 if it does not say.
    #[serde(default)]
    pub reserve_bytes: u64,
}

/// A command of `DataRequest::Run` beside those of RESP: the version of a key, whatever it holds.
pub const VERSION_WORD: &str = "VERSION";

/// A namespace with a quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaStatus {
    /// Its name.
    pub namespace: Namespace,
    /// Of the whole namespace.
    pub quota: dkc_kv::quota::Quota,
    /// As a quota counts.
    pub bytes: u64,
    /// Keys, ever.
    pub evicted: u64,
}

/// What a server had to do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// Read requests that were taken.
    pub reads: u64,
    /// Write requests that were taken.
    pub writes: u64,
    /// From the proposal of a write by this node as its leader to its answer.
    pub write_latency: Latency,
}

/// A member and what this node sees of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// As in the ring map.
    pub node: Node,
    /// Answered within the last few heartbeats (itself: always).
    pub is_up: bool,
    /// For how long this node has had no connection to it, at most since this node has started; `None` for
    /// one that is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// Tablets that it leads, as far as this node can tell.
    pub leaders: u32,
    /// Replicas that the ring map gives it.
    pub replicas: u32,
}

/// A replica on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletStatus {
    /// Which tablet.
    pub tablet: TabletId,
    /// `None` while this node knows of no leader.
    pub leader: Option<NodeId>,
    /// Raft term of the replica.
    pub term: u64,
    /// Last entry in this node's log, committed or not.
    pub last_index: u64,
    /// Last entry that changed the rows.
    pub applied_index: u64,
    /// Live records, and expired ones that are not removed yet.
    pub records: u64,
    /// Keys and values of the records that are counted in `records`.
    #[serde(default)]
    pub bytes: u64,
    /// Requests that this node was given for it since the replica was opened.
    #[serde(default)]
    pub operations: u64,
}

/// What a slave says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlaveStatus {
    /// Unique in the inventory of the cluster.
    pub id: dkc_base::ids::SlaveId,
    /// `ADDRESS (protocol)` of each listener that is open.
    pub listeners: Vec<String>,
    /// Each server and whether a connection to it is open.
    pub servers: Vec<ServerLink>,
    /// Operations answered to applications since the process started.
    pub operations: u64,
    /// Open connections of applications, all listeners together.
    pub client_connections: u32,
    /// From the last byte of what an application has sent together to the last answer.
    #[serde(default)]
    pub latency: Latency,
    /// The stores that its pairs move away from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<UpstreamStatus>,
    /// Where the pairs listen that have refused a command with `CROSSSLOT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cross_slot: Vec<String>,
    /// Its program takes over other pairs when it reloads. Earlier ones read them only when they start, and
    /// do not say this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reloads_pairs: bool,
}

/// An existing memcached or Redis behind a pair, and what was found there since the slave started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpstreamStatus {
    /// Where the pair listens.
    pub listen: String,
    /// Where the upstream does.
    pub address: NodeAddress,
    /// Whether it is notified of writes.
    pub writes: crate::config::UpstreamWrites,
    /// Keys that it was asked for.
    pub asked: u64,
    /// Keys that it had.
    pub found: u64,
    /// Keys that were stored in the cluster.
    pub stored: u64,
    /// Keys that it did not answer for, or whose values could not be stored.
    pub failed: u64,
    /// Writes that it was told of.
    pub written: u64,
    /// Writes that did not reach it.
    pub unwritten: u64,
    /// For how long nothing was found there; from the start on if nothing ever was.
    pub nothing_found_s: u64,
    /// Why the last exchange with it failed.
    pub error: Option<String>,
}

/// A slave's connection to one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerLink {
    /// `No.` of the server.
    pub number: MemberNo,
    /// Where it connects to.
    pub address: NodeAddress,
    /// The handshake is done and the connection is open.
    pub is_connected: bool,
    /// Why the last attempt failed; `None` after one that did not.
    pub error: Option<String>,
    /// Requests to it that another server passed on, because no connection to it was of use.
    #[serde(default)]
    pub relayed: u64,
    /// Some of them in the last seconds.
    #[serde(default)]
    pub is_relayed: bool,
}
