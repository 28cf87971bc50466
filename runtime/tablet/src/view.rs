//! Reads a tablet's rows with the current batch's changes on top. Both reads and writes look up keys here.

use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::borrowed::RecordRef;
use dkc_kv::codec::BadBytes;
use dkc_kv::{Key, Record};

use crate::budget::Meter;
use crate::cursors::Cursors;
use crate::head::Head;
use crate::overlay::{Content, DecodedHead, Overlay};
use crate::rows::{RecordHeader, borrow_string, data_row, decode_record};
use crate::stop::ActResult;
use crate::{Rows, Tablet};

/// Read access to a tablet. The files in `operations` add the Redis reads as methods.
pub(crate) struct View<'a, R: Rows> {
    pub tablet: &'a Tablet,
    pub rows: &'a R,
    pub changes: &'a Overlay,
    pub meter: &'a Meter,
    /// The cache of scan cursors. It is `None` while a batch is applied, because replicas cache different
    /// cursors.
    pub cursors: Option<&'a Cursors>,
}

/// The content of a key's data row. The record may be expired or flushed.
pub(crate) struct ExistingRecord {
    /// The value is empty for a collection or a paged string. `View::find_with_value` loads a paged string.
    pub record: Record,
    /// The length of a string that is stored in this row, even if `record` was found without its value.
    string_bytes: usize,
    /// The overlay shares it, which keeps a lookup cheap and this type small.
    decoded: Option<Arc<DecodedHead>>,
    /// Whether the namespace's counts include the record. They include expired records, but not flushed ones.
    pub is_counted: bool,
    pub is_live: bool,
}

/// Whether a record is in its namespace's counts, and whether clients see it.
pub(crate) struct Liveness {
    pub is_counted: bool,
    pub is_live: bool,
}

impl ExistingRecord {
    /// Returns the head if the key holds a collection or a paged string.
    #[inline]
    pub(crate) fn head(&self) -> Option<&Head> {
        self.decoded.as_ref().map(|decoded| &decoded.head)
    }

    /// Returns the time of the record's expiry row.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.record.expires_at_ms.into_iter().chain(self.head().and_then(Head::fields_due_ms)).min()
    }

    /// Returns the size of the value as the namespace counts it.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.head().map_or(self.string_bytes as u64, Head::counted_bytes)
    }
}

/// The result of looking up a key: the key of its data row, and the row's content if it exists.
pub(crate) struct KeyRow {
    pub key: Key,
    pub row: Vec<u8>,
    pub present: Option<ExistingRecord>,
}

impl KeyRow {
    /// Returns the stored record if it is live. The field of the same name also holds dead records.
    pub(crate) fn present(&self) -> Option<&ExistingRecord> {
        self.present.as_ref().filter(|present| present.is_live)
    }

    /// Returns the live record. For a collection, only its header fields are set.
    pub(crate) fn live(&self) -> Option<&Record> {
        self.present().map(|present| &present.record)
    }

    /// Returns the head if the key holds a live collection. A paged string does not count.
    pub(crate) fn head(&self) -> Option<&Head> {
        self.any_head().filter(|head| !head.is_string())
    }

    /// Returns the head of a live collection or paged string.
    pub(crate) fn any_head(&self) -> Option<&Head> {
        self.present().and_then(ExistingRecord::head)
    }
}

