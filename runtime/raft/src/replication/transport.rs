//! Carries Raft messages to other servers. All groups share one multiplexed connection to each server.
//! Snapshots and large entries use separate connections, so that no heartbeat is queued behind them. Under
//! load, all entries for a server with many threads do so too, each group on one lane (see `dkc-net`).
//!
//! The code works around two properties of openraft:
//!
//! - openraft backs off after a failure only when its stream of requests is polled. The first request is
//!   therefore taken *before* connecting. Otherwise a dead peer would keep a whole core busy.
//! - openraft uses the heartbeat interval as the timeout of an append. A slow disk or a large batch can
//!   exceed that, so appends are transfers, which never fail while they make progress.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{FormatHold, MovedAddresses};
use dkc_cluster::wire::{Kind, WIRE_VERSION, decode_read_index};
use dkc_kv::{Capability, NOT_EVERYWHERE};
use dkc_net::{Client, Limit, Link, NetError, Peers, Target};
use dkc_platform::concurrent::join_all;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use parking_lot::RwLock;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::log_ends::LogEnds;
use super::pacing::{Append, AppendResult, Follower, replicate};
use super::peer_set::PeerSet;
use super::witnesses::Witnesses;
use crate::codec::AppendedRange;
use crate::election::tie_break::PreVoteTieBreak;
use crate::heartbeat_timeout::APPEND_MAX;
use crate::snapshot::SnapshotData;
use crate::snapshot::sends::SnapshotSends;
use crate::types::{LogId, Types, Vote};
use crate::{codec, snapshot};

/// The timeout of vote and transfer requests, which need one sync of a small record. A much shorter timeout
/// would fail on a slow disk, and a longer one would delay elections.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long [`Transport::tell_connected`] waits for the replies to a broadcast. It is short so that it does
/// not delay the sender, such as a node that is stopping.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum interval between identical heartbeats to a learner of the meta group in a large ring. Learners
/// have no election timer, so they need few heartbeats.
const LEARNER_HEARTBEAT: Duration = Duration::from_secs(1);
/// In a large ring, the pause between two appends to a learner of the meta group is this time multiplied by
/// the number of servers. The leader thus sends at most 10,000 appends a second to its learners, and each
/// append carries several entries.
const LEARNER_PAUSE_PER_SERVER: Duration = Duration::from_micros(100);

/// The addresses of the other servers and the connections to them, shared by all groups of a node.
pub struct Transport {
    messages: Peers,
    snapshots: Peers,
    /// Separate connections for the requests of slaves that this server relays to a leader, for the rows that
    /// a rebuild copies, and for large entries. Heartbeats and votes are not queued behind this traffic.
    relays: Peers,
    targets: RwLock<BTreeMap<NodeId, Target>>,
    peer_set: watch::Sender<Arc<PeerSet>>,
    /// The oldest wire (protocol) version in the ring, as reported by a voter of the meta group. It is used
    /// in a large ring, where this server is not connected to all others.
    oldest_wire_reported: AtomicU8,
    /// The parameter `hold_formats`. Like an old server, it keeps this server from starting new formats.
    format_hold: RwLock<Option<FormatHold>>,
    pub sending: SnapshotSends,
    pub(crate) witnesses: Witnesses,
}

impl Transport {
    /// Creates a transport without targets. `sending` limits the rate of outgoing snapshots.
    pub fn new(messages: Peers, snapshots: Peers, relays: Peers, sending: SnapshotSends) -> Transport {
        let (targets, peer_set, format_hold) = Default::default();
        let oldest_wire_reported = AtomicU8::new(WIRE_VERSION);
        Transport {
            messages,
            snapshots,
            relays,
            targets,
            peer_set,
            oldest_wire_reported,
            format_hold,
            sending,
            witnesses: Witnesses::default(),
        }
    }

    /// Sets the addresses of the other servers, and closes the connections to addresses that are not among
    /// them.
    pub fn set_targets(&self, targets: BTreeMap<NodeId, Target>) {
        if *self.targets.read() == targets {
            return;
        }
        let wanted: HashSet<&Target> = targets.values().collect();
        let is_wanted = |target: &Target| wanted.contains(target);
        self.messages.retain(is_wanted);
        self.snapshots.retain(is_wanted);
        self.relays.retain(is_wanted);
        self.witnesses.retain(|node| targets.contains_key(node));
        *self.targets.write() = targets;
    }

    /// Sets the servers whose address has changed. Connections to them try both the old and the new address.
    pub fn set_moved(&self, moved: &MovedAddresses) {
        for peers in [&self.messages, &self.snapshots, &self.relays] {
            peers.set_moved(moved);
        }
    }

    /// Returns the peer set, which lists the servers to which this server stays connected.
    pub fn peer_set(&self) -> Arc<PeerSet> {
        self.peer_set.borrow().clone()
    }

