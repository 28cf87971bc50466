//! Implements the string commands. A command that needs only a part of the value uses `paged_string`.

mod bit_fields;
mod bits;
mod hyperloglog;
mod lcs;

use bytes::{Buf, Bytes};
use dkc_kv::decimal::SumError;
use dkc_kv::number::{CounterError, Delta};
use dkc_kv::operation::{BitFieldAct, BitOperator, Condition, SetAnswer, StringAct};
use dkc_kv::{Expiry, Fault, Key, Recache, Record, Value, decimal, number};

use super::{ActResult, EarlyExit, fault, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::migrate::OldRule;
use crate::paged_string::{Edit, Text};
use crate::rows::{RecordHeader, borrow_string, data_row, encode_record};
use crate::view::{KeyRow, View};

/// The limit on the product of the two lengths in `LCS`. That many comparisons take about 20 ms.
const COMPARISONS_MAX: usize = 16 * 1024 * 1024;

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn string(&self, key: &Key, act: &StringAct) -> ActResult<Value, R> {
        Ok(match act {
            StringAct::Get => Value::of(self.text(key)?),
            StringAct::GetMany { others } => {
                let mut all = vec![self.text_or_nil(key)?];
                for other in others {
                    all.push(self.text_or_nil(&super::key_of(&key.namespace, other))?);
                }
                Value::Array(all)
            }
            StringAct::Length => Value::count(self.locate(key)?.map_or(0, |text| text.length())),
            StringAct::GetRange { span } => {
                let text = self.locate(key)?.unwrap_or_default();
                Value::Text(self.part(&text, span.of(text.length()).unwrap_or_default())?)
            }
            StringAct::GetBit { offset } => {
                let text = self.locate(key)?.unwrap_or_default();
                Value::flag(bits::get(&self.part(&text, bits::byte_of(*offset))?, offset % 8))
            }
            StringAct::BitCount { span, in_bits } => {
                let text = self.locate(key)?.unwrap_or_default();
                bits::count(text.length(), *span, *in_bits, |range| self.part(&text, range))?
            }
            StringAct::BitPosition { bit, start, end, in_bits } => match self.locate(key)? {
                None => Value::Integer(if *bit { -1 } else { 0 }),
                Some(text) => bits::position(text.length(), *bit, *start, *end, *in_bits, |range| {
                    self.part(&text, range)
                })?,
            },
            StringAct::LongestCommon { other, length_only } => {
                let (one, other) = self.two_texts(key, other)?;
                let common = lcs::longest(&one, &other);
                if *length_only { Value::count(common.len()) } else { Value::Text(common.into()) }
            }
            StringAct::CommonRanges { other, length_min, with_length } => {
                let (one, other) = self.two_texts(key, other)?;
                lcs::ranges(&one, &other, *length_min, *with_length)
            }
            StringAct::BitFields { acts } => {
                let text = self.locate(key)?.unwrap_or_default();
                let mut answers = Vec::with_capacity(acts.len());
                for (range, act) in acts.iter().map(bit_fields::localize) {
                    answers.push(bit_fields::carry_out(&mut self.part(&text, range)?.to_vec(), &act));
                }
                Value::Array(answers)
            }
            StringAct::Set { .. }
            | StringAct::SetMany { .. }
            | StringAct::GetAndExpire { .. }
            | StringAct::GetAndDelete
            | StringAct::Append { .. }
            | StringAct::SetRange { .. }
            | StringAct::Increment { .. }
            | StringAct::IncrementFloat { .. }
            | StringAct::SetBit { .. }
            | StringAct::BitOperation { .. } => return misrouted_error(),
        })
    }

    /// Loads the whole value of a string.
    pub(super) fn text(&self, key: &Key) -> ActResult<Option<Bytes>, R> {
        let Some(mut row) = self.row(&data_row(key))? else { return Ok(None) };
        let Some(record) = borrow_string(&row) else { return text_of(&self.find_with_value(key)?) };
        let is_live = self.liveness(key, record.version, record.expires_at_ms).is_live;
        row.advance(row.len() - record.value.len());
        Ok(is_live.then_some(row))
    }

    /// Finds a string without loading its pages.
    fn locate(&self, key: &Key) -> ActResult<Option<Text>, R> {
        let key_row = self.find_row(key)?;
        check_type(&key_row)?;
        Ok(Text::from_row(&key_row))
    }

    /// Loads two strings for `LCS`, and fails if they are too long to compare.
    fn two_texts(&self, key: &Key, other: &Bytes) -> ActResult<(Bytes, Bytes), R> {
        let other = super::key_of(&key.namespace, other);
        let text = |key| match self.text(key) {
            Err(EarlyExit::Fault(_)) => fault(Fault::NotStrings),
            text => text.map(Option::unwrap_or_default),
        };
        let (one, other) = (text(key)?, text(&other)?);
        if one.len().saturating_mul(other.len()) > COMPARISONS_MAX {
            fault(Fault::TooManyElements)
        } else {
            // The table of `lcs` has a row and a column more than the strings have bytes.
            self.meter.count_loaded((one.len() + 1) * (other.len() + 1) * size_of::<u32>());
            self.meter.check().map(|()| (one, other))
        }
    }

    /// Charges one value of a multi-value answer to the budget, and returns it.
    pub(super) fn charge_answer_value(&self, text: Option<Bytes>) -> ActResult<Value, R> {
        self.meter.reserve_answer(text.as_ref().map_or(0, Bytes::len))?;
        Ok(Value::of(text))
    }

    fn text_or_nil(&self, key: &Key) -> ActResult<Value, R> {
        match self.text(key) {
            Err(EarlyExit::Fault(_)) => Ok(Value::Nil),
            text => self.charge_answer_value(text?),
        }
    }
}

