//! Streams a Raft snapshot to a follower, and defines the format of the stream.
//!
//! The sender sends the rows of one applied state in chunks, while it continues to apply entries. The
//! receiver ([`crate::inbound::snapshots`]) writes the chunks into a new copy of the tablet (an incarnation),
//! which replaces its state once it is complete. Neither server holds more than a few chunks in memory.
//!
//! ```text
//! each request   u8 step | 0 head: vote, log id, membership (`codec`) | 1 chunk: rows | 2 end: u64 chunks
//! rows           u32 length of row | row | u32 length of value | value …
//! each answer    u8 0 = go on | u8 1, vote = installed (or refused by a higher vote) | u8 2, text = failed
//! ```
//!
//! *Invariant (D6):* a snapshot is installed completely or not at all. A broken stream leaves the old state.

pub mod sends;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::SlotId;
use dkc_cluster::wire::Kind;
use dkc_net::{Client, NetError};
use dkc_storage::{Install, StorageError, TabletSnapshot};
use dkc_tablet::rows::KIND_SESSION;
use openraft::errors::{ErrorSource, NetworkError, StreamingError};
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::SnapshotOf;

use crate::codec;
use crate::snapshot::sends::{SnapshotSend, SnapshotSends};
use crate::types::{SnapshotMeta, Types, Vote};

/// A chunk ends with the row that brings it to this size.
const CHUNK_BYTES: usize = if cfg!(feature = "simulation") { 1024 } else { 1024 * 1024 };
/// The sender waits for a reply once this many chunks are unacknowledged. Several chunks in flight hide the
/// round trip, and the limit bounds the memory on both servers.
const CHUNKS_IN_FLIGHT: usize = 4;
/// How long the receiver may take for one request. It writes and syncs a whole tablet before its last reply,
/// and the requests of other groups wait meanwhile.
const PATIENCE: Duration = Duration::from_secs(600);

/// The first byte of each request.
pub(super) mod step {
    pub(crate) const HEAD: u8 = 0;
    pub(crate) const CHUNK: u8 = 1;
    pub(crate) const END: u8 = 2;
}
/// The first byte of each reply.
pub(super) mod answer {
    pub(crate) const CONTINUE: u8 = 0;
    pub(crate) const VOTE: u8 = 1;
    pub(crate) const FAILED: u8 = 2;
}

/// The contents of a snapshot, as openraft passes them between the state machine and the network.
pub struct SnapshotData(Data);

type TakenSnapshot = Result<(SnapshotMeta, SnapshotData), StorageError>;

enum Data {
    /// The snapshot has no data and only marks a position in the log.
    None,
    /// Takes the state once the receiver is connected. openraft asks for a snapshot before each attempt to
    /// reach a server that is down, and each snapshot of the store costs a layer of the memtable.
    Deferred(Box<dyn FnOnce() -> TakenSnapshot + Send>),
    /// A state to send, with its approximate size. `slots` is set if the state may also contain rows that a
    /// split gave to another tablet. Only the rows of these slots are then sent.
    Outgoing {
        state: TabletSnapshot,
        bytes: u64,
        slots: Option<RangeInclusive<SlotId>>,
    },
    Incoming(Box<Install>),
}

impl SnapshotData {
    pub fn none() -> SnapshotData {
        SnapshotData(Data::None)
    }
    pub fn outgoing(
        state: TabletSnapshot,
        bytes: u64,
        slots: Option<RangeInclusive<SlotId>>,
    ) -> SnapshotData {
        SnapshotData(Data::Outgoing { state, bytes, slots })
    }

    pub(crate) fn deferred(take: impl FnOnce() -> TakenSnapshot + Send + 'static) -> SnapshotData {
        SnapshotData(Data::Deferred(Box::new(take)))
    }

    /// Wraps a received snapshot that is not installed yet.
    pub fn incoming(install: Box<Install>) -> SnapshotData {
        SnapshotData(Data::Incoming(install))
    }

    /// Installs a received snapshot as the state of its group. Blocks until that is durable.
    pub fn install(self, applied: Bytes, membership: Bytes) -> Result<(), StorageError> {
        let Data::Incoming(install) = self.0 else { panic!("only a received snapshot can be installed") };
        install.finish(applied, Some(membership))
    }
}

