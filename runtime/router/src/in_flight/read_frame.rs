//! Sends reads of one tablet in one frame, alone or together with the first attempt of a write.
//! `ordered_reads.rs` decides which answers may be used.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::NodeId;
use dkc_cluster::wire::{Frame, Kind, Reads, WIRE_VERSION_ORDERED_READS, WriteId};
use dkc_net::{Client, ExtensionLimits, NetError, Receive};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::FIRST_ATTEMPT_TIMEOUT;
use crate::leader_read::{LeaderRead, is_simple_read};
use crate::routes::{Route, View};
use crate::session::TabletState;
use crate::{AdmitValue, Call, Shared};

/// The room that is reserved for each encoded read.
const READ_TYPICAL_BYTES: usize = 64;

/// Reads that have yet to be sent. If this value is dropped, they get no answers.
pub(crate) struct OrderedReads {
    encoded: BytesMut,
    are_simple: bool,
    admit: Arc<dyn AdmitValue>,
    answers: oneshot::Sender<Bytes>,
}

/// The reads that follow a write.
pub(crate) struct FollowingReads {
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

impl FollowingReads {
    pub(crate) fn new(reads: OrderedReads, is_write_repeated: Arc<AtomicBool>) -> FollowingReads {
        FollowingReads { unsent: Some(reads), is_write_repeated }
    }

    /// Call it for each attempt of the write. Only the first gets the reads.
    pub(crate) fn take_for_attempt(&mut self) -> Option<OrderedReads> {
        self.is_write_repeated.store(self.unsent.is_none(), Ordering::Relaxed);
        self.unsent.take()
    }
}

impl OrderedReads {
    /// Returns the reads, and the receiver of their answers. They must be for one tablet.
    pub(crate) fn new<'c>(
        reads: impl ExactSizeIterator<Item = &'c Call> + Clone,
        admit: Arc<dyn AdmitValue>,
    ) -> (OrderedReads, oneshot::Receiver<Bytes>) {
        let mut encoded = BytesMut::with_capacity(reads.len() * READ_TYPICAL_BYTES);
        let mut commands = reads.map(|call| &call.command);
        Reads::encode_commands(commands.clone(), &mut encoded);
        let ((answers, receiver), are_simple) = (oneshot::channel(), commands.all(is_simple_read));
        (OrderedReads { encoded, are_simple, admit, answers }, receiver)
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
