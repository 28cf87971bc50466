//! Evaluates scripts and published messages on the leader, which then replicates only their effects.
//!
//! A script needs an interpreter, and `PUBLISH` needs the number of subscribers. Only the leader has these.
//! It runs the batch on a copy of its applied state, and proposes each item's writes and reply as
//! [`Effects`]. Applying an entry never runs Lua, so replicas stay identical across releases, even if a
//! script uses the time or random numbers.
//!
//! *Invariant (S1):* effects are applied to exactly the state on which they were evaluated, or not at all.
//! They carry the log index for which they are valid.
//!
//! *Invariant:* an evaluation does not change the tablet. An aborted script leaves no effects, and neither
//! does the transaction that contains it.

mod ahead;
mod calls;
pub(crate) mod host;
mod no_effect;
mod reuse;
mod spread_check;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod tests_of_consumers;
#[cfg(test)]
mod tests_of_costs;
#[cfg(test)]
mod tests_of_large_data;
mod unlogged;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use ahead::Premise;
use ahead::RowsAhead;
use bytes::Bytes;
use calls::Calls;
use dkc_base::ids::Namespace;
use dkc_base::mutant::Mutant;
use dkc_kv::channels::{LeaderQueryKind, Message};
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Capability, Effects, Fault, Key, Operation, Operations, Reply, Value, Write};
use reuse::EvaluatedState;
pub(crate) use reuse::EvaluationSlot;
use unlogged::EvaluationFacts;
pub use unlogged::is_final_for_all_attempts;

use crate::apply::ApplyContext;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::operations::{abort_text, join_answers};
use crate::sessions::{KEPT_VALUE_MAX_BYTES, Verdict};
use crate::table::DECLINED_VALUE;
use crate::watches::is_token;
use crate::{Batch, Item, Outcome, Rows, Tablet};

/// The error that the client of an aborted script receives. The script cannot catch it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptAbort(pub String);

impl ScriptAbort {
    /// Builds the error. `reason` completes the sentence "the script …".
    pub fn because(reason: impl std::fmt::Display) -> ScriptAbort {
        ScriptAbort(format!("ERR the script {reason}; it was ended and has changed nothing"))
    }
}

/// The interface through which a running script uses its tablet.
pub trait Host {
    /// Runs a command for `redis.call`. A failed command returns an error value. `Err` aborts the script.
    fn call(&mut self, args: &[Bytes]) -> Result<Value, ScriptAbort>;
    /// Makes all further writes fail, because the script has the flag `no-writes`.
    fn forbid_writes(&mut self);
    /// Lets the script add data although space has run out, because it has the flag `allow-oom`.
    fn allow_oom(&mut self) {}
    /// Implements `redis.acl_check_cmd`. Returns a boolean, or an error value for an invalid command.
    fn may_call(&self, args: &[Bytes]) -> Value;
}

/// The services that an evaluation needs from the leader.
pub trait Leader {
    /// Runs a script to its end.
    fn run(&self, namespace: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort>;
    /// Returns the error for a write that needs this capability, if the leader must not log one yet.
    fn refusal_of(&self, _capability: Capability) -> Option<String> {
        None
    }
    /// Returns the number of clients that will receive a message.
    fn receivers(&self, namespace: &Namespace, message: &Message) -> u64;
    /// Answers `PUBSUB` for a script. Returns `None` if the leader cannot.
    fn describe_channels(&self, _namespace: &Namespace, _query: &LeaderQueryKind) -> Option<Value> {
        None
    }
    /// Whether the log entry has room and time left for another item after `items`.
    fn takes_more(&self, items: &[Item]) -> bool;
    /// Returns the reason why the namespace accepts no more data, if there is one.
    fn shortage(&self, _namespace: &Namespace) -> Option<Shortage> {
        None
    }
    /// Records that a script has used this key, so that LRU eviction keeps it longer.
    fn note_use(&self, _namespace: &Namespace, _key: &[u8]) {}
}

/// A lack of space. Each variant holds the error for a command that would add data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shortage {
    /// The namespace has used up its quota.
    Quota(String),
    /// The disks of the servers are full.
    Disk(String),
}

/// The result of an evaluation: a batch that is ready to be proposed.
#[derive(Debug, Default)]
pub struct EvaluatedBatch {
    /// The index of the first item of `batch` in the original batch. It is 0 unless the caller has given up
    /// on a stuck script and proposes only that script's error.
    pub first: usize,
    /// The items from `first` onwards, with effects in place of scripts. Later items may be left out.
    pub batch: Batch,
    /// For each item, its answer if that is large and the item only reads. The leader may send it only after
    /// the entry has been applied.
    pub large_answers: Vec<Option<Value>>,
    /// Present if the items may be answered without a log entry.
    pub unlogged: Option<UnloggedResult>,
    /// Whether `batch` ends with an extra item that has no sender, and only ties it to its log index (S1).
    pub has_fence: bool,
    /// Whether the evaluation has kept its state, so that the next one can continue from it.
    pub is_kept: bool,
    /// Present until [`Tablet::adopt`] has accepted an evaluation ahead.
    pub premise: Option<Premise>,
}

