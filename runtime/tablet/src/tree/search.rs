//! Finds a key or a rank within one page.

use std::cmp::Ordering;
use std::ops::Range;

use dkc_kv::codec::BadBytes;

use super::{CUT, ReadPage, read_child};
use crate::page::Page;

/// The number of words at the start of a key that are compared without a call of `memcmp`.
const WORDS: usize = 4;
const WRONG_COUNT: BadBytes = BadBytes { what: "page", at: 0, rule: "its counts of entries are wrong" };

/// A position in a tree.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target<'a> {
    Key(&'a [u8]),
    /// The entry's index in the tree, counted from 0.
    Rank(u64),
}

/// A target, prepared for the pages on its path.
pub(super) struct Search<'a> {
    target: Target<'a>,
    /// The start of a key, padded with zeros.
    words: [u64; WORDS],
}

/// The ranks of the entries below a page. A search by key leaves `first` at 0.
#[derive(Clone, Copy, Default)]
pub(super) struct Ranks {
    pub first: u64,
    /// The number of entries, if the page's parent has told it.
    pub count: Option<u64>,
}

impl<'a> Search<'a> {
    #[inline]
    pub(super) fn of(target: Target<'a>) -> Search<'a> {
        let mut bytes = [[0; 8]; WORDS];
        if let Target::Key(key) = target {
            let start = &key[..key.len().min(8 * WORDS)];
            bytes.as_flattened_mut()[..start.len()].copy_from_slice(start);
        }
        Search { target, words: bytes.map(u64::from_be_bytes) }
    }

    /// Compares the key at this place of `data` with the sought one. It reads whole words beyond the key's
    /// end, and ignores a difference there.
    #[inline(always)]
    fn compare(&self, data: &[u8], place: Range<usize>, sought: &[u8]) -> Ordering {
        if let Some(window) = data.get(place.start..place.start + 8 * WORDS) {
            let window = window.as_chunks().0;
            // The compiler would not unroll `zip` with `enumerate`.
            for at in 0..WORDS {
                let (own, other) = (u64::from_be_bytes(window[at]), self.words[at]);
                if own < other {
                    // Even a key that has ended is smaller, because the sought one is longer.
                    return Ordering::Less;
                } else if own > other {
                    let length = place.end.wrapping_sub(place.start);
                    let has_ended = length <= 8 * at + (own ^ other).leading_zeros() as usize / 8;
                    return if has_ended { length.cmp(&sought.len()) } else { Ordering::Greater };
                }
            }
        }
        compare_whole(&data[place], sought)
    }

    /// Searches the items from `low` on, like `slice::binary_search`. A cut separator counts as greater than
    /// every key.
    fn find(&self, page: &Page, mut low: usize, key: &[u8]) -> Result<usize, usize> {
        let (mut high, (data, place)) = (page.length(), page.keys());
        while low < high {
            let middle = low.wrapping_add(high) / 2;
            match self.compare(data, place(middle), key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Returns the index of the child that holds the target, and the rank of that child's first entry.
    #[inline]
    pub(super) fn child_in<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
        page: &Page,
        ranks: Ranks,
    ) -> Result<(usize, u64), E> {
        let key = match self.target {
            Target::Key(key) => key,
            Target::Rank(rank) => return Ok(child_with_rank(page, ranks, rank).ok_or(WRONG_COUNT)?),
        };
        // `find` has compared the key with the separators on both sides of its result, which is therefore
        // right unless one of them is cut. A cut separator is greater than every key with a valid mark, so
        // only the next one can be cut. A cursor that a client has made up may have any mark.
        let (data, separator) = page.keys();
        let is_cut = |key: &[u8]| key.first().is_some_and(|mark| mark & CUT != 0);
        let index = match self.find(page, 1, key) {
            _ if is_cut(key) => child_among_cuts(read, page, key)?,
            Err(next) if next < page.length() && is_cut(&data[separator(next)]) => {
                child_among_cuts(read, page, key)?
            }
            Err(next) => next - 1,
            Ok(index) => index,
        };
        Ok((index, 0))
    }

    /// Returns the index in a leaf at which the target is or would be, and whether it exists.
    #[inline]
    pub(super) fn index_in(&self, leaf: &Page, first_rank: u64) -> (usize, bool) {
        let key = match self.target {
            Target::Key(key) => key,
            Target::Rank(rank) => {
                let index = rank.saturating_sub(first_rank).min(leaf.length() as u64) as usize;
                return (index, index < leaf.length());
            }
        };
        leaf.touch();
        self.find(leaf, 0, key).map_or_else(|index| (index, false), |index| (index, true))
    }
}

#[inline(never)]
fn compare_whole(key: &[u8], sought: &[u8]) -> Ordering {
    key.cmp(sought)
}

/// Adds up the children's entries from the nearer end. A rank beyond the last entry is in the last child.
/// Returns `None` if it finds that the counts are damaged.
fn child_with_rank(page: &Page, Ranks { mut first, count }: Ranks, rank: u64) -> Option<(usize, u64)> {
    let (entries, last) = (page.entries_of_child(), page.length() - 1);
    if let Some(count) = count.filter(|count| rank.saturating_sub(first) > count / 2) {
        let mut start = first.checked_add(count)?;
        for index in (0..=last).rev() {
            start = start.checked_sub(entries(index))?;
            if start <= rank {
                return Some((index, start));
            }
        }
        return None;
    }
    for index in 0..last {
        let next = first.checked_add(entries(index))?;
        if rank < next {
            return Some((index, first));
        }
        first = next;
    }
    Some((last, first))
}

/// Returns the index of the child that holds a key, in an inner page with cut separators.
#[cold]
fn child_among_cuts<E: From<BadBytes>>(
    read: ReadPage<'_, '_, E>,
    page: &Page,
    key: &[u8],
) -> Result<usize, E> {
    let (mut low, mut high) = (1, page.length());
    while low < high {
        let middle = low.midpoint(high);
        let is_in_or_after = match page.item(middle).0 {
            [mark, ..] if mark & CUT != 0 => is_in_or_after_cut(read, page, middle, key)?,
            separator => separator <= key,
        };
        if is_in_or_after { low = middle + 1 } else { high = middle }
    }
    Ok(low - 1)
}

/// Returns whether a key belongs to this child of an inner page or to a later one, if its separator is cut.
fn is_in_or_after_cut<E: From<BadBytes>>(
    read: ReadPage<'_, '_, E>,
    page: &Page,
    index: usize,
    key: &[u8],
) -> Result<bool, E> {
    let mut start = page.item(index).0.to_vec();
    start[0] &= !CUT;
    if !key.starts_with(&start) {
        return Ok(start[..] < *key);
    }
    let mut first = read_child(read, page, index)?;
    while !first.is_leaf() {
        first = read_child(read, &first, 0)?;
    }
    Ok(first.length() > 0 && first.item(0).0 <= key)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::page::Child;

    /// Generates keys that end around each word, and mostly differ only there.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        (0..40_usize, vec(0..2_u8, 0..6)).prop_map(|(common, rest)| [vec![1; common], rest].concat())
    }

    #[test]
    fn a_search_by_rank_reports_counts_that_disagree() {
        let find = |entries: [u64; 2], count, rank| {
            let children = entries.map(|entries| Child { number: 1, entries, bytes: 0 }.encode());
            let page = Page::new(1, &[(b"", &children[0]), (b"m", &children[1])]);
            child_with_rank(&page, Ranks { first: 1, count }, rank)
        };
        assert_eq!([1, 7, 8, 99].map(|rank| find([7, 3], Some(10), rank).unwrap().0), [0, 0, 1, 1]);
        assert_eq!([find([1, 1], Some(10), 7), find([7, 30], Some(10), 7)], [None, None]);
        assert_eq!(find([u64::MAX, 3], None, 7), None);
    }

    proptest! {
        #[test]
        fn keys_compare_like_slices_whatever_follows_them(left in keys(), right in keys(), end in keys()) {
            let data = [&[9][..], &left, &end].concat();
            for sought in [&right[..], &left, &data[1..]] {
                let order = Search::of(Target::Key(sought)).compare(&data, 1..1 + left.len(), sought);
                prop_assert_eq!(order, left[..].cmp(sought));
            }
        }
    }
}
