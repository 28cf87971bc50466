//! Drives one transaction through its attempts, until it has a reply or its deadline has passed.
//!
//! *Invariant (X1):* every reply to a transaction that writes passes through the client's session in the
//! deciding tablet. A retry therefore gets the reply of the attempt that has committed, even if its own
//! attempt finds a watched key changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::GroupId;
use dkc_cluster::wire::Answer;
use dkc_kv::operation::Act;
use dkc_kv::operation::terms::{OUTDATED, Timing};
use dkc_kv::operation::transaction::{AttemptId, Decision, RESTART, TransactionStep};
use dkc_kv::standby::Mode;
use dkc_kv::{Fault, Key, Operations, Refusal, Reply, Value, Write};
use dkc_platform::retry::backoff;
use dkc_platform::{random, task};
use dkc_raft::respond::WriteClaim;
use dkc_raft::{Group, QueuedWrite, ReplySender};
use dkc_router::{Placement, Router};
use dkc_tablet::transactions::{Transactions, claims_of_operations, merge_answers};
use dkc_tablet::{Item, abort_text};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::answer_room::AnswerMemory;
use super::parts::{Part, divide};
use super::preparation::{Obstacle, Preparation};
use super::steps::{inquire, resolve};

/// How long an attempt holds locks while it waits for any tablet. It then releases them, so that a slow or
/// unavailable tablet does not block healthy ones. The time doubles whenever it runs out.
pub(crate) const LOCK_HOLD_TIMEOUT: Duration = Duration::from_millis(500);
/// The first restart is immediate. The pause before later ones doubles from the first to the second value.
pub(crate) const RESTART_PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));
/// How far the time of an attempt may be from a tablet's clock. A large transaction adds its overtime.
pub(crate) const TIME_TOLERANCE: Duration = Duration::from_secs(1);
/// After this many restarts for a later time, the parts may disagree about it. Keys that expire constantly,
/// or a wrong clock, would otherwise starve the transaction.
const OUTDATED_ATTEMPTS_MAX: u32 = 2;
/// The deadline for deleting a commit record. After a failure, the recovery deletes it.
const FORGET_TIMEOUT: Duration = Duration::from_secs(1);
/// A commit record waits at most this long for its tablet's next decision, whose entry then deletes it. A
/// separate entry would delay the next transaction by a sync. Markers and splits wait for the deletion.
const FORGET_DELAY_MAX: Duration = Duration::from_millis(20);
/// The extra time for preparing a large transaction, such as the `MOVE` of a million elements. The slave
/// waits for it beyond its deadline, as it does for any slow write.
const PREPARE_TIME_PER_128_KIB: Duration = Duration::from_secs(1);
pub(crate) const OVERTIME_MAX: Duration = Duration::from_secs(60);

/// The attempts that this server is coordinating, each with its deadline.
pub(crate) type RunningAttempts = Arc<Mutex<BTreeMap<AttemptId, Instant>>>;

/// The steps that delete the commit records of resolved attempts, by their deciding tablet.
#[derive(Clone, Default)]
pub(crate) struct PendingDeletions(Arc<Mutex<BTreeMap<GroupId, Vec<Operations>>>>);

impl PendingDeletions {
    fn add(&self, group: &Group, step: Operations) {
        self.0.lock().entry(group.id).or_default().push(step);
    }

    fn propose(&self, group: &Group, epoch: u32) {
        let steps = self.0.lock().remove(&group.id);
        for step in steps.into_iter().flatten() {
            let (respond, _) = ReplySender::task();
            group.write(queued(step, Ticket::default(), epoch, Instant::now() + FORGET_TIMEOUT, respond));
        }
    }
}

/// The fields with which the client's session identifies a write.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ticket {
    pub session: u64,
    pub sequence: u64,
    pub answered_below: u64,
    pub is_retry: bool,
}

/// One client's transaction at the leader of its deciding tablet.
pub(crate) struct Transaction {
    pub operations: Operations,
    pub ticket: Ticket,
    pub group: Arc<Group>,
    pub epoch: u32,
    pub until: Instant,
    /// The part of the time before `until` that the transaction gets because it is large.
    pub overtime: Duration,
    pub answer_max_bytes: usize,
    pub room: Arc<AnswerMemory>,
    pub router: Router,
    pub running: RunningAttempts,
    pub deletions: PendingDeletions,
}

