//! Provides fake servers on loopback whose answers a test scripts. They use real certificates and
//! connections, but no Raft.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use dkc_base::ids::{GroupId, MemberNo, NodeAddress, NodeId, NodeUuid, RingVersion, TabletId};
use dkc_cluster::config::ServerEntry;
use dkc_cluster::feed::{ClusterRole, FeedReply, RoleView};
use dkc_cluster::ring::{
    ActionProgress, MemberAction, Node, RingMap, ServiceState, TabletPlace, tablet_ranges,
};
use dkc_cluster::wire::{
    AfterWrite, Answer, CertifyOutcome, Chained, Frame, Hello, Kind, Progress, ReadAny, Reads, Refusal,
    Relay, Request, Run, WriteId, decode_ring_watch, encode_answers, encode_invalidate,
};
use dkc_kv::{Reply, Value};
use dkc_net::testing::{AdmitAll, Authority, free_address};
use dkc_net::{Admit, Alpn, Connection, Listener, NodeRole, Peer, Sender, Tls};
use dkc_tablet::transactions::spans_slots;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::ring_answers::RingAnswers;
use crate::{CachedReads, Router, RouterOptions};

/// What a scripted server does with a request.
pub enum Act {
    Answer(Answer),
    /// Answers after this time, and serves other requests meanwhile.
    Slow(Duration, Answer),
    /// Answers just before the next answer on this connection.
    Late(Answer),
    /// Never answers.
    Silence,
    /// Closes the connection without an answer.
    Hang,
}

pub type Relayed = Arc<Mutex<Vec<(NodeId, NodeId)>>>;

type Script = Arc<dyn Fn(NodeId, &Request, TabletId) -> Act + Send + Sync>;

pub struct Cluster {
    pub authority: Authority,
    pub servers: Vec<ServerEntry>,
    pub ring: watch::Sender<RingMap>,
    /// The relay and the target of each relayed request.
    pub relayed: Relayed,
    stops: Vec<Arc<Stop>>,
}

/// The controls of one server. A server that is down closes every incoming connection.
#[derive(Default)]
struct Stop {
    is_down: AtomicBool,
    senders: Mutex<Vec<Sender>>,
    watches: Watches,
    /// The answer to queries for progress. Without one, they are ignored.
    progress: Mutex<Option<Progress>>,
    role: Mutex<RoleView>,
    recreations: AtomicU64,
    /// The number of chained frames that have named a previous frame.
    successors: AtomicU64,
}

struct Admission(AdmitAll, Arc<Stop>);

impl Admit for Admission {
    fn admit(&self, peer: &Peer, alpn: Alpn, hello: &Hello) -> Result<Hello, Refusal> {
        self.0.admit(peer, alpn, hello)
    }

    fn incarnation(&self) -> u64 {
        1 + self.1.recreations.load(Ordering::SeqCst)
    }
}

/// The frame kinds with which ring watches were answered.
type Watches = Arc<Mutex<Vec<Kind>>>;

impl Cluster {
    /// Starts nodes 1 to `servers`. Each tablet has a replica on every node and prefers node 1 as its leader.
    /// It must be called inside a Tokio runtime.
    pub async fn start(
        servers: usize,
        tablets: u16,
        script: impl Fn(NodeId, &Request, TabletId) -> Act + Send + Sync + 'static,
    ) -> Cluster {
        let authority = Authority::new();
        let script: Script = Arc::new(script);
        let ring = watch::Sender::new(RingMap {
            cluster: authority.cluster,
            version: RingVersion(1),
            replicas: servers as u32,
            nodes: Vec::new(),
            tablets: Vec::new(),
        });
        let mut cluster =
            Cluster { authority, servers: Vec::new(), ring, relayed: Relayed::default(), stops: Vec::new() };
        for number in 1..=servers as u64 {
            cluster.add(NodeId(number), script.clone()).await;
        }
        let map = cluster.map(tablets);
        cluster.ring.send_replace(map);
        cluster
    }

    async fn add(&mut self, node_id: NodeId, script: Script) {
        let tls = self.authority.tls(NodeRole::Server);
        let address: NodeAddress = free_address().to_string().parse().unwrap();
        let listener = Listener::bind(&address, tls.clone(), 100).await.unwrap();
        let stop = Arc::new(Stop::default());
        let (ring, stopped, relayed) = (self.ring.clone(), stop.clone(), self.relayed.clone());
        let admission = Arc::new(Admission(AdmitAll(tls.identity()), stop.clone()));
        tokio::spawn(listener.run(admission, move |connection| {
            stopped.senders.lock().push(connection.sender.clone());
            serve(connection, node_id, script.clone(), ring.subscribe(), stopped.clone(), relayed.clone())
        }));
        let (number, node_uuid) = (MemberNo(node_id.0 as u32), tls.identity().node);
        self.servers.push(ServerEntry { number, node_id, node_uuid, address, zone: None });
        self.stops.push(stop);
    }

