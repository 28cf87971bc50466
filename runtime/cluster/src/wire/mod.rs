//! The bytes between nodes. One TLS connection carries many requests at once:
//!
//! ```text
//! u32 length of the rest (big endian) | u8 version | u8 kind | u64 request id | u16 group | body
//! ```
//!
//! Hot bodies (client requests and answers) have a raw layout of their own; the rest is postcard. All numbers
//! of raw layouts are big endian. Golden-bytes tests pin every layout.

use bytes::Bytes;
use dkc_base::ids::{ClusterId, ClusterName, GroupId, Namespace, NodeId, NodeUuid, RingVersion, SlaveId};
use dkc_kv::{Command, Feature, Reply, Write};
use serde::{Deserialize, Serialize};

use crate::ring::Node;
use crate::token::{Secret, TokenId};

mod body;
mod frame;
pub mod sources;
#[cfg(test)]
mod tests;

pub use body::{
    BadBody, decode_answers, decode_invalidate, decode_read_index, decode_ring, decode_ring_difference,
    decode_ring_watch, encode_answers, encode_invalidate, encode_read_index, encode_ring,
    encode_ring_difference, encode_ring_watch,
};
pub use frame::{BadFrame, FrameDecoder, encode_with, header};

/// The newest version of what nodes say to each other: frames, bodies, and what a kind means.
pub const WIRE_VERSION: u8 = 12;
/// The oldest version that is still spoken: that of the release before, so that a cluster changes its program
/// node by node.
pub const WIRE_VERSION_OLDEST: u8 = 1;
/// The first version with `Kind::Relay`.
pub const WIRE_VERSION_RELAY: u8 = 2;
/// The first version with `Kind::ReadAny` and `Kind::ReadIndex`.
pub const WIRE_VERSION_READ_ANY: u8 = 3;
/// The first version with `Kind::Reads`.
pub const WIRE_VERSION_READS: u8 = 4;
/// The first version whose programs carry out what is about `kv::Recache`, and know namespaces with a tag.
/// Such a write is refused while a server speaks an older one, which would find it in its log.
pub const WIRE_VERSION_RECACHE: u8 = 4;
/// The first version with `Kind::Invalidate` and `Request::is_tracked`.
pub const WIRE_VERSION_TRACKING: u8 = 4;
/// The first version whose programs know scripts, messages and streams.
pub const WIRE_VERSION_SCRIPTS: u8 = 5;
/// The first version whose programs know `Feature::Settings`.
pub const WIRE_VERSION_SETTINGS: u8 = 6;
/// The first version whose servers know `Feature::Trees`.
pub const WIRE_VERSION_TREES: u8 = 11;
/// The first version whose servers know `Feature::PagedStrings`.
pub const WIRE_VERSION_PAGED_STRINGS: u8 = 12;
/// From this version on servers know `MetaCommand::Moved`.
pub const WIRE_VERSION_MOVED: u8 = 6;
/// The first version with `Kind::RingDiffers`.
pub const WIRE_VERSION_RING_DIFFERS: u8 = 7;
/// From this version on servers know `MetaCommand::RedeemTokenToPage`.
pub const WIRE_VERSION_PAGES: u8 = 8;
/// From this version on servers know `MetaCommand::PlannedMerge`.
pub const WIRE_VERSION_PLANS: u8 = 9;
/// The first version whose servers enforce the budget of a log entry, compare replicas and skip entries.
pub const WIRE_VERSION_SAFETY: u8 = 10;
/// The first version with `Kind::ProgressQuery`.
pub const WIRE_VERSION_PROGRESS: u8 = WIRE_VERSION_SAFETY;
/// The first version with `Kind::Run`.
pub const WIRE_VERSION_RUNS: u8 = 11;
/// The largest number of writes in one `Run`.
pub const RUN_MAX: usize = 128;
/// Most reads in one `Reads`: with bounded replies its answer has 2 MiB of values at most.
pub const READS_MAX: usize = 32;
/// Bytes before the body: length, version, kind, id, group.
pub const HEADER_BYTES: usize = 4 + 1 + 1 + 8 + 2;
/// Largest frame on a connection that has said Hello. Above the largest value plus headers; snapshot chunks
/// and append batches are cut to stay below.
pub const FRAME_MAX_BYTES: usize = 80 * 1024 * 1024;
/// The largest value in a reply to a request that wants it bounded; of a larger one only the size is
/// returned.
pub const REPLY_BOUNDED_MAX_BYTES: usize = 64 * 1024;
/// Largest frame before Hello has been accepted, so that an unauthenticated peer costs little memory.
pub const FRAME_MAX_BYTES_BEFORE_HELLO: usize = 4 * 1024;

/// The first version whose programs know such writes.
pub fn first_version_with(feature: Feature) -> u8 {
    match feature {
        Feature::Basic => WIRE_VERSION_OLDEST,
        Feature::Recache => WIRE_VERSION_RECACHE,
        Feature::Scripts => WIRE_VERSION_SCRIPTS,
        Feature::Settings => WIRE_VERSION_SETTINGS,
        Feature::Trees => WIRE_VERSION_TREES,
        Feature::PagedStrings => WIRE_VERSION_PAGED_STRINGS,
    }
}

