//! Defines the protocol between nodes. One TLS connection carries many concurrent requests as frames:
//!
//! ```text
//! u32 length of the rest (big endian) | u8 version | u8 kind | u64 request id | u16 group | body
//! ```
//!
//! Client requests, their answers and a few small bodies have a hand-written, big-endian layout. Handshakes,
//! ring maps and enrolments use postcard (see `body.rs`). Tests compare the encodings with fixed bytes, so
//! that they cannot change by accident.

use bytes::Bytes;
use dkc_base::ids::{ClusterId, ClusterName, GroupId, Namespace, NodeId, NodeUuid, RingVersion, SlaveId};
use dkc_kv::{Capability, Command, Reply, Write};
use serde::{Deserialize, Serialize};

use crate::ring::Node;
use crate::token::{Secret, TokenId};

mod body;
mod frame;
pub mod gets;
mod peer_message;
pub mod sources;
#[cfg(test)]
mod tests;

pub use body::{
    BadBody, decode_answers, decode_invalidate, decode_read_index, decode_ring, decode_ring_difference,
    decode_ring_watch, encode_answers, encode_invalidate, encode_read_index, encode_ring,
    encode_ring_difference, encode_ring_watch,
};
pub use frame::{BadFrame, FrameDecoder, encode_with, header};
pub use peer_message::PeerMessage;

/// The newest version of the protocol. The version covers frames, bodies and the meaning of each kind.
/// It is the version of the newest [`Capability`] or of the newest message, whichever is higher.
pub const WIRE_VERSION: u8 = {
    let (feature, message) = (Capability::NEWEST.wire_version(), WIRE_VERSION_WITNESSES);
    if feature > message { feature } else { message }
};
/// The version of the previous release, so that a cluster can be upgraded one node at a time.
pub const WIRE_VERSION_OLDEST: u8 = 21;
/// The version in the frames of a connection that negotiates none, such as an enrolment.
pub const WIRE_VERSION_UNNEGOTIATED: u8 = 1;
/// The first version with `Kind::TermQuery` and `Kind::Witnessed`.
pub const WIRE_VERSION_WITNESSES: u8 = 22;
/// From this version on, `Reads` may have [`READS_MAX`] reads, and its replies are from moments in their
/// order. It is also the first version with `Kind::AfterWrite`.
pub const WIRE_VERSION_ORDERED_READS: u8 = 22;
/// The first version with `Kind::Chained`.
pub const WIRE_VERSION_CHAINS: u8 = 22;
/// The first version with `Kind::Survey`.
pub const WIRE_VERSION_SURVEYS: u8 = 22;
/// The first version with `FeedRequest::Link`.
pub const WIRE_VERSION_LINK_STATE: u8 = 22;
/// The first version with `NamespaceAct::Scan`.
pub const WIRE_VERSION_SCANS: u8 = 22;
/// The largest number of writes in one `Run`.
pub const RUN_MAX: usize = 128;
/// The largest number of reads in one `Reads`. Each value is at most `REPLY_BOUNDED_MAX_BYTES`, so the answer
/// has at most 8 MiB of values.
pub const READS_MAX: usize = 128;
/// The most reads that a router puts into one `Reads` if they need no order. Every wire version accepts them.
pub const UNORDERED_READS_MAX: usize = 32;
/// The size of a frame's header, which consists of length, version, kind, id and group.
pub const HEADER_BYTES: usize = 4 + 1 + 1 + 8 + 2;
/// The largest frame after the `Hello` was accepted. It fits the largest value with its headers. Raft
/// snapshots and batches of log entries are split to stay below it.
pub const FRAME_MAX_BYTES: usize = 80 * 1024 * 1024;
/// The largest Raft append, chunk of a snapshot or answer. Each may carry the largest write, and the reply of
/// a script that returns the largest value twice.
pub const DOUBLE_ANSWER_FRAME_MAX_BYTES: usize = FRAME_MAX_BYTES + 2 * dkc_kv::VALUE_MAX_BYTES_LIMIT;
/// The largest value in a reply if [`Request::reply_is_bounded`] is set. For a larger value, only its size is
/// returned.
pub const REPLY_BOUNDED_MAX_BYTES: usize = 64 * 1024;
/// The largest frame before the `Hello` was accepted, so that an unauthenticated peer costs little memory.
pub const FRAME_MAX_BYTES_BEFORE_HELLO: usize = 4 * 1024;

