//! Implements `DUMP` and `RESTORE`, which read or write the whole value of a key.

use dkc_kv::change::Kind;
use dkc_kv::model::ValuePart;
use dkc_kv::operation::Content;
use dkc_kv::{Expiry, Fault, Key, Operation, Value, rdb};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::operations::collection::check_count;
use crate::operations::feed::{decode_element, feed_kind};
use crate::operations::{ANSWER_MAX_BYTES, ActResult, fault, refuse};
use crate::view::View;

const NO_DUMP: &str = "ERR DUMP of a hash whose fields expire is not supported; use `dkc data export`";

impl<R: Rows> View<'_, R> {
    /// Encodes the whole value. It is loaded at once, because the paged reads of `PartReader` and the feed
    /// apply other limits. All replicas must refuse the same `DUMP` in a transaction (R1).
    pub(crate) fn dump(&self, key: &Key) -> ActResult<Value, R> {
        let key_row = self.find_with_value(key)?;
        let mut field_expiries = Vec::new();
        let content = match (key_row.head(), key_row.live()) {
            (None, None) => return Ok(Value::Nil),
            (None, Some(record)) => Content::String(record.value.clone()),
            (Some(head), _) if head.bytes > ANSWER_MAX_BYTES as u64 => return fault(Fault::AnswerTooLarge),
            (Some(head), _) => {
                let Some(open) = self.open(key, head.kind)? else { return Ok(Value::Nil) };
                let stored = self.elements(&open)?;
                let Some(kind) = feed_kind(head.kind) else { return fault(Fault::WrongType) };
                let content_of = |stored: Vec<_>| {
                    let decode = |(name, value)| decode_element(kind, name, value);
                    ValuePart::of_elements(kind, stored.into_iter().filter_map(decode)).content
                };
                match kind {
                    Kind::Hash if self.fields_due(&open, 0)?.1.is_some() => {
                        if self.needs_old_replies() {
                            return refuse(NO_DUMP);
                        }
                        field_expiries = self.all_field_expiries(&open)?;
                        content_of(self.in_order(&open, stored)?)
                    }
                    Kind::Hash => content_of(self.in_order(&open, stored)?),
                    Kind::Stream => Content::Stream(self.all_stream_parts(key)?),
                    // The value of these types consists only of their elements.
                    Kind::List | Kind::Set | Kind::SortedSet => content_of(stored),
                }
            }
        };
        Ok(Value::Text(rdb::file_writer::encode_dump(&ValuePart { content, field_expiries })))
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
            self.put_string(key_row, text.clone(), 0, None)?;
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
        elements.try_for_each(|(name, value)| self.check_element(name, value))
    }
}
