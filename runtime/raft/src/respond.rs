//! Delivers the answer to a key-value request, either on the connection that carried the request or to a task
//! of this process.
//!
//! *Invariant:* a frame with little data is always sent. On a congested connection, a single large answer is
//! replaced by `Unknown`. If the answers to several reads share a large frame, all of them are replaced by
//! `Busy`. The caller may retry in both cases. Only the answers to a run wait for room.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Answer, FRAME_MAX_BYTES, Kind, REPLY_BOUNDED_MAX_BYTES, encode_answers};
use dkc_kv::standby::{FENCED, Mode, READ_ONLY};
use dkc_kv::{Reply, Value};
use dkc_net::{BulkPermit, NetError, Sender};
use dkc_platform::activity::refused;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::chain::{ChainLink, FrameEnd, Predecessor, Stage};

/// The limit on the value bytes in the answers to one run, so that they fit into one frame. An answer that
/// would exceed it is replaced by `Unknown`.
const RUN_ANSWERS_MAX_BYTES: usize = FRAME_MAX_BYTES - 8 * 1024 * 1024;

const READ_FAILED: &str = "the read failed because of a bug in the server; its log has the details";

/// Returns the placeholder reply for a read that panicked. [`ReplySender`] recognises it and sends a refusal
/// instead, which every client protocol can report.
pub(super) fn failed_read() -> Reply {
    Reply::Value(Value::Error(READ_FAILED.into()))
}

enum Destination {
    Connection {
        sender: Sender,
        id: u64,
        group: GroupId,
    },
    Task(oneshot::Sender<Answer>),
    /// A task that may withdraw its write.
    Withdrawable(oneshot::Sender<Answer>, WriteClaim),
    /// One of several answers that go in one frame.
    Part {
        all: Arc<Answers>,
        index: usize,
    },
}

/// Settles the race between the proposer that takes a queued write and the task that withdraws it.
#[derive(Clone, Default)]
pub struct WriteClaim(Arc<AtomicBool>);

impl WriteClaim {
    /// Returns true for the first caller. If that is the task, the write never enters the log.
    pub fn take(&self) -> bool {
        !self.0.swap(true, Ordering::SeqCst)
    }
}

/// Collects the answers to requests that came in one frame. They are sent together when the last one is
/// ready.
struct Answers {
    sender: Sender,
    id: u64,
    group: GroupId,
    /// The answers, and how many of them have been given. Each starts as `Busy`.
    given: Mutex<(Vec<Answer>, usize)>,
    /// Whether the requests are the writes of a run. Their answers cannot be asked for again, so on a
    /// congested connection they wait for room and are not replaced by `Busy`.
    is_run: bool,
}

impl Answers {
    fn set(&self, index: usize, answer: Answer) {
        let mut given = self.given.lock();
        given.0[index] = answer;
        given.1 += 1;
        if given.1 < given.0.len() {
            return;
        }
        let answers = std::mem::take(&mut given.0);
        let bytes: usize = answers.iter().map(value_bytes).sum();
        let has_room = bytes <= REPLY_BOUNDED_MAX_BYTES || self.sender.has_room_for_large();
        if self.is_run {
            return self.send_run(answers, has_room);
        }
        let sent = self.sender.send_with(Kind::Answer, self.id, self.group, |out| {
            if has_room {
                encode_answers(answers.iter(), out)
            } else {
                encode_answers(answers.iter().map(|_| &Answer::Busy), out)
            }
        });
        log_send_error(sent);
    }

    fn send_run(&self, mut answers: Vec<Answer>, has_room: bool) {
        // A script's double answer exceeds the limit by itself, and its frame may be larger.
        let mut left_bytes = answers.iter().map(value_bytes).fold(RUN_ANSWERS_MAX_BYTES, usize::max);
        for answer in &mut answers {
            match left_bytes.checked_sub(value_bytes(answer)) {
                Some(left) => left_bytes = left,
                None => *answer = Answer::Unknown,
            }
        }
        let (sender, id, group) = (self.sender.clone(), self.id, self.group);
        let send = move |sender: &Sender| {
            log_send_error(
                sender.send_with(Kind::Answer, id, group, |out| encode_answers(answers.iter(), out)),
            );
        };
        if has_room {
            return send(&sender);
        }
        // A congested connection accepts no further requests, which limits the number of these tasks.
        dkc_platform::task::spawn(async move {
            let _turn = sender.turn_of_bulk().await;
            send(&sender);
        });
    }
}