/// The type of a frame's body. The numbers are part of the protocol and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// The first frame from the connecting node. The body is a [`Hello`].
    Hello = 1,
    /// The accepting node's own [`Hello`]. After this frame, [`FRAME_MAX_BYTES`] applies. The frame's id is
    /// the incarnation of the node's data directory.
    HelloAccepted = 2,
    /// The connection is refused and will be closed: the body is a `Refusal`.
    Refused = 3,
    /// A `Request` from a slave or another server.
    Request = 10,
    /// The `Answer` to a `Request`, with its id.
    Answer = 11,
    /// Asks for the ring map once it is newer than a version.
    RingWatch = 12,
    /// The answer to `RingWatch`: a ring map.
    RingIs = 13,
    /// A slave's request to renew its certificate. The body is a signing request (PKCS#10, DER).
    Certify = 14,
    /// The answer to `Certify`. The body is a `CertifyOutcome`.
    CertifyAnswer = 15,
    /// The first frame to a peer without a certificate. It holds the cluster's CA certificates (PEM), which
    /// the peer checks against its token.
    AnchorsAre = 16,
    /// An `EnrolRequest`, which is the only request that a peer without a certificate may send.
    Enrol = 17,
    /// An `EnrolAnswer`, after which the connection is closed.
    EnrolAnswer = 18,
    /// A `Relay` from a slave to any server, answered with an `Answer`.
    Relay = 19,
    /// Raft log entries or a heartbeat.
    RaftAppend = 20,
    /// A Raft vote or pre-vote request.
    RaftVote = 21,
    /// A leadership transfer, which asks a follower to start an election at once.
    RaftTransfer = 22,
    /// A chunk of a Raft snapshot.
    RaftSnapshot = 23,
    /// A meta command that a server forwards to the meta group's leader.
    MetaPropose = 24,
    /// The answer to a request between servers. The meaning of the body depends on the request.
    PeerAnswer = 25,
    /// A request between servers that is not part of Raft, such as a roll call, a lineage report or gossip.
    PeerControl = 26,
    /// A `ReadAny` from a slave to any replica, answered with an `Answer`.
    ReadAny = 27,
    /// A replica asks its leader for the log index that covers all acknowledged writes. The `PeerAnswer`
    /// holds that index as a u64, or is empty if the receiver is not the leader.
    ReadIndex = 28,
    /// A slave's batch of `Reads` for one tablet. The `Answer` frame holds one answer per read.
    Reads = 29,
    /// A keep-alive for a connection on which nothing was received for a while. If no answer arrives, the
    /// sender closes the connection.
    Ping = 30,
    /// The answer to `Ping`, with its id.
    Pong = 31,
    /// Notifies a slave that records have changed which it read on this connection with `is_tracked`. The
    /// body holds the fingerprints of their keys, or is empty to invalidate all of them. The frame is not a
    /// reply and gets none.
    Invalidate = 32,
    /// The answer to `RingWatch` as a [`RingDifference`](crate::ring::RingDifference), if the server still
    /// has the version of the map that the watcher named.
    RingDiffers = 33,
    /// Asks whether the server still leads the frame's Raft group, because a request to it is slow. It has no
    /// body and no request id.
    ProgressQuery = 34,
    /// The answer to `ProgressQuery`: a `Progress`.
    ProgressIs = 35,
    /// A slave's `Run` of writes for one tablet. The `Answer` frame may answer only the first few writes, in
    /// which case the rest were not started.
    Run = 36,
    /// A [`FeedRequest`](crate::feed::FeedRequest) from a slave or from the other cluster of a primary and
    /// its standby. The `PeerAnswer` holds the reply.
    Feed = 37,
    /// A leader or a slave asks a server for its terms. The body lists groups, each as a u16. The
    /// `PeerAnswer` has a u64 for each. It is 0 if the server takes no part in that group, and for a slave
    /// with `read=lease`. Since wire version 22.
    TermQuery = 38,
    /// A slave's [`SlaveSurvey`]. The `PeerAnswer` lists a [`SurveyAnswer`] for each slave that was asked.
    /// Since wire version 22.
    Survey = 39,
    /// A server passes the question of a survey to a slave. Since wire version 22.
    SurveyQuestion = 40,
    /// The answer to `SurveyQuestion`, with its id. Since wire version 22.
    SurveyAnswer = 41,
    /// A slave's [`Witnessed`] read, which is answered like the frame inside it. Since wire version 22.
    Witnessed = 42,
    /// A slave's reads that come [`AfterWrite`], which are answered like the frame inside. Since wire version
    /// 22.
    AfterWrite = 43,
    /// A slave's [`Chained`] writes, which are answered like the frame inside. Since wire version 22.
    Chained = 44,
}

