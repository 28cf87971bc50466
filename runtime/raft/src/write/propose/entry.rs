//! Takes one batch of writes through its evaluation and its log entry, and answers the writes.
//!
//! *Invariant (O1):* a batch that was evaluated ahead is proposed only if every frame that its frames follow
//! has succeeded.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::{Operations, Reply, Value, WATCH_LOST};
use dkc_platform::blocking::run_off_runtime_if_large;
use dkc_tablet::evaluation::EvaluatedBatch;
use dkc_tablet::{Batch, EntryTerms, Item, Outcome};
use tokio::time::Instant;

use super::packing::PendingReplies;
use super::submit::{ProposeError, propose_after};
use super::{Proposer, Start};
use crate::chain::Stage;
use crate::respond::{ReplySender, answer_with, limit_answer_size, write_refusal};
use crate::types::{ApplyOutcome, LogId, Proposal};
use crate::write::lock_queue::leaves_transaction_record;
use crate::write::split_fence::Permit;
use crate::write::{clock_lead, memcached_limit};

/// A larger write is not tried before its entry, because a trial with an effect would copy its value.
const TRIED_WRITE_MAX_BYTES: usize = 64 * 1024;
/// How long the proposal of an entry without writes is retried while the leader has no lease. Other entries
/// use the deadlines of their writes.
const TICK_TIMEOUT: Duration = Duration::from_secs(1);

impl Proposer {
    /// Proposes one entry and answers every write in it. Returns their number for the pacer.
    ///
    /// If the batch has a script or another write that needs evaluation, the leader evaluates it first.
    /// Writes that the evaluation leaves out are answered with `Busy`, and a batch that changes nothing may
    /// be answered without an entry.
    ///
    /// `base` is an entry that was applied before the batch was planned. Only its leader may append the
    /// batch.
    pub(super) async fn propose(
        &self,
        mut batch: Batch,
        taken: PendingReplies,
        base: Option<LogId>,
        _permit: Option<Permit<'_>>,
        start: Start,
    ) -> usize {
        let largest_bytes = taken.iter().map(|write| write.reservation.bytes).max().unwrap_or(0);
        if largest_bytes <= TRIED_WRITE_MAX_BYTES
            && taken.iter().all(|write| write.respond.accepts_no_entry())
            && have_predecessors_succeeded(&taken)
            && let Some(outcomes) = self.outcomes_without_entry(&mut batch).await
        {
            return answer_all(taken, outcomes.into_iter().map(|outcome| self.answer(outcome, None)));
        }
        run_off_runtime_if_large(largest_bytes, || self.propose_and_answer(batch, taken, base, start)).await
    }

    /// Returns the outcomes of a batch of plain writes that change nothing, if they are valid as a read.
    async fn outcomes_without_entry(&self, batch: &mut Batch) -> Option<Vec<Outcome>> {
        // A clock that is ahead needs an entry that sets it back.
        if !batch.items.first()?.write.may_lack_effect()
            || !self.clock.is_known()
            || clock_lead::clock_ahead_ms(&self.machine, self.clock.agreed()).is_some()
            || !self.machine.is_at_baseline()
        {
            return None;
        }
        batch.now_ms = self.clock.now_ms();
        let result = self.machine.result_without_effect(batch)?;
        self.hibernation.touch();
        if Mutant::NoEffectWithoutLease.is_active() {
            return Some(result.outcomes);
        }
        self.read_check.confirm(Some(result)).await
    }

