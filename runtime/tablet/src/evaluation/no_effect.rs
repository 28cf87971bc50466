//! Finds out whether a batch of plain writes would change nothing, so that the leader can answer it without a
//! log entry. As with a script (`unlogged.rs`), a write still needs an entry if it is a retry, starts a
//! session, or meets an expired key.
//!
//! The trial runs on a copy of the tablet's state, and ends at the first change. It loads little data, so a
//! batch with an effect pays little for it.

use dkc_base::mutant::Mutant;
use dkc_kv::{Reply, Write};

use super::unlogged::{is_key_due, sees_expiry};
use crate::apply::ApplyContext;
use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::operations::{Step, join_answers};
use crate::sessions::{Verdict, is_large};
use crate::{Batch, Item, Outcome, Rows, Tablet};

impl Tablet {
    /// Returns the outcomes of a batch that changes nothing, or `None` if the batch needs a log entry. Like
    /// the reply to a read, the outcomes may be sent only after the leader has confirmed that it still leads.
    pub fn outcomes_without_effect<R: Rows>(
        &self,
        rows: &R,
        batch: &Batch,
    ) -> Result<Option<Vec<Outcome>>, R::Error> {
        let is_candidate = |item: &Item| {
            item.write.may_lack_effect()
                && (self.sessions.is_first_attempt(item) || Mutant::NoEffectIgnoresSession.is_active())
        };
        if batch.items.is_empty() || !batch.items.iter().all(is_candidate) {
            return Ok(None);
        }
        with_any_rows(rows, |rows| self.try_batch(rows, batch))
    }

    fn try_batch(&self, rows: &AnyRows<'_>, batch: &Batch) -> Result<Option<Vec<Outcome>>, RowError> {
        let (mut copy, own) = (self.copy_for(&Batch::default()), self.own(rows));
        let mut context = ApplyContext::new(&mut copy, &own);
        let changes_before = context.change_count();
        context.move_clock(batch.now_ms);
        context.begin_due_flushes();
        if !context.is_of_this_epoch(batch.epoch) {
            return Ok(None);
        }
        context.meter = Meter::for_trial();
        context.changes.begin();
        let mut outcomes = Vec::with_capacity(batch.items.len());
        for item in &batch.items {
            let is_admitted = (item.is_retry && Mutant::NoEffectIgnoresSession.is_active())
                || context.admit(item)? == Verdict::Apply;
            if !is_admitted || context.must_defer(item) {
                return Ok(None);
            }
            match try_write(&mut context, &item.write)?.map(Outcome::Reply) {
                Some(outcome) if context.change_count() == changes_before && !is_large(&outcome) => {
                    outcomes.push(outcome)
                }
                _ => return Ok(None),
            }
        }
        Ok(Some(outcomes))
    }
}

/// Runs a write and returns its reply. Returns `None` if the reply may depend on an expiry or on a limit.
fn try_write<R: Rows>(context: &mut ApplyContext<'_, R>, write: &Write) -> Result<Option<Reply>, R::Error> {
    let Write::Operations(operations) = write else {
        return match write.key() {
            Some(key) if key.check_limit().is_ok() && !is_key_due(context, key)? => {
                context.plain_write(write).map(Some)
            }
            _ => Ok(None),
        };
    };
    if context.refusal(operations)?.is_some() {
        return Ok(None);
    }
    let (namespace, mut answers) = (&operations.key.namespace, Vec::with_capacity(operations.all.len()));
    for operation in &operations.all {
        if sees_expiry(context, namespace, operation)? {
            return Ok(None);
        }
        match context.step(namespace, operation)? {
            Step::Answer(answer) if !context.is_over_limit(&answer) => answers.push(answer),
            _ => return Ok(None),
        }
    }
    Ok(Some(Reply::Value(join_answers(operations, answers))))
}