/// Identifies a write of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteId {
    /// The session's id.
    pub session: u64,
    /// The write's number in the session.
    pub sequence: u64,
}

/// Reads that start once the server has sent the reply to a write. The write's `Request` comes after this
/// frame, on the same connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AfterWrite {
    /// The write that the reads follow.
    pub write: WriteId,
    /// The kind of the frame inside, which is `Reads` or `Witnessed`.
    pub kind: Kind,
    /// The body of the frame inside.
    pub body: Bytes,
}

/// A frame of writes in a *chain*. The sender may send the next frame of the chain before this one is
/// answered. Only first attempts are chained.
///
/// The leader answers `Busy` unless every write of the previous frame gets its reply from a log entry. If
/// that frame is a transaction, its reply must be an array, because the sender may otherwise repeat its
/// commands. The leader may also answer `Busy` to a later frame with fewer than [`RUN_MAX`] commands, if that
/// frame is not worth an extra entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chained {
    /// The first write of the previous frame, which has the same connection and tablet.
    pub previous: Option<WriteId>,
    /// The kind of the frame inside, which is `Request` or `Run`.
    pub kind: Kind,
    /// The body of the frame inside.
    pub body: Bytes,
}

/// A `Request` or `Reads` whose sender asks other voters for their term. The sender uses the answer only if
/// they all report `term`. If they form a majority with the leader of that term, it need not ask anyone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witnessed {
    /// The term that the witnesses must report.
    pub term: u64,
    /// The servers that the sender asks.
    pub witnesses: Vec<NodeId>,
    /// The kind of the frame inside.
    pub kind: Kind,
    /// The body of the frame inside.
    pub body: Bytes,
}

/// A server's report on a Raft group for which a request is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Progress {
    /// The server does not lead the group, or a majority has stopped answering it.
    NotLeading = 0,
    /// The server leads, and is waiting for a majority to store log entries.
    Replicating = 1,
    /// The server leads, and either its whole log is committed or a majority is still storing a large entry.
    /// Any delay is the time that commands take to run or to transfer.
    Executing = 2,
}

/// One message on a connection. Its encoded size is [`HEADER_BYTES`] plus the size of the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The type of the body.
    pub kind: Kind,
    /// The request id, which the answer repeats. The sender keeps it unique among its pending requests on the
    /// connection.
    pub id: u64,
    /// The Raft group that the frame concerns. Frames that concern no group name the meta group.
    pub group: GroupId,
    /// The body. In a received frame, it is a slice of the read buffer.
    pub body: Bytes,
}