    fn map(&self, tablets: u16) -> RingMap {
        let voters: Vec<NodeId> = self.servers.iter().map(|server| server.node_id).collect();
        let place = |(tablet, first_slot, last_slot)| TabletPlace {
            tablet,
            first_slot,
            last_slot,
            epoch: 1,
            voters: voters.clone(),
            learners: Vec::new(),
            preferred_leader: voters[0],
        };
        RingMap {
            tablets: tablet_ranges(tablets).map(place).collect(),
            nodes: self.servers.iter().map(node_of).collect(),
            ..self.ring.borrow().clone()
        }
    }

    /// Takes a node down or brings it up. While it is down, it closes existing and new connections.
    pub fn set_down(&self, node: NodeId, is_down: bool) {
        let stop = &self.stops[node.0 as usize - 1];
        stop.is_down.store(is_down, Ordering::SeqCst);
        if is_down {
            stop.senders.lock().drain(..).for_each(|sender| sender.close("down"));
        }
    }

    /// Gives every node a new incarnation, and closes its connections.
    pub fn recreate(&self) {
        for stop in &self.stops {
            stop.recreations.fetch_add(1, Ordering::SeqCst);
            stop.senders.lock().drain(..).for_each(|sender| sender.close("destroyed"));
        }
    }

    /// Sets the node's answer to progress queries, for all tablets.
    pub fn set_progress(&self, node: NodeId, progress: Progress) {
        *self.stops[node.0 as usize - 1].progress.lock() = Some(progress);
    }

    /// Sets the role that all nodes report for their cluster.
    pub fn set_role(&self, role: ClusterRole) {
        self.stops.iter().for_each(|stop| stop.role.lock().role = role);
    }

    /// Makes the node push an invalidation of these keys on all its connections.
    pub fn invalidate(&self, node: NodeId, fingerprints: &[u64]) {
        for sender in self.stops[node.0 as usize - 1].senders.lock().iter() {
            let body = |out: &mut BytesMut| encode_invalidate(fingerprints, out);
            // Some connections may have ended.
            let _ = sender.send_with(Kind::Invalidate, 0, GroupId::META, body);
        }
    }

    /// Returns how many frames were sent before the previous frame of their chain was answered.
    pub fn successors(&self) -> u64 {
        self.stops.iter().map(|stop| stop.successors.load(Ordering::SeqCst)).sum()
    }

    /// Returns the number of connections of each node.
    pub fn connections(&self) -> Vec<usize> {
        let open =
            |stop: &Arc<Stop>| stop.senders.lock().iter().filter(|item| item.closed().is_none()).count();
        self.stops.iter().map(open).collect()
    }

    /// Returns the frame kinds with which the nodes have answered ring watches since the last call.
    #[cfg(test)]
    pub(crate) fn take_watches(&self) -> Vec<Kind> {
        self.stops.iter().flat_map(|stop| std::mem::take(&mut *stop.watches.lock())).collect()
    }

    pub fn tls(&self) -> Arc<Tls> {
        self.authority.tls(NodeRole::Slave)
    }

    /// Creates a slave's router that knows only the list of servers.
    pub fn router(&self, deadline: Duration) -> Router {
        self.router_with(self.tls(), deadline)
    }

    /// Like [`Cluster::router`], but with the given certificate and wire versions.
    pub(crate) fn router_with(&self, tls: Arc<Tls>, deadline: Duration) -> Router {
        self.caching_router(tls, deadline, None)
    }

    pub(crate) fn caching_router(
        &self,
        tls: Arc<Tls>,
        deadline: Duration,
        cache: Option<Arc<dyn CachedReads>>,
    ) -> Router {
        Router::new(RouterOptions { cache, ..RouterOptions::for_slave(tls, self.servers.clone(), deadline) })
    }
}

pub fn node_of(server: &ServerEntry) -> Node {
    Node {
        node_id: server.node_id,
        uuid: NodeUuid(server.node_uuid.0),
        number: server.number,
        address: server.address.clone(),
        zone: None,
        in_ring: ServiceState::ServiceIn,
        action: MemberAction::None,
        operate: ActionProgress::Nothing,
    }
}

