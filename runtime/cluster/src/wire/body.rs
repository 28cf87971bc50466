//! Encodes and decodes the bodies of frames.
//!
//! Client requests and their answers are on the hot path, so they have a hand-written, big-endian layout:
//!
//! ```text
//! request    u64 ring version | u32 epoch | u64 session | u64 sequence | u64 answered below
//!            | u8 flags: bit 0 = is a retry, bit 1 = reply is bounded, bit 2 = is tracked
//!            | u32 timeout in ms | command (`dkc_kv::codec`)
//! answer     u8 tag | 1 Reply: reply (`dkc_kv::codec`)    2 Refused: text
//!                   | 3 NotLeader: u64 leader, 0 = unknown | u64 ring version
//!                   | 4 NotHere: u64 ring version     5 Busy     6 Unknown
//!                   | 7 TooLarge: u64 bytes
//! relay      u64 node id of the leader | request
//! read any   u32 staleness in ms | request
//! reads      u32 epoch | u32 timeout in ms | u8 1 = are tracked | for each: u32 length | command
//! witnessed  u64 term | u8 count | u64 node id of each witness | u8 kind | request or reads
//! run        u32 epoch | u64 session | u64 answered below | u8 1 = is a retry | u32 timeout in ms
//!            | for each: u64 sequence | u32 length | command
//! after      u64 session | u64 sequence | u8 kind | reads or witnessed
//! chained    u64 session, 0 = no previous frame | u64 sequence | u8 kind | request or run
//! answers    for each: u32 length | answer
//! read index u64 index, or nothing
//! invalidate u64 fingerprint of each key (`dkc_kv::fingerprint`), or nothing
//! progress   u8 0 = not leading, 1 = replicating, 2 = executing
//! RingWatch  u64 ring version: asks for the map once it is newer than this
//! ```
//!
//! The bodies `Hello`, `Refusal`, `CertifyOutcome`, `EnrolRequest`, `EnrolAnswer`, `RingIs` and `RingDiffers`
//! consist of a format version byte and postcard.
//!
//! *Invariant:* decoding consumes the whole body or fails. Decoded keys and values are slices of the frame,
//! not copies.

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ids::{NodeId, RingVersion};
use dkc_kv::codec::{PutFields, Reader};
use dkc_kv::{Command, codec};

use super::{
    AfterWrite, Answer, CertifyOutcome, Chained, EnrolAnswer, EnrolRequest, Hello, Kind, Progress, READS_MAX,
    RUN_MAX, ReadAny, Reads, Refusal, Relay, Request, Run, UNORDERED_READS_MAX, Witnessed, WriteId,
};
use crate::meta::codec::{decode_versioned, encode_versioned};
use crate::ring::{RingDifference, RingMap};

const REQUEST_HEAD_BYTES: usize = 8 + 4 + 8 + 8 + 8 + 1 + 4;
pub(super) const IS_RETRY: u8 = 1;
pub(super) const REPLY_IS_BOUNDED: u8 = 2;
const IS_TRACKED: u8 = 4;

pub(super) mod tag {
    pub(crate) const REPLY: u8 = 1;
    pub(crate) const REFUSED: u8 = 2;
    pub(crate) const NOT_LEADER: u8 = 3;
    pub(crate) const NOT_HERE: u8 = 4;
    pub(crate) const BUSY: u8 = 5;
    pub(crate) const UNKNOWN: u8 = 6;
    pub(crate) const TOO_LARGE: u8 = 7;
}

