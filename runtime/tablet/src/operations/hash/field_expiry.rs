//! Implements the expiry of hash fields. In addition to its elements, the hash has these entries:
//!
//! ```text
//! 't' field                → u64 when it expires
//! 'x' u64 that time, field → nothing
//! ```
//!
//! *Invariant:* no field expires before `Head::first`, and the key's expiry row is no later than that time. A
//! write removes expired fields before it uses the key (`settle`). A read waits for a log entry that removes
//! them.

use bytes::Bytes;
use dkc_kv::operation::FieldAct;
use dkc_kv::{KEY_MAX_BYTES, Key, Value};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::{BY_TIME, FIELD_TIME};
use crate::head::{CollectionKind, NO_FIELD_EXPIRES};
use crate::migrate::OldRule;
use crate::operations::collection::rows::{OpenCollection, entry_key};
use crate::operations::{ActResult, misrouted_error};
use crate::rows::RecordHeader;
use crate::view::View;

const NO_FIELD: Value = Value::Integer(-2);
const NO_EXPIRY: Value = Value::Integer(-1);

fn decode_time(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |time| u64::from_be_bytes(*time))
}

impl<R: Rows> View<'_, R> {
    fn field_expiry(&self, open: &OpenCollection, field: &[u8]) -> ActResult<Option<u64>, R> {
        if open.head.fields_due_ms().is_none() {
            return Ok(None);
        }
        Ok(self.entry_value(open, &entry_key(FIELD_TIME, field))?.map(|time| decode_time(&time)))
    }

    fn has_field(&self, open: &OpenCollection, field: &[u8]) -> ActResult<bool, R> {
        let may_exist = field.len() <= KEY_MAX_BYTES || !self.tablet.replays(OldRule::SmallElements);
        Ok(may_exist && self.element(open, field)?.is_some())
    }

    /// Returns a field's value unless it has expired. This is for hashes whose expired fields `settle` has
    /// not removed, such as a hash named by a `SORT` pattern.
    pub(crate) fn unexpired_field(&self, key: &Key, field: &[u8]) -> ActResult<Option<Bytes>, R> {
        let Some(open) = self.open(key, CollectionKind::Hash)? else { return Ok(None) };
        let is_live = self.field_expiry(&open, field)?.is_none_or(|at_ms| at_ms > self.tablet.clock_ms());
        Ok(self.element(&open, field)?.filter(|_| is_live))
    }

    /// Returns the fields that have expired at `now_ms`, and the expiry time of the next field.
    pub(crate) fn fields_due(
        &self,
        open: &OpenCollection,
        now_ms: u64,
    ) -> ActResult<(Vec<Bytes>, Option<u64>), R> {
        let (mut due, mut next_ms) = (Vec::new(), None);
        self.each(open, &[BY_TIME], &open.head.first.to_be_bytes(), &mut |name, _| {
            next_ms = Some(decode_time(name)).filter(|at_ms| *at_ms > now_ms);
            due.extend(name.get(8..).filter(|_| next_ms.is_none()).map(Bytes::copy_from_slice));
            next_ms.is_none()
        })?;
        Ok((due, next_ms))
    }

    pub(crate) fn field_times(
        &self,
        key: &Key,
        fields: &[Bytes],
        is_absolute: bool,
        in_seconds: bool,
    ) -> ActResult<Value, R> {
        let Some(open) = self.open(key, CollectionKind::Hash)? else {
            return Ok(Value::Array(vec![NO_FIELD; fields.len()]));
        };
        let time = |field: &Bytes| {
            if !self.has_field(&open, field)? {
                return Ok(NO_FIELD);
            }
            // Seconds are rounded up for fields. For keys they are rounded to the nearest second.
            Ok(match (self.field_expiry(&open, field)?, is_absolute, in_seconds) {
                (None, ..) => NO_EXPIRY,
                (Some(at_ms), true, true) => Value::Integer(at_ms.div_ceil(1000) as i64),
                (Some(at_ms), true, false) => Value::Integer(at_ms as i64),
                (Some(at_ms), false, true) => Value::Remaining { until_ms: at_ms + 499, in_seconds },
                (Some(until_ms), false, false) => Value::Remaining { until_ms, in_seconds },
            })
        };
        fields.iter().map(time).collect::<ActResult<_, R>>().map(Value::Array)
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn set_field_expiry(
        &mut self,
        open: &mut OpenCollection,
        field: &[u8],
        at_ms: Option<u64>,
    ) -> ActResult<(), R> {
        let by_time = |at_ms: u64| [&[BY_TIME], &at_ms.to_be_bytes()[..], field].concat();
        if let Some(old_ms) = self.view().field_expiry(open, field)? {
            self.set_entry(open, &entry_key(FIELD_TIME, field), None)?;
            self.set_entry(open, &by_time(old_ms), None)?;
        }
        if let Some(at_ms) = at_ms.map(|at_ms| at_ms.min(NO_FIELD_EXPIRES - 1)) {
            self.set_entry(open, &entry_key(FIELD_TIME, field), Some(&at_ms.to_be_bytes()))?;
            self.set_entry(open, &by_time(at_ms), Some(&[]))?;
            open.head.first = open.head.first.min(at_ms);
        }
        Ok(())
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn expire_fields(
        &mut self,
        key: &Key,
        fields: &[Bytes],
        act: FieldAct,
    ) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::Hash)? else {
            return Ok(Value::Array(vec![NO_FIELD; fields.len()]));
        };
        let (new_ms, condition) = match act {
            FieldAct::Expire(expiry, condition) => (self.resolve(expiry), condition),
            FieldAct::Persist => (None, None),
            FieldAct::Time { .. } => return misrouted_error(),
        };
        let mut answers = Vec::with_capacity(fields.len());
        for field in fields {
            if !self.view().has_field(&open, field)? {
                answers.push(NO_FIELD);
                continue;
            }
            let old_ms = self.view().field_expiry(&open, field)?;
            answers.push(if old_ms.or(new_ms).is_none() {
                NO_EXPIRY
            } else if condition.is_some_and(|condition| !condition.allows(old_ms, new_ms)) {
                Value::Integer(0)
            } else if new_ms.is_some_and(|at_ms| at_ms <= self.tablet.clock_ms()) {
                self.remove_fields(&mut open, std::slice::from_ref(field))?;
                Value::Integer(2)
            } else {
                self.set_field_expiry(&mut open, field, new_ms)?;
                Value::Integer(1)
            });
        }
        if answers.iter().any(|answer| matches!(answer, Value::Integer(1..))) {
            self.close(open);
        }
        Ok(Value::Array(answers))
    }

    pub(crate) fn remove_due_fields(&mut self, key: &Key) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::Hash)? else { return Ok(Value::Nil) };
        let (due, next_ms) = self.view().fields_due(&open, self.tablet.clock_ms())?;
        self.remove_fields(&mut open, &due)?;
        open.head.first = next_ms.unwrap_or(NO_FIELD_EXPIRES);
        match open.key_row.live().map(RecordHeader::of) {
            Some(unchanged) if due.is_empty() => self.put_head(open.key_row, &unchanged, open.head),
            _ => {
                self.notify(key, 'h', "hexpired");
                if open.head.elements == 0 {
                    self.notify(key, 'g', "del");
                }
                self.close(open);
            }
        }
        Ok(Value::Nil)
    }
}