    pub fn peer_set_changes(&self) -> watch::Receiver<Arc<PeerSet>> {
        self.peer_set.subscribe()
    }

    pub fn set_peer_set(&self, peer_set: PeerSet) {
        if *self.peer_set() != peer_set {
            self.peer_set.send_replace(Arc::new(peer_set));
        }
    }

    /// Closes the connections to servers outside the peer set that were not used since the last call.
    pub fn disconnect_unused(&self) {
        let watched: HashSet<Target> =
            self.peer_set().watched.iter().filter_map(|node| self.target(*node)).collect();
        let links = [&self.messages, &self.snapshots, &self.relays].into_iter().flat_map(Peers::links);
        links.filter(|link| !watched.contains(link.target())).for_each(|link| link.rest_if_unused());
    }

    /// Returns the number of open connections for Raft messages.
    pub fn connections(&self) -> usize {
        self.messages.links().iter().filter(|link| link.connected_for().is_some()).count()
    }

    pub fn target(&self, node: NodeId) -> Option<Target> {
        self.targets.read().get(&node).cloned()
    }

    /// Returns all other servers.
    pub fn others(&self) -> BTreeSet<NodeId> {
        self.targets.read().keys().copied().gather()
    }

    /// Returns the number of servers if the ring is large, `group` is the meta group and `node` is a learner
    /// in it.
    fn ring_of_learner(&self, group: GroupId, node: NodeId) -> Option<usize> {
        let servers = (group == GroupId::META).then(|| self.targets.read().len() + 1)?;
        (dkc_net::is_large(servers) && !self.peer_set().voters.contains(&node)).then_some(servers)
    }

    /// Returns the link that carries the Raft messages of all groups to `node`.
    pub fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        Some(self.messages.link(&self.target(node)?))
    }

    /// Returns the oldest wire version that any server is known to use. A server that has not been connected
    /// since this node started is left out, so that a dead server blocks no feature.
    pub fn oldest_wire(&self) -> u8 {
        let peer_set = self.peer_set();
        let reported =
            if peer_set.is_whole { WIRE_VERSION } else { self.oldest_wire_reported.load(Ordering::Relaxed) };
        peer_set.watched.iter().filter_map(|node| self.link(*node)?.wire_version()).fold(reported, u8::min)
    }

    /// Applies the parameter `hold_formats`.
    pub fn set_format_hold(&self, hold: Option<FormatHold>) {
        *self.format_hold.write() = hold;
    }

    /// Returns the disk formats that the operator holds, if any.
    pub fn format_hold(&self) -> Option<FormatHold> {
        *self.format_hold.read()
    }

    /// Returns why a write that needs this capability must stay out of the log: some server could not apply
    /// it, or the operator holds the formats.
    pub fn refusal_of(&self, capability: Capability) -> Option<String> {
        if capability <= Capability::BASELINE {
            return None;
        }
        if self.oldest_wire() < capability.wire_version() {
            return Some(NOT_EVERYWHERE.into());
        }
        self.format_hold()
            .filter(|hold| !hold.allows_state(capability.state_format()))
            .map(FormatHold::refusal)
    }

    /// Records the oldest wire version in the ring, as reported by a voter of the meta group.
    pub fn hear_oldest_wire(&self, version: u8) {
        self.oldest_wire_reported.store(version, Ordering::Relaxed);
    }

    /// Returns the link for relayed requests of slaves, rebuilds and large entries. It connects on first use.
    pub fn relay_link(&self, node: NodeId) -> Option<Arc<Link>> {
        Some(self.relays.link(&self.target(node)?)).inspect(|link| link.note_use())
    }

    async fn client(&self, node: NodeId) -> Result<Client, NetError> {
        connect(self.link(node), node).await
    }

    async fn snapshot_client(&self, node: NodeId) -> Result<Client, NetError> {
        connect(self.target(node).map(|target| self.snapshots.link(&target)), node).await
    }

    /// Sends one message and returns the reply's body.
    pub async fn ask(
        &self,
        node: NodeId,
        kind: Kind,
        group: GroupId,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, NetError> {
        let client = self.client(node).await?;
        Ok(client.request(kind, group, &body, timeout).await?.body)
    }

    /// Sends one `PeerControl` message and returns the reply's body.
    pub async fn ask_control(&self, node: NodeId, body: Bytes, timeout: Duration) -> Result<Bytes, NetError> {
        self.ask(node, Kind::PeerControl, GroupId::META, body, timeout).await
    }

    /// Like [`Self::ask_control`], for a large message or reply, which must not delay heartbeats.
    pub async fn transfer_control(
        &self,
        node: NodeId,
        body: Bytes,
        patience: Duration,
    ) -> Result<Bytes, NetError> {
        let client = connect(self.relay_link(node), node).await?;
        Ok(client.transfer(Kind::PeerControl, GroupId::META, &body, patience).await?.body)
    }

    /// Returns the speed of the link to `node` if it has recently been too slow for the data that waited.
    pub fn slow_bytes_per_s(&self, node: NodeId) -> Option<u64> {
        let target = self.target(node)?;
        let connections = [&self.messages, &self.snapshots, &self.relays].into_iter();
        connections.filter_map(|peers| peers.slow_bytes_per_s(&target)).max()
    }

    /// Asks the leader for the index that a replica must apply before a follower read. Returns `None` if the
    /// leader does not provide it.
    pub(crate) async fn ask_read_index(
        &self,
        leader: NodeId,
        group: GroupId,
        timeout: Duration,
    ) -> Option<u64> {
        let client = self.client(leader).await.ok()?;
        let answer = client.request(Kind::ReadIndex, group, &[], timeout).await.ok()?;
        decode_read_index(&answer.body)
    }

    /// Broadcasts a control message to the connected servers of the peer set. It waits briefly for the
    /// replies and ignores them.
    pub async fn tell_connected(&self, body: Bytes) {
        let is_connected = |node: &NodeId| self.link(*node).is_some_and(|link| link.state().is_connected);
        let peer_set = self.peer_set();
        let sends = peer_set.watched.iter().copied().filter(is_connected).map(|node| {
            let pending = self.ask_control(node, body.clone(), REPORT_TIMEOUT);
            tokio::time::timeout(REPORT_TIMEOUT, pending)
        });
        join_all(sends).await;
    }
}

