//! Drives one command from its first attempt to its result. The command has no task of its own. Its box moves
//! between the connections, the retry queue and the gate of a chained run until it is complete.

mod chained;
mod moved;
mod read_frame;
mod run;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) use chained::{Gate, SentFrame};
use dkc_base::ids::{NodeId, NodeUuid, RingVersion, TabletId};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Answer, BadBody, Frame, Kind, ReadAny, Relay, Request};
use dkc_kv::codec::Reader;
use dkc_kv::standby::FENCED;
use dkc_kv::{Command, NOT_EVERYWHERE, Read, Refusal, Reply};
use dkc_net::{Client, ExtensionLimits, LARGE_FRAME_BYTES, Link, NetError, Receive};
use dkc_platform::activity::refused;
use dkc_platform::retry::backoff;
use dkc_tablet::transactions::spans_slots;
pub(crate) use read_frame::{FollowingReads, OrderedReads};
use run::{LaterCommands, LoggedRead};
use tokio::time::Instant;

use crate::batch::ReplyBatch;
use crate::late_reply::LateReply;
use crate::leader_read::{LeaderRead, is_simple_read};
use crate::routes::{Route, View};
use crate::session::{Session, TabletState};
use crate::{Call, RouteError, Shared, Why, nearest_replica, relay};

/// The first backoff. It doubles with each failure, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
/// The longest backoff. An election takes a few hundred milliseconds, and a retry every 20 ms notices its end
/// quickly at little cost.
const BACKOFF_MAX: Duration = Duration::from_millis(20);
/// The number of redirects that are followed immediately. Later ones wait for the backoff, in case two
/// servers name each other as the leader.
const REDIRECTIONS_AT_ONCE_MAX: u32 = 2;

/// The maximum number of retries after [`Answer::Unknown`]. A leader that is stepping down returns it
/// briefly, and a retry resolves it. A tablet that has forgotten the session returns it on every attempt.
const UNKNOWN_ANSWERS_MAX: u32 = 16;
/// The timeout of the first attempt, which is longer than an election. It doubles after each timeout.
///
/// Attempts need a timeout because a leader that is partitioned from the other servers still answers Pings,
/// while another replica already leads. An attempt does not time out while its server confirms that it still
/// leads.
pub(super) const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after its deadline a write waits for a leader that is still executing commands. Giving up would
/// leave the outcome unknown. The largest command needs this long only on a host that is badly overloaded.
const WRITE_EXTRA_WAIT_MAX: Duration = Duration::from_secs(120);
/// The time that a large write gets in addition to its deadline. It may have to wait for other large writes.
const TRANSFER_TIME_PER_MIB: Duration = Duration::from_millis(500);
/// The number of failed attempts (30 ms of backoff in total) during which a command waits for a connection to
/// the presumed leader that is still opening. After that it tries another replica.
const CONNECTING_FAILURES_MAX: u32 = 4;

const CREATED_AGAIN: &str = "the cluster was destroyed and created again";

/// Returns the error for a server's refusal. A router sends only valid commands, so a server that cannot
/// decode one runs an older release.
fn refusal(reason: String) -> RouteError {
    RouteError::Refused(if Refusal::of(&reason) == Refusal::Undecodable {
        NOT_EVERYWHERE.into()
    } else {
        reason
    })
}