/// The state that a transaction keeps between its attempts.
pub(crate) struct RetryState {
    /// The id of the next attempt, without its generation.
    next: AttemptId,
    /// The part that the next attempt prepares first. It may wait for any lock, because it holds none.
    pub contended: Option<Key>,
    pub patience: Duration,
    pub outdated_attempts: u32,
}

impl RetryState {
    pub(crate) fn new(transaction: &Transaction) -> RetryState {
        let (began_ms, nonce) = (transaction.group.clock.now_ms(), random::unique_u64());
        RetryState {
            next: AttemptId { began_ms, nonce, ..AttemptId::default() },
            contended: None,
            patience: LOCK_HOLD_TIMEOUT + transaction.overtime,
            outdated_attempts: 0,
        }
    }

    /// See [`Timing::is_strict`].
    pub(crate) fn is_strict(&self) -> bool {
        self.outdated_attempts < OUTDATED_ATTEMPTS_MAX
    }
}

pub(crate) fn overtime_for(bytes: usize) -> Duration {
    OVERTIME_MAX.min(PREPARE_TIME_PER_128_KIB * (bytes >> 17) as u32)
}

pub(crate) fn encode(value: &Value) -> Bytes {
    let mut out = BytesMut::new();
    value.encode(&mut out);
    out.freeze()
}

pub(crate) fn queued(
    step: Operations,
    ticket: Ticket,
    epoch: u32,
    until: Instant,
    respond: ReplySender,
) -> QueuedWrite {
    let Ticket { session, sequence, answered_below, is_retry } = ticket;
    let item = Item { session, sequence, answered_below, is_retry, write: Write::Operations(Box::new(step)) };
    QueuedWrite::new(item, epoch, until, respond)
}

pub(crate) async fn propose(
    group: &Group,
    step: Operations,
    ticket: Ticket,
    epoch: u32,
    until: Instant,
) -> Answer {
    let (respond, answer) = ReplySender::task();
    group.write(queued(step, ticket, epoch, until, respond));
    answer.await.unwrap_or(Answer::Unknown)
}

impl Transaction {
    pub(crate) fn too_large(&self) -> Value {
        Value::error(abort_text(&self.operations, &Value::Fault(Fault::AnswerTooLarge)))
    }

    pub(crate) async fn placement(&self) -> Option<Placement> {
        if self.router.placement().is_none() {
            self.router.tablets().await.ok()?;
        }
        self.router.placement()
    }

    pub(crate) async fn parts(&self) -> Option<(Part, Vec<Part>)> {
        let placement = self.placement().await?;
        if self.operations.has(Act::is_flush) {
            let ring = self.router.ring().borrow().clone()?;
            let all =
                ring.tablets.iter().map(|place| (place.tablet, (place.first_slot.0, place.last_slot.0)));
            return Some(divide(&self.operations, |key| ring.route(key).tablet, all.collect()));
        }
        Some(divide(&self.operations, |key| placement.tablet_of(key), BTreeMap::new()))
    }

    /// Returns the answer if the transaction needs no attempt.
    pub(crate) async fn open(&self) -> Option<Answer> {
        let machine = &self.group.machine;
        // This step finds the reply for a retry, and the refusal of a cluster that is not a primary. It also
        // starts a new session, without which the outcome of a retry would be unknown.
        let Ticket { session, answered_below, is_retry, .. } = self.ticket;
        let is_new_session = session != 0 && answered_below <= 1;
        if is_retry || is_new_session || machine.mode() != Mode::Primary {
            return Some(self.conclude(None).await).filter(|answer| *answer != Answer::Reply(RESTART));
        }
        None
    }

