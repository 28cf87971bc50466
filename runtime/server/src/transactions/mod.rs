//! Coordinates transactions across slots, with a two-phase commit in which the deciding tablet commits last.
//!
//! 1. **Prepare.** Each other tablet runs its part, keeps the answers, rolls it back and locks its keys.
//! 2. **Decide.** One entry of the deciding tablet applies its own part, and stores a commit record and the
//!    client's reply. The client is answered. The deciding tablet's keys are never locked.
//! 3. **Resolve.** Each other tablet applies its part and unlocks. The commit record is then deleted.
//!
//! If the parts depend on each other, `evaluated/` first computes them.
//!
//! The coordinator is the deciding tablet's leader. It keeps no durable state of its own, so `recovery.rs`
//! can finish its work. The manual's page `internals/transactions.md` gives the reasons for this design.

mod answer_room;
mod commit;
mod evaluated;
mod parts;
mod preparation;
mod read_only;
mod recovery;
mod steps;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use answer_room::{AnswerMemory, LARGE_ANSWERS_MAX_BYTES};
use commit::{PendingDeletions, RunningAttempts, Ticket, Transaction, overtime_for};
use dkc_cluster::control::LockedKeys;
use dkc_cluster::wire::{Answer, Request};
use dkc_kv::operation::Act;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Command, Read, Write};
use dkc_platform::blocking::run_off_runtime_if_large;
use dkc_raft::respond::limit_answer_size;
use dkc_raft::{Group, ReplySender};
use dkc_router::Router;
use dkc_tablet::answer_max_bytes;
use evaluated::Evaluations;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::state::replicas::Replicas;

/// The total size of the transactions that a server coordinates at once.
const RUNNING_MAX_BYTES: usize = 16 * 1024 * 1024;
/// A larger transaction counts only this much. Two of them never run at once, but small ones cannot starve
/// it.
const COUNTED_MAX_BYTES: usize = RUNNING_MAX_BYTES / 4 * 3;
/// The bytes that each transaction counts in addition to its commands, which limits their number.
const TRANSACTION_BYTES: usize = 8 * 1024;

/// The coordinator of all transactions whose deciding tablet this server leads.
pub(crate) struct Coordinator {
    /// It is set after the node port has opened.
    router: OnceLock<Router>,
    evaluations: Arc<Evaluations>,
    memory: Arc<Semaphore>,
    large_answers: Arc<Semaphore>,
    running: RunningAttempts,
    deletions: PendingDeletions,
    value_max_bytes: usize,
    locked_keys: Mutex<Vec<LockedKeys>>,
}

impl Coordinator {
    pub(crate) fn new(replicas: Arc<Replicas>, value_max_bytes: usize) -> Coordinator {
        let (router, running, locked_keys) = Default::default();
        let memory = Arc::new(Semaphore::new(RUNNING_MAX_BYTES));
        let large_answers = Arc::new(Semaphore::new(LARGE_ANSWERS_MAX_BYTES));
        Coordinator {
            router,
            evaluations: Arc::new(Evaluations::new(replicas)),
            memory,
            large_answers,
            running,
            deletions: PendingDeletions::default(),
            value_max_bytes,
            locked_keys,
        }
    }

    /// Starts to accept transactions, and recovers the transactions of failed coordinators.
    pub(crate) async fn run(&self, replicas: &Replicas, router: Router) {
        recovery::run(replicas, self.router.get_or_init(|| router).clone(), &self.locked_keys).await;
    }

    /// Returns the keys that have stayed locked in the tablets that this server leads.
    pub(crate) fn locked_keys(&self) -> Vec<LockedKeys> {
        self.locked_keys.lock().clone()
    }

    /// Returns whether the write asks for the outcome of an attempt that is slow but still running. In the
    /// log, that question would abort it.
    pub(crate) fn asks_about_running_attempt(&self, write: &Write) -> bool {
        let Some(TransactionStep::Inquire(id)) = write.step() else { return false };
        self.running.lock().get(&id.whole()).is_some_and(|until| Instant::now() < *until)
    }

    /// Runs a transaction across slots in a task of its own.
    pub(crate) fn begin(&self, group: Arc<Group>, request: Request, until: Instant, respond: ReplySender) {
        let Request { session, sequence, answered_below, is_retry, epoch, reply_is_bounded, command, .. } =
            request;
        let is_write = matches!(command, Command::Write(_));
        let (Command::Read(Read::Operations(mut operations))
        | Command::Write(Write::Operations(mut operations))) = command
        else {
            unreachable!("only operations span slots")
        };
        parts::remove_flush_mark(&mut operations);
        let ticket = Ticket { session, sequence, answered_below, is_retry: is_retry && is_write };
        let is_evaluated = operations.watched.is_none() || !parts::is_divisible(&operations);
        if !is_write && operations.has(Act::is_flush) {
            return respond.send(Answer::Refused("a flush must be sent as a write".into()));
        }
        if operations.has(|act| matches!(act, Act::Script(_))) && group.tuning.script_timeout().is_zero() {
            return respond.send(Answer::Refused("scripts are switched off: script_timeout_ms is 0".into()));
        }
        let avoids_locks =
            !is_write && operations.watched.as_ref().is_some_and(Vec::is_empty) && !is_evaluated;
        let payload_bytes = operations.payload_bytes();
        let overtime = overtime_for(payload_bytes);
        let bytes = COUNTED_MAX_BYTES.min(TRANSACTION_BYTES + payload_bytes);
        let (Some(router), Ok(memory)) =
            (self.router.get(), self.memory.clone().try_acquire_many_owned(bytes as u32))
        else {
            return respond.send(Answer::Busy);
        };
        let transaction = Transaction {
            operations: *operations,
            ticket,
            group,
            epoch,
            until: until + overtime,
            overtime,
            answer_max_bytes: answer_max_bytes(self.value_max_bytes),
            room: Arc::new(AnswerMemory::new(self.large_answers.clone())),
            router: router.clone(),
            running: self.running.clone(),
            deletions: self.deletions.clone(),
        };
        let evaluations = self.evaluations.clone();
        dkc_platform::task::spawn(run_off_runtime_if_large(payload_bytes, move || async move {
            let read = if avoids_locks { Box::pin(transaction.read()).await } else { None };
            let answer = match read {
                Some(answer) => answer,
                None if is_evaluated => Box::pin(evaluations.run(transaction)).await,
                None => transaction.commit().await,
            };
            respond.send(limit_answer_size(answer, reply_is_bounded));
            drop(memory);
        }));
    }
}
