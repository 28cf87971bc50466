//! Coordinates the requests whose parts depend on each other's answers, such as `LMOVE` and scripts.
//!
//! An attempt evaluates the request on drafts (`engine.rs`, `recording.rs`), and commits the recorded calls
//! as a transaction. The first attempt takes no locks before the commit. All later ones lock the keys first.
//!
//! *Invariant (N1):* a client gets the result of an evaluation, even an error, only after the tablets have
//! confirmed that they give the same answers at one moment. A script that cannot be stopped is exempt.

mod engine;
mod recording;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::operation::evaluated::{Check, DraftCall, Purpose};
use dkc_kv::operation::terms::{OUTDATED, Timing};
use dkc_kv::operation::transaction::{AttemptId, Decision, RESTART, TransactionStep};
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::standby::Mode;
use dkc_kv::{Key, Operation, Reply, Value};
use dkc_platform::blocking::leave_runtime_if_large;
use dkc_router::Placement;
use dkc_tablet::across::needs_evaluation;
use dkc_tablet::evaluation::{ScriptAbort, is_final_for_all_attempts};
use dkc_tablet::transactions::is_in_one_slot;
use engine::{Engine, Evaluation};
use recording::{Interruption, Place, Recording};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::commit::{
    LOCK_HOLD_TIMEOUT, OVERTIME_MAX, RetryState, TIME_TOLERANCE, Ticket, Transaction, encode, overtime_for,
    propose,
};
use super::parts::Part;
use super::preparation::{Obstacle, Preparation};
use crate::state::replicas::Replicas;

/// The number of queues in which writes wait for their turn. A hash of the first key chooses one.
const QUEUES: usize = 1024;

/// The resources of all evaluations of a server.
pub(crate) struct Evaluations {
    engine: Engine,
    replicas: Arc<Replicas>,
    /// Writes with the same first key would make each other's attempts fail, so they run one at a time.
    queues: Vec<Mutex<()>>,
}

/// One request between its attempts.
struct Evaluated<'e> {
    shared: &'e Evaluations,
    transaction: Transaction,
    history: RetryState,
    /// The keys that the last evaluation has used. A script or a pattern can add to the named ones.
    used_keys: BTreeSet<Key>,
    /// The time by which the deadline may still grow.
    spare_time: Duration,
}

impl Evaluations {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Evaluations {
        Evaluations { engine: Engine::new(), replicas, queues: (0..QUEUES).map(|_| Mutex::new(())).collect() }
    }

    pub(crate) async fn run(&self, transaction: Transaction) -> Answer {
        let (history, used_keys) = (RetryState::new(&transaction), BTreeSet::new());
        let mut request =
            Evaluated { shared: self, transaction, history, used_keys, spare_time: OVERTIME_MAX };
        if request.is_read() {
            request.transaction.ticket = Ticket::default();
            return request.run().await;
        }
        if let Some(answer) = request.transaction.open().await {
            return answer;
        }
        let queue = &self.queues[request.transaction.operations.key.fingerprint() as usize % QUEUES];
        let arrived = Instant::now();
        let Ok(turn) = timeout_at(request.transaction.until, queue.lock()).await else { return Answer::Busy };
        request.extend_deadline(arrived.elapsed());
        let mut running = std::pin::pin!(request.run());
        if let Ok(answer) = timeout(LOCK_HOLD_TIMEOUT, &mut running).await {
            return answer;
        }
        // A slow script or an unavailable tablet must not hold up the queue.
        drop(turn);
        running.await
    }
}

