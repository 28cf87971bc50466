//! Executes a run, which is a sequence of commands that must take effect in order.
//!
//! The first unanswered command is the head of the run. It makes the attempts and holds the other commands as
//! its followers. An attempt sends the head together with the next followers that belong to the same tablet
//! ([`dkc_cluster::wire::Run`]). The head is sent alone through a relay.
//! A transaction across slots is always sent alone, because it takes several entries.
//!
//! *Invariant:* every attempt begins with the head, and a leader applies a prefix of an attempt. So no
//! command is applied before its predecessor, even if an old attempt arrives late.
//!
//! *Invariant:* if the head fails, its followers fail with it and are never sent again.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use dkc_base::ids::{GroupId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Answer, Frame, Kind, RUN_MAX, WIRE_VERSION, decode_answers};
use dkc_kv::{Command, Read, Reply, logged_read};
use dkc_net::{Client, NetError, Receive};
use dkc_tablet::transactions::spans_slots;
use tokio::time::Instant;

use super::{InFlightCommand, LastError, NextStep};
use crate::batch::{Outcome, ReplyBatch};
use crate::late_reply::{LateReplies, LateReply};
use crate::routes::View;
use crate::{Call, RouteError, Shared, Why};

/// The maximum size of the keys and values in one attempt, unless the head alone is larger. A log entry holds
/// no more than this.
const ATTEMPT_MAX_BYTES: usize = 4 * 1024 * 1024;

/// The commands behind the head of a run.
#[derive(Default)]
pub(super) struct LaterCommands {
    pub all: VecDeque<Box<InFlightCommand>>,
    /// The number of commands from `all` that the current attempt carries in addition to the head.
    pub sent: usize,
}

/// The kind of read that a run has converted into a write, so that it goes through the log (see
/// [`dkc_kv::logged_read`]).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoggedRead {
    Record,
    Operations,
}

impl InFlightCommand {
    /// Returns the head of a run that has made no attempt yet.
    pub(crate) fn new_run(
        shared: &Arc<Shared>,
        commands: Vec<Command>,
        batch: &Arc<ReplyBatch>,
    ) -> Option<Box<InFlightCommand>> {
        let started = Instant::now();
        let member = |(index, command): (usize, Command)| {
            let (logged_read, command) = match command {
                Command::Read(read) => {
                    let is_get = matches!(read, Read::Get { .. });
                    let kind = if is_get { LoggedRead::Record } else { LoggedRead::Operations };
                    (Some(kind), Command::Write(read.logged().expect("batched reads all have keys")))
                }
                write => (None, write),
            };
            let mut member = InFlightCommand::new(shared, Call::from(command), started, batch.clone(), index);
            member.logged_read = logged_read;
            member
        };
        InFlightCommand::head_of(commands.into_iter().enumerate().map(member).collect())
    }

    fn head_of(mut members: VecDeque<Box<InFlightCommand>>) -> Option<Box<InFlightCommand>> {
        let mut head = members.pop_front()?;
        head.followers.all = members;
        Some(head)
    }

    /// Returns how many of the run's later commands can go to this server together with the head. They must
    /// belong to `tablet` and fit into one log entry.
    pub(super) fn sendable_later_commands(&self, client: &Client, view: &View, tablet: TabletId) -> usize {
        if self.followers.all.is_empty() || spans_slots(&self.request.command) {
            return 0;
        }
        let mut bytes = self.payload_bytes();
        let fitting = self.followers.all.iter().take(RUN_MAX - 1).take_while(|follower| {
            bytes += follower.payload_bytes();
            let key = follower.request.command.key();
            // A server that cannot decode one command refuses the whole run.
            can_decode(client.wire_version(), &follower.request.command)
                && !spans_slots(&follower.request.command)
                && follower.state.is_some()
                && bytes <= ATTEMPT_MAX_BYTES
                && key.is_some_and(|key| view.of_key(key).place.tablet == tablet)
        });
        fitting.count()
    }

    fn payload_bytes(&self) -> usize {
        if let Command::Write(write) = &self.request.command { write.payload_bytes() } else { 0 }
    }

    pub(super) fn submit_run(
        mut self: Box<Self>,
        client: &Client,
        group: GroupId,
        until: Instant,
        count: usize,
    ) {
        self.mark_sent(count);
        client.submit_held(Kind::Run, group, until, self, |head, out| head.encode_run(client, out));
    }

    /// Records that the current attempt carries this many later commands.
    pub(super) fn mark_sent(&mut self, count: usize) {
        self.followers.sent = count;
        for follower in self.followers.all.iter_mut().take(count) {
            follower.node = self.node;
            follower.start_by = self.start_by;
            follower.request.is_retry = follower.is_ambiguous;
        }
    }

    pub(super) fn encode_run(&self, client: &Client, out: &mut BytesMut) {
        let followers = self.followers.all.iter().take(self.followers.sent).map(|follower| &follower.request);
        client.script_sources().encode_run(&self.request, followers, out);
    }

    /// Handles the reply to an attempt that carried several commands of a run.
    pub(super) fn receive_run(mut self: Box<Self>, answer: Result<Frame, NetError>) {
        let sent = std::mem::take(&mut self.followers.sent);
        let is_never_sent = answer.as_ref().is_err_and(NetError::is_never_sent);
        let next = match answer.map(|frame| decode_answers(frame.body, false)) {
            Ok(Ok(answers)) if (1..=1 + sent).contains(&answers.len()) => return self.take_answers(answers),
            Ok(_) => {
                self.is_ambiguous = true;
                self.last_error = LastError::BadAnswer(self.node, "invalid reply to a batch".into());
                NextStep::Later
            }
            Err(error) => self.next_step(Err(error)),
        };
        self.followers.all.iter_mut().take(sent).for_each(|follower| follower.is_ambiguous |= !is_never_sent);
        self.proceed(next);
    }

