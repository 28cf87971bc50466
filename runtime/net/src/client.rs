//! Implements the connecting side of a connection, which sends requests and receives replies.
//!
//! Many requests can be in flight at once, each with its own id. The reader task passes a reply directly to
//! the request's [`Receive`], so a request needs no task or timer of its own. If the peer sends nothing for
//! `SILENCE_TICKS_MAX` ticks, the connection closes and all requests in flight fail.
//!
//! *Invariant:* every receiver is called exactly once.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Frame, Hello, Kind, Progress, Refusal};
use dkc_platform::clock::grid;
use dkc_platform::retry::Retry;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::connection::{FrameReader, HelloError, Sender};
use crate::identity::Identity;
use crate::lanes::{LANE_HELLO, Lanes};
use crate::progress::{Confirmations, ExtensionLimits};
use crate::quality::{Quality, QualitySampler};
use crate::script_sources::ScriptSources;
use crate::target::Target;
use crate::tls::{Alpn, Tls, TlsError};
use crate::transfer::{Limit, Markers, Transfer};
use crate::trust::TrustWatch;
use crate::{NetError, connection, stream};

/// The combined timeout for the TCP connect, the TLS handshake and the Hello exchange.
pub const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of requests in flight on one connection. Further requests fail. It is far above the
/// number of requests that callers allow themselves.
pub(crate) const PENDING_MAX: usize = 65_536;
/// The interval at which silence and deadlines are checked. Deadlines are only this precise.
const TICK: Duration = Duration::from_millis(250);
/// The number of silent ticks after which the client sends a Ping.
const QUIET_TICKS_BEFORE_PING: u32 = 2;
/// The number of silent ticks after which [`Client::is_silent`] becomes true, so that callers use a relay or
/// another server. At this point a Ping has been unanswered for one tick.
const SILENT_TICKS: u32 = 3;
/// The number of silent ticks after which the peer counts as dead (1.75 s).
const SILENCE_TICKS_MAX: u32 = 7;
/// A longer silence is tolerated if a new connection would lose much progress: on a connection for snapshots,
/// and for as long as the oldest transfer had been under way. This is its limit.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The longest time that a replaced or unused connection stays open for its requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of ticks between two readings of the kernel's packet counters.
const TICKS_PER_PACKET_SAMPLE: u32 = 4;

/// The bits of a request id that hold its index in `OutstandingRequests::slots`.
const SLOT_MASK: u64 = 0xffff_ffff;

/// Receives the reply to one request. Runs on the task that reads the connection, so it must not block.
pub trait Receive: Send {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>);

    /// Returns how long the request may outlive its timeout while the server confirms that it still leads the
    /// request's Raft group. With `None`, the timeout is never extended. See `progress.rs`.
    fn extension_limits(&self) -> Option<ExtensionLimits> {
        None
    }

    /// Called on each tick after the request's timeout on which the server is executing commands.
    fn note_execution(&mut self, _now: Instant) {}

    /// Called just before `receive` gets a timeout. `is_leading` is true if the server has recently confirmed
    /// that it leads the request's Raft group. The method may return another receiver, which waits for the
    /// late reply until the given time.
    fn timed_out(&mut self, _is_leading: bool) -> Option<(Box<dyn Receive>, Instant)> {
        None
    }
}

impl Receive for oneshot::Sender<Result<Frame, NetError>> {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        // The caller may have timed out.
        let _ = (*self).send(answer);
    }
}

/// Receives the messages that a server pushes without a request. The methods run on the task that reads the
/// connection, so they must not block.
pub trait PushReceiver: Send + Sync {
    /// Handles the body of a [`Kind::Invalidate`] frame.
    fn invalidate(&self, body: Bytes);
    /// Returns the answer to a [`Kind::SurveyQuestion`]. An empty one has nothing to report.
    fn answer(&self, question: Bytes) -> Bytes;
    /// Called when the connection has ended. No further message arrives on it.
    fn ended(&self);
}

