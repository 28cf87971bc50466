//! Reads whole keys as changes, in pages of a bounded size.
//!
//! The cursors and the size of an edit are part of the feed's wire format.

use bytes::Bytes;
use dkc_cluster::feed::{CopyCursor, CopyPage, CopyScope};
use dkc_kv::change::{Change, EDIT_BYTES, Edit, Kind, packed_bytes};
use dkc_kv::{Key, fingerprint};

use super::hash_order::listed_fields;
use super::{attributes_of, from_unbudgeted};
use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::operations::collection::rows::OpenCollection;
use crate::operations::hash::field_order::has_order;
use crate::operations::value::NextEntry;
use crate::overlay::Overlay;
use crate::rows::{
    KIND_DATA, data_row, decode_record, is_head, peek_record, prefix_end, split_data_row, try_scan_range,
};
use crate::stop::ActResult;
use crate::view::View;
use crate::{Rows, Tablet};

/// A page ends with the change that brings it to this size.
const PAGE_BYTES: usize = 1024 * 1024;
/// The number of data rows that one page visits at most.
const VISITED_MAX: usize = 20_000;
/// Counted for each element in addition to its name and value.
const ELEMENT_BYTES: usize = 8;

/// A part of a key, and the position inside the key at which the next part begins.
type Part = (Edit, Option<Bytes>);

impl Tablet {
    /// Reads the next live keys of `scope`. The rows must not change between the pages of one copy.
    pub fn copy<R: Rows>(
        &self,
        rows: &R,
        scope: &CopyScope,
        from: Option<&CopyCursor>,
    ) -> Result<CopyPage, R::Error> {
        with_any_rows(rows, |rows| self.copy_page(rows, scope, from))
    }

    fn copy_page(
        &self,
        rows: &AnyRows<'_>,
        scope: &CopyScope,
        from: Option<&CopyCursor>,
    ) -> Result<CopyPage, RowError> {
        let rows = self.own(rows);
        let slot_prefix = |slot: u16| [&[KIND_DATA][..], &slot.to_be_bytes()].concat();
        let first = from.map_or_else(|| slot_prefix(scope.slots.first), |from| from.row.to_vec());
        let (mut found, mut found_bytes, mut visited, mut next) = (Vec::new(), 0, 0, None);
        try_scan_range(&rows, &first, &prefix_end(&slot_prefix(scope.slots.last)), |row, value| {
            if visited == VISITED_MAX || found_bytes >= PAGE_BYTES {
                next = Some(CopyCursor { row: Bytes::copy_from_slice(row), within: None });
                return Ok(false);
            }
            visited += 1;
            let ((name, key), (version, expires_at_ms, _)) = (split_data_row(row)?, peek_record(value)?);
            let known = self.namespaces.iter().find(|(namespace, _)| namespace.as_str() == name);
            if let Some((namespace, state)) = known
                && !self.is_hidden_from_feed(name)
                && self.is_live_in(namespace, state, version, expires_at_ms)
                && scope.has(fingerprint(name, key))
            {
                let value = (!scope.is_for_deletion).then(|| Bytes::copy_from_slice(value));
                found_bytes += row.len() + value.as_ref().map_or(0, Bytes::len);
                found.push((Key { namespace: namespace.clone(), bytes: Bytes::copy_from_slice(key) }, value));
            }
            Ok(true)
        })?;

        let (changes, meter) = (Overlay::default(), Meter::unenforced());
        let view = View { tablet: self, rows: &rows, changes: &changes, meter: &meter, cursors: None };
        let (mut changes, mut bytes, mut within) = (Vec::new(), 0, from.and_then(|from| from.within.clone()));
        for (key, value) in found {
            loop {
                if bytes >= PAGE_BYTES {
                    let next = Some(CopyCursor { row: data_row(&key).into(), within });
                    return Ok(CopyPage { changes, next });
                }
                let edit;
                (edit, within) = match &value {
                    None => (Edit::Delete, None),
                    Some(value) if is_head(value) => from_unbudgeted(view.copy_key(&key, within.as_deref()))?,
                    Some(value) => {
                        let record = decode_record(value)?;
                        (Edit::String(attributes_of(&record), record.value), None)
                    }
                };
                bytes += key.bytes.len() + packed_bytes(&edit);
                changes.push(Change::Key(key.clone(), edit));
                if within.is_none() {
                    break;
                }
            }
        }
        Ok(CopyPage { changes, next })
    }
}

impl<R: Rows> View<'_, R> {
    /// Reads a string, or the part of a collection that begins at `from`.
    pub(super) fn copy_key(&self, key: &Key, from: Option<&[u8]>) -> ActResult<Part, R> {
        let key_row = self.find_with_value(key)?;
        let Some(record) = key_row.live() else { return Ok((Edit::Delete, None)) };
        let Some(head) = key_row.head().cloned() else {
            return Ok((Edit::String(attributes_of(record), record.value.clone()), None));
        };
        let expires_at_ms = record.expires_at_ms;
        self.copy_collection(&OpenCollection::new(key_row, head), expires_at_ms, from)
    }

    pub(super) fn copy_collection(
        &self,
        open: &OpenCollection,
        expires_at_ms: Option<u64>,
        from: Option<&[u8]>,
    ) -> ActResult<Part, R> {
        let Some(kind) = open.head.kind.model_kind() else { return Ok((Edit::Delete, None)) };
        let part = |(elements, next)| {
            (Edit::Collection { kind, is_new: from.is_none(), expires_at_ms, elements }, next)
        };
        if let Some(names) = from.filter(|_| kind != Kind::List).and_then(listed_fields) {
            return self.copy_fields(open, &names).map(part);
        }
        let (mut elements, mut bytes) = (Vec::new(), 0);
        let mut fits = |entry: NextEntry| {
            bytes += ELEMENT_BYTES + entry.stored_bytes;
            bytes <= EDIT_BYTES || entry.is_first
        };
        let next = self.read_elements(open, from, &mut fits, &mut |element| elements.push(element))?;
        if has_order(&open.head) && from.is_none() && next.is_some() && !self.has_long_field(open)? {
            return self.copy_fields(open, &self.ordered_fields(open)?).map(part);
        }
        Ok(part((elements, next)))
    }
}