async fn serve(
    mut connection: Connection,
    node: NodeId,
    script: Script,
    ring: watch::Receiver<RingMap>,
    stop: Arc<Stop>,
    relayed: Relayed,
) {
    let mut replies = Replies { sender: connection.sender.clone(), late: Vec::new() };
    let (mut held, succeeded) = (Vec::new(), Succeeded::default());
    while let Ok(batch) = connection.frames.next_batch().await {
        let mut batch = VecDeque::from(batch);
        while let Some(mut frame) = batch.pop_front() {
            if stop.is_down.load(Ordering::SeqCst) {
                return;
            }
            let mut script = script.clone();
            if frame.kind == Kind::Chained {
                let Chained { previous, kind, body } = Chained::decode(frame.body).unwrap();
                (frame.kind, frame.body) = (kind, body);
                stop.successors.fetch_add(previous.is_some().into(), Ordering::SeqCst);
                script = chained_script(script, previous, succeeded.clone());
            }
            match frame.kind {
                // A long test asks to renew its certificate, which is valid for only a day.
                Kind::Certify => {
                    let refused = CertifyOutcome::Refused("a script signs nothing".into()).encode();
                    let _ = connection.sender.send(Kind::CertifyAnswer, frame.id, frame.group, &refused);
                }
                Kind::Survey => {
                    let nobody = dkc_kv::codec::pack(&Vec::<dkc_cluster::wire::SurveyAnswer>::new());
                    let _ = connection.sender.send(Kind::PeerAnswer, frame.id, frame.group, &nobody);
                }
                Kind::Feed => {
                    let reply = match dkc_kv::codec::unpack(&frame.body, "request") {
                        Ok(dkc_cluster::feed::FeedRequest::Link) => {
                            FeedReply::Link(dkc_cluster::feed::LinkState {
                                silent_ms: Some(0),
                                is_copying: false,
                            })
                        }
                        _ => FeedReply::Role(*stop.role.lock()),
                    };
                    let _ = connection.sender.send(
                        Kind::PeerAnswer,
                        frame.id,
                        frame.group,
                        &dkc_kv::codec::pack(&reply),
                    );
                }
                // A slave asks for the servers' time.
                Kind::PeerControl => {
                    let time = dkc_platform::clock::now_ms().to_be_bytes();
                    let _ = connection.sender.send(Kind::PeerAnswer, frame.id, frame.group, &time);
                }
                Kind::ProgressQuery => {
                    if let Some(progress) = *stop.progress.lock() {
                        let _ = connection.sender.send(Kind::ProgressIs, 0, frame.group, &progress.encode());
                    }
                }
                // Like a cluster with leases, these servers are no witnesses.
                Kind::TermQuery => {
                    drop(connection.sender.send(Kind::PeerAnswer, frame.id, frame.group, &[0; 8]))
                }
                Kind::RingWatch => {
                    answer_watch(&connection.sender, frame, ring.clone(), stop.watches.clone())
                }
                Kind::ReadAny => {
                    let ReadAny { request, .. } = ReadAny::decode(frame.body.clone()).unwrap();
                    if !replies.act(script(node, &request, frame.group.tablet().unwrap()), frame) {
                        return;
                    }
                }
                Kind::Reads | Kind::Run => {
                    match batch_answers(&frame, &connection.sender, |request, tablet| {
                        assert!(!spans_slots(&request.command), "a transaction across slots is sent alone");
                        script(node, request, tablet)
                    }) {
                        Ok(answers) => {
                            let mut body = BytesMut::new();
                            encode_answers(answers.iter(), &mut body);
                            let _ = connection.sender.send(Kind::Answer, frame.id, frame.group, &body);
                        }
                        Err(Act::Hang) => return,
                        Err(_) => {}
                    }
                }
                Kind::AfterWrite => {
                    let AfterWrite { write, kind, body } = AfterWrite::decode(frame.body).unwrap();
                    held.push((write, Frame { kind, body, ..frame }));
                }
                Kind::Request | Kind::Relay => {
                    // A relay always reaches its target.
                    let (answering, request) = match frame.kind {
                        Kind::Request => {
                            // The test sees the request as it was sent. A later run may need its sources.
                            let request = Request::decode(frame.body.clone()).unwrap();
                            connection.sender.script_sources().restore(&mut request.command.clone()).unwrap();
                            (node, request)
                        }
                        _ => {
                            let Relay { leader, request } = Relay::decode(frame.body.clone()).unwrap();
                            relayed.lock().push((node, leader));
                            (leader, request)
                        }
                    };
                    let act = script(answering, &request, frame.group.tablet().unwrap());
                    for (_, reads) in held.extract_if(.., |(write, _)| *write == request.write_id()) {
                        match act {
                            Act::Answer(Answer::Reply(_)) => batch.push_front(reads),
                            _ => send(&connection.sender, &reads, &Answer::Busy),
                        }
                    }
                    if !replies.act(act, frame) {
                        return;
                    }
                }
                other => panic!("{other:?} was not expected"),
            }
        }
    }
}

