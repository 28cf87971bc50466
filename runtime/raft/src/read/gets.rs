//! Answers the plain gets that arrived together as one batch, from the rows in memory straight into the
//! encoded answers. A frame with any other case, such as a cold or expired key, takes the general path.
//!
//! *Invariant:* the answers pass the same checks of leadership as all reads (see [`crate::read`]).

use std::ops::Range;

use bytes::Bytes;
use dkc_cluster::wire::Kind;
use dkc_cluster::wire::gets::ANSWER_PREFIX_BYTES;
use dkc_kv::{Key, Read};
use dkc_net::Sender;
use dkc_tablet::data_rows::DataRows;
use tokio::time::Instant;

use super::QueuedRead;
use crate::group::Group;
use crate::machine::gets::EncodedAnswers;
use crate::respond::{ReplySender, log_send_error};

/// Plain gets of one connection, tablet, epoch and namespace. The server has checked their permission, their
/// sizes and their slots.
pub struct GetBatch {
    pub sender: Sender,
    pub epoch: u32,
    /// See [`QueuedRead::witnessed_term`].
    pub witnessed_term: Option<u64>,
    pub rows: DataRows,
    pub frames: Vec<GetFrame>,
}

/// One frame of a [`GetBatch`].
pub struct GetFrame {
    pub id: u64,
    /// `Request` or `Reads`.
    pub kind: Kind,
    pub until: Instant,
    /// The positions of its keys in the batch.
    pub keys: Range<usize>,
}

impl Group {
    /// Answers all frames of the batch.
    pub async fn read_gets(&self, batch: GetBatch) {
        let now_ms = self.clock.now_ms();
        self.hibernation.touch();
        let Some(found) = self.machine.get_from_memory(&batch.rows, now_ms) else {
            return self.read_one_by_one(&batch, |_| true).await;
        };
        if self.tuning.quotas.of(batch.rows.namespace()).is_some() {
            (0..batch.rows.count()).for_each(|at| {
                self.tuning.quotas.note_use(batch.rows.namespace(), batch.rows.key(at), now_ms)
            });
        }
        let is_found = |frame: &GetFrame| found.of_keys(&frame.keys).is_some();
        let hits = async {
            if batch.frames.iter().any(is_found) && !self.send_if_leader(&batch, &found).await {
                self.read_one_by_one(&batch, is_found).await;
            }
        };
        futures::future::join(hits, self.read_one_by_one(&batch, |frame| !is_found(frame))).await;
    }

    /// Sends the complete frames of `found`, or returns false if they may be stale.
    async fn send_if_leader(&self, batch: &GetBatch, found: &EncodedAnswers) -> bool {
        let term = self.leading_term(Some(found.applied), batch.witnessed_term).await;
        if term.ok() != Some(found.applied.leader_id.term)
            || self.awaits_split(found.last_slot)
            || !batch.sender.has_room_for_large()
        {
            return false;
        }
        for frame in &batch.frames {
            let Some(answers) = found.of_keys(&frame.keys) else { continue };
            let body = if frame.kind == Kind::Request { &answers[ANSWER_PREFIX_BYTES..] } else { answers };
            log_send_error(batch.sender.send(Kind::Answer, frame.id, self.id, body));
        }
        true
    }

    /// Passes the selected frames to [`Group::read`].
    async fn read_one_by_one(&self, batch: &GetBatch, is_selected: impl Fn(&GetFrame) -> bool) {
        let mut reads = Vec::new();
        for frame in batch.frames.iter().filter(|frame| is_selected(frame)) {
            let queued = |(at, respond)| {
                let key = Key {
                    namespace: batch.rows.namespace().clone(),
                    bytes: Bytes::copy_from_slice(batch.rows.key(at)),
                };
                QueuedRead {
                    read: Read::Get { key },
                    epoch: batch.epoch,
                    reply_is_bounded: true,
                    witnessed_term: batch.witnessed_term,
                    until: frame.until,
                    respond,
                }
            };
            let (sender, keys) = (batch.sender.clone(), frame.keys.clone());
            if frame.kind == Kind::Request {
                reads.push(queued((keys.start, ReplySender::connection(sender, frame.id, self.id))));
            } else {
                reads.extend(
                    keys.zip(ReplySender::together(sender, frame.id, self.id, frame.keys.len())).map(queued),
                );
            }
        }
        if !reads.is_empty() {
            Box::pin(self.read(reads)).await;
        }
    }
}
