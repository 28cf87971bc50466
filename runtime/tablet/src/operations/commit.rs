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
use dkc_base::mutant::AnyMutant;
use dkc_kv::codec::Reader;
use dkc_kv::operation::Act;
use dkc_kv::operation::transaction::{ABORTED, AttemptId, COMMITTED, Decision, RESTART, TransactionStep};
use dkc_kv::{Fault, Key, Operations, Reply, Value};

use super::transaction::CommitMode;
use crate::apply::ApplyContext;
use crate::budget::Meter;
use crate::sessions::is_large;
use crate::transactions::{PreparedPart, locks_of, merge_answers};
use crate::{Item, Outcome, Rows};

impl<R: Rows> ApplyContext<'_, R> {
    /// Applies an admitted step, and stores its reply in the session unless the transaction must restart.
    pub fn commit_step(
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
            TransactionStep::Resolve { id, is_committed } => self.resolve_part(*id, *is_committed)?,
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
        let (is_final, outcome) = (reply != RESTART, Outcome::Reply(reply));
        if is_final {
            self.keep_outcome(item, if is_partial { &Outcome::Unknown } else { &outcome });
            self.tablet.has_missed_large_data |=
                (is_partial || is_large(&outcome)) && part.has(Act::changes_data);
        }
        Ok(outcome)
    }

    /// Returns the reply if the part cannot run now, or if a watched key has changed.
    fn refusal_of_part(&mut self, part: &Operations) -> Result<Option<Reply>, R::Error> {
        let Self { tablet, .. } = self;
        let is_free = locks_of(&part.key.namespace, part.named_keys())
            .all(|lock| tablet.slots.contains(&lock.slot) && !tablet.transactions.is_held(lock));
        if is_free { self.refusal(part) } else { Ok(Some(RESTART)) }
    }

    fn prepare_part(&mut self, part: &Operations, id: AttemptId, decider: &Key) -> Result<Reply, R::Error> {
        if self.tablet.transactions.has_prepared(id) {
            return Ok(RESTART);
        }
        if let Some(refusal) = self.refusal_of_part(part)? {
            return Ok(refusal);
        }
        // Changes that are rolled back must not abort the transactions that watch these keys.
        let watches = take(&mut self.tablet.absent_watches);
        let answers = self.run_commands(part, 0, CommitMode::RollBack);
        self.tablet.absent_watches = watches;
        let answers = match answers? {
            Ok(answers) => answers,
            Err(error) => return Ok(Reply::Value(error)),
        };
        let reads = part.commands().iter().filter(|command| !command.act.is_write());
        let watched = part.watched.iter().flatten().filter(|_| !AnyMutant::WatchedKeyNotLocked.is_active());
        let prepared = PreparedPart {
            decider: decider.clone(),
            key: part.key.clone(),
            writes: part.commands().iter().filter(|command| command.act.is_write()).cloned().collect(),
            read_keys: reads
                .flat_map(|read| read.keys())
                .chain(watched.map(|(key, _)| key))
                .cloned()
                .collect(),
            position: self.tablet.next_version(),
            clock_ms: self.tablet.clock_ms(),
            value_max_bytes: self.tablet.value_max_bytes as u64,
        };
        Arc::make_mut(&mut self.tablet.transactions).add_part(id, prepared, &mut self.changes);
        Ok(Reply::Value(Value::Array(answers)))
    }

    fn decide(&mut self, part: &Operations, decision: &Decision) -> Result<Reply, R::Error> {
        let may_be_aborted =
            decision.holds_locks && decision.id.generation != self.tablet.transactions.generation();
        if may_be_aborted && !AnyMutant::DecisionIgnoresAbort.is_active() {
            return Ok(RESTART);
        }
        if let Some(refusal) = self.refusal_of_part(part)? {
            return Ok(refusal);
        }
        let own = match self.run_commands(part, decision.other_bytes as usize, CommitMode::Commit)? {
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

    fn resolve_part(&mut self, id: AttemptId, is_committed: bool) -> Result<Reply, R::Error> {
        let part = Arc::make_mut(&mut self.tablet.transactions).remove_part(id, &mut self.changes);
        let Some(part) = part.filter(|_| is_committed) else { return Ok(Reply::Done) };
        let namespace = &part.key.namespace;
        // A delayed flush cannot wait for locks. It counts as later than the part, and so erases it.
        if self.tablet.namespaces.get(namespace).is_some_and(|state| part.position <= state.flushed_version) {
            return Ok(Reply::Done);
        }
        let now_ms = self.tablet.clock_ms();
        if !AnyMutant::ResolveUsesCurrentClock.is_active() {
            self.tablet.state.clock_ms = part.clock_ms;
        }
        let limit = replace(&mut self.tablet.value_max_bytes, part.value_max_bytes as usize);
        // The part has passed the budget when it was prepared, and must not fail now.
        self.meter = Meter::enforced(self.tablet.value_max_bytes);
        self.meter.is_enforced = false;
        let applied = part.writes.iter().try_for_each(|write| self.command(namespace, write).map(drop));
        (self.tablet.state.clock_ms, self.tablet.value_max_bytes) = (now_ms, limit);
        applied.map(|()| Reply::Done)
    }
}

fn decode<R: Rows>(value: &Bytes) -> Result<Value, R::Error> {
    Ok(Value::decode(&mut Reader::new(value, "answers of a transaction"))?)
}
