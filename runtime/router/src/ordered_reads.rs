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

use bytes::Bytes;
use dkc_cluster::wire::{Answer, READS_MAX, decode_answers};
use dkc_kv::Key;
use dkc_tablet::transactions::spans_slots;
use tokio::time::Instant;

use crate::batch::{ReplyBatch, all_done};
use crate::in_flight::{FollowingReads, InFlightCommand, OrderedReads};
use crate::leader_read::leader_of;
use crate::read_batch::may_batch;
use crate::routes::View;
use crate::{AdmitValue, Call, Outcome, RouteError, Router, Shared};

impl Router {
    /// Sends bounded reads. Returns `None`, and sends nothing, if they cannot share a frame or their leader
    /// is not ready.
    pub fn try_reads_in_order<'c, I: ExactSizeIterator<Item = &'c Call> + Clone>(
        &self,
        reads: I,
        admit: Arc<dyn AdmitValue>,
    ) -> Option<impl Future<Output = Vec<Outcome>> + use<I>> {
        let (shared, count) = (self.current(), reads.len());
        let keeps_texts = reads.clone().all(|call| call.keeps_texts);
        let (view, first) = (shared.view()?, reads.clone().next()?.command.key()?);
        let route = view.of_key(first);
        let (node, client) = leader_of(&view, &route)?;
        let (unsent, answers) =
            may_share_frame(&view, first, reads.clone()).then(|| OrderedReads::new(reads, admit))?;
        unsent.submit(&shared, &view, &route, (node, &client.lane_at(Instant::now())), None);
        let shared = self.shared.clone();
        Some(async move { outcomes_of(&shared, answers.await.ok(), count, keeps_texts) })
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
        let keeps_texts = reads.clone().all(|call| call.keeps_texts);
        let key = write.command.key().filter(|_| count > 0 && !spans_slots(&write.command));
        if !key
            .is_some_and(|key| shared.view().is_some_and(|view| may_share_frame(&view, key, reads.clone())))
        {
            return (self.execute_admitted(vec![write], Some(admit)).await.remove(0), Vec::new());
        }
        let (unsent, answers) = OrderedReads::new(reads, admit.clone());
        self.count_commands(std::iter::once(&write.command));
        let (batch, is_write_repeated) = (ReplyBatch::new(1, Some(admit)), Arc::<AtomicBool>::default());
        let following = FollowingReads::new(unsent, is_write_repeated.clone());
        InFlightCommand::begin_before(&shared, write, batch.clone(), following);
        let outcome = all_done(batch).await.remove(0);
        if outcome.is_err() || is_write_repeated.load(Ordering::Relaxed) {
            return (outcome, Vec::new());
        }
        (outcome, outcomes_of(&self.shared, answers.await.ok(), count, keeps_texts))
    }
}

/// Returns the outcomes of the first reads, up to one that needs a retry, and counts them as operations.
fn outcomes_of(shared: &Shared, body: Option<Bytes>, count: usize, keeps_texts: bool) -> Vec<Outcome> {
    // A single answer for several reads is a redirect or a refusal.
    let answers =
        body.and_then(|body| decode_answers(body, keeps_texts).ok()).filter(|all| all.len() == count);
    let outcomes = Vec::from_iter(answers.unwrap_or_default().into_iter().map_while(|answer| match answer {
        Answer::Reply(reply) => Some(Ok(reply)),
        Answer::TooLarge { bytes } => Some(Err(RouteError::NoRoom { bytes })),
        _ => None,
    }));
    shared.operations.fetch_add(outcomes.len() as u64, Ordering::Relaxed);
    outcomes
}

/// Returns whether the reads can share a frame to the tablet of `key`.
fn may_share_frame<'c>(view: &View, key: &Key, mut reads: impl ExactSizeIterator<Item = &'c Call>) -> bool {
    let place = view.place_of_key(key);
    let is_here = |other: &Key| {
        other.namespace == key.namespace
            && (key.namespace.tag_hash().is_some() || view.place_of_key(other) == place)
    };
    reads.len() <= READS_MAX && reads.all(|call| may_batch(call) && call.command.key().is_some_and(is_here))
}