/// An error in decoding the body of a frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    /// The body violates its layout.
    #[error("bad {what}: {rule}")]
    Malformed {
        /// The kind of body.
        what: &'static str,
        /// The rule that it breaks.
        rule: &'static str,
    },
    /// A command or reply inside the body is invalid.
    #[error(transparent)]
    Codec(#[from] codec::BadBytes),
    /// A body that consists of a format version and postcard is invalid.
    #[error(transparent)]
    Versioned(#[from] crate::meta::BadBytes),
}

fn require_bytes(body: &Bytes, bytes: usize, what: &'static str) -> Result<(), BadBody> {
    if body.len() < bytes { Err(BadBody::Malformed { what, rule: "ends too early" }) } else { Ok(()) }
}

fn require_end(body: &Bytes, what: &'static str) -> Result<(), BadBody> {
    if body.is_empty() { Ok(()) } else { Err(BadBody::Malformed { what, rule: "nothing may follow" }) }
}

impl Request {
    /// Returns the session and the sequence number.
    pub fn write_id(&self) -> WriteId {
        WriteId { session: self.session, sequence: self.sequence }
    }

    /// Returns a request without a route, a session or a timeout.
    pub fn new(command: Command) -> Request {
        Request {
            ring_version: RingVersion(0),
            epoch: 0,
            session: 0,
            sequence: 0,
            answered_below: 0,
            is_retry: false,
            reply_is_bounded: false,
            is_tracked: false,
            timeout_ms: 0,
            command,
        }
    }

    /// Appends the encoded request to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        out.reserve(REQUEST_HEAD_BYTES);
        out.put_u64(self.ring_version.0);
        out.put_u32(self.epoch);
        out.put_u64(self.session);
        out.put_u64(self.sequence);
        out.put_u64(self.answered_below);
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.put_u8(
            flag(self.is_retry, IS_RETRY)
                | flag(self.reply_is_bounded, REPLY_IS_BOUNDED)
                | flag(self.is_tracked, IS_TRACKED),
        );
        out.put_u32(self.timeout_ms);
        codec::encode_command(&self.command, out);
    }

    /// Returns the encoded command in a body that [`Request::decode`] has accepted.
    pub fn command_in(body: &Bytes) -> Bytes {
        body.slice(REQUEST_HEAD_BYTES..)
    }

    /// Decodes a request. Its keys and values are slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Request, BadBody> {
        require_bytes(&body, REQUEST_HEAD_BYTES, "request")?;
        let (ring_version, epoch) = (RingVersion(body.get_u64()), body.get_u32());
        let (session, sequence, answered_below) = (body.get_u64(), body.get_u64(), body.get_u64());
        let flags = body.get_u8();
        if flags & !(IS_RETRY | REPLY_IS_BOUNDED | IS_TRACKED) != 0 {
            return Err(BadBody::Malformed {
                what: "request",
                rule: "a flag is set that this release does not know",
            });
        }
        let timeout_ms = body.get_u32();
        let command = codec::decode_command(&body)?;
        Ok(Request {
            ring_version,
            epoch,
            session,
            sequence,
            answered_below,
            is_retry: flags & IS_RETRY != 0,
            reply_is_bounded: flags & REPLY_IS_BOUNDED != 0,
            is_tracked: flags & IS_TRACKED != 0,
            timeout_ms,
            command,
        })
    }
}

impl Relay {
    /// Appends a body that asks the receiver to forward `request` to `leader`.
    pub fn encode(leader: NodeId, request: &Request, out: &mut BytesMut) {
        out.put_u64(leader.0);
        request.encode(out);
    }

    /// Decodes a relayed request. Its keys and values are slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Relay, BadBody> {
        require_bytes(&body, 8, "relay")?;
        let leader = NodeId(body.get_u64());
        Ok(Relay { leader, request: Request::decode(body)? })
    }
}

impl ReadAny {
    /// Appends the body of a read that any replica may answer within this staleness bound.
    pub fn encode(staleness_max_ms: u32, request: &Request, out: &mut BytesMut) {
        out.put_u32(staleness_max_ms);
        request.encode(out);
    }

    /// Decodes a read for any replica. Its keys are slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<ReadAny, BadBody> {
        require_bytes(&body, 4, "read of any replica")?;
        let staleness_max_ms = body.get_u32();
        Ok(ReadAny { staleness_max_ms, request: Request::decode(body)? })
    }
}

