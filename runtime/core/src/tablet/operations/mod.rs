//! Carrying out operations (`kv::operation`): one file for each type of value.
//!
//! *Invariant:* an operation that ends in a fault has changed nothing: everything is checked before the first
//! change.

mod bit_fields;
mod bits;
mod collection;
mod common;
mod dump;
mod encoding;
mod events;
mod field_expiry;
mod field_order;
mod geo;
mod hash;
mod hyperloglog;
mod key;
mod list;
mod namespace;
mod set;
mod sort;
mod sorted_merge;
mod sorted_range;
mod sorted_set;
mod stream;
mod string;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use super::apply::ApplyContext;
use super::view::View;
use super::{Changes, Rows, Tablet};
use crate::ids::Namespace;
use crate::kv::channels::Published;
use crate::kv::operation::{Act, FieldAct, GeoAct, HyperLogLogAct, Operation, Operations};
use crate::kv::{Fault, Feature, Key, Reply, Value};
use crate::ring::slot_of;

/// Elements that one operation reads or changes at most, so that no entry holds up its tablet for long.
pub const ELEMENTS_MAX: usize = 1_000_000;
/// Bytes in one answer.
pub const ANSWER_MAX_BYTES: usize = 32 * 1024 * 1024;

/// Why an operation ends early.
pub enum Stop<E> {
    Fault(Fault),
    /// A fault in words of its own.
    Refused(String),
    Rows(E),
}

impl<E> From<E> for Stop<E> {
    fn from(error: E) -> Stop<E> {
        Stop::Rows(error)
    }
}

pub type Ran<T, R> = Result<T, Stop<<R as Rows>::Error>>;

fn fault<T, E>(fault: Fault) -> Result<T, Stop<E>> {
    Err(Stop::Fault(fault))
}

fn refuse<T, E>(words: impl Into<String>) -> Result<T, Stop<E>> {
    Err(Stop::Refused(words.into()))
}

/// A fault is an answer.
fn answer<E>(ran: Result<Value, Stop<E>>) -> Result<Value, E> {
    match ran {
        Ok(value) if value.size_bytes() > ANSWER_MAX_BYTES => Ok(Value::Fault(Fault::AnswerTooLarge)),
        Ok(value) => Ok(value),
        Err(Stop::Fault(fault)) => Ok(Value::Fault(fault)),
        Err(Stop::Refused(words)) => Ok(Value::error(words)),
        Err(Stop::Rows(error)) => Err(error),
    }
}

/// Answers operations that change nothing.
pub fn read<R: Rows>(tablet: &Tablet, rows: &R, operations: &Operations) -> Result<Reply, R::Error> {
    let changes = Changes::new();
    let view = View { tablet, rows, changes: &changes, cursors: Some(&tablet.cursors) };
    if !is_in_one_slot(operations) {
        return Ok(Reply::Value(Value::Fault(Fault::CrossSlot)));
    }
    let namespace = &operations.key.namespace;
    let each = operations.all.iter().map(|operation| answer(view.operation(namespace, operation)));
    Ok(Reply::Value(joined(operations, each.collect::<Result<_, _>>()?)))
}

/// The answers of all operations as one.
pub fn joined(operations: &Operations, mut answers: Vec<Value>) -> Value {
    match operations.watched {
        Some(_) => Value::Array(answers),
        None => answers.pop().unwrap_or(Value::Nil),
    }
}

/// Servers and slaves have checked this before sending; a tablet checks again.
fn is_in_one_slot(operations: &Operations) -> bool {
    let namespace = &operations.key.namespace;
    let slot = slot_of(namespace, &operations.key.bytes);
    let watched = operations.watched.iter().flatten().map(|(key, _)| key);
    let mut keys = operations.all.iter().flat_map(Operation::keys).chain(watched);
    keys.all(|key| *key == operations.key.bytes || slot_of(namespace, key) == slot)
}

