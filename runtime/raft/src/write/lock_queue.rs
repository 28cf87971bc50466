//! Sets aside the queued writes that need a locked key, so that they delay no other write.
//! [`LockPlan`] decides which writes those are.
//!
//! The queue also holds back decisions for a consistent snapshot, and turns transactions away before a split.
//! Safety depends on none of this, because the tablet and the snapshot's coordinator check again.

#[cfg(all(test, not(feature = "simulation")))]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dkc_cluster::wire::Answer;
use dkc_kv::Write;
use dkc_kv::operation::transaction::{RESTART, TransactionStep};
use dkc_tablet::transactions::{LockPlan, LockRequest, Turn};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::queued::AdmittedWrite;
use crate::machine::Machine;
use crate::tuning::Tuning;

/// Once the writes that wait for locks in one tablet have this size, the senders of further ones retry. They
/// would otherwise use up the write budget that all tablets share.
const PARKED_MAX_BYTES: usize = 1024 * 1024;
/// The interval at which waiting writes are checked for their deadlines if no entry is proposed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The same interval while decisions are paused.
const PAUSED_RECHECK_INTERVAL: Duration = Duration::from_millis(1);
/// How long the last steps of a transaction wait for other writes to share their entry. An entry of their own
/// would delay the client's next transaction by a round.
const CLEANUP_LINGER: Duration = Duration::from_millis(2);

/// The state that a group shares with its lock queue.
#[derive(Default)]
pub(crate) struct LockSignals {
    /// Notified when a read waits for a lock, which ends `CLEANUP_LINGER`.
    pub has_reader: Notify,
    /// Until this time, no transaction may leave a new part or commit record.
    pub closed_until: Mutex<Option<Instant>>,
    /// The number of entries in flight that leave one.
    pub entries: AtomicUsize,
    /// Whether a transaction has been unfinished for so long that waiting for it is futile.
    pub is_stuck: AtomicBool,
}

struct Parked {
    queued: AdmittedWrite,
    request: LockRequest,
    /// The snapshots that were being taken when a decision arrived. It ignores later ones, so that
    /// overlapping snapshots cannot delay it for good.
    pauses: Vec<u64>,
}

/// The writes of one tablet that wait for locks.
pub(crate) struct LockQueue {
    signals: Arc<LockSignals>,
    tuning: Arc<Tuning>,
    parked: Vec<Parked>,
    recheck_at: Option<Instant>,
    lingers_until: Option<Instant>,
}

/// Returns whether the write takes or releases locks.
pub(crate) fn changes_locks(write: &Write) -> bool {
    matches!(write.step(), Some(TransactionStep::Prepare { .. } | TransactionStep::Resolve { .. }))
}

fn leaves_commit_record(write: &Write) -> bool {
    matches!(write.step(), Some(TransactionStep::Decide(decision)) if !decision.writers.is_empty())
}

/// Returns whether the write leaves a part or a commit record.
pub(crate) fn leaves_transaction_record(write: &Write) -> bool {
    leaves_commit_record(write) || matches!(write.step(), Some(TransactionStep::Prepare { .. }))
}

impl LockQueue {
    pub(crate) fn new(signals: Arc<LockSignals>, tuning: Arc<Tuning>) -> LockQueue {
        LockQueue { signals, tuning, parked: Vec::new(), recheck_at: None, lingers_until: None }
    }