impl Witnessed {
    /// Appends the body of a witnessed read. A tablet has far fewer than 256 voters.
    pub fn encode(term: u64, witnesses: &[NodeId], kind: Kind, body: &[u8], out: &mut BytesMut) {
        out.put_u64(term);
        out.put_u8(witnesses.len() as u8);
        witnesses.iter().for_each(|node| out.put_u64(node.0));
        out.put_u8(kind as u8);
        out.extend_from_slice(body);
    }

    /// Decodes a witnessed read, but not the body inside it.
    pub fn decode(mut body: Bytes) -> Result<Witnessed, BadBody> {
        let what = "witnessed read";
        require_bytes(&body, 9, what)?;
        let (term, count) = (body.get_u64(), usize::from(body.get_u8()));
        require_bytes(&body, 8 * count + 1, what)?;
        let witnesses = (0..count).map(|_| NodeId(body.get_u64())).collect();
        let number = body.get_u8();
        let kind = [Kind::Request, Kind::Reads].into_iter().find(|kind| *kind as u8 == number);
        let kind = kind.ok_or(BadBody::Malformed { what, rule: "it holds a request or reads" })?;
        Ok(Witnessed { term, witnesses, kind, body })
    }
}

impl WriteId {
    /// Appends the head of an [`AfterWrite`] or [`Chained`] frame that follows this write. The body of the
    /// frame inside comes next.
    pub fn encode_head(self, inside: Kind, out: &mut BytesMut) {
        out.put_u64(self.session);
        out.put_u64(self.sequence);
        out.put_u8(inside as u8);
    }

    fn decode_head(
        body: &mut Bytes,
        what: &'static str,
        kinds: [Kind; 2],
    ) -> Result<(WriteId, Kind), BadBody> {
        require_bytes(body, 17, what)?;
        let (write, number) = (WriteId { session: body.get_u64(), sequence: body.get_u64() }, body.get_u8());
        let kind = kinds.into_iter().find(|kind| *kind as u8 == number);
        Ok((write, kind.ok_or(BadBody::Malformed { what, rule: "it holds another kind of frame" })?))
    }
}

impl AfterWrite {
    /// Decodes the frame, but not the body inside it.
    pub fn decode(mut body: Bytes) -> Result<AfterWrite, BadBody> {
        let (write, kind) =
            WriteId::decode_head(&mut body, "reads after a write", [Kind::Reads, Kind::Witnessed])?;
        Ok(AfterWrite { write, kind, body })
    }
}

impl Chained {
    /// Appends the head. The body of the frame inside comes next.
    pub fn encode_head(previous: Option<WriteId>, inside: Kind, out: &mut BytesMut) {
        previous.unwrap_or(WriteId { session: 0, sequence: 0 }).encode_head(inside, out);
    }

    /// Decodes the frame, but not the body inside it.
    pub fn decode(mut body: Bytes) -> Result<Chained, BadBody> {
        let (write, kind) = WriteId::decode_head(&mut body, "chained writes", [Kind::Request, Kind::Run])?;
        Ok(Chained { previous: Some(write).filter(|write| write.session != 0), kind, body })
    }
}

/// Appends the bytes that `part` writes, prefixed with their length.
pub(super) fn put_part(out: &mut BytesMut, part: impl FnOnce(&mut BytesMut)) {
    let begin = out.len();
    out.put_u32(0);
    part(out);
    let bytes = (out.len() - begin - 4) as u32;
    out[begin..begin + 4].copy_from_slice(&bytes.to_be_bytes());
}

fn take_part(body: &mut Bytes, subject: &'static str) -> Result<Bytes, BadBody> {
    require_bytes(body, 4, subject)?;
    let bytes = body.get_u32() as usize;
    require_bytes(body, bytes, subject)?;
    Ok(body.split_to(bytes))
}