fn key_of(namespace: &Namespace, bytes: &Bytes) -> Key {
    Key { namespace: namespace.clone(), bytes: bytes.clone() }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub fn operations(&mut self, operations: &Operations) -> Result<Reply, R::Error> {
        if let Some(refusal) = self.refusal(operations)? {
            return Ok(refusal);
        }
        let mut answers = Vec::with_capacity(operations.all.len());
        for operation in &operations.all {
            answers.push(self.answer(&operations.key.namespace, operation)?);
        }
        Ok(Reply::Value(joined(operations, answers)))
    }

    /// Why none of them is carried out.
    pub fn refusal(&mut self, operations: &Operations) -> Result<Option<Reply>, R::Error> {
        if !is_in_one_slot(operations) {
            return Ok(Some(Reply::Value(Value::Fault(Fault::CrossSlot))));
        }
        if operations.check_limits().is_err() {
            return Ok(Some(Reply::TooLarge));
        }
        for (key, version) in operations.watched.iter().flatten() {
            self.settle(&operations.key.namespace, key)?;
            if self.view().version(&key_of(&operations.key.namespace, key))? != *version {
                return Ok(Some(Reply::Value(Value::NilArray)));
            }
        }
        Ok(None)
    }

    /// Carries out one operation.
    pub fn answer(&mut self, namespace: &Namespace, operation: &Operation) -> Result<Value, R::Error> {
        operation.keys().try_for_each(|key| self.settle(namespace, key))?;
        if !operation.act.is_write() {
            return answer(self.view().operation(namespace, operation));
        }
        let glances = if self.tablet.events(namespace).is_on() {
            self.glances(namespace, operation)?
        } else {
            Vec::new()
        };
        let value = answer(self.operation(namespace, operation))?;
        // Each key of an `MSET` is a command of its own.
        for glances in glances.chunks(if matches!(operation.act, Act::String(_)) { 1 } else { usize::MAX }) {
            glances
                .iter()
                .try_for_each(|(key, before)| self.notify_new(key, *before, Some(&operation.act)))?;
            glances.iter().try_for_each(|(key, before)| self.notify_operation(operation, key, *before))?;
        }
        Ok(value)
    }

    /// Removes a key that has expired, or the fields of it that have, with their events.
    pub fn settle(&mut self, namespace: &Namespace, key: &Bytes) -> Result<(), R::Error> {
        let now_ms = self.tablet.clock_ms();
        if self.tablet.feature < Feature::Settings
            || self.tablet.expiry_not_before_ms.is_none_or(|at_ms| at_ms > now_ms)
        {
            return Ok(());
        }
        let key = key_of(namespace, key);
        let found = self.find_row(&key)?;
        match found.present.as_ref().filter(|present| present.due_ms().is_some_and(|at_ms| at_ms <= now_ms)) {
            Some(present) if present.is_live => drop(answer(self.remove_due_fields(&key))?),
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

    fn operation(&mut self, namespace: &Namespace, operation: &Operation) -> Ran<Value, R> {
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
                self.tablet.published.push(Published {
                    position,
                    namespace: key.namespace,
                    message: message.clone(),
                });
                Ok(Value::Integer(0))
            }
            Act::Script(_) => refuse("ERR scripts run at the leader only"),
            Act::Geo(GeoAct::Search(search)) => self.search_into(&key, search),
            Act::HyperLogLog(HyperLogLogAct::Add(elements)) => self.count_in(&key, elements),
            Act::HyperLogLog(HyperLogLogAct::Merge(sources)) => self.unite(&key, sources),
            Act::Sort(sort) => self.sort_into(&key, sort),
            Act::Fields(fields, act) => self.expire_fields(&key, fields, *act),
            Act::Namespace(_) => {
                self.flush(namespace, 0);
                Ok(Value::OKAY)
            }
            Act::Geo(_) | Act::HyperLogLog(_) => {
                unreachable!("an act that reads was taken for one that writes")
            }
        }
    }
}

impl<R: Rows> View<'_, R> {
    fn operation(&self, namespace: &Namespace, operation: &Operation) -> Ran<Value, R> {
        let key = key_of(namespace, &operation.key);
        match &operation.act {
            Act::String(act) => self.string(&key, act),
            Act::Key(act) => self.key(&key, act),
            Act::List(act) => self.list(&key, act),
            Act::Hash(act) => self.hash(&key, act),
            Act::Set(act) => self.set(&key, act),
            Act::SortedSet(act) => self.sorted_set(&key, act),
            Act::Stream(act) => self.stream(&key, act),
            Act::Geo(act) => self.geo(&key, act),
            Act::HyperLogLog(HyperLogLogAct::Count(others)) => {
                Ok(Value::Integer(self.united(&key, others)?.count()))
            }
            Act::Sort(sort) => {
                Ok(Value::Array(self.sorted(&key, sort)?.into_iter().map(Value::of).collect()))
            }
            Act::Fields(fields, FieldAct::Time { is_absolute, in_seconds }) => {
                self.field_times(&key, fields, *is_absolute, *in_seconds)
            }
            Act::Namespace(act) => self.namespace(namespace, act),
            Act::Publish(_) | Act::Script(_) | Act::HyperLogLog(_) | Act::Fields(..) => {
                unreachable!("an act that writes was taken for one that reads")
            }
        }
    }
}
