//! Encodes one page of a collection's tree, which is an immutable array of keys and values.
//!
//! ```text
//! page   u8 level (0 = leaf) | u32 items | for each item: u32 end of its key, u32 end of its value | data
//! child  the value of an item above the leaves: u64 page number | u64 entries below it | u32 size of the page
//! ```
//!
//! The ends are offsets into the data, so a page is searched without being decoded.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::{BufMut, Bytes};
use dkc_kv::codec::BadBytes;

const HEADER_BYTES: usize = 1 + 4;
const ENDS_BYTES: usize = 4 + 4;
const CHILD_BYTES: usize = 8 + 8 + 4;

/// A key and its value.
pub type Item<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    bytes: Bytes,
    length: usize,
}

/// A parent page's reference to one child page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Child {
    pub number: u64,
    /// The number of entries in all leaves below it.
    pub entries: u64,
    /// The child's size, so that a merge can be ruled out without reading the child.
    pub bytes: usize,
}

impl Child {
    pub fn encode(self) -> [u8; CHILD_BYTES] {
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

/// Compares two keys eight bytes at a time. Most keys are so short that a call of `memcmp` takes longer.
#[inline]
pub fn compare_keys(left: &[u8], right: &[u8]) -> Ordering {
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
    pub fn new(level: u8, items: &[Item<'_>]) -> Page {
        if level == 0 && items.is_empty() {
            return Page { bytes: Bytes::from_static(&[0; HEADER_BYTES]), length: 0 };
        }
        let empty = Page { bytes: Bytes::copy_from_slice(&[level, 0, 0, 0, 0]), length: 0 };
        empty.splice(0..0, items)
    }

    /// Checks every offset, so that no other method can read outside the page.
    pub fn decode(bytes: Bytes) -> Result<Page, BadBytes> {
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
        Ok(Page { bytes, length })
    }

    /// Returns the page that [`Page::into_bytes`] has given these bytes.
    #[inline]
    pub fn from_valid(bytes: Bytes) -> Page {
        Page { length: u32_at(&bytes, 1), bytes }
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// The height above the leaves.
    pub fn level(&self) -> u8 {
        self.bytes[0]
    }

    pub fn is_leaf(&self) -> bool {
        self.level() == 0
    }

    /// The number of items.
    pub fn length(&self) -> usize {
        self.length
    }

    fn data_at(&self) -> usize {
        HEADER_BYTES + self.length * ENDS_BYTES
    }

    /// The offset of an item in the data.
    #[inline]
    fn start(&self, index: usize) -> usize {
        if index == 0 { 0 } else { u32_at(&self.bytes, HEADER_BYTES + index * ENDS_BYTES - 4) }
    }

    #[inline]
    pub fn item(&self, index: usize) -> Item<'_> {
        let (bytes, ends_at) = (&self.bytes[..], HEADER_BYTES + index * ENDS_BYTES);
        let (data, key_end) = (&bytes[self.data_at()..], u32_at(bytes, ends_at));
        (&data[self.start(index)..key_end], &data[key_end..u32_at(bytes, ends_at + 4)])
    }

    /// Like `item`, for a search that needs no value.
    #[inline(always)]
    pub fn key(&self, index: usize) -> &[u8] {
        let (bytes, data_at) = (&self.bytes[..], self.data_at());
        // The key starts where the previous value ends. For item 0, that place has the header's last bytes.
        let ends = u64_at(bytes, HEADER_BYTES + index * ENDS_BYTES - 4);
        let start = if index == 0 { 0 } else { (ends >> 32) as usize };
        &bytes[data_at + start..data_at + ends as u32 as usize]
    }

    pub fn items(&self, range: Range<usize>) -> impl Iterator<Item = Item<'_>> {
        range.map(|index| self.item(index))
    }

    /// Returns an item's value. A small value is copied, so that it does not keep its page in memory.
    pub fn value(&self, index: usize) -> Bytes {
        let (_, value) = self.item(index);
        if value.len() > self.bytes.len() / 2 {
            self.bytes.slice_ref(value)
        } else {
            Bytes::copy_from_slice(value)
        }
    }

    pub fn child(&self, index: usize) -> Child {
        let (_, value) = self.item(index);
        Child { number: u64_at(value, 0), entries: u64_at(value, 8), bytes: u32_at(value, 16) }
    }

    /// Returns the number of entries below each child of an inner page.
    pub fn entries_of_children(&self) -> impl Iterator<Item = u64> {
        let (ends, data) = self.bytes[HEADER_BYTES..].split_at(self.length * ENDS_BYTES);
        ends.as_chunks::<ENDS_BYTES>().0.iter().map(move |ends| u64_at(data, u32_at(ends, 0) + 8))
    }

    /// The number of entries in or below the items before this index.
    pub fn entries_before(&self, index: usize) -> u64 {
        if self.is_leaf() { index as u64 } else { self.entries_of_children().take(index).sum() }
    }

    /// Returns the first index, starting at `low`, whose key fails the test. The keys that pass must come
    /// first.
    pub fn partition_point(&self, mut low: usize, passes: impl Fn(&[u8]) -> bool) -> usize {
        let mut high = self.length;
        while low < high {
            let middle = low.midpoint(high);
            if passes(self.key(middle)) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Returns a copy of an inner page with another reference to one child. No offset changes.
    pub fn with_child(&self, index: usize, child: Child) -> Page {
        let (mut bytes, end) = (self.bytes.to_vec(), self.data_at() + self.start(index + 1));
        bytes[end - CHILD_BYTES..end].copy_from_slice(&child.encode());
        Page { bytes: bytes.into(), length: self.length }
    }

    /// Returns a copy in which `new` replaces a range of items.
    pub fn splice(&self, range: Range<usize>, new: &[Item<'_>]) -> Page {
        let (bytes, from, to) = (&self.bytes[..], self.start(range.start), self.start(range.end));
        let (data, length) = (&bytes[self.data_at()..], self.length - range.len() + new.len());
        let new_bytes: usize = new.iter().map(|(key, value)| key.len() + value.len()).sum();
        let mut out =
            Vec::with_capacity(HEADER_BYTES + length * ENDS_BYTES + data.len() - (to - from) + new_bytes);
        out.put_u8(self.level());
        out.put_u32(length as u32);
        out.extend_from_slice(&bytes[HEADER_BYTES..HEADER_BYTES + range.start * ENDS_BYTES]);
        let mut end = from;
        for (key, value) in new {
            out.put_u32((end + key.len()) as u32);
            end += key.len() + value.len();
            out.put_u32(end as u32);
        }
        let later_ends_at = out.len();
        out.extend_from_slice(&bytes[HEADER_BYTES + range.end * ENDS_BYTES..self.data_at()]);
        if end != to {
            let shift = end.wrapping_sub(to) as u32;
            for later_end in out[later_ends_at..].as_chunks_mut().0 {
                *later_end = u32::from_be_bytes(*later_end).wrapping_add(shift).to_be_bytes();
            }
        }
        out.extend_from_slice(&data[..from]);
        for (key, value) in new {
            out.extend_from_slice(key);
            out.extend_from_slice(value);
        }
        out.extend_from_slice(&data[to..]);
        Page { bytes: out.into(), length }
    }

    /// Returns the index that divides the bytes most evenly and leaves at least `least` items on each side.
    pub fn middle(&self, least: usize) -> Option<usize> {
        let half = (self.bytes.len() - HEADER_BYTES) / 2;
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
                prop_assert_eq!(page.key(index), &key[..]);
                prop_assert_eq!(page.with_child(index, new), page.splice(index..index + 1, &[(key, &new.encode())]));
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
