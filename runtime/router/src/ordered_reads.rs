//! Makes one attempt to execute reads of one tablet in their order, in one frame. The result ends before the
//! first read that got no answer, and the caller must execute that read and the later ones again.
//!
//! The reads may follow a write. They are then sent with its first attempt, and the server holds them until
//! it has answered that attempt. So they need neither a round trip of their own nor a place in the log.
//!
//! *Invariant (O2):* the answers of such reads are used only if the write's first attempt has succeeded. A
//! write that had no effect at first may have one when it is repeated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::NodeId;
use dkc_cluster::wire::{
    Answer, Frame, Kind, READS_MAX, Reads, WIRE_VERSION_ORDERED_READS, WriteId, decode_answers,
};
use dkc_kv::Key;
use dkc_net::{Client, ExtensionLimits, NetError, Receive};
use dkc_tablet::transactions::spans_slots;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::batch::{ReplyBatch, all_done};
use crate::in_flight::{FIRST_ATTEMPT_TIMEOUT, InFlightCommand};
use crate::leader_read::{LeaderRead, is_simple_read};
use crate::read_batch::{leader_of, may_batch};
use crate::routes::{Route, View};
use crate::session::TabletState;
use crate::{AdmitValue, Call, Outcome, RouteError, Router, Shared};

/// The room that is reserved for each encoded read.
const READ_TYPICAL_BYTES: usize = 64;

/// Reads that have yet to be sent. If this value is dropped, they get no answers.
pub(super) struct OrderedReads {
    encoded: BytesMut,
    are_simple: bool,
    admit: Arc<dyn AdmitValue>,
    answers: oneshot::Sender<Bytes>,
}

/// The reads that follow a write.
pub(super) struct FollowingReads {
    unsent: Option<OrderedReads>,
    is_write_repeated: Arc<AtomicBool>,
}

struct FrameInFlight {
    reads: OrderedReads,
    shared: Arc<Shared>,
    state: Arc<TabletState>,
    node: NodeId,
    deadline: Instant,
}

impl Router {
    /// Sends bounded reads. Returns `None`, and sends nothing, if they cannot share a frame or their leader
    /// is not ready.
    pub fn try_reads_in_order<'c, I: ExactSizeIterator<Item = &'c Call> + Clone>(
        &self,
        reads: I,
        admit: Arc<dyn AdmitValue>,
    ) -> Option<impl Future<Output = Vec<Outcome>> + use<I>> {
        let (shared, count) = (self.current(), reads.len());
        let (view, first) = (shared.view()?, reads.clone().next()?.command.key()?);
        let route = view.of_key(first);
        let (node, client) = leader_of(&view, &route)?;
        let (unsent, answers) = OrderedReads::new(&view, first, reads, admit)?;
        unsent.submit(&shared, &view, &route, (node, &client.lane_at(Instant::now())), None);
        let shared = self.shared.clone();
        Some(async move { outcomes_of(&shared, answers.await.ok(), count) })
    }

    /// Executes a write, and tries the bounded reads after it. Returns their outcomes if the write has
    /// succeeded.
    pub async fn execute_then_read<'c>(
        &self,
        write: Call,
        reads: impl ExactSizeIterator<Item = &'c Call> + Clone,
        admit: Arc<dyn AdmitValue>,
    ) -> (Outcome, Vec<Outcome>) {
        let (shared, count) = (self.current(), reads.len());
        let key = write.command.key().filter(|_| count > 0 && !spans_slots(&write.command));
        let Some((unsent, answers)) =
            key.and_then(|key| OrderedReads::new(&*shared.view()?, key, reads, admit.clone()))
        else {
            return (self.execute_admitted(vec![write], Some(admit)).await.remove(0), Vec::new());
        };
        self.count_commands(std::iter::once(&write.command));
        let (batch, is_write_repeated) = (ReplyBatch::new(1, Some(admit)), Arc::<AtomicBool>::default());
        let following = FollowingReads { unsent: Some(unsent), is_write_repeated: is_write_repeated.clone() };
        InFlightCommand::begin_before(&shared, write, batch.clone(), following);
        let outcome = all_done(batch).await.remove(0);
        if outcome.is_err() || is_write_repeated.load(Ordering::Relaxed) {
            return (outcome, Vec::new());
        }
        (outcome, outcomes_of(&self.shared, answers.await.ok(), count))
    }
}

