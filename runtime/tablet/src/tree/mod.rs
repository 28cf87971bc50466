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

mod cursor;
mod edit;
mod search;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::Bytes;
use dkc_kv::codec::BadBytes;

use crate::page::{Item, Page};
pub(crate) use cursor::{Cursor, HeldPage, PageStore};
pub(crate) use search::Target;
use search::{Ranks, Search};

/// This bit is set in the first byte of a cut separator. The first byte of a key, its mark, never has it.
const CUT: u8 = 0x80;

const MISSING_PAGE: BadBytes = BadBytes { what: "page", at: 0, rule: "its row is missing" };
const WRONG_LEVEL: BadBytes = BadBytes { what: "page", at: 0, rule: "its level is wrong" };

/// Reads a page by its number.
pub(crate) type ReadPage<'a, 'p, E> = &'a dyn Fn(u64) -> Result<Option<Cow<'p, Page>>, E>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tree {
    pub root: Page,
    /// The number that the next new page gets.
    pub next_page: u64,
}

#[inline]
fn read_child<'p, E: From<BadBytes>>(
    read: ReadPage<'_, 'p, E>,
    parent: &Page,
    index: usize,
) -> Result<Cow<'p, Page>, E> {
    let page = read(parent.child(index).number)?.ok_or(MISSING_PAGE)?;
    if page.level() == parent.level() - 1 { Ok(page) } else { Err(WRONG_LEVEL.into()) }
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

    /// Passes each inner page on the target's path to `pass`, with the index of the next child. Then calls
    /// `arrive` with the leaf, the index at which the target is or would be, and whether it exists.
    #[inline]
    fn descend<T, E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
        target: Target<'_>,
        mut pass: impl FnMut(&Page, usize),
        arrive: impl FnOnce(&Page, usize, bool) -> T,
    ) -> Result<T, E> {
        let (search, mut page, mut ranks) = (Search::of(target), Cow::Borrowed(&self.root), Ranks::default());
        while !page.is_leaf() {
            let (index, first) = search.child_in(read, &page, ranks)?;
            pass(&page, index);
            ranks = Ranks { first, count: Some(page.child(index).entries) };
            page = read_child(read, &page, index)?;
        }
        let (index, is_found) = search.index_in(&page, ranks.first);
        Ok(arrive(&page, index, is_found))
    }

    pub(crate) fn get<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
        target: Target<'_>,
    ) -> Result<Option<Bytes>, E> {
        self.descend(read, target, |_, _| {}, |leaf, index, is_found| is_found.then(|| leaf.value(index)))
    }

    /// Returns the number of entries with a smaller key.
    pub(crate) fn rank<E: From<BadBytes>>(&self, read: ReadPage<'_, '_, E>, key: &[u8]) -> Result<u64, E> {
        let mut before = 0;
        let count = |page: &Page, child| before += page.entries_before(child);
        Ok(self.descend(read, Target::Key(key), count, |_, index, _| index as u64)? + before)
    }

    /// Visits the entries starting at `from`, until `visit` returns false. Returns whether it reached the
    /// end.
    pub(crate) fn scan<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
        from: Target<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, E> {
        self.scan_leaves(read, from, &mut |leaf, first| {
            leaf.items(first..leaf.length()).all(|(key, value)| visit(key, value))
        })
    }

    /// Like `scan`, but visits each leaf with the index of its first entry that is in the range.
    pub(crate) fn scan_leaves<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
        from: Target<'_>,
        visit: &mut dyn FnMut(&Page, usize) -> bool,
    ) -> Result<bool, E> {
        scan_page(read, &self.root, 0, &Search::of(from), visit)
    }

    /// Looks up several targets in turn, until `visit` returns false. If the targets are in ascending order,
    /// no page is read twice.
    pub(crate) fn get_each<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
        targets: &[Target<'_>],
        visit: &mut dyn FnMut(Option<Item<'_>>) -> bool,
    ) -> Result<bool, E> {
        get_each_in(read, &self.root, 0, targets, visit)
    }
}

fn scan_page<E: From<BadBytes>>(
    read: ReadPage<'_, '_, E>,
    page: &Page,
    first: u64,
    from: &Search<'_>,
    visit: &mut dyn FnMut(&Page, usize) -> bool,
) -> Result<bool, E> {
    if page.is_leaf() {
        return Ok(visit(page, from.index_in(page, first).0));
    }
    let (start, first) = from.child_in(read, page, Ranks { first, count: None })?;
    let whole = Search::of(Target::Rank(0));
    for index in start..page.length() {
        let (first, from) = if index == start { (first, from) } else { (0, &whole) };
        if !scan_page(read, &*read_child(read, page, index)?, first, from, visit)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn get_each_in<E: From<BadBytes>>(
    read: ReadPage<'_, '_, E>,
    page: &Page,
    first: u64,
    targets: &[Target<'_>],
    visit: &mut dyn FnMut(Option<Item<'_>>) -> bool,
) -> Result<bool, E> {
    if page.is_leaf() {
        let mut positions = targets.iter().map(|target| Search::of(*target).index_in(page, first));
        return Ok(positions.all(|(index, is_found)| visit(is_found.then(|| page.item(index)))));
    }
    let child_of = |target: Target<'_>| Search::of(target).child_in(read, page, Ranks { first, count: None });
    let mut rest = targets;
    while let Some(next) = rest.first() {
        let ((index, first), mut count) = (child_of(*next)?, 1);
        while count < rest.len() && child_of(rest[count])?.0 == index {
            count += 1;
        }
        if !get_each_in(read, &*read_child(read, page, index)?, first, &rest[..count], visit)? {
            return Ok(false);
        }
        rest = &rest[count..];
    }
    Ok(true)
}
