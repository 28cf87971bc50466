//! Evaluates the commands that work on a few elements of each key, and never load a collection.
//!
//! They use as little of each answer as they can. A push to the other end of a queue, for example, does not
//! disturb an `LMOVE`.
//!
//! *Invariant (E1):* each command finds its own errors with reads, before its first write.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::operation::stream::StreamId;
use dkc_kv::operation::{Act, CompoundAct, Condition, End, KeyAct, ListAct, SetAct, StreamAct, gathered};
use dkc_kv::{Expiry, Fault, Operation, Value};

use super::engine::{Answer, Engine, Failure, checked, error_only, exact, on_key, text_of};
use crate::evaluation::ScriptAbort;
use crate::operations::{READ_GROUP_SUFFIX, abort_text};

const EXISTS: KeyAct = KeyAct::Exists { others: Vec::new() };
const NO: Value = Value::Integer(0);
const YES: Value = Value::Integer(1);

impl Engine<'_> {
    pub(super) fn exists(&mut self, key: &Bytes) -> Answer<bool> {
        Ok(self.run_one(on_key(key, EXISTS))? == YES)
    }

    /// Runs a read on each key of the command, and returns the first key whose answer is `wanted`.
    pub(super) fn find_key(
        &mut self,
        command: &Operation,
        question: Act,
        wanted: bool,
    ) -> Answer<Option<Bytes>> {
        let mut answers = self.run(command.keys().map(|key| exact(on_key(key, question.clone()))))?;
        let Some(place) = answers.iter().position(|answer| *answer != Value::flag(!wanted)) else {
            return Ok(None);
        };
        self.drafts.forget(answers.len() - 1 - place);
        checked(answers.swap_remove(place))?;
        Ok(command.keys().nth(place).cloned())
    }

    /// Evaluates `MGET`, `DEL` and `EXISTS`, and refuses a command on a whole namespace.
    pub(super) fn key_by_key(&mut self, command: &Operation) -> Answer {
        let (operations, aggregation) = command.split().ok_or_else(|| self.abort(Fault::CrossSlot))?;
        Ok(gathered(aggregation, self.run(operations.into_iter().map(exact))?))
    }

    pub(super) fn set_many(
        &mut self,
        command: &Operation,
        value: &Bytes,
        others: &[(Bytes, Bytes)],
        only_if_none: bool,
    ) -> Answer {
        // A repeated key gets its last value, and only one event.
        let (mut sets, mut seen) = (command.set_each(value, others, Some(Expiry::Never)), BTreeSet::new());
        sets.reverse();
        sets.retain(|set| seen.insert(set.key.clone()));
        sets.reverse();
        let is_set = self.write_if(command, only_if_none.then_some(Condition::Absent), sets)?;
        Ok(if only_if_none { is_set } else { Value::OKAY })
    }

    /// Runs the writes if all keys of the command meet the condition.
    pub(super) fn write_if(
        &mut self,
        command: &Operation,
        condition: Option<Condition>,
        writes: Vec<Operation>,
    ) -> Answer {
        if let Some(condition) = condition
            && self.find_key(command, EXISTS.into(), condition == Condition::Absent)?.is_some()
        {
            return Ok(NO);
        }
        self.write(writes)?;
        Ok(YES)
    }

    pub(super) fn move_element(&mut self, from: &Bytes, to: &Bytes, from_end: End, to_end: End) -> Answer {
        let peek = ListAct::Index { index: if from_end == End::Left { 0 } else { -1 } };
        let mut answers = self.run([exact(on_key(from, peek)), error_only(on_key(to, ListAct::Length))])?;
        let Value::Text(element) = checked(answers.remove(0))? else {
            self.drafts.forget(1);
            return Ok(Value::Nil);
        };
        checked(answers.remove(0))?;
        let push = ListAct::Push { end: to_end, elements: vec![element.clone()], only_if_present: false };
        self.write(vec![on_key(to, push), on_key(from, ListAct::Pop { end: from_end, count: None })])?;
        Ok(Value::Text(element))
    }

    pub(super) fn move_member(&mut self, from: &Bytes, to: &Bytes, member: &Bytes) -> Answer {
        let mut answers = self.run([
            exact(on_key(from, EXISTS)),
            exact(on_key(from, SetAct::Contains { member: member.clone() })),
            error_only(on_key(to, SetAct::Length)),
        ])?;
        if answers.remove(0) == NO {
            self.drafts.forget(2);
            return Ok(NO);
        }
        let is_member = checked(answers.remove(0))?;
        checked(answers.remove(0))?;
        if is_member == YES {
            let remove = on_key(from, SetAct::Remove { members: vec![member.clone()] });
            self.write(vec![remove, on_key(to, SetAct::Add { members: vec![member.clone()] })])?;
        }
        Ok(is_member)
    }

    /// Applies `pop` to the first key of the command that exists.
    pub(super) fn pop_first(&mut self, command: &Operation, pop: Act) -> Answer {
        match self.find_key(command, EXISTS.into(), true)? {
            Some(key) => self.run_one(Operation { key, act: pop }),
            None => Ok(Value::NilArray),
        }
    }

    /// Applies one of `reads` to each stream of the command, and joins the entries.
    pub(super) fn read_streams(&mut self, command: &Operation, reads: Vec<Act>) -> Answer {
        let mut found = Vec::new();
        for answer in self.run_all(command.keys().zip(reads).map(|(key, read)| on_key(key, read)))? {
            if let Value::Keyed(entries) = answer {
                found.extend(entries);
            }
        }
        Ok(if found.is_empty() { Value::NilArray } else { Value::Keyed(found) })
    }

    pub(super) fn read_group(
        &mut self,
        command: &Operation,
        after: &[Option<StreamId>],
        count: u64,
        reader: &(Bytes, Bytes),
        needs_ack: bool,
    ) -> Answer {
        let (group, consumer) = reader.clone();
        let check = CompoundAct::IsConsumerUnseen { group, consumer, since_ms: 0 };
        for answer in self.run(command.keys().map(|key| error_only(on_key(key, check.clone()))))? {
            checked(match answer {
                Value::Error(text) => Value::Error([&text[..], READ_GROUP_SUFFIX.as_bytes()].concat().into()),
                answer => answer,
            })?;
        }
        let read = |id| {
            let reader = Box::new(reader.clone());
            StreamAct::ReadGroup { others: Vec::new(), after: vec![id], count, reader, needs_ack }.into()
        };
        match self.read_streams(command, after.iter().copied().map(read).collect()) {
            // Another stream may have delivered its entries.
            Err(Failure::Error(error)) => Err(ScriptAbort(abort_text(self.request, &error)).into()),
            answer => answer,
        }
    }

    pub(super) fn last_ids(&mut self, command: &Operation) -> Answer {
        let reads = command.keys().map(|key| on_key(key, StreamAct::LastIds { others: Vec::new() }));
        let mut ids = Vec::new();
        for packed in self.run_all(reads)?.into_iter().filter_map(text_of) {
            ids.extend(
                unpack::<Vec<StreamId>>(&packed, "last ids")
                    .map_err(|bad| self.abort(format!("ERR {bad}")))?,
            );
        }
        Ok(Value::Text(pack(&ids)))
    }
}