async fn connect(link: Option<Arc<Link>>, node: NodeId) -> Result<Client, NetError> {
    let link = link.ok_or_else(|| NetError::NotSent(format!("node {node} is not in the ring map").into()))?;
    link.note_use();
    link.client().await
}

/// The factory from which openraft gets one group's connections.
pub struct NetworkOfGroup {
    pub ends: Arc<LogEnds>,
    pub rivals: Arc<PreVoteTieBreak>,
    pub transport: Arc<Transport>,
    pub group: GroupId,
}

impl RaftNetworkFactory<Types> for NetworkOfGroup {
    type Network = Network;
    async fn new_client(&mut self, target: u64, _: &openraft::impls::EmptyNode) -> Network {
        Network {
            tie_break: self.rivals.clone(),
            ends: self.ends.clone(),
            transport: self.transport.clone(),
            group: self.group,
            target: NodeId(target),
            last_heartbeat: None,
        }
    }
}

/// One group's connection to one node.
pub struct Network {
    ends: Arc<LogEnds>,
    tie_break: Arc<PreVoteTieBreak>,
    transport: Arc<Transport>,
    group: GroupId,
    target: NodeId,
    /// The time and the contents of the last heartbeat that was sent. The meta group uses it to omit repeated
    /// heartbeats to its learners in a large ring.
    last_heartbeat: Option<(Instant, Heartbeat)>,
}

/// The contents of an append without entries: the leader's vote, the previous log id and the commit position.
type Heartbeat = (Vote, Option<LogId>, Option<LogId>);

type Rpc<T> = Result<T, RPCError<Types>>;

