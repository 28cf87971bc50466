//! Applies the steps of the commit protocol ([`dkc_kv::operation::transaction`]).
//!
//! *Invariant (N2):* an attempt has one outcome. It commits only in the generation in which it began, and a
//! tablet that reports it as aborted leaves that generation. The decision also stores the client's reply in
//! its session, so at most one attempt of a request commits.
//!
//! *Invariant (N3):* a resolve runs a part on the same values, at the same time and with the same limit as
//! its preparation. It therefore makes the changes that the client's answers describe.

use std::mem::{replace, take};
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::mutant::Mutant;
use dkc_kv::codec::{Reader, pack};
use dkc_kv::operation::Act;
use dkc_kv::operation::evaluated::{CHECKED, Check, Purpose};
use dkc_kv::operation::terms::{OUTDATED, Terms};
use dkc_kv::operation::transaction::{ABORTED, AttemptId, COMMITTED, Decision, RESTART, TransactionStep};
use dkc_kv::{Fault, Key, Operation, Operations, Reply, Value};

use super::key_of;
use super::transaction::CommitMode;
use crate::apply::ApplyContext;
use crate::budget::Meter;
use crate::migrate::OldRule;
use crate::transactions::{PreparedPart, claims_of_operations, locks_of, merge_answers};
use crate::watches::AbsentWatches;
use crate::{Item, Outcome, Rows};

/// No transaction commits for this long before a delayed flush. Each tablet counts the delay from its own
/// clock, so another part's tablet may already have flushed.
const FLUSH_MARGIN_MS: u64 = 1_000;

/// The conditions under which a part runs.
struct Admission {
    clock_ms: u64,
    /// The coordinator's terms with this tablet's findings, unless the tablet ignores them.
    terms: Option<Terms>,
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Applies an admitted step, and stores its reply in the session unless the transaction must restart.
    pub(crate) fn commit_step(
        &mut self,
        item: &Item,
        part: &Operations,
        step: &TransactionStep,
    ) -> Result<Outcome, R::Error> {
        let reply = match step {
            TransactionStep::InNamespace { .. } | TransactionStep::Read => {
                Reply::Value(Value::Fault(Fault::CrossSlot))
            }
            TransactionStep::Prepare { id, decider, .. } => self.prepare_part(part, *id, decider)?,
            TransactionStep::Decide(decision) => self.decide(part, decision)?,
            TransactionStep::Conclude(None) => RESTART,
            TransactionStep::Conclude(Some(value)) => Reply::Value(decode::<R>(value)?),
            TransactionStep::Resolve { id, is_committed } => {
                self.resolve_part(id.in_other_namespace(), *is_committed)?;
                self.resolve_part(*id, *is_committed)?
            }
            TransactionStep::Inquire(id) if self.tablet.transactions.has_committed(*id) => COMMITTED,
            TransactionStep::Inquire(id) => {
                Arc::make_mut(&mut self.tablet.transactions).abort(*id, &mut self.changes);
                ABORTED
            }
            TransactionStep::Forget(id) => {
                Arc::make_mut(&mut self.tablet.transactions).forget(*id, &mut self.changes);
                Reply::Done
            }
        };
        let is_partial = matches!(step, TransactionStep::Decide(Decision { other_answers: None, .. }))
            && matches!(reply, Reply::Value(Value::Array(_)));
        let (is_final, outcome) = (reply != RESTART && reply != OUTDATED, Outcome::Reply(reply));
        if is_final {
            self.keep_outcome(item, if is_partial { &Outcome::Unknown } else { &outcome });
        }
        Ok(outcome)
    }