impl<R: Rows> View<'_, R> {
    pub(crate) fn row(&self, row: &[u8]) -> Result<Option<Bytes>, R::Error> {
        match self.changes.get(row) {
            Some(changed) => Ok(changed.shared_value()),
            None => self.rows.get(row),
        }
    }

    pub(crate) fn find_row(&self, key: &Key) -> Result<KeyRow, R::Error> {
        let row = data_row(key);
        let decode = |value: Option<Bytes>| value.map(|value| self.decode_existing(key, &value)).transpose();
        let present = match self.changes.get(&row) {
            Some(Content::Head(decoded)) => Some(self.existing_head(key, decoded)),
            Some(changed) => decode(changed.shared_value())?,
            None => decode(self.rows.get(&row)?)?,
        };
        Ok(KeyRow { key: key.clone(), row, present })
    }

    /// Like `find_row`, but the record's value is always empty. This is cheaper for a write that replaces or
    /// removes the value.
    pub(crate) fn find_without_value(&self, key: &Key) -> Result<KeyRow, R::Error> {
        let mut key_row = KeyRow { key: key.clone(), row: data_row(key), present: None };
        let mut undecoded = None;
        let mut visit = |bytes: &[u8]| match borrow_string(bytes) {
            Some(RecordRef { value, flags, version, expires_at_ms, modified_at_ms, recache }) => {
                let record =
                    Record { value: Bytes::new(), flags, version, expires_at_ms, modified_at_ms, recache };
                key_row.present = Some(self.existing_record(key, record, value.len(), None));
            }
            None => undecoded = Some(Bytes::copy_from_slice(bytes)),
        };
        match self.changes.get(&key_row.row) {
            Some(Content::Head(decoded)) => key_row.present = Some(self.existing_head(key, decoded)),
            Some(changed) => changed.value().into_iter().for_each(visit),
            None => self.rows.visit_row(&key_row.row, &mut visit)?,
        }
        if let Some(value) = undecoded {
            key_row.present = Some(self.decode_existing(key, &value)?);
        }
        Ok(key_row)
    }

    #[inline]
    fn decode_existing(&self, key: &Key, value: &Bytes) -> Result<ExistingRecord, BadBytes> {
        let mut record = decode_record(value)?;
        let head = Head::of_row(value)?.map(|head| DecodedHead::new(RecordHeader::of(&record), head));
        if head.is_some() {
            record.value.clear();
        }
        let string_bytes = record.value.len();
        Ok(self.existing_record(key, record, string_bytes, head))
    }

    #[inline]
    fn existing_head(&self, key: &Key, decoded: &Arc<DecodedHead>) -> ExistingRecord {
        let RecordHeader { flags, version, expires_at_ms, modified_at_ms, recache } = decoded.header;
        let record = Record { value: Bytes::new(), flags, version, expires_at_ms, modified_at_ms, recache };
        self.existing_record(key, record, 0, Some(decoded.clone()))
    }

    #[inline]
    fn existing_record(
        &self,
        key: &Key,
        record: Record,
        string_bytes: usize,
        decoded: Option<Arc<DecodedHead>>,
    ) -> ExistingRecord {
        let Liveness { is_counted, is_live } = self.liveness(key, record.version, record.expires_at_ms);
        ExistingRecord { record, string_bytes, decoded, is_counted, is_live }
    }

    #[inline]
    pub(crate) fn liveness(&self, key: &Key, version: u64, expires_at_ms: Option<u64>) -> Liveness {
        let state = self.tablet.namespaces.get(&key.namespace);
        Liveness {
            is_counted: state.is_some_and(|state| version > state.flushed_version),
            is_live: state
                .is_some_and(|state| self.tablet.is_live_in(&key.namespace, state, version, expires_at_ms)),
        }
    }

    /// Visits the rows that have a prefix, starting at `prefix` followed by `from`, until `visit` returns
    /// false. `visit` gets the keys without the prefix. Fails as soon as `visit` has exceeded the command's
    /// memory budget.
    pub(crate) fn scan(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> ActResult<(), R> {
        self.scan_unmetered(prefix, from, &mut |name, value| {
            visit(name, value) && !self.meter.is_exceeded()
        })?;
        self.meter.check()
    }

    /// Like `scan`, for a caller whose memory is bounded by other means.
    pub(crate) fn scan_unmetered(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), R::Error> {
        let from = [prefix, from].concat();
        let changes = self.changes.rows_from(&from).take_while(|(row, _)| row.starts_with(prefix));
        crate::rows::scan_merged(
            changes.map(|(row, content)| (&row[..], content.value())),
            |stored| self.rows.scan_range(&from, &crate::rows::prefix_end(prefix), stored),
            |row, value| visit(&row[prefix.len()..], value),
        )
    }
}
