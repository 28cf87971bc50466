//! Carries frames in both directions over one stream.
//!
//! Frames that are queued during a write go out together in the next write. Frames that arrive in one read
//! are delivered as one batch. This module answers Pings itself, so callers never see them.
//!
//! *Invariant:* frames leave in the order of the `send` calls, and arrive in that order.
//!
//! *Invariant:* while a large frame arrives, its receiver sends keep-alives, so that the sender does not
//! mistake a slow link for a dead peer.

mod writer;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::GroupId;
use dkc_cluster::wire::{
    BadFrame, DOUBLE_ANSWER_FRAME_MAX_BYTES, FRAME_MAX_BYTES, FRAME_MAX_BYTES_BEFORE_HELLO, Frame,
    FrameDecoder, HEADER_BYTES, Kind, encode_with, header,
};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::sync::Notify;
use tokio::time::Instant;
use writer::{Outlet, Turns, write_all_queued, write_directly};

use crate::NetError;
use crate::identity::{Peer, grants_backups};
use crate::large_frames::{LARGE_FRAME_BYTES, LargeFrames};
use crate::script_sources::ScriptSources;
use crate::stream::{Stream, peer_chain};
use crate::tls::{Alpn, explain};

/// [`Sender::ready`] waits while more bytes than this are queued. The value is large enough to keep a link
/// busy, and small enough to allow thousands of connections.
pub(crate) const QUEUE_SOFT_MAX_BYTES: usize = 4 * 1024 * 1024;
/// [`Sender::send`] fails while more bytes than this are queued. Two frames of the maximum size fit.
pub(crate) const QUEUE_MAX_BYTES: usize = 2 * FRAME_MAX_BYTES;
/// [`Sender::has_room_for_large`] is false while more bytes than this are queued. The rest of
/// `QUEUE_MAX_BYTES` is left for small replies, so that a few large replies cannot make all other requests
/// fail.
const QUEUE_LARGE_MAX_BYTES: usize = QUEUE_MAX_BYTES / 2;
/// The number of bytes allocated when the read buffer is used up. Frames share the buffer without copying.
const READ_BYTES: usize = 64 * 1024;
/// The minimum free space in the buffer before a read, in bytes.
const READ_MIN_BYTES: usize = 8 * 1024;
/// The interval of keep-alives while a large frame arrives. It is well below the 1.75 s of silence after
/// which a client closes its connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a connection asks for its turn to receive a large frame.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The capacity in bytes above which a read or write buffer is freed instead of reused.
const SPARE_MAX_BYTES: usize = 1024 * 1024;

/// A connection whose peer is authenticated and has sent its Hello.
pub struct Connection {
    pub peer: Peer,
    pub alpn: Alpn,
    pub address: SocketAddr,
    pub frames: FrameReader,
    pub sender: Sender,
}

impl Connection {
    /// Returns whether the peer is a slave whose certificate makes it a backup node.
    pub fn is_of_backup_node(&self) -> bool {
        self.alpn == Alpn::Slave && grants_backups(self.sender.peer_chain())
    }

    /// Returns whether this is a further connection beside the peer's main one.
    pub fn is_lane(&self) -> bool {
        self.frames.is_lane
    }
}

struct Queue {
    buffer: BytesMut,
    /// The tails of frames, each with the offset in `buffer` at which it belongs.
    tails: Vec<(usize, Bytes)>,
    /// Whether `buffer` holds more than one frame.
    has_several_frames: bool,
    turns: Turns,
    /// The size of `tails`, and of the data that the writer task has taken but not yet written.
    unbuffered_bytes: usize,
    /// The reason why the connection was closed. Only the first reason is kept.
    closed: Option<Arc<str>>,
}

impl Queue {
    fn bytes(&self) -> usize {
        self.buffer.len() + self.unbuffered_bytes
    }
}

struct Shared {
    number: u64,
    queue: Mutex<Queue>,
    outlet: Weak<Outlet>,
    /// Wakes the writer.
    work: Notify,
    /// Wakes senders that wait for room.
    space_freed: Notify,
    /// Wakes the tasks that wait for the connection to be closed.
    ended: Notify,
    /// The lock behind `BulkPermit`. Tasks with large replies take turns, so they do not overfill the queue.
    bulk: Arc<tokio::sync::Mutex<()>>,
    /// Wakes the reader when this side closes the connection.
    reader: AtomicWaker,
    received_count: AtomicU64,
    /// How often the writer has taken the queued frames.
    writes_begun: AtomicU64,
    /// The number of full slices of large writes.
    written_slices: AtomicU64,
    /// The wire version that was negotiated in the handshake. Every frame carries it.
    wire: u8,
    script_sources: ScriptSources,
    peer_chain: Vec<CertificateDer<'static>>,
}

