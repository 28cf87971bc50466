//! Runs the proposer, the task that combines a tablet's queued writes into log entries and answers them.
//!
//! While one entry is being synced, the writes for the next entry accumulate. This batching provides the
//! throughput. [`super::batching`] decides when the next entry starts.
//!
//! *Invariant:* every queued write is answered exactly once. If its entry may have been appended but the
//! outcome is not known, the answer is `Unknown`.
//!
//! *Invariant (O1):* a run is never divided among entries. An entry applies a prefix of its items, so a write
//! of a run is never applied before its predecessor. Only the error of a stuck script may be logged earlier.
//!
//! *Invariant (W1):* an entry is planned and evaluated on a state that has all entries of earlier terms, and
//! is appended only in the term in which it was planned. A new leader's log may hold committed writes that it
//! has not applied yet, such as the write to a watched key.
//!
//! *Invariant:* nothing is evaluated or proposed before the entry that starts `Capability::BASELINE`.

mod entry;
mod packing;
mod submit;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Answer, RUN_MAX};
use dkc_platform::clock::grid;
use dkc_platform::histogram::Histogram;
use dkc_services::scripts::ScriptEvaluator;
use dkc_tablet::Batch;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use packing::{BATCH_ITEMS_MAX, PendingReplies, count_fitting, next_batch, separate_decisions};
use submit::LEASE_PAUSE;
pub use submit::ProposeError;
pub(crate) use submit::propose;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::batching::{self, BatchPacer};
use super::entry_clock::EntryClock;
use super::lock_queue::{LockQueue, LockSignals, changes_locks};
use super::memcached_limit;
use super::overlap::Overlap;
use super::pause::WritePause;
use super::queued::AdmittedWrite;
use super::split_fence::{Permit, SplitFence};
use super::successors::Successors;
use super::unlogged::ReadCheck;
use crate::hibernate::Hibernation;
use crate::machine::{Machine, Raft};
use crate::replication::log_ends::LogEnds;
use crate::ring_version::RingVersionSource;
use crate::tuning::Tuning;
use crate::types::is_established;

/// Interval at which the leader checks for expired records.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// If an entry without writes left expired records behind, the next check for them comes after this pause
/// instead of `EXPIRY_POLL_INTERVAL`. Records must be removed faster than they fill the disk.
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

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

impl Proposer {
    /// Runs until the queue's senders are dropped.
    pub(crate) async fn run(self, mut queue: mpsc::Receiver<AdmittedWrite>, mut locks: LockQueue) {
        let mut in_flight = FuturesUnordered::new();
        let mut poll_timer = grid::interval(EXPIRY_POLL_INTERVAL);
        let mut waiting: Vec<AdmittedWrite> = Vec::new();
        let mut pace = BatchPacer::new(self.tuning.rounds.clone());
        let mut successors = Successors::default();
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
            successors.sort(&mut waiting, |frame| self.is_worth_holding(frame));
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
            let is_free =
                held_until.or(slowed_until).or(lingers_until).is_none() && !awaits_time && !awaits_term;
            while is_free
                && let start = match in_flight.len() {
                    0 => Start::Idle,
                    1 if !is_removal_due
                        && self.may_go_ahead(waiting.iter().chain(successors.after_entry()), &locks) =>
                    {
                        successors.offer(&mut waiting);
                        Start::Ahead
                    }
                    _ => Start::Beside,
                }
                && let Some((batch, taken, permit)) =
                    self.next_entry(&mut waiting, &mut locks, &mut pace, start, &mut is_alone)
            {
                pace.entry_started((!is_alone).then(Instant::now));
                in_flight.push(self.propose(batch, taken, base, permit, start));
            }
            successors.sort(&mut waiting, |frame| self.is_worth_holding(frame));
            pace.note_remaining(count_for_pacing(&waiting), is_free);
            is_alone &= !in_flight.is_empty();
            let time_at = awaits_time.then(|| Instant::now() + LEASE_PAUSE);
            let next_check_at = held_until
                .or(slowed_until)
                .or(time_at)
                .or(lingers_until)
                .or(pace.next_round_at())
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
                Ok(()) = overlaps.changed(), if is_alone && !(waiting.is_empty() && successors.is_empty()) => {}
                () = pace.until_round_starts(), if pace.next_round_at().is_some() => {}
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
    fn may_go_ahead<'w>(
        &self,
        mut waiting: impl Iterator<Item = &'w AdmittedWrite> + Clone,
        locks: &LockQueue,
    ) -> bool {
        self.overlap.may_go_ahead(waiting.clone().map(count_scripts))
            && locks.is_empty()
            && waiting.all(|queued| queued.write.item.write.step().is_none())
    }

    /// Returns whether a chained frame may wait for its predecessor. A small frame costs an extra entry, so
    /// it may wait only if evaluating its scripts ahead saves enough time. Otherwise it gets `Busy`, and its
    /// sender collects more commands for its next frames.
    fn is_worth_holding(&self, frame: &AdmittedWrite) -> bool {
        frame.command_count() >= RUN_MAX || self.overlap.is_worth_an_entry(count_scripts(frame))
    }

    /// Takes the writes for the next entry from `waiting`, or returns `None` if no entry may start now. Sets
    /// `is_alone` if no other entry may be proposed beside the new one.
    fn next_entry(
        &self,
        waiting: &mut Vec<AdmittedWrite>,
        locks: &mut LockQueue,
        pace: &mut BatchPacer,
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
            let (batch, taken) = next_batch(waiting, ready, start == Start::Ahead);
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
}

async fn wait_until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}
