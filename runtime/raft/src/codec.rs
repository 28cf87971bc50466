//! Encodes openraft's votes, log ids, memberships, entries and messages in dkc's own format.
//!
//! openraft's serde format is never written, because it changes between releases. All numbers are big-endian,
//! and every stored or sent body begins with a version byte. Golden tests pin the stored formats and the
//! append request.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ordering::Gather;
use dkc_kv::codec::PutFields;
use openraft::impls::EmptyNode;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::vote::RaftLeaderId;

use crate::types::{
    Entry, LogId, Membership, Payload, Proposal, SnapshotMeta, StoredMembership, Types, Vote, log_id,
};

/// The version byte that begins every encoding in this file. The decoders reject any other version.
const VERSION: u8 = 1;
/// The decoder rejects a membership with more members than this, so that a damaged count cannot cause a huge
/// allocation. The limit exceeds the size of the largest meta group, including recently removed servers.
const MEMBERS_MAX: usize = 2 * dkc_cluster::ring::SERVERS_MAX;
/// The size of the smallest entry in an append request: index, length, version, kind and term.
const ENTRY_MIN_BYTES: usize = 8 + 4 + 1 + 1 + 8;
/// The decoder rejects a membership with more voter sets than this. Joint consensus needs two, and the rest
/// is a reserve.
const CONFIGURATIONS_MAX: usize = 8;
/// Copying a proposal up to this size costs less than a separate write to the socket.
const COPIED_MAX_BYTES: usize = 256 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{what}: the data is truncated")]
    Short { what: &'static str },
    #[error("{what}: version {found} is not supported, this program supports {VERSION}")]
    Version { what: &'static str, found: u8 },
    #[error("{what}: unknown kind {found}")]
    Kind { what: &'static str, found: u8 },
    #[error("{what}: {count} exceeds the maximum of {max}")]
    Count { what: &'static str, count: usize, max: usize },
    #[error("{what}: {left} trailing bytes")]
    Left { what: &'static str, left: usize },
    #[error("membership: {0}")]
    Membership(String),
}

type DecodeResult<T> = Result<T, CodecError>;

/// A cursor over `bytes`. Its errors name the value that is being decoded.
struct Reader {
    subject: &'static str,
    bytes: Bytes,
}

impl Reader {
    /// Checks the version byte and returns a reader for the rest.
    fn with_version(what: &'static str, bytes: Bytes) -> DecodeResult<Reader> {
        let mut reader = Reader { subject: what, bytes };
        match reader.u8()? {
            VERSION => Ok(reader),
            found => Err(CodecError::Version { what, found }),
        }
    }

    fn truncated(&self) -> CodecError {
        CodecError::Short { what: self.subject }
    }
    fn u8(&mut self) -> DecodeResult<u8> {
        self.bytes.try_get_u8().map_err(|_| self.truncated())
    }
    fn u16(&mut self) -> DecodeResult<u16> {
        self.bytes.try_get_u16().map_err(|_| self.truncated())
    }
    fn u32(&mut self) -> DecodeResult<u32> {
        self.bytes.try_get_u32().map_err(|_| self.truncated())
    }
    fn u64(&mut self) -> DecodeResult<u64> {
        self.bytes.try_get_u64().map_err(|_| self.truncated())
    }
    fn bool(&mut self) -> DecodeResult<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(CodecError::Kind { what: self.subject, found }),
        }
    }
    fn slice(&mut self, count: usize) -> DecodeResult<Bytes> {
        if count <= self.bytes.len() { Ok(self.bytes.split_to(count)) } else { Err(self.truncated()) }
    }
    fn count(&mut self, max: usize) -> DecodeResult<usize> {
        let count = self.u16()? as usize;
        if count > max { Err(CodecError::Count { what: self.subject, count, max }) } else { Ok(count) }
    }
    /// Returns the decoded value, or fails if bytes are left over.
    fn end<T>(self, decoded: T) -> DecodeResult<T> {
        match self.bytes.remaining() {
            0 => Ok(decoded),
            left => Err(CodecError::Left { what: self.subject, left }),
        }
    }

    fn vote(&mut self) -> DecodeResult<Vote> {
        let (term, node) = (self.u64()?, self.u64()?);
        Ok(Vote { leader_id: RaftLeaderId::new(term, node), committed: self.bool()? })
    }
    fn log_id(&mut self) -> DecodeResult<Option<LogId>> {
        if !self.bool()? {
            return Ok(None);
        }
        let (term, index) = (self.u64()?, self.u64()?);
        Ok(Some(log_id(term, index)))
    }
    fn membership(&mut self) -> DecodeResult<Membership> {
        let mut configurations = Vec::new();
        for _ in 0..self.count(CONFIGURATIONS_MAX)? {
            configurations.push(self.node_ids()?);
        }
        let nodes: BTreeMap<u64, EmptyNode> =
            self.node_ids()?.into_iter().map(|id| (id, EmptyNode {})).gather();
        if configurations.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(configurations, nodes).map_err(|e| CodecError::Membership(e.to_string()))
    }
    fn node_ids(&mut self) -> DecodeResult<BTreeSet<u64>> {
        (0..self.count(MEMBERS_MAX)?).map(|_| self.u64()).collect()
    }
    fn stored_membership(&mut self) -> DecodeResult<StoredMembership> {
        let at = self.log_id()?;
        Ok(StoredMembership::new(at, self.membership()?))
    }
}

fn versioned_buffer(capacity: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(capacity + 1);
    out.put_u8(VERSION);
    out
}
fn put_vote(out: &mut BytesMut, vote: &Vote) {
    out.put_u64(vote.leader_id.term);
    out.put_u64(vote.leader_id.voted_for);
    out.put_u8(u8::from(vote.committed));
}
fn put_log_id(out: &mut BytesMut, id: Option<&LogId>) {
    out.put_u8(u8::from(id.is_some()));
    if let Some(id) = id {
        out.put_u64(id.leader_id.term);
        out.put_u64(id.index);
    }
}
fn put_node_ids(out: &mut BytesMut, ids: impl ExactSizeIterator<Item = u64>) {
    out.put_u16(ids.len() as u16);
    ids.for_each(|id| out.put_u64(id));
}
fn put_membership(out: &mut BytesMut, membership: &Membership) {
    let configurations = membership.get_joint_config();
    out.put_u16(configurations.len() as u16);
    for voters in configurations {
        put_node_ids(out, voters.iter().copied());
    }
    let nodes: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
    put_node_ids(out, nodes.into_iter());
}
fn put_stored_membership(out: &mut BytesMut, stored: &StoredMembership) {
    put_log_id(out, stored.log_id().as_ref());
    put_membership(out, stored.membership());
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let mut out = versioned_buffer(17);
    put_vote(&mut out, vote);
    out.freeze()
}
pub(crate) fn decode_vote(bytes: Bytes) -> DecodeResult<Vote> {
    let mut reader = Reader::with_version("vote", bytes)?;
    let vote = reader.vote()?;
    reader.end(vote)
}

pub(crate) fn encode_log_id(id: Option<&LogId>) -> Bytes {
    let mut out = versioned_buffer(17);
    put_log_id(&mut out, id);
    out.freeze()
}
pub(crate) fn decode_log_id(bytes: Bytes) -> DecodeResult<Option<LogId>> {
    let mut reader = Reader::with_version("log id", bytes)?;
    let id = reader.log_id()?;
    reader.end(id)
}

pub fn encode_stored_membership(stored: &StoredMembership) -> Bytes {
    let mut out = versioned_buffer(64);
    put_stored_membership(&mut out, stored);
    out.freeze()
}
pub fn decode_stored_membership(bytes: Bytes) -> DecodeResult<StoredMembership> {
    let mut reader = Reader::with_version("membership", bytes)?;
    let stored = reader.stored_membership()?;
    reader.end(stored)
}

/// Encodes an entry for the log or the network. The bytes do not include the entry's index, which the caller
/// stores beside them.
pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    let mut out = versioned_buffer(9 + payload_bytes(entry));
    if let Some(proposal) = put_entry_head(&mut out, entry) {
        out.put_slice(proposal);
    }
    out.freeze()
}
/// Writes an entry up to its proposal, and returns the proposal if it has one.
fn put_entry_head<'a>(out: &mut BytesMut, entry: &'a Entry) -> Option<&'a Bytes> {
    let kind = match &entry.payload {
        Payload::Blank => 0,
        Payload::Normal(_) => 1,
        Payload::Membership(_) => 2,
    };
    out.put_u8(kind);
    out.put_u64(entry.log_id.leader_id.term);
    match &entry.payload {
        Payload::Blank => {}
        Payload::Normal(Proposal(body)) => return Some(body),
        Payload::Membership(membership) => put_membership(out, membership),
    }
    None
}
pub(crate) fn decode_entry(index: u64, bytes: Bytes) -> DecodeResult<Entry> {
    let mut reader = Reader::with_version("log entry", bytes)?;
    let (kind, term) = (reader.u8()?, reader.u64()?);
    let payload = match kind {
        0 => Payload::Blank,
        1 => {
            let body = reader.slice(reader.bytes.remaining())?;
            Payload::Normal(Proposal(body))
        }
        2 => Payload::Membership(reader.membership()?),
        found => return Err(CodecError::Kind { what: "log entry", found }),
    };
    reader.end(Entry { log_id: log_id(term, index), payload })
}

