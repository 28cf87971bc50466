//! Derives the changes of one log entry from the rows that it writes.
//!
//! This runs on every replica while a consumer follows the feed, so it does as little as possible. A key that
//! fits into its data row is kept as that row, and is decoded only on the replica that a consumer asks.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::feed::feed_slots;
use dkc_kv::change::{Change, EDIT_BYTES, Edit, Kind};
use dkc_kv::codec::{BadBytes, unpack};
use dkc_kv::standby::STAGING;
use dkc_kv::{Key, Record};

use super::captured::{Captured, CapturedChanges, CapturedWriter};
use super::hash_order::{has_order, sorted_changes};
use super::tree_difference::TreeVersions;
use super::{attributes_of, feed_kind, unbudgeted};
use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, erased};
use crate::head::{Head, element_prefix, marks, slot_of_row};
use crate::operations::layout::OpenCollection;
use crate::overlay::Overlay;
use crate::page::Page;
use crate::paged_string::PAGE_BYTES;
use crate::rows::{
    KIND_DATA, KIND_ELEMENT, NAMESPACE_PREFIX, NamespaceState, SWEEP_ROW, decode_record, peek_record,
    prefix_end, split_data_row,
};
use crate::view::{KeyRow, View};
use crate::{Changes, Rows, Tablet};

/// The changes of an entry whose rows are not committed yet. [`Tablet::finish_capture`] completes them.
#[derive(Debug, Default)]
pub struct Capture {
    changes: CapturedWriter,
    /// The large keys that must be read whole because they are new, each with its size.
    whole: Vec<(Key, u64)>,
}

/// Returns whether these rows may change a key. A flush always starts a sweep.
pub fn has_feed_changes(changes: &Changes) -> bool {
    changes.range(vec![KIND_DATA]..vec![KIND_ELEMENT]).next().is_some() || changes.contains_key(SWEEP_ROW)
}

fn key_of(row: &[u8]) -> Result<Key, BadBytes> {
    let (name, key) = split_data_row(row)?;
    let namespace = name.parse().map_err(|_| BadBytes { what: "data row", at: 3, rule: "a namespace" })?;
    Ok(Key { namespace, bytes: Bytes::copy_from_slice(key) })
}

impl Captured {
    /// Decodes the change.
    pub fn decode(&self) -> Result<Change, BadBytes> {
        let (row, value) = match self {
            Captured::Packed(packed) => return unpack(packed, "change"),
            Captured::Row(row, None) => return Ok(Change::Key(key_of(row)?, Edit::Delete)),
            Captured::Row(row, Some(value)) => (row, value),
        };
        let (key, record) = (key_of(row)?, decode_record(value)?);
        let Some(head) = Head::of_row(value)? else {
            return Ok(Change::Key(key, Edit::String(attributes_of(&record), record.value)));
        };
        // The head holds the whole collection, so it can be read without any other row.
        let (rows, changes, meter) = (BTreeMap::new(), Overlay::default(), Meter::unenforced());
        let tablet = Tablet::open(&rows, 0, slot_of_row(row)..=slot_of_row(row))?;
        let view = View { tablet: &tablet, rows: &rows, changes: &changes, meter: &meter, cursors: None };
        let open = OpenCollection::new(KeyRow { key: key.clone(), row: row.to_vec(), present: None }, head);
        Ok(Change::Key(key, unbudgeted(view.copy_collection(&open, record.expires_at_ms, None))?.0))
    }
}

impl Tablet {
    /// Derives the changes of the batch that this tablet has just applied. `before` must not have the batch's
    /// rows yet.
    pub fn capture<R: Rows>(&self, before: &R, changes: &Changes) -> Result<Capture, R::Error> {
        erased(before, |before| self.derive_changes(before, changes))
    }

