//! Serves the node port, at which slaves and other servers connect. One task per connection reads frames,
//! dispatches them, and sends replies as they become ready.
//!
//! *Invariant:* messages for a Raft group are passed to it in the order in which they arrived on the
//! connection.

mod access;
mod admission;
mod backup_access;
mod chains;
mod connections;
mod enrolment;
mod following_reads;
mod gets;
mod hidden_twin;
mod member_sources;
mod own_program;
mod queued_frames;
mod relays;
mod requests;
mod surveys;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use admission::Admission;
use backup_access::BackupAccess;
pub(crate) use backup_access::LateHandler;
use bytes::Bytes;
use chains::{Chains, InChain};
pub(crate) use connections::PortConnections;
use dkc_base::ids::{GroupId, Namespace, NodeId, NodeUuid};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire;
use dkc_cluster::wire::{CertifyOutcome, Frame, Kind};
use dkc_kv::Read;
use dkc_kv::codec::{pack, unpack};
use dkc_net::certificates::{Certificates, chain_until_s};
use dkc_net::{Alpn, ConnectedSlaves, Connection, LargeFrames, Peer, Sender, refusal_words};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use dkc_raft::inbound::{messages, snapshots};
use dkc_raft::replication::witnesses;
use dkc_raft::{Group, ReplyAddress};
use following_reads::FollowingReads;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use gets::GetCollector;
pub(crate) use member_sources::learn_member_sources;
pub(crate) use own_program::OwnProgram;
use queued_frames::QueuedFrames;
pub(crate) use relays::Relays;
use requests::Reads;
pub(crate) use requests::Requests;
pub(crate) use surveys::Surveys;

use crate::disk::Disk;
use crate::rollback_check::RollbackCheck;
use crate::standby::Standby;
use crate::state::known_ring::KnownRing;
use crate::state::leadership::Leadership;
use crate::state::liveness::Liveness;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// The limit on unfinished jobs per connection, such as a Raft message or a batch of reads. At the limit, the
/// server reads no more frames from the connection until a job finishes. Direct writes do not count, because
/// they wait in their group's queue.
const PENDING_JOBS_MAX: usize = 8192;
/// The separate limit on leader queries. A blocked client of a slave can have one open all the time, so they
/// would otherwise stop that slave's other requests.
const PENDING_QUERIES_MAX: usize = 32_768;
/// A ring watch (a long poll for a newer ring map) is answered after this time even if the map has not
/// changed.
const RING_WATCH_MAX: Duration = Duration::from_secs(25);
/// The longest time that a Raft append or vote request waits for this server to open its group. See
/// `handle_unopened_group` for the reply.
const GROUP_OPEN_TIMEOUT: Duration = Duration::from_millis(500);
const OPENING_POLL_INTERVAL: Duration = Duration::from_millis(10);

type Work = BoxFuture<'static, ()>;

/// Counts the leader queries among a connection's unfinished jobs. Each of those jobs holds a clone.
#[derive(Clone, Default)]
struct QueryCounter(Arc<()>);

impl QueryCounter {
    /// Returns whether a connection with this total of jobs may read more frames.
    fn has_room(&self, jobs: usize) -> bool {
        let queries = Arc::strong_count(&self.0) - 1;
        queries < PENDING_QUERIES_MAX && jobs < PENDING_JOBS_MAX + queries
    }
}

/// The state of a connection for the frames that follow a write.
struct Following {
    reads: FollowingReads,
    writes: Chains,
}