    async fn propose_and_answer(
        &self,
        mut batch: Batch,
        mut taken: PendingReplies,
        base: Option<LogId>,
        start: Start,
    ) -> usize {
        self.hibernation.touch();
        let after = base.filter(|_| !Mutant::WatchResolvedTooEarly.is_active());
        if base.is_none()
            || !self.clock.is_known()
            || self.set_clock_back(&batch, after).await.is_err()
            || self.start_baseline(after).await.is_err()
        {
            let (count, ring_version) = (taken.len(), self.ring_version.get());
            taken
                .into_iter()
                .for_each(|entry| entry.respond.send(Answer::NotLeader { leader: None, ring_version }));
            return count;
        }
        batch.now_ms = self.clock.now_ms();
        let started = Instant::now();
        let mut terms =
            EntryTerms { value_max_bytes: self.machine.value_max_bytes(), has_budget: true, starts: None };
        let memcached_max_bytes = self.tuning.memcached_value_max_bytes();
        if memcached_limit::applies_to(batch.items.iter().map(|item| &item.write), memcached_max_bytes) {
            terms.value_max_bytes = terms.value_max_bytes.min(memcached_max_bytes);
        }
        let (mut large_answers, mut unlogged, mut doubts) = (Vec::new(), None, Vec::new());
        let (mut has_fence, mut may_overlap) = (false, false);
        if start == Start::Ahead || batch.items.iter().any(|item| item.needs_evaluation()) {
            self.machine.prefetch_batch(&batch).await;
            doubts.extend(batch.items.iter().map(Item::watches_in_doubt));
            let (first, is_kept);
            let has_script = batch.items.iter().any(|item| item.write.has_script());
            EvaluatedBatch { first, batch, large_answers, unlogged, has_fence, is_kept, premise: _ } =
                self.evaluate(batch, &taken, start).await;
            may_overlap = is_kept && has_script && batch.items.iter().all(|item| item.write.step().is_none());
            doubts.drain(..first);
            let rest = taken.split_off(first + batch.items.len() - usize::from(has_fence));
            taken.drain(..first).chain(rest).for_each(|left_out| left_out.respond.send(Answer::Busy));
            if taken.is_empty() {
                return 0;
            }
            // The evaluation has replaced some of the writes.
            taken.iter_mut().for_each(|write| write.encoded = None);
            self.hibernation.touch();
            if Mutant::ScriptAnsweredBeforeCommit.is_active() {
                answer_from_effects(&mut taken, &batch);
            }
        }
        let (count, mut large_answers) = (taken.len(), large_answers.into_iter());
        let deadline =
            taken.iter().map(|waiting| waiting.until).max().unwrap_or_else(|| Instant::now() + TICK_TIMEOUT);
        let commands: usize = batch.items.iter().map(|item| item.write.command_count()).sum();
        let records = usize::from(batch.items.iter().any(|item| leaves_transaction_record(&item.write)));
        self.lock_signals.entries.fetch_add(records, Ordering::SeqCst);
        let confirmed = self.read_check.confirm(unlogged).await;
        let is_logged = confirmed.is_none();
        let applied = match confirmed {
            Some(outcomes) => Ok(ApplyOutcome::Batch(outcomes)),
            None => {
                let encoded = Vec::from_iter(taken.iter_mut().map(|write| write.encoded.take()));
                let entry = self.machine.proposed.encode(batch, terms, encoded);
                let _replication = may_overlap.then(|| self.overlap.begin_replication());
                propose_after(&self.raft, Proposal(entry.bytes.clone()), deadline, after).await
            }
        };
        self.lock_signals.entries.fetch_sub(records, Ordering::SeqCst);
        let answers: Vec<Answer> = match applied {
            Ok(ApplyOutcome::Batch(mut outcomes)) if outcomes.len() == count + usize::from(has_fence) => {
                outcomes.truncate(count);
                self.latency.record(started.elapsed(), commands as u64);
                // The tablet reports `NotHere` for the writes at the end that exceeded the entry's memory
                // budget. If it took any earlier write, all trailing `NotHere` outcomes become `Busy`, so
                // that their senders retry.
                let last = outcomes.iter().rposition(|outcome| *outcome != Outcome::NotHere);
                let mut doubts = doubts.into_iter();
                outcomes
                    .into_iter()
                    .take(last.map_or(count, |last| last + 1))
                    .map(|outcome| self.without_unproven_conflict(outcome, doubts.next().flatten()))
                    .map(|outcome| self.answer(outcome, large_answers.next().flatten()))
                    .chain(std::iter::repeat(Answer::Busy))
                    .take(count)
                    .collect()
            }
            Ok(other) => panic!("unexpected outcome of a batch of {count} writes: {other:?}"),
            Err(ProposeError::Unknown) => vec![Answer::Unknown; count],
            Err(ProposeError::NotLeader(leader)) => {
                vec![Answer::NotLeader { leader, ring_version: self.ring_version.get() }; count]
            }
        };
        // The entry for a stuck script leaves out the earlier writes of the script's run.
        let has_whole_runs = taken.first().is_some_and(|write| write.begins_request);
        for (write, answer) in taken.iter().zip(&answers).filter(|_| is_logged && has_whole_runs) {
            write.respond.frame_end().into_iter().for_each(|end| end.note_answer(answer));
        }
        answer_all(taken, answers.into_iter())
    }