/// The first message in each direction. Each node checks the peer's cluster and identity against the peer's
/// certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's cluster, which must equal the receiver's.
    pub cluster: ClusterId,
    /// The node's UUID, the same as in its certificate's SAN URI.
    pub node: NodeUuid,
    /// The sender's Raft id, or 0 for a slave.
    pub node_id: NodeId,
    /// The version of the sender's newest ring map, or 0 if it has none.
    pub ring_version: RingVersion,
    /// The sender's release, for display only.
    pub release: String,
}

/// The reason why a connection was refused. It is shown in the log and by `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The peer belongs to another cluster.
    ForeignCluster,
    /// The connecting node was permanently removed from the cluster.
    Removed,
    /// The connecting server is neither in the refusing node's ring map nor in its configuration. A slave
    /// never gets this refusal.
    UnknownNode,
    /// The peer uses an unsupported wire version.
    WireVersion {
        /// The wire version of the refusing node.
        ours: u8,
    },
    /// The node has reached its limit for connections of this kind.
    Full {
        /// The refusing node's value of the parameter `connections_max`.
        connections_max: u32,
    },
    /// Another reason, as a human-readable message.
    Other(String),
}

/// A question that a server passes to the connected slaves which may use a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlaveSurvey {
    /// The namespace, which the asking slave must be allowed to use too.
    pub namespace: Namespace,
    /// The slaves that have already answered.
    pub except: Vec<NodeUuid>,
    /// The question, which only slaves understand.
    pub question: Bytes,
}

/// One slave's answer to a [`SlaveSurvey`], or the reason why it has given none.
pub type SurveyAnswer = (NodeUuid, Result<Bytes, String>);

/// The outcome of a slave's signing request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertifyOutcome {
    /// The new certificate and its issuer's certificate, in PEM.
    Chain(String),
    /// The request was not signed, for the given reason.
    Refused(String),
}

/// A machine's request to enrol as a slave with a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolRequest {
    /// The cluster that the token names.
    pub cluster: ClusterId,
    /// The token's id.
    pub token: TokenId,
    /// The token's secret.
    pub secret: Secret,
    /// A signing request (PKCS#10, DER). The slave's identity is derived from the public key in it.
    pub request: Vec<u8>,
}

/// The identity and configuration that a newly enrolled slave receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// The cluster's name, used in messages and paths.
    pub cluster: ClusterName,
    /// The slave's identity.
    pub node: NodeUuid,
    /// The slave's id, as shown to operators.
    pub slave: SlaveId,
    /// The namespaces that the slave may use.
    pub namespaces: Vec<Namespace>,
    /// The slave's certificate and its issuer's certificate, in PEM.
    pub chain: String,
    /// The servers that the slave contacts first.
    pub servers: Vec<Node>,
    /// The parameters of the cluster, as in the `parameters` of `node.yaml`.
    pub parameters: String,
}

/// The outcome of an `EnrolRequest`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolAnswer {
    /// The machine is now enrolled as a slave.
    Enrolled(Box<Enrolment>),
    /// The enrolment was refused, for the given reason.
    Refused(String),
    /// This server cannot enrol the machine now. The machine may try another server, or retry later.
    NotNow(String),
}