    /// Fails with the reply if the part cannot run now, or if a watched key has changed.
    fn admit_part(
        &mut self,
        part: &Operations,
        id: AttemptId,
        check: Option<&Check>,
    ) -> Result<Result<Admission, Reply>, R::Error> {
        let commit_before_ms = self.commit_before_ms(&part.key.namespace);
        if commit_before_ms <= self.tablet.clock_ms() {
            return Ok(Err(RESTART));
        }
        if let Some(check) = check {
            self.tablet.drafts.close(id);
            if check.replaces_lock {
                return self.admit_replacement(part, id);
            }
        }
        let tablet = &*self.tablet;
        let (terms, own_ms) =
            (part.terms().filter(|_| !tablet.replays(OldRule::UncheckedParts)), tablet.clock_ms());
        let is_free = locks_of(&part.key.namespace, part.named_keys())
            .all(|lock| tablet.slots.contains(&lock.slot) && !tablet.transactions.is_held(lock));
        let may_flush = terms.and_then(|terms| terms.slots).is_none_or(|slots| {
            slots == (tablet.slots.start().0, tablet.slots.end().0)
                && tablet.transactions.holders(&claims_of_operations(part)).next().is_none()
        });
        if !is_free || !may_flush {
            return Ok(Err(RESTART));
        }
        if let Some(refusal) = self.refusal(part)? {
            return Ok(Err(refusal));
        }
        let Some(Terms { mut timing, slots }) = terms else {
            return Ok(Ok(Admission { clock_ms: own_ms, terms: None }));
        };
        let first_expiry_ms = self.settle_keys(&part.key.namespace, part.named_keys())?;
        timing.include(own_ms, first_expiry_ms.min(commit_before_ms));
        // Any answer of a draft may depend on the attempt's time.
        let stores_time = check.map_or_else(|| part.has(Act::stores_time), |it| it.purpose != Purpose::Lock);
        let is_usable =
            timing.now_ms.abs_diff(own_ms) <= timing.tolerance_ms && timing.now_ms < first_expiry_ms;
        if timing.is_strict && (!timing.is_consistent() || (stores_time && !is_usable)) {
            return Ok(Err(OUTDATED));
        }
        let clock_ms = if stores_time && is_usable { timing.now_ms } else { own_ms };
        Ok(Ok(Admission { clock_ms, terms: Some(Terms { timing, slots }) }))
    }

    /// Returns the time before which a transaction must commit, so that a delayed flush erases all its parts.
    fn commit_before_ms(&self, namespace: &Namespace) -> u64 {
        let is_known = !self.tablet.replays(OldRule::IgnoresDelayedFlush);
        let flush_at_ms = self.tablet.flush_at_ms(namespace).filter(|_| is_known);
        flush_at_ms.map_or(u64::MAX, |at_ms| at_ms.saturating_sub(FLUSH_MARGIN_MS))
    }

    /// Like `admit_part`, for a part whose attempt has locked keys here before its evaluation. Those keys
    /// cannot have expired since, however long the evaluation took.
    fn admit_replacement(
        &mut self,
        part: &Operations,
        id: AttemptId,
    ) -> Result<Result<Admission, Reply>, R::Error> {
        let (tablet, namespace) = (&*self.tablet, &part.key.namespace);
        let (held, added): (Vec<&Bytes>, Vec<&Bytes>) =
            part.named_keys().partition(|key| tablet.transactions.is_locked_by(id, namespace, key));
        let is_free = locks_of(namespace, &added)
            .all(|lock| tablet.slots.contains(&lock.slot) && !tablet.transactions.is_held(lock));
        let lock = tablet.transactions.part(id).filter(|lock| is_free && lock.writes.is_empty());
        let Some((lock, Terms { mut timing, .. })) = lock.zip(part.terms()) else { return Ok(Err(RESTART)) };
        let clock_ms = lock.time_of_evaluation(timing.now_ms, timing.tolerance_ms);
        timing.include(clock_ms, self.commit_before_ms(namespace));
        if !added.is_empty() {
            let first_expiry_ms = self.settle_keys(namespace, added.into_iter())?;
            timing.include(self.tablet.clock_ms(), first_expiry_ms);
        }
        self.at_time(clock_ms, |context| {
            timing.include(clock_ms, context.settle_keys(namespace, held.into_iter())?);
            Ok(match context.refusal(part)? {
                Some(refusal) => Err(refusal),
                None if timing.is_strict && !timing.is_consistent() => Err(OUTDATED),
                None => Ok(Admission { clock_ms, terms: Some(Terms { timing, slots: None }) }),
            })
        })
    }