impl Reads {
    /// Appends the body of a batch of read commands.
    pub fn encode<'c>(
        epoch: u32,
        timeout_ms: u32,
        are_tracked: bool,
        commands: impl Iterator<Item = &'c Command>,
        out: &mut BytesMut,
    ) {
        out.put_u32(epoch);
        out.put_u32(timeout_ms);
        out.put_u8(are_tracked.into());
        Reads::encode_commands(commands, out);
    }

    /// Appends further commands to a batch.
    pub fn encode_commands<'c>(commands: impl Iterator<Item = &'c Command>, out: &mut BytesMut) {
        commands.for_each(|command| put_part(out, |out| codec::encode_command(command, out)));
    }

    /// Decodes a batch of 1 to [`READS_MAX`] reads. Their keys are slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Reads, BadBody> {
        let what = "reads";
        require_bytes(&body, 9, what)?;
        let (epoch, timeout_ms) = (body.get_u32(), body.get_u32());
        let are_tracked = match body.get_u8() {
            0 => false,
            1 => true,
            _ => return Err(BadBody::Malformed { what, rule: "the tracked flag is 0/1" }),
        };
        let mut commands = Vec::with_capacity(UNORDERED_READS_MAX);
        while !body.is_empty() {
            let command = codec::decode_command(&take_part(&mut body, what)?)?;
            if !matches!(command, Command::Read(_)) || commands.len() == READS_MAX {
                return Err(BadBody::Malformed { what, rule: "32 reads at most, and nothing else" });
            }
            commands.push(command);
        }
        if commands.is_empty() {
            return Err(BadBody::Malformed { what, rule: "at least one" });
        }
        Ok(Reads { epoch, timeout_ms, are_tracked, commands })
    }
}

impl Run {
    /// Appends the body of a run. `followers` are the requests after `first`, and only their sequences,
    /// commands and retry flags are used. The whole run is marked as a retry if any request is.
    pub fn encode<'r>(
        first: &'r Request,
        followers: impl Iterator<Item = &'r Request> + Clone,
        out: &mut BytesMut,
    ) {
        let all = std::iter::once(first).chain(followers);
        out.put_u32(first.epoch);
        out.put_u64(first.session);
        out.put_u64(first.answered_below);
        out.put_u8(all.clone().any(|request| request.is_retry).into());
        out.put_u32(first.timeout_ms);
        for request in all {
            out.put_u64(request.sequence);
            put_part(out, |out| codec::encode_command(&request.command, out));
        }
    }

    /// Decodes a run of 1 to [`RUN_MAX`] writes. Their keys and values are slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Run, BadBody> {
        let what = "run";
        require_bytes(&body, 4 + 8 + 8 + 1 + 4, what)?;
        let (epoch, session, answered_below) = (body.get_u32(), body.get_u64(), body.get_u64());
        let is_retry = match body.get_u8() {
            0 => false,
            1 => true,
            _ => return Err(BadBody::Malformed { what, rule: "the retry mark is 0 or 1" }),
        };
        let timeout_ms = body.get_u32();
        let mut writes = Vec::with_capacity(count_writes(&body));
        while writes.is_empty() || !body.is_empty() {
            require_bytes(&body, 8, what)?;
            let sequence = body.get_u64();
            match codec::decode_command(&take_part(&mut body, what)?)? {
                Command::Write(write) if writes.len() < RUN_MAX => writes.push((sequence, write)),
                _ => return Err(BadBody::Malformed { what, rule: "128 writes at most, and nothing else" }),
            }
        }
        Ok(Run { epoch, session, answered_below, is_retry, timeout_ms, writes })
    }
}

/// Counts the complete writes after the header of a run, up to [`RUN_MAX`].
fn count_writes(mut writes: &[u8]) -> usize {
    let skip_write = || {
        writes.try_get_u64().ok()?;
        let bytes = writes.try_get_u32().ok()? as usize;
        writes.split_off(..bytes)
    };
    std::iter::from_fn(skip_write).take(RUN_MAX).count()
}