/// A key-value command on its way to a tablet's leader. The group in the frame's header names the tablet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The version of the ring map with which the sender routed the request. The server does not check it,
    /// and relies on `epoch` instead.
    pub ring_version: RingVersion,
    /// The tablet's epoch in that ring map.
    pub epoch: u32,
    /// The session with which the tablet deduplicates retried writes (`dkc_tablet::Item`). It is 0 for reads.
    pub session: u64,
    /// The write's number within its session, counted from 1.
    pub sequence: u64,
    /// The sender has received the answers for all lower sequences of the session, so the tablet may discard
    /// their stored replies.
    pub answered_below: u64,
    /// Whether an earlier attempt with the same sequence may have been applied.
    pub is_retry: bool,
    /// Whether a value above [`REPLY_BOUNDED_MAX_BYTES`] is replaced by [`Answer::TooLarge`].
    ///
    /// This also applies to a write that returns a record, which the sender can read afterwards.
    pub reply_is_bounded: bool,
    /// Whether the sender caches the record and wants one `Kind::Invalidate` when it changes.
    pub is_tracked: bool,
    /// How long the server may wait before it starts the command. It does not limit a command that has
    /// started, for which the sender may wait longer (`Kind::ProgressQuery`).
    pub timeout_ms: u32,
    /// The command. The server checks that the slot of its key belongs to the tablet.
    pub command: Command,
}

/// A request that a server forwards to a leader which the sender cannot reach.
///
/// The request is forwarded unchanged, so its session and sequence still ensure that it is applied only once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relay {
    /// The server that the sender believes to be the leader.
    pub leader: NodeId,
    /// The request to forward.
    pub request: Request,
}

/// A read that any replica may answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadAny {
    /// The staleness bound. The answer reflects every write that was acknowledged longer ago than this.
    pub staleness_max_ms: u32,
    /// The read, in the same form as for the leader.
    pub request: Request,
}

/// A batch of reads for one tablet. Each read gets one answer (see [`encode_answers`]), in which a large
/// value is always replaced by its size (see [`Request::reply_is_bounded`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reads {
    /// See [`Request::epoch`].
    pub epoch: u32,
    /// See [`Request::timeout_ms`].
    pub timeout_ms: u32,
    /// See [`Request::is_tracked`]. It applies to all reads of the batch.
    pub are_tracked: bool,
    /// The read commands, at most [`READS_MAX`].
    pub commands: Vec<Command>,
}

/// Writes to one tablet that must be applied in order. The leader admits writes until it has to refuse one,
/// and puts the admitted writes into one log entry like any other writes.
///
/// The reply (`encode_answers`) may have fewer answers than the run has writes. This attempt has not started
/// the remaining writes, but an earlier attempt may have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// As in `Request`.
    pub epoch: u32,
    /// As in `Request`, for all writes.
    pub session: u64,
    /// As in `Request`.
    pub answered_below: u64,
    /// As in `Request`, for all writes.
    pub is_retry: bool,
    /// As in `Request`.
    pub timeout_ms: u32,
    /// One to `RUN_MAX` writes, each with its sequence.
    pub writes: Vec<(u64, Write)>,
}

/// A server's answer to one attempt of a request. The router does not retry after `Reply`, `Refused` or
/// `TooLarge`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The tablet executed the command, now or for an earlier attempt.
    Reply(Reply),
    /// This attempt was not executed, and a retry would not help. An earlier attempt whose answer was lost
    /// may still have been applied.
    Refused(String),
    /// The write was not executed, because the tablet has no room for another session. It would accept the
    /// write without a session.
    ///
    /// This is encoded as a refusal with a fixed text.
    NoSession,
    /// The command was not executed. The sender should try `leader`, or fetch a newer ring map.
    NotLeader {
        /// The leader that the server knows of, or `None` during an election.
        leader: Option<NodeId>,
        /// The version of the answering server's ring map.
        ring_version: RingVersion,
    },
    /// The command was not executed, because its tablet, epoch or slot does not match the server's state.
    NotHere {
        /// The version of the answering server's ring map.
        ring_version: RingVersion,
    },
    /// The command was not executed, for example because a queue is full or the command waited too long. The
    /// sender should retry later.
    Busy,
    /// The command may or may not have been executed. A retry is safe if it has the same session and
    /// sequence.
    Unknown,
    /// The request had `reply_is_bounded` set, and the value exceeds `REPLY_BOUNDED_MAX_BYTES`.
    TooLarge {
        /// The size of the value. The sender can reserve this much memory and ask again.
        bytes: usize,
    },
}
