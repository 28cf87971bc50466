//! The content of the bodies. Client requests and answers, the hot ones, have a raw layout (big endian):
//!
//! ```text
//! request    u64 ring version | u32 epoch | u64 session | u64 sequence | u64 answered below
//!            | u8 bit 0 = is a retry, bit 1 = a large reply is not wanted, bit 2 = is tracked | u32 timeout in ms
//!            | command (`kv::codec`)
//! answer     u8 tag | 1 Reply: reply (`kv::codec`)    2 Refused: text
//!                   | 3 NotLeader: u64 leader, 0 = unknown | u64 ring version
//!                   | 4 NotHere: u64 ring version     5 Busy     6 Unknown
//!                   | 7 TooLarge: u64 bytes
//! relay      u64 node that leads | request
//! read any   u32 staleness in ms | request
//! reads      u32 epoch | u32 timeout in ms | u8 1 = are tracked | for each: u32 length | command
//! run        u32 epoch | u64 session | u64 answered below | u8 1 = is a retry | u32 timeout in ms
//!            | for each: u64 sequence | u32 length | command
//! answers    for each: u32 length | answer
//! read index u64 index, or nothing
//! invalidate u64 fingerprint of each key (`kv::fingerprint`), or nothing
//! progress   u8 0 = not leading, 1 = replicating, 2 = executing
//! RingWatch  u64 ring version: asks for the map once it is newer than this
//! ```
//!
//! Hello, Refusal, Certified, Enrol, EnrolAnswer, RingIs and RingDiffers are a format version byte and
//! postcard.
//!
//! *Invariant:* decoding takes every byte or fails, and values stay slices of the frame they came in.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dkc_base::ids::{NodeId, RingVersion};
use dkc_kv::{Command, codec};

use super::{
    Answer, Certified, Enrol, EnrolAnswer, Hello, Progress, READS_MAX, RUN_MAX, ReadAny, Reads, Refusal,
    Relay, Request, Run,
};
use crate::meta::codec::{decode_versioned, encode_versioned};
use crate::ring::{RingDifference, RingMap};

const REQUEST_HEAD_BYTES: usize = 8 + 4 + 8 + 8 + 8 + 1 + 4;
const IS_RETRY: u8 = 1;
const REPLY_IS_BOUNDED: u8 = 2;
const IS_TRACKED: u8 = 4;

mod tag {
    pub const REPLY: u8 = 1;
    pub const REFUSED: u8 = 2;
    pub const NOT_LEADER: u8 = 3;
    pub const NOT_HERE: u8 = 4;
    pub const BUSY: u8 = 5;
    pub const UNKNOWN: u8 = 6;
    pub const TOO_LARGE: u8 = 7;
}