    /// Waits for the backoff and returns the id of the next attempt. Returns the client's answer instead if
    /// no further attempt is allowed.
    pub(crate) async fn next_attempt(&self, history: &mut RetryState) -> Result<AttemptId, Answer> {
        let (id, machine) = (history.next, &self.group.machine);
        history.next.number += 1;
        if let Some(doublings) = id.number.checked_sub(2) {
            sleep(backoff(RESTART_PAUSES.0, doublings, RESTART_PAUSES.1)).await;
        }
        if self.until <= Instant::now()
            || machine.serving_instead_of(&self.operations.key.namespace).is_some()
        {
            return Err(Answer::Busy);
        }
        if !self.group.is_leader() {
            return Err(self.group.not_leader(self.group.leader()));
        }
        Ok(AttemptId { generation: machine.with_transactions(Transactions::generation), ..id })
    }

    /// Runs a transaction with locks.
    pub(crate) async fn commit(&self) -> Answer {
        if let Some(answer) = self.open().await {
            return answer;
        }
        let mut history = RetryState::new(self);
        loop {
            let id = match self.next_attempt(&mut history).await {
                Ok(id) => id,
                Err(answer) => return answer,
            };
            self.running.lock().insert(id, self.until);
            let answer = self.attempt(id, &mut history).await;
            self.running.lock().remove(&id);
            match answer {
                Answer::Reply(RESTART) => {}
                Answer::Reply(OUTDATED) => history.outdated_attempts += 1,
                answer => return answer,
            }
        }
    }

    pub(crate) async fn conclude(&self, reply: Option<&Value>) -> Answer {
        let step = TransactionStep::Conclude(reply.map(encode)).at(self.operations.key.clone());
        propose(&self.group, step, self.ticket, self.epoch, self.until).await
    }

    async fn attempt(&self, id: AttemptId, history: &mut RetryState) -> Answer {
        let Some((own, others)) = self.parts().await else { return Answer::Busy };
        // Locking the other parts again is futile while an older transaction holds one of these keys.
        if id.number > 0
            && !self.group.await_unlocked(&claims_of_operations(&own.operations), self.until).await
        {
            return Answer::Busy;
        }
        let writers = others.iter().filter(|part| part.operations.is_write());
        let writers = writers.map(|part| part.operations.key.clone()).collect();
        let tolerance_ms = (TIME_TOLERANCE + self.overtime).as_millis() as u64;
        let timing = Timing::new(self.group.clock.now_ms(), tolerance_ms, history.is_strict());
        let (mut preparation, count) = (Preparation::new(self.router.clone(), id, timing), others.len());
        let Err(obstacle) = self.prepare(&mut preparation, others, history).await else {
            return self.decide(id, own, writers, preparation, history).await;
        };
        preparation.abort();
        self.answer_after(obstacle, count, history).await
    }

    /// Ends an attempt with `count` parts, whose locks are released.
    pub(crate) async fn answer_after(
        &self,
        obstacle: Obstacle,
        count: usize,
        history: &mut RetryState,
    ) -> Answer {
        match obstacle {
            Obstacle::Contended(key) => {
                history.contended = Some(key);
                Answer::Reply(RESTART)
            }
            Obstacle::Outdated => Answer::Reply(OUTDATED),
            Obstacle::NoRoom(bytes) => {
                self.room.reserve(bytes * count, self.until).await;
                Answer::Reply(RESTART)
            }
            Obstacle::Final(reply) => self.conclude(Some(&reply)).await,
            Obstacle::Refused(reason) => Transaction::refusal_of_part(reason),
        }
    }

    pub(crate) fn refusal_of_part(reason: String) -> Answer {
        // Only the deciding tablet may give these refusals, because it knows of earlier attempts.
        if let Refusal::Fenced | Refusal::ReadOnly = Refusal::of(&reason) {
            Answer::Busy
        } else {
            Answer::Refused(reason)
        }
    }

    pub(crate) async fn prepare(
        &self,
        preparation: &mut Preparation,
        mut parts: Vec<Part>,
        history: &mut RetryState,
    ) -> Result<(), Obstacle> {
        let (decider, is_alone) = (&self.operations.key, parts.len() == 1);
        let is_first = |part: &mut Part| is_alone || history.contended.as_ref() == Some(&part.operations.key);
        if preparation.locked.is_empty() {
            preparation
                .add(parts.extract_if(.., is_first).collect(), decider, &self.room, self.until)
                .await?;
        }
        let until = self.until.min(Instant::now() + history.patience);
        let prepared = preparation.add(parts, decider, &self.room, until).await;
        if prepared.is_err() && until <= Instant::now() {
            history.patience *= 2;
        }
        if preparation.answers.bytes > self.answer_max_bytes {
            Err(Obstacle::Final(self.too_large()))
        } else if self.operations.step().is_some()
            && let Some(error) = preparation.answers.first_error()
        {
            // `MOVE` must keep its source if the other namespace does not accept the value.
            Err(Obstacle::Final(error.clone()))
        } else {
            prepared
        }
    }