/// A request that waits for its reply.
struct OutstandingRequest {
    receiver: Box<dyn Receive>,
    group: GroupId,
    since: Instant,
    /// For a transfer, this is when it starts to use markers.
    deadline: Instant,
    transfer: Option<Transfer>,
    /// Whether the client has asked the server, because of this request, if it still leads `group`.
    is_queried: bool,
}

/// The requests in flight, each in one element of `slots`. The low half of a request id is that element's
/// index. The high half is its use count, so a stale reply cannot match a newer request.
#[derive(Default)]
struct OutstandingRequests {
    slots: Vec<(u32, Option<OutstandingRequest>)>,
    free: Vec<u32>,
    is_over: bool,
    confirmations: Confirmations,
    markers: Markers,
}

/// The result of checking the requests in flight on one tick.
#[derive(Default)]
struct TickOutcome {
    timed_out: Vec<OutstandingRequest>,
    /// The Raft groups with requests that are slow or about to time out. The client asks the server whether
    /// it still leads them.
    to_query: BTreeSet<GroupId>,
}

impl OutstandingRequests {
    /// Allocates a request id. Its slot stays empty until `fill` is called.
    fn reserve(&mut self) -> u64 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push((0, None));
            (self.slots.len() - 1) as u32
        });
        let uses = &mut self.slots[slot as usize].0;
        *uses = uses.wrapping_add(1);
        (u64::from(*uses) << 32) | u64::from(slot)
    }

    fn fill(&mut self, id: u64, waiting: OutstandingRequest) {
        self.slots[(id & SLOT_MASK) as usize].1 = Some(waiting);
    }

    fn release(&mut self, id: u64) {
        self.free.push((id & SLOT_MASK) as u32);
    }

    fn remove(&mut self, id: u64) -> Option<OutstandingRequest> {
        let slot = (id & SLOT_MASK) as usize;
        let entry = self.slots.get_mut(slot).filter(|entry| u64::from(entry.0) == id >> 32)?;
        let waiting = entry.1.take()?;
        self.free.push(slot as u32);
        Some(waiting)
    }

    fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns the start of the oldest transfer that is on the link.
    fn oldest_transfer(&self) -> Option<Instant> {
        let requests = self.slots.iter().filter_map(|(_, waiting)| waiting.as_ref());
        requests
            .filter(|it| it.transfer.is_some_and(|transfer| transfer.is_under_way()))
            .map(|it| it.since)
            .min()
    }

    /// Removes the requests that have timed out and are not extended, and collects the groups that need a
    /// progress query. A timed-out request may leave a receiver for its late reply behind.
    fn check_deadlines(&mut self, now: Instant) -> TickOutcome {
        let mut review = TickOutcome::default();
        self.confirmations.remove_expired(now);
        for (slot, (_, entry)) in self.slots.iter_mut().enumerate() {
            let Some(waiting) = entry else { continue };
            let mut keeps_waiting = now < waiting.deadline
                || waiting.transfer.as_mut().is_some_and(|it| it.keeps_waiting(&mut self.markers, now));
            if let Some(limits) = waiting.receiver.extension_limits() {
                // At its overall deadline (`limits.leading`), a request waits one more tick if the server has
                // not yet been asked whether it leads.
                keeps_waiting |= !waiting.is_queried && limits.leading <= now;
                keeps_waiting |= self.confirmations.extends(waiting.group, limits, now);
                if waiting.deadline <= now && self.confirmations.is_executing(waiting.group, now) {
                    waiting.receiver.note_execution(now);
                }
                if keeps_waiting && (waiting.since + TICK <= now || waiting.deadline <= now + TICK) {
                    waiting.is_queried = true;
                    review.to_query.insert(waiting.group);
                }
            }
            if keeps_waiting {
                continue;
            }
            let late = waiting.receiver.timed_out(self.confirmations.is_leading(waiting.group));
            let late = late.map(|(receiver, deadline)| OutstandingRequest { receiver, deadline, ..*waiting });
            review.timed_out.extend(std::mem::replace(entry, late));
            if entry.is_none() {
                self.free.push(slot as u32);
            }
        }
        review
    }
}

