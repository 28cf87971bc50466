//! Runs the proposer, the task that combines a tablet's queued writes into log entries and answers them.
//!
//! While one entry is being synced, the writes for the next entry accumulate. This batching provides the
//! throughput. [`super::batching`] decides when the next entry starts.
//!
//! *Invariant:* every queued write is answered exactly once. If its entry may have been appended but the
//! outcome is not known, the answer is `Unknown`.
//!
//! *Invariant (O1):* a run is never divided among entries. An entry applies a prefix of its items, so a write
//! of a run is never applied before its predecessor.
//!
//! *Invariant (W1):* an entry is planned and evaluated on a state that has all entries of earlier terms, and
//! is appended only in the term in which it was planned. A new leader's log may hold committed writes that it
//! has not applied yet, such as the write to a watched key.
//!
//! *Invariant:* nothing is evaluated or proposed before the entry that starts `Capability::BASELINE`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::{Operations, Reply, Value, WATCH_LOST};
use dkc_platform::blocking::run_off_runtime_if_large;
use dkc_platform::clock::grid;
use dkc_platform::histogram::Histogram;
use dkc_platform::retry::Retry;
use dkc_services::scripts::ScriptEvaluator;
use dkc_tablet::evaluation::EvaluatedBatch;
use dkc_tablet::{Batch, EntryTerms, Item, Outcome};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use openraft::impls::OneshotResponder;
use openraft::type_config::TypeConfigExt;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::batching::{self, BatchPacer};
use super::entry_clock::EntryClock;
use super::lock_queue::{LockQueue, LockSignals, changes_locks, leaves_transaction_record};
use super::overlap::Overlap;
use super::pause::WritePause;
use super::queued::{AdmittedWrite, QueuedWrite};
use super::split_fence::{Permit, SplitFence};
use super::unlogged::ReadCheck;
use super::{clock_lead, memcached_limit};
use crate::hibernate::Hibernation;
use crate::limits::BATCH_BYTES_MAX;
use crate::machine::{Machine, Raft};
use crate::replication::log_ends::LogEnds;
use crate::respond::{ReplySender, answer_with, limit_answer_size, write_refusal};
use crate::ring_version::RingVersionSource;
use crate::tuning::Tuning;
use crate::types::{ApplyOutcome, LogId, Proposal, Types, is_established};
use crate::write_budget::WriteReservation;

/// The most commands in one entry, unless one request has more. Readers wait while an entry is applied, so it
/// must stay small.
const BATCH_ITEMS_MAX: usize = 4096;
/// A larger write is not tried before its entry, because a trial with an effect would copy its value.
const TRIED_WRITE_MAX_BYTES: usize = 64 * 1024;
/// The pause before the proposer tries again while the leader has no lease, or still waits for the voters'
/// time of day.
const LEASE_PAUSE: Duration = Duration::from_millis(10);
/// Interval at which the leader checks for expired records.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// If an entry without writes left expired records behind, the next check for them comes after this pause
/// instead of `EXPIRY_POLL_INTERVAL`. Records must be removed faster than they fill the disk.
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);
/// How long the proposal of an entry without writes is retried while the leader has no lease. Other entries
/// use the deadlines of their writes.
const TICK_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a proposal returned no outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposeError {
    /// The entry was not appended because this node cannot act as leader. Holds the leader, if it is known.
    NotLeader(Option<NodeId>),
    /// The entry may have been applied, or may be applied later. Every meta command is safe to retry.
    Unknown,
}

fn count_for_pacing(waiting: &[AdmittedWrite]) -> usize {
    batching::count_requests(waiting.iter().map(AdmittedWrite::command_count))
}

fn count_scripts(request: &AdmittedWrite) -> usize {
    request.all().filter(|queued| queued.write.item.write.has_script()).count()
}

