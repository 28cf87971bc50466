//! Encodes one page of a collection's tree, which is an array of keys and values.
//!
//! ```text
//! page   u8 level (0 = leaf) | u32 items | for each item: u32 end of its key, u32 end of its value | data
//! child  the value of an item above the leaves: u64 page number | u64 entries below it | u32 size of the page
//! ```
//!
//! The ends are offsets into the data, so a page is searched without being decoded. A page either shares its
//! bytes or owns them. An edit copies shared bytes once, and changes owned ones in place.

use std::hint::black_box;
use std::ops::Range;

use bytes::Bytes;
use dkc_kv::codec::BadBytes;

const HEADER_BYTES: usize = 1 + 4;
const ENDS_BYTES: usize = 4 + 4;
const CHILD_BYTES: usize = 8 + 8 + 4;
/// The unused capacity that a page may take into the store, which counts only its length.
const SPARE_MAX_BYTES: usize = 64;
/// The most room that an edited page reserves for later edits. A page frees its unused room once that exceeds
/// twice this size, because budgets count only the page's length.
const GROWTH_BYTES: usize = 512;
/// Only a page with a large item is larger, and few edits of such a page could be made in place.
const OWN_MAX_BYTES: usize = 4096;
/// The most bytes that an [`InverseEdit`] keeps.
const INVERSE_MAX_BYTES: usize = 512;

/// A key and its value.
pub(crate) type Item<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Clone)]
pub(crate) struct Page {
    buffer: Buffer,
    length: usize,
}

#[derive(Debug)]
enum Buffer {
    Shared(Bytes),
    Own(Vec<u8>),
}

/// Owned bytes are copied, with room for a small edit.
impl Clone for Buffer {
    #[inline]
    fn clone(&self) -> Buffer {
        match self {
            Buffer::Shared(bytes) => Buffer::Shared(bytes.clone()),
            Buffer::Own(bytes) => {
                let mut copy = Vec::with_capacity(bytes.len() + SPARE_MAX_BYTES);
                copy.extend_from_slice(bytes);
                Buffer::Own(copy)
            }
        }
    }
}

impl PartialEq for Page {
    fn eq(&self, other: &Page) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Page {}

/// A change to one page.
#[derive(Debug, Clone)]
pub(crate) enum PageEdit<'a> {
    /// Replaces a range of items.
    Splice(Range<usize>, &'a [Item<'a>]),
    /// Overwrites a value, which starts at this offset in the page, with one of the same length.
    Overwrite(usize, &'a [u8]),
}

/// Undoes an edit of one item. The old bytes are at the end of the list that [`Page::inverse_of`] extends.
#[derive(Debug)]
pub(crate) enum InverseEdit {
    /// Replaces the range by the old item, if any. The numbers are the lengths of its key and value.
    Splice(Range<usize>, Option<(usize, usize)>),
    /// Restores this range of the page's bytes.
    Overwrite(Range<usize>),
}

/// A parent page's reference to one child page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Child {
    pub number: u64,
    /// The number of entries in all leaves below it.
    pub entries: u64,
    /// The child's size, so that a merge can be ruled out without reading the child.
    pub bytes: usize,
}

impl Child {
    #[inline]
    pub(crate) fn encode(self) -> [u8; CHILD_BYTES] {
        let mut out = [0; CHILD_BYTES];
        out[..8].copy_from_slice(&self.number.to_be_bytes());
        out[8..16].copy_from_slice(&self.entries.to_be_bytes());
        out[16..].copy_from_slice(&(self.bytes as u32).to_be_bytes());
        out
    }
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("a page has valid offsets")) as usize
}

#[inline]
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(*bytes[at..].first_chunk().expect("a page has valid offsets"))
}

