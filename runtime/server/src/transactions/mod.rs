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
mod pauses;
mod preparation;
mod read_only;
mod recovery;
mod steps;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use answer_room::{AnswerMemory, LARGE_ANSWERS_MAX_BYTES};
use commit::{PendingDeletions, RunningAttempts, Ticket, Transaction, encode, overtime_for, queued};
use dkc_cluster::control::LockedKeys;
use dkc_cluster::wire::{Answer, Request};
use dkc_kv::operation::Act;
use dkc_kv::operation::terms::NO_ATOMIC_FLUSH;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::standby::Mode;
use dkc_kv::{Capability, Command, Fault, NOT_EVERYWHERE, Read, Refusal, Reply, Value, Write};
use dkc_platform::blocking::run_off_runtime_if_large;
use dkc_raft::respond::limit_answer_size;
use dkc_raft::{Group, QueuedWrite, ReplySender, Transport};
use dkc_router::Router;
use dkc_tablet::answer_max_bytes;
use dkc_tablet::transactions::is_in_one_slot;
use evaluated::Evaluations;
use parking_lot::Mutex;
use pauses::WritePauses;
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
/// The reply to a request that the cluster's releases or formats do not allow across slots.
const CROSS_SLOT: Value = Value::Fault(Fault::CrossSlot);

/// The coordinator of all transactions whose deciding tablet this server leads.
pub struct Coordinator {
    transport: Arc<Transport>,
    pub pauses: Arc<WritePauses>,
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
    pub fn new(transport: Arc<Transport>, replicas: Arc<Replicas>, value_max_bytes: usize) -> Coordinator {
        let (router, running, locked_keys) = Default::default();
        let memory = Arc::new(Semaphore::new(RUNNING_MAX_BYTES));
        let large_answers = Arc::new(Semaphore::new(LARGE_ANSWERS_MAX_BYTES));
        let pauses = Arc::new(WritePauses::new(transport.clone(), replicas.clone()));
        Coordinator {
            transport,
            pauses,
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
    pub async fn run(&self, replicas: &Replicas, router: Router) {
        recovery::run(replicas, self.router.get_or_init(|| router).clone(), &self.locked_keys).await;
    }

    /// Returns the keys that have stayed locked in the tablets that this server leads.
    pub fn locked_keys(&self) -> Vec<LockedKeys> {
        self.locked_keys.lock().clone()
    }

    /// Returns whether the write asks for the outcome of an attempt that is slow but still running. In the
    /// log, that question would abort it.
    pub fn asks_about_running_attempt(&self, write: &Write) -> bool {
        let Some(TransactionStep::Inquire(id)) = write.step() else { return false };
        self.running.lock().get(&id.whole()).is_some_and(|until| Instant::now() < *until)
    }

    /// Returns whether only the patterns of a `SORT` span slots, and the cluster cannot evaluate it yet.
    pub fn leaves_to_tablet(&self, command: &Command) -> bool {
        command.operations().is_some_and(|all| all.step().is_none() && is_in_one_slot(all))
            && !self.supports_format_12()
    }

    fn supports_format_12(&self) -> bool {
        self.transport.all_speak(Capability::LargeElements.wire_version())
            && self.transport.may_start_format(Capability::LargeElements.state_format())
    }

    /// Runs a transaction across slots in a task of its own.
    pub fn begin(&self, group: Arc<Group>, request: Request, until: Instant, respond: ReplySender) {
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
        let (has_flush, has_step) = (operations.has(Act::is_flush), operations.step().is_some());
        let is_evaluated = operations.watched.is_none() || !parts::is_divisible(&operations);
        let has_transactions = self.transport.oldest_wire() >= Capability::Transactions.wire_version();
        let hold = self.transport.hold_against(Capability::Transactions.state_format());
        // Another leader may have committed the first attempt of a retry. Only the session can rule that out,
        // and so let the slave use the method of earlier releases.
        let retry = (ticket.is_retry && has_transactions && hold.is_none())
            .then(|| (group.clone(), operations.key.clone()));
        let decline = move |respond: ReplySender| match retry {
            Some((group, key)) => {
                let step = TransactionStep::Conclude(Some(encode(&CROSS_SLOT))).at(key);
                group.write(QueuedWrite { reply_is_bounded, ..queued(step, ticket, epoch, until, respond) });
            }
            None if has_flush => respond.send(Answer::Refused(NO_ATOMIC_FLUSH.into())),
            None if ticket.is_retry || (!has_transactions && has_step) => {
                respond.send(Answer::Refused(NOT_EVERYWHERE.into()));
            }
            None => respond.send(Answer::Reply(Reply::Value(CROSS_SLOT))),
        };
        if !has_transactions
            || (has_flush && !is_write)
            || ((has_flush || is_evaluated) && !self.supports_format_12())
        {
            return decline(respond);
        }
        if operations.has(|act| matches!(act, Act::Script(_))) && group.tuning.script_timeout().is_zero() {
            return respond.send(Answer::Refused("scripts are switched off: script_timeout_ms is 0".into()));
        }
        // A transaction that changes no data is still a write if it watches keys or needs the log's clock.
        let machine = &group.machine;
        let avoids_locks = !is_write
            || (!machine.uses_transactions()
                && machine.mode() == Mode::Primary
                && !operations.has(Act::changes_data));
        if !avoids_locks && let Some(hold) = hold {
            return respond.send(Answer::Refused(hold.refusal()));
        }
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
        let (pauses, evaluations) = (self.pauses.clone(), self.evaluations.clone());
        dkc_platform::task::spawn(run_off_runtime_if_large(payload_bytes, move || async move {
            let read =
                if avoids_locks && !is_evaluated { Box::pin(transaction.read(&pauses)).await } else { None };
            let answer = match (read, hold) {
                (Some(answer), _) => answer,
                (None, Some(hold)) => Answer::Refused(hold.refusal()),
                (None, None) if is_evaluated => Box::pin(evaluations.run(transaction)).await,
                (None, None) => transaction.commit().await,
            };
            match answer {
                Answer::Refused(reason)
                    if let Refusal::NoEvaluation | Refusal::NoAtomicFlush = Refusal::of(&reason) =>
                {
                    decline(respond)
                }
                answer => respond.send(limit_answer_size(answer, reply_is_bounded)),
            }
            drop(memory);
        }));
    }
}