impl Shared {
    fn new(wire: u8, peer_chain: Vec<CertificateDer<'static>>, outlet: Weak<Outlet>) -> Shared {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        Shared {
            number: NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            queue: Mutex::new(Queue {
                buffer: BytesMut::new(),
                tails: Vec::new(),
                has_several_frames: false,
                turns: Turns::default(),
                unbuffered_bytes: 0,
                closed: None,
            }),
            outlet,
            work: Notify::new(),
            space_freed: Notify::new(),
            ended: Notify::new(),
            bulk: Arc::default(),
            reader: AtomicWaker::new(),
            received_count: AtomicU64::new(0),
            writes_begun: AtomicU64::new(0),
            written_slices: AtomicU64::new(0),
            wire,
            script_sources: ScriptSources::default(),
            peer_chain,
        }
    }

    fn close(&self, reason: &str) {
        let mut queue = self.queue.lock();
        if queue.closed.is_none() {
            queue.closed = Some(reason.into());
        }
        drop(queue);
        self.work.notify_one();
        self.space_freed.notify_waiters();
        self.ended.notify_waiters();
        self.reader.wake();
    }
}

/// A future write to the socket. No frame that is queued after its creation leaves in an earlier write.
pub struct NextWrite {
    shared: Arc<Shared>,
    begun_before: u64,
}

impl NextWrite {
    /// Returns whether the write has not begun yet, and still can.
    pub fn is_pending(&self) -> bool {
        self.shared.writes_begun.load(Ordering::SeqCst) == self.begun_before
            && self.shared.queue.lock().closed.is_none()
    }
}

/// The place of a frame in the queue, which decides who starts its write.
enum Place {
    /// No other frame is expected to share the write.
    Alone,
    First,
    /// The sender of the first frame starts the write.
    Later,
}

/// A frame from [`Sender::stage`]. Dropping it writes the queued frames if that is possible at once, and
/// otherwise wakes the writer task.
pub struct StagedFrame(Arc<Shared>);

impl Drop for StagedFrame {
    fn drop(&mut self) {
        write_directly(&self.0);
    }
}

/// The sending half of a connection. Clones share the connection. Dropping a `Sender` does not close it.
#[derive(Clone)]
pub struct Sender {
    shared: Arc<Shared>,
}

impl Sender {
    /// Queues one frame without waiting. `body` writes the frame's body directly into the outgoing buffer.
    pub fn send_with(
        &self,
        kind: Kind,
        id: u64,
        group: GroupId,
        body: impl FnOnce(&mut BytesMut),
    ) -> Result<(), NetError> {
        self.send_with_tail(kind, id, group, |out| {
            body(out);
            None
        })
    }

    /// Like [`Sender::send_with`], but `body` may return the end of the body instead of writing it. Such a
    /// *tail* is not copied, so the connections to all followers can share one large log entry.
    pub(crate) fn send_with_tail(
        &self,
        kind: Kind,
        id: u64,
        group: GroupId,
        body: impl FnOnce(&mut BytesMut) -> Option<Bytes>,
    ) -> Result<(), NetError> {
        match self.enqueue(kind, id, group, body)? {
            Place::Alone => write_directly(&self.shared),
            Place::First => self.shared.work.notify_one(),
            Place::Later => {}
        }
        Ok(())
    }

    /// Queues a frame, which is sent when the caller drops the result. This lets a thread outside the runtime
    /// answer while the runtime is busy, and put several answers into one socket write.
    pub fn stage(&self, kind: Kind, id: u64, group: GroupId, body: &[u8]) -> Result<StagedFrame, NetError> {
        self.enqueue(kind, id, group, |out| {
            out.extend_from_slice(body);
            None
        })?;
        Ok(StagedFrame(self.shared.clone()))
    }