/// The state of a tablet's proposing task.
pub(crate) struct Proposer {
    pub raft: Raft,
    pub machine: Arc<Machine>,
    pub clock: EntryClock,
    pub ring_version: RingVersionSource,
    pub hibernation: Arc<Hibernation>,
    pub pause: Arc<WritePause>,
    /// Signals that a read has found expired data, so the proposer should not wait for its next expiry check.
    pub overdue: Arc<Notify>,
    pub latency: Arc<Histogram>,
    pub evaluator: ScriptEvaluator,
    pub splitting: Arc<SplitFence>,
    pub read_check: ReadCheck,
    pub lock_signals: Arc<LockSignals>,
    pub log_ends: Arc<LogEnds>,
    pub tuning: Arc<Tuning>,
    pub overlap: Overlap,
}

/// Tells how a new entry may start, which depends on the entries that are still in flight.
#[derive(Clone, Copy, PartialEq)]
enum Start {
    /// No entry is in flight.
    Idle,
    /// Another entry is in flight, so the new one must not need an evaluation.
    Beside,
    /// An entry with scripts is in flight. The new one is evaluated now, and proposed after it.
    Ahead,
}

type PendingReplies = Vec<PendingWriteReply>;

/// The caller that waits for one write of a proposed entry.
struct PendingWriteReply {
    respond: ReplySender,
    /// See [`QueuedWrite::encoded`].
    encoded: Option<Bytes>,
    until: Instant,
    reply_is_bounded: bool,
    /// False for the later writes of a run.
    begins_request: bool,
    /// Keeps the write's memory reserved until it is answered.
    reservation: WriteReservation,
}

impl Proposer {
    /// Runs until the queue's senders are dropped.
    pub(crate) async fn run(self, mut queue: mpsc::Receiver<AdmittedWrite>, mut locks: LockQueue) {
        let mut in_flight = FuturesUnordered::new();
        let mut poll_timer = grid::interval(EXPIRY_POLL_INTERVAL);
        let mut waiting: Vec<AdmittedWrite> = Vec::new();
        let mut pace = BatchPacer::new(Instant::now());
        let mut holds = self.pause.changes();
        // Set when an entry may contain a write that the leader evaluates, such as a script. No other entry
        // is proposed while it is in flight, because an entry applied before it would void its effects (S1).
        // An entry that changes locks is alone too, because the next one is planned from its result. The flag
        // stays set for one more pass of the loop after that entry has finished, for the check below.
        let mut is_alone = false;
        let mut is_removal_due = false;
        let (mut metrics, mut overlaps) = (self.raft.metrics(), self.overlap.subscribe());
        loop {
            overlaps.mark_unchanged();
            let held_until = self.pause.held_until();
            let (base, is_new_leader) = {
                let metrics = metrics.borrow_and_update();
                (metrics.last_applied, metrics.state == ServerState::Leader && !is_established(&metrics))
            };
            let awaits_term =
                is_new_leader && !waiting.is_empty() && !Mutant::WatchResolvedTooEarly.is_active();
            // Entries with evaluated writes can follow each other without a gap, and no other entry may start
            // beside them, so expired records would never be removed. The entry that removes them is
            // therefore proposed here, between two such entries.
            is_removal_due |= is_alone
                && !pace.is_removing()
                && poll_timer.tick().now_or_never().is_some()
                && self.is_something_expired();
            if is_removal_due && in_flight.is_empty() && held_until.is_none() {
                (is_removal_due, is_alone) = (false, true);
                pace.removal_started();
                in_flight.push(self.propose(Batch::default(), Vec::new(), base, None, Start::Idle));
            }
            if held_until.is_some() && in_flight.is_empty() {
                self.pause.say_drained();
            }
            if in_flight.is_empty() && locks.recheck_at().is_some_and(|at| at <= Instant::now()) {
                self.recheck_locks(&mut locks, &mut waiting);
            }
            let lingers_until = locks.lingers_until(&waiting);
            let awaits_time = !waiting.is_empty() && self.clock.is_awaited();
            let slowed_until = self.log_ends.growth.paused_until();
            while held_until.is_none()
                && slowed_until.is_none()
                && !awaits_time
                && !awaits_term
                && lingers_until.is_none()
                && let start = match in_flight.len() {
                    0 => Start::Idle,
                    1 if !is_removal_due && self.may_go_ahead(&waiting, &locks) => Start::Ahead,
                    _ => Start::Beside,
                }
                && let Some((batch, taken, permit)) =
                    self.next_entry(&mut waiting, &mut locks, &pace, start, &mut is_alone)
            {
                pace.entry_started();
                in_flight.push(self.propose(batch, taken, base, permit, start));
            }
            is_alone &= !in_flight.is_empty();
            let time_at = awaits_time.then(|| Instant::now() + LEASE_PAUSE);
            let next_check_at = held_until
                .or(slowed_until)
                .or(time_at)
                .or(lingers_until)
                .or_else(|| pace.next_check_at(waiting.len()))
                .or(locks.recheck_at().filter(|_| in_flight.is_empty()))
                .filter(|_| !awaits_term || held_until.is_some());
            tokio::select! {
                biased;
                Some(answered) = in_flight.next() => {
                    pace.entry_finished(answered, count_for_pacing(&waiting), Instant::now());
                    locks.recheck_after(Duration::ZERO);
                    if answered == 0 && self.has_more_to_remove() {
                        poll_timer.reset_after(REMOVAL_PAUSE);
                    }
                }
                count = queue.recv_many(&mut waiting, BATCH_ITEMS_MAX), if waiting.len() < BATCH_ITEMS_MAX => {
                    if count == 0 { break }
                }
                () = wait_until(next_check_at), if next_check_at.is_some() => {}
                () = self.lock_signals.has_reader.notified(), if lingers_until.is_some() => locks.stop_lingering(),
                Ok(()) = holds.changed() => {}
                Ok(()) = overlaps.changed(), if is_alone && !waiting.is_empty() => {}
                Ok(()) = metrics.changed(), if awaits_term => {}
                () = self.wait_for_expiry(&mut poll_timer), if held_until.is_none() && pace.may_begin_removal() && !is_alone => {
                    if self.is_something_expired() {
                        pace.removal_started();
                        let base = self.raft.metrics().borrow_watched().last_applied;
                        in_flight.push(self.propose(Batch::default(), Vec::new(), base, None, Start::Beside));
                    }
                }
            }
        }
        while in_flight.next().await.is_some() {}
    }