/// Converts a network error for openraft. If the message was certainly not sent, openraft backs off before
/// the next attempt. It retries sooner after a lost reply.
fn rpc_error(error: NetError) -> RPCError<Types> {
    if error.is_never_sent() {
        RPCError::Unreachable(Unreachable::new(&error))
    } else {
        RPCError::Network(NetworkError::new(&error))
    }
}
fn bad_answer(error: codec::CodecError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

impl Network {
    /// Returns whether to omit this heartbeat, because a learner of a large meta group has just received an
    /// identical one. openraft has one heartbeat interval for voters and learners, and tolerates a failed
    /// heartbeat.
    fn skips_heartbeat(&mut self, request: &Append) -> bool {
        if self.group != GroupId::META || !request.entries.is_empty() {
            return false;
        }
        let heartbeat = (request.vote, request.prev_log_id, request.leader_commit);
        let is_repeated = self
            .last_heartbeat
            .is_some_and(|(at, last)| last == heartbeat && at.elapsed() < LEARNER_HEARTBEAT);
        if is_repeated && self.transport.ring_of_learner(self.group, self.target).is_some() {
            return true;
        }
        self.last_heartbeat = Some((Instant::now(), heartbeat));
        false
    }

    async fn request(&self, kind: Kind, body: Bytes, timeout: Duration) -> Rpc<Bytes> {
        let pending = self.transport.ask(self.target, kind, self.group, body, timeout);
        match tokio::time::timeout(timeout, pending).await {
            Ok(answer) => answer.map_err(rpc_error),
            Err(_) => Err(rpc_error(NetError::NoAnswer { after_ms: timeout.as_millis() as u64 })),
        }
    }

    async fn ask_vote(&self, request: VoteRequest<Types>, is_pre_vote: bool) -> Rpc<VoteResponse<Types>> {
        let body = self
            .request(Kind::RaftVote, codec::encode_vote_request(&request, is_pre_vote), VOTE_TIMEOUT)
            .await?;
        codec::decode_vote_answer(body).map_err(bad_answer)
    }
}

/// A follower of one group, reached over an established connection.
struct ConnectedFollower {
    client: Client,
    /// The first request of a stream takes no lane, so heartbeats stay on the main connection.
    lane: Option<Client>,
    transport: Arc<Transport>,
    group: GroupId,
    node: NodeId,
}

impl Follower for ConnectedFollower {
    type Answer = BoxFuture<'static, AppendResult>;

    async fn ready(&self) {
        self.lane.as_ref().unwrap_or(&self.client).ready().await;
    }

    fn has_slow_link(&self, has_sent_large: bool) -> bool {
        self.client.is_slow() || has_sent_large && self.transport.slow_bytes_per_s(self.node).is_some()
    }

    fn wants_other_connection(&self) -> bool {
        self.client.lane_of(self.group).as_ref().map(Client::number) != self.lane.as_ref().map(Client::number)
    }

    fn choose_connection(&mut self) {
        self.lane = self.client.lane_of(self.group);
    }

    fn pause(&self) -> Option<Duration> {
        Some(LEARNER_PAUSE_PER_SERVER * self.transport.ring_of_learner(self.group, self.node)? as u32)
    }

    fn send(&self, request: &Append) -> Self::Answer {
        send_append(self.lane.as_ref().unwrap_or(&self.client), self.group, request)
    }

    fn send_large(&self, request: Append) -> Self::Answer {
        let (link, node, group) = (self.transport.relay_link(self.node), self.node, self.group);
        Box::pin(async move {
            let client = connect(link, node).await.map_err(rpc_error)?;
            client.ready().await;
            let answer = send_append(&client, group, &request);
            drop(request);
            answer.await
        })
    }
}

fn send_append(client: &Client, group: GroupId, request: &Append) -> BoxFuture<'static, AppendResult> {
    let range = AppendedRange::of(request);
    let (answer, answered) = oneshot::channel();
    client.submit_with_tail(
        Kind::RaftAppend,
        group,
        Limit::Patience(APPEND_MAX),
        Box::new(answer),
        |_, out| codec::put_append_without_tail(out, request),
    );
    Box::pin(async move {
        let frame = answered.await.unwrap_or_else(|_| Err(NetError::Lost("the connection has ended".into())));
        let body = frame.map_err(rpc_error)?.body;
        codec::decode_append_result(body, range).map_err(bad_answer)
    })
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = SnapshotData;

    async fn append_entries(&mut self, request: AppendEntriesRequest<Types>, _: RPCOption) -> AppendResult {
        let client = self.transport.client(self.target).await.map_err(rpc_error)?;
        send_append(&client, self.group, &request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, AppendResult>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            let client = self.transport.client(self.target).await.map_err(rpc_error)?;
            if self.skips_heartbeat(&first) {
                return Err(rpc_error(NetError::NotSent("a learner just got this message".into())));
            }
            client.ready().await;
            let follower = ConnectedFollower {
                client,
                lane: None,
                transport: self.transport.clone(),
                group: self.group,
                node: self.target,
            };
            Ok(replicate(first, input, follower, self.ends.clone()).boxed())
        })
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Rpc<VoteResponse<Types>> {
        if let Some(timer) =
            self.tie_break.election_timer().filter(|_| request.leadership_transfer_from.is_none())
        {
            timer.note_vote(request.vote.leader_id.term);
        }
        self.ask_vote(request, false).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Rpc<VoteResponse<Types>> {
        if let Some(timer) = self.tie_break.election_timer()
            && !timer.may_campaign().await
        {
            // openraft ignores a refusal that has the lowest vote, and would log an error.
            return Ok(VoteResponse::new(Vote::new(0, 0), None, false));
        }
        self.tie_break.ask(self.target, &request);
        let answer = self.ask_vote(request, true).await;
        self.tie_break.answered(self.target);
        answer
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = async {
            let client = self.transport.snapshot_client(self.target).await.map_err(rpc_error)?;
            let destination = (&self.transport.sending, self.target);
            snapshot::send(&client, self.group, vote, snapshot, destination).await
        };
        tokio::select! {
            result = sending => result,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Rpc<TransferLeaderResponse<Types>> {
        let body = self.request(Kind::RaftTransfer, codec::encode_transfer(&request), VOTE_TIMEOUT).await?;
        codec::decode_transfer_answer(body).map_err(bad_answer)
    }
}
