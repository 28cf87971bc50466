//! Implements `DUMP` and `RESTORE`, which read or write the whole value of a key, and its export in parts.

use dkc_kv::change::Kind;
use dkc_kv::codec::pack;
use dkc_kv::model::ValuePart;
use dkc_kv::operation::Content;
use dkc_kv::{Expiry, Fault, Key, Operation, Value, rdb};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::budget::PART_MAX_BYTES;
use crate::head::marks::{BY_CONSUMER, ELEMENT, FIELD_ORDER, FIELD_TIME};
use crate::operations::collection::check_count;
use crate::operations::collection::rows::OpenCollection;
use crate::operations::value::NextEntry;
use crate::operations::{ActResult, fault, refuse};
use crate::view::View;

const NO_DUMP: &str = "ERR DUMP of a hash whose fields expire is not supported; use `dkc data export`";
/// An exported part ends once it has this many bytes or elements.
const PART_LIMITS: (usize, usize) = (8 * 1024 * 1024, 10_000);
const STREAM_PART_LIMITS: (usize, usize) = (4 * 1024 * 1024, usize::MAX);

impl<R: Rows> View<'_, R> {
    pub(crate) fn dump(&self, key: &Key) -> ActResult<Value, R> {
        Ok(Value::of(self.load_value(key)?.map(|value| rdb::file_writer::encode_dump(&value))))
    }

    pub(crate) fn load_value(&self, key: &Key) -> ActResult<Option<ValuePart>, R> {
        let key_row = self.find_with_value(key)?;
        let Some(record) = key_row.live() else { return Ok(None) };
        let value = match key_row.head().cloned() {
            None => ValuePart::from(Content::String(record.value.clone())),
            Some(head) if head.bytes > self.collected_max_bytes() as u64 => {
                return fault(Fault::AnswerTooLarge);
            }
            Some(head) => self.dump_collection(&OpenCollection::new(key_row, head))?,
        };
        Ok(Some(value))
    }

    /// Loads a whole collection.
    fn dump_collection(&self, open: &OpenCollection) -> ActResult<ValuePart, R> {
        check_count(open.head.elements)?;
        let Some(kind) = open.head.kind.model_kind() else { return fault(Fault::WrongType) };
        let has_times = kind == Kind::Hash && self.fields_due(open, 0)?.1.is_some();
        let is_refused = has_times && self.needs_old_replies();
        let (mut value, mut bytes, mut is_too_large) = (ValuePart::of_elements(kind, []), 0, false);
        let mut fits = |entry: NextEntry| {
            match entry.mark {
                FIELD_ORDER | BY_CONSUMER => return true,
                FIELD_TIME if is_refused || !has_times => return false,
                FIELD_TIME => self.meter.count_loaded(entry.name_bytes),
                ELEMENT => self.meter.count_loaded(entry.name_bytes + entry.value_bytes),
                _ => is_too_large = bytes >= self.collected_max_bytes(),
            }
            bytes += entry.stored_bytes;
            !is_too_large
        };
        self.read_elements(open, None, &mut fits, &mut |element| value.push(element))?;
        if is_refused {
            return refuse(NO_DUMP);
        }
        if is_too_large { fault(Fault::AnswerTooLarge) } else { Ok(value) }
    }

    /// Answers `StreamAct::Export`, or `Act::ReadPart` with `is_generic`. The expiry times of fields are
    /// left out, because they are stored after the last field, and a record needs them beside their fields.
    pub(crate) fn export_part(&self, key: &Key, from: &[u8], is_generic: bool) -> ActResult<Value, R> {
        let key_row = self.find_row(key)?;
        let (kind, head) = match key_row.head().map(|head| (head.kind.model_kind(), head.clone())) {
            Some((Some(kind), head)) if is_generic || kind == Kind::Stream => (kind, head),
            None if key_row.live().is_none() => return Ok(Value::Nil),
            _ => return fault(Fault::WrongType),
        };
        let (full_bytes, full_count) = if kind == Kind::Stream { STREAM_PART_LIMITS } else { PART_LIMITS };
        let (mut part, mut bytes, mut count, mut is_full) = (ValuePart::of_elements(kind, []), 0, 0, false);
        let mut fits = |entry: NextEntry| match entry.mark {
            FIELD_ORDER | BY_CONSUMER => true,
            FIELD_TIME => false,
            _ => {
                let would_overflow = !entry.is_first && bytes + entry.stored_bytes > PART_MAX_BYTES;
                is_full = bytes >= full_bytes || count == full_count || would_overflow;
                (bytes, count) = (bytes + entry.stored_bytes, count + 1);
                !is_full
            }
        };
        let (open, from) = (OpenCollection::new(key_row, head), (!from.is_empty()).then_some(from));
        let next = self.read_elements(&open, from, &mut fits, &mut |element| part.push(element))?;
        let next = next.filter(|_| is_full);
        Ok(Value::Text(match part.content {
            Content::Stream(parts) if !is_generic => pack(&(parts, next)),
            content => pack(&(content, next)),
        }))
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn restore(
        &mut self,
        key: &Key,
        content: &Content,
        expiry: Expiry,
        replaces: bool,
    ) -> ActResult<Value, R> {
        let key_row = self.find_row(key)?;
        if key_row.live().is_some() && !replaces {
            return fault(Fault::BusyKey);
        }
        self.check_content(content)?;
        self.remove(key_row);
        let until_ms = self.resolve(expiry);
        if let Content::String(text) = content {
            let key_row = self.find_row(key)?;
            self.put_string(key_row, text, 0, None)?;
        } else {
            for act in ValuePart::from(content.clone()).into_writes(usize::MAX).into_iter().flatten() {
                self.operation(&key.namespace, &Operation { key: key.bytes.clone(), act })?;
            }
        }
        if until_ms.is_some() {
            let key_row = self.find_row(key)?;
            self.expire(key_row, until_ms);
        }
        Ok(Value::OKAY)
    }

    /// Checks all limits in advance, so that the restore cannot fail after it has removed the old value.
    fn check_content(&self, content: &Content) -> ActResult<(), R> {
        if let Content::Stream(parts) = content {
            self.check_parts(parts)?;
        }
        let mut elements = content.names_and_values();
        check_count(elements.len() as u64)?;
        elements.try_for_each(|(name, value)| {
            self.rows.note_progress();
            self.check_element(name, value)
        })
    }
}
