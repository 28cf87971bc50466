//! Encodes one page of a collection's tree, which is an array of keys and values.
//!
//! ```text
//! page   u8 level (0 = leaf) | u32 items | for each item: u32 end of its key, u32 end of its value | data
//! child  the value of an item above the leaves: u64 page number | u64 entries below it | u32 size of the page
//! ```
//!
//! The ends are offsets into the data, so a page is searched without being decoded. Clones of a page share
//! its bytes. An edit changes them in place if no other clone exists, and otherwise copies them.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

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
/// The largest item that an [`InverseEdit`] keeps.
const INVERSE_MAX_BYTES: usize = 512;

/// A key and its value.
pub(crate) type Item<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Clone)]
pub(crate) struct Page {
    buffer: Buffer,
    length: usize,
}

#[derive(Debug, Clone)]
enum Buffer {
    Stored(Bytes),
    Edited(Arc<Vec<u8>>),
}

impl AsRef<[u8]> for Page {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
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
    /// Replaces an inner page's reference to one child.
    SetChild(usize, Child),
    /// Leaves the page as it is.
    Keep,
}

/// Undoes an edit of one item.
#[derive(Debug)]
pub(crate) enum InverseEdit {
    /// Replaces the range by the item, which is its key and value in one buffer, and the length of its key.
    Splice(Range<usize>, Option<(Vec<u8>, usize)>),
    SetChild(usize, Child),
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
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("`decode` has checked the offsets")) as usize
}

#[inline]
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(*bytes[at..].first_chunk().expect("`decode` has checked the offsets"))
}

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

/// Compares two keys eight bytes at a time. Most keys are so short that a call of `memcmp` takes longer.
#[inline]
pub(crate) fn compare_keys(left: &[u8], right: &[u8]) -> Ordering {
    let common = left.len().min(right.len());
    let ((left_words, left_rest), (right_words, right_rest)) =
        (left[..common].as_chunks::<8>(), right[..common].as_chunks::<8>());
    if let Some((left, right)) = left_words.iter().zip(right_words).find(|(left, right)| left != right) {
        return u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*right));
    }
    let rest = match (left[..common].last_chunk::<8>(), right[..common].last_chunk::<8>()) {
        (Some(left), Some(right)) => u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*right)),
        _ => left_rest.iter().cmp(right_rest),
    };
    rest.then(left.len().cmp(&right.len()))
}

