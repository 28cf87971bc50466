//! Lets the leader apply an evaluated batch without running its writes a second time. The evaluation leaves
//! its changed rows with the tablet, and the next [`Tablet::apply`] takes them if it gets the same batch.
//!
//! *Invariant (R1):* the leader gets the same rows and outcomes as the followers. An evaluation
//! is therefore discarded if it has made a change that the log entry does not record. Builds with debug
//! assertions also run the writes, and compare the results.

use std::sync::Arc;

use dkc_base::mutant::Mutant;
use parking_lot::Mutex;

use crate::apply::ApplyContext;
use crate::erased_rows::{AnyRows, RowError};
use crate::sessions::{Verdict, is_row_of_session};
use crate::{Batch, Changes, Outcome, Tablet};

/// Larger changes are not kept, because they stay in memory while the entry is replicated.
pub(super) const CHANGES_MAX_BYTES: usize = 1024 * 1024;

/// The state after an evaluation.
#[derive(Debug)]
pub(crate) struct EvaluatedState {
    pub(super) batch: Batch,
    /// The copy on which the batch ran. Its sessions are incomplete.
    pub(super) tablet: Tablet,
    pub(super) changes: Arc<Changes>,
    /// The outcome of each item. For a retried or refused item, `apply` replaces it.
    pub(super) outcomes: Vec<Outcome>,
    /// The slot that the tablet gets together with this state (see `ahead.rs`).
    pub(super) next: EvaluationSlot,
}

/// The place where an evaluation leaves its state. A tablet abandons the place whenever it changes, so it
/// never finds an evaluation of an earlier state.
pub(crate) type EvaluationSlot = Arc<Mutex<Option<Box<EvaluatedState>>>>;

impl Tablet {
    /// Discards all evaluations, even running ones, and returns the finished one. Call it before any change.
    pub(crate) fn take_evaluation(&mut self) -> Option<Box<EvaluatedState>> {
        match Arc::get_mut(&mut self.evaluated) {
            Some(slot) => slot.get_mut().take(),
            None => std::mem::take(&mut self.evaluated).lock().take(),
        }
    }
}

impl EvaluatedState {
    /// Returns whether this is the result of `batch` under the terms of its log entry.
    pub(crate) fn is_result_of(&self, tablet: &Tablet, batch: &Batch) -> bool {
        let copy = &self.tablet;
        tablet.starts.is_none()
            && tablet.starts_capability.is_none()
            && tablet.has_budget()
            && copy.has_budget()
            && tablet.value_max_bytes == copy.value_max_bytes
            && tablet.capability == copy.capability
            && batch.items.iter().all(|item| item.write.capability() <= tablet.capability)
            && tablet.census.has_counted_as_far_as(&copy.census)
            && self.batch == *batch
    }

    pub(crate) fn apply(
        self,
        tablet: &mut Tablet,
        rows: &AnyRows<'_>,
    ) -> Result<(Vec<Outcome>, Changes), RowError> {
        let EvaluatedState { batch, tablet: copy, changes, mut outcomes, next } = self;
        let mut follower = cfg!(debug_assertions).then(|| tablet.copy_for(&batch));
        let expected = follower.as_mut().map(|follower| follower.carry_out(rows, &batch)).transpose()?;
        let own = tablet.own(rows);
        let mut context = ApplyContext::new(tablet, &own);
        context.move_clock(batch.now_ms);
        context.is_of_this_epoch(batch.epoch);
        for (item, outcome) in batch.items.iter().zip(&mut outcomes) {
            match context.admit(item)? {
                Verdict::Apply if Mutant::ReusedEvaluationForgetsReplies.is_active() => {}
                Verdict::Apply => context.keep_outcome(item, outcome),
                Verdict::Answer(answer) => *outcome = answer,
            }
        }
        move_state_from_copy(tablet, copy);
        tablet.evaluated = next;
        let changes = tablet.with_own_rows(Arc::unwrap_or_clone(changes));
        if let Some((follower, (their_outcomes, their_changes))) = follower.zip(expected) {
            let [ours, theirs] =
                [&changes, &their_changes].map(|all| all.iter().filter(|(row, _)| !is_row_of_session(row)));
            let is_same =
                ours.eq(theirs) && outcomes == their_outcomes && tablet.published == follower.published;
            assert!(is_same, "R1: the evaluation differs from its log entry {batch:?}");
        }
        Ok((outcomes, changes))
    }
}

/// Moves the state that writes change from the copy into the tablet. The pattern names every field, so that a
/// new one needs a decision here.
fn move_state_from_copy(tablet: &mut Tablet, copy: Tablet) {
    let (sweep_from, absent_watches);
    Tablet {
        state: tablet.state,
        namespaces: tablet.namespaces,
        convert_from: tablet.convert_from,
        recount: tablet.recount,
        census: tablet.census,
        expiry_not_before_ms: tablet.expiry_not_before_ms,
        has_garbage: tablet.has_garbage,
        published: tablet.published,
        removed_version: tablet.removed_version,
        sweep_from,
        absent_watches,
        value_max_bytes: _,
        has_budget: _,
        starts: _,
        starts_capability: _,
        slots: _,
        since_epoch: _,
        is_split: _,
        sessions: _,
        removal: _,
        capability: _,
        cursors: _,
        drafts: _,
        oversized_calls: _,
        standby: _,
        links: _,
        transactions: _,
        read_snapshot: _,
        evaluated: _,
    } = copy;
    tablet.sweep_from = sweep_from.or(tablet.sweep_from.take());
    tablet.absent_watches.note_writes_of(absent_watches);
}
