//! Executes the Redis commands ([`dkc_kv::operation`]), with one module for each data type.
//!
//! Reads are methods of [`View`], and writes are methods of [`ApplyContext`].
//!
//! *Invariant (E1):* a command that returns an error has changed nothing. Operations check their arguments
//! before their first change. If one fails later, or exceeds the budget, `transaction` rolls the command
//! back.

mod collection;
mod commit;
mod compound;
pub(crate) mod compound_writes;
mod conversion;
mod draft;
mod events;
pub(crate) mod feed;
mod hash;
mod key;
mod list;
mod load;
mod namespace;
mod read_stamp;
mod referenced_trim;
mod set;
pub(crate) mod simple_acts;
mod sorted_set;
mod stream;
mod string;
#[cfg(test)]
mod tests;
mod transaction;
mod value;
pub(crate) mod whole_value;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::channels::PublishedMessage;
use dkc_kv::codec::unpack;
use dkc_kv::operation::transaction::RESTART;
use dkc_kv::operation::{Act, FieldAct, GeoAct, HyperLogLogAct, NamespaceAct, Operation, Operations};
use dkc_kv::{Fault, Key, Read, Reply, Value};
pub(crate) use key::{PatternTarget, pattern_target};
pub(crate) use stream::READ_GROUP_SUFFIX;
pub use transaction::abort_text;
pub(crate) use transaction::{Step, reports_limit};

use crate::apply::ApplyContext;
use crate::budget::{ANSWER_MAX_BYTES, ELEMENTS_MAX, Meter, answer_max_bytes};
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::migrate::OldRule;
use crate::overlay::Overlay;
use crate::stop::{ActResult, EarlyExit};
use crate::transactions::is_in_one_slot;
use crate::view::View;
use crate::{Rows, Tablet};

fn fault<T, E>(fault: Fault) -> Result<T, EarlyExit<E>> {
    Err(EarlyExit::Fault(fault))
}

fn refuse<T, E>(message: impl Into<String>) -> Result<T, EarlyExit<E>> {
    Err(EarlyExit::Refused(message.into()))
}

/// Returns the internal error for an action whose `is_write` disagrees with the code that carries it out.
/// The matches that call it name every action, so that a new action without an arm does not compile.
fn misrouted_error<T, E>() -> Result<T, EarlyExit<E>> {
    refuse("ERR internal error: a read was taken for a write, or a write for a read; please report this")
}

/// Answers operations that change nothing. Once their answers exceed the memory budget, the rest get an
/// error. A `WATCH` of an absent key also makes this replica remember the key (see `watches.rs`).
pub(crate) fn read<R: Rows>(tablet: &Tablet, rows: &R, operations: &Operations) -> Result<Reply, R::Error> {
    read_metered(tablet, rows, operations, &Meter::enforced(tablet.value_max_bytes), false)
}

/// With `fails_when_exceeded`, the whole reply is [`Reply::TooLarge`] as soon as the operations exceed the
/// meter.
fn read_metered<R: Rows>(
    tablet: &Tablet,
    rows: &R,
    operations: &Operations,
    meter: &Meter,
    fails_when_exceeded: bool,
) -> Result<Reply, R::Error> {
    let changes = Overlay::default();
    let view = View { tablet, rows, changes: &changes, meter, cursors: Some(&tablet.cursors) };
    let is_part = operations.step().is_some();
    if is_part && !tablet.has_all_keys(operations) {
        return Ok(RESTART);
    }
    if is_part && let Some(call) = operations.draft_call() {
        return view.call_draft(operations, call, fails_when_exceeded);
    }
    if !is_part && !is_in_one_slot(operations) {
        return Ok(Reply::Value(Value::Fault(Fault::CrossSlot)));
    }
    let namespace = &operations.key.namespace;
    if let Some(key) = operations.key_to_watch() {
        let key = key_of(namespace, key);
        let version = match view.version(&key)? {
            0 => tablet.absent_watches.watch(&key, tablet.position(), tablet.clock_ms()),
            version => version,
        };
        return Ok(Reply::Value(join_answers(operations, vec![Value::Integer(version as i64)])));
    }
    let (mut answers, mut bytes) = (Vec::with_capacity(operations.all.len()), 0);
    let mut branches = namespace::KnownBranches::new();
    for operation in operations.commands() {
        let mut answer = Value::Fault(Fault::AnswerTooLarge);
        if bytes <= meter.answer_max_bytes {
            view.note_if_oversized(namespace, operation)?;
            meter.reset();
            let value = meter.answer(match operation.act {
                Act::Namespace(NamespaceAct::RandomKey { seed }) => {
                    view.random_key(namespace, seed, &mut branches).map(Value::of)
                }
                _ => view.operation(namespace, operation),
            })?;
            bytes += if meter.is_exceeded() { meter.answer_max_bytes + 1 } else { value.size_bytes() };
            if bytes <= meter.answer_max_bytes || meter.is_exceeded() {
                answer = value;
            }
        }
        if fails_when_exceeded && (meter.is_exceeded() || answer == Value::Fault(Fault::AnswerTooLarge)) {
            return Ok(Reply::TooLarge);
        }
        answers.push(answer);
    }
    if is_part {
        answers.push(view.read_stamp(operations)?);
    }
    Ok(Reply::Value(join_answers(operations, answers)))
}