    /// Moves the writes that can be applied next to the front of `waiting`, in the order for their entry, and
    /// returns their number. No entry that changes locks may be in flight.
    ///
    /// It only reorders as many writes as fit into one entry, so that a backlog starves none of them.
    pub(crate) fn move_ready_to_front(
        &mut self,
        waiting: &mut Vec<AdmittedWrite>,
        count_fitting: fn(&[AdmittedWrite]) -> usize,
        machine: &Machine,
        now_ms: impl FnOnce() -> u64,
    ) -> usize {
        self.lingers_until = None;
        if self.parked.is_empty()
            && !machine.has_unfinished_transactions()
            && waiting.iter().all(|queued| queued.write.item.write.step().is_none())
        {
            return waiting.len();
        }
        let (now, now_ms, pauses) = (Instant::now(), now_ms(), self.tuning.decisions.holders());
        let is_closed = self.signals.closed_until.lock().is_some_and(|until| now < until);
        let mut all = std::mem::take(&mut self.parked);
        let backlog = waiting.split_off(count_fitting(waiting));
        all.extend(waiting.drain(..).map(|mut queued| {
            let is_new = !std::mem::replace(&mut queued.was_sifted, true);
            let write = &queued.write.item.write;
            let request =
                LockRequest::new(write, queued.followers.iter().map(|next| &next.write.item.write), now_ms);
            let pauses = if is_new && leaves_commit_record(write) { pauses.clone() } else { Vec::new() };
            Parked { queued, request, pauses }
        }));
        all.sort_by_cached_key(|parked| parked.request.rank());
        let expired = all.extract_if(.., |parked| parked.queued.write.until <= now);
        expired.for_each(|parked| parked.queued.answer_all(&Answer::Busy));
        let turns: Vec<Turn> = machine.with_transactions(|applied| {
            let mut plan = LockPlan::new(applied);
            let turn = |parked: &Parked| {
                if is_closed
                    && leaves_transaction_record(&parked.queued.write.item.write)
                    && !plan.is_repeated(&parked.request)
                {
                    Turn::Restart
                } else if parked.pauses.iter().any(|pause| pauses.contains(pause)) {
                    Turn::Later
                } else {
                    plan.admit(&parked.request)
                }
            };
            all.iter().map(turn).collect()
        });
        let mut parked_bytes = 0;
        for (parked, turn) in all.into_iter().zip(turns) {
            match turn {
                Turn::Now => waiting.push(parked.queued),
                Turn::Later if parked_bytes < PARKED_MAX_BYTES => {
                    // One large write must not turn all others away.
                    parked_bytes += parked.queued.reserved_bytes().min(PARKED_MAX_BYTES / 2);
                    self.parked.push(parked);
                }
                Turn::Later => parked.queued.answer_all(&Answer::Busy),
                Turn::Restart => parked.queued.answer_all(&Answer::Reply(RESTART)),
            }
        }
        self.recheck_after(if pauses.is_empty() { RECHECK_INTERVAL } else { PAUSED_RECHECK_INTERVAL });
        let ready = waiting.len();
        waiting.extend(backlog);
        ready
    }

    /// Asks for the next call of `move_ready_to_front` after this time, if any write waits for a lock.
    pub(crate) fn recheck_after(&mut self, pause: Duration) {
        self.recheck_at = (!self.parked.is_empty()).then(|| Instant::now() + pause);
    }

    /// Returns whether no write waits for a lock.
    pub(crate) fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    pub(crate) fn recheck_at(&self) -> Option<Instant> {
        self.recheck_at
    }

    /// Answers all writes that wait for locks.
    pub(crate) fn answer_all(&mut self, answer: &Answer) {
        self.parked.drain(..).for_each(|parked| parked.queued.answer_all(answer));
        self.recheck_at = None;
    }

    /// Returns the time until which no entry should start, because no client waits for these writes.
    pub(crate) fn lingers_until(&mut self, waiting: &[AdmittedWrite]) -> Option<Instant> {
        let is_cleanup =
            |queued: &AdmittedWrite| queued.write.item.write.step().is_some_and(TransactionStep::is_cleanup);
        let may_linger = !waiting.is_empty()
            && waiting.iter().all(is_cleanup)
            && self.parked.is_empty()
            && self.tuning.decisions.holders().is_empty();
        let now = may_linger.then(Instant::now)?;
        Some(*self.lingers_until.get_or_insert(now + CLEANUP_LINGER)).filter(|until| now < *until)
    }

    pub(crate) fn stop_lingering(&mut self) {
        self.lingers_until = Some(Instant::now());
    }
}

impl LockSignals {
    pub(crate) fn has_entry_in_flight(&self) -> bool {
        self.entries.load(Ordering::SeqCst) > 0
    }
}