/// One command and the state of its attempts.
pub(super) struct InFlightCommand {
    shared: Arc<Shared>,
    request: Request,
    /// The target tablet, for a command without a key.
    tablet: Option<TabletId>,
    /// The session and presumed leader of the tablet of the last attempt. It is `None` before the first
    /// attempt.
    state: Option<Arc<TabletState>>,
    /// The session of a write, assigned by its first attempt. It is `None` for a read, and if the tablet's
    /// session table is full.
    session: Option<Arc<Session>>,
    /// The server that the last attempt was meant for.
    node: NodeId,
    /// The server that relayed the last attempt, if it was not sent directly.
    relay: Option<NodeUuid>,
    /// The last relayed attempt was answered with `NotLeader` or `Busy`, so the next attempt is sent
    /// directly.
    skips_relay: bool,
    /// The staleness bound of a follower read. The first attempt clears it, so retries go to the leader.
    staleness_max_ms: Option<u32>,
    /// The caller wants to cache the reply. `request.is_tracked` says whether the last attempt really asked
    /// the server for invalidations.
    is_cached: bool,
    keeps_texts: bool,
    /// When the current attempt was sent, if it is a follower read.
    follower_read_at: Option<Instant>,
    started: Instant,
    deadline: Instant,
    /// How far a leader that is executing commands can still extend the deadline. It is zero for a read.
    overtime: Duration,
    /// When the current attempt last waited for a leader that was executing commands.
    executing_at: Option<Instant>,
    failures: u32,
    redirections: u32,
    unknown_answers: u32,
    /// The value of `unknown_answers` when such an answer last extended the deadline.
    extended_after: u32,
    /// The number of attempts that timed out.
    timeouts: u32,
    /// The time by which the server must start executing the current attempt. After that, it rejects the
    /// attempt.
    start_by: Instant,
    /// An attempt has expired in the leader's queue, so further attempts may queue until the deadline.
    has_queued_too_long: bool,
    /// The command has reached its deadline, although its leader had just confirmed that it still leads.
    is_leader_slow: bool,
    /// The place where a late reply to an earlier attempt is stored. It is set once an attempt has timed out.
    late_reply: Option<LateReply>,
    /// An attempt got no definite reply, so the write may have been applied.
    is_ambiguous: bool,
    /// The cluster's incarnation when the command began.
    incarnation: u32,
    /// The command, or an earlier one of its run, has followed its namespace to the twin.
    is_renamed: bool,
    last_error: LastError,
    batch: Arc<ReplyBatch>,
    /// The position of this command in `batch`.
    index: usize,
    /// The later commands of the run. It is empty unless this command is the head of a run.
    followers: LaterCommands,
    /// The kind of the original read, if this command is a read that a run sends through the log.
    logged_read: Option<LoggedRead>,
    following_reads: Option<Box<FollowingReads>>,
    /// Present while the command belongs to a chained run that has made no ordinary attempt.
    gate: Option<Arc<Gate>>,
}

/// The error of the last attempt. It is formatted only when it is reported, because the next attempt usually
/// succeeds.
enum LastError {
    None,
    NoRing,
    NotAMember(NodeId),
    /// The link has no connection. The reason names the address.
    NotConnected(Arc<str>),
    Net(NodeId, NetError),
    /// A network error on the connection to a relay. The fields are the intended server and the relay.
    Relay(NodeId, NodeUuid, NetError),
    NoLeader(NodeId),
    NotHere(NodeId),
    Busy(NodeId),
    /// The cluster has refused the command because its standby was promoted.
    Fenced,
    Moved,
    Slow(NodeId),
    Unknown(NodeId),
    BadAnswer(NodeId, String),
}

/// The next step after an attempt: finish, retry immediately, or retry after a backoff.
enum NextStep {
    Done(Result<Reply, RouteError>),
    AtOnce,
    Later,
}

impl InFlightCommand {
    /// Makes the first attempt.
    pub(crate) fn begin(
        shared: &Arc<Shared>,
        call: Call,
        started: Instant,
        batch: Arc<ReplyBatch>,
        index: usize,
    ) {
        InFlightCommand::new(shared, call, started, batch, index).send();
    }

    /// Makes the first attempt of a write, which takes the reads along.
    pub(crate) fn begin_before(
        shared: &Arc<Shared>,
        write: Call,
        batch: Arc<ReplyBatch>,
        reads: FollowingReads,
    ) {
        let mut command = InFlightCommand::new(shared, write, Instant::now(), batch, 0);
        command.following_reads = Some(Box::new(reads));
        command.send();
    }

    fn new(
        shared: &Arc<Shared>,
        call: Call,
        started: Instant,
        batch: Arc<ReplyBatch>,
        index: usize,
    ) -> Box<InFlightCommand> {
        let deadline = started + shared.deadline();
        let staleness_max_ms = call.staleness_max_ms.filter(|_| !spans_slots(&call.command));
        let is_write = matches!(call.command, Command::Write(_));
        let request = Request { reply_is_bounded: call.reply_is_bounded, ..Request::new(call.command) };
        Box::new(InFlightCommand {
            shared: shared.clone(),
            request,
            tablet: call.tablet,
            state: None,
            session: None,
            node: NodeId(0),
            relay: None,
            skips_relay: false,
            staleness_max_ms,
            is_cached: call.is_tracked,
            keeps_texts: call.keeps_texts,
            follower_read_at: None,
            started,
            deadline,
            overtime: if is_write { WRITE_EXTRA_WAIT_MAX } else { Duration::ZERO },
            executing_at: None,
            failures: 0,
            redirections: 0,
            unknown_answers: 0,
            extended_after: 0,
            timeouts: 0,
            start_by: deadline,
            has_queued_too_long: false,
            is_leader_slow: false,
            late_reply: None,
            is_ambiguous: false,
            incarnation: shared.peers.incarnation(),
            is_renamed: false,
            last_error: LastError::None,
            batch,
            index,
            followers: LaterCommands::default(),
            logged_read: None,
            following_reads: None,
            gate: None,
        })
    }