    async fn decide(
        &self,
        id: AttemptId,
        own: Part,
        writers: Vec<Key>,
        preparation: Preparation,
        history: &mut RetryState,
    ) -> Answer {
        let Preparation { locked, answers, timing, .. } = preparation;
        let (other_bytes, others) = (answers.bytes, answers.in_order());
        let decision = Decision {
            id,
            holds_locks: !locked.is_empty(),
            writers,
            positions: own.positions.clone(),
            other_answers: Some(encode(&Value::Array(others.clone()))),
            other_bytes: other_bytes as u64,
        };
        let step = TransactionStep::Decide(decision);
        // The only part of a transaction needs terms only for a flush.
        let (step, positions) = if locked.is_empty() && own.slots.is_none() {
            (own.operations.with_step(step), own.positions)
        } else {
            own.into_step(step, timing)
        };
        let answer = if locked.is_empty() {
            propose(&self.group, step, self.ticket, self.epoch, self.until).await
        } else {
            self.decide_with_locks(id, step, locked, history).await
        };
        match answer {
            Answer::Reply(Reply::Value(Value::Array(answers))) if answers.len() == positions.len() => {
                Answer::Reply(Reply::Value(Value::Array(merge_answers(answers, &positions, others))))
            }
            answer => answer,
        }
    }

    /// Proposes the decision, and releases the locks. A decision that stays queued for too long is withdrawn.
    pub(crate) async fn decide_with_locks(
        &self,
        id: AttemptId,
        step: Operations,
        locked: Vec<Key>,
        history: &mut RetryState,
    ) -> Answer {
        let claim = WriteClaim::default();
        let (respond, mut receiver) = ReplySender::withdrawable(claim.clone());
        self.group.write(queued(step, self.ticket, self.epoch, self.until, respond));
        self.deletions.propose(&self.group, self.epoch);
        let received = match timeout(history.patience, &mut receiver).await {
            Ok(received) => received,
            Err(_) if claim.take() => {
                drop(resolve(&self.router, id, false, locked));
                history.patience *= 2;
                // Locking the parts again is futile until the proposer has reached the withdrawn decision.
                drop(receiver.await);
                return Answer::Reply(RESTART);
            }
            Err(_) => receiver.await,
        };
        let answer = received.unwrap_or(Answer::Unknown);
        self.finish(id, locked, &answer);
        answer
    }

    /// Resolves the parts in the background, after the decision got this answer.
    fn finish(&self, id: AttemptId, locked: Vec<Key>, answer: &Answer) {
        let (router, decider) = (self.router.clone(), self.operations.key.clone());
        if !matches!(answer, Answer::Reply(_) | Answer::Busy) {
            self.running.lock().remove(&id);
            task::spawn(async move {
                if let Ok(Some(is_committed)) = inquire(&router, id, decider).await {
                    drop(resolve(&router, id, is_committed, locked));
                }
            });
            return;
        }
        // The session may have returned an earlier attempt's reply, so check the commit record instead.
        let is_committed = self.group.machine.with_transactions(|all| all.has_committed(id));
        let resolved = resolve(&router, id, is_committed, locked);
        if !is_committed {
            return;
        }
        let (group, epoch, deletions) = (self.group.clone(), self.epoch, self.deletions.clone());
        let started = Instant::now();
        task::spawn(async move {
            if resolved.await.is_ok() {
                deletions.add(&group, TransactionStep::Forget(id).at(decider));
                // The next decision follows an evaluation and a prepare, which each take about as long.
                tokio::time::sleep(FORGET_DELAY_MAX.min(2 * started.elapsed())).await;
                deletions.propose(&group, epoch);
            }
        });
    }
}