    fn enqueue(
        &self,
        kind: Kind,
        id: u64,
        group: GroupId,
        body: impl FnOnce(&mut BytesMut) -> Option<Bytes>,
    ) -> Result<Place, NetError> {
        let mut queue = self.shared.queue.lock();
        if let Some(reason) = &queue.closed {
            return Err(NetError::NotSent(reason.clone()));
        }
        if queue.bytes() > QUEUE_MAX_BYTES {
            return Err(NetError::not_sent("send queue is full: the peer does not read"));
        }
        let was_empty = queue.buffer.is_empty();
        append_frame(self.shared.wire, &mut queue, kind, id, group, body)?;
        queue.has_several_frames = !was_empty;
        let is_alone = queue.turns.note_frame(was_empty, self.received_count());
        Ok(match (is_alone, was_empty) {
            (true, _) => Place::Alone,
            (false, true) => Place::First,
            (false, false) => Place::Later,
        })
    }

    pub(crate) fn next_write(&self) -> NextWrite {
        NextWrite {
            shared: self.shared.clone(),
            begun_before: self.shared.writes_begun.load(Ordering::SeqCst),
        }
    }

    /// Queues one frame.
    pub fn send(&self, kind: Kind, id: u64, group: GroupId, body: &[u8]) -> Result<(), NetError> {
        self.send_with(kind, id, group, |out| out.extend_from_slice(body))
    }

    /// Waits until at most `QUEUE_SOFT_MAX_BYTES` are queued or the connection is closed. A server calls this
    /// before it takes the next batch of requests, so that it stops serving a peer that does not read its
    /// replies.
    pub async fn ready(&self) {
        loop {
            let space_freed = self.shared.space_freed.notified();
            {
                let queue = self.shared.queue.lock();
                if queue.closed.is_some() || queue.bytes() <= QUEUE_SOFT_MAX_BYTES {
                    return;
                }
            }
            space_freed.await;
        }
    }

    /// Waits until no other task holds this connection's `BulkPermit`, and then until `ready` completes. Call
    /// it before sending large replies.
    pub async fn turn_of_bulk(&self) -> BulkPermit {
        let guard = self.shared.bulk.clone().lock_owned().await;
        self.ready().await;
        BulkPermit { _guard: guard }
    }

    /// Returns false while the send queue is more than half full. The caller should then send only small
    /// frames.
    pub fn has_room_for_large(&self) -> bool {
        let queue = self.shared.queue.lock();
        queue.bytes() <= QUEUE_LARGE_MAX_BYTES
    }

    /// Returns a number that is unique among the connections of this process.
    pub fn number(&self) -> u64 {
        self.shared.number
    }

    /// Closes the connection in both directions. Frames that are already queued are still written.
    pub fn close(&self, reason: &str) {
        self.shared.close(reason);
    }

    /// Returns the reason why the connection was closed, or `None` while it is open.
    pub fn closed(&self) -> Option<Arc<str>> {
        self.shared.queue.lock().closed.clone()
    }

    pub(crate) async fn until_closed(&self) {
        let ended = self.shared.ended.notified();
        if self.closed().is_none() {
            ended.await;
        }
    }

    /// Returns the certificates that the peer has presented in the handshake.
    pub(crate) fn peer_chain(&self) -> &[CertificateDer<'static>] {
        &self.shared.peer_chain
    }

    /// Returns the negotiated wire version. Callers need it for bodies whose encoding depends on the version.
    pub fn wire_version(&self) -> u8 {
        self.shared.wire
    }

    /// Returns the dictionary of the scripts that this connection has carried.
    pub fn script_sources(&self) -> &ScriptSources {
        &self.shared.script_sources
    }

    /// Returns the number of non-empty reads so far. A count that stops growing indicates a silent peer.
    pub(crate) fn received_count(&self) -> u64 {
        self.shared.received_count.load(Ordering::Relaxed)
    }

    /// Returns a count that grows while data arrives, or the peer takes large replies.
    pub(crate) fn activity_count(&self) -> u64 {
        self.received_count() + self.shared.written_slices.load(Ordering::Relaxed)
    }
}

/// The exclusive right to send large replies on a connection. Other callers of `turn_of_bulk` wait until it
/// is dropped. Ordinary sends do not wait for it.
pub struct BulkPermit {
    _guard: tokio::sync::OwnedMutexGuard<()>,
}