    fn derive_changes(&self, before: &AnyRows<'_>, changes: &Changes) -> Result<Capture, RowError> {
        let (before, mut capture) = (self.own(before), Capture::default());
        let is_sweeping = changes.contains_key(SWEEP_ROW);
        if is_sweeping {
            self.flushes(&before, changes)?.iter().for_each(|flush| capture.changes.push_change(flush));
        }
        for (row, value) in changes.range(vec![KIND_DATA]..vec![KIND_ELEMENT]) {
            let name = split_data_row(row)?.0;
            // The flush itself stands for the keys that it killed, and for the sweep that removes their rows.
            let is_flushed = || -> Result<bool, RowError> {
                let last = if value.is_some() { value.clone() } else { before.get(row)? };
                let Some(last) = last else { return Ok(false) };
                let (version, ..) = peek_record(&last)?;
                let mut states = self.namespaces.iter();
                Ok(states.any(|(known, state)| known.as_str() == name && version <= state.flushed_version))
            };
            if name == STAGING || (is_sweeping && is_flushed()?) {
                continue;
            }
            let head = value.as_ref().map(Head::of_row).transpose()?.flatten();
            let Some((value, head)) = value.as_ref().zip(head.filter(|head| !is_in_one_edit(head))) else {
                capture.changes.push_row(row, value.as_deref());
                continue;
            };
            let key = key_of(row)?;
            match self.edits(&before, changes, row, &decode_record(value)?, &head)? {
                Some(edits) => edits
                    .into_iter()
                    .for_each(|edit| capture.changes.push_change(&Change::Key(key.clone(), edit))),
                None => capture.whole.push((key, head.bytes)),
            }
        }
        Ok(capture)
    }

    /// Adds the large keys that the batch has created, renamed or copied. `after` must have the batch's rows.
    /// Returns `None`, without reading them, if they have more than `bytes_max`.
    pub fn finish_capture<R: Rows>(
        &self,
        after: &R,
        capture: Capture,
        bytes_max: u64,
    ) -> Result<Option<CapturedChanges>, R::Error> {
        erased(after, |after| self.add_whole_keys(after, capture, bytes_max))
    }

    fn add_whole_keys(
        &self,
        after: &AnyRows<'_>,
        Capture { changes: mut captured, whole }: Capture,
        bytes_max: u64,
    ) -> Result<Option<CapturedChanges>, RowError> {
        if whole.iter().map(|(_, bytes)| bytes).sum::<u64>() > bytes_max {
            return Ok(None);
        }
        let (rows, changes, meter) = (self.own(after), Overlay::default(), Meter::unenforced());
        let view = View { tablet: self, rows: &rows, changes: &changes, meter: &meter, cursors: None };
        for (key, _) in whole {
            let mut from: Option<Bytes> = None;
            loop {
                let edit;
                (edit, from) = unbudgeted(view.copy_key(&key, from.as_deref()))?;
                captured.push_change(&Change::Key(key.clone(), edit));
                if from.is_none() {
                    break;
                }
            }
        }
        Ok(Some(captured.finish()))
    }

    fn flushes<R: Rows>(&self, before: &R, changes: &Changes) -> Result<Vec<Change>, R::Error> {
        let mut flushes = Vec::new();
        for (row, value) in changes.range(NAMESPACE_PREFIX.to_vec()..prefix_end(NAMESPACE_PREFIX)) {
            let flushed = |value: Option<&Bytes>| {
                value.map_or(Ok(0), |value| NamespaceState::decode(value).map(|state| state.flushed_version))
            };
            if flushed(value.as_ref())? > flushed(before.get(row)?.as_ref())?
                && let Some(namespace) = NamespaceState::namespace_of(row).transpose()?
                && namespace.as_str() != STAGING
            {
                let slots = feed_slots(&self.slots);
                flushes.push(Change::Flush(namespace, slots));
            }
        }
        Ok(flushes)
    }