    /// Makes one attempt. It chooses the server and sends the command, or else schedules a retry or finishes
    /// the command. A chained run may first have to wait at its gate.
    pub(crate) fn send(self: Box<Self>) {
        self.pass_gate().into_iter().for_each(InFlightCommand::attempt);
    }

    fn attempt(mut self: Box<Self>) {
        let reads = self.following_reads.as_mut().and_then(|reads| reads.take_for_attempt());
        if let Some(outcome) = self.late_reply.as_ref().and_then(LateReply::take) {
            return self.finish(outcome);
        }
        // A tablet's id means nothing in another cluster, and a write that may have arrived must stay.
        if self.failures > 0
            && self.tablet.is_none()
            && !self.may_have_arrived()
            && let Some(successor) = self.shared.successor()
        {
            self.move_to(&successor);
        }
        if self.shared.has_twins() {
            self.use_known_names();
        }
        let Some(view) = self.shared.view() else {
            self.shared.ask_for_first_ring();
            self.last_error = LastError::NoRing;
            return self.retry_after_backoff();
        };
        let route = match self.find_route(&view) {
            Ok(route) => route,
            Err(error) => return self.finish(Err(error)),
        };
        let until = self.set_attempt_deadline();
        self.prepare(&view, route.state, route.place.epoch, route.version);
        // A write without a session cannot be retried after a timeout, so wait until the deadline. The server
        // still rejects the write if it has not started it by `start_by`.
        let until = if self.is_sent_once() { self.deadline } else { until };
        if let Some(staleness_max_ms) = self.staleness_max_ms.take() {
            let reads = self.shared.reads_any.fetch_add(1, Ordering::Relaxed);
            if let Some((node, client)) = nearest_replica::choose(&view, &route.place.voters, reads) {
                self.node = node;
                let client = self.choose_lane(client);
                return self.send_follower_read(&client, route.place.tablet, until, staleness_max_ms);
            }
        }
        self.send_to_leader(&view, &route, until, reads);
    }