/// Returns the outcomes of the first reads, up to one that needs a retry, and counts them as operations.
fn outcomes_of(shared: &Shared, body: Option<Bytes>, count: usize) -> Vec<Outcome> {
    // A single answer for several reads is a redirect or a refusal.
    let answers = body.and_then(|body| decode_answers(body).ok()).filter(|all| all.len() == count);
    let outcomes = Vec::from_iter(answers.unwrap_or_default().into_iter().map_while(|answer| match answer {
        Answer::Reply(reply) => Some(Ok(reply)),
        Answer::TooLarge { bytes } => Some(Err(RouteError::NoRoom { bytes })),
        _ => None,
    }));
    shared.operations.fetch_add(outcomes.len() as u64, Ordering::Relaxed);
    outcomes
}

impl FollowingReads {
    /// Call it for each attempt of the write. Only the first gets the reads.
    pub(crate) fn take_for_attempt(&mut self) -> Option<OrderedReads> {
        self.is_write_repeated.store(self.unsent.is_none(), Ordering::Relaxed);
        self.unsent.take()
    }
}

impl OrderedReads {
    /// Returns `None` unless the reads can share a frame to the tablet of `key`.
    fn new<'c>(
        view: &View,
        key: &Key,
        reads: impl ExactSizeIterator<Item = &'c Call> + Clone,
        admit: Arc<dyn AdmitValue>,
    ) -> Option<(OrderedReads, oneshot::Receiver<Bytes>)> {
        let place = view.place_of_key(key);
        let is_here = |other: &Key| {
            other.namespace == key.namespace
                && (key.namespace.tag_hash().is_some() || view.place_of_key(other) == place)
        };
        let fits = |call: &Call| may_batch(call) && call.command.key().is_some_and(is_here);
        if reads.len() > READS_MAX || !reads.clone().all(fits) {
            return None;
        }
        let mut encoded = BytesMut::with_capacity(reads.len() * READ_TYPICAL_BYTES);
        let mut commands = reads.map(|call| &call.command);
        Reads::encode_commands(commands.clone(), &mut encoded);
        let ((answers, receiver), are_simple) = (oneshot::channel(), commands.all(is_simple_read));
        Some((OrderedReads { encoded, are_simple, admit, answers }, receiver))
    }

    /// Sends the reads, unless the server cannot keep their order. If they come `after` a write, the caller
    /// must send that write next, on the same connection.
    pub(crate) fn submit(
        self,
        shared: &Arc<Shared>,
        view: &View,
        route: &Route<'_>,
        (node, client): (NodeId, &Client),
        after: Option<WriteId>,
    ) {
        if client.wire_version() < WIRE_VERSION_ORDERED_READS {
            return;
        }
        let (now, timeout) = (Instant::now(), shared.deadline().min(FIRST_ATTEMPT_TIMEOUT));
        let encode = |held: &FrameInFlight, out: &mut BytesMut| {
            let timeout_ms = timeout.as_millis().max(1) as u32;
            Reads::encode(route.place.epoch, timeout_ms, false, std::iter::empty(), out);
            out.put_slice(&held.reads.encoded);
        };
        let read =
            LeaderRead { view, route, leader: node, client, kind: Kind::Reads, until: now + timeout, after };
        let (wants_witnesses, deadline) = (shared.is_following && self.are_simple, now + shared.deadline());
        let (shared, state) = (shared.clone(), route.state.clone());
        let receiver = Box::new(FrameInFlight { reads: self, shared, state, node, deadline });
        if wants_witnesses { read.submit(receiver, encode) } else { read.submit_alone(receiver, encode) }
    }
}

impl Receive for FrameInFlight {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        match answer {
            // The caller may have stopped waiting.
            Ok(frame) if self.reads.admit.admit(frame.body.len()) => {
                drop(self.reads.answers.send(frame.body))
            }
            // At the deadline, the leader may only be slow.
            Err(_) if Instant::now() < self.deadline => self.shared.suspect_leader(&self.state, self.node),
            _ => {}
        }
    }

    fn extension_limits(&self) -> Option<ExtensionLimits> {
        Some(ExtensionLimits { leading: self.deadline, executing: self.deadline })
    }
}