/// A body that is not what its kind says.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    /// A raw layout is broken.
    #[error("bad {what}: {rule}")]
    Layout {
        /// The kind of body.
        what: &'static str,
        /// The rule that it breaks.
        rule: &'static str,
    },
    /// A command or a reply inside the body.
    #[error(transparent)]
    Codec(#[from] codec::BadBytes),
    /// A body of format version and postcard.
    #[error(transparent)]
    Versioned(#[from] crate::meta::BadBytes),
}

fn need(body: &Bytes, bytes: usize, what: &'static str) -> Result<(), BadBody> {
    if body.len() < bytes { Err(BadBody::Layout { what, rule: "ends too early" }) } else { Ok(()) }
}

fn end(body: &Bytes, what: &'static str) -> Result<(), BadBody> {
    if body.is_empty() { Ok(()) } else { Err(BadBody::Layout { what, rule: "nothing may follow" }) }
}

impl Request {
    /// Appends the body.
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

    /// Keys and values stay slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Request, BadBody> {
        need(&body, REQUEST_HEAD_BYTES, "request")?;
        let (ring_version, epoch) = (RingVersion(body.get_u64()), body.get_u32());
        let (session, sequence, answered_below) = (body.get_u64(), body.get_u64(), body.get_u64());
        let flags = body.get_u8();
        if flags & !(IS_RETRY | REPLY_IS_BOUNDED | IS_TRACKED) != 0 {
            return Err(BadBody::Layout {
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
    /// Appends the body of a relay of this request.
    pub fn encode(leader: NodeId, request: &Request, out: &mut BytesMut) {
        out.put_u64(leader.0);
        request.encode(out);
    }

    /// Keys and values stay slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Relay, BadBody> {
        need(&body, 8, "relay")?;
        let leader = NodeId(body.get_u64());
        Ok(Relay { leader, request: Request::decode(body)? })
    }
}

impl ReadAny {
    /// Appends the body of such a read.
    pub fn encode(staleness_max_ms: u32, request: &Request, out: &mut BytesMut) {
        out.put_u32(staleness_max_ms);
        request.encode(out);
    }

    /// Keys stay slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<ReadAny, BadBody> {
        need(&body, 4, "read of any replica")?;
        let staleness_max_ms = body.get_u32();
        Ok(ReadAny { staleness_max_ms, request: Request::decode(body)? })
    }
}

/// Appends `part` behind its length.
fn put_part(out: &mut BytesMut, part: impl FnOnce(&mut BytesMut)) {
    let begin = out.len();
    out.put_u32(0);
    part(out);
    let bytes = (out.len() - begin - 4) as u32;
    out[begin..begin + 4].copy_from_slice(&bytes.to_be_bytes());
}

fn take_part(body: &mut Bytes, what: &'static str) -> Result<Bytes, BadBody> {
    need(body, 4, what)?;
    let bytes = body.get_u32() as usize;
    need(body, bytes, what)?;
    Ok(body.split_to(bytes))
}

impl Reads {
    /// Appends the body of reads by these commands.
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
        commands.for_each(|command| put_part(out, |out| codec::encode_command(command, out)));
    }

    /// Keys stay slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Reads, BadBody> {
        let what = "reads";
        need(&body, 9, what)?;
        let (epoch, timeout_ms) = (body.get_u32(), body.get_u32());
        let are_tracked = match body.get_u8() {
            0 => false,
            1 => true,
            _ => return Err(BadBody::Layout { what, rule: "they are tracked or not" }),
        };
        let mut commands = Vec::with_capacity(READS_MAX);
        while !body.is_empty() {
            let command = codec::decode_command(&take_part(&mut body, what)?)?;
            if !matches!(command, Command::Read(_)) || commands.len() == READS_MAX {
                return Err(BadBody::Layout { what, rule: "32 reads at most, and nothing else" });
            }
            commands.push(command);
        }
        if commands.is_empty() {
            return Err(BadBody::Layout { what, rule: "at least one" });
        }
        Ok(Reads { epoch, timeout_ms, are_tracked, commands })
    }
}

impl Run {
    /// Appends the body of a run that consists of `first` and the requests that follow it. Of those, only the
    /// sequence, the command and the retry mark are used.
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

    /// Keys and values stay slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Run, BadBody> {
        let what = "run";
        need(&body, 4 + 8 + 8 + 1 + 4, what)?;
        let (epoch, session, answered_below) = (body.get_u32(), body.get_u64(), body.get_u64());
        let is_retry = match body.get_u8() {
            0 => false,
            1 => true,
            _ => return Err(BadBody::Layout { what, rule: "the retry mark is 0 or 1" }),
        };
        let (timeout_ms, mut writes) = (body.get_u32(), Vec::new());
        while writes.is_empty() || !body.is_empty() {
            need(&body, 8, what)?;
            let sequence = body.get_u64();
            match codec::decode_command(&take_part(&mut body, what)?)? {
                Command::Write(write) if writes.len() < RUN_MAX => writes.push((sequence, write)),
                _ => return Err(BadBody::Layout { what, rule: "128 writes at most, and nothing else" }),
            }
        }
        Ok(Run { epoch, session, answered_below, is_retry, timeout_ms, writes })
    }
}

/// Appends the body of the answer to `Reads` or to a `Run`.
pub fn encode_answers<'a>(answers: impl Iterator<Item = &'a Answer>, out: &mut BytesMut) {
    answers.for_each(|answer| put_part(out, |out| answer.encode(out)));
}

/// Values stay slices of `body`.
pub fn decode_answers(mut body: Bytes) -> Result<Vec<Answer>, BadBody> {
    let mut answers = Vec::with_capacity(READS_MAX);
    while !body.is_empty() {
        answers.push(Answer::decode(take_part(&mut body, "answers")?)?);
    }
    Ok(answers)
}

/// The body of the answer to `ReadIndex`; `None` from who does not lead.
pub fn encode_read_index(index: Option<u64>) -> Bytes {
    index.map_or_else(Bytes::new, |index| Bytes::copy_from_slice(&index.to_be_bytes()))
}

/// The index of a leader.
pub fn decode_read_index(body: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(body.try_into().ok()?))
}

impl Progress {
    /// The body of `ProgressIs`.
    pub fn encode(self) -> [u8; 1] {
        [self as u8]
    }

    /// Reads the body of `ProgressIs`.
    pub fn decode(body: &[u8]) -> Result<Progress, BadBody> {
        [Progress::NotLeading, Progress::Replicating, Progress::Executing]
            .into_iter()
            .find(|progress| progress.encode() == body)
            .ok_or(BadBody::Layout { what: "progress", rule: "it is one byte from 0 to 2" })
    }
}