/// The result of a batch that changes nothing. Like a read, it may be sent only after the leader has
/// confirmed that it still leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnloggedResult {
    /// The index of the first log entry that the evaluation has not seen.
    pub index: u64,
    /// The outcomes that the entry would have had.
    pub outcomes: Vec<Outcome>,
}

/// A copy of a tablet's in-memory state, on which the leader evaluates one batch.
pub struct Evaluation {
    tablet: Tablet,
    index: u64,
    slot: EvaluationSlot,
    premise: Option<Premise>,
}

impl Batch {
    /// Whether the batch must be skipped at this log index, because it was evaluated for another index (S1).
    pub fn is_void_at(&self, index: u64) -> bool {
        let is_misplaced =
            |item: &Item| matches!(&item.write, Write::Effects(effects) if effects.index != index);
        self.items.iter().any(is_misplaced) && !Mutant::EffectsAtAnyIndex.is_active()
    }
}

impl Item {
    /// Whether the leader must evaluate the item before proposing it, for example because it runs a script,
    /// publishes a message or watches an absent key.
    pub fn needs_evaluation(&self) -> bool {
        self.write.needs_evaluation() || self.absent_watches().next().is_some()
    }

    fn absent_watches(&self) -> impl Iterator<Item = Key> {
        let watched = match &self.write {
            Write::Operations(operations) => operations.watched.as_deref().unwrap_or_default(),
            _ => &[],
        };
        let absent = watched.iter().filter(|(_, version)| is_token(*version));
        absent.map(|(key, _)| Key { namespace: self.write.namespace().clone(), bytes: key.clone() })
    }

    /// Returns a copy in which the `WATCH` token of each absent key is replaced by a version that every
    /// replica can check (see `watches.rs`).
    fn with_watches_resolved(&self, tablet: &Tablet) -> Cow<'_, Item> {
        if self.absent_watches().next().is_none() {
            return Cow::Borrowed(self);
        }
        let mut item = self.clone();
        if let Write::Operations(operations) = &mut item.write {
            let Operations { key: Key { namespace, .. }, watched, .. } = &mut **operations;
            for (key, version) in watched.iter_mut().flatten().filter(|(_, version)| is_token(*version)) {
                let key = Key { namespace: namespace.clone(), bytes: key.clone() };
                *version = tablet.absent_watches.resolve(&key, *version);
            }
        }
        Cow::Owned(item)
    }

    /// Returns an item with the same session data whose write is replaced by these effects.
    pub fn with_effects(&self, index: u64, key: &Key, all: Vec<Operation>, answer: Option<Value>) -> Item {
        let operations = Operations { key: key.clone(), watched: None, all };
        Item { write: Write::Effects(Box::new(Effects { index, operations, answer })), ..*self }
    }
}

impl Tablet {
    pub(crate) fn copy_for(&self, batch: &Batch) -> Tablet {
        let watched = batch.items.iter().flat_map(Item::absent_watches);
        Tablet {
            slots: self.slots.clone(),
            namespaces: self.namespaces.clone(),
            sessions: self.sessions.copy_for(&batch.items),
            sweep_from: None,
            convert_from: self.convert_from.clone(),
            removal: Default::default(),
            census: self.census.copy(),
            recount: self.recount.clone(),
            published: Vec::new(),
            standby: self.standby.clone(),
            links: self.links.clone(),
            transactions: self.transactions.clone(),
            cursors: self.cursors.clone(),
            absent_watches: self.absent_watches.copy_for(watched, self.position()),
            evaluated: Default::default(),
            drafts: Default::default(),
            oversized_calls: self.oversized_calls.clone(),
            ..*self
        }
    }
}

impl Evaluation {
    /// Copies the state that `batch` needs. `index` is the log index after the last entry that the tablet has
    /// applied.
    pub fn new(tablet: &Tablet, batch: &Batch, index: u64) -> Evaluation {
        Evaluation { tablet: tablet.copy_for(batch), index, slot: tablet.evaluated.clone(), premise: None }
    }