/// Copies a value to an offset. Most are references to children, whose fixed size needs no call of `memcpy`.
#[inline]
fn overwrite(bytes: &mut [u8], at: usize, value: &[u8]) {
    match (bytes[at..].first_chunk_mut::<CHILD_BYTES>(), value.as_array()) {
        (Some(old), Some(new)) => *old = *new,
        _ => bytes[at..][..value.len()].copy_from_slice(value),
    }
}

#[inline]
fn items_bytes(items: &[Item<'_>]) -> usize {
    items.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Adds `shift` to each offset. The sum wraps, so that a shift can be negative.
fn shift_ends(ends: &mut [u8], shift: usize) {
    if shift != 0 {
        // Both ends of an item move together, and neither leaves its 32 bits.
        let both = (shift as u64).wrapping_mul(1 << 32 | 1);
        for pair in ends.as_chunks_mut::<ENDS_BYTES>().0 {
            *pair = u64::from_be_bytes(*pair).wrapping_add(both).to_be_bytes();
        }
    }
}

impl Page {
    pub(crate) fn new(level: u8, items: &[Item<'_>]) -> Page {
        if level == 0 && items.is_empty() {
            return Page { buffer: Buffer::Shared(Bytes::from_static(&[0; HEADER_BYTES])), length: 0 };
        }
        Page { buffer: Buffer::Own(vec![level, 0, 0, 0, 0]), length: 0 }.splice(0..0, items)
    }

    /// Checks every offset, so that no other method can panic.
    pub(crate) fn decode(bytes: Bytes) -> Result<Page, BadBytes> {
        let page = Page::decode_trusted(bytes)?;
        let (is_leaf, mut end) = (page.is_leaf(), 0);
        for pair in page.ends_and_data().0 {
            let pair = u64::from_be_bytes(*pair);
            let (key_end, value_end) = (pair >> 32, pair & u64::from(u32::MAX));
            if key_end < end || value_end < key_end || !is_leaf && value_end - key_end != CHILD_BYTES as u64 {
                return Err(BadBytes { what: "page", at: 0, rule: "the offsets of an item are wrong" });
            }
            end = value_end;
        }
        Ok(page)
    }

    /// Like `decode`, for bytes that this process has written. It checks only their length.
    #[inline]
    pub(crate) fn decode_trusted(bytes: Bytes) -> Result<Page, BadBytes> {
        let bad = |rule| BadBytes { what: "page", at: 0, rule };
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(bad("ends too early"))?;
        let (is_leaf, length) = (header[0] == 0, u32_at(header, 1));
        let split = rest.split_at_checked(length.saturating_mul(ENDS_BYTES));
        let (ends, data) = split.ok_or(bad("ends too early"))?;
        let end = ends.last_chunk().map_or(0, |end| u32::from_be_bytes(*end) as usize);
        if end != data.len() || !is_leaf && length == 0 {
            return Err(bad("the items do not fill the page"));
        }
        Ok(Page { buffer: Buffer::Shared(bytes), length })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match &self.buffer {
            Buffer::Shared(bytes) => bytes,
            Buffer::Own(bytes) => bytes,
        }
    }

    /// Returns a part of the page's bytes, which keeps the page in memory if it shares them.
    #[inline]
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        match &self.buffer {
            Buffer::Shared(bytes) => bytes.slice_ref(part),
            Buffer::Own(_) => Bytes::copy_from_slice(part),
        }
    }

    /// Makes a large page share its bytes, so that no clone is expensive.
    #[inline]
    pub(crate) fn share_if_large(&mut self) {
        if let Buffer::Own(bytes) = &mut self.buffer
            && bytes.len() > OWN_MAX_BYTES
        {
            self.buffer = Buffer::Shared(std::mem::take(bytes).into());
        }
    }

    /// Returns the value of the page's row.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self.buffer {
            Buffer::Shared(bytes) => bytes,
            Buffer::Own(mut bytes) => {
                if bytes.capacity() - bytes.len() > SPARE_MAX_BYTES {
                    bytes.shrink_to_fit();
                }
                bytes.into()
            }
        }
    }

    /// Loads a small page into the processor's cache. These cache misses overlap, whereas a binary search
    /// would wait for each in turn.
    #[inline]
    pub(crate) fn touch(&self) {
        // Processors load two neighbouring lines of 64 bytes together.
        for lines in self.bytes().as_chunks::<128>().0.iter().take(16) {
            black_box(lines[127]);
        }
    }

    /// The height above the leaves.
    #[inline]
    pub(crate) fn level(&self) -> u8 {
        self.bytes()[0]
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.level() == 0
    }

    /// The number of items.
    pub(crate) fn length(&self) -> usize {
        self.length
    }

    #[inline]
    fn data_at(&self) -> usize {
        HEADER_BYTES.wrapping_add(self.length.wrapping_mul(ENDS_BYTES))
    }

    #[inline(always)]
    fn ends_and_data(&self) -> (&[[u8; ENDS_BYTES]], &[u8]) {
        let (header_and_ends, data) = self.bytes().split_at(self.data_at());
        (header_and_ends[HEADER_BYTES..].as_chunks().0, data)
    }

    /// The offset of an item in the data.
    #[inline(always)]
    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| u32_at(&self.ends_and_data().0[before], 4))
    }

    #[inline]
    pub(crate) fn item(&self, index: usize) -> Item<'_> {
        let (ends, data) = self.ends_and_data();
        let (key_end, value_end) = (u32_at(&ends[index], 0), u32_at(&ends[index], 4));
        (&data[self.start(index)..key_end], &data[key_end..value_end])
    }

    /// Returns the data, and a function that finds the key of an item in it.
    #[inline(always)]
    pub(crate) fn keys(&self) -> (&[u8], impl Fn(usize) -> Range<usize> + Copy) {
        let (header_and_ends, data) = self.bytes().split_at(self.data_at());
        // A key starts where the previous value ends. For item 0, that place has the header's last bytes.
        let bounds = header_and_ends[HEADER_BYTES - 4..].as_chunks::<ENDS_BYTES>().0;
        (data, move |index: usize| {
            let bounds = u64::from_be_bytes(bounds[index]);
            (if index == 0 { 0 } else { (bounds >> 32) as usize })..bounds as u32 as usize
        })
    }

    pub(crate) fn items(&self, range: Range<usize>) -> impl Iterator<Item = Item<'_>> {
        let ((ends, data), mut start) = (self.ends_and_data(), self.start(range.start));
        ends[range].iter().map(move |ends| {
            let (key_end, value_end) = (u32_at(ends, 0), u32_at(ends, 4));
            (&data[std::mem::replace(&mut start, value_end)..key_end], &data[key_end..value_end])
        })
    }

    /// Returns the place of an item's value in the page's bytes.
    #[inline(always)]
    pub(crate) fn value_range(&self, index: usize) -> Range<usize> {
        let ends = &self.ends_and_data().0[index];
        self.data_at().wrapping_add(u32_at(ends, 0))..self.data_at().wrapping_add(u32_at(ends, 4))
    }

    /// Returns an item's value. A small value is copied, so that it does not keep its page in memory.
    pub(crate) fn value(&self, index: usize) -> Bytes {
        let value = &self.bytes()[self.value_range(index)];
        if value.len() > self.bytes().len() / 2 { self.share(value) } else { Bytes::copy_from_slice(value) }
    }

    #[inline]
    pub(crate) fn child(&self, index: usize) -> Child {
        self.child_at(self.value_range(index).start)
    }

    /// Like `child`, for the value at this offset.
    #[inline(always)]
    pub(crate) fn child_at(&self, at: usize) -> Child {
        let value: &[u8; CHILD_BYTES] = self.bytes()[at..].first_chunk().expect("a child has this size");
        Child { number: u64_at(value, 0), entries: u64_at(value, 8), bytes: u32_at(value, 16) }
    }

    /// Returns a function that gives the number of entries below a child of an inner page.
    #[inline(always)]
    pub(crate) fn entries_of_child(&self) -> impl Fn(usize) -> u64 {
        let (ends, data) = self.ends_and_data();
        move |index| u64_at(data, u32_at(&ends[index], 0) + 8)
    }

    /// The number of entries in or below the items before this index.
    pub(crate) fn entries_before(&self, index: usize) -> u64 {
        if self.is_leaf() { index as u64 } else { (0..index).map(self.entries_of_child()).sum() }
    }

    /// Returns the number of items and the size that the page would have after an edit.
    #[inline]
    pub(crate) fn extent_after(&self, edit: &PageEdit<'_>) -> (usize, usize) {
        let PageEdit::Splice(range, new) = edit else { return (self.length, self.bytes().len()) };
        let removed = range.len() * ENDS_BYTES + self.start(range.end) - self.start(range.start);
        let added = new.len() * ENDS_BYTES + items_bytes(new);
        (self.length - range.len() + new.len(), self.bytes().len() - removed + added)
    }

    #[inline]
    pub(crate) fn apply(&mut self, edit: &PageEdit<'_>) {
        match (edit, &mut self.buffer) {
            (_, Buffer::Shared(_)) => *self = self.edited(edit),
            (PageEdit::Overwrite(at, value), Buffer::Own(bytes)) => overwrite(bytes, *at, value),
            (PageEdit::Splice(range, new), Buffer::Own(_)) => self.splice_in_place(range.clone(), new),
        }
    }

    /// Returns a copy with the edit.
    pub(crate) fn edited(&self, edit: &PageEdit<'_>) -> Page {
        match edit {
            PageEdit::Splice(range, new) => self.splice(range.clone(), new),
            PageEdit::Overwrite(at, value) => {
                let mut bytes = self.bytes().to_vec();
                overwrite(&mut bytes, *at, value);
                Page { buffer: Buffer::Own(bytes), length: self.length }
            }
        }
    }

    /// Returns what undoes the edit, and appends the bytes that it needs to `old_bytes`. Returns `None` if
    /// keeping the whole page is about as cheap.
    #[inline]
    pub(crate) fn inverse_of(&self, edit: &PageEdit<'_>, old_bytes: &mut Vec<u8>) -> Option<InverseEdit> {
        let (inverse, old) = match edit {
            PageEdit::Splice(range, new) if range.is_empty() => {
                return Some(InverseEdit::Splice(range.start..range.start + new.len(), None));
            }
            PageEdit::Splice(range, new) if range.len() == 1 => {
                let (start, value) =
                    (self.data_at() + self.start(range.start), self.value_range(range.start));
                let lengths = (value.start - start, value.len());
                (InverseEdit::Splice(range.start..range.start + new.len(), Some(lengths)), start..value.end)
            }
            PageEdit::Splice(..) => return None,
            PageEdit::Overwrite(at, value) => {
                (InverseEdit::Overwrite(*at..at + value.len()), *at..at + value.len())
            }
        };
        (old.len() <= INVERSE_MAX_BYTES).then(|| {
            old_bytes.extend_from_slice(&self.bytes()[old]);
            inverse
        })
    }

    /// Undoes the last edit, and removes its bytes from `old_bytes`.
    pub(crate) fn undo(&mut self, inverse: InverseEdit, old_bytes: &mut Vec<u8>) {
        let mut take = |length: usize| old_bytes.split_off(old_bytes.len() - length);
        match inverse {
            InverseEdit::Splice(range, None) => self.apply(&PageEdit::Splice(range, &[])),
            InverseEdit::Splice(range, Some((key_bytes, value_bytes))) => {
                self.apply(&PageEdit::Splice(range, &[take(key_bytes + value_bytes).split_at(key_bytes)]));
            }
            InverseEdit::Overwrite(range) => {
                self.apply(&PageEdit::Overwrite(range.start, &take(range.len())))
            }
        }
    }

    /// Like `splice`, but changes the bytes that this page owns.
    fn splice_in_place(&mut self, range: Range<usize>, new: &[Item<'_>]) {
        let (from, to, old_data_at) = (self.start(range.start), self.start(range.end), self.data_at());
        let length = self.length - range.len() + new.len();
        let Buffer::Own(bytes) = &mut self.buffer else { unreachable!("`apply` copies shared bytes") };
        let (end, data_at) = (from + items_bytes(new), HEADER_BYTES + length * ENDS_BYTES);
        // Two parts move: the later offsets together with the earlier data, and the later data.
        let new_ends_at = HEADER_BYTES + range.start * ENDS_BYTES;
        let later_ends_at = new_ends_at + new.len() * ENDS_BYTES;
        let (earlier, later) =
            (HEADER_BYTES + range.end * ENDS_BYTES..old_data_at + from, old_data_at + to..bytes.len());
        let new_bytes = data_at + end + later.len();
        if new_bytes > bytes.capacity() {
            bytes.reserve_exact(new_bytes - bytes.len() + GROWTH_BYTES.min(new_bytes / 2));
        }
        bytes.resize(new_bytes.max(bytes.len()), 0);
        if data_at < old_data_at {
            bytes.copy_within(earlier.clone(), later_ends_at);
        }
        bytes.copy_within(later, data_at + end);
        if data_at > old_data_at {
            bytes.copy_within(earlier, later_ends_at);
        }
        bytes.truncate(new_bytes);
        if bytes.capacity() - new_bytes > 2 * GROWTH_BYTES {
            bytes.shrink_to_fit();
        }
        bytes[1..HEADER_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
        let (ends, data) = bytes[new_ends_at..].split_at_mut(data_at - new_ends_at);
        let (new_ends, later_ends) = ends.split_at_mut(later_ends_at - new_ends_at);
        shift_ends(later_ends, end.wrapping_sub(to));
        let mut start = from;
        for ((key, value), ends) in new.iter().zip(new_ends.as_chunks_mut::<ENDS_BYTES>().0) {
            let (key_end, value_end) = (start + key.len(), start + key.len() + value.len());
            data[start..key_end].copy_from_slice(key);
            data[key_end..value_end].copy_from_slice(value);
            (*ends, start) = (((key_end as u64) << 32 | value_end as u64).to_be_bytes(), value_end);
        }
        self.length = length;
    }

    /// Returns a copy in which `new` replaces a range of items.
    pub(crate) fn splice(&self, range: Range<usize>, new: &[Item<'_>]) -> Page {
        let (bytes, from, to) = (self.bytes(), self.start(range.start), self.start(range.end));
        let (data, length) = (&bytes[self.data_at()..], self.length - range.len() + new.len());
        let data_bytes = data.len() - (to - from) + items_bytes(new);
        // With the spare room, a second small edit needs no new buffer.
        let mut out = Vec::with_capacity(HEADER_BYTES + length * ENDS_BYTES + data_bytes + SPARE_MAX_BYTES);
        out.extend_from_slice(&bytes[..HEADER_BYTES + range.start * ENDS_BYTES]);
        out[1..HEADER_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
        let mut end = from;
        for (key, value) in new {
            let key_end = end + key.len();
            end = key_end + value.len();
            out.extend_from_slice(&((key_end as u64) << 32 | end as u64).to_be_bytes());
        }
        let later_ends = out.len()..HEADER_BYTES + length * ENDS_BYTES;
        out.extend_from_slice(&bytes[HEADER_BYTES + range.end * ENDS_BYTES..self.data_at() + from]);
        shift_ends(&mut out[later_ends], end.wrapping_sub(to));
        for (key, value) in new {
            out.extend_from_slice(key);
            out.extend_from_slice(value);
        }
        out.extend_from_slice(&data[to..]);
        Page { buffer: Buffer::Own(out), length }
    }

    /// Returns the index that divides the bytes most evenly and leaves at least `least` items on each side.
    pub(crate) fn middle(&self, least: usize) -> Option<usize> {
        let half = (self.bytes().len() - HEADER_BYTES) / 2;
        let candidates = least..=self.length.checked_sub(least)?;
        candidates.min_by_key(|index| (self.start(*index) + index * ENDS_BYTES).abs_diff(half))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        (0..20_usize, proptest::collection::vec(0..2_u8, 0..6))
            .prop_map(|(common, rest)| [vec![1; common], rest].concat())
    }

    #[test]
    fn an_edited_page_keeps_little_unused_memory() {
        let (mut page, large) = (Page::new(0, &[(b"a", b"")]), vec![0; 1 << 20]);
        for (range, value) in [(0..1, &large[..]), (1..1, b"grows"), (0..1, b"shrinks")] {
            page.apply(&PageEdit::Splice(range, &[(b"a", value)]));
            let Buffer::Own(bytes) = &page.buffer else { panic!("an edited page owns its bytes") };
            assert!(bytes.capacity() - bytes.len() <= 2 * GROWTH_BYTES);
        }
    }

    proptest! {
        #[test]
        fn the_shortcuts_of_an_inner_page_agree_with_the_general_methods(
            keys in proptest::collection::vec(keys(), 1..9),
        ) {
            let (old, new) = (Child { number: 7, entries: 9, bytes: 11 }, Child { number: 1, entries: 2, bytes: 3 });
            let old = old.encode();
            let page = Page::new(1, &Vec::from_iter(keys.iter().map(|key| (&key[..], &old[..]))));
            for (index, key) in keys.iter().enumerate() {
                let (data, range_of) = page.keys();
                prop_assert_eq!(&data[range_of(index)], &key[..]);
                let (mut edited, new) = (page.clone(), new.encode());
                let edit = PageEdit::Overwrite(page.value_range(index).start, &new);
                edited.apply(&edit);
                prop_assert_eq!(&edited, &page.edited(&edit));
                prop_assert_eq!(edited, page.splice(index..index + 1, &[(key, &new)]));
            }
        }

        #[test]
        fn a_splice_gives_the_same_page_in_place_and_in_a_copy(
            old in proptest::collection::vec((keys(), keys()), 1..9),
            new in proptest::collection::vec((keys(), keys()), 0..4),
            (start, count) in (0..9_usize, 0..4_usize),
        ) {
            let [old, new] = [&old, &new].map(|all| Vec::from_iter(all.iter().map(|(key, value)| (&key[..], &value[..]))));
            let range = start.min(old.len())..(start + count).min(old.len());
            let mut want = old.clone();
            want.splice(range.clone(), new.clone());
            let (mut alone, edit) = (Page::new(0, &old), PageEdit::Splice(range.clone(), &new));
            let shared = Page::decode(alone.clone().into_bytes()).unwrap();
            let (mut copy, extent) = (shared.clone(), shared.extent_after(&edit));
            alone.splice_in_place(range, &new);
            copy.apply(&edit);
            prop_assert_eq!(Vec::from_iter(shared.items(0..shared.length())), old);
            for page in [alone, copy] {
                prop_assert_eq!((page.length(), page.bytes().len()), extent);
                let page = Page::decode(page.into_bytes()).unwrap();
                prop_assert_eq!(&Vec::from_iter(page.items(0..page.length())), &want);
            }
        }

        #[test]
        fn a_damaged_page_is_refused_or_readable(at: usize, byte: u8, cut in 0..3_usize, level in 0..2_u8) {
            let child = Child { number: 7, entries: 9, bytes: 11 }.encode();
            let mut bytes = Page::new(level, &[(b"", &child), (b"key", &child)]).bytes().to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            bytes.truncate(bytes.len() - cut);
            if let Ok(page) = Page::decode(bytes.into()) {
                let items: Vec<Item<'_>> = page.items(0..page.length()).collect();
                prop_assert_eq!(&Page::new(page.level(), &items), &page);
            }
        }
    }
}