    /// Describes the changed parts of a key that has several rows. Returns `None` if the key held another
    /// value before or its fields have moved, so that it must be sent whole.
    fn edits<R: Rows>(
        &self,
        before: &R,
        changes: &Changes,
        row: &[u8],
        record: &Record,
        head: &Head,
    ) -> Result<Option<Vec<Edit>>, R::Error> {
        let old_row = before.get(row)?;
        let old = old_row.as_ref().map(Head::of_row).transpose()?.flatten();
        // A step of the conversion from the layout of release 0.2.0 changes no element.
        if let Some((old_row, old)) =
            old_row.as_ref().zip(old.as_ref()).filter(|(_, old)| old.has_entry_rows())
            && decode_record(old_row)
                .is_ok_and(|old| (old.version, old.expires_at_ms) == (record.version, record.expires_at_ms))
            && (old.incarnation, old.elements) == (head.incarnation, head.elements)
        {
            return Ok(Some(Vec::new()));
        }
        let is_same = |old: &Head| old.incarnation == head.incarnation && !old.has_entry_rows();
        let Some(old) = old.filter(is_same) else { return Ok(None) };
        let prefix = [&element_prefix(slot_of_row(row), head.incarnation)[..], &[marks::PAGE]].concat();
        let written = changes.range(prefix.clone()..prefix_end(&prefix)).map(|(row, value)| {
            (row.last_chunk().map_or(0, |number| u64::from_be_bytes(*number)), value.as_ref())
        });
        let keeps_order = has_order(&old) && has_order(head);
        let (Some(kind), Some(old), Some(new)) = (feed_kind(head.kind), old.contents, &head.contents) else {
            return Ok(Some(string_parts(record, head.bytes, written)));
        };
        let read = |number: u64| before.get(&[&prefix[..], &number.to_be_bytes()].concat());
        let mut versions =
            TreeVersions { roots: [old.tree.root, new.tree.root.clone()], pages: BTreeMap::new() };
        for (number, value) in written {
            let decode = |page: Option<Bytes>| page.map(Page::decode).transpose();
            versions.pages.insert(number, [decode(read(number)?)?, decode(value.cloned())?]);
        }
        let elements = if kind == Kind::List {
            versions.list_changes(&read)?
        } else {
            let (changes, meter) = (Overlay::default(), Meter::unenforced());
            let view = View { tablet: self, rows: before, changes: &changes, meter: &meter, cursors: None };
            let entries = versions.changed_entries().into_iter();
            let elements = entries.filter_map(|(key, value)| view.feed_element(kind, key, value).transpose());
            unbudgeted(elements.collect())?
        };
        let elements = match keeps_order.then(|| versions.changed_values(&[marks::FIELD_ORDER])).flatten() {
            Some([old, new]) => sorted_changes(elements, old, new),
            None => Some(elements),
        };
        Ok(elements.map(|elements| Edit::of_elements(kind, false, record.expires_at_ms, elements)))
    }
}

/// Returns whether the head holds its whole collection, and one edit has room for it with any overhead.
fn is_in_one_edit(head: &Head) -> bool {
    let is_small = |contents: &crate::head::Contents| {
        contents.tree.root.length() == 1 || contents.tree.root.bytes().len() <= EDIT_BYTES
    };
    head.is_single_row() && head.contents.as_ref().is_some_and(is_small)
}

/// Describes the written pages of a paged string. Their rows lack the trailing zeros.
fn string_parts<'p>(
    record: &Record,
    length: u64,
    pages: impl Iterator<Item = (u64, Option<&'p Bytes>)>,
) -> Vec<Edit> {
    let part = |(number, page): (u64, Option<&Bytes>)| {
        let (offset, mut bytes) =
            (number * PAGE_BYTES as u64, page.map_or_else(Vec::new, |page| page.to_vec()));
        bytes.resize(length.saturating_sub(offset).min(PAGE_BYTES as u64) as usize, 0);
        (offset, Bytes::from(bytes))
    };
    let parts: Vec<(u64, Bytes)> = pages.map(part).collect();
    let edit =
        |parts: &[_]| Edit::StringParts { attributes: attributes_of(record), length, parts: parts.to_vec() };
    if parts.is_empty() { vec![edit(&[])] } else { parts.chunks(EDIT_BYTES / PAGE_BYTES).map(edit).collect() }
}
