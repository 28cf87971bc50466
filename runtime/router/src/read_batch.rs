//! Batches reads that were started together and belong to one tablet. They share one request frame and one
//! reply frame, which makes a multi-get cheaper for both sides. A read that gets no result this way is sent
//! again individually, with the normal retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::wire::{Answer, Frame, Kind, Reads, UNORDERED_READS_MAX, decode_answers};
use dkc_kv::Command;
use dkc_net::{Client, ExtensionLimits, NetError, Receive};
use dkc_platform::activity::refused;
use dkc_tablet::transactions::spans_slots;
use tokio::time::Instant;

use crate::batch::ReplyBatch;
use crate::in_flight::{FIRST_ATTEMPT_TIMEOUT, InFlightCommand};
use crate::leader_read::{LeaderRead, is_simple_read, leader_of};
use crate::routes::{Route, View};
use crate::session::TabletState;
use crate::{Call, RouteError, Shared, Why};

/// A call and its index among the calls that were started together.
pub(super) type IndexedCall = (usize, Call);

struct ReadsInFlight {
    shared: Arc<Shared>,
    calls: Vec<IndexedCall>,
    state: Arc<TabletState>,
    /// The server to which the reads were sent.
    node: NodeId,
    started: Instant,
    deadline: Instant,
    /// The deadline has passed although the leader had just confirmed that it leads.
    is_leader_slow: bool,
    batch: Arc<ReplyBatch>,
}

/// Returns true if at least two calls can be batched. This check saves the allocations of `send` for the
/// common single call.
pub(super) fn may_batch_several(calls: &[Call]) -> bool {
    calls.iter().filter(|call| may_batch(call)).nth(1).is_some()
}

/// Sends the calls that can be batched, and returns the others.
pub(super) fn send(
    shared: &Arc<Shared>,
    calls: Vec<Call>,
    started: Instant,
    batch: &Arc<ReplyBatch>,
) -> Vec<IndexedCall> {
    let calls = calls.into_iter().enumerate();
    let Some(view) = shared.view() else { return calls.collect() };
    let share = calls.len().div_ceil(view.ring.tablets.len());
    let mut by_tablet: BTreeMap<usize, Vec<IndexedCall>> = BTreeMap::new();
    let mut rest = Vec::new();
    for (index, call) in calls {
        match call.command.key().filter(|_| may_batch(&call)) {
            Some(key) => {
                let new_list = || Vec::with_capacity(share + share / 2);
                by_tablet.entry(view.place_of_key(key)).or_insert_with(new_list).push((index, call));
            }
            None => rest.push((index, call)),
        }
    }
    for (at, calls) in by_tablet {
        let route = view.route(at);
        match (calls.len() > 1).then(|| leader_of(&view, &route)).flatten() {
            Some((node, client)) => {
                let mut calls = calls.into_iter().peekable();
                while calls.peek().is_some() {
                    let some = calls.by_ref().take(UNORDERED_READS_MAX).collect();
                    let (shared, state, batch) = (shared.clone(), route.state.clone(), batch.clone());
                    let deadline = started + shared.deadline();
                    let batched = ReadsInFlight {
                        shared,
                        calls: some,
                        state,
                        node,
                        started,
                        deadline,
                        is_leader_slow: false,
                        batch,
                    };
                    let lane = (!batched.are_tracked()).then(|| client.clone().lane_at(started));
                    batched.submit(lane.as_ref().unwrap_or(&client), &view, &route);
                }
            }
            None => rest.extend(calls),
        }
    }
    rest
}

/// Returns true for a read that goes to the leader of its key and sets `reply_is_bounded`. A read that may
/// return a large value gets its own frame.
pub(super) fn may_batch(call: &Call) -> bool {
    let is_read = matches!(call.command, Command::Read(_)) && !spans_slots(&call.command);
    is_read && call.reply_is_bounded && call.tablet.is_none() && call.staleness_max_ms.is_none()
}

impl ReadsInFlight {
    fn are_tracked(&self) -> bool {
        self.calls.iter().any(|(_, call)| call.is_tracked)
    }

    fn submit(self, client: &Client, view: &View, route: &Route<'_>) {
        let timeout = self.shared.deadline().min(FIRST_ATTEMPT_TIMEOUT);
        let (epoch, timeout_ms) =
            (route.place.epoch, timeout.max(Duration::from_millis(1)).as_millis() as u32);
        let group = route.place.tablet.group();
        let are_tracked = self.are_tracked();
        let until = self.deadline.min(Instant::now() + timeout);
        let encode = |held: &Self, out: &mut _| {
            let commands = held.calls.iter().map(|(_, call)| &call.command);
            Reads::encode(epoch, timeout_ms, are_tracked, commands, out);
        };
        if self.shared.is_following
            && !are_tracked
            && self.calls.iter().all(|(_, call)| is_simple_read(&call.command))
        {
            let read =
                LeaderRead { view, route, leader: self.node, client, kind: Kind::Reads, until, after: None };
            return read.submit(Box::new(self), encode);
        }
        client.submit_held(Kind::Reads, group, until, Box::new(self), encode);
    }

    fn send_alone(&self, (index, call): IndexedCall) {
        InFlightCommand::begin(&self.shared, call, self.started, self.batch.clone(), index);
    }
}

impl Receive for ReadsInFlight {
    fn receive(mut self: Box<Self>, answer: Result<Frame, NetError>) {
        let calls = std::mem::take(&mut self.calls);
        if self.is_leader_slow {
            let after_ms = self.started.elapsed().as_millis() as u64;
            let reason = Why::TooSlow(format!("node {} is still working on it", self.node));
            for (index, _) in calls {
                refused("no server in time");
                self.batch.complete(
                    index,
                    Err(RouteError::Unreachable { after_ms, why: reason.clone() }),
                    false,
                );
            }
            return;
        }
        let answers = match answer {
            Ok(frame) => {
                decode_answers(frame.body, calls.iter().all(|(_, call)| call.keeps_texts)).unwrap_or_default()
            }
            Err(_) => {
                self.shared.suspect_leader(&self.state, self.node);
                Vec::new()
            }
        };
        // The request may have failed, or the server may have sent one answer for the whole batch, such as a
        // redirect. Resend each read individually, so that the normal retry logic handles the cause.
        if answers.len() != calls.len() {
            return calls.into_iter().for_each(|call| self.send_alone(call));
        }
        for ((index, call), answer) in calls.into_iter().zip(answers) {
            match answer {
                Answer::Reply(reply) => self.batch.complete(index, Ok(reply), false),
                Answer::TooLarge { bytes } => {
                    self.batch.complete(index, Err(RouteError::NoRoom { bytes }), false);
                }
                _ => self.send_alone((index, call)),
            }
        }
    }

    fn extension_limits(&self) -> Option<ExtensionLimits> {
        Some(ExtensionLimits { leading: self.deadline, executing: self.deadline })
    }

    fn timed_out(&mut self, is_leading: bool) -> Option<(Box<dyn Receive>, Instant)> {
        self.is_leader_slow = is_leading && Instant::now() >= self.deadline;
        None
    }
}
