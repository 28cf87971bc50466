//! Reads and edits parts of a string. A large string is stored in pages, so that the cost of a command
//! depends on the part and not on the length.
//!
//! A string starts as one row. The first edit that leaves it longer than `ROW_MAX_BYTES` turns it into a head
//! of the kind `PagedString` and a row for each page (`head`). A command that replaces the whole value writes
//! one row again. A very large string also gets pages when its expiry is renewed, as a session's is, so that
//! later renewals write only the head. Expiry, removal, renaming, copying and counting treat a paged string
//! like a collection.
//!
//! A page row holds no trailing zeros, and a page of zeros has no row.
//!
//! The sizes below are part of the state format, because all replicas must write the same rows (R1).

use std::ops::Range;

use bytes::Bytes;
use dkc_kv::Key;
use dkc_kv::change::Attributes;
use dkc_kv::codec::BadBytes;

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::{CollectionKind, Head, element_prefix, marks, slot_of_row};
use crate::migrate::OldRule;
use crate::rows::{RecordHeader, encode_record};
use crate::view::{KeyRow, View};

pub(crate) const PAGE_BYTES: usize = 4096;
/// An edited string up to this length stays in one row.
pub(crate) const ROW_MAX_BYTES: usize = 32 * 1024;
/// From state format 13 on, a longer string is divided into pages when its expiry is renewed.
const RENEWED_ROW_MAX_BYTES: usize = 256 * 1024;
/// Up to this many pages are looked up one by one, which uses the row cache. More pages are scanned.
const LOOK_UPS_MAX: usize = 16;

/// The value of a string, or the location of its pages.
pub(crate) enum Text {
    Row(Bytes),
    Paged { pages: Pages, length: usize },
}

impl Default for Text {
    fn default() -> Text {
        Text::Row(Bytes::new())
    }
}

impl Text {
    /// Returns the key's string, or `None` if the key is absent or holds a collection.
    pub(crate) fn from_row(key_row: &KeyRow) -> Option<Text> {
        let present = key_row.present()?;
        match present.head() {
            None => Some(Text::Row(present.record.value.clone())),
            Some(head) if head.is_string() => {
                Some(Text::Paged { pages: Pages::new(key_row, head), length: head.bytes as usize })
            }
            Some(_) => None,
        }
    }

    pub(crate) fn length(&self) -> usize {
        match self {
            Text::Row(value) => value.len(),
            Text::Paged { length, .. } => *length,
        }
    }
}

/// Builds the keys of one string's page rows.
pub(crate) struct Pages {
    prefix: Vec<u8>,
}

impl Pages {
    fn new(key_row: &KeyRow, head: &Head) -> Pages {
        let mut prefix = element_prefix(slot_of_row(&key_row.row), head.id).to_vec();
        prefix.push(marks::PAGE);
        Pages { prefix }
    }

    fn row(&self, number: usize) -> Vec<u8> {
        [&self.prefix[..], &(number as u64).to_be_bytes()].concat()
    }
}

fn head_of(id: u64, length: u64) -> Head {
    Head { kind: CollectionKind::PagedString, id, elements: 0, bytes: length, first: 0, contents: None }
}

/// Returns the numbers of the pages that hold this range of bytes.
fn page_numbers(range: &Range<usize>) -> Range<usize> {
    if range.is_empty() { 0..0 } else { range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES) }
}

/// Copies the bytes that two parts of a string have in common. Each part comes with its offset in the string.
fn copy_overlap((from_offset, from): (usize, &[u8]), (to_offset, to): (usize, &mut [u8])) {
    let (start, end) = (from_offset.max(to_offset), (from_offset + from.len()).min(to_offset + to.len()));
    if start < end {
        to[start - to_offset..end - to_offset].copy_from_slice(&from[start - from_offset..end - from_offset]);
    }
}

/// Returns a page without its trailing zeros, or `None` if it needs no row.
fn stored_page(page: &[u8]) -> Option<Bytes> {
    page.iter().rposition(|byte| *byte != 0).map(|last| Bytes::copy_from_slice(&page[..=last]))
}

