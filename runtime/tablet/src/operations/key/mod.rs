//! Implements the commands that work on keys of any type, such as `DEL`, `EXPIRE` and `RENAME`.

mod dump;
mod encoding;
mod sort;

use bytes::Bytes;
use dkc_kv::operation::{ExpireCondition, KeyAct};
use dkc_kv::{Expiry, Fault, Key, Value};
pub(crate) use sort::{PatternTarget, pattern_target};

use super::{ActResult, fault, key_of, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::{Head, element_prefix, marks, slot_of_row};
use crate::page::Page;
use crate::rows::{ROW_OVERHEAD_BYTES, RecordHeader, encode_record};
use crate::view::View;

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn key(&self, key: &Key, act: &KeyAct) -> ActResult<Value, R> {
        Ok(match act {
            KeyAct::Exists { others } => {
                let mut count = usize::from(self.find_row(key)?.live().is_some());
                for other in others {
                    count += usize::from(self.find_row(&key_of(&key.namespace, other))?.live().is_some());
                }
                Value::count(count)
            }
            KeyAct::Remaining { in_seconds } => match self.find_row(key)?.live() {
                None => Value::Integer(-2),
                Some(record) => record.expires_at_ms.map_or(Value::Integer(-1), |until_ms| {
                    Value::Remaining { until_ms, in_seconds: *in_seconds }
                }),
            },
            KeyAct::ExpiresAt { in_seconds } => match self.find_row(key)?.live() {
                None => Value::Integer(-2),
                Some(record) => {
                    let rounded = |ms: u64| if *in_seconds { ms.saturating_add(500) / 1000 } else { ms };
                    Value::Integer(record.expires_at_ms.map_or(-1, |ms| rounded(ms) as i64))
                }
            },
            KeyAct::Type => {
                let key_row = self.find_row(key)?;
                let word = match (key_row.head(), key_row.live()) {
                    (Some(head), _) => head.kind.word(),
                    (None, Some(_)) => "string",
                    (None, None) => "none",
                };
                Value::Word(Bytes::from_static(word.as_bytes()))
            }
            KeyAct::Encoding => self.encoding(&self.find_row(key)?)?,
            KeyAct::Dump => self.dump(key)?,
            KeyAct::IdleTime => match self.find_row(key)?.live() {
                None => Value::Nil,
                Some(record) => {
                    let idle_ms = self.tablet.clock_ms().saturating_sub(record.modified_at_ms);
                    Value::Integer((idle_ms / 1000) as i64)
                }
            },
            KeyAct::References => match self.find_row(key)?.live() {
                None => Value::Nil,
                Some(_) => Value::Integer(1),
            },
            KeyAct::Frequency => match self.find_row(key)?.live() {
                None => Value::Nil,
                Some(_) => return fault(Fault::NoFrequency),
            },
            KeyAct::Size => self.find_row(key)?.present().map_or(Value::Nil, |present| {
                Value::Integer((ROW_OVERHEAD_BYTES + key.bytes.len() as u64 + present.value_bytes()) as i64)
            }),
            KeyAct::BadRestore(_) if self.version(key)? != 0 => return fault(Fault::BusyKey),
            KeyAct::BadRestore(reason) => Value::error(reason),
            KeyAct::Version => Value::Integer(self.version(key)? as i64),
            KeyAct::Delete { .. }
            | KeyAct::Expire { .. }
            | KeyAct::Persist
            | KeyAct::Rename { .. }
            | KeyAct::Copy { .. }
            | KeyAct::Restore { .. }
            | KeyAct::Evict { .. } => return misrouted_error(),
        })
    }

    /// Returns the key's version, or 0 if the key is absent.
    pub(crate) fn version(&self, key: &Key) -> Result<u64, R::Error> {
        Ok(self.find_row(key)?.live().map_or(0, |record| record.version))
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn key(&mut self, key: &Key, act: &KeyAct) -> ActResult<Value, R> {
        match act {
            KeyAct::Delete { others } => {
                let mut count = 0;
                let others = others.iter().map(|other| key_of(&key.namespace, other));
                for key in std::iter::once(key.clone()).chain(others) {
                    let key_row = self.find_row(&key)?;
                    count += usize::from(key_row.live().is_some());
                    self.remove(key_row);
                }
                Ok(Value::count(count))
            }
            KeyAct::Expire { expiry, condition } => self.expire_if(key, *expiry, *condition),
            KeyAct::Evict { version, expires_at_ms } => {
                let key_row = self.find_row(key)?;
                let is_as_seen = key_row.live().is_some_and(|record| {
                    (record.version, record.expires_at_ms) == (*version, *expires_at_ms)
                });
                if is_as_seen {
                    self.remove(key_row);
                    self.tablet.namespaces.entry(key.namespace.clone()).or_default().evicted += 1;
                }
                Ok(Value::flag(is_as_seen))
            }
            KeyAct::Persist => {
                let key_row = self.find_row(key)?;
                let expires = key_row.live().is_some_and(|record| record.expires_at_ms.is_some());
                if expires {
                    self.expire(key_row, None);
                }
                Ok(Value::flag(expires))
            }
            KeyAct::Rename { to, only_if_absent } => {
                self.rename(key, &key_of(&key.namespace, to), *only_if_absent)
            }
            KeyAct::Restore { content, expiry, replaces } => self.restore(key, content, *expiry, *replaces),
            KeyAct::Copy { to, replaces } => self.copy(key, &key_of(&key.namespace, to), *replaces),
            KeyAct::Exists { .. }
            | KeyAct::Remaining { .. }
            | KeyAct::ExpiresAt { .. }
            | KeyAct::Type
            | KeyAct::Encoding
            | KeyAct::Version
            | KeyAct::IdleTime
            | KeyAct::References
            | KeyAct::Frequency
            | KeyAct::Dump
            | KeyAct::Size
            | KeyAct::BadRestore(..) => misrouted_error(),
        }
    }

    fn expire_if(
        &mut self,
        key: &Key,
        expiry: Expiry,
        condition: Option<ExpireCondition>,
    ) -> ActResult<Value, R> {
        let key_row = self.find_row(key)?;
        let Some(record) = key_row.live() else { return Ok(Value::Integer(0)) };
        let (old_ms, new_ms) = (record.expires_at_ms, self.resolve(expiry));
        let is_met = condition.is_none_or(|condition| condition.allows(old_ms, new_ms));
        if is_met {
            self.expire(key_row, new_ms);
        }
        Ok(Value::flag(is_met))
    }

    fn rename(&mut self, from: &Key, to: &Key, only_if_absent: bool) -> ActResult<Value, R> {
        let key_row = self.find_row(from)?;
        let Some(record) = key_row.live().cloned() else { return fault(Fault::NoSuchKey) };
        let done = if only_if_absent { Value::Integer(1) } else { Value::OKAY };
        if from == to {
            return Ok(if only_if_absent { Value::Integer(0) } else { done });
        }
        let target = self.find_row(to)?;
        if only_if_absent && target.live().is_some() {
            return Ok(Value::Integer(0));
        }
        let header =
            RecordHeader { recache: record.recache, ..self.new_header(record.flags, record.expires_at_ms) };
        match key_row.any_head() {
            Some(head) => {
                self.put_head(target, &header, head.clone());
                self.remove_row(key_row);
            }
            None => {
                let encoded = encode_record(&header, [&record.value, &[]]);
                self.put(target, &header, encoded, record.value.len());
                self.remove(key_row);
            }
        }
        Ok(done)
    }

    fn copy(&mut self, from: &Key, to: &Key, replaces: bool) -> ActResult<Value, R> {
        let key_row = self.find_row(from)?;
        let target = self.find_row(to)?;
        let Some(record) = key_row.live().cloned() else { return Ok(Value::Integer(0)) };
        if !replaces && target.live().is_some() {
            return Ok(Value::Integer(0));
        }
        let Some(head) = key_row.any_head() else {
            self.put_string(target, &record.value, record.flags, record.expires_at_ms)?;
            return Ok(Value::Integer(1));
        };
        if head.is_string() && head.bytes > self.tablet.value_max_bytes as u64 {
            return fault(Fault::TooLarge);
        }
        let elements = self.view().all_rows(&key_row, head)?;
        let header = self.new_header(record.flags, record.expires_at_ms);
        let copied = Head { id: header.version, ..head.clone() };
        let prefix = element_prefix(slot_of_row(&target.row), copied.id);
        for (suffix, value) in elements {
            self.check_changes()?;
            // Later batches trust a page that this one writes (see `Origin`).
            if !copied.is_string() && suffix.first() == Some(&marks::PAGE) {
                Page::decode(value.clone()).map_err(R::Error::from)?;
            }
            self.changes.insert([&prefix[..], &suffix[..]].concat(), Some(value));
        }
        self.put_head(target, &header, copied);
        Ok(Value::Integer(1))
    }
}