struct Shared {
    sender: Sender,
    pending: Mutex<OutstandingRequests>,
    peer: Identity,
    hello: Hello,
    incarnation: u64,
    lanes: Option<Arc<Lanes<Client>>>,
    address: SocketAddr,
    /// True if nothing has arrived for `SILENT_TICKS` ticks, not even the reply to a Ping.
    is_silent: AtomicBool,
    /// True if a frame was arriving at the last tick, or a transfer was on the link.
    is_transferring: AtomicBool,
    carries_snapshots: bool,
    quality: Arc<Quality>,
    unrequested: OnceLock<Arc<dyn PushReceiver>>,
}

/// A connection to one server. Clones share the connection. It ends when the last clone is dropped or either
/// side closes it.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    _guard: Arc<CloseOnDrop>,
}

struct CloseOnDrop(Sender);
impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close("no longer needed");
    }
}

impl Client {
    /// Connects, authenticates the peer and exchanges Hello.
    pub async fn connect(tls: &Tls, alpn: Alpn, target: &Target, hello: &Hello) -> Result<Client, NetError> {
        Client::connect_measured(tls, alpn, target, hello, Arc::default()).await
    }

    /// Connects like [`Client::connect`], and records round trips, packet loss and silence in `quality`.
    pub(crate) async fn connect_measured(
        tls: &Tls,
        alpn: Alpn,
        target: &Target,
        hello: &Hello,
        quality: Arc<Quality>,
    ) -> Result<Client, NetError> {
        let is_taken = AtomicBool::new(false);
        let connecting = connect(tls, alpn, target, (hello, GroupId::META), (&quality, &is_taken));
        match tokio::time::timeout(CONNECT_MAX, connecting).await {
            Ok(result) => {
                // The attempt ended in time, even if with a refusal, so the server is not hanging.
                quality.not_connected(false);
                result
            }
            Err(_) => {
                quality.not_connected(is_taken.load(Ordering::Relaxed));
                Err(NetError::not_sent(format_args!(
                    "no connection to {} within {} ms",
                    target.address,
                    CONNECT_MAX.as_millis()
                )))
            }
        }
    }

    /// Opens a lane. A failure says nothing about the server's health, so it is not recorded in `quality`.
    pub(crate) async fn connect_lane(
        tls: &Tls,
        alpn: Alpn,
        target: &Target,
        hello: &Hello,
        quality: &Arc<Quality>,
    ) -> Option<Client> {
        let is_taken = AtomicBool::new(false);
        let connecting = connect(tls, alpn, target, (hello, LANE_HELLO), (quality, &is_taken));
        let connected = tokio::time::timeout(CONNECT_MAX, connecting).await.ok()?;
        connected.inspect_err(|error| tracing::debug!(%error, "lane not opened")).ok()
    }

    pub(crate) fn lanes(&self) -> Option<Arc<Lanes<Client>>> {
        self.shared.lanes.clone()
    }

    /// Returns the lane for requests that were started together at this time, or else this connection.
    pub fn lane_at(self, started: Instant) -> Client {
        let lane = self.shared.lanes.as_ref().and_then(|lanes| lanes.at(started));
        lane.filter(Client::is_answering).unwrap_or(self)
    }

    /// Returns the lane of a Raft group, if it has one now.
    pub fn lane_of(&self, group: GroupId) -> Option<Client> {
        self.shared.lanes.as_ref()?.of_group(group).filter(Client::is_answering)
    }

    /// Returns a number that is unique among the connections of this process.
    pub fn number(&self) -> u64 {
        self.shared.sender.number()
    }

    /// Returns the write that will carry the next request.
    pub fn next_write(&self) -> connection::NextWrite {
        self.shared.sender.next_write()
    }

    fn is_answering(&self) -> bool {
        self.is_open() && !self.is_silent()
    }

    /// Registers the receiver of pushed messages. Call it before the first request. Without a receiver,
    /// pushed messages are ignored.
    pub fn listen(&self, unrequested: Arc<dyn PushReceiver>) {
        let _ = self.shared.unrequested.set(unrequested);
    }