    /// Evaluates the batch. `rows` must be the tablet's rows at the time of the copy. After
    /// [`Evaluation::ahead`], the pending entry may be applied to them while the evaluation runs.
    pub fn run<R: Rows>(
        self,
        rows: &R,
        batch: &Batch,
        leader: &dyn Leader,
    ) -> Result<EvaluatedBatch, R::Error> {
        with_any_rows(rows, |stored| match self.premise.as_ref().map(|premise| premise.changes.clone()) {
            None => self.evaluate(stored, batch, leader),
            Some(changes) => self.evaluate(&RowsAhead { stored, changes: &changes }, batch, leader),
        })
    }

    fn evaluate(
        mut self,
        rows: &AnyRows<'_>,
        batch: &Batch,
        leader: &dyn Leader,
    ) -> Result<EvaluatedBatch, RowError> {
        let own = self.tablet.own(rows);
        self.tablet.has_budget = true;
        let mut context = ApplyContext::new(&mut self.tablet, &own);
        context.move_clock(batch.now_ms);
        context.begin_due_flushes();
        // The copy must record the batch's epoch, because that decides whether a flush is admitted. A batch
        // with an old epoch needs a log entry, which refuses it when it is applied.
        let mut needs_entry = !context.is_of_this_epoch(batch.epoch);
        let mut batch_usage = EvaluationFacts::default();
        let mut is_reusable = !needs_entry && !Mutant::RehearsalSkipsWrites.is_active();
        let (mut items, mut large_answers, mut outcomes) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_fence = false;
        for (place, item) in batch.items.iter().enumerate() {
            if context.must_defer(item) || !leader.takes_more(&items) {
                break;
            }
            large_answers.push(None);
            outcomes.push(Outcome::Unknown);
            let item = &*item.with_watches_resolved(context.tablet);
            let operations = match &item.write {
                Write::LoadTable { key, table, keeps_existing: true } => {
                    (needs_entry, is_reusable) = (true, false);
                    has_fence = context.admit(item)? == Verdict::Apply
                        && context.has_only_new_keys(&key.namespace, table)?;
                    if has_fence {
                        let write = Write::LoadTable {
                            key: key.clone(),
                            table: table.clone(),
                            keeps_existing: false,
                        };
                        items.push(Item { write, ..*item });
                        let fence = item.with_effects(self.index, key, Vec::new(), None);
                        items.push(Item {
                            session: 0,
                            sequence: 0,
                            answered_below: 0,
                            is_retry: false,
                            ..fence
                        });
                    } else {
                        items.push(item.with_effects(self.index, key, Vec::new(), Some(DECLINED_VALUE)));
                    }
                    // The copy lacks the table's records and its reply, so no later item can be evaluated.
                    break;
                }
                Write::Operations(operations) if item.write.needs_evaluation() => operations,
                _ => {
                    if !Mutant::RehearsalSkipsWrites.is_active() {
                        outcomes[place] = context.item(item)?;
                    }
                    is_reusable &= !item.write.is_from_driver() && item.write.step().is_none();
                    needs_entry = true;
                    items.push(item.clone());
                    continue;
                }
            };
            let effects = |all, answer| item.with_effects(self.index, &operations.key, all, answer);
            needs_entry |= item.session != 0 && !context.tablet.sessions.contains(item.session);
            if context.admit(item)? != Verdict::Apply {
                needs_entry = true;
                items.push(effects(Vec::new(), None));
                continue;
            }
            context.keep_outcome(item, &Outcome::Unknown);
            let changes_before = context.change_count();
            let (performed, usage) = evaluate_command(&mut context, operations, leader)?;
            // A read removes the expired keys that it finds, which the effects omit. They also merge
            // deletions, which can change the order of key events.
            is_reusable &= performed.is_ok()
                && context.change_count() - changes_before == usage.recorded_changes
                && !context.tablet.events(&operations.key.namespace).is_on();
            needs_entry |= usage.may_write && !item.write.may_be_unlogged();
            match &performed {
                Ok((written, answer)) if written.is_empty() => batch_usage.add(usage, item, answer),
                _ => needs_entry = true,
            }
            match performed {
                Ok((written, answer)) if answer.size_bytes() > KEPT_VALUE_MAX_BYTES => {
                    context.answer_bytes += answer.size_bytes();
                    if usage.may_write {
                        outcomes[place] = Outcome::Reply(Reply::Value(answer.clone()));
                        items.push(effects(written, Some(answer)));
                    } else {
                        large_answers[place] = Some(answer);
                        items.push(effects(written, None));
                    }
                }
                Ok((written, answer)) => {
                    outcomes[place] = Outcome::Reply(Reply::Value(answer.clone()));
                    items.push(effects(written, Some(answer)));
                }
                // Stop here, because the next item must not see the aborted script's changes to the copy.
                Err(ScriptAbort(reason)) => {
                    items.push(effects(Vec::new(), Some(Value::error(reason))));
                    break;
                }
            }
        }
        // A delayed flush that has become due changes rows, so it needs a log entry too.
        needs_entry |= context.changes.writes() > 0 || batch_usage.needs_entry();
        let unlogged = (!needs_entry)
            .then(|| UnloggedResult { index: self.index, outcomes: unlogged::outcomes(&items) });
        let batch = Batch { items, ..*batch };
        let is_kept = needs_entry && is_reusable && can_keep(&mut context, &batch)?;
        if is_kept {
            let (changes, next) = (Arc::new(context.changes.into_changes()), EvaluationSlot::default());
            let state = EvaluatedState { batch: batch.clone(), tablet: self.tablet, changes, outcomes, next };
            *self.slot.lock() = Some(Box::new(state));
        }
        Ok(EvaluatedBatch {
            first: 0,
            batch,
            large_answers,
            unlogged,
            has_fence,
            is_kept,
            premise: self.premise,
        })
    }
}