impl Tablet {
    /// Like [`Tablet::read`], but replies [`Reply::TooLarge`] as soon as Redis operations have loaded or
    /// answered more than `bytes_max`. A limit above the usual budget of an answer has no effect.
    pub fn read_with_size_limit<R: Rows>(
        &self,
        rows: &R,
        read: &Read,
        epoch: u32,
        bytes_max: usize,
    ) -> Result<Option<Reply>, R::Error> {
        let is_here = |key: &Key| self.slots().contains(&slot_of(&key.namespace, &key.bytes));
        match read {
            Read::Operations(operations) if bytes_max <= ANSWER_MAX_BYTES && is_here(&operations.key) => {
                let meter = Meter::limited_to(bytes_max);
                with_any_rows(rows, |rows| self.answer_metered(rows, operations, &meter)).map(Some)
            }
            _ => self.read(rows, read, epoch),
        }
    }

    /// Returns whether all keys are in this tablet. A coordinator may not know of a split yet.
    fn has_all_keys(&self, part: &Operations) -> bool {
        part.named_keys().all(|key| self.slots.contains(&slot_of(&part.key.namespace, key)))
    }

    /// This is not generic, so that the operations are compiled only once.
    fn answer_metered(&self, rows: &AnyRows<'_>, all: &Operations, meter: &Meter) -> Result<Reply, RowError> {
        read_metered(self, &self.own(rows), all, meter, true)
    }
}

/// Returns an array of the answers for a transaction, or the only answer for a single command.
pub(crate) fn join_answers(operations: &Operations, mut answers: Vec<Value>) -> Value {
    match operations.watched {
        Some(_) => Value::Array(answers),
        None => answers.pop().unwrap_or(Value::Nil),
    }
}