/// Appends the body of the answer to `Reads` or to a `Run`.
pub fn encode_answers<'a>(answers: impl Iterator<Item = &'a Answer>, out: &mut BytesMut) {
    answers.for_each(|answer| put_part(out, |out| answer.encode(out)));
}

/// Decodes the answers to `Reads` or to a `Run`. Their values are slices of `body`. For `keeps_texts`, see
/// [`Reader::keeping_texts`].
pub fn decode_answers(body: Bytes, keeps_texts: bool) -> Result<Vec<Answer>, BadBody> {
    let mut reader = Reader::new(&body, "answers").keeping_texts(keeps_texts);
    let mut answers = Vec::with_capacity(UNORDERED_READS_MAX);
    while reader.remaining() > 0 {
        let bytes = reader.u32()? as usize;
        answers.push(Answer::read(&mut reader, bytes)?);
    }
    Ok(answers)
}

/// Encodes the answer to `Kind::ReadIndex`. A server that is not the leader passes `None`.
pub fn encode_read_index(index: Option<u64>) -> Bytes {
    index.map_or_else(Bytes::new, |index| Bytes::copy_from_slice(&index.to_be_bytes()))
}

/// Decodes the answer to `Kind::ReadIndex`. Returns `None` if it contains no index.
pub fn decode_read_index(body: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(body.try_into().ok()?))
}

impl Progress {
    /// Encodes the body of `Kind::ProgressIs`.
    pub fn encode(self) -> [u8; 1] {
        [self as u8]
    }

    /// Decodes the body of `Kind::ProgressIs`.
    pub fn decode(body: &[u8]) -> Result<Progress, BadBody> {
        [Progress::NotLeading, Progress::Replicating, Progress::Executing]
            .into_iter()
            .find(|progress| progress.encode() == body)
            .ok_or(BadBody::Malformed { what: "progress", rule: "it is one byte from 0 to 2" })
    }
}

/// Appends the body of `Invalidate`.
pub fn encode_invalidate(keys: &[u64], out: &mut BytesMut) {
    keys.iter().for_each(|key| out.put_u64(*key));
}

/// Decodes the fingerprints of the changed keys. An empty list invalidates all tracked keys.
pub fn decode_invalidate(mut body: Bytes) -> Result<Vec<u64>, BadBody> {
    let keys = (0..body.len() / 8).map(|_| body.get_u64()).collect();
    require_end(&body, "invalidate")?;
    Ok(keys)
}

/// The refusal text that encodes [`Answer::NoSession`]. It is part of the protocol and must not change.
const NO_SESSION: &[u8] = b"too many slaves write to this tablet for a slave of this release; upgrade it";