/// What a frame's body is. Numbers are part of the protocol and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// First frame of the side that connects: a `Hello`.
    Hello = 1,
    /// First frame of the side that accepts: its own `Hello`. From here on the large frame limit counts.
    HelloAccepted = 2,
    /// The connection is refused and will be closed: the body is a `Refusal`.
    Refused = 3,
    /// A `Request` of a slave or of another server.
    Request = 10,
    /// The `Answer` to a `Request`, with its id.
    Answer = 11,
    /// Asks for the ring map once it is newer than a version.
    RingWatch = 12,
    /// The answer to `RingWatch`: a ring map.
    RingIs = 13,
    /// A slave asks for a renewed certificate: the body is a signing request (PKCS#10, DER).
    Certify = 14,
    /// The body is a `Certified`.
    CertifyAnswer = 15,
    /// First frame to a peer without a certificate: the CAs of the cluster (PEM), which it compares with its
    /// token.
    AnchorsAre = 16,
    /// All that a peer without a certificate may send: an `Enrol`.
    Enrol = 17,
    /// The body is an `EnrolAnswer`; the connection ends.
    EnrolAnswer = 18,
    /// A `Relay` of a slave to any server, answered with an `Answer`. Since wire version 2.
    Relay = 19,
    /// Entries or a heartbeat.
    RaftAppend = 20,
    /// A vote or a pre-vote.
    RaftVote = 21,
    /// Asks a follower to begin an election at once.
    RaftTransfer = 22,
    /// A chunk of a tablet's state.
    RaftSnapshot = 23,
    /// A meta command from another server, to be proposed by the meta leader.
    MetaPropose = 24,
    /// The answer to any of the Raft kinds; the body's meaning follows from the request.
    PeerAnswer = 25,
    /// A structured control request carried between servers (allstatus, forwarded commands).
    PeerControl = 26,
    /// A `ReadAny` of a slave to any replica, answered with an `Answer`. Since wire version 3.
    ReadAny = 27,
    /// A replica asks its leader up to which entry it has to have applied to know all that was acknowledged
    /// before. The answer is a `PeerAnswer`: u64 index, or nothing from who does not lead. Since wire
    /// version 3.
    ReadIndex = 28,
    /// `Reads` of a slave on one tablet, answered with an `Answer` that holds one for each of them. Since
    /// wire version 4.
    Reads = 29,
    /// Sent on a connection from which nothing was received for a while; without an answer it is closed.
    Ping = 30,
    /// The answer to `Ping`, with its id.
    Pong = 31,
    /// Records have changed that were read on this connection with `is_tracked`: the fingerprints of their
    /// keys, or nothing for all that was read. Answers no request, and is not answered. Since wire version 4.
    Invalidate = 32,
    /// The answer to `RingWatch` of a server that still has the asker's map: a `RingDifference`. Since wire
    /// version 7.
    RingDiffers = 33,
    /// Asks whether the server still leads the group, because a request to it is slow. It has no body and no
    /// id. Since wire version 10.
    ProgressQuery = 34,
    /// The answer to `ProgressQuery`: a `Progress`. Since wire version 10.
    ProgressIs = 35,
    /// A `Run` of a slave on one tablet. The `Answer` holds one answer for each of its first writes. Since
    /// wire version 11.
    Run = 36,
}

/// What a server reports about a group for which a request is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Progress {
    /// The server does not lead the group, or a majority has stopped answering it.
    NotLeading = 0,
    /// The server leads, and is waiting for a majority to store log entries.
    Replicating = 1,
    /// The server leads, and its whole log is committed. Any delay is the time that commands take to run.
    Executing = 2,
}

/// A unit on the wire. Encoded it takes `HEADER_BYTES` plus its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// What the body is.
    pub kind: Kind,
    /// Chosen by the side that asks, unique among its open requests of the connection; an answer repeats it.
    pub id: u64,
    /// The Raft group concerned; the meta group where none is.
    pub group: GroupId,
    /// A slice of the buffer that it was read into.
    pub body: Bytes,
}

/// The first frame of each side. Both check the other's cluster and identity against its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Must equal the cluster of the receiver.
    pub cluster: ClusterId,
    /// The node's UUID, the same as in its certificate's SAN URI.
    pub node: NodeUuid,
    /// 0 for a slave.
    pub node_id: NodeId,
    /// Of the newest map the sender knows; 0 = none.
    pub ring_version: RingVersion,
    /// The release of the program, for people.
    pub release: String,
}