impl<R: Rows> View<'_, R> {
    /// Like `find_row`, but the record of a paged string has its whole value.
    pub(crate) fn find_with_value(&self, key: &Key) -> Result<KeyRow, R::Error> {
        let mut key_row = self.find_row(key)?;
        let Some(head) = key_row.any_head().filter(|head| head.is_string()) else { return Ok(key_row) };
        let value = self.load_pages(&Pages::new(&key_row, head), 0..head.bytes as usize)?;
        if let Some(present) = &mut key_row.present {
            present.record.value = value.into();
        }
        Ok(key_row)
    }

    /// Returns the bytes in this range, cut off at the end of the string.
    pub(crate) fn part(&self, text: &Text, range: Range<usize>) -> Result<Bytes, R::Error> {
        let range = range.start.min(text.length())..range.end.min(text.length());
        match text {
            Text::Row(value) => Ok(value.slice(range)),
            Text::Paged { pages, .. } => self.load_pages(pages, range).map(Bytes::from),
        }
    }

    fn load_pages(&self, pages: &Pages, range: Range<usize>) -> Result<Vec<u8>, R::Error> {
        let mut part = vec![0; range.len()];
        let mut copy =
            |number: usize, page: &[u8]| copy_overlap((number * PAGE_BYTES, page), (range.start, &mut part));
        let numbers = page_numbers(&range);
        if numbers.len() <= LOOK_UPS_MAX {
            for number in numbers {
                copy(number, &self.row(&pages.row(number))?.unwrap_or_default());
            }
            return Ok(part);
        }
        let mut is_valid = true;
        self.scan_unmetered(&pages.prefix, &(numbers.start as u64).to_be_bytes(), &mut |name, page| {
            let number = name.try_into().ok().map(|name| u64::from_be_bytes(name) as usize);
            is_valid = number.is_some();
            number.filter(|number| *number < numbers.end).map(|number| copy(number, page)).is_some()
        })?;
        if is_valid { Ok(part) } else { Err(BadBytes { what: "page row", at: 0, rule: "a number" }.into()) }
    }
}

/// A string that a command is changing. `finish_edit` must follow.
pub(crate) struct Edit {
    key_row: KeyRow,
    header: RecordHeader,
    draft: StringDraft,
    has_changes: bool,
}

impl Edit {
    /// Whether the string's bytes, length or form have changed. If not, the edit can be dropped.
    pub(crate) fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// Replaces the flags, the expiry time and the recache state that the string would otherwise keep.
    pub(crate) fn set_attributes(&mut self, Attributes { flags, expires_at_ms, recache }: Attributes) {
        self.header = RecordHeader { flags, expires_at_ms, recache, ..self.header };
    }
}

enum StringDraft {
    Row(Vec<u8>),
    Paged(Pages, Head),
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Starts to change a string or an absent key, and pads it with zeros to `length_min`. A string that is
    /// then longer than `ROW_MAX_BYTES` is divided into pages, if the tablet uses them. Flags and expiry are
    /// kept. Returns `None`, and changes nothing, if the string would exceed `value_max_bytes`.
    pub(crate) fn begin_edit(&mut self, key_row: KeyRow, length_min: u64) -> Option<Edit> {
        debug_assert!(key_row.head().is_none(), "the caller has checked the type");
        let length = length_min.max(key_row.present().map_or(0, |present| present.value_bytes()));
        if length > self.tablet.value_max_bytes as u64 {
            return None;
        }
        let (flags, expires_at_ms, value) = match key_row.live() {
            Some(record) => (record.flags, record.expires_at_ms, &record.value[..]),
            None => (0, None, &[][..]),
        };
        let header = self.new_header(flags, expires_at_ms);
        let is_large = length > ROW_MAX_BYTES as u64;
        let mut has_changes = key_row.present().is_none_or(|present| present.value_bytes() < length);
        let draft = if let Some(old) = key_row.any_head() {
            StringDraft::Paged(Pages::new(&key_row, old), head_of(old.id, length))
        } else if is_large && !self.tablet.replays(OldRule::UnpagedStrings) {
            let head = head_of(header.version, length);
            has_changes = true;
            StringDraft::Paged(self.write_string_pages(&key_row, &head, value), head)
        } else {
            let mut padded = Vec::with_capacity(length as usize);
            padded.extend_from_slice(value);
            padded.resize(length as usize, 0);
            StringDraft::Row(padded)
        };
        Some(Edit { key_row, header, draft, has_changes })
    }