    /// Sends a request and passes the reply to `receiver`. If sending fails, `receiver` gets the error before
    /// this method returns.
    pub fn submit<R: Receive + 'static>(
        &self,
        kind: Kind,
        group: GroupId,
        deadline: Instant,
        receiver: Box<R>,
        body: impl FnOnce(&mut BytesMut),
    ) {
        self.submit_held(kind, group, deadline, receiver, |_, out| body(out));
    }

    /// Like [`Client::submit`], but passes the receiver to `body`, for a receiver that owns the data to
    /// encode.
    pub fn submit_held<R: Receive + 'static>(
        &self,
        kind: Kind,
        group: GroupId,
        deadline: Instant,
        receiver: Box<R>,
        body: impl FnOnce(&R, &mut BytesMut),
    ) {
        self.submit_with_tail(kind, group, Limit::Until(deadline), receiver, |receiver, out| {
            body(receiver, out);
            None
        });
    }

    /// Like [`Client::submit_held`], but `body` may return the end of the body, which is then not copied.
    pub fn submit_with_tail<R: Receive + 'static>(
        &self,
        kind: Kind,
        group: GroupId,
        limit: Limit,
        receiver: Box<R>,
        body: impl FnOnce(&R, &mut BytesMut) -> Option<Bytes>,
    ) {
        let since = Instant::now();
        let (deadline, transfer) = match limit {
            Limit::Until(deadline) => (deadline, None),
            Limit::Patience(patience) => (since + TICK, Some(Transfer::new(patience))),
        };
        let mut pending = self.shared.pending.lock();
        if pending.is_over || pending.len() >= PENDING_MAX {
            let reason =
                if pending.is_over { "the connection has ended" } else { "too many requests in flight" };
            drop(pending);
            return receiver.receive(Err(NetError::not_sent(reason)));
        }
        // Hold the lock until the receiver is in its slot, so that the reply cannot be dispatched earlier.
        let id = pending.reserve();
        match self.shared.sender.send_with_tail(kind, id, group, |out| body(&receiver, out)) {
            Ok(()) => pending.fill(
                id,
                OutstandingRequest { receiver, group, since, deadline, transfer, is_queried: false },
            ),
            Err(error) => {
                pending.release(id);
                drop(pending);
                receiver.receive(Err(error));
            }
        }
    }

    /// Sends a request and waits for its reply, for about `timeout`.
    pub async fn request(
        &self,
        kind: Kind,
        group: GroupId,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Frame, NetError> {
        self.exchange(kind, group, body, Limit::Until(Instant::now() + timeout)).await
    }

    /// Like [`Client::request`], but the time that the request and its reply spend on the link does not
    /// count.
    pub async fn transfer(
        &self,
        kind: Kind,
        group: GroupId,
        body: &[u8],
        patience: Duration,
    ) -> Result<Frame, NetError> {
        self.exchange(kind, group, body, Limit::Patience(patience)).await
    }

    async fn exchange(
        &self,
        kind: Kind,
        group: GroupId,
        body: &[u8],
        limit: Limit,
    ) -> Result<Frame, NetError> {
        let (answer, answered) = oneshot::channel();
        self.submit_with_tail(kind, group, limit, Box::new(answer), |_, out| {
            out.extend_from_slice(body);
            None
        });
        answered.await.unwrap_or_else(|_| Err(NetError::Lost("the connection has ended".into())))
    }

    /// Sends a frame that expects no reply.
    pub fn notify(&self, kind: Kind, group: GroupId, body: &[u8]) -> Result<(), NetError> {
        self.shared.sender.send(kind, 0, group, body)
    }

    /// Waits until the send queue is short or the connection is closed. Call it before sending bulk data,
    /// such as Raft snapshots.
    pub async fn ready(&self) {
        self.shared.sender.ready().await;
    }

    pub fn is_open(&self) -> bool {
        self.shared.sender.closed().is_none()
    }

    /// Returns the sending half, which does not keep the connection open as a clone of the client does.
    pub(super) fn sender(&self) -> Sender {
        self.shared.sender.clone()
    }

    /// Keeps the connection open until no request is in flight, but for at most `DRAIN_TIMEOUT`.
    pub(super) async fn finish(self) {
        Retry::within(DRAIN_TIMEOUT, TICK).until(|| !self.is_busy()).await;
    }

    /// Returns true if a request is in flight, here or on a lane.
    pub(super) fn is_busy(&self) -> bool {
        if self.shared.lanes.as_ref().is_some_and(|lanes| lanes.any(Client::is_busy)) {
            return true;
        }
        let pending = self.shared.pending.lock();
        !pending.is_over && pending.len() > 0
    }

    /// Returns true if a Ping is overdue, which means that the peer is slow or unreachable. This happens well
    /// before the connection counts as lost.
    pub fn is_silent(&self) -> bool {
        self.shared.is_silent.load(Ordering::Relaxed)
    }

    /// Returns true while a request or a reply that takes a while is making progress on the link.
    pub fn is_transferring(&self) -> bool {
        self.shared.is_transferring.load(Ordering::Relaxed) && !self.is_silent()
    }

    /// Returns whether the link has recently been too slow for the data that waited.
    pub fn is_slow(&self) -> bool {
        self.shared.quality.slow_bytes_per_s().is_some()
    }

    /// Returns the reason why the connection was closed, or `None` while it is open.
    pub fn closed(&self) -> Option<Arc<str>> {
        self.shared.sender.closed()
    }

    pub fn close(&self, reason: &str) {
        self.shared.sender.close(reason);
    }

    pub fn peer(&self) -> Identity {
        self.shared.peer
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.shared.incarnation
    }

    /// Returns the server's Hello.
    pub fn hello(&self) -> &Hello {
        &self.shared.hello
    }

    /// Returns the dictionary of the Lua scripts that this connection has carried. Use it only while writing
    /// the body of a frame, so that the dictionary changes in the order of the frames.
    pub fn script_sources(&self) -> &ScriptSources {
        self.shared.sender.script_sources()
    }

    /// Returns the wire version that was negotiated for this connection.
    pub fn wire_version(&self) -> u8 {
        self.shared.sender.wire_version()
    }

    pub fn address(&self) -> SocketAddr {
        self.shared.address
    }
}

