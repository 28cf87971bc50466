//! Derives the changes of one log entry from the rows that it writes.
//!
//! This runs on every replica while a consumer follows the feed, so it does as little as possible. A key that
//! fits into its data row is kept as that row, and is decoded only on the replica that a consumer asks.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::feed::feed_slots;
use dkc_kv::change::{Change, EDIT_BYTES, Edit, Kind, packed_bytes};
use dkc_kv::codec::{BadBytes, unpack};
use dkc_kv::{Key, Record};

use super::captured::{Captured, CapturedChanges, CapturedWriter};
use super::hash_order::sorted_changes;
use super::row_parts::{key_of, page_prefix, string_parts};
use super::shortcuts::{Shortcuts, is_large};
use super::tree_difference::TreeVersions;
use super::{attributes_of, from_unbudgeted};
use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::head::{Head, marks, slot_of_row};
use crate::operations::collection::rows::OpenCollection;
use crate::operations::hash::field_order::has_order;
use crate::overlay::Overlay;
use crate::page::Page;
use crate::rows::{
    KIND_DATA, KIND_ELEMENT, NAMESPACE_PREFIX, NamespaceState, SWEEP_ROW, decode_record, peek_record,
    prefix_end, split_data_row,
};
use crate::view::{KeyRow, View};
use crate::{Changes, Rows, Tablet};

/// The limit on the changes in a compact form, because one reply must carry all of them.
const COMPACT_MAX_BYTES: u64 = 32 * 1024 * 1024;

/// The changes of an entry whose rows are not committed yet. [`Tablet::finish_capture`] completes them.
#[derive(Debug, Default)]
pub struct Capture {
    changes: CapturedWriter,
    /// The large keys that must be read whole because they are new, each with its size.
    full_copies: Vec<(Key, u64)>,
    shortcuts: Shortcuts,
    /// Whether no page may end among the changes. A consumer may continue at a replica of 0.5.0, which has
    /// the same rule.
    is_indivisible: bool,
    skips_copies: bool,
}

impl Capture {
    /// Sets whether to record a full copy of a large key beside its compact change, such as the swap for a
    /// rename. A new capture records the copy.
    pub fn with_copies(self, is_wanted: bool) -> Capture {
        Capture { skips_copies: !is_wanted, ..self }
    }
}

/// Returns whether these rows may change a key. A flush always starts a sweep.
pub fn has_feed_changes(changes: &Changes) -> bool {
    changes.range(vec![KIND_DATA]..vec![KIND_ELEMENT]).next().is_some() || changes.contains_key(SWEEP_ROW)
}

impl Captured {
    /// Decodes the change, or all changes of a compact form.
    pub fn decode_all(&self) -> Result<Vec<Change>, BadBytes> {
        match self {
            Captured::Compact(packed) => unpack(packed, "changes"),
            _ => Ok(vec![self.decode()?]),
        }
    }

    /// Decodes the change. Fails for a compact form, which has several.
    pub fn decode(&self) -> Result<Change, BadBytes> {
        let (row, value) = match self {
            Captured::Packed(packed) => return unpack(packed, "change"),
            Captured::Compact(_) => return Err(BadBytes { what: "change", at: 0, rule: "only one" }),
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
        Ok(Change::Key(key, from_unbudgeted(view.copy_collection(&open, record.expires_at_ms, None))?.0))
    }
}

impl Tablet {
    /// Derives the changes of the batch that this tablet has just applied. `before` must not have the batch's
    /// rows yet.
    pub fn capture<R: Rows>(&self, before: &R, changes: &Changes) -> Result<Capture, R::Error> {
        with_any_rows(before, |before| self.derive_changes(before, changes))
    }

    fn derive_changes(&self, before: &AnyRows<'_>, changes: &Changes) -> Result<Capture, RowError> {
        let (before, mut capture) = (self.own(before), Capture::default());
        let mut large = Vec::new();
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
            if self.is_hidden_from_feed(name) || (is_sweeping && is_flushed()?) {
                continue;
            }
            let head = value.as_ref().map(Head::of_row).transpose()?.flatten();
            let large_row =
                value.as_ref().filter(|value| is_large(value, head.as_ref())).map(|item| (&row[..], item));
            let Some((value, head)) = value.as_ref().zip(head.filter(|head| !is_in_one_edit(head))) else {
                capture.changes.push_row(row, value.as_deref());
                large.extend(large_row);
                continue;
            };
            let key = key_of(row)?;
            let edits = self.edits(&before, changes, row, before.get(row)?, &decode_record(value)?, &head)?;
            // The order in which the fields of such a hash are divided among edits is not fixed.
            capture.is_indivisible |= has_order(&head)
                && edits.as_ref().map_or(head.bytes > EDIT_BYTES as u64 / 2, |edits| edits.len() > 1);
            match edits {
                Some(edits) => edits
                    .into_iter()
                    .for_each(|edit| capture.changes.push_change(&Change::Key(key.clone(), edit))),
                None => {
                    capture.full_copies.push((key, head.bytes));
                    large.extend(large_row);
                }
            }
        }
        if !large.is_empty() {
            capture.shortcuts = self.shortcuts(&before, changes, &large)?;
        }
        Ok(capture)
    }

