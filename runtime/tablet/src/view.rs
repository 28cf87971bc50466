//! The rows of a tablet with the changes of a batch over them: what reads look at, and what writes find.

use bytes::Bytes;
use dkc_kv::{Key, Record};

use crate::budget::Meter;
use crate::cursors::Cursors;
use crate::head::Head;
use crate::overlay::Overlay;
use crate::rows::{data_row, decode_record};
use crate::stop::Ran;
use crate::{Rows, Tablet};

pub struct View<'a, R: Rows> {
    pub tablet: &'a Tablet,
    pub rows: &'a R,
    pub changes: &'a Overlay,
    pub meter: &'a Meter,
    pub cursors: Option<&'a Cursors>,
}

/// What is in the place of a key.
pub struct ExistingRecord {
    /// The value is empty for a collection or a paged string. `View::find_with_value` loads a paged string.
    pub record: Record,
    /// Present if the key holds a collection or a paged string.
    pub head: Option<Head>,
    /// Counted in the namespace: not flushed, but perhaps expired.
    pub is_counted: bool,
    pub is_live: bool,
}

impl ExistingRecord {
    /// The time of its expiry row.
    pub fn due_ms(&self) -> Option<u64> {
        self.record.expires_at_ms.into_iter().chain(self.head.as_ref().and_then(Head::fields_due_ms)).min()
    }

    /// As they are counted in the namespace.
    pub fn value_bytes(&self) -> u64 {
        self.head.as_ref().map_or(self.record.value.len() as u64, Head::counted_bytes)
    }
}

/// The place of a key: its row, and what is there.
pub struct KeyRow {
    pub key: Key,
    pub row: Vec<u8>,
    pub present: Option<ExistingRecord>,
}

impl KeyRow {
    pub fn present(&self) -> Option<&ExistingRecord> {
        self.present.as_ref().filter(|present| present.is_live)
    }

    /// The record, or what a collection has of one.
    pub fn live(&self) -> Option<&Record> {
        self.present().map(|present| &present.record)
    }

    /// A collection that lives.
    pub fn head(&self) -> Option<&Head> {
        self.any_head().filter(|head| !head.is_string())
    }

    /// The head of a live collection or paged string.
    pub fn any_head(&self) -> Option<&Head> {
        self.present().and_then(|present| present.head.as_ref())
    }
}

impl<R: Rows> View<'_, R> {
    pub fn row(&self, row: &[u8]) -> Result<Option<Bytes>, R::Error> {
        match self.changes.get(row) {
            Some(changed) => Ok(changed.clone()),
            None => self.rows.get(row),
        }
    }

    pub fn find_row(&self, key: &Key) -> Result<KeyRow, R::Error> {
        let row = data_row(key);
        let key = key.clone();
        let Some(value) = self.row(&row)? else { return Ok(KeyRow { key, row, present: None }) };
        let mut record = decode_record(&value)?;
        let head = Head::of_row(&value)?;
        if head.is_some() {
            record.value.clear();
        }
        let state = self.tablet.namespaces.get(&key.namespace);
        let is_counted = state.is_some_and(|state| record.version > state.flushed_version);
        let is_live =
            state.is_some_and(|state| self.tablet.is_live(state, record.version, record.expires_at_ms));
        Ok(KeyRow { key, row, present: Some(ExistingRecord { record, head, is_counted, is_live }) })
    }

    /// Rows with a prefix, from `prefix` and `from` on, without the prefix, until `visit` answers false.
    /// Fails as soon as `visit` has loaded more than the meter allows.
    pub fn scan(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Ran<(), R> {
        self.scan_unmetered(prefix, from, &mut |name, value| {
            visit(name, value) && !self.meter.is_exceeded()
        })?;
        self.meter.check()
    }

    /// Like `scan`, for a caller whose memory is bounded by other means.
    pub fn scan_unmetered(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), R::Error> {
        let from = [prefix, from].concat();
        let changes = self.changes.rows_from(&from);
        let mut changes = changes.take_while(|(row, _)| row.starts_with(prefix)).peekable();
        let mut goes_on = true;
        self.rows.scan_range(&from, &crate::rows::prefix_end(prefix), &mut |row, value| {
            while let Some((changed, new)) = changes.next_if(|(changed, _)| changed.as_slice() < row) {
                if new.as_ref().is_some_and(|new| !visit(&changed[prefix.len()..], new)) {
                    goes_on = false;
                    return false;
                }
            }
            goes_on = match changes.next_if(|(changed, _)| changed.as_slice() == row) {
                Some((_, Some(new))) => visit(&row[prefix.len()..], new),
                Some((_, None)) => true,
                None => visit(&row[prefix.len()..], value),
            };
            goes_on
        })?;
        while goes_on {
            let Some((changed, new)) = changes.next() else { break };
            goes_on = new.as_ref().is_none_or(|new| visit(&changed[prefix.len()..], new));
        }
        Ok(())
    }
}
