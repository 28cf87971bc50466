//! Evaluates the commands that need whole values, such as `RENAME`, `BITOP` and `SINTERSTORE`.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_kv::codec::unpack;
use dkc_kv::operation::geo::Search;
use dkc_kv::operation::{Act, Combination, Content, KeyAct, SortedSetAct, StringAct};
use dkc_kv::{Expiry, Fault, Key, Operation, VALUE_MAX_BYTES_LIMIT, Value};

use super::engine::{Answer, Engine, exact, on_key, text_of};
use crate::ELEMENTS_MAX;
use crate::operations::whole_value::{
    Cause, Members, TOO_LARGE, WholeRead, WholeValue, WholeWrite, pack_elements,
};

/// The maximum size of the sets that one command loads completely.
pub const INPUTS_MAX_BYTES: usize = VALUE_MAX_BYTES_LIMIT / 2;

pub(super) fn restore(key: &Bytes, content: Content) -> Operation {
    on_key(key, KeyAct::Restore { content, expiry: Expiry::Never, replaces: true })
}

/// Returns each key that the command reads, once and in order.
fn inputs_of(command: &Operation, overwrites_first: bool) -> Vec<&Bytes> {
    let mut seen = BTreeSet::new();
    command.keys().skip(overwrites_first.into()).filter(|key| seen.insert(*key)).collect()
}

/// Returns the members and bytes of a set that was too large for [`Members::AllIfFew`].
fn large_size(answer: &Value) -> Option<(usize, usize)> {
    let Value::Array(size) = answer else { return None };
    let [Value::Integer(members), Value::Integer(bytes)] = size[..] else { return None };
    Some((members as usize, bytes as usize))
}