/// Returns whether the changes are small, and a follower would carry out all writes of the evaluated batch.
fn can_keep<R: Rows>(context: &mut ApplyContext<'_, R>, batch: &Batch) -> Result<bool, R::Error> {
    let mut has_effects = false;
    for item in &batch.items {
        let Write::Effects(effects) = &item.write else { continue };
        if context.refusal(&effects.operations)?.is_some() {
            return Ok(false);
        }
        has_effects = true;
    }
    Ok(has_effects && context.answer_bytes + context.changes.committed_bytes() <= reuse::CHANGES_MAX_BYTES)
}

/// The operations that changed something and the answer, or the reason for an abort.
type EvaluationOutcome = Result<(Vec<Operation>, Value), ScriptAbort>;

/// Evaluates one command or transaction.
fn evaluate_command<R: Rows>(
    context: &mut ApplyContext<'_, R>,
    operations: &Operations,
    leader: &dyn Leader,
) -> Result<(EvaluationOutcome, EvaluationFacts), R::Error> {
    let saw_expiry = unlogged::watches_may_expire(context, operations);
    if let Some(refusal) = context.refusal(operations)? {
        let answer = if let Reply::Value(value) = refusal { value } else { Value::Fault(Fault::TooLarge) };
        return Ok((
            Ok((Vec::new(), answer)),
            EvaluationFacts { may_write: true, saw_expiry, ..EvaluationFacts::default() },
        ));
    }
    if let Some(key) = operations.record_to_read() {
        let found = context.view().find_with_value(key)?;
        let reply = match found.live() {
            Some(_) if found.head().is_some() => Reply::WrongType,
            live => live.cloned().map_or(Reply::NotFound, Reply::Record),
        };
        // This is a `get` that was sent as a write to keep its place in a pipeline. The record may have
        // expired, so it always gets a log entry, which moves the replicated clock (T1).
        let usage = EvaluationFacts { saw_expiry: true, ..EvaluationFacts::default() };
        return Ok((Ok((Vec::new(), dkc_kv::logged_read::pack(reply))), usage));
    }
    context.begin_command();
    context.meter.is_evaluation = true;
    let answer_max_bytes = context.meter.answer_max_bytes;
    let mut calls = Calls::new(context, operations, leader);
    calls.usage.saw_expiry = saw_expiry;
    let (mut bytes, mut sources) = (0, BTreeMap::new());
    let answers = operations.all.iter().map(|operation| {
        let answer = match &operation.act {
            Act::Script(script) if operations.all.len() == 1 => calls.script(script)?,
            Act::Script(script) => {
                let source = sources.entry(&script.digest).or_insert(&script.source);
                calls.script(&Script { source: (*source).clone(), ..(**script).clone() })?
            }
            _ => calls.operation(operation.clone())?,
        };
        bytes += answer.size_bytes();
        match (&operation.act, Value::Fault(Fault::AnswerTooLarge)) {
            (Act::Script(_), _) if bytes > answer_max_bytes => {
                calls.admit_double_answer(bytes).map(|()| answer)
            }
            (_, error) if bytes > answer_max_bytes || answer == error => {
                Err(ScriptAbort(abort_text(operations, &error)))
            }
            _ => Ok(answer),
        }
    });
    let answers: Result<Vec<Value>, ScriptAbort> = answers.collect();
    let usage = calls.usage;
    let written = calls.written()?;
    // An aborted command needs no rollback, because it ends the evaluation and the copy is discarded.
    context.changes.commit();
    Ok((answers.map(|answers| (written, join_answers(operations, answers))), usage))
}
