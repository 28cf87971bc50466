//! Adds, deletes and trims the entries of a stream.

use bytes::Bytes;
use dkc_kv::operation::stream::{IdRange, NewId, StreamId, Trim, entry_value_bytes};
use dkc_kv::{Fault, Key, Value};

use super::rows::{Stream, id_value};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::operations::{ActResult, ELEMENTS_MAX, fault, refuse};

impl<R: Rows> ApplyContext<'_, R> {
    pub(super) fn check_entry(&self, fields: &[Bytes]) -> ActResult<(), R> {
        if entry_value_bytes(fields.iter().map(Bytes::len)) > self.tablet.value_max_bytes {
            fault(Fault::TooLarge)
        } else {
            Ok(())
        }
    }

    pub(super) fn add_entry(
        &mut self,
        key: &Key,
        id: NewId,
        fields: &[Bytes],
        trim: Option<Trim>,
    ) -> ActResult<Value, R> {
        self.check_entry(fields)?;
        let mut stream = self.stream_or_new(key)?;
        let Some(next) = stream.state.last.next() else {
            return refuse("ERR The stream has exhausted the last possible ID, unable to add more items");
        };
        let id = match id {
            NewId::Any => next.max(StreamId(self.tablet.clock_ms(), 0)),
            NewId::Within(ms) if ms == next.0 => next,
            NewId::Within(ms) => StreamId(ms, 0),
            NewId::Exact(id) => id,
        };
        if id < next {
            return refuse(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            );
        }
        self.put_entry(&mut stream, id, fields)?;
        if let Some(trim) = trim {
            self.remove_oldest(&mut stream, trim)?;
        }
        self.close_stream(stream)?;
        Ok(id_value(id))
    }

    pub(super) fn trim_stream(&mut self, key: &Key, trim: Trim) -> ActResult<Value, R> {
        let Some(mut stream) = self.view().open_stream(key)? else { return Ok(Value::Integer(0)) };
        let removed = self.remove_oldest(&mut stream, trim)?;
        if removed > 0 {
            self.close_stream(stream)?;
        }
        Ok(Value::count(removed))
    }

    /// Trims the stream, and returns the number of removed entries. One call removes at most `ELEMENTS_MAX`.
    fn remove_oldest(&mut self, stream: &mut Stream, trim: Trim) -> ActResult<usize, R> {
        let length = stream.length();
        let mut ids = self.view().entry_ids(stream, trim.candidates(length, ELEMENTS_MAX as u64))?;
        ids.truncate(trim.rounded(ids.len() as u64, length) as usize);
        Ok(self.remove_entries(stream, &ids)?.len())
    }

    pub(super) fn delete_entries(&mut self, key: &Key, ids: &[StreamId]) -> ActResult<Value, R> {
        let Some(mut stream) = self.view().open_stream(key)? else { return Ok(Value::Integer(0)) };
        let removed = self.remove_entries(&mut stream, ids)?;
        if let Some(greatest) = removed.iter().max() {
            stream.state.deleted_max = stream.state.deleted_max.max(*greatest);
            self.close_stream(stream)?;
        }
        Ok(Value::count(removed.len()))
    }

    pub(super) fn set_last_id(
        &mut self,
        key: &Key,
        last: StreamId,
        added: Option<u64>,
        deleted_max: StreamId,
    ) -> ActResult<Value, R> {
        let mut stream = self.view().existing_stream(key)?;

        if !self.view().entry_ids(&stream, IdRange::behind(last, 1))?.is_empty() {
            return refuse("ERR The ID specified in XSETID is smaller than the target stream top item");
        }
        if added.is_some_and(|added| added < stream.length()) {
            return refuse(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            );
        }
        stream.state.last = last;
        stream.state.added = added.unwrap_or(stream.state.added);
        if deleted_max != StreamId::MIN {
            stream.state.deleted_max = deleted_max;
        }
        self.close_stream(stream)?;
        Ok(Value::OKAY)
    }
}