/// Reads the chunk that follows the row `after`. Returns the request body and the position from which to
/// continue, or `None` if no rows are left.
pub(super) fn chunk_after(
    state: &TabletSnapshot,
    after: Option<&[u8]>,
    slots: Option<RangeInclusive<SlotId>>,
) -> Result<Option<(Bytes, Option<Bytes>)>, StorageError> {
    let mut chunk = state.chunk(after, CHUNK_BYTES, slots)?;
    if Mutant::SnapshotWithoutSessions.is_active() {
        chunk.rows.retain(|(row, _)| row.first() != Some(&KIND_SESSION));
    }
    if chunk.rows.is_empty() {
        return Ok(None);
    }
    let bytes: usize = chunk.rows.iter().map(|(row, value)| row.len() + value.len() + 8).sum();
    let mut body = BytesMut::with_capacity(bytes + 1);
    body.put_u8(step::CHUNK);
    for part in chunk.rows.iter().flat_map(|(row, value)| [row, value]) {
        body.put_u32(part.len() as u32);
        body.put_slice(part);
    }
    Ok(Some((body.freeze(), chunk.next)))
}

/// Decodes the rows of a chunk. Returns `None` if the chunk is truncated.
pub(super) fn rows_of(mut chunk: Bytes) -> Option<Vec<(Bytes, Bytes)>> {
    let mut rows = Vec::new();
    while !chunk.is_empty() {
        rows.push((take_part(&mut chunk)?, take_part(&mut chunk)?));
    }
    Some(rows)
}

fn take_part(chunk: &mut Bytes) -> Option<Bytes> {
    let count = chunk.try_get_u32().ok()? as usize;
    (chunk.len() >= count).then(|| chunk.split_to(count))
}

/// Streams a snapshot and returns the receiver's final reply.
pub async fn send(
    client: &Client,
    group: GroupId,
    vote: Vote,
    snapshot: SnapshotOf<Types, SnapshotData>,
    (sending, to): (&SnapshotSends, NodeId),
) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
    let (meta, data) = match snapshot.snapshot.0 {
        Data::Deferred(take) => take().map_err(|error| read_failed(group, &error))?,
        data => (snapshot.meta.clone(), SnapshotData(data)),
    };
    // openraft continues after the position that it knows. The receiver skips the entries that a newer state
    // includes, but an older state would leave a gap.
    if meta.last_log_id < snapshot.meta.last_log_id {
        return Err(streaming_error("the replica was replaced with an older state"));
    }
    if meta.last_log_id.is_some_and(|last| last.leader_id.term > vote.leader_id.term) {
        return Err(streaming_error("this server is no longer the leader"));
    }
    let Data::Outgoing { state, bytes, slots } = data.0 else {
        panic!("only the state of this node can be sent")
    };
    tracing::info!(%group, upto = ?meta.last_log_id, "sending snapshot");
    // While `in_progress` exists, a purge tries to keep the entries that follow the snapshot.
    let upto = snapshot.meta.last_log_id.map_or(0, |last| last.index);
    let in_progress = sending.begin(group, to, upto, bytes);
    let mut head = vec![step::HEAD];
    head.extend_from_slice(&codec::encode_snapshot_head(&vote, &meta));
    if let Some(vote) = send_request(client, group, head.into()).await? {
        return Ok(SnapshotResponse::new(vote));
    }
    let chunks = send_chunks(client, group, (state, slots), &in_progress).await?;
    let mut end = vec![step::END];
    end.extend_from_slice(&chunks.to_be_bytes());
    match send_request(client, group, end.into()).await? {
        Some(answered) => Ok(handle_final_reply(&in_progress, vote, answered)),
        None => Err(streaming_error("the receiver did not confirm the snapshot")),
    }
}

/// Handles the receiver's final reply. A vote other than the sender's own means that it refused the snapshot.
fn handle_final_reply(in_progress: &SnapshotSend, own: Vote, answered: Vote) -> SnapshotResponse<Types> {
    if answered == own {
        in_progress.taken();
    }
    SnapshotResponse::new(answered)
}