    /// Evaluates a batch for the next free place in the log. An evaluation ahead is repeated unless the entry
    /// before it has left the state that it assumed, so a deposed leader drops it.
    async fn evaluate(&self, batch: Batch, taken: &PendingReplies, start: Start) -> EvaluatedBatch {
        let batch = Arc::new(batch);
        let timed = async |is_ahead| {
            let started = Instant::now();
            let evaluated = self.evaluator.evaluate(batch.clone(), is_ahead).await;
            let scripts = batch.items.iter().take(evaluated.batch.items.len());
            let scripts = scripts.filter(|item| item.write.has_script()).count();
            self.overlap.note_evaluation(scripts, started.elapsed(), evaluated.is_kept);
            evaluated
        };
        if start == Start::Ahead {
            let mut ahead = timed(true).await;
            self.overlap.until_replicated().await;
            if !have_predecessors_succeeded(taken) {
                return EvaluatedBatch::default();
            }
            if !ahead.batch.items.is_empty() && self.machine.adopt(&mut ahead) {
                return ahead;
            }
            if taken.iter().any(|write| write.until <= Instant::now()) {
                return EvaluatedBatch::default();
            }
        }
        timed(false).await
    }

    /// Sets the tablet's clock back before a client's write, if the clock is ahead of the agreed time.
    async fn set_clock_back(&self, batch: &Batch, after: Option<LogId>) -> Result<(), ProposeError> {
        let clock = self.clock.agreed();
        if clock_lead::clock_ahead_ms(&self.machine, clock).is_some()
            && batch.items.iter().any(|item| !item.write.is_from_driver())
            && self.clock.has_majority_reported()
            && clock_lead::may_set_clock_back(clock)
        {
            let entry = Proposal(Batch::encode_setting_clock_back(clock.now_ms()));
            Box::pin(propose_after(&self.raft, entry, Instant::now() + TICK_TIMEOUT, after)).await?;
        }
        Ok(())
    }

    /// Starts the current state format with an entry of its own, unless the tablet has it.
    async fn start_baseline(&self, after: Option<LogId>) -> Result<(), ProposeError> {
        if !self.machine.is_at_baseline() {
            let entry = Proposal(Batch::encode_start(self.clock.now_ms()));
            Box::pin(propose_after(&self.raft, entry, Instant::now() + TICK_TIMEOUT, after)).await?;
        }
        Ok(())
    }

    /// Replaces the nil of an aborted transaction with an error, unless a watched key is known to have
    /// changed. The log keeps the nil, on which all releases agree (R1).
    fn without_unproven_conflict(&self, outcome: Outcome, doubt: Option<Operations>) -> Outcome {
        match (&outcome, doubt) {
            (Outcome::Reply(Reply::Value(Value::NilArray)), Some(check))
                if !self.machine.proves_conflict(&check) =>
            {
                Outcome::Reply(Reply::Value(Value::error(WATCH_LOST)))
            }
            _ => outcome,
        }
    }

    fn answer(&self, outcome: Outcome, large: Option<Value>) -> Answer {
        match outcome {
            Outcome::Reply(reply) => answer_with(reply),
            Outcome::Unknown => large.map(Reply::Value).map_or(Answer::Unknown, Answer::Reply),
            Outcome::NoSession => Answer::NoSession,
            Outcome::NotPrimary(mode) => write_refusal(mode),
            Outcome::NotHere => Answer::NotHere { ring_version: self.ring_version.get() },
        }
    }
}

fn have_predecessors_succeeded(taken: &PendingReplies) -> bool {
    taken.iter().all(|write| write.respond.predecessor_stage() == Stage::Succeeded)
}

/// Sends each write its answer, and returns the number of requests.
fn answer_all(taken: PendingReplies, answers: impl Iterator<Item = Answer>) -> usize {
    let requests = taken.chunk_by(|_, next| !next.begins_request).count();
    for (waiting, answer) in taken.into_iter().zip(answers) {
        waiting.respond.send(limit_answer_size(answer, waiting.reply_is_bounded));
    }
    requests
}

/// The fault of [`Mutant::ScriptAnsweredBeforeCommit`].
fn answer_from_effects(taken: &mut PendingReplies, batch: &Batch) {
    for (write, item) in taken.iter_mut().zip(&batch.items) {
        if let dkc_kv::Write::Effects(effects) = &item.write
            && let Some(answer) = effects.answer.clone()
        {
            std::mem::replace(&mut write.respond, ReplySender::nobody())
                .send(answer_with(Reply::Value(answer)));
        }
    }
}