    /// Adds the large keys that the batch has created, renamed or copied. `after` must have the batch's rows.
    /// Keys that exceed `bytes_max` together are not read, and appear as [`Edit::TooLarge`]. The result is
    /// never `None`.
    pub fn finish_capture<R: Rows>(
        &self,
        after: &R,
        capture: Capture,
        bytes_max: u64,
    ) -> Result<Option<CapturedChanges>, R::Error> {
        with_any_rows(after, |after| self.record_forms(after, capture, bytes_max).map(Some))
    }

    /// Chooses the forms of the entry (see `captured`). Most entries need only the full one.
    fn record_forms(
        &self,
        after: &AnyRows<'_>,
        capture: Capture,
        bytes_max: u64,
    ) -> Result<CapturedChanges, RowError> {
        let Capture { changes, full_copies, shortcuts, is_indivisible, skips_copies } = capture;
        let listed = changes.finish();
        let (listed_bytes, full_copy_bytes) =
            (listed.size_bytes() as u64, full_copies.iter().map(|(_, bytes)| bytes).sum::<u64>());
        // `bytes_max` is half of the buffer. Changes that need no further reading may take all of it.
        let full_fits = full_copy_bytes <= bytes_max && listed_bytes / 2 < bytes_max;
        let mut writer = CapturedWriter::default();
        if !full_fits || is_indivisible || !shortcuts.edits.is_empty() {
            // An indivisible entry has only this form, so it must have the copies that a consumer wants.
            let has_copies = is_indivisible
                && !skips_copies
                && listed_bytes + full_copy_bytes <= bytes_max.min(COMPACT_MAX_BYTES);
            let shortcuts = if has_copies { Shortcuts::default() } else { shortcuts };
            let compact = self.compact_form(after, &listed, &full_copies, shortcuts, bytes_max)?;
            if !full_fits || !compact.iter().any(|change| matches!(change, Change::Key(_, Edit::TooLarge(_))))
            {
                writer.push_compact(&compact);
                if skips_copies || is_indivisible || listed_bytes + full_copy_bytes > bytes_max {
                    return Ok(writer.finish());
                }
            }
        } else if full_copies.is_empty() {
            return Ok(listed);
        }
        writer.append(&listed);
        for (key, _) in &full_copies {
            self.read_full_copy(after, key, &mut |change| writer.push_change(&change))?;
        }
        Ok(writer.finish())
    }

    /// Returns the entry's changes with their shortcuts. If they exceed `bytes_max`, the largest keys appear
    /// as [`Edit::TooLarge`].
    fn compact_form(
        &self,
        after: &AnyRows<'_>,
        listed: &CapturedChanges,
        full_copies: &[(Key, u64)],
        Shortcuts { swaps: mut compact, mut edits }: Shortcuts,
        bytes_max: u64,
    ) -> Result<Vec<Change>, RowError> {
        let mut others = BTreeMap::<Key, Vec<Edit>>::new();
        for captured in listed.iter() {
            match captured.decode()? {
                Change::Key(key, _) if edits.contains_key(&key) => {}
                Change::Key(key, edit) => others.entry(key).or_default().push(edit),
                flush @ Change::Flush(..) => compact.push(flush),
            }
        }
        edits.append(&mut others);
        let unread = full_copies.iter().filter(|(key, _)| !edits.contains_key(key));
        let mut keys: Vec<_> = unread.map(|(key, bytes)| (*bytes, key.clone(), None)).collect();
        keys.extend(edits.into_iter().map(|(key, edits)| (packed_bytes(&edits) as u64, key, Some(edits))));
        keys.sort_by_key(|(bytes, ..)| *bytes);
        let mut total_bytes = 0;
        for (bytes, key, edits) in keys {
            total_bytes += bytes;
            match edits {
                _ if total_bytes > bytes_max.min(COMPACT_MAX_BYTES) => {
                    compact.push(Change::Key(key, Edit::TooLarge(bytes)));
                }
                Some(edits) => compact.extend(edits.into_iter().map(|edit| Change::Key(key.clone(), edit))),
                None => self.read_full_copy(after, &key, &mut |change| compact.push(change))?,
            }
        }
        Ok(compact)
    }