fn value_bytes(answer: &Answer) -> usize {
    if let Answer::Reply(reply) = answer { reply.value_bytes() } else { 0 }
}

pub(crate) fn log_send_error(sent: Result<(), NetError>) {
    if let Err(error) = sent {
        tracing::debug!(%error, "reply not sent");
    }
}

/// The destination of exactly one answer. Dropping it without an answer sends `Unknown`.
pub struct ReplySender {
    destination: Option<Destination>,
    /// See [`ReplySender::accepting_no_entry`].
    accepts_no_entry: bool,
    /// See [`ReplySender::after_answer`].
    follow_up: Option<Box<dyn FnOnce(bool) + Send + Sync>>,
    link: Option<Box<ChainLink>>,
}

impl ReplySender {
    fn to(destination: Destination) -> ReplySender {
        ReplySender { destination: Some(destination), accepts_no_entry: false, follow_up: None, link: None }
    }

    /// Sets whether a write without effect may be answered without a log entry. That needs a sender that
    /// ignores a late reply to such a write (`Write::may_lack_effect`).
    pub fn accepting_no_entry(mut self, is_accepted: bool) -> ReplySender {
        self.accepts_no_entry = is_accepted;
        self
    }

    /// Sets the work to do after the answer is sent. Its argument says whether that was a reply.
    pub fn after_answer(&mut self, work: impl FnOnce(bool) + Send + Sync + 'static) {
        self.follow_up = Some(Box::new(work));
    }

    /// Sets the place of the write in a chain of frames.
    pub fn join_chain(&mut self, link: ChainLink) {
        self.link = Some(Box::new(link));
    }

    /// Returns the stage of the frame that the write must follow, or `Succeeded` if there is none.
    pub(crate) fn predecessor_stage(&self) -> Stage {
        let predecessor = self.link.as_ref().and_then(|link| link.predecessor.as_ref());
        predecessor.map_or(Stage::Succeeded, Predecessor::stage)
    }

    pub(crate) fn frame_end(&self) -> Option<&FrameEnd> {
        self.link.as_ref()?.end.as_ref()
    }

    pub(crate) fn accepts_no_entry(&self) -> bool {
        self.accepts_no_entry
    }

    pub fn connection(sender: Sender, id: u64, group: GroupId) -> ReplySender {
        ReplySender::to(Destination::Connection { sender, id, group })
    }

    pub fn task() -> (ReplySender, oneshot::Receiver<Answer>) {
        let (sender, receiver) = oneshot::channel();
        (ReplySender::to(Destination::Task(sender)), receiver)
    }

    /// Like `task`, but the task can withdraw its write by taking `claim` before the proposer does.
    pub fn withdrawable(claim: WriteClaim) -> (ReplySender, oneshot::Receiver<Answer>) {
        let (sender, receiver) = oneshot::channel();
        (ReplySender::to(Destination::Withdrawable(sender, claim)), receiver)
    }

    /// Returns whether the answer goes into one frame with other answers.
    pub(crate) fn shares_frame(&self) -> bool {
        self.shares_frame_with(self)
    }

    pub(crate) fn shares_frame_with(&self, other: &ReplySender) -> bool {
        match (&self.destination, &other.destination) {
            (Some(Destination::Part { all, .. }), Some(Destination::Part { all: other, .. })) => {
                Arc::ptr_eq(all, other)
            }
            _ => false,
        }
    }

    pub(crate) fn is_withdrawable(&self) -> bool {
        matches!(self.destination, Some(Destination::Withdrawable(..)))
    }

    /// Claims the write for an entry. Returns false if it has been withdrawn.
    pub(crate) fn claim(&self) -> bool {
        if let Some(Destination::Withdrawable(_, claim)) = &self.destination { claim.take() } else { true }
    }

    /// Creates one responder for each of `count` requests that came in one frame. Their answers share one
    /// frame.
    pub fn together(
        sender: Sender,
        id: u64,
        group: GroupId,
        count: usize,
    ) -> impl Iterator<Item = ReplySender> {
        ReplySender::parts(sender, id, group, count, false)
    }

    /// Creates one responder for each of the `count` writes of a run. Their answers share one frame. On a
    /// congested connection they wait for room instead of becoming `Busy`.
    pub fn run(sender: Sender, id: u64, group: GroupId, count: usize) -> impl Iterator<Item = ReplySender> {
        ReplySender::parts(sender, id, group, count, true)
    }