    /// An expired key that stays locked cannot be removed, so a stuck transaction slows the removal down.
    fn has_more_to_remove(&self) -> bool {
        self.machine.next_expiry_ms().is_some_and(|at| at <= self.machine.clock_ms())
            && !self.lock_signals.is_stuck.load(Ordering::Relaxed)
    }

    fn recheck_locks(&self, locks: &mut LockQueue, waiting: &mut Vec<AdmittedWrite>) {
        if self.raft.is_leader() {
            locks.move_ready_to_front(waiting, count_fitting, &self.machine, || self.clock.now_ms());
        } else {
            locks.answer_all(&Answer::NotLeader { leader: None, ring_version: self.ring_version.get() });
        }
    }

    /// Transactions across tablets are planned from the locks that the entry before has left.
    fn may_go_ahead(&self, waiting: &[AdmittedWrite], locks: &LockQueue) -> bool {
        self.overlap.may_go_ahead(waiting.iter().map(count_scripts))
            && locks.is_empty()
            && waiting.iter().all(|queued| queued.write.item.write.step().is_none())
    }

    /// Takes the writes for the next entry from `waiting`, or returns `None` if no entry may start now. Sets
    /// `is_alone` if no other entry may be proposed beside the new one.
    fn next_entry(
        &self,
        waiting: &mut Vec<AdmittedWrite>,
        locks: &mut LockQueue,
        pace: &BatchPacer,
        start: Start,
        is_alone: &mut bool,
    ) -> Option<(Batch, PendingReplies, Option<Permit<'_>>)> {
        while !waiting.is_empty()
            && (start == Start::Ahead || pace.may_begin(count_for_pacing(waiting), Instant::now()))
        {
            if start == Start::Beside && *is_alone {
                return None;
            }
            let mut ready =
                locks.move_ready_to_front(waiting, count_fitting, &self.machine, || self.clock.now_ms());
            if ready == 0 {
                continue;
            }
            let needs_evaluation = waiting
                .iter()
                .flat_map(AdmittedWrite::all)
                .any(|queued| queued.write.item.needs_evaluation());
            if start == Start::Beside && needs_evaluation {
                return None;
            }
            let (unfenced, permit) = (waiting.len(), self.split_permit_for_runs(waiting));
            if waiting.len() < unfenced {
                continue;
            }
            *is_alone = start == Start::Ahead
                || needs_evaluation
                || waiting.iter().any(|queued| changes_locks(&queued.write.item.write));
            if needs_evaluation {
                ready = separate_decisions(&mut waiting[..ready]);
            }
            if needs_evaluation && start == Start::Idle {
                ready = self.overlap.first_part(waiting[..ready].iter().map(count_scripts));
            }
            let ready = memcached_limit::separate(
                &mut waiting[..ready],
                |queued, test| queued.all().any(|one| test(&one.write.item.write)),
                self.tuning.memcached_value_max_bytes(),
            );
            let (batch, taken) = next_batch(waiting, ready);
            if !batch.items.is_empty() {
                return Some((batch, taken, permit));
            }
        }
        None
    }