    /// Passes on the changes that create a key.
    fn read_full_copy(
        &self,
        after: &AnyRows<'_>,
        key: &Key,
        take: &mut dyn FnMut(Change),
    ) -> Result<(), RowError> {
        let (rows, changes, meter) = (self.own(after), Overlay::default(), Meter::unenforced());
        let view = View { tablet: self, rows: &rows, changes: &changes, meter: &meter, cursors: None };
        let mut from: Option<Bytes> = None;
        loop {
            let edit;
            (edit, from) = from_unbudgeted(view.copy_key(key, from.as_deref()))?;
            take(Change::Key(key.clone(), edit));
            if from.is_none() {
                return Ok(());
            }
        }
    }

    fn flushes<R: Rows>(&self, before: &R, changes: &Changes) -> Result<Vec<Change>, R::Error> {
        let mut flushes = Vec::new();
        for (row, value) in changes.range(NAMESPACE_PREFIX.to_vec()..prefix_end(NAMESPACE_PREFIX)) {
            let flushed = |value: Option<&Bytes>| {
                value.map_or(Ok(0), |value| NamespaceState::decode(value).map(|state| state.flushed_version))
            };
            if flushed(value.as_ref())? > flushed(before.get(row)?.as_ref())?
                && let Some(namespace) = NamespaceState::namespace_of(row).transpose()?
                && !self.is_hidden_from_feed(namespace.as_str())
            {
                let slots = feed_slots(&self.slots);
                flushes.push(Change::Flush(namespace, slots));
            }
        }
        Ok(flushes)
    }

    /// Describes how a key that has several rows differs from the data row `old_row`. Returns `None` if that
    /// row held another value or the fields have moved, so that the key must be sent whole.
    pub(super) fn edits<R: Rows>(
        &self,
        before: &R,
        changes: &Changes,
        row: &[u8],
        old_row: Option<Bytes>,
        record: &Record,
        head: &Head,
    ) -> Result<Option<Vec<Edit>>, R::Error> {
        let old = old_row.as_ref().map(Head::of_row).transpose()?.flatten();
        // A step of the conversion from entry rows to a tree changes no element.
        if let Some((old_row, old)) =
            old_row.as_ref().zip(old.as_ref()).filter(|(_, old)| old.has_entry_rows())
            && decode_record(old_row)
                .is_ok_and(|old| (old.version, old.expires_at_ms) == (record.version, record.expires_at_ms))
            && (old.id, old.elements) == (head.id, head.elements)
        {
            return Ok(Some(Vec::new()));
        }
        let is_same = |old: &Head| old.id == head.id && !old.has_entry_rows();
        let Some(old) = old.filter(is_same) else { return Ok(None) };
        let prefix = page_prefix(row, head);
        let written = changes.range(prefix.clone()..prefix_end(&prefix)).map(|(row, value)| {
            (row.last_chunk().map_or(0, |number| u64::from_be_bytes(*number)), value.as_ref())
        });
        let keeps_order = has_order(&old) && has_order(head);
        let (Some(kind), Some(old), Some(new)) = (head.kind.model_kind(), old.contents, &head.contents)
        else {
            let pages = written.map(|(number, page)| (number, page.map_or(&[][..], |page| &page[..])));
            return Ok(Some(string_parts(record, head.bytes, pages)));
        };
        let decode = |page: Option<Bytes>| page.map(Page::decode).transpose();
        let read = |number: u64| -> Result<_, R::Error> {
            Ok(decode(before.get(&[&prefix[..], &number.to_be_bytes()].concat())?)?)
        };
        let mut versions =
            TreeVersions { roots: [old.tree.root, new.tree.root.clone()], pages: BTreeMap::new() };
        for (number, value) in written {
            versions.pages.insert(number, [read(number)?, decode(value.cloned())?]);
        }
        let elements = if kind == Kind::List {
            versions.list_changes::<R::Error>(&|number| Ok(read(number)?.map(Cow::Owned)))?
        } else {
            let (changes, meter) = (Overlay::default(), Meter::unenforced());
            let view = View { tablet: self, rows: before, changes: &changes, meter: &meter, cursors: None };
            let entries = versions.changed_entries().into_iter();
            let elements =
                entries.filter_map(|(key, value)| view.decode_element(kind, key, value).transpose());
            from_unbudgeted(elements.collect())?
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