    /// Returns the route to the tablet of the command's key, or to the tablet that the call names.
    fn find_route<'v>(&self, view: &'v View) -> Result<Route<'v>, RouteError> {
        match (self.request.command.key(), self.tablet) {
            (Some(key), _) => Ok(view.of_key(key)),
            (None, Some(tablet)) => view
                .of_tablet(tablet)
                .ok_or_else(|| RouteError::Refused(format!("there is no tablet {tablet}"))),
            (None, None) => Err(RouteError::Refused("the command names neither key nor tablet".into())),
        }
    }

    /// Commands that were started together share a lane, so they arrive in order. A read that may wait for a
    /// message stays on the main connection, because it would keep an unneeded lane open.
    fn choose_lane(&self, main: Client) -> Client {
        match self.request.command {
            Command::Read(Read::Channels(_)) => main,
            _ if self.is_cached => main,
            _ => main.lane_at(self.started),
        }
    }

    /// Sends a read that the replica behind `client` may answer even if it does not lead.
    fn send_follower_read(
        mut self: Box<Self>,
        client: &Client,
        tablet: TabletId,
        until: Instant,
        staleness_max_ms: u32,
    ) {
        self.follower_read_at = Some(Instant::now());
        self.set_tracking_flag(Some(client));
        client.submit_held(Kind::ReadAny, tablet.group(), until, self, |held, out| {
            ReadAny::encode(staleness_max_ms, &held.request, out);
        });
    }

    /// Sends the command to the presumed leader, directly or through a relay. Schedules a retry if neither
    /// is possible now.
    fn send_to_leader(
        mut self: Box<Self>,
        view: &View,
        route: &Route<'_>,
        until: Instant,
        reads: Option<OrderedReads>,
    ) {
        let (leader, voters) = (route.state.leader(), &route.place.voters);
        self.node = leader;
        let Some(link) = view.use_link(leader) else {
            self.last_error = LastError::NotAMember(leader);
            route.state.leader_failed(leader, voters);
            return self.retry_after_backoff();
        };
        let group = route.place.tablet.group();
        if let Some(client) = self.find_relay(view, link, voters) {
            if self.is_for_destroyed_cluster() {
                return self.give_up(Why::Other(CREATED_AGAIN.into()));
            }
            self.relay = Some(client.peer().node);
            self.set_tracking_flag(None);
            return client.submit_held(Kind::Relay, group, until, self, |held, out| {
                Relay::encode(held.node, &held.request, out);
            });
        }
        self.relay = None;
        match link.current().map(|client| self.choose_lane(client)) {
            Ok(_) if self.is_for_destroyed_cluster() => self.give_up(Why::Other(CREATED_AGAIN.into())),
            Ok(client) => {
                self.set_tracking_flag(Some(&client));
                if let count @ 1.. = self.sendable_later_commands(&client, view, route.place.tablet) {
                    return self.submit_run(&client, group, until, count);
                }
                // The reads have the name of the namespace from before any renaming.
                if let Some(reads) = reads.filter(|_| self.session.is_some() && !self.is_renamed) {
                    reads.submit(&self.shared, view, route, (leader, &client), Some(self.request.write_id()));
                }
                let encode = |held: &Self, out: &mut _| client.script_sources().encode(&held.request, out);
                if self.may_have_witnesses() {
                    let read = LeaderRead {
                        view,
                        route,
                        leader,
                        client: &client,
                        kind: Kind::Request,
                        until,
                        after: None,
                    };
                    return read.submit(self, encode);
                }
                client.submit_held(Kind::Request, group, until, self, encode);
            }
            Err(error) => {
                self.last_error = match error {
                    NetError::NotSent(reason) => LastError::NotConnected(reason),
                    error => LastError::Net(leader, error),
                };
                if !link.is_connecting() || self.failures >= CONNECTING_FAILURES_MAX {
                    route.state.leader_failed(leader, voters);
                }
                self.retry_after_backoff();
            }
        }
    }

    /// Returns true for a slave's first attempt of a read that the leader answers from one tablet's rows.
    fn may_have_witnesses(&self) -> bool {
        self.shared.is_following
            && self.failures == 0
            && !self.is_cached
            && is_simple_read(&self.request.command)
    }

    /// Sets whether the request asks the server to push an invalidation when the key changes. That needs a
    /// read that the caller wants to cache, and a direct connection. `client` is
    /// `None` for a relayed attempt.
    fn set_tracking_flag(&mut self, client: Option<&Client>) {
        self.request.is_tracked = self.is_cached && client.is_some();
    }

    /// Returns a connection to a server that can relay the attempt, if `self.node` is not reachable directly.
    /// Returns `None` once after a relayed attempt that did not help.
    fn find_relay(&mut self, view: &View, link: &Arc<Link>, voters: &[NodeId]) -> Option<Client> {
        let skips_relay = std::mem::take(&mut self.skips_relay);
        let is_wanted = !skips_relay && relay::is_wanted(link);
        is_wanted.then(|| relay::choose_server(view, self.node, voters)).flatten()
    }

    /// Returns when this attempt times out. Also sets the time after which the server must not start it.
    fn set_attempt_deadline(&mut self) -> Instant {
        let now = Instant::now();
        let until = self.deadline.min(now + FIRST_ATTEMPT_TIMEOUT.saturating_mul(1 << self.timeouts.min(10)));
        self.start_by = if self.has_queued_too_long { self.deadline } else { until };
        self.request.timeout_ms = self.start_by.saturating_duration_since(now).as_millis().max(1) as u32;
        until
    }

    /// Sets the request fields that depend on the route. The first attempt also assigns the session and
    /// sequence numbers. They stay valid after a split, because the new tablet inherits the sessions of the
    /// old one.
    fn prepare(&mut self, view: &View, state: &Arc<TabletState>, epoch: u32, version: RingVersion) {
        self.request.epoch = epoch;
        self.request.ring_version = version;
        self.request.is_retry = self.is_ambiguous;
        match self.state.replace(state.clone()) {
            None => {
                let count = self.followers_in_session(view, state.tablet);
                self.followers
                    .all
                    .range_mut(..count)
                    .for_each(|follower| follower.state = Some(state.clone()));
                if self.is_write() && !state.is_crowded(self.started) {
                    let ticket = state.begin_many(1 + count);
                    for (follower, sequence) in
                        self.followers.all.range_mut(..count).zip(ticket.sequence + 1..)
                    {
                        (follower.request.session, follower.request.sequence) = (ticket.session.id, sequence);
                        follower.session = Some(ticket.session.clone());
                    }
                    self.request.session = ticket.session.id;
                    self.request.sequence = ticket.sequence;
                    self.request.answered_below = ticket.answered_below;
                    self.session = Some(ticket.session);
                }
            }
            Some(_) => {
                if Mutant::RetryWithNewSequence.is_active() && self.session.is_some() {
                    self.request.session = dkc_platform::random::unique_u64().max(1);
                    self.request.is_retry = false;
                }
                if let Some(session) = &self.session {
                    self.request.answered_below = session.answered_below();
                }
            }
        }
    }

    /// Decides the next step from the reply to an attempt, or from its network error.
    fn next_step(&mut self, answer: Result<Frame, NetError>) -> NextStep {
        if let Some(outcome) = self.late_reply.as_ref().and_then(LateReply::take) {
            return NextStep::Done(outcome);
        }
        if std::mem::take(&mut self.is_leader_slow) {
            self.is_ambiguous = true;
            self.last_error = LastError::Slow(self.node);
            return NextStep::Later;
        }
        if let Some(sent_at) = self.follower_read_at.take() {
            return self.step_for_follower_read(sent_at, answer);
        }
        let node = self.node;
        let answer = match answer {
            Ok(Frame { body, .. }) => {
                Answer::read(&mut Reader::new(&body, "answer").keeping_texts(self.keeps_texts), body.len())
            }
            Err(error) => {
                self.is_ambiguous |= !error.is_never_sent();
                self.timeouts += u32::from(matches!(error, NetError::NoAnswer { .. }));
                self.last_error = match self.relay {
                    None => LastError::Net(node, error),
                    Some(relay) => LastError::Relay(node, relay, error),
                };
                self.suspect_leader();
                return NextStep::Later;
            }
        };
        self.step_for_answer(answer)
    }

    fn step_for_answer(&mut self, answer: Result<Answer, BadBody>) -> NextStep {
        let node = self.node;
        if self.relay.is_some() {
            self.record_relay(&answer);
        }
        match answer {
            Ok(Answer::Reply(reply)) => return NextStep::Done(Ok(reply)),
            Ok(Answer::TooLarge { bytes }) => return NextStep::Done(Err(RouteError::NoRoom { bytes })),
            // The previous run of the chain may remove the reason, for example by freeing space.
            Ok(Answer::Refused(_) | Answer::Busy | Answer::NoSession) if self.gate.is_some() => {
                self.executing_at = None;
                self.last_error = LastError::Busy(node);
                return NextStep::AtOnce;
            }
            Ok(Answer::Refused(reason))
                if Refusal::of(&reason) == Refusal::Fenced && self.shared.is_following =>
            {
                // A tablet refuses a retry only after it has found no earlier attempt in the session.
                self.clear_ambiguity();
                self.shared.fenced.notify_one();
                self.last_error = LastError::Fenced;
            }
            Ok(Answer::Refused(reason)) if let Refusal::Moved(moved) = Refusal::of(&reason) => {
                return self.follow(&moved);
            }
            Ok(Answer::Refused(reason)) if self.may_have_applied() => {
                return NextStep::Done(Err(self.unknown_outcome_error(Why::Other(reason))));
            }
            Ok(Answer::Refused(reason)) => return NextStep::Done(Err(refusal(reason))),
            Ok(Answer::NotLeader { leader, ring_version }) => return self.redirect(leader, ring_version),
            Ok(Answer::NotHere { ring_version }) => {
                self.shared.request_ring_if_newer(ring_version);
                self.last_error = LastError::NotHere(node);
                self.suspect_leader();
            }
            Ok(Answer::NoSession) if self.session.is_some() && !self.is_ambiguous => {
                self.leave_session();
                return NextStep::AtOnce;
            }
            Ok(Answer::Busy | Answer::NoSession) => {
                // The leader was executing other commands, unless a retry has waited behind its own write.
                self.executing_at = self.executing_at.filter(|_| self.is_ambiguous);
                self.has_queued_too_long |= Instant::now() >= self.start_by;
                self.last_error = LastError::Busy(node);
            }
            // A read changes nothing, so `Unknown` is treated like `Busy`. The server had no room for the
            // reply in its send queue, or has closed the tablet.
            Ok(Answer::Unknown) if !self.is_write() => self.last_error = LastError::Busy(node),
            Ok(Answer::Unknown) => {
                self.is_ambiguous = true;
                self.last_error = LastError::Unknown(node);
                self.unknown_answers += 1;
                if self.unknown_answers > UNKNOWN_ANSWERS_MAX {
                    return NextStep::Done(Err(self.unknown_outcome_error(self.failure_reason())));
                }
            }
            Err(error) => {
                self.is_ambiguous = true;
                self.last_error = LastError::BadAnswer(node, error.to_string());
            }
        }
        NextStep::Later
    }

    /// Removes the session from this write and the later commands of its run, because the tablet's session
    /// table is full. New writes to the tablet also go without a session for `KEEP_MIN_MS`.
    fn leave_session(&mut self) {
        self.state.iter().for_each(|state| state.note_crowded());
        self.end_session();
    }

    fn clear_ambiguity(&mut self) {
        self.is_ambiguous = false;
        self.followers.all.iter_mut().for_each(|follower| follower.is_ambiguous = false);
    }

    fn may_have_arrived(&self) -> bool {
        (self.is_ambiguous && self.is_write())
            || self.followers.all.iter().any(|follower| follower.is_ambiguous)
    }

    /// Returns whether an earlier incarnation of the cluster may have applied the write, so that a retry
    /// could apply it a second time. Call it after choosing the connection, which may reveal the change.
    fn is_for_destroyed_cluster(&self) -> bool {
        self.incarnation != self.shared.peers.incarnation() && self.may_have_arrived()
    }

    /// Starts this command and the rest of its run afresh, in the cluster that is the primary now.
    fn move_to(&mut self, successor: &Arc<Shared>) {
        self.end_session();
        self.followers.all.iter_mut().for_each(|follower| follower.move_to(successor));
        (self.shared, self.state, self.late_reply) = (successor.clone(), None, None);
        (self.started, self.failures, self.redirections) = (Instant::now(), 0, 0);
        (self.is_ambiguous, self.last_error) = (false, LastError::None);
        self.incarnation = successor.peers.incarnation();
    }

    fn end_session(&mut self) {
        self.followers.all.iter_mut().rev().for_each(|follower| follower.end_session());
        if let Some(session) = self.session.take() {
            session.finish(self.request.sequence);
        }
        (self.request.session, self.request.sequence, self.request.answered_below) = (0, 0, 0);
    }

    fn is_write(&self) -> bool {
        matches!(self.request.command, Command::Write(_))
    }

    /// Returns true for a write without a session. The tablet would apply every copy that arrives.
    fn is_sent_once(&self) -> bool {
        self.session.is_none() && self.is_write()
    }

    /// Handles the reply to a follower read, and records the replica's latency. If the replica gave no
    /// result, the next attempt goes to the leader.
    fn step_for_follower_read(&mut self, sent_at: Instant, answer: Result<Frame, NetError>) -> NextStep {
        if let Some(pace) = self.shared.view().as_ref().and_then(|view| view.pace(self.node)) {
            pace.note(sent_at.elapsed());
        }
        match answer.ok().and_then(|frame| Answer::decode(frame.body).ok()) {
            Some(Answer::Reply(reply)) => NextStep::Done(Ok(reply)),
            Some(Answer::TooLarge { bytes }) => NextStep::Done(Err(RouteError::NoRoom { bytes })),
            Some(Answer::Refused(reason)) if !matches!(Refusal::of(&reason), Refusal::Moved(_)) => {
                NextStep::Done(Err(refusal(reason)))
            }
            Some(Answer::NotLeader { ring_version, .. } | Answer::NotHere { ring_version }) => {
                self.shared.request_ring_if_newer(ring_version);
                NextStep::AtOnce
            }
            _ => NextStep::AtOnce,
        }
    }

    /// Counts a relayed attempt for the status report. If its answer is `NotLeader` or `Busy`, it makes the
    /// next attempt skip the relay instead.
    fn record_relay(&mut self, answer: &Result<Answer, BadBody>) {
        let reached = !matches!(answer, Ok(Answer::NotLeader { .. } | Answer::Busy));
        let number = |view: Arc<View>| view.ring.node(self.node).map(|node| node.number);
        if reached {
            self.shared.view().and_then(number).into_iter().for_each(|item| self.shared.relayed.note(item))
        } else {
            self.skips_relay = true
        }
    }

    fn redirect(&mut self, leader: Option<NodeId>, ring_version: RingVersion) -> NextStep {
        self.shared.request_ring_if_newer(ring_version);
        self.last_error = LastError::NoLeader(self.node);
        match (leader, &self.state) {
            (Some(leader), Some(state)) if leader != self.node => {
                state.set_leader(leader);
                self.redirections += 1;
                if self.redirections <= REDIRECTIONS_AT_ONCE_MAX { NextStep::AtOnce } else { NextStep::Later }
            }
            _ => {
                self.suspect_leader();
                NextStep::Later
            }
        }
    }

    /// Directs the next attempt to another replica.
    fn suspect_leader(&self) {
        if let Some(state) = &self.state {
            self.shared.suspect_leader(state, self.node);
        }
    }

    /// Schedules the next attempt after a backoff. Gives up if the deadline comes first, if this node's
    /// identity was revoked, or if a retry could apply the write twice.
    fn retry_after_backoff(mut self: Box<Self>) {
        let is_cut_off = matches!(
            self.last_error,
            LastError::NoRing | LastError::NotConnected(_) | LastError::Net(..) | LastError::Relay(..)
        );
        if is_cut_off && let Some(reason) = self.shared.revocation_reason() {
            if self.may_have_applied() {
                return self.give_up(Why::Other(reason));
            }
            return self.finish(Err(RouteError::Unreachable { after_ms: 0, why: Why::Other(reason) }));
        }
        let pause = backoff(BACKOFF_MIN, self.failures, BACKOFF_MAX);
        self.failures += 1;
        let due = Instant::now() + pause;
        let is_final = self.is_ambiguous && self.is_sent_once() && !Mutant::RetryWithoutSession.is_active();
        if due >= self.deadline {
            self.extend_deadline_of_write(due);
        }
        if due >= self.deadline || is_final {
            let reason = self.failure_reason();
            return self.give_up(reason);
        }
        let shared = self.shared.clone();
        shared.retries.put(due, self);
    }

    /// Gives a write more time for its size, or to fetch its reply. A server answers `Unknown` if its send
    /// queue has no room for a large reply, and `UNKNOWN_ANSWERS_MAX` limits those answers.
    fn extend_deadline_of_write(&mut self, next_attempt: Instant) {
        let Command::Write(write) = &self.request.command else { return };
        let bytes = write.payload_bytes();
        if bytes > LARGE_FRAME_BYTES {
            let allowed = self.shared.deadline() + TRANSFER_TIME_PER_MIB * (bytes >> 20) as u32;
            self.deadline = self.deadline.max(self.started + allowed);
        }
        if matches!(self.last_error, LastError::Unknown(_)) && self.extended_after < self.unknown_answers {
            self.extended_after = self.unknown_answers;
            self.deadline =
                self.deadline.max(next_attempt + self.shared.deadline().min(FIRST_ATTEMPT_TIMEOUT));
        }
    }

    /// Restarts the deadline at the leader's last report of execution. Otherwise a long write would have no
    /// time left for a retry, and one late report or an election would leave its outcome unknown.
    fn discount_execution(&mut self) {
        let Some(executing_at) = self.executing_at.take() else { return };
        // A retry must arrive while the tablet still keeps the session.
        let latest = self.started + Duration::from_millis(dkc_tablet::KEEP_MIN_MS / 2);
        let wanted = latest.min(executing_at + self.shared.deadline());
        let granted = wanted.saturating_duration_since(self.deadline).min(self.overtime);
        (self.deadline, self.overtime) = (self.deadline + granted, self.overtime - granted);
    }

    fn may_have_applied(&self) -> bool {
        let reports_unknown = !Mutant::UnknownReportedAsFailed.is_active();
        reports_unknown && self.is_ambiguous && self.is_write()
    }

    fn unknown_outcome_error(&self, why: Why) -> RouteError {
        RouteError::Unknown { after_ms: self.started.elapsed().as_millis() as u64, why }
    }

    fn give_up(self: Box<Self>, why: Why) {
        let after_ms = self.started.elapsed().as_millis() as u64;
        let error = if self.may_have_applied() {
            RouteError::Unknown { after_ms, why }
        } else {
            RouteError::Unreachable { after_ms, why }
        };
        self.finish(Err(error));
    }

    fn late_reply_slot(&mut self) -> LateReply {
        self.late_reply.get_or_insert_with(|| LateReply::to(&self.request.command)).clone()
    }

    fn proceed(mut self: Box<Self>, next: NextStep) {
        self.discount_execution();
        match next {
            NextStep::Done(outcome) => self.finish(outcome),
            NextStep::AtOnce => self.send(),
            NextStep::Later => self.retry_after_backoff(),
        }
    }

    fn finish(self: Box<Self>, outcome: Result<Reply, RouteError>) {
        if self.followers.all.is_empty() && self.logged_read.is_none() {
            self.complete(outcome)
        } else {
            self.finish_head(outcome)
        }
    }

    /// Hands the outcome of this one command to the caller, and marks its sequence number as answered. It
    /// also updates the count of errors, and tells the cache if no invalidation will follow for this read.
    fn complete(&self, outcome: Result<Reply, RouteError>) {
        let outcome = if self.logged_read.is_some() { self.outcome_of_read(outcome) } else { outcome };
        match &outcome {
            Ok(_) | Err(RouteError::NoRoom { .. }) => {}
            Err(error) if error.moved().is_some() => {}
            Err(RouteError::Refused(_)) => refused("refused by a server"),
            Err(RouteError::Unreachable { .. }) => refused("no server in time"),
            Err(RouteError::Unknown { .. }) => refused("outcome unknown"),
        }
        if let Some(session) = &self.session {
            session.finish(self.request.sequence);
        }
        if self.is_cached
            && !self.request.is_tracked
            && matches!(outcome, Ok(_) | Err(RouteError::NoRoom { .. }))
        {
            self.shared.cache.iter().for_each(|cache| cache.note_untracked());
        }
        if self.is_renamed && (self.is_cached || self.is_write()) {
            self.shared.cache.iter().for_each(|cache| cache.note_renamed());
        }
        // Keep the reply to a write even if the caller has no memory for it, because a value that the write
        // removed exists nowhere else.
        let is_kept = self.is_write() && !self.request.reply_is_bounded && self.logged_read.is_none();
        self.batch.complete(self.index, outcome, is_kept);
    }

    fn failure_reason(&self) -> Why {
        let name = |node: &NodeId| match self.shared.view().as_ref().and_then(|view| view.link(*node)) {
            Some(link) => link.target().address.to_string(),
            None => format!("node {node}"),
        };
        Why::Other(match &self.last_error {
            LastError::None => "not tried".into(),
            LastError::NoRing => self.shared.no_ring(),
            LastError::NotAMember(node) => format!("the presumed leader, node {node}, is not in the ring"),
            LastError::NotConnected(reason) => reason.to_string(),
            LastError::Net(node, error) => format!("{}: {error}", name(node)),
            LastError::Relay(node, relay, error) => {
                format!("{}, not reached from here; through node {relay}: {error}", name(node))
            }
            LastError::NoLeader(node) => format!("{} knows no leader", name(node)),
            LastError::NotHere(node) => format!("{} does not hold the tablet", name(node)),
            LastError::Busy(node) if spans_slots(&self.request.command) => {
                return Why::TooSlow(format!(
                    "the transaction waits for another tablet or a lock, or {} is busy",
                    name(node)
                ));
            }
            LastError::Busy(node) => {
                return Why::TooSlow(format!("a key is locked, or {} is busy", name(node)));
            }
            LastError::Fenced => FENCED.into(),
            LastError::Moved => "the namespace is changing its layout".into(),
            LastError::Slow(node) => return Why::TooSlow(format!("{} is still working on it", name(node))),
            LastError::Unknown(node) => format!("{} does not know the outcome", name(node)),
            LastError::BadAnswer(node, reason) => format!("{} sent an invalid reply: {reason}", name(node)),
        })
    }
}