    fn take_answers(mut self: Box<Self>, answers: Vec<Answer>) {
        let mut members = std::mem::take(&mut self.followers.all);
        members.push_front(self);
        let last_reply = answers.iter().rposition(|answer| matches!(answer, Answer::Reply(_)));
        let (mut answers, mut left, mut answer_of_head) = (answers.into_iter(), VecDeque::new(), None);
        for (place, mut member) in members.into_iter().enumerate() {
            match answers.next() {
                Some(Answer::Reply(reply)) => member.complete(Ok(reply)),
                // A later command of the run was applied, so this one was too. Its reply was too large for
                // the tablet's session to keep.
                Some(Answer::Unknown) if Some(place) < last_reply => {
                    let late = member.late_reply.as_ref().and_then(LateReply::take);
                    let outcome = late.unwrap_or_else(|| Err(member.unknown_outcome_error(Why::ReplyLost)));
                    member.complete(outcome);
                }
                answer => {
                    member.is_ambiguous |= answer == Some(Answer::Unknown);
                    if left.is_empty() {
                        answer_of_head = answer;
                    }
                    left.push_back(member);
                }
            }
        }
        if Mutant::RestOfFrameReordered.is_active() && last_reply.is_some() && answer_of_head.is_some() {
            left.rotate_left(1);
        }
        let Some(mut head) = InFlightCommand::head_of(left) else { return };
        if last_reply.is_some() {
            head.renew_deadline();
        }
        let next = match answer_of_head {
            None => NextStep::AtOnce,
            // The log entry was full. The next entry takes the remaining commands.
            Some(Answer::Busy) if last_reply.is_some() => NextStep::AtOnce,
            Some(answer) => head.step_for_answer(Ok(answer)),
        };
        head.proceed(next);
    }

    /// Restarts the deadline, because the deadline of a run counts from its last progress.
    fn renew_deadline(&mut self) {
        self.deadline = Instant::now() + self.shared.deadline();
    }

    /// Completes the head of the run. After a success, it sends the next command. After an error, all
    /// remaining commands fail too.
    pub(super) fn finish_head(mut self: Box<Self>, outcome: Outcome) {
        let followers = std::mem::take(&mut self.followers.all);
        let error = match outcome {
            Ok(reply) if self.is_unanswered_get(&reply) => self.unanswered_get(),
            Err(error) => error,
            outcome => {
                self.complete(outcome);
                if let Some(mut head) = InFlightCommand::head_of(followers) {
                    head.renew_deadline();
                    head.send();
                }
                return;
            }
        };
        // Complete the commands in reverse order. Otherwise the session's `answered_below` could briefly
        // point into the run, and another write could carry it to the tablet. A late attempt would then skip
        // the head and apply a later command.
        for follower in followers.into_iter().rev() {
            let error = match &error {
                _ if follower.may_have_applied() => {
                    follower.unknown_outcome_error(Why::Other(error.to_string()))
                }
                RouteError::Unknown { after_ms, why } => {
                    RouteError::Unreachable { after_ms: *after_ms, why: why.clone() }
                }
                other => other.clone(),
            };
            follower.complete(Err(error));
        }
        self.complete(Err(error));
    }

    /// Returns true if the reply comes from a leader that does not support reading a record through the log.
    fn is_unanswered_get(&self, reply: &Reply) -> bool {
        self.logged_read == Some(LoggedRead::Record) && logged_read::unpack(reply).is_none()
    }

    /// Returns the error for a `Read::Get` that the leader could not answer through its log. A refusal tells
    /// the caller that no later command has started, so it can send an ordinary read instead.
    fn unanswered_get(&self) -> RouteError {
        let reason = "the leader does not answer reads from its log".to_owned();
        if self.is_ambiguous {
            self.unknown_outcome_error(Why::Other(reason))
        } else {
            RouteError::Refused(reason)
        }
    }

    /// Converts the outcome of a logged read, which was sent as a write, into the outcome of the original
    /// read.
    pub(super) fn outcome_of_read(&self, outcome: Outcome) -> Outcome {
        match outcome {
            Ok(reply) if self.logged_read == Some(LoggedRead::Record) => logged_read::unpack(&reply)
                .ok_or(RouteError::Unreachable { after_ms: 0, why: Why::ReplyLost }),
            // A read has no effect that could be unknown.
            Err(RouteError::Unknown { after_ms, why }) => Err(RouteError::Unreachable { after_ms, why }),
            outcome => outcome,
        }
    }

    /// Returns the receiver for a late reply to the current attempt, which has timed out.
    pub(super) fn late_replies(&mut self) -> Box<dyn Receive> {
        let head = self.late_reply_slot();
        let sent = self.followers.all.iter_mut().take(self.followers.sent);
        let followers = sent.map(|follower| follower.late_reply_slot());
        Box::new(LateReplies(std::iter::once(head).chain(followers).collect()))
    }
}

fn can_decode(wire_version: u8, command: &Command) -> bool {
    wire_version == WIRE_VERSION
        || command.operations().is_none_or(|all| all.capability().wire_version() <= wire_version)
}