    /// Removes the expired data of a part's keys, so that an earlier time cannot bring it back (T1).
    /// Returns the earliest expiry time of the rest.
    fn settle_keys<'k>(
        &mut self,
        namespace: &Namespace,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> Result<u64, R::Error> {
        let mut first_ms = u64::MAX;
        if self.tablet.expiry_not_before_ms.is_some() {
            for key in keys {
                self.settle(namespace, key)?;
                let found = self.view().find_without_value(&key_of(namespace, key))?;
                first_ms =
                    first_ms.min(found.present().and_then(|present| present.due_ms()).unwrap_or(u64::MAX));
            }
        }
        Ok(first_ms)
    }

    fn at_time<T>(&mut self, clock_ms: u64, run: impl FnOnce(&mut Self) -> T) -> T {
        let own_ms = replace(&mut self.tablet.state.clock_ms, clock_ms);
        let result = run(self);
        self.tablet.state.clock_ms = own_ms;
        result
    }

    /// Runs a part and rolls it back. Returns its answers, or the reply if it must not commit.
    fn try_part(
        &mut self,
        part: &Operations,
        check: Option<&Check>,
    ) -> Result<Result<Vec<Value>, Reply>, R::Error> {
        let Some(check) = check else {
            return Ok(self.run_commands(part, 0, CommitMode::RollBack)?.map_err(Reply::Value));
        };
        let passes = check.purpose == Purpose::Lock
            || self.run_checked(part, check, CommitMode::RollBack, Mutant::AnswersNotCompared)?;
        Ok(if passes { Ok(vec![CHECKED]) } else { Err(RESTART) })
    }

    fn check_of(&self, part: &Operations) -> Option<Check> {
        part.check().filter(|_| !self.tablet.replays(OldRule::UncheckedParts))
    }

    fn prepare_part(&mut self, part: &Operations, id: AttemptId, decider: &Key) -> Result<Reply, R::Error> {
        let check = self.check_of(part);
        let check = check.as_ref();
        if self.tablet.transactions.has_prepared(id) != check.is_some_and(|check| check.replaces_lock) {
            return Ok(RESTART);
        }
        let Admission { clock_ms, terms } = match self.admit_part(part, id, check)? {
            Ok(admission) => admission,
            Err(refusal) => return Ok(refusal),
        };
        // Changes that are rolled back must not abort the transactions that watch these keys.
        let watches = take(&mut self.tablet.absent_watches);
        let answers = self.at_time(clock_ms, |context| context.try_part(part, check));
        self.tablet.absent_watches = watches;
        let mut answers = match answers? {
            Ok(answers) => answers,
            Err(reply) => return Ok(reply),
        };
        let commits = check.is_none_or(|check| check.purpose == Purpose::Commit);
        let is_applied = |command: &&Operation| commits && command.act.is_write();
        let reads = part.commands().iter().filter(|command| !is_applied(command));
        let watched = part.watched.iter().flatten().filter(|_| !Mutant::WatchedKeyNotLocked.is_active());
        let prepared = PreparedPart {
            decider: decider.clone(),
            key: part.key.clone(),
            writes: part.commands().iter().filter(is_applied).cloned().collect(),
            read_keys: reads
                .flat_map(|read| read.keys())
                .chain(watched.map(|(key, _)| key))
                .cloned()
                .collect(),
            position: self.tablet.next_version(),
            clock_ms,
            value_max_bytes: self.tablet.value_max_bytes as u64,
        };
        let transactions = Arc::make_mut(&mut self.tablet.transactions);
        transactions.remove_part(id, &mut self.changes);
        transactions.add_part(id, prepared, &mut self.changes);
        if terms.is_some_and(|terms| terms.slots.is_some()) && !Mutant::FlushLocksNoNamespace.is_active() {
            transactions.lock_namespace(id, &part.key.namespace, &mut self.changes);
        }
        answers.extend(terms.map(|terms| Value::Text(pack(&terms.timing))));
        Ok(Reply::Value(Value::Array(answers)))
    }

