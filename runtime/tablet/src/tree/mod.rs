//! Stores the entries of one collection in a counted B+-tree whose pages are rows.
//!
//! Every inner page records how many entries each child's subtree has. An entry is therefore found by key or
//! by rank in logarithmic time. A list uses only ranks and leaves its keys empty.
//!
//! Pages are read only by point lookups. Reads therefore never step over the tombstones that an LSM tree
//! keeps for deleted rows, and a queue does not slow down as jobs pass through it. The root is stored in the
//! collection's head row, so a small collection is a single row.
//!
//! *Invariant:* the key of an item in an inner page is greater than every key of the children before it, and
//! not greater than any key of its own child. The key of the page's first item is not used.
//!
//! Keys can have many megabytes, and two neighbours may differ only at their end. The separator between them
//! is then *cut*, so that inner pages stay small. A search for a key that begins with a cut separator
//! compares it with the child's first key instead. The keys before such a separator are smaller or begin with
//! it.
//!
//! *Invariant (R1):* the same edits produce the same pages on every replica.

mod edit;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::Bytes;
use dkc_kv::codec::BadBytes;

use crate::page::{Item, Page, compare_keys};
pub(crate) use edit::PageStore;

/// This bit is set in the first byte of a cut separator. The first byte of a key, its mark, never has it.
const CUT: u8 = 0x80;

/// Reads a page by its number.
pub(crate) type ReadPage<'a, E> = &'a dyn Fn(u64) -> Result<Option<Page>, E>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tree {
    pub root: Page,
    /// The number that the next new page gets.
    pub next_page: u64,
}

/// A position in a tree.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target<'a> {
    Key(&'a [u8]),
    /// The entry's index in the tree, counted from 0.
    Rank(u64),
}

impl Target<'_> {
    /// Returns the index of the child that holds the target. `base` is the rank of the page's first entry.
    fn child_in<E: From<BadBytes>>(
        self,
        read: ReadPage<'_, E>,
        page: &Page,
        mut base: u64,
    ) -> Result<usize, E> {
        Ok(match self {
            Target::Key(key) => {
                let (mut low, mut high, separators) = (1, page.length(), page.keys());
                while low < high {
                    let middle = low.midpoint(high);
                    let is_in_or_after = match separators(middle) {
                        [mark, ..] if mark & CUT != 0 => is_in_or_after_cut(read, page, middle, key)?,
                        separator => compare_keys(separator, key).is_le(),
                    };
                    if is_in_or_after { low = middle + 1 } else { high = middle }
                }
                low - 1
            }
            Target::Rank(rank) => {
                let holds = |entries: u64| {
                    base += entries;
                    rank < base
                };
                page.entries_of_children().position(holds).unwrap_or(page.length() - 1)
            }
        })
    }

    /// Returns the rank of a child's first entry, or 0 for a search by key, which does not need it.
    fn first_rank_of_child(self, page: &Page, base: u64, child: usize) -> u64 {
        match self {
            Target::Key(_) => 0,
            Target::Rank(_) => base + page.entries_before(child),
        }
    }

    /// Returns the index in a leaf at which the target is or would be, and whether it exists.
    fn index_in(self, leaf: &Page, base: u64) -> (usize, bool) {
        match self {
            Target::Key(key) => {
                let index = leaf.partition_point(0, |other| compare_keys(other, key).is_lt());
                (index, index < leaf.length() && leaf.keys()(index) == key)
            }
            Target::Rank(rank) => {
                let index = rank.saturating_sub(base).min(leaf.length() as u64) as usize;
                (index, index < leaf.length())
            }
        }
    }
}

/// The path from the root to a position in a leaf. It is valid until the tree is edited.
pub(crate) struct Cursor {
    /// The pages above the leaf, each with the index of the child that was followed.
    parents: Vec<(Page, usize)>,
    leaf: Page,
    index: usize,
    is_found: bool,
}

impl Cursor {
    /// Returns the value of the entry at this position, if there is one.
    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.is_found.then(|| self.leaf.item(self.index).1)
    }

    /// Like `value`, for a caller that keeps it beyond an edit.
    pub(crate) fn owned_value(&self) -> Option<Bytes> {
        self.is_found.then(|| self.leaf.value(self.index))
    }

    /// Returns the position just before this entry, at which a list inserts an element.
    pub(crate) fn before(self) -> Cursor {
        Cursor { is_found: false, ..self }
    }
}

fn read_child<E: From<BadBytes>>(read: ReadPage<'_, E>, parent: &Page, index: usize) -> Result<Page, E> {
    let bad = |rule| BadBytes { what: "page", at: 0, rule };
    let page = read(parent.child(index).number)?.ok_or(bad("its row is missing"))?;
    if page.level() == parent.level() - 1 { Ok(page) } else { Err(bad("its level is wrong").into()) }
}