fn check_type<E>(key_row: &KeyRow) -> Result<(), EarlyExit<E>> {
    if key_row.head().is_some() { fault(Fault::WrongType) } else { Ok(()) }
}

/// Returns the string in a row, which must come from `find_with_value`.
fn text_of<E>(key_row: &KeyRow) -> Result<Option<Bytes>, EarlyExit<E>> {
    check_type(key_row)?;
    Ok(key_row.live().map(|record| record.value.clone()))
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn string(&mut self, key: &Key, act: &StringAct) -> ActResult<Value, R> {
        match act {
            StringAct::Set { value, condition, expiry, answer } => {
                self.set_string(key, value, *condition, *expiry, *answer)
            }
            StringAct::SetMany { value, others, only_if_none } => {
                self.set_many(key, value, others, *only_if_none)
            }
            StringAct::GetAndExpire { expiry } => {
                let key_row = self.view().find_with_value(key)?;
                let Some(text) = text_of(&key_row)? else { return Ok(Value::Nil) };
                let is_persistent = key_row.live().is_some_and(|record| record.expires_at_ms.is_none());
                let is_unchanged = is_persistent && *expiry == Some(Expiry::Never);
                if let Some(expiry) = expiry
                    && (!is_unchanged || self.tablet.replays(OldRule::RewritesUnchanged))
                {
                    self.expire(key_row, self.resolve(*expiry));
                }
                Ok(Value::Text(text))
            }
            StringAct::GetAndDelete => {
                let key_row = self.view().find_with_value(key)?;
                let text = text_of(&key_row)?;
                if text.is_some() {
                    self.remove(key_row);
                }
                Ok(Value::of(text))
            }
            StringAct::Append { value } => {
                let (key_row, length) = self.find_string(key)?;
                self.overwrite(key_row, length, value)?.ok_or(EarlyExit::Fault(Fault::TooLarge))?;
                Ok(Value::count(length as usize + value.len()))
            }
            StringAct::SetRange { offset, value } => self.set_range(key, *offset, value),
            StringAct::Increment { by } => self.increment_string(key, *by),
            StringAct::IncrementFloat { by } => {
                let text = self.view().text(key)?;
                let sum = match decimal::sum(text.as_deref().unwrap_or(b"0"), by) {
                    Ok(sum) => Bytes::from(sum),
                    Err(SumError::NotANumber) => return fault(Fault::NotAFloat),
                    Err(SumError::Infinite) => return fault(Fault::Infinite),
                };
                self.change_string(key, sum.clone())?;
                Ok(Value::Text(sum))
            }
            StringAct::SetBit { offset, bit } => {
                let range = bits::byte_of(*offset);
                let mut edit = self.edit_string(key, range.end as u64)?;
                let mut byte = self.read_part(&edit, range.clone())?;
                let before = bits::set(&mut byte, offset % 8, *bit);
                self.write_part(&mut edit, range.start, &byte)?;
                self.finish_bit_edit(edit);
                Ok(Value::flag(before))
            }
            StringAct::BitFields { acts } => self.edit_bit_fields(key, acts),
            StringAct::BitOperation { operator, sources } => {
                self.store_bit_operation(key, *operator, sources)
            }
            StringAct::Get
            | StringAct::GetMany { .. }
            | StringAct::Length
            | StringAct::GetRange { .. }
            | StringAct::GetBit { .. }
            | StringAct::BitCount { .. }
            | StringAct::BitPosition { .. }
            | StringAct::LongestCommon { .. }
            | StringAct::CommonRanges { .. } => misrouted_error(),
        }
    }

    fn set_string(
        &mut self,
        key: &Key,
        value: &Bytes,
        condition: Option<Condition>,
        expiry: Option<Expiry>,
        answer: SetAnswer,
    ) -> ActResult<Value, R> {
        let wants_old = answer == SetAnswer::Old;
        let key_row = if wants_old {
            self.view().find_with_value(key)?
        } else {
            self.view().find_without_value(key)?
        };
        let old = if wants_old { text_of(&key_row)? } else { None };
        let is_met = match condition {
            None => true,
            Some(Condition::Absent) => key_row.live().is_none(),
            Some(Condition::Present) => key_row.live().is_some(),
        };
        if is_met {
            let kept_ms = key_row.live().and_then(|record| record.expires_at_ms);
            let expires_at_ms = expiry.map_or(kept_ms, |expiry| self.resolve(expiry));
            self.put_string(key_row, value, 0, expires_at_ms)?;
        }
        Ok(match answer {
            SetAnswer::Okay if is_met => Value::OKAY,
            SetAnswer::Okay => Value::Nil,
            SetAnswer::Flag => Value::flag(is_met),
            SetAnswer::Old => Value::of(old),
        })
    }

    fn set_many(
        &mut self,
        key: &Key,
        value: &Bytes,
        others: &[(Bytes, Bytes)],
        only_if_none: bool,
    ) -> ActResult<Value, R> {
        let others =
            others.iter().map(|(other, value)| (super::key_of(&key.namespace, other), value.clone()));
        let all: Vec<(Key, Bytes)> = std::iter::once((key.clone(), value.clone())).chain(others).collect();
        for (key, value) in &all {
            if value.len() > self.tablet.value_max_bytes {
                return fault(Fault::TooLarge);
            }
            if only_if_none && self.find_row(key)?.live().is_some() {
                return Ok(Value::Integer(0));
            }
        }
        for (key, value) in all {
            let key_row = self.view().find_without_value(&key)?;
            self.put_string(key_row, &value, 0, None)?;
        }
        Ok(if only_if_none { Value::Integer(1) } else { Value::OKAY })
    }

    /// Implements `INCRBY` and its variants. An absent key counts as 0.
    fn increment_string(&mut self, key: &Key, by: i64) -> ActResult<Value, R> {
        let text = self.view().text(key)?;
        let counted = match number::count(text.as_deref().unwrap_or(b"0"), Delta::Signed { by }) {
            Ok(counted) => counted,
            Err(CounterError::NotANumber) => return fault(Fault::NotAnInteger),
            Err(CounterError::OutOfRange) => return fault(Fault::Overflow),
        };
        let number = number::parse_exact(&counted.number).unwrap_or_default();
        self.change_string(key, counted.value.into())?;
        Ok(Value::Integer(number))
    }

    /// Ends an edit of bits. One that has changed nothing keeps the key's version.
    fn finish_bit_edit(&mut self, edit: Edit) {
        if edit.has_changes() || self.tablet.replays(OldRule::RewritesUnchanged) {
            self.finish_edit(edit);
        }
    }

    /// Implements a `BITFIELD` that has at least one write.
    fn edit_bit_fields(&mut self, key: &Key, acts: &[BitFieldAct]) -> ActResult<Value, R> {
        let mut edit = self.edit_string(key, bit_fields::bytes_written(acts))?;
        let mut answers = Vec::with_capacity(acts.len());
        for (range, act) in acts.iter().map(bit_fields::localize) {
            let mut part = self.read_part(&edit, range.clone())?;
            answers.push(bit_fields::carry_out(&mut part, &act));
            if let (true, _) = act.field() {
                self.write_part(&mut edit, range.start, &part)?;
            }
        }
        self.finish_bit_edit(edit);
        Ok(Value::Array(answers))
    }

    /// Implements `BITOP`. An empty result deletes the target key.
    fn store_bit_operation(
        &mut self,
        key: &Key,
        operator: BitOperator,
        sources: &[Bytes],
    ) -> ActResult<Value, R> {
        let mut texts = Vec::new();
        for source in sources {
            let text = self.view().text(&super::key_of(&key.namespace, source))?.unwrap_or_default();
            self.meter.count_loaded(text.len());
            self.meter.check()?;
            texts.push(text);
        }
        let result = bits::operate(operator, &texts);
        let length = result.len();
        let key_row = self.find_row(key)?;
        match length {
            0 if key_row.live().is_some() => self.remove(key_row),
            0 => {}
            _ => self.put_string(key_row, &result, 0, None)?,
        }
        Ok(Value::count(length))
    }

    fn set_range(&mut self, key: &Key, offset: u64, value: &Bytes) -> ActResult<Value, R> {
        let (key_row, length) = self.find_string(key)?;
        if value.is_empty() {
            return Ok(Value::count(length as usize));
        }
        self.overwrite(key_row, offset, value)?.ok_or(EarlyExit::Fault(Fault::TooLarge))?;
        Ok(Value::count((length as usize).max(offset as usize + value.len())))
    }

    /// Returns the row and the length of a string. An absent key has length 0.
    fn find_string(&self, key: &Key) -> ActResult<(KeyRow, u64), R> {
        let key_row = self.find_row(key)?;
        check_type(&key_row)?;
        let length = key_row.present().map_or(0, |present| present.value_bytes());
        Ok((key_row, length))
    }

    fn edit_string(&mut self, key: &Key, length_min: u64) -> ActResult<Edit, R> {
        let (key_row, _) = self.find_string(key)?;
        self.begin_edit(key_row, length_min).ok_or(EarlyExit::Fault(Fault::TooLarge))
    }

    /// Replaces a string's value, keeping its flags and expiry.
    pub(super) fn change_string(&mut self, key: &Key, value: Bytes) -> ActResult<(), R> {
        let key_row = self.find_row(key)?;
        let (flags, expires_at_ms) =
            key_row.live().map_or((0, None), |record| (record.flags, record.expires_at_ms));
        self.put_string(key_row, &value, flags, expires_at_ms)
    }

    pub(super) fn put_string(
        &mut self,
        key_row: KeyRow,
        value: &[u8],
        flags: u32,
        expires_at_ms: Option<u64>,
    ) -> ActResult<(), R> {
        if value.len() > self.tablet.value_max_bytes {
            return fault(Fault::TooLarge);
        }
        let header = self.new_header(flags, expires_at_ms);
        self.put(key_row, &header, encode_record(&header, [value, &[]]), value.len());
        Ok(())
    }

    /// Builds the header for a write, with a new version and the current time.
    pub(crate) fn new_header(&mut self, flags: u32, expires_at_ms: Option<u64>) -> RecordHeader {
        RecordHeader {
            flags,
            version: self.tablet.next_version(),
            expires_at_ms,
            modified_at_ms: self.tablet.state.clock_ms,
            recache: Recache::default(),
        }
    }

    /// Changes a key's expiry time and, unlike memcached's `touch`, gives the key a new version. A time in
    /// the past removes the key.
    pub(super) fn expire(&mut self, key_row: KeyRow, expires_at_ms: Option<u64>) {
        let Some(Record { flags, recache, value, .. }) = key_row.live().cloned() else { return };
        let header = RecordHeader { recache, ..self.new_header(flags, expires_at_ms) };
        self.rewrite_expiry(key_row, &header, &value);
    }
}