/// Returns the size of an entry's payload. It is exact for a proposal and an estimate otherwise.
pub fn payload_bytes(entry: &Entry) -> usize {
    if let Payload::Normal(Proposal(body)) = &entry.payload { body.len() } else { 64 }
}

#[cfg(test)]
pub(crate) fn encode_append(request: &AppendEntriesRequest<Types>) -> Bytes {
    let mut out = BytesMut::new();
    if let Some(tail) = put_append_without_tail(&mut out, request) {
        out.put_slice(&tail);
    }
    out.freeze()
}

/// Encodes an append. If the request ends with a large proposal, returns that instead of copying it. A
/// very large entry is always the last one (`READ_BYTES_MAX`).
pub(crate) fn put_append_without_tail(
    out: &mut BytesMut,
    request: &AppendEntriesRequest<Types>,
) -> Option<Bytes> {
    out.put_u8(VERSION);
    put_vote(out, &request.vote);
    put_log_id(out, request.prev_log_id.as_ref());
    put_log_id(out, request.leader_commit.as_ref());
    out.put_u32(request.entries.len() as u32);
    for (place, entry) in request.entries.iter().enumerate() {
        out.put_u64(entry.log_id.index);
        let length_at = out.len();
        out.put_u32(0);
        out.put_u8(VERSION);
        let proposal = put_entry_head(out, entry);
        let length = (out.len() - length_at - 4 + proposal.map_or(0, Bytes::len)) as u32;
        out[length_at..length_at + 4].copy_from_slice(&length.to_be_bytes());
        match proposal {
            Some(tail) if tail.len() > COPIED_MAX_BYTES && place + 1 == request.entries.len() => {
                return Some(tail.clone());
            }
            Some(proposal) => out.put_slice(proposal),
            None => {}
        }
    }
    None
}
pub(crate) fn decode_append(bytes: Bytes) -> DecodeResult<AppendEntriesRequest<Types>> {
    let mut reader = Reader::with_version("append request", bytes)?;
    let vote = reader.vote()?;
    let prev_log_id = reader.log_id()?;
    let leader_commit = reader.log_id()?;
    let count = reader.u32()? as usize;
    // The count may be damaged, so reserve room only for about as many entries as the remaining bytes can
    // hold.
    let mut entries = Vec::with_capacity(count.min(reader.bytes.remaining() / ENTRY_MIN_BYTES + 1));
    for _ in 0..count {
        let (index, length) = (reader.u64()?, reader.u32()? as usize);
        entries.push(decode_entry(index, reader.slice(length)?)?);
    }
    reader.end(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// Encodes a follower's reply. It omits the log ids, which the leader knows from its request.
pub(crate) fn encode_append_answer(answer: &AppendResult<Types>) -> Bytes {
    let mut out = versioned_buffer(19);
    match answer {
        Ok(_) => out.put_u8(0),
        Err(AppendError::Conflict { log_id: _, hint: _ }) => out.put_u8(2),
        Err(AppendError::HigherVote(vote)) => {
            out.put_u8(3);
            put_vote(&mut out, vote);
        }
    }
    out.freeze()
}

/// The log ids of an append request: the entry before its first one, and its last one.
#[derive(Debug, Clone, Copy)]
pub struct AppendedRange {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl AppendedRange {
    pub fn of(request: &AppendEntriesRequest<Types>) -> AppendedRange {
        let previous = request.prev_log_id;
        AppendedRange { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }
}

/// Decodes the reply to the request with this range.
pub(crate) fn decode_append_result(bytes: Bytes, range: AppendedRange) -> DecodeResult<AppendResult<Types>> {
    let mut reader = Reader::with_version("append answer", bytes)?;
    let answer = match (reader.u8()?, range.previous) {
        (0, _) => Ok(range.last),
        // The follower has accepted only a part.
        (1, _) => Ok(reader.log_id()?),
        // A request that starts at the beginning of the log cannot conflict.
        (2, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
        (3, _) => Err(AppendError::HigherVote(reader.vote()?)),
        (found, _) => return Err(CodecError::Kind { what: "append answer", found }),
    };
    reader.end(answer)
}

/// Encodes a request for a vote or a pre-vote. A pre-vote only asks whether the receiver would grant its
/// vote, and starts no new term.
pub(crate) fn encode_vote_request(request: &VoteRequest<Types>, is_pre_vote: bool) -> Bytes {
    let mut out = versioned_buffer(36);
    out.put_u8(u8::from(is_pre_vote));
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    put_vote(&mut out, &request.vote);
    put_log_id(&mut out, request.last_log_id.as_ref());
    out.freeze()
}
/// Decodes a request for a vote or a pre-vote. The bytes only say whether a leader has handed over, and not
/// which one. `leadership_transfer_from` then holds the candidate's own vote, which overrides no lease.
pub(crate) fn decode_vote_request(bytes: Bytes) -> DecodeResult<(VoteRequest<Types>, bool)> {
    let mut reader = Reader::with_version("vote request", bytes)?;
    let (is_pre_vote, leadership_transfer) = (reader.bool()?, reader.bool()?);
    let vote = reader.vote()?;
    let mut request = VoteRequest::new(vote, reader.log_id()?);
    request.leadership_transfer_from = leadership_transfer.then_some(vote);
    reader.end((request, is_pre_vote))
}

pub(crate) fn encode_vote_answer(answer: &VoteResponse<Types>) -> Bytes {
    let mut out = versioned_buffer(36);
    put_vote(&mut out, &answer.vote);
    out.put_u8(u8::from(answer.vote_granted));
    put_log_id(&mut out, answer.last_log_id.as_ref());
    out.freeze()
}
pub(crate) fn decode_vote_answer(bytes: Bytes) -> DecodeResult<VoteResponse<Types>> {
    let mut reader = Reader::with_version("vote answer", bytes)?;
    let vote = reader.vote()?;
    let is_granted = reader.bool()?;
    let answer = VoteResponse::new(vote, reader.log_id()?, is_granted);
    reader.end(answer)
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<Types>) -> Bytes {
    let mut out = versioned_buffer(43);
    put_vote(&mut out, request.from_leader());
    out.put_u64(*request.to_node_id());
    put_log_id(&mut out, request.last_log_id());
    out.freeze()
}
pub(crate) fn decode_transfer(bytes: Bytes) -> DecodeResult<TransferLeaderRequest<Types>> {
    let mut reader = Reader::with_version("transfer request", bytes)?;
    let (from, to) = (reader.vote()?, reader.u64()?);
    let request = TransferLeaderRequest::new(from, to, reader.log_id()?);
    reader.end(request)
}

pub(crate) fn encode_transfer_answer(answer: &Result<(), TransferLeaderError<Types>>) -> Bytes {
    let mut out = versioned_buffer(36);
    match answer {
        Ok(()) => out.put_u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            out.put_u8(1);
            put_vote(&mut out, expected);
            put_vote(&mut out, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            out.put_u8(2);
            put_log_id(&mut out, expected.as_ref());
            put_log_id(&mut out, actual.as_ref());
        }
    }
    out.freeze()
}
pub(crate) fn decode_transfer_answer(bytes: Bytes) -> DecodeResult<Result<(), TransferLeaderError<Types>>> {
    let mut reader = Reader::with_version("transfer answer", bytes)?;
    let answer = match reader.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged { expected: reader.vote()?, actual: reader.vote()? }),
        2 => Err(TransferLeaderError::LogNotFlushed { expected: reader.log_id()?, actual: reader.log_id()? }),
        found => return Err(CodecError::Kind { what: "transfer answer", found }),
    };
    reader.end(answer)
}

/// Encodes the head of a snapshot stream, which holds the sender's vote and the snapshot's last log id and
/// membership.
pub(crate) fn encode_snapshot_head(vote: &Vote, meta: &SnapshotMeta) -> Bytes {
    let mut out = versioned_buffer(128);
    put_vote(&mut out, vote);
    put_log_id(&mut out, meta.last_log_id.as_ref());
    put_stored_membership(&mut out, &meta.last_membership);
    out.freeze()
}
pub(crate) fn decode_snapshot_head(bytes: Bytes) -> DecodeResult<(Vote, SnapshotMeta)> {
    let mut reader = Reader::with_version("snapshot head", bytes)?;
    let vote = reader.vote()?;
    let meta = SnapshotMeta { last_log_id: reader.log_id()?, last_membership: reader.stored_membership()? };
    reader.end((vote, meta))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote() -> Vote {
        Vote { leader_id: RaftLeaderId::new(7, 2), committed: true }
    }
    fn membership() -> Membership {
        Membership::new(
            vec![BTreeSet::from([1, 2])],
            BTreeMap::from([(1, EmptyNode {}), (2, EmptyNode {}), (3, EmptyNode {})]),
        )
        .expect("a valid membership")
    }
    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    /// Checks that the encoding matches the golden bytes, that it round-trips, and that every truncation is
    /// refused.
    fn check<T: PartialEq + std::fmt::Debug>(
        value: T,
        bytes: Bytes,
        decode: impl Fn(Bytes) -> DecodeResult<T>,
        golden: &str,
    ) {
        assert_eq!(hex(&bytes), golden.replace(' ', ""));
        assert_eq!(decode(bytes.clone()), Ok(value));
        for length in 0..bytes.len() {
            assert!(
                decode(bytes.slice(..length)).is_err() || length == bytes.len(),
                "cut at {length} was accepted"
            );
        }
    }

    #[test]
    fn votes_and_log_ids_keep_their_bytes() {
        check(vote(), encode_vote(&vote()), decode_vote, "01 0000000000000007 0000000000000002 01");
        let id = Some(log_id(7, 9));
        check(id, encode_log_id(id.as_ref()), decode_log_id, "01 01 0000000000000007 0000000000000009");
        check(None, encode_log_id(None), decode_log_id, "01 00");
    }

    #[test]
    fn memberships_keep_their_bytes() {
        let stored = StoredMembership::new(Some(log_id(7, 9)), membership());
        check(
            stored.clone(),
            encode_stored_membership(&stored),
            decode_stored_membership,
            "01 01 0000000000000007 0000000000000009 0001 0002 0000000000000001 0000000000000002 \
             0003 0000000000000001 0000000000000002 0000000000000003",
        );
        let none = StoredMembership::default();
        check(none.clone(), encode_stored_membership(&none), decode_stored_membership, "01 00 0000 0000");
    }

    fn entry(payload: Payload) -> Entry {
        Entry { log_id: log_id(7, 9), payload }
    }

    #[test]
    fn entries_keep_their_bytes() {
        let decode = |bytes| decode_entry(9, bytes);
        let blank = entry(Payload::Blank);
        check(blank.clone(), encode_entry(&blank), decode, "01 00 0000000000000007");
        let normal = entry(Payload::Normal(Proposal(Bytes::from_static(b"ab"))));
        assert_eq!(hex(&encode_entry(&normal)), "010100000000000000076162");
        assert_eq!(decode(encode_entry(&normal)), Ok(normal));
        let membership = entry(Payload::Membership(membership()));
        assert_eq!(decode(encode_entry(&membership)), Ok(membership));
        let unknown = Bytes::from_static(&[1, 9, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(decode(unknown), Err(CodecError::Kind { what: "log entry", found: 9 }));
        let newer = Bytes::from_static(&[2, 0]);
        assert_eq!(decode(newer), Err(CodecError::Version { what: "log entry", found: 2 }));
    }

    #[test]
    fn append_requests_keep_their_bytes() {
        let request = AppendEntriesRequest::<Types> {
            vote: vote(),
            prev_log_id: Some(log_id(6, 8)),
            entries: vec![Entry {
                log_id: log_id(7, 9),
                payload: Payload::Normal(Proposal(Bytes::from_static(b"x"))),
            }],
            leader_commit: None,
        };
        let bytes = encode_append(&request);
        let golden = "01 0000000000000007 0000000000000002 01 01 0000000000000006 0000000000000008 00 00000001 \
                      0000000000000009 0000000b 01 01 0000000000000007 78";
        assert_eq!(hex(&bytes), golden.replace(' ', ""));
        let decoded = decode_append(bytes).expect("what was written is read");
        assert_eq!(
            (decoded.vote, decoded.prev_log_id, decoded.leader_commit),
            (vote(), Some(log_id(6, 8)), None)
        );
        assert_eq!(decoded.entries, request.entries);
    }

    #[test]
    fn a_damaged_count_of_entries_is_refused_without_a_large_allocation() {
        let request = AppendEntriesRequest::<Types> {
            vote: vote(),
            prev_log_id: None,
            entries: vec![],
            leader_commit: None,
        };
        let mut bytes = BytesMut::from(&encode_append(&request)[..]);
        let at = bytes.len() - 4;
        bytes[at..].copy_from_slice(&u32::MAX.to_be_bytes());
        assert_eq!(decode_append(bytes.freeze()).err(), Some(CodecError::Short { what: "append request" }));
    }

    #[test]
    fn answers_read_back_as_written() {
        let range = AppendedRange { previous: Some(log_id(1, 1)), last: Some(log_id(1, 3)) };
        let conflict = AppendError::Conflict { log_id: log_id(1, 1), hint: None };
        for (answer, kind) in
            [(Ok(range.last), 0), (Err(conflict), 2), (Err(AppendError::HigherVote(vote())), 3)]
        {
            assert_eq!(encode_append_answer(&answer)[1], kind, "earlier releases read this byte");
            assert_eq!(decode_append_result(encode_append_answer(&answer), range), Ok(answer));
        }
        let partial = [&[VERSION, 1][..], &encode_log_id(Some(&log_id(1, 2)))[1..]].concat();
        assert_eq!(decode_append_result(partial.into(), range), Ok(Ok(Some(log_id(1, 2)))));
        let answer = VoteResponse::<Types>::new(vote(), Some(log_id(1, 2)), true);
        assert_eq!(decode_vote_answer(encode_vote_answer(&answer)), Ok(answer));
        let request = VoteRequest::<Types>::new(vote(), None);
        assert_eq!(decode_vote_request(encode_vote_request(&request, true)), Ok((request, true)));
        let transfer = TransferLeaderRequest::<Types>::new(vote(), 3, Some(log_id(1, 2)));
        assert_eq!(decode_transfer(encode_transfer(&transfer)), Ok(transfer));
        for answer in [
            Ok(()),
            Err(TransferLeaderError::VoteChanged { expected: vote(), actual: vote() }),
            Err(TransferLeaderError::LogNotFlushed { expected: None, actual: Some(log_id(1, 2)) }),
        ] {
            assert_eq!(decode_transfer_answer(encode_transfer_answer(&answer)), Ok(answer));
        }
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(1, 2)),
            last_membership: StoredMembership::new(None, membership()),
        };
        assert_eq!(decode_snapshot_head(encode_snapshot_head(&vote(), &meta)), Ok((vote(), meta)));
    }
}