async fn connect(
    tls: &Tls,
    alpn: Alpn,
    target: &Target,
    hello: (&Hello, GroupId),
    (quality, is_taken): (&Arc<Quality>, &AtomicBool),
) -> Result<Client, NetError> {
    let at = |reason: String| NetError::not_sent(format_args!("{}: {reason}", target.address));
    let trust = TrustWatch::begin(tls);
    let (stream, wire, peer, address) = stream::open(tls, alpn, target, is_taken).await.map_err(at)?;
    let packets = stream::packet_counts(&stream);
    let (mut frames, sender) = connection::open(stream, wire);
    let greeted = exchange_hello(&mut frames, &sender, hello, peer).await;
    if let Some(wanted) = target.node.filter(|wanted| *wanted != peer.node) {
        sender.close("another node was expected");
        // Another member may have taken over the address. If it reports that the cluster has removed the
        // local node, pass that on, because after a long absence no other known server may be left to report
        // it.
        return Err(match greeted {
            Err(NetError::Refused(Refusal::Removed)) => NetError::Refused(Refusal::Removed),
            _ => at(format!("node {} answered, expected node {wanted}", peer.node)),
        });
    }
    let (peer_hello, accepted) = greeted.map_err(|error| match error {
        NetError::Refused(refusal) => NetError::Refused(refusal),
        other => at(other.to_string()),
    })?;
    frames.allow_frames_of_server();
    let shared = Arc::new(Shared {
        sender: sender.clone(),
        pending: Default::default(),
        peer,
        hello: peer_hello,
        incarnation: accepted.id,
        lanes: Lanes::new(accepted.group.0),
        address,
        is_silent: AtomicBool::new(false),
        is_transferring: AtomicBool::new(false),
        carries_snapshots: alpn == Alpn::Snapshot,
        quality: quality.clone(),
        unrequested: OnceLock::new(),
    });
    dkc_platform::task::spawn(read_answers(frames, shared.clone(), packets));
    // The delay lets a link open the next connection first.
    dkc_platform::task::spawn(trust.close_when_distrusted(sender.clone(), CONNECT_MAX));
    Ok(Client { shared, _guard: Arc::new(CloseOnDrop(sender)) })
}