/// Queues one frame. If the frame exceeds the size limit, returns an error and queues nothing.
fn append_frame(
    wire: u8,
    queue: &mut Queue,
    kind: Kind,
    id: u64,
    group: GroupId,
    body: impl FnOnce(&mut BytesMut) -> Option<Bytes>,
) -> Result<(), NetError> {
    let (start, out, mut tail) = (queue.buffer.len(), &mut queue.buffer, None);
    encode_with(wire, kind, id, group, out, |out| tail = body(out));
    let bytes = out.len() - start + tail.as_ref().map_or(0, Bytes::len);
    let max = match kind {
        Kind::RaftAppend | Kind::RaftSnapshot | Kind::Answer => DOUBLE_ANSWER_FRAME_MAX_BYTES,

        _ => FRAME_MAX_BYTES,
    };
    if bytes > max {
        out.truncate(start);
        return Err(NetError::not_sent(BadFrame::TooLong { length: bytes, max }));
    }
    if let Some(tail) = tail {
        out[start..start + HEADER_BYTES].copy_from_slice(&header(
            wire,
            kind,
            id,
            group,
            bytes - HEADER_BYTES,
        ));
        queue.unbuffered_bytes += tail.len();
        queue.tails.push((out.len(), tail));
    }
    Ok(())
}

/// The receiving half of a connection. Dropping it closes the connection.
pub struct FrameReader {
    read: ReadHalf<Stream>,
    buffer: BytesMut,
    decoder: FrameDecoder,
    sender: Sender,
    /// When the last keep-alive was sent for a large frame.
    keep_alive_at: Instant,
    turns: Option<Arc<LargeFrames>>,
    /// Whether the last batch had a large frame, whose turn lasts until the caller has handled it.
    must_leave_turn: bool,
    echoed: u64,
    pub(crate) is_lane: bool,
}

impl Drop for FrameReader {
    fn drop(&mut self) {
        self.sender.close("closed by this side");
    }
}

impl FrameReader {
    /// Waits for at least one frame and returns all complete frames. An error means that the connection has
    /// ended, and contains the reason. The future is cancel safe.
    pub async fn next_batch(&mut self) -> Result<Vec<Frame>, NetError> {
        if std::mem::take(&mut self.must_leave_turn) {
            self.turns.iter().for_each(|turns| turns.leave(self.sender.number()));
        }
        loop {
            let frames = self.decode().map_err(|error| self.end(error.to_string()))?;
            if !frames.is_empty() {
                return Ok(frames);
            }
            self.send_keep_alive();
            if self.may_read() {
                self.read_more().await?;
            } else {
                tokio::time::sleep(TURN_POLL_INTERVAL).await;
            }
        }
    }

    /// Makes this connection wait for a turn before it receives a large frame.
    pub fn take_turns(&mut self, turns: Arc<LargeFrames>) {
        self.turns = Some(turns);
    }

    fn may_read(&self) -> bool {
        self.arriving_large_bytes().zip(self.turns.as_ref()).is_none_or(|(bytes, turns)| {
            self.sender.closed().is_some() || turns.may_read(self.sender.number(), bytes)
        })
    }

    /// Returns whether a small request or its reply would now have to wait behind much data.
    pub(crate) fn is_congested(&self) -> bool {
        self.arriving_large_bytes().is_some() || self.sender.shared.queue.lock().bytes() > LARGE_FRAME_BYTES
    }

    /// Returns the highest id of a Ping that the peer has answered.
    pub(crate) fn echoed(&self) -> u64 {
        self.echoed
    }