impl Receive for InFlightCommand {
    fn receive(mut self: Box<Self>, answer: Result<Frame, NetError>) {
        if self.followers.sent > 0 {
            return self.receive_run(answer);
        }
        let next = self.next_step(answer);
        self.proceed(next);
    }

    fn extension_limits(&self) -> Option<ExtensionLimits> {
        // A relay cannot confirm that the leader still leads. A `Read::Channels` query may be a long poll,
        // which is slow on purpose.
        let is_poll = matches!(self.request.command, Command::Read(Read::Channels(_)));
        let limits = ExtensionLimits { leading: self.deadline, executing: self.deadline + self.overtime };
        (self.relay.is_none() && !is_poll).then_some(limits)
    }

    fn note_execution(&mut self, now: Instant) {
        self.executing_at = Some(now);
    }

    fn timed_out(&mut self, is_leading: bool) -> Option<(Box<dyn Receive>, Instant)> {
        self.discount_execution();
        let has_time = Instant::now() < self.deadline;
        self.is_leader_slow = is_leading && !has_time && self.relay.is_none();
        // A read for the cache ignores late replies, because `request.is_tracked` describes only the latest
        // attempt. An earlier attempt may not have asked for invalidations.
        if !has_time || self.is_cached {
            return None;
        }
        if self.followers.sent > 0 {
            return Some((self.late_replies(), self.deadline));
        }
        Some((Box::new(self.late_reply_slot()), self.deadline))
    }
}