/// Returns the server's Hello and its frame, whose header has the incarnation and the offer of lanes.
async fn exchange_hello(
    frames: &mut FrameReader,
    sender: &Sender,
    (hello, group): (&Hello, GroupId),
    peer: Identity,
) -> Result<(Hello, Frame), NetError> {
    sender.send(Kind::Hello, 0, group, &hello.encode())?;
    let answer = match frames.next_frame().await {
        Ok(frame) => frame,
        Err(HelloError::Net(error)) => return Err(error),
        Err(HelloError::Frame(error)) => return Err(NetError::not_sent(error)),
    };
    match answer.kind {
        Kind::HelloAccepted => Ok((parse_accepted(&answer.body, peer)?, answer)),
        Kind::Refused => {
            let refusal = Refusal::decode(&answer.body);
            Err(NetError::Refused(
                refusal.unwrap_or_else(|_| Refusal::Other("without a valid reason".into())),
            ))
        }
        other => Err(NetError::not_sent(format_args!("unexpected reply to Hello: {other:?}"))),
    }
}

fn parse_accepted(body: &Bytes, peer: Identity) -> Result<Hello, NetError> {
    let hello = Hello::decode(body).map_err(|_| NetError::not_sent("invalid Hello"))?;
    if hello.node != peer.node || hello.cluster != peer.cluster {
        return Err(NetError::not_sent(TlsError::OtherInHello(hello.node)));
    }
    Ok(hello)
}

/// Delivers replies and pushed messages, and checks for silence and timeouts on every tick. When the
/// connection ends, it fails every request still in flight.
async fn read_answers(mut frames: FrameReader, shared: Arc<Shared>, packets: stream::PacketCounts) {
    let mut tick = grid::interval(TICK);
    let mut silence = IdleWatch::default();
    let (mut sampler, mut ticks) = (QualitySampler::default(), 0_u32);
    let end = loop {
        tokio::select! {
            biased;
            batch = frames.next_batch() => match batch {
                Ok(batch) => dispatch(&shared, batch),
                Err(error) => break error,
            },
            _ = tick.tick() => {
                // Do not catch up on missed ticks. After a local stall, the peer still gets its full time to
                // answer.
                tick.reset_at(grid::next(TICK));
                if silence.tolerates_tick(&shared) {
                    shared.quality.heard();
                    continue;
                }
                let oldest_transfer = shared.pending.lock().oldest_transfer();
                let is_transferring = oldest_transfer.is_some() || frames.has_partial_frame();
                shared.is_transferring.store(is_transferring, Ordering::Relaxed);
                let at_stake = oldest_transfer.map_or(Duration::ZERO, |since| since.elapsed());
                silence.sample(&shared.sender, if shared.carries_snapshots { Duration::MAX } else { at_stake });
                shared.is_silent.store(silence.is_silent(), Ordering::Relaxed);
                let is_due = ticks.is_multiple_of(TICKS_PER_PACKET_SAMPLE);
                let counts = is_due.then(|| packets.read()).flatten();
                if let Some(backlog) = is_due.then(|| packets.backlog()).flatten() {
                    sampler.take_backlog(&shared.quality, backlog);
                }
                sampler.take(&shared.quality, shared.sender.received_count(), counts);
                ticks = ticks.wrapping_add(1);
                if frames.is_congested() && !silence.is_silent() {
                    shared.pending.lock().confirmations.note_congestion(Instant::now());
                }
                expire_overdue(&shared, frames.echoed());
            }
        }
    };
    let outstanding = {
        let mut pending = shared.pending.lock();
        pending.is_over = true;
        std::mem::take(&mut pending.slots)
    };
    for waiting in outstanding.into_iter().filter_map(|(_, waiting)| waiting) {
        waiting.receiver.receive(Err(end.clone()));
    }
    if let Some(unrequested) = shared.unrequested.get() {
        unrequested.ended();
    }
}