    fn parts(
        sender: Sender,
        id: u64,
        group: GroupId,
        count: usize,
        is_run: bool,
    ) -> impl Iterator<Item = ReplySender> {
        let given = Mutex::new((vec![Answer::Busy; count], 0));
        let all = Arc::new(Answers { sender, id, group, given, is_run });
        (0..count).map(move |index| ReplySender::to(Destination::Part { all: all.clone(), index }))
    }

    /// Creates a responder that discards the answer.
    pub fn nobody() -> ReplySender {
        ReplySender { destination: None, accepts_no_entry: false, follow_up: None, link: None }
    }

    /// Waits until the connection has room and it is this sender's turn to send bulk data. Returns `None` if
    /// the destination is not a connection.
    pub async fn turn_of_bulk(&self) -> Option<BulkPermit> {
        match &self.destination {
            Some(Destination::Connection { sender, .. }) => Some(sender.turn_of_bulk().await),
            Some(Destination::Part { all, .. }) => Some(all.sender.turn_of_bulk().await),
            _ => None,
        }
    }

    /// Sends the answer without blocking. If the connection is closed, the answer is dropped.
    pub fn send(mut self, answer: Answer) {
        self.deliver(answer);
    }

    fn deliver(&mut self, answer: Answer) {
        let answer = match answer {
            Answer::Reply(Reply::Value(Value::Error(text))) if text == READ_FAILED => {
                Answer::Refused(READ_FAILED.into())
            }
            answer => answer,
        };
        match answer {
            Answer::Reply(_) | Answer::TooLarge { .. } => {}
            Answer::NoSession => refused("no room for a session"),
            Answer::Refused(_) => refused("limit or right"),
            Answer::NotLeader { .. } => refused("not the leader"),
            Answer::NotHere { .. } => refused("tablet moved"),
            Answer::Busy => refused("busy"),
            Answer::Unknown => refused("outcome unknown"),
        }
        let is_reply = matches!(answer, Answer::Reply(_));
        match self.destination.take() {
            Some(Destination::Connection { sender, id, group }) => {
                let bytes = value_bytes(&answer);
                dkc_platform::blocking::leave_runtime_if_large(bytes);
                let is_large = bytes > REPLY_BOUNDED_MAX_BYTES;
                let answer = if is_large && !sender.has_room_for_large() { Answer::Unknown } else { answer };
                log_send_error(sender.send_with(Kind::Answer, id, group, |out| answer.encode(out)));
            }
            Some(Destination::Part { all, index }) => all.set(index, answer),
            Some(Destination::Task(sender) | Destination::Withdrawable(sender, _)) => {
                let _ = sender.send(answer);
            }
            None => {}
        }
        self.follow_up.take().into_iter().for_each(|work| work(is_reply));
    }
}

/// A request that is dropped without a reply (because its group was closed, for example) is answered with an
/// unknown outcome.
impl Drop for ReplySender {
    fn drop(&mut self) {
        if self.destination.is_some() {
            self.deliver(Answer::Unknown);
        }
    }
}

/// If `is_bounded` is set, replaces a reply whose values exceed `REPLY_BOUNDED_MAX_BYTES` with `TooLarge`,
/// which carries only their size.
pub fn limit_answer_size(answer: Answer, is_bounded: bool) -> Answer {
    match &answer {
        Answer::Reply(reply) if is_bounded && reply.value_bytes() > REPLY_BOUNDED_MAX_BYTES => {
            Answer::TooLarge { bytes: reply.value_bytes() }
        }
        _ => answer,
    }
}

/// Returns the answer for a tablet's reply, which may be the refusal of a hidden twin.
#[inline]
pub(crate) fn answer_with(reply: Reply) -> Answer {
    match reply {
        Reply::Switching => Answer::Busy,
        Reply::Moved(moved) => Answer::Refused(moved.to_string()),
        _ => Answer::Reply(reply),
    }
}

/// Returns the answer to a write for a tablet whose cluster is not a primary.
pub(crate) fn write_refusal(mode: Mode) -> Answer {
    match mode {
        Mode::Primary | Mode::Promoting => Answer::Busy,
        Mode::Fenced => Answer::Refused(FENCED.into()),
        Mode::Loading | Mode::Following | Mode::Applying => Answer::Refused(READ_ONLY.into()),
    }
}