/// The first writes of a connection's chained frames that have succeeded.
type Succeeded = Arc<Mutex<Vec<WriteId>>>;

/// Returns the script for the writes of one chained frame. A frame succeeds only with immediate replies.
fn chained_script(script: Script, previous: Option<WriteId>, succeeded: Succeeded) -> Script {
    let first = OnceLock::new();
    Arc::new(move |node, request, tablet| {
        if previous.is_some_and(|previous| !succeeded.lock().contains(&previous)) {
            return Act::Answer(Answer::Busy);
        }
        let (act, first) = (script(node, request, tablet), *first.get_or_init(|| request.write_id()));
        let is_transaction = request.command.operations().is_some_and(|all| all.watched.is_some());
        let mut succeeded = succeeded.lock();
        succeeded.retain(|id| *id != first);
        if let Act::Answer(Answer::Reply(reply)) = &act
            && (!is_transaction || matches!(reply, Reply::Value(Value::Array(_))))
        {
            succeeded.push(first);
        }
        act
    })
}

/// Sends the answers on one connection.
struct Replies {
    sender: Sender,
    late: Vec<(Frame, Answer)>,
}

impl Replies {
    /// Returns false if the connection is to be closed.
    fn act(&mut self, act: Act, frame: Frame) -> bool {
        match act {
            Act::Answer(answer) => {
                self.late.drain(..).for_each(|(frame, answer)| send(&self.sender, &frame, &answer));
                send(&self.sender, &frame, &answer);
            }
            Act::Slow(delay, answer) => {
                let sender = self.sender.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    send(&sender, &frame, &answer);
                });
            }
            Act::Late(answer) => self.late.push((frame, answer)),
            Act::Silence => {}
            Act::Hang => return false,
        }
        true
    }
}

/// Returns the script's answers to a batch of reads or a run. An action other than an immediate answer
/// applies to the whole frame.
fn batch_answers(
    frame: &Frame,
    sender: &Sender,
    script: impl Fn(&Request, TabletId) -> Act,
) -> Result<Vec<Answer>, Act> {
    if frame.kind == Kind::Run {
        return in_order(frame, sender, script);
    }
    let Reads { epoch, timeout_ms, are_tracked, commands } = Reads::decode(frame.body.clone()).unwrap();
    let tablet = frame.group.tablet().unwrap();
    let answer = |command| {
        let request = Request {
            epoch,
            reply_is_bounded: true,
            is_tracked: are_tracked,
            timeout_ms,
            ..Request::new(command)
        };
        match script(&request, tablet) {
            Act::Answer(answer) => Ok(answer),
            other => Err(other),
        }
    };
    commands.into_iter().map(answer).collect()
}

/// The script's answers to the writes of a run. Like a server, it stops at the first write that is not
/// applied.
fn in_order(
    frame: &Frame,
    sender: &Sender,
    script: impl Fn(&Request, TabletId) -> Act,
) -> Result<Vec<Answer>, Act> {
    let Run { epoch, session, answered_below, is_retry, timeout_ms, writes } =
        sender.script_sources().restore_run(Run::decode(frame.body.clone()).unwrap()).unwrap();
    let mut answers = Vec::new();
    for (sequence, write) in writes {
        let request = Request {
            epoch,
            session,
            sequence,
            answered_below,
            is_retry,
            timeout_ms,
            ..Request::new(dkc_kv::Command::Write(write))
        };
        match script(&request, frame.group.tablet().unwrap()) {
            Act::Answer(answer @ (Answer::Reply(_) | Answer::Unknown)) => answers.push(answer),
            Act::Answer(answer) => {
                answers.push(answer);
                break;
            }
            other => return Err(other),
        }
    }
    Ok(answers)
}

fn answer_watch(sender: &Sender, frame: Frame, mut ring: watch::Receiver<RingMap>, watches: Watches) {
    let newer_than = decode_ring_watch(frame.body.clone()).unwrap();
    let sender = sender.clone();
    tokio::spawn(async move {
        let mut answers = RingAnswers::default();
        answers.add(Arc::new(ring.borrow().clone()));
        if let Ok(ring) = ring.wait_for(|ring| ring.version > newer_than && !ring.tablets.is_empty()).await {
            answers.add(Arc::new(ring.clone()));
            let (kind, body) = answers.answer(newer_than).unwrap();
            watches.lock().push(kind);
            let _ = sender.send(kind, frame.id, frame.group, &body);
        }
    });
}

fn send(sender: &Sender, frame: &Frame, answer: &Answer) {
    let mut body = BytesMut::new();
    answer.encode(&mut body);
    let _ = sender.send(Kind::Answer, frame.id, frame.group, &body);
}