impl Evaluated<'_> {
    fn is_watching(&self) -> bool {
        self.transaction.operations.watched.as_ref().is_some_and(|keys| !keys.is_empty())
    }

    fn is_read(&self) -> bool {
        !self.transaction.operations.has(Act::changes_data) && !self.is_watching()
    }

    /// The slave waits beyond its deadline while this leader reports progress, as for a script in one slot.
    fn extend_deadline(&mut self, by: Duration) {
        let by = by.min(self.spare_time);
        self.spare_time -= by;
        self.transaction.until += by;
    }

    async fn run(&mut self) -> Answer {
        loop {
            let id = match self.transaction.next_attempt(&mut self.history).await {
                Ok(id) => id,
                Err(answer) => return answer,
            };
            self.transaction.running.lock().insert(id, self.transaction.until + OVERTIME_MAX);
            let answer = self.attempt(id).await;
            self.transaction.running.lock().remove(&id);
            match answer {
                Answer::Reply(RESTART) => {}
                Answer::Reply(OUTDATED) => self.history.outdated_attempts += 1,
                answer => return answer,
            }
        }
    }

    async fn attempt(&mut self, id: AttemptId) -> Answer {
        let Some(placement) = self.transaction.placement().await else { return Answer::Busy };
        let (group, started) = (self.transaction.group.clone(), Instant::now());
        let timing = Timing::new(group.clock.now_ms(), TIME_TOLERANCE.as_millis() as u64, false);
        let mut preparation = Preparation::new(self.transaction.router.clone(), id, timing);
        // A standby takes no locks, so its reads only try again.
        let is_primary = group.machine.mode() == Mode::Primary;
        let holds_locks = is_primary && id.number > u32::from(self.is_read());
        if holds_locks {
            let locks = self.locks(&placement);
            if let Err(obstacle) = self.transaction.prepare(&mut preparation, locks, &mut self.history).await
            {
                return self.give_up(preparation, obstacle).await;
            }
        }
        let call = DraftCall {
            id,
            number: 0,
            now_ms: preparation.timing.latest_ms.min(group.clock.now_ms() + timing.tolerance_ms),
            tolerance_ms: timing.tolerance_ms + started.elapsed().as_millis() as u64,
            keep_ms: (group.tuning.script_timeout() + 4 * self.history.patience).as_millis() as u64,
            waits: !holds_locks,
        };
        let (replicas, patience) = (self.shared.replicas.clone(), self.history.patience);
        let recording = Recording::new(&self.transaction, replicas, placement, call, patience);
        let started = Instant::now();
        let (result, mut recording) = match self.shared.engine.evaluate(&self.transaction, recording).await {
            Evaluation::Finished(result, recording) => (result, *recording),
            Evaluation::Failed(error) => return self.give_up(preparation, Obstacle::Final(error)).await,
            Evaluation::NoThread => {
                preparation.abort();
                return Answer::Busy;
            }
        };
        let extra_time = started.elapsed() + overtime_for(recording.bytes());
        self.extend_deadline(extra_time);
        self.used_keys = std::mem::take(&mut recording.used_keys);
        if let Some(interruption) = recording.interruption.take() {
            preparation.abort();
            return self.answer_after(interruption);
        }
        let (reply, purpose) = match result {
            Ok(reply) => (reply, Purpose::Commit),
            Err(ScriptAbort(error)) => (Value::error(error), Purpose::Compare),
        };
        if !holds_locks && !self.is_watching() && recording.changes.writes == 0 {
            return self.confirm_without_locks(&recording, reply).await;
        }
        if !is_primary {
            return Answer::Busy;
        }
        if recording.has_met_limit && !holds_locks {
            return Answer::Reply(RESTART);
        }
        // A tablet measures the tolerance from its lock if it has one, and otherwise from its clock.
        let tolerance_ms = call.tolerance_ms + if holds_locks { 0 } else { extra_time.as_millis() as u64 };
        preparation.timing = Timing::new(call.now_ms, tolerance_ms, self.history.is_strict());
        self.history.patience = self.history.patience.max(LOCK_HOLD_TIMEOUT + extra_time);
        self.commit(id, preparation, recording, purpose, reply).await
    }

    /// Returns the parts that lock the named keys and the keys of the last evaluation.
    fn locks(&mut self, placement: &Placement) -> Vec<Part> {
        let request = &self.transaction.operations;
        let named = request.named_keys().map(|bytes| Key { bytes: bytes.clone(), ..request.key.clone() });
        self.used_keys.extend(named.chain(request.transfer_target()));
        let mut parts = BTreeMap::<Place, Part>::new();
        for key in &self.used_keys {
            let part = parts.entry(Place::of(placement, key)).or_insert_with(|| Part::new(key.clone()));
            part.check.get_or_insert_default().purpose = Purpose::Lock;
            part.operations.all.push(Operation { key: key.bytes.clone(), act: Act::Key(KeyAct::Version) });
        }
        // `prepare` recognises the contended part by its first key.
        let contended = self.history.contended.as_ref().and_then(|key| parts.get(&Place::of(placement, key)));
        self.history.contended = contended.map(|part| part.operations.key.clone());
        parts.into_values().collect()
    }

    async fn give_up(&mut self, preparation: Preparation, obstacle: Obstacle) -> Answer {
        preparation.abort();
        self.transaction.answer_after(obstacle, 1, &mut self.history).await
    }

    fn answer_after(&mut self, interruption: Interruption) -> Answer {
        match interruption {
            Interruption::Conflict => {}
            Interruption::Slow(key) => {
                self.history.patience *= 2;
                self.history.contended = Some(key);
            }
            Interruption::Refused(reason) if self.is_read() => return Answer::Refused(reason),
            Interruption::Refused(reason) => return Transaction::refusal_of_part(reason),
        }
        Answer::Reply(RESTART)
    }

    /// Answers an evaluation that has changed nothing, if its keys have not changed since.
    async fn confirm_without_locks(&self, recording: &Recording, reply: Value) -> Answer {
        let transaction = &self.transaction;
        if !Mutant::EvaluatedReadNotConfirmed.is_active()
            && timeout_at(transaction.until, recording.is_unchanged()).await != Ok(true)
        {
            return Answer::Reply(RESTART);
        }
        // Another copy of a write could still change data. X1 holds by the rules for scripts in one slot
        // (`evaluation/unlogged.rs` in `dkc-tablet`). They do not cover the other commands in one slot.
        let reply = Reply::Value(reply);
        let needs_entry = !self.is_read()
            && (transaction.ticket.is_retry
                || is_final_for_all_attempts(&reply)
                || is_in_one_slot(&transaction.operations)
                || !needs_evaluation(&transaction.operations));
        match reply {
            Reply::Value(reply) if needs_entry => transaction.conclude(Some(&reply)).await,
            reply => Answer::Reply(reply),
        }
    }

    async fn commit(
        &mut self,
        id: AttemptId,
        mut preparation: Preparation,
        recording: Recording,
        purpose: Purpose,
        reply: Value,
    ) -> Answer {
        leave_runtime_if_large(recording.bytes());
        let mut check = Check::default();
        (check.purpose, check.needs_space) = (purpose, recording.needs_space && purpose == Purpose::Commit);
        let (own, others) = recording.into_parts(&self.transaction.operations, &preparation.locked, &check);
        let writers = others.iter().filter(|part| purpose == Purpose::Commit && part.operations.is_write());
        let writers = writers.map(|part| part.operations.key.clone()).collect();
        if let Err(obstacle) = self.transaction.prepare(&mut preparation, others, &mut self.history).await {
            return self.give_up(preparation, obstacle).await;
        }
        let Preparation { locked, timing, .. } = preparation;
        let (is_read, holds_locks) = (self.is_read(), !locked.is_empty());
        let other_answers = Some(encode(if is_read { &Value::Nil } else { &reply }));
        let decision = Decision { id, holds_locks, writers, other_answers, ..Decision::default() };
        let (step, _) = own.into_step(TransactionStep::Decide(decision), timing);
        let transaction = &self.transaction;
        let answer = if holds_locks {
            transaction.decide_with_locks(id, step, locked, &mut self.history).await
        } else {
            propose(&transaction.group, step, transaction.ticket, transaction.epoch, transaction.until).await
        };
        match answer {
            Answer::Reply(Reply::Value(Value::Nil)) if is_read => Answer::Reply(Reply::Value(reply)),
            Answer::Reply(RESTART) => {
                self.history.contended = Some(transaction.operations.key.clone());
                Answer::Reply(RESTART)
            }
            answer => answer,
        }
    }
}