/// Appends the body of `Invalidate`.
pub fn encode_invalidate(keys: &[u64], out: &mut BytesMut) {
    keys.iter().for_each(|key| out.put_u64(*key));
}

/// The fingerprints of the keys that have changed; none for everything.
pub fn decode_invalidate(mut body: Bytes) -> Result<Vec<u64>, BadBody> {
    let keys = (0..body.len() / 8).map(|_| body.get_u64()).collect();
    end(&body, "invalidate")?;
    Ok(keys)
}

/// See `Answer::NoSession`. Part of the wire.
const NO_SESSION: &[u8] = b"too many slaves write to this tablet for a slave of this release; upgrade it";

impl Answer {
    /// Appends the body.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Answer::Reply(reply) => {
                out.put_u8(tag::REPLY);
                codec::encode_reply(reply, out);
            }
            Answer::Refused(why) => {
                out.put_u8(tag::REFUSED);
                out.put_slice(why.as_bytes());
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

    /// Values stay slices of `body`.
    pub fn decode(mut body: Bytes) -> Result<Answer, BadBody> {
        let what = "answer";
        need(&body, 1, what)?;
        let answer = match body.get_u8() {
            tag::REPLY => return Ok(Answer::Reply(codec::decode_reply(&body)?)),
            tag::REFUSED if body == NO_SESSION => return Ok(Answer::NoSession),
            tag::REFUSED => return Ok(Answer::Refused(text(&body)?)),
            tag::NOT_LEADER => {
                need(&body, 16, what)?;
                let leader = Some(NodeId(body.get_u64())).filter(|node| node.0 != 0);
                Answer::NotLeader { leader, ring_version: RingVersion(body.get_u64()) }
            }
            tag::NOT_HERE => {
                need(&body, 8, what)?;
                Answer::NotHere { ring_version: RingVersion(body.get_u64()) }
            }
            tag::BUSY => Answer::Busy,
            tag::UNKNOWN => Answer::Unknown,
            tag::TOO_LARGE => {
                need(&body, 8, what)?;
                Answer::TooLarge { bytes: usize::try_from(body.get_u64()).unwrap_or(usize::MAX) }
            }
            _ => return Err(BadBody::Layout { what, rule: "the tag is unknown" }),
        };
        end(&body, what)?;
        Ok(answer)
    }
}

fn text(body: &Bytes) -> Result<String, BadBody> {
    let text =
        std::str::from_utf8(body).map_err(|_| BadBody::Layout { what: "answer", rule: "text is UTF-8" })?;
    Ok(text.to_owned())
}

macro_rules! versioned {
    ($name:ident, $what:literal) => {
        impl $name {
            /// The whole body.
            pub fn encode(&self) -> Bytes {
                encode_versioned(self).into()
            }
            /// Refuses another format version and bytes behind the value.
            pub fn decode(body: &[u8]) -> Result<$name, BadBody> {
                Ok(decode_versioned($what, body)?)
            }
        }
    };
}
versioned!(Hello, "hello");
versioned!(Refusal, "refusal");
versioned!(Certified, "answer to a signing request");
versioned!(Enrol, "request to enrol");
versioned!(EnrolAnswer, "answer to a request to enrol");

/// The body of `RingWatch`.
pub fn encode_ring_watch(newer_than: RingVersion) -> Bytes {
    Bytes::copy_from_slice(&newer_than.0.to_be_bytes())
}

/// The version that the asking side knows.
pub fn decode_ring_watch(mut body: Bytes) -> Result<RingVersion, BadBody> {
    need(&body, 8, "ring watch")?;
    let newer_than = RingVersion(body.get_u64());
    end(&body, "ring watch")?;
    Ok(newer_than)
}

/// The body of `RingIs`.
pub fn encode_ring(ring: &RingMap) -> Bytes {
    encode_versioned(ring).into()
}

/// The body of `RingDiffers`.
pub fn encode_ring_difference(difference: &RingDifference) -> Bytes {
    encode_versioned(difference).into()
}

/// Whether it fits a map shows when it is applied.
pub fn decode_ring_difference(body: &[u8]) -> Result<RingDifference, BadBody> {
    Ok(decode_versioned("ring difference", body)?)
}

/// Only a map that every key can be routed by.
pub fn decode_ring(body: &[u8]) -> Result<RingMap, BadBody> {
    let ring: RingMap = decode_versioned("ring map", body)?;
    if !ring.covers_every_slot_once() {
        return Err(BadBody::Layout { what: "ring map", rule: "the tablets do not cover every slot once" });
    }
    Ok(ring)
}
