//! Admits writes to the queue of a tablet's proposer.
//!
//! A run is a sequence of pipelined writes that must take effect in order.
//!
//! *Invariant (O1):* a write of a run is queued only together with all writes before it.

use std::sync::Arc;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::layout::Serving;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::standby::Mode;
use dkc_tablet::Item;
use tokio::sync::{Notify, mpsc};

use super::Group;
use crate::limits::BATCH_BYTES_MAX;
use crate::respond::write_refusal;
use crate::tuning::QUEUE_ROOM_MAX;
use crate::write::lock_queue::LockSignals;
use crate::write::queued::{AdmittedWrite, QueuedWrite};
use crate::write::split_fence::SplitFence;
use crate::write::unlogged::ReadCheck;
use crate::write_budget::WriteReservation;

/// The queue of a tablet's proposer, and the state that only the proposer shares with its group.
pub(crate) struct ProposerHandle {
    writes: mpsc::Sender<AdmittedWrite>,
    /// Wakes the proposer when a read has found expired data, so that it proposes the entry that removes the
    /// data.
    pub(crate) overdue: Arc<Notify>,
    pub(crate) splitting: Arc<SplitFence>,
    pub(crate) lock_signals: Arc<LockSignals>,
    pub(super) read_check: ReadCheck,
}

impl ProposerHandle {
    /// Returns the handle and the proposer's end of the queue.
    pub(super) fn new() -> (ProposerHandle, mpsc::Receiver<AdmittedWrite>) {
        let (writes, queue) = mpsc::channel(QUEUE_ROOM_MAX);
        let handle = ProposerHandle {
            writes,
            overdue: Arc::new(Notify::new()),
            splitting: Arc::default(),
            lock_signals: Arc::default(),
            read_check: ReadCheck::default(),
        };
        (handle, queue)
    }
}

impl Group {
    /// Queues a write for the next entry. If the queue is full, the answer is `Busy` at once. Every replica
    /// must apply the entry, so a write is refused if a server's release is too old for it.
    pub fn write(&self, write: QueuedWrite) {
        match self.admit(&write, 0) {
            Ok(reservation) => self.enqueue(AdmittedWrite::new(write, reservation)),
            Err(answer) => write.respond.send(answer),
        }
    }

    /// Queues a run, whose writes go into one entry in this order. The run ends before the first write that
    /// is not admitted or does not fit into the entry. All later writes are answered with `Busy`.
    pub fn write_run(&self, writes: impl Iterator<Item = QueuedWrite>) {
        let (mut run, mut bytes, mut has_ended) = (Vec::with_capacity(writes.size_hint().0), 0, false);
        for write in writes {
            bytes += write.size_bytes();
            has_ended |= !run.is_empty() && bytes > BATCH_BYTES_MAX;
            match if has_ended { Err(Answer::Busy) } else { self.admit(&write, run.len()) } {
                Ok(reservation) => run.push(AdmittedWrite::new(write, reservation)),
                Err(answer) => {
                    has_ended = true;
                    write.respond.send(answer);
                }
            }
        }
        if Mutant::RunReordered.is_active()
            && let [.., before, last] = &mut run[..]
        {
            std::mem::swap(before, last);
        }
        if !run.is_empty() {
            let first = run.remove(0);
            self.enqueue(AdmittedWrite { followers: run, ..first });
        }
    }

    /// Admits a write and reserves its memory, or returns the answer to send. The write is not admitted if
    /// the replica has stopped, the cluster is not a primary (except for retries and a standby's own writes),
    /// the write has a script while scripts are off, a server's release is too old for the write, the write
    /// needs a newer format than the operator holds, or the queue or the memory budget is full.
    ///
    /// `before` is the number of earlier writes of its run. They are not queued yet, but count towards the
    /// queue's limit.
    fn admit(&self, queued: &QueuedWrite, before: usize) -> Result<WriteReservation, Answer> {
        let Item { write, is_retry, .. } = &queued.item;
        if let Some(answer) = self.answer_while_stopped() {
            return Err(answer);
        }
        // Refuse the write early if the cluster is not a primary. The tablet checks the mode again when it
        // applies the entry. A retry is let through, because its first attempt may have been applied, and the
        // tablet then returns the stored reply.
        let mode = self.machine.mode();
        if mode != Mode::Primary && !is_retry && write.needs_primary() {
            return Err(self.refusal_from_state(write_refusal(mode)));
        }
        // Writes during a layout switch must not fill the log, which the last round of the copy needs.
        if !is_retry
            && self.machine.serving_instead_of(write.namespace()) == Some(Serving::Neither)
            && write.step().is_none()
        {
            return Err(Answer::Busy);
        }
        if write.has_script() && self.tuning.script_timeout().is_zero() {
            return Err(Answer::Refused("scripts are switched off: script_timeout_ms is 0".into()));
        }
        if let Some(refusal) = self.transport.refusal_of(write.capability()) {
            return Err(Answer::Refused(refusal));
        }
        let bytes = queued.size_bytes();
        if write.step().is_some_and(TransactionStep::is_cleanup) {
            return Ok(self.tuning.write_budget.overdraw(bytes));
        }
        let length = self.proposer.writes.max_capacity() - self.proposer.writes.capacity() + before;
        self.tuning.write_budget.take(bytes).filter(|_| self.tuning.has_room(length)).ok_or(Answer::Busy)
    }

    fn enqueue(&self, queued: AdmittedWrite) {
        if let Err(error) = self.proposer.writes.try_send(queued) {
            error.into_inner().answer_all(&Answer::Busy);
        }
    }
}