impl Engine<'_> {
    /// Evaluates `RENAME`, `RENAMENX`, `COPY` and `MOVE`.
    pub(super) fn transfer(&mut self, command: &Operation, target: &Key) -> Answer {
        let (cause, replaces) = match command.act {
            Act::Key(KeyAct::Copy { replaces, .. }) => (Cause::Copy, replaces),
            Act::Key(KeyAct::Rename { only_if_absent, .. }) if target.namespace == self.namespace => {
                (Cause::Rename, !only_if_absent)
            }
            _ => (Cause::Move, false),
        };
        let no_source =
            if cause == Cause::Rename { Value::Fault(Fault::NoSuchKey) } else { Value::Integer(0) };
        // The target comes first, so that a command without an effect succeeds with a value of any size.
        if !replaces && self.in_namespace(&target.namespace, |engine| engine.exists(&target.bytes))? {
            return Ok(if cause == Cause::Rename && self.exists(&command.key)? {
                Value::Integer(0)
            } else {
                no_source
            });
        }
        let Value::Text(value) = self.run_one(on_key(&command.key, WholeRead::Value))? else {
            return Ok(no_source);
        };
        if cause != Cause::Copy {
            self.replace(&command.key, None, cause)?;
        }
        self.in_namespace(&target.namespace, |engine| engine.replace(&target.bytes, Some(value), cause))?;
        Ok(if cause == Cause::Rename && replaces { Value::OKAY } else { Value::Integer(1) })
    }

    fn replace(&mut self, key: &Bytes, value: Option<Bytes>, cause: Cause) -> Answer<()> {
        Ok(self.write(vec![on_key(key, WholeWrite { cause, value })])?)
    }

    /// Replaces a key with a collection, and answers with the number of its elements.
    pub(super) fn store_elements(&mut self, key: &Bytes, content: Content, cause: Cause) -> Answer {
        let count = content.names_and_values().len();
        self.replace(key, pack_elements(content), cause)?;
        Ok(Value::count(count))
    }

    fn content_of(&self, answer: &Value) -> Answer<Option<Content>> {
        let Value::Text(packed) = answer else { return Ok(None) };
        let value: WholeValue =
            unpack(packed, "whole value").map_err(|bad| self.abort(format!("ERR {bad}")))?;
        Ok(Some(value.content))
    }

    /// Runs the command on copies of its inputs. If `cause` is set, the result replaces the command's first
    /// key.
    fn compute_and_store(
        &mut self,
        inputs: Vec<Operation>,
        command: &Operation,
        cause: Option<Cause>,
    ) -> Answer {
        let mut commands = vec![command.clone()];
        commands.extend(cause.map(|_| on_key(&command.key, WholeRead::Value)));
        let mut answers = self.compute(inputs, commands)?;
        if let Some(cause) = cause {
            self.replace(&command.key, answers.pop().and_then(text_of), cause)?;
        }
        Ok(answers.remove(0))
    }

    pub(super) fn on_strings(&mut self, command: &Operation, cause: Option<Cause>) -> Answer {
        let keys = inputs_of(command, cause == Some(Cause::BitOperation));
        let answers = self.run(keys.iter().map(|key| exact(on_key(key, StringAct::Get))))?;
        let inputs = keys.into_iter().zip(answers).filter_map(|(key, answer)| match answer {
            Value::Nil => None,
            Value::Text(text) => Some(restore(key, Content::String(text))),
            // Any collection makes the command report its own error for a wrong type.
            _ => Some(restore(key, Content::List(vec![Bytes::new()]))),
        });
        self.compute_and_store(inputs.collect(), command, cause)
    }

    /// Evaluates a union, intersection or difference. Small sets need one round.
    pub(super) fn on_sets(&mut self, command: &Operation, combination: Combination) -> Answer {
        let (stores, allows_sorted) = (command.act.is_write(), matches!(command.act, Act::SortedSet(_)));
        let keys = inputs_of(command, stores);
        let read = |place: usize, members| on_key(keys[place], WholeRead::Set { members, allows_sorted });
        let mut sets = self.run_all((0..keys.len()).map(|place| read(place, Members::AllIfFew)))?;
        if sets.iter().any(|set| large_size(set).is_some()) {
            sets = self.read_large_sets(&sets, combination, &read)?;
        }
        let mut inputs = Vec::new();
        for (key, set) in keys.iter().zip(sets) {
            inputs.extend(self.content_of(&set)?.map(|content| restore(key, content)));
        }
        let cause = if allows_sorted { Cause::SortedSets(combination) } else { Cause::Sets(combination) };
        self.compute_and_store(inputs, command, stores.then_some(cause))
    }

    /// Reads the sets again. Except for a union, one set contains the whole result, and larger sets are only
    /// asked for its members. Their size and their other members then do not matter.
    fn read_large_sets(
        &mut self,
        outlines: &[Value],
        combination: Combination,
        read: &dyn Fn(usize, Members) -> Operation,
    ) -> Answer<Vec<Value>> {
        let size = |place: usize| large_size(&outlines[place]).unwrap_or_default();
        let places = 0..outlines.len();
        let base = match combination {
            Combination::Intersection => places.clone().min_by_key(|place| size(*place)).unwrap_or(0),
            Combination::Difference | Combination::Union => 0,
        };
        let (loaded, probed): (Vec<usize>, Vec<usize>) =
            places.partition(|place| combination == Combination::Union || size(*place) <= size(base));
        let members: usize = loaded.iter().map(|place| size(*place).0).sum();
        let bytes: usize = loaded.iter().map(|place| size(*place).1).sum();
        if members > ELEMENTS_MAX || bytes > INPUTS_MAX_BYTES {
            return Err(self.abort(TOO_LARGE).into());
        }
        self.drafts.forget(outlines.len());
        let mut sets = vec![Value::Nil; outlines.len()];
        for (place, set) in
            loaded.iter().zip(self.run_all(loaded.iter().map(|place| read(*place, Members::All)))?)
        {
            sets[*place] = set;
        }
        let names = match self.content_of(&sets[base])? {
            Some(Content::Set(names)) => names,
            Some(Content::SortedSet(scored)) => scored.into_iter().map(|(_, name)| name).collect(),
            _ => Vec::new(),
        };
        let probes = probed.iter().map(|place| read(*place, Members::Among(names.clone())));
        for (place, set) in probed.iter().zip(self.run_all(probes)?) {
            sets[*place] = set;
        }
        Ok(sets)
    }

    /// Evaluates `ZRANGESTORE`. `range` is the matching read, with scores.
    pub(super) fn store_range(&mut self, source: &Bytes, range: SortedSetAct, target: &Bytes) -> Answer {
        let mut elements = Vec::new();
        if let Value::Pairs(pairs) = self.run_one(on_key(source, range))? {
            let mut pairs = pairs.into_iter();
            while let (Some(Value::Text(member)), Some(Value::Double(score))) = (pairs.next(), pairs.next()) {
                elements.push((score, member));
            }
        }
        self.store_elements(target, Content::SortedSet(elements), Cause::Range)
    }

    pub(super) fn store_places(&mut self, source: &Bytes, search: &Search) -> Answer {
        let places = self.run_one(on_key(source, WholeRead::Places(Box::new(search.clone()))))?;
        let places = self.content_of(&places)?.unwrap_or(Content::SortedSet(Vec::new()));
        let cause = if search.is_old_form { Cause::GeoRadius } else { Cause::GeoSearch };
        self.store_elements(search.into.as_ref().unwrap_or(source), places, cause)
    }
}