    fn write_string_pages(&mut self, key_row: &KeyRow, head: &Head, value: &[u8]) -> Pages {
        let pages = Pages::new(key_row, head);
        let row = |(number, page)| stored_page(page).map(|page| (pages.row(number), Some(page)));
        self.changes.extend(value.chunks(PAGE_BYTES).enumerate().filter_map(row));
        pages
    }

    /// Rewrites a live key with a header that has a new version and another expiry.
    pub(crate) fn rewrite_expiry(&mut self, key_row: KeyRow, header: &RecordHeader, value: &[u8]) {
        let is_renewed = key_row.live().is_some_and(|record| record.expires_at_ms.is_some())
            && header.expires_at_ms.is_some_and(|at_ms| at_ms > self.tablet.clock_ms());
        if is_renewed
            && key_row.any_head().is_none()
            && value.len() > RENEWED_ROW_MAX_BYTES
            && !self.tablet.replays(OldRule::RenewalRewritesValue)
        {
            let head = head_of(header.version, value.len() as u64);
            self.write_string_pages(&key_row, &head, value);
            return self.put_head(key_row, header, head);
        }
        self.rewrite_header(key_row, header, value);
    }

    /// Returns the bytes in this range, including the changes so far. Bytes beyond the end are zeros.
    pub(crate) fn read_part(&self, edit: &Edit, range: Range<usize>) -> Result<Vec<u8>, R::Error> {
        match &edit.draft {
            StringDraft::Row(value) => {
                let mut part = vec![0; range.len()];
                copy_overlap((0, value), (range.start, &mut part));
                Ok(part)
            }
            StringDraft::Paged(pages, _) => self.view().load_pages(pages, range),
        }
    }

    /// Overwrites bytes within the length that was given to `begin_edit`.
    pub(crate) fn write_part(&mut self, edit: &mut Edit, offset: usize, part: &[u8]) -> Result<(), R::Error> {
        let pages = match &mut edit.draft {
            StringDraft::Row(value) => {
                let old = &mut value[offset..offset + part.len()];
                edit.has_changes |= old != part;
                old.copy_from_slice(part);
                return Ok(());
            }
            StringDraft::Paged(pages, _) => &*pages,
        };
        for number in page_numbers(&(offset..offset + part.len())) {
            let row = pages.row(number);
            let old = self.view().row(&row)?;
            let mut page = [0; PAGE_BYTES];
            copy_overlap((0, old.as_deref().unwrap_or_default()), (0, &mut page));
            copy_overlap((offset, part), (number * PAGE_BYTES, &mut page));
            let new = stored_page(&page);
            if new != old {
                edit.has_changes = true;
                self.changes.insert(row, new);
            }
        }
        Ok(())
    }

    /// Writes the key's row, and returns its new version.
    pub(crate) fn finish_edit(&mut self, edit: Edit) -> u64 {
        let Edit { key_row, header, draft, .. } = edit;
        match draft {
            StringDraft::Row(value) => {
                self.put(key_row, &header, encode_record(&header, [&value, &[]]), value.len())
            }
            StringDraft::Paged(_, head) => self.put_head(key_row, &header, head),
        }
        header.version
    }

    /// Performs a whole edit that writes one part. Returns the new version, or `None` if the string would be
    /// too long.
    pub(crate) fn overwrite(
        &mut self,
        key_row: KeyRow,
        offset: u64,
        part: &[u8],
    ) -> Result<Option<u64>, R::Error> {
        let end = offset.saturating_add(part.len() as u64);
        let Some(mut edit) = self.begin_edit(key_row, end) else { return Ok(None) };
        self.write_part(&mut edit, offset as usize, part)?;
        Ok(Some(self.finish_edit(edit)))
    }
}