/// Why a connection was refused, in words for the log and for `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The peer is of another cluster.
    ForeignCluster,
    /// The UUID was removed from the cluster: permanent.
    Removed,
    /// The UUID is neither a member's nor a slave's that this node knows.
    UnknownNode,
    /// The peer speaks another version of the frame layout.
    WireVersion {
        /// The version of the node that refuses.
        ours: u8,
    },
    /// No place for another connection of this kind.
    Full {
        /// The parameter's value at the node that refuses.
        connections_max: u32,
    },
    /// In words, for people.
    Other(String),
}

/// The outcome of a slave's signing request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Certified {
    /// The certificate and its issuer's, in PEM.
    Chain(String),
    /// Why it is not signed, for people.
    Refused(String),
}

/// A machine with a token asks to be a slave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrol {
    /// Of the token.
    pub cluster: ClusterId,
    /// Of the token.
    pub token: TokenId,
    /// Of the token.
    pub secret: Secret,
    /// A signing request (PKCS#10, DER). The slave's identity comes of its key.
    pub request: Vec<u8>,
}

/// All that a new slave is told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// For people and paths.
    pub cluster: ClusterName,
    /// Its identity.
    pub node: NodeUuid,
    /// The id that operators know it by.
    pub slave: SlaveId,
    /// What it may use.
    pub namespaces: Vec<Namespace>,
    /// Its certificate and the issuer's, in PEM.
    pub chain: String,
    /// Where to begin.
    pub servers: Vec<Node>,
    /// The parameters of the cluster, as in the `parameters` of `node.yaml`.
    pub parameters: String,
}

/// The outcome of an `Enrol`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolAnswer {
    /// It is a slave now.
    Enrolled(Box<Enrolment>),
    /// Why not, for people.
    Refused(String),
    /// Not by this server at this moment: another one may, or the same one later.
    NotNow(String),
}

/// A key-value command on its way to a tablet's leader. The group in the frame's header names the tablet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Of the map by which it was routed.
    pub ring_version: RingVersion,
    /// Of the tablet, from the ring map that routed this.
    pub epoch: u32,
    /// See `tablet::Item`; 0 for reads.
    pub session: u64,
    /// As in `tablet::Item`.
    pub sequence: u64,
    /// As in `tablet::Item`.
    pub answered_below: u64,
    /// As in `tablet::Item`.
    pub is_retry: bool,
    /// A reply larger than `REPLY_BOUNDED_MAX_BYTES` is answered with its size only. Also of a write that
    /// answers with a record, which the sender can read afterwards; servers of earlier releases send that
    /// whole.
    pub reply_is_bounded: bool,
    /// The sender keeps the record that it reads, and is to be told once when that changes. Since wire
    /// version 4.
    pub is_tracked: bool,
    /// The server does not start the command after this time. The sender may wait longer for a command that
    /// has started (`Kind::ProgressQuery`).
    pub timeout_ms: u32,
    /// Its key decides the slot, which the server checks.
    pub command: Command,
}

/// A request to a server that its sender does not reach, for another server to pass on. Nothing of the
/// request changes on the way, so that session and sequence apply it once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relay {
    /// Whom the sender takes for the leader.
    pub leader: NodeId,
    /// As it would have been sent there.
    pub request: Request,
}

/// A read that any replica may answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadAny {
    /// What was acknowledged longer ago than this is in the answer.
    pub staleness_max_ms: u32,
    /// As it would be sent to the leader.
    pub request: Request,
}

/// Reads on one tablet that were begun together. Large replies are never wanted. Answered with as many
/// answers (`encode_answers`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reads {
    /// As in `Request`.
    pub epoch: u32,
    /// As in `Request`.
    pub timeout_ms: u32,
    /// As in `Request`, for all of them.
    pub are_tracked: bool,
    /// `READS_MAX` at most.
    pub commands: Vec<Command>,
}

/// Writes to one tablet that must be applied in order. The leader admits the writes up to the first one that
/// it cannot take, and puts them into one log entry as ordinary items.
///
/// The reply (`encode_answers`) may have fewer answers than the run has writes. This attempt has not started
/// the remaining writes.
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

/// What a server says to a request. Only `Reply` and `Refused` are final.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The tablet has carried the command out, or had before.
    Reply(Reply),
    /// Not carried out, and never will be.
    Refused(String),
    /// Not carried out: the tablet has no room for another session, and takes the write without one. It
    /// travels as a refusal with fixed words, which a slave of an earlier release shows to its application.
    NoSession,
    /// Not carried out: ask that node, or look at a newer ring map.
    NotLeader {
        /// `None` during an election.
        leader: Option<NodeId>,
        /// Of the map of the server that answers.
        ring_version: RingVersion,
    },
    /// Not carried out: the tablet, epoch or slot is not what the sender thinks.
    NotHere {
        /// Of the map of the server that answers.
        ring_version: RingVersion,
    },
    /// Not carried out: queue full. Try later.
    Busy,
    /// It may or may not have been carried out. The sender may retry within its session.
    Unknown,
    /// The reply takes so many bytes, and the request wanted no large one.
    TooLarge {
        /// Of the value; to be asked for again with room for it.
        bytes: usize,
    },
}