impl Page {
    pub(crate) fn new(level: u8, items: &[Item<'_>]) -> Page {
        if level == 0 && items.is_empty() {
            return Page { buffer: Buffer::Stored(Bytes::from_static(&[0; HEADER_BYTES])), length: 0 };
        }
        Page::of_buffer(vec![level, 0, 0, 0, 0], 0).splice(0..0, items)
    }

    fn of_buffer(bytes: Vec<u8>, length: usize) -> Page {
        Page { buffer: Buffer::Edited(Arc::new(bytes)), length }
    }

    /// Checks every offset, so that no other method can read outside the page.
    pub(crate) fn decode(bytes: Bytes) -> Result<Page, BadBytes> {
        let bad = |rule| BadBytes { what: "page", at: 0, rule };
        if bytes.len() < HEADER_BYTES {
            return Err(bad("ends too early"));
        }
        let (is_leaf, length) = (bytes[0] == 0, u32_at(&bytes, 1));
        let split = bytes[HEADER_BYTES..].split_at_checked(length.saturating_mul(ENDS_BYTES));
        let (ends, data) = split.ok_or(bad("ends too early"))?;
        let mut end = 0;
        for pair in ends.as_chunks::<ENDS_BYTES>().0 {
            let pair = u64::from_be_bytes(*pair);
            let (key_end, value_end) = (pair >> 32, pair & u64::from(u32::MAX));
            if key_end < end || value_end < key_end || !is_leaf && value_end - key_end != CHILD_BYTES as u64 {
                return Err(bad("the offsets of an item are wrong"));
            }
            end = value_end;
        }
        if end != data.len() as u64 || !is_leaf && length == 0 {
            return Err(bad("the items do not fill the page"));
        }
        Ok(Page { buffer: Buffer::Stored(bytes), length })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match &self.buffer {
            Buffer::Stored(bytes) => bytes,
            Buffer::Edited(bytes) => bytes,
        }
    }

    /// Returns the bytes without copying them. While they are in use, an edit copies the page.
    pub(crate) fn shared_bytes(&self) -> Bytes {
        match &self.buffer {
            Buffer::Stored(bytes) => bytes.clone(),
            Buffer::Edited(_) => Bytes::from_owner(self.clone()),
        }
    }

    /// Returns the value of the page's row.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self.buffer {
            Buffer::Stored(bytes) => bytes,
            Buffer::Edited(bytes) => {
                let mut bytes = Arc::unwrap_or_clone(bytes);
                if bytes.capacity() - bytes.len() > SPARE_MAX_BYTES {
                    bytes.shrink_to_fit();
                }
                bytes.into()
            }
        }
    }

    /// The height above the leaves.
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

    fn data_at(&self) -> usize {
        HEADER_BYTES + self.length * ENDS_BYTES
    }

    /// The offset of an item in the data.
    #[inline]
    fn start(&self, index: usize) -> usize {
        if index == 0 { 0 } else { u32_at(self.bytes(), HEADER_BYTES + index * ENDS_BYTES - 4) }
    }

    #[inline]
    pub(crate) fn item(&self, index: usize) -> Item<'_> {
        let (bytes, ends_at) = (self.bytes(), HEADER_BYTES + index * ENDS_BYTES);
        let (data, key_end) = (&bytes[self.data_at()..], u32_at(bytes, ends_at));
        (&data[self.start(index)..key_end], &data[key_end..u32_at(bytes, ends_at + 4)])
    }

    /// Returns a function that finds the key of an item, for a search that needs no values.
    #[inline(always)]
    pub(crate) fn keys<'p>(&'p self) -> impl Fn(usize) -> &'p [u8] + Copy {
        let (header_and_ends, data) = self.bytes().split_at(self.data_at());
        // A key starts where the previous value ends. For item 0, that place has the header's last bytes.
        let bounds = header_and_ends[HEADER_BYTES - 4..].as_chunks::<ENDS_BYTES>().0;
        move |index| {
            let bounds = u64::from_be_bytes(bounds[index]);
            let start = if index == 0 { 0 } else { (bounds >> 32) as usize };
            &data[start..bounds as u32 as usize]
        }
    }

    pub(crate) fn items(&self, range: Range<usize>) -> impl Iterator<Item = Item<'_>> {
        range.map(|index| self.item(index))
    }

    /// Returns an item's value. A small value is copied, so that it does not keep its page in memory.
    pub(crate) fn value(&self, index: usize) -> Bytes {
        let (_, value) = self.item(index);
        if value.len() > self.bytes().len() / 2 {
            self.shared_bytes().slice_ref(value)
        } else {
            Bytes::copy_from_slice(value)
        }
    }

    #[inline]
    pub(crate) fn child(&self, index: usize) -> Child {
        let (ends, data) = self.bytes()[HEADER_BYTES..].split_at(self.length * ENDS_BYTES);
        let key_end = u32_at(&ends.as_chunks::<ENDS_BYTES>().0[index], 0);
        let value: &[u8; CHILD_BYTES] = data[key_end..].first_chunk().expect("`decode` has checked the size");
        Child { number: u64_at(value, 0), entries: u64_at(value, 8), bytes: u32_at(value, 16) }
    }

    /// Returns the number of entries below each child of an inner page.
    pub(crate) fn entries_of_children(&self) -> impl Iterator<Item = u64> {
        let (ends, data) = self.bytes()[HEADER_BYTES..].split_at(self.length * ENDS_BYTES);
        ends.as_chunks::<ENDS_BYTES>().0.iter().map(move |ends| u64_at(data, u32_at(ends, 0) + 8))
    }

    /// The number of entries in or below the items before this index.
    pub(crate) fn entries_before(&self, index: usize) -> u64 {
        if self.is_leaf() { index as u64 } else { self.entries_of_children().take(index).sum() }
    }

    /// Returns the first index, starting at `low`, whose key fails the test. The keys that pass must come
    /// first.
    pub(crate) fn partition_point(&self, mut low: usize, passes: impl Fn(&[u8]) -> bool) -> usize {
        let (mut high, key) = (self.length, self.keys());
        while low < high {
            let middle = low.midpoint(high);
            if passes(key(middle)) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Returns the number of items and the size that the page would have after an edit.
    pub(crate) fn extent_after(&self, edit: &PageEdit<'_>) -> (usize, usize) {
        let PageEdit::Splice(range, new) = edit else { return (self.length, self.bytes().len()) };
        let removed = range.len() * ENDS_BYTES + self.start(range.end) - self.start(range.start);
        let added = new.len() * ENDS_BYTES + items_bytes(new);
        (self.length - range.len() + new.len(), self.bytes().len() - removed + added)
    }

    pub(crate) fn apply(&mut self, edit: &PageEdit<'_>) {
        match edit {
            PageEdit::Splice(range, new) => {
                if self.splice_in_place(range.clone(), new).is_none() {
                    *self = self.splice(range.clone(), new);
                }
            }
            PageEdit::SetChild(index, child) => {
                let end = self.data_at() + self.start(index + 1);
                if self.own_bytes().is_none() {
                    *self = Page::of_buffer(self.bytes().to_vec(), self.length);
                }
                let bytes = self.own_bytes().expect("the page is a new copy");
                bytes[end - CHILD_BYTES..end].copy_from_slice(&child.encode());
            }
            PageEdit::Keep => {}
        }
    }

    /// Returns what undoes the edit, or `None` if keeping the whole page is about as cheap.
    #[inline]
    pub(crate) fn inverse_of(&self, edit: &PageEdit<'_>) -> Option<InverseEdit> {
        match edit {
            PageEdit::Splice(range, new) => {
                let (from, to) = (self.start(range.start), self.start(range.end));
                (range.len() <= 1 && to - from <= INVERSE_MAX_BYTES).then(|| {
                    let item = || {
                        (self.bytes()[self.data_at()..][from..to].to_vec(), self.keys()(range.start).len())
                    };
                    InverseEdit::Splice(range.start..range.start + new.len(), (range.len() == 1).then(item))
                })
            }
            PageEdit::SetChild(index, _) => Some(InverseEdit::SetChild(*index, self.child(*index))),
            PageEdit::Keep => None,
        }
    }

    pub(crate) fn undo(&mut self, inverse: &InverseEdit) {
        match inverse {
            InverseEdit::Splice(range, item) => {
                let item = item.as_ref().map(|(bytes, key_bytes)| bytes.split_at(*key_bytes));
                self.apply(&PageEdit::Splice(range.clone(), item.as_slice()));
            }
            InverseEdit::SetChild(index, child) => self.apply(&PageEdit::SetChild(*index, *child)),
        }
    }

    /// Returns whether both are clones of one page.
    pub(crate) fn shares_bytes_with(&self, other: &Page) -> bool {
        std::ptr::eq(self.bytes(), other.bytes())
    }

    /// Returns the bytes if no other clone shares them.
    #[inline]
    fn own_bytes(&mut self) -> Option<&mut Vec<u8>> {
        if let Buffer::Edited(bytes) = &mut self.buffer { Arc::get_mut(bytes) } else { None }
    }

    /// Like `splice`, but changes this page. Returns `None`, and changes nothing, if its bytes are shared.
    fn splice_in_place(&mut self, range: Range<usize>, new: &[Item<'_>]) -> Option<()> {
        let (from, to, old_data_at) = (self.start(range.start), self.start(range.end), self.data_at());
        let length = self.length - range.len() + new.len();
        let bytes = self.own_bytes()?;
        let (end, data_at) = (from + items_bytes(new), HEADER_BYTES + length * ENDS_BYTES);
        // Two parts move: the later offsets together with the earlier data, and the later data.
        let new_ends_at = HEADER_BYTES + range.start * ENDS_BYTES;
        let later_ends_at = new_ends_at + new.len() * ENDS_BYTES;
        let mut moves = [
            (HEADER_BYTES + range.end * ENDS_BYTES..old_data_at + from, later_ends_at),
            (old_data_at + to..bytes.len(), data_at + end),
        ];
        let new_bytes = data_at + end + moves[1].0.len();
        if data_at >= old_data_at {
            moves.reverse();
        }
        if new_bytes > bytes.capacity() {
            bytes.reserve_exact(new_bytes - bytes.len() + GROWTH_BYTES.min(new_bytes / 2));
        }
        bytes.resize(new_bytes.max(bytes.len()), 0);
        for (part, target) in moves {
            if part.start != target {
                bytes.copy_within(part, target);
            }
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
        Some(())
    }

    /// Returns a copy in which `new` replaces a range of items.
    pub(crate) fn splice(&self, range: Range<usize>, new: &[Item<'_>]) -> Page {
        let (bytes, from, to) = (self.bytes(), self.start(range.start), self.start(range.end));
        let (data, length) = (&bytes[self.data_at()..], self.length - range.len() + new.len());
        let data_bytes = data.len() - (to - from) + items_bytes(new);
        let mut out = Vec::with_capacity(HEADER_BYTES + length * ENDS_BYTES + data_bytes);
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
        Page::of_buffer(out, length)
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
            let bytes = page.own_bytes().unwrap();
            assert!(bytes.capacity() - bytes.len() <= 2 * GROWTH_BYTES);
        }
    }

    proptest! {
        #[test]
        fn keys_compare_like_slices(left in keys(), right in keys(), end in keys()) {
            prop_assert_eq!(compare_keys(&left, &right), left.cmp(&right));
            let longer = [&left[..], &end].concat();
            prop_assert_eq!(compare_keys(&left, &longer), left.cmp(&longer));
        }

        #[test]
        fn the_shortcuts_of_an_inner_page_agree_with_the_general_methods(
            keys in proptest::collection::vec(keys(), 1..9),
        ) {
            let (old, new) = (Child { number: 7, entries: 9, bytes: 11 }, Child { number: 1, entries: 2, bytes: 3 });
            let old = old.encode();
            let page = Page::new(1, &Vec::from_iter(keys.iter().map(|key| (&key[..], &old[..]))));
            for (index, key) in keys.iter().enumerate() {
                prop_assert_eq!(page.keys()(index), &key[..]);
                let mut edited = page.clone();
                edited.apply(&PageEdit::SetChild(index, new));
                prop_assert_eq!(edited, page.splice(index..index + 1, &[(key, &new.encode())]));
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
            let (mut alone, shared, edit) = (Page::new(0, &old), Page::new(0, &old), PageEdit::Splice(range.clone(), &new));
            let (mut copy, extent) = (shared.clone(), shared.extent_after(&edit));
            prop_assert!(alone.splice_in_place(range, &new).is_some());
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
