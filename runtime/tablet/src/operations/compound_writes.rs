//! Carries out the compound actions that write, as sequences of simple actions.
//!
//! *Invariant (E1):* each action reads first, so a key of the wrong type gives an ordinary error. If a later
//! write fails, the whole command is aborted and leaves no effects.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_kv::model::expire_fields;
use dkc_kv::operation::{
    Act, BitSelection, Comparison, CompoundAct, Condition, FieldAct, HashAct, KeyAct, SetAnswer, StringAct,
};
use dkc_kv::{Expiry, Fault, Operation, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::referenced_trim;
use super::simple_acts::{Answer, SimpleActs, on_key};

/// Carries out an operation whose action is composed of simple ones.
pub(crate) fn carry_out<A: SimpleActs>(acts: &mut A, operation: &Operation) -> Answer<A> {
    let key = &operation.key;
    match &operation.act {
        Act::Compound(act) => carry_out_compound(acts, operation, act),
        Act::DeleteIfEqual(expected) => match acts.run(on_key(key, StringAct::Get))? {
            Value::Text(old) if old == *expected => {
                acts.run(on_key(key, KeyAct::Delete { others: Vec::new() }))
            }
            Value::Text(_) | Value::Nil => Ok(Value::Integer(0)),
            error => Ok(error),
        },
        Act::DeleteIf { expected, is_digest, must_match } => {
            let comparison =
                Comparison { expected: expected.clone(), is_digest: *is_digest, must_match: *must_match };
            delete_if(acts, key, &comparison)
        }
        _ => acts.run(operation.clone()),
    }
}

/// Returns whether a string meets the condition, or the error for the client.
fn compare(value: &[u8], Comparison { expected, is_digest, must_match }: &Comparison) -> Result<bool, Value> {
    let matches = match expected.len() {
        _ if !is_digest => value == expected,
        16 => expected.eq_ignore_ascii_case(format!("{:016x}", xxh3_64(value)).as_bytes()),
        _ => return Err(Value::error("ERR must be exactly 16 hexadecimal characters")),
    };
    Ok(matches == *must_match)
}

fn delete_if<A: SimpleActs>(acts: &mut A, key: &Bytes, comparison: &Comparison) -> Answer<A> {
    match acts.run(on_key(key, StringAct::Get))? {
        Value::Nil => Ok(Value::Integer(0)),
        Value::Fault(Fault::WrongType) => {
            Ok(Value::error("ERR Key should be of string type if conditions are specified"))
        }
        Value::Text(value) => match compare(&value, comparison) {
            Ok(true) => acts.run(on_key(key, KeyAct::Delete { others: Vec::new() })),
            Ok(false) => Ok(Value::Integer(0)),
            Err(error) => Ok(error),
        },
        error => Ok(error),
    }
}

fn set_if<A: SimpleActs>(
    acts: &mut A,
    key: &Bytes,
    comparison: &Comparison,
    value: &Bytes,
    expiry: Option<Expiry>,
    answer: SetAnswer,
) -> Answer<A> {
    let old = acts.run(on_key(key, StringAct::Get))?;
    let is_met = match &old {
        Value::Text(old) => compare(old, comparison),
        Value::Nil => Ok(!comparison.must_match),
        _ => return Ok(old),
    };
    match is_met {
        Ok(true) => {
            acts.run(on_key(key, StringAct::Set { value: value.clone(), condition: None, expiry, answer }))
        }
        Ok(false) => Ok(if answer == SetAnswer::Old { old } else { Value::Nil }),
        Err(error) => Ok(error),
    }
}

/// Implements the operators of `BITOP` that Redis 8 has added. It holds one source at a time.
fn select_bits<A: SimpleActs>(
    acts: &mut A,
    key: &Bytes,
    selection: BitSelection,
    sources: &[Bytes],
) -> Answer<A> {
    // `first` is the first source. For each byte position, `others` has two masks: the bits that are set in
    // at least one later source, and the bits that are set in at least two.
    let (mut first, mut others) = (None, Vec::<(u8, u8)>::new());
    for source in sources {
        let text = match acts.run(on_key(source, StringAct::Get))? {
            Value::Text(text) => text,
            Value::Nil => Bytes::new(),
            error => return Ok(error),
        };
        others.resize(others.len().max(text.len()), (0, 0));
        if first.is_none() {
            first = Some(text);
            continue;
        }
        for ((any, several), byte) in others.iter_mut().zip(&text) {
            (*any, *several) = (*any | byte, *several | *any & byte);
        }
    }
    let padded = first.iter().flatten().copied().chain(std::iter::repeat(0));
    let value = Bytes::from_iter(others.iter().zip(padded).map(|(&(any, several), first)| match selection {
        BitSelection::OnlyInFirst => first & !any,
        BitSelection::OnlyInOthers => any & !first,
        BitSelection::InFirstAndOthers => first & any,
        BitSelection::InExactlyOne => (first ^ any) & !several,
    }));
    let store: Act = match value.len() {
        0 => KeyAct::Delete { others: Vec::new() }.into(),
        _ => StringAct::Set { value, condition: None, expiry: Some(Expiry::Never), answer: SetAnswer::Okay }
            .into(),
    };
    acts.must_run(on_key(key, store))?;
    Ok(Value::count(others.len()))
}

fn carry_out_compound<A: SimpleActs>(acts: &mut A, operation: &Operation, act: &CompoundAct) -> Answer<A> {
    let key = &operation.key;
    match act {
        CompoundAct::SetIfEqual { value, expected, expiry, answer } => {
            let comparison = Comparison { expected: expected.clone(), is_digest: false, must_match: true };
            set_if(acts, key, &comparison, value, *expiry, *answer)
        }
        CompoundAct::SetIf { value, comparison, expiry, answer } => {
            set_if(acts, key, comparison, value, *expiry, *answer)
        }
        CompoundAct::SelectBits { selection, sources } => select_bits(acts, key, *selection, sources),
        CompoundAct::TrimReferenced { entry, trim, references } => {
            referenced_trim::carry_out(acts, key, entry.as_ref(), *trim, *references)
        }
        CompoundAct::SetMany { value, others, condition, expiry } => {
            if let Some(condition) = condition {
                let names = others.iter().map(|(key, _)| key.clone()).collect();
                let existing = acts.must_run(on_key(key, KeyAct::Exists { others: names }))?;
                let wanted = if *condition == Condition::Present { others.len() + 1 } else { 0 };
                if existing != Value::count(wanted) {
                    return Ok(Value::Integer(0));
                }
            }
            for set in operation.set_each(value, others, *expiry) {
                acts.must_run(set)?;
            }
            Ok(Value::Integer(1))
        }
        CompoundAct::TakeFields(fields) => {
            let values =
                get_fields_then_change(acts, key, fields, HashAct::Delete { fields: fields.clone() }.into())?;
            Ok(without_repeats(values, fields))
        }
        CompoundAct::GetFieldsAndExpire(fields, expiry) => {
            let change = match expiry {
                Expiry::Never => FieldAct::Persist,
                expiry => FieldAct::Expire(*expiry, None),
            };
            let values = get_fields_then_change(acts, key, fields, Act::Fields(fields.clone(), change))?;
            let mut seen = BTreeSet::new();
            if acts.needs_old_answers() || fields.iter().all(|field| seen.insert(field)) {
                return Ok(values);
            }
            // A time in the past has deleted all of the fields.
            let left = acts.run(on_key(key, HashAct::GetMany { fields: fields.clone() }))?;
            Ok(if left == values { values } else { without_repeats(values, fields) })
        }
        CompoundAct::SetFields { pairs, condition, expiry } => {
            set_fields(acts, key, pairs, *condition, *expiry)
        }
        CompoundAct::SetFieldsIfKey { key_condition, pairs, condition, expiry } => {
            match acts.run(on_key(key, HashAct::Length))? {
                Value::Integer(length) if (length == 0) == (*key_condition == Condition::Absent) => {
                    set_fields(acts, key, pairs, *condition, *expiry)
                }
                Value::Integer(_) => Ok(Value::Integer(0)),
                error => Ok(error),
            }
        }
        CompoundAct::RestoreExpiringHash { content, field_expiries, expiry, replaces } => {
            let restore = KeyAct::Restore { content: content.clone(), expiry: *expiry, replaces: *replaces };
            let answer = acts.run(on_key(key, restore))?;
            if answer == Value::OKAY {
                for act in expire_fields(field_expiries.clone()) {
                    acts.must_run(on_key(key, act))?;
                }
            }
            Ok(answer)
        }
        CompoundAct::RankWithScore { .. }
        | CompoundAct::ScanFields { .. }
        | CompoundAct::ScanPrefix { .. }
        | CompoundAct::ReadStreams { .. }
        | CompoundAct::InspectGroup { .. }
        | CompoundAct::TrackConsumers
        | CompoundAct::IsConsumerUnseen { .. }
        | CompoundAct::Transaction(_) => acts.run(operation.clone()),
    }
}

/// Corrects the values of fields that the command has deleted. One that is named twice is gone the second
/// time.
fn without_repeats(mut values: Value, fields: &[Bytes]) -> Value {
    if let Value::Array(values) = &mut values {
        let mut seen = BTreeSet::new();
        let repeated = values.iter_mut().zip(fields).filter(|(_, field)| !seen.insert(*field));
        repeated.for_each(|(value, _)| *value = Value::Nil);
    }
    values
}

/// Returns the values of the fields, and applies `change` unless reading them has failed.
fn get_fields_then_change<A: SimpleActs>(
    acts: &mut A,
    key: &Bytes,
    fields: &[Bytes],
    change: Act,
) -> Answer<A> {
    let values = acts.run(on_key(key, HashAct::GetMany { fields: fields.to_vec() }))?;
    if matches!(values, Value::Array(_)) {
        acts.must_run(on_key(key, change))?;
    }
    Ok(values)
}

fn set_fields<A: SimpleActs>(
    acts: &mut A,
    key: &Bytes,
    pairs: &[(Bytes, Bytes)],
    condition: Option<Condition>,
    expiry: Option<Expiry>,
) -> Answer<A> {
    /// The reply of `HPEXPIRETIME` for a field that does not exist.
    const NO_FIELD: Value = Value::Integer(-2);
    let fields: Vec<Bytes> = pairs.iter().map(|(field, _)| field.clone()).collect();
    let ask_times = FieldAct::Time { is_absolute: true, in_seconds: false };
    let times = match acts.run(on_key(key, Act::Fields(fields.clone(), ask_times)))? {
        Value::Array(times) => times,
        error => return Ok(error),
    };
    let is_met = |wanted| times.iter().all(|time| (*time == NO_FIELD) == (wanted == Condition::Absent));
    if !condition.is_none_or(is_met) {
        return Ok(Value::Integer(0));
    }
    // `HSET` removes the expiry of the fields that it sets.
    acts.must_run(on_key(key, HashAct::Set { pairs: pairs.to_vec(), says_okay: true }))?;
    match expiry {
        Some(Expiry::Never) => {}
        Some(expiry) => {
            drop(acts.must_run(on_key(key, Act::Fields(fields, FieldAct::Expire(expiry, None))))?)
        }
        None => {
            let kept = fields.into_iter().zip(times).filter_map(|(field, time)| match time {
                Value::Integer(at_ms @ 0..) => Some((field, at_ms as u64)),
                _ => None,
            });
            for act in expire_fields(kept.collect()) {
                acts.must_run(on_key(key, act))?;
            }
        }
    }
    Ok(Value::Integer(1))
}