fn dispatch(shared: &Shared, batch: Vec<Frame>) {
    let (mut invalidated, mut questions) = (Vec::new(), Vec::new());
    let answered: Vec<(OutstandingRequest, Frame)> = {
        let mut pending = shared.pending.lock();
        let answered = |frame: Frame| match frame.kind {
            Kind::Invalidate => {
                invalidated.push(frame.body);
                None
            }
            Kind::SurveyQuestion => {
                questions.push(frame);
                None
            }
            Kind::ProgressIs => {
                let progress = Progress::decode(&frame.body).unwrap_or(Progress::NotLeading);
                pending.confirmations.note(frame.group, progress, Instant::now());
                None
            }
            _ => Some((pending.remove(frame.id)?, frame)),
        };
        batch.into_iter().filter_map(answered).collect()
    };
    if let Some(unrequested) = shared.unrequested.get() {
        invalidated.into_iter().for_each(|body| unrequested.invalidate(body));
    }
    for Frame { id, group, body, .. } in questions {
        let answer = shared.unrequested.get().map(|unrequested| unrequested.answer(body)).unwrap_or_default();
        // After a failed send, the server reports that this node has not answered.
        let _ = shared.sender.send(Kind::SurveyAnswer, id, group, &answer);
    }
    if let Some(last) = answered.iter().map(|(waiting, _)| waiting.since).max() {
        let now = Instant::now();
        shared.quality.answered(now, now.saturating_duration_since(last));
    }
    for (waiting, frame) in answered {
        waiting.receiver.receive(Ok(frame));
    }
}

fn expire_overdue(shared: &Shared, echoed: u64) {
    let now = Instant::now();
    let (TickOutcome { timed_out, to_query }, marker) = {
        let mut pending = shared.pending.lock();
        pending.markers.echoed = echoed;
        (pending.check_deadlines(now), pending.markers.take_wanted())
    };
    if let Some(marker) = marker {
        // The next tick sends another one.
        let _ = shared.sender.send(Kind::Ping, marker, GroupId::META, &[]);
    }
    for group in to_query {
        // A failed send is noticed at the next read.
        let _ = shared.sender.send(Kind::ProgressQuery, 0, group, &[]);
    }
    for waiting in timed_out {
        let after_ms = now.duration_since(waiting.since).as_millis() as u64;
        waiting.receiver.receive(Err(NetError::NoAnswer { after_ms }));
    }
}

/// Counts the ticks during which nothing was received.
#[derive(Default)]
struct IdleWatch {
    seen_count: u64,
    ticks: u32,
    /// The silent ticks that were not counted in `ticks`, because [`Quality::patience`] allowed them.
    tolerated_ticks: u32,
}

impl IdleWatch {
    /// Returns true if this tick does not count as silence. That is the case while no request is in flight,
    /// no silent tick has been counted, and the extra idle time of [`Quality::patience`] has not run out.
    fn tolerates_tick(&mut self, shared: &Shared) -> bool {
        if shared.sender.received_count() != self.seen_count {
            self.tolerated_ticks = 0;
            return false;
        }
        let is_tolerated = self.ticks == 0
            && TICK * (self.tolerated_ticks + 1) <= shared.quality.patience()
            && shared.pending.lock().len() == 0;
        self.tolerated_ticks += u32::from(is_tolerated);
        is_tolerated
    }

    fn is_silent(&self) -> bool {
        self.ticks >= SILENT_TICKS
    }

    /// `at_stake` is the age of the work that would be lost with the connection.
    fn sample(&mut self, sender: &Sender, at_stake: Duration) {
        let count = sender.received_count();
        self.ticks = if count == self.seen_count { self.ticks + 1 } else { 0 };
        self.seen_count = count;
        let silence = TICK * self.ticks;
        if self.ticks >= SILENCE_TICKS_MAX && silence >= at_stake.saturating_sub(silence).min(STALL_MAX) {
            sender.close(&format!("nothing received from the peer for {} ms", silence.as_millis()));
        } else if self.ticks == QUIET_TICKS_BEFORE_PING {
            // A failed send is noticed at the next read.
            let _ = sender.send(Kind::Ping, 0, GroupId::META, &[]);
        }
    }
}
