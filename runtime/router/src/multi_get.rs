//! Makes one attempt to get many keys, without a command and a reply for each. If any key needs a retry or
//! has an unusual reply, the caller repeats the gets as commands with [`Router::execute_with_start_time`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dkc_base::ids::{Namespace, NodeId};
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::slot_of;
use dkc_cluster::wire::gets::{encode_gets, take_answer};
use dkc_cluster::wire::{Frame, Kind, UNORDERED_READS_MAX};
use dkc_kv::borrowed::RecordRef;
use dkc_kv::{Reply, Value};
use dkc_net::{ExtensionLimits, NetError, Receive};
use tokio::time::Instant;

use crate::batch::{ReplyBatch, all_done};
use crate::in_flight::FIRST_ATTEMPT_TIMEOUT;
use crate::leader_read::LeaderRead;
use crate::leader_read::leader_of;
use crate::session::TabletState;
use crate::{AdmitValue, Outcome, RouteError, Router, Shared};

/// The encoded answers to [`Router::get_many`].
pub struct MultiGetAnswers {
    shared: Arc<Shared>,
    /// For each key, the index of its frame.
    frame_of_key: Vec<u32>,
    /// The body of each frame's answer, as a text.
    bodies: Vec<Outcome>,
}

struct FrameInFlight {
    shared: Arc<Shared>,
    state: Arc<TabletState>,
    node: NodeId,
    deadline: Instant,
    batch: Arc<ReplyBatch>,
    index: usize,
}

impl Router {
    /// Sends gets to the leaders of the keys. Returns `None`, and sends nothing, if one of them is not
    /// connected. `admit` is asked for the memory of each frame of answers.
    pub fn get_many(
        &self,
        namespace: &Namespace,
        keys: &[&[u8]],
        admit: Arc<dyn AdmitValue>,
        started: Instant,
    ) -> Option<impl Future<Output = MultiGetAnswers> + use<>> {
        let shared = self.current();
        let view = shared.view()?;
        // Each number holds the index of a key's tablet, and then the key's position.
        let place_of = |key| view.place_of_slot(slot_of(namespace, key)) as u64;
        let mut order: Vec<u64> = (0..).zip(keys).map(|(at, key)| place_of(key) << 32 | at).collect();
        order.sort_unstable();
        let mut frames = Vec::new();
        for of_tablet in order.chunk_by(|one, other| one >> 32 == other >> 32) {
            let place = (of_tablet[0] >> 32) as usize;
            let leader = leader_of(&view, &view.route(place))?;
            frames.extend(
                of_tablet
                    .chunks(UNORDERED_READS_MAX)
                    .map(|of_frame| (view.route(place), leader.clone(), of_frame)),
            );
        }
        let (batch, mut frame_of_key) = (ReplyBatch::new(frames.len(), Some(admit)), vec![0; keys.len()]);
        let (deadline, timeout) = (started + shared.deadline(), shared.deadline().min(FIRST_ATTEMPT_TIMEOUT));
        for (index, (route, (node, client), of_frame)) in frames.into_iter().enumerate() {
            let positions = of_frame.iter().map(|number| *number as u32 as usize);
            positions.clone().for_each(|at| frame_of_key[at] = index as u32);
            let (shared, state, batch) = (shared.clone(), route.state.clone(), batch.clone());
            let receiver = Box::new(FrameInFlight { shared, state, node, deadline, batch, index });
            let client = client.lane_at(started);
            let (client, kind, until) = (&client, Kind::Reads, started + timeout);
            LeaderRead { view: &view, route: &route, leader: node, client, kind, until, after: None }.submit(
                receiver,
                |_, out| {
                    let timeout_ms = timeout.as_millis().max(1) as u32;
                    encode_gets(route.place.epoch, timeout_ms, namespace, positions.map(|at| keys[at]), out);
                },
            );
        }
        let shared = self.shared.clone();
        Some(async move { MultiGetAnswers { shared, frame_of_key, bodies: all_done(batch).await } })
    }
}

impl MultiGetAnswers {
    /// Returns whether every server has replied.
    pub fn are_complete(&self) -> bool {
        !self.bodies.iter().any(|body| matches!(body, Err(RouteError::Unreachable { .. })))
    }

    /// Returns the record of each key, or `None` for a key that does not exist, and counts the gets as
    /// operations. The whole result is `None` if the caller must repeat the gets, or if a value has
    /// `large_bytes` or more and so should not be copied.
    pub fn records(&self, large_bytes: usize) -> Option<Vec<Option<RecordRef<'_>>>> {
        let bodies = self.bodies.iter().map(|outcome| match outcome {
            Ok(Reply::Value(Value::Text(body))) => &body[..],
            _ => &[],
        });
        let (mut bodies, mut records): (Vec<&[u8]>, _) =
            (bodies.collect(), Vec::with_capacity(self.frame_of_key.len()));
        for frame in &self.frame_of_key {
            let is_small =
                |found: &Option<RecordRef<'_>>| found.is_none_or(|record| record.value.len() < large_bytes);
            records.push(match take_answer(&mut bodies[*frame as usize]) {
                None if Mutant::FailedGetReadAsAbsent.is_active() => None,
                answer => answer.filter(is_small)?,
            });
        }
        bodies.iter().all(|rest| rest.is_empty()).then(|| {
            self.shared.operations.fetch_add(records.len() as u64, Ordering::Relaxed);
            records
        })
    }
}

impl Receive for FrameInFlight {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        let outcome = answer.map(|frame| Reply::Value(Value::Text(frame.body))).map_err(|error| {
            // At the deadline, the leader may only be slow.
            if Instant::now() < self.deadline {
                self.shared.suspect_leader(&self.state, self.node);
            }
            RouteError::Unreachable { after_ms: 0, why: crate::Why::Other(error.to_string()) }
        });
        self.batch.complete(self.index, outcome, false);
    }

    fn extension_limits(&self) -> Option<ExtensionLimits> {
        Some(ExtensionLimits { leading: self.deadline, executing: self.deadline })
    }
}