    pub(crate) fn has_partial_frame(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Returns the length of the frame that is arriving, if it is large.
    fn arriving_large_bytes(&self) -> Option<usize> {
        Some(u32::from_be_bytes(*self.buffer.first_chunk()?) as usize)
            .filter(|bytes| *bytes > LARGE_FRAME_BYTES)
    }

    /// Sends a keep-alive (an unrequested Pong) if a frame has been arriving for a while. The peer's own
    /// Pings get no reply meanwhile, because they are queued behind that frame.
    fn send_keep_alive(&mut self) {
        if self.buffer.is_empty() {
            self.keep_alive_at = Instant::now();
        } else if self.keep_alive_at.elapsed() >= KEEP_ALIVE_INTERVAL {
            self.keep_alive_at = Instant::now();
            // A failed send is noticed at the next read.
            let _ = self.sender.send(Kind::Pong, 0, GroupId::META, &[]);
        }
    }

    /// Reads exactly one frame, for the Hello exchange or enrolment. Further frames stay in the buffer.
    pub(crate) async fn next_frame(&mut self) -> Result<Frame, HelloError> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.buffer)? {
                return Ok(frame);
            }
            self.read_more().await?;
        }
    }

    /// Raises the frame size limit to its full value. Call it only once the peer is trusted.
    pub(crate) fn allow_large_frames(&mut self) {
        self.decoder.set_max(FRAME_MAX_BYTES);
    }

    /// Raises the limit further, for the appends, snapshots and answers of a server.
    pub(crate) fn allow_frames_of_server(&mut self) {
        self.decoder.set_max(DOUBLE_ANSWER_FRAME_MAX_BYTES);
    }

    fn decode(&mut self) -> Result<Vec<Frame>, BadFrame> {
        let (mut frames, mut has_large_frame) = (Vec::new(), false);
        while let Some(frame) = self.decoder.decode(&mut self.buffer)? {
            match frame.kind {
                // A failed send is noticed at the next read.
                Kind::Ping => drop(self.sender.send(Kind::Pong, frame.id, frame.group, &[])),
                Kind::Pong => self.echoed = self.echoed.max(frame.id),
                _ => {
                    has_large_frame |= frame.body.len() > SPARE_MAX_BYTES;
                    frames.push(frame);
                }
            }
        }
        // The rest of the buffer shares the memory of a large frame, and would keep it allocated.
        if has_large_frame {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.must_leave_turn = true;
        }
        Ok(frames)
    }

    async fn read_more(&mut self) -> Result<(), NetError> {
        // The decoder has reserved space for the rest of a large frame.
        if self.buffer.capacity() - self.buffer.len() < READ_MIN_BYTES {
            self.buffer.reserve(READ_BYTES);
        }
        match poll_fn(|context| self.poll_read(context)).await {
            Ok(0) => Err(self.end("the peer closed the connection".into())),
            Ok(count) => {
                dkc_platform::activity::transferred(count);
                self.sender.shared.received_count.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Err(error) => Err(self.end(explain(&error))),
        }
    }

    fn poll_read(&mut self, context: &mut std::task::Context<'_>) -> Poll<std::io::Result<usize>> {
        self.sender.shared.reader.register(context.waker());
        if let Some(reason) = self.sender.closed() {
            return Poll::Ready(Err(std::io::Error::other(reason.to_string())));
        }
        // Reuse the buffer from its start, unless a frame still refers to it. Otherwise even an idle
        // connection, which carries only Pings, would eventually make the whole buffer resident in memory.
        if self.buffer.is_empty() {
            let _ = self.buffer.try_reclaim(READ_BYTES);
        }
        // This future holds no state between polls, so recreating it each time loses nothing.
        pin!(self.read.read_buf(&mut self.buffer)).poll(context)
    }

    fn end(&self, reason: String) -> NetError {
        self.sender.close(&reason);
        NetError::Lost(self.sender.closed().unwrap_or_else(|| reason.into()))
    }
}

/// An error before the Hello is accepted. Frame errors are separate, because the listener answers a version
/// mismatch with a specific refusal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error(transparent)]
    Net(#[from] NetError),
}

/// Splits a stream that has completed its handshake into two halves, and starts the writer task.
pub(crate) fn open(stream: Stream, wire: u8) -> (FrameReader, Sender) {
    let peer_chain = peer_chain(&stream);
    let (read, write) = tokio::io::split(stream);
    let outlet = Arc::new(Outlet::new(write));
    let shared = Arc::new(Shared::new(wire, peer_chain, Arc::downgrade(&outlet)));
    dkc_platform::task::spawn(write_all_queued(outlet, shared.clone()));
    let sender = Sender { shared };
    let decoder = FrameDecoder::new(wire, FRAME_MAX_BYTES_BEFORE_HELLO);
    let reader = FrameReader {
        is_lane: false,
        read,
        buffer: BytesMut::new(),
        decoder,
        sender: sender.clone(),
        keep_alive_at: Instant::now(),
        turns: None,
        must_leave_turn: false,
        echoed: 0,
    };
    (reader, sender)
}