impl Answer {
    /// Appends the encoded answer to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Answer::Reply(reply) => {
                out.put_u8(tag::REPLY);
                codec::encode_reply(reply, out);
            }
            Answer::Refused(reason) => {
                out.put_u8(tag::REFUSED);
                out.put_slice(reason.as_bytes());
            }
            Answer::NoSession => {
                out.put_u8(tag::REFUSED);
                out.put_slice(NO_SESSION);
            }
            Answer::NotLeader { leader, ring_version } => {
                out.put_u8(tag::NOT_LEADER);
                out.put_u64(leader.map_or(0, |node| node.0));
                out.put_u64(ring_version.0);
            }
            Answer::NotHere { ring_version } => {
                out.put_u8(tag::NOT_HERE);
                out.put_u64(ring_version.0);
            }
            Answer::Busy => out.put_u8(tag::BUSY),
            Answer::Unknown => out.put_u8(tag::UNKNOWN),
            Answer::TooLarge { bytes } => {
                out.put_u8(tag::TOO_LARGE);
                out.put_u64(*bytes as u64);
            }
        }
    }

    /// Decodes an answer. Its values are slices of `body`.
    pub fn decode(body: Bytes) -> Result<Answer, BadBody> {
        Answer::read(&mut Reader::new(&body, "answer"), body.len())
    }

    /// Reads an answer of exactly this many bytes.
    pub fn read(reader: &mut Reader<'_>, bytes: usize) -> Result<Answer, BadBody> {
        let before = reader.remaining();
        let answer = match reader.u8()? {
            tag::REPLY => Answer::Reply(reader.reply()?),
            tag::REFUSED => match reader.slice(bytes.saturating_sub(1))? {
                reason if reason == NO_SESSION => Answer::NoSession,
                reason => Answer::Refused(text(&reason)?),
            },
            tag::NOT_LEADER => {
                let leader = Some(NodeId(reader.u64()?)).filter(|node| node.0 != 0);
                Answer::NotLeader { leader, ring_version: RingVersion(reader.u64()?) }
            }
            tag::NOT_HERE => Answer::NotHere { ring_version: RingVersion(reader.u64()?) },
            tag::BUSY => Answer::Busy,
            tag::UNKNOWN => Answer::Unknown,
            tag::TOO_LARGE => {
                Answer::TooLarge { bytes: usize::try_from(reader.u64()?).unwrap_or(usize::MAX) }
            }
            _ => return Err(BadBody::Malformed { what: "answer", rule: "the tag is unknown" }),
        };
        if before - reader.remaining() != bytes {
            return Err(BadBody::Malformed { what: "answer", rule: "it has another length than announced" });
        }
        Ok(answer)
    }
}

fn text(body: &Bytes) -> Result<String, BadBody> {
    let text = std::str::from_utf8(body)
        .map_err(|_| BadBody::Malformed { what: "answer", rule: "text is UTF-8" })?;
    Ok(text.to_owned())
}

macro_rules! versioned {
    ($name:ident, $what:literal) => {
        impl $name {
            /// Encodes the body as a format version followed by postcard.
            pub fn encode(&self) -> Bytes {
                encode_versioned(self).into()
            }
            /// Decodes the body. Other format versions and trailing bytes are errors.
            pub fn decode(body: &[u8]) -> Result<$name, BadBody> {
                Ok(decode_versioned($what, body)?)
            }
        }
    };
}
versioned!(Hello, "hello");
versioned!(Refusal, "refusal");
versioned!(CertifyOutcome, "answer to a signing request");
versioned!(EnrolRequest, "request to enrol");
versioned!(EnrolAnswer, "answer to a request to enrol");

/// Encodes the body of `Kind::RingWatch`.
pub fn encode_ring_watch(newer_than: RingVersion) -> Bytes {
    Bytes::copy_from_slice(&newer_than.0.to_be_bytes())
}

/// Decodes the body of `Kind::RingWatch`, which is the ring version that the sender already has.
pub fn decode_ring_watch(mut body: Bytes) -> Result<RingVersion, BadBody> {
    require_bytes(&body, 8, "ring watch")?;
    let newer_than = RingVersion(body.get_u64());
    require_end(&body, "ring watch")?;
    Ok(newer_than)
}

/// Encodes the body of `Kind::RingIs`.
pub fn encode_ring(ring: &RingMap) -> Bytes {
    encode_versioned(ring).into()
}

/// Encodes the body of `Kind::RingDiffers`.
pub fn encode_ring_difference(difference: &RingDifference) -> Bytes {
    encode_versioned(difference).into()
}

/// Decodes the body of `Kind::RingDiffers`. The difference is validated only when it is applied to a map.
pub fn decode_ring_difference(body: &[u8]) -> Result<RingDifference, BadBody> {
    Ok(decode_versioned("ring difference", body)?)
}

/// Decodes the body of `Kind::RingIs`. A map is refused unless it covers every slot exactly once.
pub fn decode_ring(body: &[u8]) -> Result<RingMap, BadBody> {
    let ring: RingMap = decode_versioned("ring map", body)?;
    if !ring.covers_every_slot_once() {
        return Err(BadBody::Malformed {
            what: "ring map",
            rule: "the tablets do not cover every slot once",
        });
    }
    Ok(ring)
}
