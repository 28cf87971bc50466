//! Deletes the entries of a stream with regard to the consumer groups that still need them.

use bytes::Bytes;
use dkc_kv::operation::References;
use dkc_kv::operation::stream::StreamId;
use dkc_kv::{Key, Value};

use super::rows::{Group, Stream, key_in, name_of};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::{GROUP, PENDING};
use crate::operations::ActResult;

// The answers for one id.
const NOT_FOUND: Value = Value::Integer(-1);
const DELETED: Value = Value::Integer(1);
const STILL_NEEDED: Value = Value::Integer(2);

impl<R: Rows> ApplyContext<'_, R> {
    /// Deletes entries, and answers for each id. With `acknowledger`, it first acknowledges the entry in that
    /// group, and leaves it alone unless it was pending there.
    pub(in crate::operations) fn delete_referenced(
        &mut self,
        key: &Key,
        acknowledger: Option<&Bytes>,
        references: References,
        ids: &[StreamId],
    ) -> ActResult<Value, R> {
        let stream = match acknowledger {
            Some(group) => self.view().open_group(key, group)?.map(|(stream, _)| stream),
            None => self.view().open_stream(key)?,
        };
        let Some(mut stream) = stream else { return Ok(Value::Array(vec![NOT_FOUND; ids.len()])) };
        let groups: Vec<(Bytes, Group)> = match references {
            References::Keep => Vec::new(),
            _ => self.view().load_named(&stream.open, &[GROUP])?,
        };
        let (mut answers, mut is_changed, length) = (Vec::with_capacity(ids.len()), false, stream.length());
        for &id in ids {
            if let Some(group) = acknowledger {
                if !self.remove_pending(&mut stream, group, id)? {
                    answers.push(NOT_FOUND);
                    continue;
                }
                is_changed = true;
            }
            if references == References::Wait && self.is_needed(&stream, &groups, id)? {
                answers.push(STILL_NEEDED);
                continue;
            }
            for (group, _) in groups.iter().filter(|_| references == References::Delete) {
                is_changed |= self.remove_pending(&mut stream, group, id)?;
            }
            self.check_changes()?;
            let existed = !self.remove_entries(&mut stream, &[id])?.is_empty();
            if existed {
                stream.state.deleted_max = stream.state.deleted_max.max(id);
            }
            answers.push(if existed || acknowledger.is_some() { DELETED } else { NOT_FOUND });
        }
        let has_deleted = stream.length() < length;
        if is_changed || has_deleted {
            self.close_stream(stream)?;
        }
        if has_deleted {
            self.notify(key, 't', "xdel");
        }
        Ok(Value::Array(answers))
    }

    /// Returns whether a group has yet to read or to acknowledge this id.
    fn is_needed(&self, stream: &Stream, groups: &[(Bytes, Group)], id: StreamId) -> ActResult<bool, R> {
        for (name, group) in groups {
            if group.last < id || self.is_pending(stream, name, id)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Each lookup counts against the budget, because a command makes one for each id and group.
    fn is_pending(&self, stream: &Stream, group: &[u8], id: StreamId) -> ActResult<bool, R> {
        self.meter.count_loaded(group.len());
        self.meter.check()?;
        Ok(self.view().entry_value(&stream.open, &key_in(PENDING, group, &name_of(id)))?.is_some())
    }

    fn remove_pending(&mut self, stream: &mut Stream, group: &[u8], id: StreamId) -> ActResult<bool, R> {
        Ok(self.is_pending(stream, group, id)? && self.set_pending(stream, group, id, None)?)
    }
}