async fn send_chunks(
    client: &Client,
    group: GroupId,
    (state, slots): (TabletSnapshot, Option<RangeInclusive<SlotId>>),
    in_progress: &SnapshotSend,
) -> Result<u64, StreamingError<Types>> {
    let mut in_flight = VecDeque::new();
    let mut chunks = 0_u64;
    let mut after: Option<Bytes> = None;
    loop {
        let (from, state, slots) = (after.take(), state.clone(), slots.clone());
        let reading = dkc_platform::task::spawn_blocking(move || chunk_after(&state, from.as_deref(), slots));
        let chunk = reading.await.map_err(|error| streaming_error(&error.to_string()))?;
        let Some((body, next)) = chunk.map_err(|error| read_failed(group, &error))? else { break };
        in_progress.chunk(body.len()).await;
        client.ready().await;
        let client = client.clone();
        in_flight
            .push_back(dkc_platform::task::spawn(async move { send_request(&client, group, body).await }));
        chunks += 1;
        if in_flight.len() >= CHUNKS_IN_FLIGHT
            && let Some(oldest) = in_flight.pop_front()
        {
            oldest.await.map_err(|error| streaming_error(&error.to_string()))??;
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    for waiting in in_flight {
        waiting.await.map_err(|error| streaming_error(&error.to_string()))??;
    }
    Ok(chunks)
}

/// Sends one request of the stream. Returns the receiver's vote if that was its final reply, or `None` if the
/// stream should continue.
async fn send_request(
    client: &Client,
    group: GroupId,
    body: Bytes,
) -> Result<Option<Vote>, StreamingError<Types>> {
    let answered = client.transfer(Kind::RaftSnapshot, group, &body, PATIENCE).await;
    let mut body =
        answered.map_err(|error: NetError| StreamingError::Network(NetworkError::new(&error)))?.body;
    match body.try_get_u8() {
        Ok(answer::CONTINUE) => Ok(None),
        Ok(answer::VOTE) => {
            codec::decode_vote(body).map(Some).map_err(|error| streaming_error(&error.to_string()))
        }
        Ok(answer::FAILED) => Err(streaming_error(&String::from_utf8_lossy(&body))),
        _ => Err(streaming_error("invalid reply from the receiver")),
    }
}

fn streaming_error(reason: &str) -> StreamingError<Types> {
    StreamingError::Network(NetworkError::from_string(reason))
}
/// A storage error ends the process. A tablet's leader that cannot be read only fails this transfer, and then
/// hands its leadership to another replica.
fn read_failed(group: GroupId, error: &StorageError) -> StreamingError<Types> {
    if matches!(error, StorageError::Unreadable(_)) && group != GroupId::META {
        return streaming_error(&error.to_string());
    }
    let source = openraft::impls::BoxedErrorSource::from_string(error);
    StreamingError::StorageError(openraft::StorageError::read_snapshot(None, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(chunk: &'static [u8], want: Option<&[(&'static [u8], &'static [u8])]>) {
        let rows = rows_of(Bytes::from_static(chunk));
        let want = want
            .map(|rows| rows.iter().map(|(r, v)| (Bytes::from_static(r), Bytes::from_static(v))).collect());
        assert_eq!(rows, want);
    }

    #[test]
    fn a_refused_snapshot_does_not_count_as_installed() {
        let (sending, group, to) = (SnapshotSends::new(1), GroupId(1), NodeId(2));
        let (own, higher) = (Vote::new_committed(1, 1), Vote::new_committed(2, 3));
        assert_eq!(handle_final_reply(&sending.begin(group, to, 7, 0), own, higher).vote, higher);
        assert_eq!(sending.covered(group, to), None);
        assert_eq!(handle_final_reply(&sending.begin(group, to, 9, 0), own, own).vote, own);
        assert_eq!(sending.covered(group, to), Some(9));
    }

    #[test]
    fn a_chunk_decodes_as_consecutive_rows_or_not_at_all() {
        check(b"", Some(&[]));
        check(b"\0\0\0\x01a\0\0\0\x02bc", Some(&[(b"a", b"bc")]));
        check(b"\0\0\0\x01a\0\0\0\0\0\0\0\x01b\0\0\0\x01c", Some(&[(b"a", b""), (b"b", b"c")]));
        check(b"\0\0\0\x01a", None);
        check(b"\0\0\0\x01a\0\0\0\x02b", None);
        check(b"\xff\xff\xff\xffa", None);
    }
}