/// Returns whether a key belongs to this child of an inner page or to a later one, if its separator is cut.
#[cold]
fn is_in_or_after_cut<E: From<BadBytes>>(
    read: ReadPage<'_, E>,
    page: &Page,
    index: usize,
    key: &[u8],
) -> Result<bool, E> {
    let mut start = page.keys()(index).to_vec();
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

impl Default for Tree {
    fn default() -> Tree {
        Tree { root: Page::new(0, &[]), next_page: 0 }
    }
}

impl Tree {
    /// The number of entries.
    pub(crate) fn length(&self) -> u64 {
        self.root.entries_before(self.root.length())
    }

    /// Returns the position at which the target is or would be.
    pub(crate) fn seek<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, E>,
        target: Target<'_>,
    ) -> Result<Cursor, E> {
        let (mut page, mut base) = (self.root.clone(), 0);
        let mut parents = Vec::with_capacity(page.level().into());
        while !page.is_leaf() {
            let index = target.child_in(read, &page, base)?;
            base = target.first_rank_of_child(&page, base, index);
            let child = read_child(read, &page, index)?;
            parents.push((std::mem::replace(&mut page, child), index));
        }
        let (index, is_found) = target.index_in(&page, base);
        Ok(Cursor { parents, leaf: page, index, is_found })
    }

    pub(crate) fn get<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, E>,
        target: Target<'_>,
    ) -> Result<Option<Bytes>, E> {
        let (mut page, mut base) = (Cow::Borrowed(&self.root), 0);
        while !page.is_leaf() {
            let index = target.child_in(read, &page, base)?;
            base = target.first_rank_of_child(&page, base, index);
            page = Cow::Owned(read_child(read, &page, index)?);
        }
        let (index, is_found) = target.index_in(&page, base);
        Ok(is_found.then(|| page.value(index)))
    }

    /// Returns the number of entries with a smaller key.
    pub(crate) fn rank<E: From<BadBytes>>(&self, read: ReadPage<'_, E>, key: &[u8]) -> Result<u64, E> {
        let Cursor { parents, index, .. } = self.seek(read, Target::Key(key))?;
        Ok(parents.iter().map(|(page, child)| page.entries_before(*child)).sum::<u64>() + index as u64)
    }

    /// Visits the entries starting at `from`, until `visit` returns false. Returns whether it reached the
    /// end.
    pub(crate) fn scan<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, E>,
        from: Target<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, E> {
        scan_page(read, &self.root, 0, from, visit)
    }

    /// Looks up several targets in turn, until `visit` returns false. If the targets are in ascending order,
    /// no page is read twice.
    pub(crate) fn get_each<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, E>,
        targets: &[Target<'_>],
        visit: &mut dyn FnMut(Option<Item<'_>>) -> bool,
    ) -> Result<bool, E> {
        get_each_in(read, &self.root, 0, targets, visit)
    }
}

fn scan_page<E: From<BadBytes>>(
    read: ReadPage<'_, E>,
    page: &Page,
    base: u64,
    from: Target<'_>,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<bool, E> {
    if page.is_leaf() {
        let (first, _) = from.index_in(page, base);
        return Ok(page.items(first..page.length()).all(|(key, value)| visit(key, value)));
    }
    let first = from.child_in(read, page, base)?;
    for index in first..page.length() {
        let (base, from) = if index == first {
            (from.first_rank_of_child(page, base, index), from)
        } else {
            (0, Target::Rank(0))
        };
        if !scan_page(read, &read_child(read, page, index)?, base, from, visit)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn get_each_in<E: From<BadBytes>>(
    read: ReadPage<'_, E>,
    page: &Page,
    base: u64,
    targets: &[Target<'_>],
    visit: &mut dyn FnMut(Option<Item<'_>>) -> bool,
) -> Result<bool, E> {
    if page.is_leaf() {
        let mut positions = targets.iter().map(|target| target.index_in(page, base));
        return Ok(positions.all(|(index, is_found)| visit(is_found.then(|| page.item(index)))));
    }
    let mut rest = targets;
    while let Some(first) = rest.first() {
        let index = first.child_in(read, page, base)?;
        let mut count = 1;
        while count < rest.len() && rest[count].child_in(read, page, base)? == index {
            count += 1;
        }
        let (child, child_base) =
            (read_child(read, page, index)?, first.first_rank_of_child(page, base, index));
        if !get_each_in(read, &child, child_base, &rest[..count], visit)? {
            return Ok(false);
        }
        rest = &rest[count..];
    }
    Ok(true)
}