    /// If a waiting run spans several slots, returns the split fence's permit for its entry. Answers `Busy`
    /// to such runs if a split is pending or the tablet no longer has all their slots.
    fn split_permit_for_runs(&self, waiting: &mut Vec<AdmittedWrite>) -> Option<Permit<'_>> {
        waiting.iter().find_map(AdmittedWrite::slot_range)?;
        let permit = self.splitting.permit(&self.machine);
        let is_covered = |slot| permit.as_ref().is_some_and(|permit| permit.slots.contains(&slot));
        let is_fenced = |queued: &mut AdmittedWrite| {
            queued.slot_range().is_some_and(|(lowest, highest)| !is_covered(lowest) || !is_covered(highest))
        };
        waiting.extract_if(.., is_fenced).for_each(|queued| queued.answer_all(&Answer::Busy));
        permit
    }

    async fn wait_for_expiry(&self, poll_timer: &mut tokio::time::Interval) {
        tokio::select! {
            _ = poll_timer.tick() => {}
            () = self.overdue.notified() => {}
        }
    }

    /// Returns whether this leader should propose an entry without writes, either to remove expired records
    /// or to start the current state format.
    fn is_something_expired(&self) -> bool {
        let is_due = |at: u64| at <= self.clock.now_ms().max(self.machine.published_clock_ms());
        let has_work = self.machine.next_expiry_ms().is_some_and(is_due) || !self.machine.is_at_baseline();
        has_work && self.raft.is_leader() && self.clock.is_known()
    }

    /// Proposes one entry and answers every write in it. Returns their number for the pacer.
    ///
    /// If the batch has a script or another write that needs evaluation, the leader evaluates it first.
    /// Writes that the evaluation leaves out are answered with `Busy`, and a batch that changes nothing may
    /// be answered without an entry.
    ///
    /// `base` is an entry that was applied before the batch was planned. Only its leader may append the
    /// batch.
    async fn propose(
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
        let applied = match self.read_check.confirm(unlogged).await {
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

/// Proposes an entry and waits until it is applied. While the leader has no lease, the proposal is retried
/// until `until`.
pub(crate) async fn propose(
    raft: &Raft,
    proposal: Proposal,
    until: Instant,
) -> Result<ApplyOutcome, ProposeError> {
    propose_after(raft, proposal, until, None).await
}

/// Like [`propose`]. If `after` is given, the entry is appended only if this node still leads in the term of
/// that log id. Otherwise the result is `NotLeader`.
async fn propose_after(
    raft: &Raft,
    proposal: Proposal,
    until: Instant,
    after: Option<LogId>,
) -> Result<ApplyOutcome, ProposeError> {
    let (mut retry, mut has_waited) = (Retry::before(until, LEASE_PAUSE), false);
    loop {
        let written = match after {
            None => raft.client_write(proposal.clone()).await,
            Some(after) => {
                let (sender, written) = Types::oneshot();
                let responder = OneshotResponder::new(sender);
                let request = raft.write(proposal.clone()).with_leader(after.leader_id).responder(responder);
                request.await.map_err(|_| ProposeError::Unknown)?;
                written.await.map_err(|_| ProposeError::Unknown)?.map_err(RaftError::APIError)
            }
        };
        match written {
            Ok(written) => return Ok(written.data),
            Err(error) => match rejection_reason(&error) {
                None => return Err(ProposeError::Unknown),
                Some(forward) if forward.reason == ForwardReason::LeaseExpired && !retry.is_late() => {
                    if std::mem::replace(&mut has_waited, true) {
                        retry.sleep().await
                    } else {
                        until_quorum_answers(raft).await
                    }
                }
                Some(forward) => return Err(ProposeError::NotLeader(forward.leader_id.map(NodeId))),
            },
        }
    }
}

/// Waits for at most `LEASE_PAUSE` until a quorum has answered a recent heartbeat. A group that wakes from
/// hibernation has its lease again after that one round trip.
async fn until_quorum_answers(raft: &Raft) {
    let (mut metrics, now) = (raft.metrics(), Types::now());
    let answered = async {
        while metrics.borrow_watched().last_quorum_acked.is_none_or(|at| *at + LEASE_PAUSE < now) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    // After a timeout, the caller finds out from its next attempt whether the lease is back.
    let _ = tokio::time::timeout(LEASE_PAUSE, answered).await;
}

/// Returns the reason if the entry was certainly not appended.
fn rejection_reason(error: &RaftError<Types, ClientWriteError<Types>>) -> Option<&ForwardToLeader<Types>> {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => Some(forward),
        _ => None,
    }
}

/// Keeps scripts and the decisions that hold locks in different entries, because a decision could not be
/// withdrawn while a script of its entry runs. The kind that comes second moves to the end, and so goes first
/// in the next entry. Returns the number of the other writes.
fn separate_decisions(ready: &mut [AdmittedWrite]) -> usize {
    let is_decision = |queued: &AdmittedWrite| queued.write.respond.is_withdrawable();
    let has_script = |queued: &AdmittedWrite| queued.all().any(|one| one.write.item.write.has_script());
    let Some(first) = ready.iter().position(is_decision) else { return ready.len() };
    let is_script_first = ready[..first].iter().any(has_script);
    let must_wait =
        |queued: &AdmittedWrite| if is_script_first { is_decision(queued) } else { has_script(queued) };
    ready.sort_by_cached_key(must_wait);
    ready.partition_point(|queued| !must_wait(queued))
}

/// Takes the writes for the next entry from the front of the queue. They have the same epoch and fit the
/// limits of one entry. Writes that are withdrawn or past their deadline are answered with `Busy`. The caller
/// sets the batch's time.
fn next_batch(waiting: &mut Vec<AdmittedWrite>, count_max: usize) -> (Batch, PendingReplies) {
    let now = Instant::now();
    let count = count_fitting(waiting).min(count_max);
    let writes: usize = waiting[..count].iter().map(|request| 1 + request.followers.len()).sum();
    let mut batch = Batch { now_ms: 0, epoch: waiting[0].write.epoch, items: Vec::with_capacity(writes + 1) };
    let mut taken = PendingReplies::with_capacity(writes);
    let mut take = |write: QueuedWrite, reservation, begins_request| {
        let QueuedWrite { item, encoded, until, reply_is_bounded, respond, .. } = write;
        // The writes of a run have the same deadline, so they expire together.
        if until <= now || !respond.claim() {
            respond.send(Answer::Busy);
        } else {
            batch.items.push(item);
            taken.push(PendingWriteReply {
                respond,
                encoded,
                until,
                reply_is_bounded,
                begins_request,
                reservation,
            });
        }
    };
    for first in waiting.drain(..count) {
        take(first.write, first.reservation, true);
        first.followers.into_iter().for_each(|next| take(next.write, next.reservation, false));
    }
    (batch, taken)
}

/// Returns how many single writes and whole runs fit into one entry. The first always fits.
fn count_fitting(waiting: &[AdmittedWrite]) -> usize {
    let (mut count, mut items, mut bytes) = (0, 0, 0);
    for queued in waiting {
        items += queued.command_count();
        bytes += queued.reserved_bytes();
        let exceeds_limits = items > BATCH_ITEMS_MAX || bytes > BATCH_BYTES_MAX;
        if count > 0 && (exceeds_limits || queued.write.epoch != waiting[0].write.epoch) {
            break;
        }
        count += 1;
    }
    count
}

async fn wait_until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::NAME_MAX_BYTES;
    use dkc_kv::operation::{Act, Operation, Operations};
    use dkc_kv::{
        Adjustment, Command, Delta, Expiry, Initial, KEY_MAX_BYTES, Key, StoreMode, VALUE_MAX_BYTES_LIMIT,
        Write,
    };
    use dkc_tablet::Item;
    use proptest::prelude::*;

    use super::*;
    use crate::limits::ENTRY_MAX_BYTES;
    use crate::respond::WriteClaim;
    use crate::write_budget::WriteBudget;

    fn size_bytes(write: &Write) -> usize {
        let item = Item { session: 1, sequence: 1, answered_below: 0, is_retry: false, write: write.clone() };
        QueuedWrite::new(item, 1, Instant::now(), ReplySender::nobody()).size_bytes()
    }

    fn reservation_for(write: &Write) -> WriteReservation {
        WriteBudget::new(0).take(size_bytes(write)).expect("nothing else is there")
    }

    fn write(sequence: u64, value_bytes: usize, is_late: bool) -> AdmittedWrite {
        let key = Key { namespace: Default::default(), bytes: Bytes::from_static(b"k") };
        let value = Bytes::from(vec![0; value_bytes]);
        let write = Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value };
        let until = if is_late { Instant::now() } else { Instant::now() + Duration::from_secs(60) };
        let item = Item { session: 1, sequence, answered_below: 0, is_retry: false, write };
        let (reservation, respond) = (reservation_for(&item.write), ReplySender::nobody());
        AdmittedWrite::new(QueuedWrite::new(item, 1, until, respond), reservation)
    }

    fn check(sizes: &[(usize, bool)], want_batches: &[&[u64]]) {
        let sizes = sizes.iter().enumerate();
        let mut waiting: Vec<AdmittedWrite> =
            sizes.map(|(sequence, (bytes, is_late))| write(sequence as u64, *bytes, *is_late)).collect();
        let mut batches = Vec::new();
        while !waiting.is_empty() {
            let (batch, _) = next_batch(&mut waiting, usize::MAX);
            batches.push(batch.items.iter().map(|item| item.sequence).collect::<Vec<_>>());
        }
        assert_eq!(batches, want_batches);
    }

    #[test]
    fn queued_writes_become_one_entry_within_the_byte_limits() {
        check(&[(10, false), (10, false), (10, false)], &[&[0, 1, 2]]);
        let half = BATCH_BYTES_MAX / 2;
        check(&[(half, false), (half, false), (half, false)], &[&[0], &[1], &[2]]);
        check(&[(BATCH_BYTES_MAX * 2, false), (10, false)], &[&[0], &[1]]);
        check(&[(10, false), (BATCH_BYTES_MAX * 2, false), (10, false)], &[&[0], &[1], &[2]]);
    }

    fn write_of(kind: usize, key_bytes: usize, value: Bytes) -> Write {
        let key = Key {
            namespace: "n".repeat(NAME_MAX_BYTES).parse().unwrap(),
            bytes: vec![b'k'; key_bytes].into(),
        };
        let (expiry, version) = (Expiry::At(u64::MAX), Some(u64::MAX));
        let initial = Some(Initial { value: value.clone(), expiry });
        let delta = Delta::Unsigned { by: u64::MAX, is_decrement: true };
        let adjustment = Box::new(Adjustment { delta, initial, version, expiry: Some(expiry) });
        match kind {
            0 => Write::Store { key, mode: StoreMode::PrependIf(u64::MAX), flags: u32::MAX, expiry, value },
            1 => Write::Adjust { key, adjustment },
            2 => Write::Delete { key, version },
            _ => Write::GetAndTouch { key, expiry },
        }
    }

    fn near(limit: usize) -> impl Strategy<Value = usize> {
        prop_oneof![limit - 2..=limit + 2, Just(0), Just(limit / 2)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Every admitted write makes an entry that fits into an append request, even together with other
        /// entries. The test tries sizes on both sides of every limit.
        #[test]
        fn every_admitted_write_fits_into_an_append_request(
            kind in 0..4_usize,
            key_bytes in near(KEY_MAX_BYTES),
            (limit, value_bytes) in prop_oneof![Just(1024_usize), Just(1024 * 1024), Just(VALUE_MAX_BYTES_LIMIT)]
                .prop_flat_map(|limit| (Just(limit), near(limit))),
        ) {
            let write = write_of(kind, key_bytes, vec![0; value_bytes].into());
            let carried = if kind < 2 { value_bytes } else { 0 };
            let is_within = key_bytes <= KEY_MAX_BYTES && carried <= limit;
            prop_assert_eq!(write.check_limits(limit).is_ok(), is_within);
            prop_assert_eq!(Command::Write(write.clone()).check_limits(limit).is_ok(), is_within);
            let bound = size_bytes(&write);
            let item = Item { session: 1, sequence: u64::MAX, answered_below: 0, is_retry: true, write };
            let one = Batch { now_ms: 1, epoch: 1, items: vec![item.clone()] }.encode().len();
            let two = Batch { now_ms: 1, epoch: 1, items: vec![item.clone(), item] }.encode().len();
            prop_assert!(two - one <= bound, "{} bytes, thought to be at most {bound}", two - one);
            prop_assert!(!is_within || one <= ENTRY_MAX_BYTES);
        }
    }

    #[test]
    fn values_of_every_kind_of_write_count_towards_the_entry_size_limit() {
        let value = Bytes::from(vec![b'1'; BATCH_BYTES_MAX / 2]);
        let waiting: Vec<AdmittedWrite> = (0..3)
            .map(|sequence| {
                let (mut queued, adjust) = (write(sequence, 0, false), write_of(1, 1, value.clone()));
                queued.reservation = reservation_for(&adjust);
                queued.write.item.write = adjust;
                queued
            })
            .collect();
        assert_eq!(count_fitting(&waiting), 1);
    }

    #[test]
    fn a_run_of_writes_stays_in_one_log_entry() {
        let third = BATCH_BYTES_MAX / 3;
        let run = AdmittedWrite { followers: vec![write(2, third, false)], ..write(1, third, false) };
        let mut waiting = vec![write(0, third, false), run, write(3, 10, false)];
        let mut next = || {
            next_batch(&mut waiting, usize::MAX).0.items.iter().map(|item| item.sequence).collect::<Vec<_>>()
        };
        assert_eq!([next(), next()], [vec![0], vec![1, 2, 3]]);
    }

    fn decision(sequence: u64, claim: &WriteClaim) -> AdmittedWrite {
        let mut queued = write(sequence, 0, false);
        queued.write.respond = ReplySender::withdrawable(claim.clone()).0;
        queued
    }

    #[test]
    fn a_decision_is_either_withdrawn_or_proposed() {
        let (early, late) = (WriteClaim::default(), WriteClaim::default());
        let mut waiting = vec![decision(0, &early), decision(1, &late)];
        assert!(early.take());
        let (batch, _) = next_batch(&mut waiting, usize::MAX);
        assert_eq!(Vec::from_iter(batch.items.iter().map(|item| item.sequence)), [1]);
        assert!(!late.take());
    }

    #[test]
    fn scripts_and_decisions_take_turns() {
        let queued = |(kind, sequence): (char, u64)| {
            let mut queued = write(sequence, 0, false);
            if kind == 's' {
                let script = Operation { key: "k".into(), act: Act::Script(Box::default()) };
                queued.write.item.write =
                    Write::Operations(Box::new(Operations::one(Default::default(), script)));
            }
            if kind == 'd' { decision(sequence, &WriteClaim::default()) } else { queued }
        };
        for (kinds, order, count) in
            [("swsw", [0, 1, 2, 3], 4), ("sdws", [0, 2, 3, 1], 3), ("dssd", [0, 3, 1, 2], 2)]
        {
            let mut ready = Vec::from_iter(kinds.chars().zip(0..).map(queued));
            assert_eq!(separate_decisions(&mut ready), count, "{kinds}");
            assert_eq!(Vec::from_iter(ready.iter().map(|one| one.write.item.sequence)), order, "{kinds}");
        }
    }

    #[test]
    fn an_abandoned_write_is_not_proposed() {
        check(&[(10, true), (10, false), (10, true)], &[&[1]]);
    }
}