    fn decide(&mut self, part: &Operations, decision: &Decision) -> Result<Reply, R::Error> {
        let may_be_aborted =
            decision.holds_locks && decision.id.generation != self.tablet.transactions.generation();
        if may_be_aborted && !Mutant::DecisionIgnoresAbort.is_active() {
            return Ok(RESTART);
        }
        let check = self.check_of(part);
        let Admission { clock_ms, .. } = match self.admit_part(part, decision.id, check.as_ref())? {
            Ok(admission) => admission,
            Err(refusal) => return Ok(refusal),
        };
        if let Some(check) = check {
            return self.at_time(clock_ms, |context| context.decide_evaluated(part, decision, &check));
        }
        let other_bytes = decision.other_bytes as usize;
        let own =
            self.at_time(clock_ms, |context| context.run_commands(part, other_bytes, CommitMode::Commit));
        let own = match own? {
            Ok(own) => own,
            Err(error) => return Ok(Reply::Value(error)),
        };
        if !decision.writers.is_empty() {
            let transactions = Arc::make_mut(&mut self.tablet.transactions);
            transactions.commit(decision.id, &part.key, &decision.writers, &mut self.changes);
        }
        Ok(Reply::Value(Value::Array(
            match decision.other_answers.as_ref().map(decode::<R>).transpose()? {
                Some(Value::Array(others)) => merge_answers(own, &decision.positions, others),
                _ => own,
            },
        )))
    }

    fn decide_evaluated(
        &mut self,
        part: &Operations,
        decision: &Decision,
        check: &Check,
    ) -> Result<Reply, R::Error> {
        let reply = decision.other_answers.as_ref().map_or(Ok(Value::Nil), decode::<R>)?;
        let mutant = Mutant::DecisionIgnoresAnswers;
        // Changes that are rolled back must not abort the transactions that watch these keys.
        let watches = replace(&mut self.tablet.absent_watches, AbsentWatches::recording());
        let commits = check.purpose == Purpose::Commit;
        let ending = if commits { CommitMode::Commit } else { CommitMode::RollBack };
        let is_same = self.run_checked(part, check, ending, mutant);
        let written = replace(&mut self.tablet.absent_watches, watches);
        if !is_same? {
            return Ok(RESTART);
        }
        if commits {
            self.tablet.absent_watches.note_writes_of(written);
        }
        let transactions = Arc::make_mut(&mut self.tablet.transactions);
        transactions.remove_part(decision.id, &mut self.changes);
        if !decision.writers.is_empty() {
            transactions.commit(decision.id, &part.key, &decision.writers, &mut self.changes);
        }
        Ok(Reply::Value(reply))
    }

    fn resolve_part(&mut self, id: AttemptId, is_committed: bool) -> Result<Reply, R::Error> {
        let part = Arc::make_mut(&mut self.tablet.transactions).remove_part(id, &mut self.changes);
        let Some(part) = part.filter(|_| is_committed) else { return Ok(Reply::Done) };
        let namespace = &part.key.namespace;
        // A delayed flush cannot wait for locks. It counts as later than the part, and so erases it.
        if self.tablet.namespaces.get(namespace).is_some_and(|state| part.position <= state.flushed_version) {
            return Ok(Reply::Done);
        }
        let clock_ms =
            if Mutant::ResolveUsesCurrentClock.is_active() { self.tablet.clock_ms() } else { part.clock_ms };
        let limit = replace(&mut self.tablet.value_max_bytes, part.value_max_bytes as usize);
        // The part has passed the budget when it was prepared, and must not fail now.
        self.meter = Meter::enforced(self.tablet.value_max_bytes);
        self.meter.is_enforced = false;
        let applied = self.at_time(clock_ms, |context| {
            part.writes.iter().try_for_each(|write| context.command(namespace, write).map(drop))
        });
        self.tablet.value_max_bytes = limit;
        applied.map(|()| Reply::Done)
    }
}

fn decode<R: Rows>(value: &Bytes) -> Result<Value, R::Error> {
    Ok(Value::decode(&mut Reader::new(value, "answers of a transaction"))?)
}
