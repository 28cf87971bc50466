//! Runs the calls of an evaluation across slots in a *draft*, which is an overlay on the tablet's current
//! rows. A call is a read for the rest of the server, and may be repeated like one.
//!
//! The tablet changes between two calls. The draft is therefore dropped as soon as a call uses a key whose
//! row has changed in the tablet. Safety does not depend on that, because the commit compares all answers.

use std::mem::take;

use dkc_kv::codec::pack;
use dkc_kv::operation::evaluated::{DraftCall, DraftReport};
use dkc_kv::operation::transaction::RESTART;
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Capability, Fault, Operations, Reply, Value};

use super::key_of;
use super::transaction::Step;
use crate::apply::ApplyContext;
use crate::budget::{Meter, WORK_MAX_BYTES, work_limit_error};
use crate::head::{Head, slot_of_row};
use crate::open_drafts::Draft;
use crate::rows::data_row;
use crate::view::View;
use crate::{Batch, Rows, Tablet};

/// The first version of a draft. No tablet reaches this version, so a new collection in a draft never shares
/// pages with a collection in the tablet.
const FIRST_VERSION: u64 = 1 << 56;

impl<R: Rows> View<'_, R> {
    /// Answers a call. With `is_limited`, the reply is [`Reply::TooLarge`] if it exceeds this view's meter.
    pub(super) fn call_draft(
        &self,
        part: &Operations,
        call: DraftCall,
        is_limited: bool,
    ) -> Result<Reply, R::Error> {
        let stamp = self.stamp_of(&part.key.namespace, part.named_keys())?;
        let Some(mut draft) = self.tablet.drafts.take(call.id, call.number) else { return Ok(RESTART) };
        let mut report = DraftReport { stamp, writes: 0, growth_bytes: 0, abort: None };
        let reply = match self.has_same_bases(part, &mut draft) {
            Ok(false) => return Ok(RESTART),
            Ok(true) => self.run_in_draft(part, call, is_limited, &mut draft, &mut report),
            Err(error) => Err(error),
        };
        // The draft survives a failure of the store too, because a slow read is repeated on another thread.
        if call.number > 0 || report.writes > 0 {
            draft.used_ms = self.tablet.clock_ms().max(call.now_ms);
            draft.until_ms = draft.used_ms.saturating_add(call.keep_ms);
            self.tablet.drafts.keep(call.id, draft);
        }
        reply
    }

    /// Returns whether the tablet's rows of the call's keys are as the draft first found them.
    fn has_same_bases(&self, part: &Operations, draft: &mut Draft) -> Result<bool, R::Error> {
        for key in part.named_keys().chain(&draft.renamed) {
            let digest = self.base_digest(&part.key.namespace, key)?;
            if let Some((_, base)) = draft.bases.get(key) {
                if *base != digest {
                    return Ok(false);
                }
                continue;
            }
            // Another client may have renamed a collection whose pages the draft has already changed.
            let row = data_row(&key_of(&part.key.namespace, key));
            if let Some(head) = self.row(&row)?.as_ref().map(Head::of_row).transpose()?.flatten()
                && draft.owners.entry((slot_of_row(&row), head.id)).or_insert_with(|| key.clone()) != key
            {
                return Ok(false);
            }
            draft.bases.insert(key.clone(), (draft.number, digest));
        }
        for command in part.commands() {
            if matches!(command.act, Act::Key(KeyAct::Rename { .. })) && !draft.renamed.contains(&command.key)
            {
                draft.renamed.push(command.key.clone());
            }
        }
        Ok(true)
    }

    fn run_in_draft(
        &self,
        part: &Operations,
        call: DraftCall,
        is_limited: bool,
        draft: &mut Draft,
        report: &mut DraftReport,
    ) -> Result<Reply, R::Error> {
        let mut copy = self.tablet.copy_for(&Batch::default());
        // The commit will start this capability if the tablet lacks it.
        copy.capability = copy.capability.max(Capability::LargeElements);
        copy.state.version = draft.version.max(FIRST_VERSION);
        copy.namespaces.entry(part.key.namespace.clone()).or_default();
        let changes = take(&mut draft.changes);
        let mut context = ApplyContext { changes, ..ApplyContext::new(&mut copy, self.rows) };
        context.begin_command();
        if is_limited {
            context.meter = Meter::limited_to(self.meter.answer_max_bytes);
        }
        let answers = context.run_draft_commands(part, call, draft, report);
        let is_exceeded =
            context.meter.is_exceeded() || context.answer_bytes > context.meter.answer_max_bytes;
        draft.changes = context.changes;
        draft.version = copy.position();
        let mut answers = answers?;
        if is_limited && (is_exceeded || report.abort == Some(Fault::AnswerTooLarge.to_string())) {
            return Ok(Reply::TooLarge);
        }
        if draft.bytes() > WORK_MAX_BYTES {
            report.abort = Some(work_limit_error());
        }
        answers.push(Value::Text(pack(&*report)));
        Ok(Reply::Value(Value::Array(answers)))
    }
}

impl Tablet {
    fn time_of_draft(&self, call: DraftCall) -> u64 {
        match self.transactions.part(call.id) {
            Some(lock) => lock.time_of_evaluation(call.now_ms, call.tolerance_ms),
            None => call.now_ms,
        }
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    fn run_draft_commands(
        &mut self,
        part: &Operations,
        call: DraftCall,
        draft: &Draft,
        report: &mut DraftReport,
    ) -> Result<Vec<Value>, R::Error> {
        let namespace = &part.key.namespace;
        // As at the commit, the attempt's earlier time must bring no key back (T1).
        for key in part.named_keys().filter(|key| draft.bases[*key].0 == call.number) {
            if !self.tablet.transactions.is_locked_by(call.id, namespace, key) {
                self.settle(namespace, key)?;
            }
        }
        self.tablet.state.clock_ms = self.tablet.time_of_draft(call);
        let (mut answers, size_before) = (Vec::new(), self.tablet.size_bytes());
        for command in part.commands() {
            let before = self.change_count();
            let answer = match self.command(namespace, command)? {
                Step::Answer(answer) if !self.is_over_limit(&answer) => answer,
                Step::Answer(error) | Step::Abort(error) => {
                    report.abort = error.error_text().or_else(|| Some(work_limit_error()));
                    return Ok(Vec::new());
                }
            };
            report.writes += u64::from(self.change_count() > before);
            self.answer_bytes += answer.size_bytes();
            if self.answer_bytes > self.meter.answer_max_bytes {
                report.abort = Some(Fault::AnswerTooLarge.to_string());
                return Ok(Vec::new());
            }
            answers.push(answer);
        }
        report.growth_bytes = self.tablet.size_bytes() as i64 - size_before as i64;
        Ok(answers)
    }
}
