//! Evaluates a batch *ahead*, which means on the result of the evaluation before it, while that one's entry
//! is still being replicated.
//!
//! *Invariant (S1):* such an evaluation is proposed only after [`Tablet::adopt`] has accepted it. The tablet
//! then has exactly the state that the evaluation assumed, because it has taken that state from the earlier
//! evaluation (`reuse.rs`) and has not changed since.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::mutant::Mutant;

use super::reuse::EvaluationSlot;
use super::{EvaluatedBatch, Evaluation};
use crate::erased_rows::{AnyRows, RowError};
use crate::{Batch, Changes, Origin, Rows, Tablet};

/// The state that an evaluation ahead assumes.
#[derive(Debug, Clone)]
pub struct Premise {
    /// The slot that the tablet has while it is in that state.
    pub(super) reached: EvaluationSlot,
    /// The rows that the earlier batch changes.
    pub(super) changes: Arc<Changes>,
    /// Where the evaluation leaves its own state.
    pub(super) result: EvaluationSlot,
    pub(super) index: u64,
}

impl Premise {
    /// Returns whether the tablet is in that state. `next_index` is the next entry that it will apply.
    pub fn holds(&self, tablet: &Tablet, next_index: u64) -> bool {
        next_index == self.index && Arc::ptr_eq(&tablet.evaluated, &self.reached)
    }
}

impl Evaluation {
    /// Like [`Evaluation::new`], for the entry after the one at `index`. Returns `None` if the tablet has no
    /// evaluation of that entry, or if the batch depends on the sessions or watches that the entry leaves.
    pub fn ahead(tablet: &Tablet, batch: &Batch, index: u64) -> Option<Evaluation> {
        let has_absent_watch = batch.items.iter().any(|item| item.absent_watches().next().is_some());
        if has_absent_watch || !tablet.sessions.admit_all(&batch.items, tablet.state.session_clock_ms) {
            return None;
        }
        let slot = tablet.evaluated.lock();
        let earlier = slot.as_ref()?;
        let mut copy = earlier.tablet.copy_for(&Batch::default());
        copy.sessions = tablet.sessions.copy_for(&batch.items);
        // The earlier entry writes these rows.
        copy.namespaces.values_mut().for_each(|state| state.is_changed = false);
        copy.recount.iter_mut().for_each(|recount| recount.is_changed = false);
        let (index, result) = (index + 1, EvaluationSlot::default());
        let changes = if Mutant::EvaluationAheadMissesRows.is_active() {
            Arc::default()
        } else {
            earlier.changes.clone()
        };
        let premise = Premise { reached: earlier.next.clone(), changes, result: result.clone(), index };
        Some(Evaluation { tablet: copy, index, slot: result, premise: Some(premise) })
    }

    /// Returns the assumed state, if this is an evaluation ahead.
    pub fn premise(&self) -> Option<&Premise> {
        self.premise.as_ref()
    }
}

impl Tablet {
    /// Returns whether an evaluation ahead may now be proposed. If so, its state is kept for `apply`.
    pub fn adopt(&self, evaluated: &mut EvaluatedBatch, next_index: u64) -> bool {
        let Some(premise) = evaluated.premise.take() else { return true };
        let is_valid = premise.holds(self, next_index)
            && self.sessions.admit_all(&evaluated.batch.items, self.state.session_clock_ms);
        if is_valid {
            *self.evaluated.lock() = premise.result.lock().take();
        }
        is_valid
    }
}

/// The rows after the earlier batch, whether or not the store has its changes yet.
pub(super) struct RowsAhead<'r> {
    pub stored: &'r AnyRows<'r>,
    pub changes: &'r Changes,
}

impl Rows for RowsAhead<'_> {
    type Error = RowError;

    fn note_progress(&self) {
        self.stored.note_progress();
    }

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, RowError> {
        Ok(self.get_with_origin(row)?.map(|(value, _)| value))
    }

    fn get_with_origin(&self, row: &[u8]) -> Result<Option<(Bytes, Origin)>, RowError> {
        match self.changes.get(row) {
            Some(value) => Ok(value.clone().map(|value| (value, Origin::ThisProcess))),
            None => self.stored.get_with_origin(row),
        }
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), RowError> {
        self.scan_range(from, &[u8::MAX], visit)
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowError> {
        let changes = self.changes.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let changes =
            changes.map(|(row, value)| (&row[..], value.as_deref())).take_while(|(row, _)| *row < to);
        crate::rows::scan_merged(changes, |stored| self.stored.scan_range(from, to, stored), visit)
    }
}