pub(crate) fn key_of(namespace: &Namespace, bytes: &Bytes) -> Key {
    Key { namespace: namespace.clone(), bytes: bytes.clone() }
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Carries out one operation, and publishes its key events. `settle` must already have removed the
    /// expired data of its keys.
    fn execute_and_notify(
        &mut self,
        namespace: &Namespace,
        operation: &Operation,
    ) -> Result<Value, R::Error> {
        if !operation.act.is_write() {
            return self.meter.answer(self.view().operation(namespace, operation));
        }
        let has_own_events = operation.act.is_composed() || matches!(operation.act, Act::DeleteEntries(_));
        let glances = if self.tablet.events(namespace).is_on() && !has_own_events {
            self.key_snapshots(namespace, operation)?
        } else {
            Vec::new()
        };
        let ran = self.operation(namespace, operation);
        let value = self.meter.answer(ran)?;
        // The keys of an `MSET` publish their events one key at a time, like separate commands.
        for glances in glances.chunks(if matches!(operation.act, Act::String(_)) { 1 } else { usize::MAX }) {
            glances
                .iter()
                .try_for_each(|(key, before)| self.notify_new(key, *before, Some(&operation.act)))?;
            glances.iter().try_for_each(|(key, before)| self.notify_operation(operation, key, *before))?;
        }
        Ok(value)
    }

    #[inline]
    fn may_have_expired(&self) -> bool {
        self.tablet.expiry_not_before_ms.is_some_and(|at_ms| at_ms <= self.tablet.clock_ms())
    }

    /// Removes a key if it has expired, or else its expired fields, and publishes the events. It does nothing
    /// before the tablet has used `Capability::Settings`, which introduced both key events and expiring
    /// fields.
    pub(crate) fn settle(&mut self, namespace: &Namespace, key: &Bytes) -> Result<(), R::Error> {
        let now_ms = self.tablet.clock_ms();
        if self.tablet.replays(OldRule::NoKeyEvents) || !self.may_have_expired() {
            return Ok(());
        }
        let key = key_of(namespace, key);
        let found = self.find_row(&key)?;
        match found.present.as_ref().filter(|present| present.due_ms().is_some_and(|at_ms| at_ms <= now_ms)) {
            Some(present) if present.is_live => {
                // Expiry must succeed however many fields are due, so it has no budget.
                let meter = std::mem::replace(&mut self.meter, Meter::unenforced());
                let before = self.changes.pending_bytes();
                let ran = self.remove_due_fields(&key);
                self.expired_bytes += self.changes.pending_bytes().saturating_sub(before);
                self.meter = meter;
                self.meter.answer(ran)?;
            }
            Some(present) => {
                if present.is_counted {
                    self.notify(&key, 'x', "expired");
                }
                self.remove(found);
            }
            None => {}
        }
        Ok(())
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn operation(&mut self, namespace: &Namespace, operation: &Operation) -> ActResult<Value, R> {
        let key = key_of(namespace, &operation.key);
        match &operation.act {
            Act::String(act) => self.string(&key, act),
            Act::Key(act) => self.key(&key, act),
            Act::List(act) => self.list(&key, act),
            Act::Hash(act) => self.hash(&key, act),
            Act::Set(act) => self.set(&key, act),
            Act::SortedSet(act) => self.sorted_set(&key, act),
            Act::Stream(act) => self.stream(&key, act),
            Act::Publish(message) => {
                let position = self.tablet.next_version();
                self.tablet.published.push(PublishedMessage {
                    position,
                    namespace: key.namespace,
                    message: message.clone(),
                });
                Ok(Value::Integer(0))
            }
            Act::Script(_) => refuse("ERR scripts run at the leader only"),
            Act::Geo(GeoAct::Search(search)) => self.search_into(&key, search),
            Act::HyperLogLog(HyperLogLogAct::Add(elements)) => self.hyperloglog_add(&key, elements),
            Act::HyperLogLog(HyperLogLogAct::Merge(sources)) => self.hyperloglog_merge(&key, sources),
            Act::Sort(sort) => self.sort_into(&key, sort),
            Act::Fields(fields, act) => self.expire_fields(&key, fields, *act),
            Act::Namespace(_) => {
                self.flush(namespace, 0);
                Ok(Value::OKAY)
            }
            Act::WriteWhole { packed, .. } => self.write_whole(&key, packed),
            Act::DeleteEntries(deletion) => {
                self.delete_referenced(&key, deletion.group.as_ref(), deletion.references, &deletion.ids)
            }
            Act::Geo(GeoAct::Positions(_) | GeoAct::Hashes(_) | GeoAct::Distance(..))
            | Act::HyperLogLog(HyperLogLogAct::Count(_))
            | Act::Compound(_)
            | Act::ReadPart(_)
            | Act::ReadWhole(_)
            | Act::DeleteIfEqual(_)
            | Act::DeleteIf { .. } => misrouted_error(),
        }
    }
}

impl<R: Rows> View<'_, R> {
    /// Returns the limit on the answer of `DUMP`, `SORT` or a read of stream entries.
    fn collected_max_bytes(&self) -> usize {
        let is_raised = self.cursors.is_some() || !self.tablet.replays(OldRule::FixedAnswerLimit);
        if is_raised { answer_max_bytes(self.tablet.value_max_bytes) } else { ANSWER_MAX_BYTES }
    }

    /// Whether `DUMP` and `XINFO` must give the replies that a session has stored for an old entry (R1).
    fn needs_old_replies(&self) -> bool {
        !self.is_leaders_answer() && self.tablet.replays(OldRule::RepliesOfRedis7_0)
    }

    /// Whether only this replica computes the answer. Otherwise all replicas do, and must agree (R1).
    fn is_leaders_answer(&self) -> bool {
        self.cursors.is_some() || self.meter.is_evaluation
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn operation(&self, namespace: &Namespace, operation: &Operation) -> ActResult<Value, R> {
        let key = key_of(namespace, &operation.key);
        match &operation.act {
            Act::String(act) => self.string(&key, act),
            Act::Key(act) => self.key(&key, act),
            Act::List(act) => self.list(&key, act),
            Act::Hash(act) => self.hash(&key, act),
            Act::Set(act) => self.set(&key, act),
            Act::SortedSet(act) => self.sorted_set(&key, act),
            Act::ReadWhole(packed) => match unpack(packed, "read of a whole value") {
                Ok(read) => self.read_whole(&key, read),
                Err(_) => misrouted_error(),
            },
            Act::ReadPart(from) => self.export_part(&key, from, true),
            Act::Compound(act) => self.compound(&key, act),
            Act::Stream(act) => self.stream(&key, act),
            Act::Geo(act) => self.geo(&key, act),
            Act::HyperLogLog(HyperLogLogAct::Count(others)) => {
                Ok(Value::Integer(self.count_of_union(&key, others)?))
            }
            Act::Sort(sort) => {
                Ok(Value::Array(self.sorted_elements(&key, sort)?.into_iter().map(Value::of).collect()))
            }
            Act::Fields(fields, FieldAct::Time { is_absolute, in_seconds }) => {
                self.field_times(&key, fields, *is_absolute, *in_seconds)
            }
            Act::Namespace(act) => self.namespace(namespace, act),
            Act::WriteWhole { .. }
            | Act::DeleteIfEqual(_)
            | Act::DeleteIf { .. }
            | Act::DeleteEntries(_)
            | Act::Publish(_)
            | Act::Script(_)
            | Act::HyperLogLog(HyperLogLogAct::Add(_) | HyperLogLogAct::Merge(_))
            | Act::Fields(_, FieldAct::Expire(..) | FieldAct::Persist) => misrouted_error(),
        }
    }
}