/// The parts of the server that handle the frames of all connections.
pub(crate) struct NodePort {
    pub requests: Arc<Requests>,
    pub relays: Arc<Relays>,
    pub standby: Arc<Standby>,
    pub admission: Arc<Admission>,
    pub certificates: Arc<Certificates>,
    pub slaves: ConnectedSlaves,
    pub large_frames: Arc<LargeFrames>,
    /// Returns the reply to a `PeerControl` message from another server.
    pub peer_control: Box<dyn Fn(NodeUuid, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>,
    pub control: LateHandler,
    pub liveness: Arc<Liveness>,
    pub ring: Arc<KnownRing>,
    pub meta: Arc<MetaGroup>,
    pub replicas: Arc<Replicas>,
    pub leadership: Arc<Leadership>,
    pub disk: Arc<Disk>,
    pub rollback_check: Arc<RollbackCheck>,
    pub surveys: Surveys,
}

/// Serves one admitted connection until it ends, and then cleans up. If the peer was a server and this server
/// has lost its outgoing connection to it too, the local replicas of the groups that the peer led start an
/// election early. If the peer cached reads, the tablets stop tracking its cached keys.
pub(crate) async fn serve(port: Arc<NodePort>, connection: Connection) {
    let sender = connection.sender.clone();
    let server = (connection.alpn == Alpn::Peer).then_some(connection.peer.identity.node);
    let _counted = server.map(|_| port.liveness.count_incoming());
    port.surveys.add(&connection);
    serve_connection(port.clone(), connection).await;
    port.surveys.remove(&sender);
    if let Some(node) = server.and_then(|server| port.ring.member(server)) {
        for group in port.replicas.all().into_iter().filter(|group| group.leader() == Some(node)) {
            dkc_platform::task::spawn(async move { group.campaign_after_disconnect(node).await });
        }
    }
    port.replicas.tablets().iter().for_each(|group| group.machine.tracking.end(&sender));
}

async fn serve_connection(port: Arc<NodePort>, mut connection: Connection) {
    let mut takes_part = port.rollback_check.subscribe();
    if connection.alpn == Alpn::Snapshot {
        // An error means that this server is shutting down.
        if takes_part.wait_for(|takes_part| *takes_part).await.is_err() {
            return;
        }
        return snapshots::receive(connection, |id| port.replicas.get(id)).await;
    }
    if connection.alpn == Alpn::Peer
        && !connection.is_lane()
        && let Some(node) = port.ring.member(connection.peer.identity.node)
    {
        dkc_platform::task::spawn(on_reconnect(port.clone(), node));
    }
    // Raft appends never wait, because two leaders could wait for each other.
    if connection.alpn != Alpn::Peer {
        connection.frames.take_turns(port.large_frames.clone());
    }
    let mut work: FuturesUnordered<Work> = FuturesUnordered::new();
    let queries = QueryCounter::default();
    let mut ring = port.ring.subscribe();
    // A revocation since the handshake has come before this subscription.
    if !Mutant::RemovedNodeAdmitted.is_active()
        && let Some(refusal) = port.admission.taken_back(&connection.peer)
    {
        return connection.sender.close(&refusal_words(&refusal));
    }
    let backup = BackupAccess::of(&connection, &port.control);
    let mut held = QueuedFrames::default();
    let ((reads, mut released), mut ready) = (FollowingReads::new(connection.sender.clone()), Vec::new());
    let mut following = Following { reads, writes: Chains::default() };
    loop {
        tokio::select! {
            1.. = released.recv_many(&mut ready, PENDING_JOBS_MAX), if queries.has_room(work.len()) => {
                connection.sender.ready().await;
                let batch = std::mem::take(&mut ready);
                dispatch_frames(&port, &connection, batch, &mut work, &mut following, &queries, backup.as_ref());
            }
            Ok(()) = takes_part.changed(), if !held.is_empty() => {
                let batch = held.pass(Vec::new(), *takes_part.borrow_and_update());
                dispatch_frames(&port, &connection, batch, &mut work, &mut following, &queries, backup.as_ref());
            }
            // Check on every ring change whether the peer has lost its access, because a removed node may
            // keep an idle connection open. If so, close the connection. The peer learns the reason when its
            // next handshake is refused.
            _ = ring.changed() => {
                if let Some(refusal) = port.admission.taken_back(&connection.peer) {
                    return connection.sender.close(&refusal_words(&refusal));
                }
            }
            batch = connection.frames.next_batch(), if queries.has_room(work.len()) => {
                let Ok(batch) = batch else { return };
                connection.sender.ready().await;
                let batch = held.pass(batch, port.rollback_check.takes_part());
                if held.is_full() {
                    return connection.sender.close("too many messages before this server may take part");
                }
                dispatch_frames(&port, &connection, batch, &mut work, &mut following, &queries, backup.as_ref());
            }
            Some(()) = work.next(), if !work.is_empty() => {}
        }
    }
}

/// Handles a new connection from another server. The groups that this server leads and of which that server
/// is a member resume replication to it at once.
///
/// Those groups are woken from hibernation first, because that server may have restarted and lost its commit
/// index. If it is a learner, it has no election timer and could not wake them itself.
async fn on_reconnect(port: Arc<NodePort>, node: NodeId) {
    let includes_node = |group: &Arc<Group>| group.is_leader() && group.membership().nodes.contains(&node);
    let led = || port.replicas.all().into_iter().filter(includes_node);
    if !Mutant::RestartWakesNoGroup.is_active() {
        led().for_each(|group| group.hibernation.wake());
    }
    if port.liveness.has_come_back(node).await {
        join_all(led().map(|group| async move { group.replicate_at_once(node).await })).await;
    }
}

fn dispatch_frames(
    port: &Arc<NodePort>,
    connection: &Connection,
    batch: Vec<Frame>,
    work: &mut FuturesUnordered<Work>,
    following: &mut Following,
    queries: &QueryCounter,
    backup: Option<&Arc<BackupAccess>>,
) {
    let mut reads = Reads::new();
    let mut gets = GetCollector::new(&port.ring, &port.replicas, connection);
    for mut frame in batch {
        let mut witnessed_term = None;
        if frame.kind == Kind::Witnessed {
            let read = match wire::Witnessed::decode(frame.body) {
                Ok(read) => read,
                Err(error) => return connection.sender.close(&error.to_string()),
            };
            witnessed_term = port.replicas.get(frame.group).and_then(|group| group.witnessed_term(&read));
            (frame.kind, frame.body) = (read.kind, read.body);
        }
        let mut chain = None;
        if frame.kind == Kind::Chained {
            let wire::Chained { previous, kind, body } = match wire::Chained::decode(frame.body) {
                Ok(chained) => chained,
                Err(error) => return connection.sender.close(&error.to_string()),
            };
            chain = Some(InChain { chains: &mut following.writes, previous });
            (frame.kind, frame.body) = (kind, body);
        }
        if matches!(frame.kind, Kind::Request | Kind::Run | Kind::Relay) {
            dkc_platform::blocking::leave_runtime_if_large(frame.body.len());
        }
        if frame.kind == Kind::PeerControl && frame.body == wire::PeerMessage::AgreedTime.tag() {
            let time = port.meta.agreed_now_ms().map(u64::to_be_bytes);
            send(&connection.sender, Kind::PeerAnswer, frame.id, frame.group, time.as_slice().as_flattened());
            continue;
        }
        if let Some(backup) = backup.filter(|_| frame.kind == Kind::PeerControl) {
            backup.clone().take(frame);
            continue;
        }
        match frame.kind {
            Kind::Request | Kind::Reads if chain.is_none() && gets.take(&frame, witnessed_term).is_some() => {
            }
            Kind::Request => {
                port.requests.take(frame, witnessed_term, connection, &mut reads, &mut following.reads, chain)
            }
            Kind::AfterWrite => {
                if let Err(error) = following.reads.hold(frame) {
                    return connection.sender.close(&error.to_string());
                }
            }
            Kind::Reads => {
                port.requests.take_reads(frame, witnessed_term, connection, &mut reads);
            }
            Kind::Run => {
                port.requests.take_run(frame, connection, chain);
            }
            Kind::Relay => {
                poll_or_queue(work, port.relays.clone().take(frame, connection));
            }
            Kind::ReadAny => {
                if let Some((group, read, staleness_max)) = port.requests.take_any(frame, connection) {
                    match group.answer_while_stopped() {
                        Some(answer) => read.respond.send(answer),
                        None => poll_or_queue(work, async move { group.read_any(read, staleness_max).await }),
                    }
                }
            }
            Kind::ProgressQuery => {
                port.requests.report_progress(frame.group, connection);
            }
            Kind::Feed => {
                poll_or_queue(
                    work,
                    handle_feed(port.clone(), connection.peer.clone(), frame, connection.sender.clone()),
                );
            }
            Kind::Survey => poll_or_queue(
                work,
                handle_survey(port.clone(), connection.peer.clone(), frame, connection.sender.clone()),
            ),
            Kind::SurveyAnswer => port.surveys.take_answer(&connection.sender, frame),
            Kind::TermQuery => {
                let term_of = |id| {
                    let group = port.replicas.get(id).filter(|_| port.rollback_check.takes_part())?;
                    if connection.alpn == Alpn::Peer {
                        Some(group.voted_term())
                    } else {
                        group.term_for_slave()
                    }
                };
                let terms = witnesses::answer(frame.body, term_of);
                send(&connection.sender, Kind::PeerAnswer, frame.id, frame.group, &terms);
            }
            Kind::Certify => handle_certify(port, frame, connection),
            Kind::RingWatch => {
                poll_or_queue(work, handle_ring_watch(port.clone(), frame, connection.sender.clone()))
            }
            _ if connection.alpn != Alpn::Peer => {
                tracing::warn!(peer = %connection.peer, kind = ?frame.kind, "frame refused: peer is not a server");
                connection.sender.close("only servers may send this kind of frame");
                return;
            }
            kind if messages::is_raft_message(kind) => {
                poll_or_queue(work, handle_raft(port.clone(), frame, connection.sender.clone()));
            }
            Kind::ReadIndex => {
                poll_or_queue(work, handle_read_index(port.clone(), frame, connection.sender.clone()))
            }
            Kind::MetaPropose => {
                poll_or_queue(work, handle_meta_propose(port.clone(), frame, connection.sender.clone()))
            }
            Kind::PeerControl => {
                let from = connection.peer.identity.node;
                poll_or_queue(
                    work,
                    handle_peer_control(port.clone(), from, frame, connection.sender.clone()),
                );
            }
            kind => tracing::debug!(?kind, "unexpected frame ignored"),
        }
    }
    for (group, batch) in gets.into_batches() {
        port.requests.count_reads(batch.rows.count());
        poll_or_queue(work, async move { group.read_gets(batch).await });
    }
    for (group, mut reads) in reads.into_values() {
        if let Some(answer) = group.answer_while_stopped() {
            reads.into_iter().for_each(|read| read.respond.send(answer.clone()));
            continue;
        }
        // Each `Channels` read gets its own task. Such a read can wait for a pub/sub message or for an
        // element to pop. It can also block on the tablet's state behind a slow command, and the connection's
        // task must keep answering pings meanwhile.
        for read in reads.extract_if(.., |read| matches!(read.read, Read::Channels(_))) {
            let group = group.clone();
            let answering = dkc_platform::task::spawn(async move { group.answer_inquiry(read).await });
            let counted = queries.clone();
            poll_or_queue(work, async move {
                drop(answering.await);
                drop(counted);
            });
        }
        poll_or_queue(work, async move { group.read(reads).await });
    }
}

/// Polls the future once immediately, and adds it to `work` if it has not finished. The first poll puts a
/// Raft message into its group's queue, so the messages are queued in the order of their frames.
///
/// The poll ignores Tokio's cooperative budget. With an exhausted budget, even a queue with room returns
/// `Pending`, and a later frame could overtake an earlier one.
fn poll_or_queue(work: &mut FuturesUnordered<Work>, future: impl Future<Output = ()> + Send + 'static) {
    let mut future: Work = Box::pin(future);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let first = pin!(tokio::task::unconstrained(future.as_mut())).poll(&mut context);
    if first.is_pending() {
        // FuturesUnordered polls it again, with a waker that wakes this task.
        work.push(future);
    }
}

fn send(sender: &Sender, kind: Kind, frame_id: u64, group: GroupId, body: &[u8]) {
    if let Err(error) = sender.send(kind, frame_id, group, body) {
        tracing::debug!(%error, ?kind, "reply not sent");
    }
}

fn handle_certify(port: &NodePort, frame: Frame, connection: &Connection) {
    let meta = port.meta.state();
    let certified = if meta.node(port.meta.node()).is_some_and(|node| node.stays()) {
        port.certificates.certify(connection, &frame.body)
    } else {
        CertifyOutcome::Refused("this server is not in service".into())
    };
    if let CertifyOutcome::Chain(chain) = &certified
        && let Some(until_s) = chain_until_s(chain)
    {
        port.slaves.renewed(connection.peer.identity.node, until_s);
    }
    send(&connection.sender, Kind::CertifyAnswer, frame.id, frame.group, &certified.encode());
}

async fn handle_raft(port: Arc<NodePort>, frame: Frame, sender: Sender) {
    let group = match port.replicas.get(frame.group) {
        Some(group) => Some(group),
        None => handle_unopened_group(&port, &frame, &sender).await,
    };
    let Some(group) = group else { return };
    let accepts =
        messages::AcceptPolicy { data: !port.disk.is_short(), leadership: port.leadership.is_willing() };
    let address = ReplyAddress { sender: sender.clone(), id: frame.id, group: frame.group };
    match messages::answer(&group, frame.kind, frame.body, accepts, Some(address)).await {
        Ok(Some(body)) => send(&sender, Kind::PeerAnswer, frame.id, frame.group, &body),
        Ok(None) => {}
        // Send no reply, so the sender runs into its own timeout. Log nothing either, because a lack of space
        // is logged when it begins and waking from hibernation is normal.
        Err(messages::ReceiveError::ShortOfSpace | messages::ReceiveError::Hibernated) => {}
        Err(error @ messages::ReceiveError::Stopped(_)) => {
            tracing::debug!(group = %frame.group, kind = ?frame.kind, %error, "request failed")
        }
        Err(error) => {
            tracing::warn!(group = %frame.group, kind = ?frame.kind, %error, "request failed")
        }
    }
}

/// Handles a Raft message for a group that is not open here. Appends and vote requests first wait up to
/// `GROUP_OPEN_TIMEOUT` for the group to open.
///
/// - A leader may replicate to a new member before that member has opened its replica. After the wait, the
///   append gets an empty reply, even if the group has opened. No release can decode that reply, so the
///   leader retries at once. Without a reply it would wait for the append timeout, which is sized for slow
///   disks.
/// - The first replica of a split's child may request votes before the other replicas exist. If the group
///   opens during the wait, this function returns it, and the caller answers the request.
/// - Other messages get no reply, as if this server were down.
async fn handle_unopened_group(port: &NodePort, frame: &Frame, sender: &Sender) -> Option<Arc<Group>> {
    if !matches!(frame.kind, Kind::RaftAppend | Kind::RaftVote) {
        return None;
    }
    Retry::within(GROUP_OPEN_TIMEOUT, OPENING_POLL_INTERVAL)
        .until(|| port.replicas.get(frame.group).is_some())
        .await;
    if frame.kind == Kind::RaftVote {
        return port.replicas.get(frame.group);
    }
    send(sender, Kind::PeerAnswer, frame.id, frame.group, &[]);
    None
}

async fn handle_ring_watch(port: Arc<NodePort>, frame: Frame, sender: Sender) {
    let newer_than = match wire::decode_ring_watch(frame.body) {
        Ok(version) => version,
        Err(error) => return sender.close(&error.to_string()),
    };
    let mut ring = port.ring.subscribe();
    let is_newer = |ring: &Option<Arc<_>>| {
        ring.as_ref().is_some_and(|ring: &Arc<dkc_cluster::ring::RingMap>| ring.version > newer_than)
    };
    // Reply with the current ring map, whether a newer one has arrived or the wait has timed out.
    let _ = tokio::time::timeout(RING_WATCH_MAX, ring.wait_for(is_newer)).await;
    match port.ring.answer(newer_than) {
        Some((kind, body)) => send(&sender, kind, frame.id, frame.group, &body),
        None => send(&sender, Kind::PeerAnswer, frame.id, frame.group, &[]),
    }
}

async fn handle_feed(port: Arc<NodePort>, peer: Peer, frame: Frame, sender: Sender) {
    let reply = port.standby.serve_frame(&peer, &frame.body).await;
    send(&sender, Kind::PeerAnswer, frame.id, frame.group, &pack(&reply));
}

async fn handle_survey(port: Arc<NodePort>, peer: Peer, frame: Frame, sender: Sender) {
    let survey: wire::SlaveSurvey = match unpack(&frame.body, "survey of the slaves") {
        Ok(survey) => survey,
        Err(error) => return sender.close(&error.to_string()),
    };
    let twin = port.replicas.tablets().iter().find_map(|group| group.machine.twin_of(&survey.namespace));
    let may_use = |peer: &Peer, namespace: &Namespace| {
        peer.may_use(namespace) || twin.as_ref().is_some_and(|twin| peer.may_use(twin))
    };
    let answers = if may_use(&peer, &survey.namespace) {
        port.surveys.run(survey, may_use).await
    } else {
        vec![(peer.identity.node, Err(format!("this slave's certificate is not for {}", survey.namespace)))]
    };
    send(&sender, Kind::PeerAnswer, frame.id, frame.group, &pack(&answers));
}

async fn handle_read_index(port: Arc<NodePort>, frame: Frame, sender: Sender) {
    let index = match port.replicas.get(frame.group) {
        Some(group) => group.read_index().await,
        None => None,
    };
    send(&sender, Kind::PeerAnswer, frame.id, frame.group, &wire::encode_read_index(index));
}

async fn handle_meta_propose(port: Arc<NodePort>, frame: Frame, sender: Sender) {
    let answer = port.meta.answer_forwarded(&frame.body).await;
    send(&sender, Kind::PeerAnswer, frame.id, frame.group, &answer);
}

async fn handle_peer_control(port: Arc<NodePort>, from: NodeUuid, frame: Frame, sender: Sender) {
    let answer = (port.peer_control)(from, frame.body).await;
    // Id 0 marks a notification (`Client::notify`), which gets no reply.
    if frame.id == 0 {
        return;
    }
    send(&sender, Kind::PeerAnswer, frame.id, frame.group, &answer);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_queries_and_other_jobs_have_separate_limits() {
        let has_room = |queries: usize, others: usize| {
            let counter = QueryCounter::default();
            let open = vec![counter.clone(); queries];
            counter.has_room(open.len() + others)
        };
        assert!(has_room(15_000, PENDING_JOBS_MAX - 1));
        assert!(!has_room(15_000, PENDING_JOBS_MAX) && !has_room(PENDING_QUERIES_MAX, 0));
    }

    #[tokio::test]
    async fn a_burst_of_messages_is_queued_immediately_and_in_order() {
        const MESSAGES: usize = 1000;
        let (sender, mut queue) = tokio::sync::mpsc::channel(MESSAGES);
        let mut work = FuturesUnordered::new();
        for message in 0..MESSAGES {
            let sender = sender.clone();
            poll_or_queue(&mut work, async move { sender.send(message).await.expect("the queue is open") });
        }
        let queued: Vec<usize> = std::iter::from_fn(|| queue.try_recv().ok()).collect();
        assert!(queued.is_sorted() && queued.len() == MESSAGES, "{} are queued: {queued:?}", queued.len());
    }
}
