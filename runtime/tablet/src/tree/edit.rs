//! Inserts, replaces and removes the entries of a tree. An edit changes one leaf and the counts above it. A
//! page that has grown too large is split, and a page that has become small is merged with a neighbour.
//!
//! The sizes below are part of the state format, because all replicas must divide their pages alike (R1).

use std::ops::Range;

use dkc_kv::codec::BadBytes;

use super::{CUT, Cursor, Tree, read_child};
use crate::page::{Child, Item, Page, PageEdit};

/// A page larger than this is split if it has enough items. A large value therefore gets a page of its own.
pub(super) const PAGE_MAX_BYTES: usize = 2048;
/// A root leaf up to this size is not split, so that a small collection is stored wholly in its head row.
pub(super) const SINGLE_ROW_MAX_BYTES: usize = 4096;
/// A page that shrinks below this size is merged with a neighbour, if one has room.
const PAGE_MIN_BYTES: usize = PAGE_MAX_BYTES / 4;
/// Two pages are merged only up to this size, so that the next insertion does not split them again.
const MERGED_MAX_BYTES: usize = PAGE_MAX_BYTES * 3 / 4;
/// The length at which [`Tree::put_apart`] cuts a separator.
pub(super) const CUT_SEPARATOR_BYTES: usize = 256;

/// The pages of one tree below its root.
pub(crate) trait PageStore {
    type Error: From<BadBytes>;

    fn read(&self, number: u64) -> Result<Option<Page>, Self::Error>;

    /// Stores `page` after an edit. `page` is new, with [`PageEdit::Keep`], or else the page that `read`
    /// returns, so that the store may edit its own clone instead.
    fn write(&mut self, number: u64, page: Page, edit: &PageEdit<'_>);

    fn remove(&mut self, number: u64);
}

/// A page, and the key under which its parent lists it.
type Piece = (Vec<u8>, Page);

impl Tree {
    /// Replaces the value at the cursor, or adds the entry if there is none. A list's elements have no key.
    pub(crate) fn put<S: PageStore>(
        &mut self,
        store: &mut S,
        cursor: Cursor,
        (key, value): Item<'_>,
    ) -> Result<(), S::Error> {
        if cursor.value() == Some(value) { Ok(()) } else { self.replace(store, cursor, &[(key, value)]) }
    }

    /// Like `put`, but leaves a large neighbour's page unchanged, and cuts a long separator between the two.
    pub(crate) fn put_apart<S: PageStore>(
        &mut self,
        store: &mut S,
        cursor: Cursor,
        (key, value): Item<'_>,
    ) -> Result<(), S::Error> {
        if cursor.is_found || cursor.leaf.length() != 1 || cursor.leaf.bytes().len() <= SINGLE_ROW_MAX_BYTES {
            return self.put(store, cursor, (key, value));
        }
        let Cursor { mut parents, leaf, index: place, .. } = cursor;
        let (new, old_key) = (Page::new(0, &[(key, value)]), leaf.item(0).0);
        let separator = if place == 0 { separator(key, old_key) } else { separator(old_key, key) };
        let mut cut = separator[..separator.len().min(CUT_SEPARATOR_BYTES)].to_vec();
        if cut.len() < separator.len() {
            cut[0] |= CUT;
        }
        let (parent, index) = parents.pop().unwrap_or_else(|| {
            (self.replace_children(store, &Page::new(1, &[]), 0..0, vec![(Vec::new(), leaf.clone())]), 0)
        });
        let (old_key, old_child) = parent.item(index);
        let new_child = Child { number: self.next_page, entries: 1, bytes: new.bytes().len() }.encode();
        store.write(self.next_page, new, &PageEdit::Keep);
        self.next_page += 1;
        let [left, right] =
            if place == 0 { [&new_child[..], old_child] } else { [old_child, &new_child[..]] };
        let page = parent.splice(index..index + 1, &[(old_key, left), (&cut, right)]);
        self.edit_upwards(store, parents, (page, PageEdit::Keep), 1)
    }

    /// Removes the entry at the cursor, if there is one.
    pub(crate) fn remove<S: PageStore>(&mut self, store: &mut S, cursor: Cursor) -> Result<(), S::Error> {
        if cursor.is_found { self.replace(store, cursor, &[]) } else { Ok(()) }
    }

    /// Puts `new` at the cursor, in place of the entry that was found there.
    fn replace<S: PageStore>(
        &mut self,
        store: &mut S,
        Cursor { parents, leaf, index, is_found }: Cursor,
        new: &[Item<'_>],
    ) -> Result<(), S::Error> {
        let edit = PageEdit::Splice(index..index + usize::from(is_found), new);
        self.edit_upwards(store, parents, (leaf, edit), new.len() as i64 - i64::from(is_found))
    }

    /// Applies an edit that changes a page's number of entries by `growth`, and adjusts the pages above it.
    fn edit_upwards<S: PageStore>(
        &mut self,
        store: &mut S,
        parents: Vec<(Page, usize)>,
        (mut page, mut edit): (Page, PageEdit<'_>),
        growth: i64,
    ) -> Result<(), S::Error> {
        for (parent, index) in parents.into_iter().rev() {
            let (old, (length, bytes)) = (parent.child(index), page.extent_after(&edit));
            let is_small = bytes < PAGE_MIN_BYTES && bytes < old.bytes;
            if bytes > PAGE_MAX_BYTES || is_small || length == 0 {
                page.apply(&edit);
                let (range, pieces) = rebalance(store, &parent, index, page)?;
                (page, edit) = (self.replace_children(store, &parent, range, pieces), PageEdit::Keep);
                continue;
            }
            store.write(old.number, page, &edit);
            let new = Child { entries: old.entries.saturating_add_signed(growth), bytes, ..old };
            if new == old {
                return Ok(());
            }
            (page, edit) = (parent, PageEdit::SetChild(index, new));
        }
        // The assignment drops the tree's other clone of the root, so the edit may need no copy.
        self.root = page;
        self.root.apply(&edit);
        self.fit_root(store)
    }

    /// Returns the parent with these pages in place of a range of its children, whose numbers they reuse.
    fn replace_children(
        &mut self,
        store: &mut impl PageStore,
        parent: &Page,
        range: Range<usize>,
        pieces: Vec<Piece>,
    ) -> Page {
        let mut numbers = range.clone().map(|index| parent.child(index).number);
        let mut children = Vec::with_capacity(pieces.len());
        for (key, page) in pieces {
            let number = numbers.next().unwrap_or_else(|| {
                self.next_page += 1;
                self.next_page - 1
            });
            let child =
                Child { number, entries: page.entries_before(page.length()), bytes: page.bytes().len() };
            children.push((key, child.encode()));
            store.write(number, page, &PageEdit::Keep);
        }
        numbers.for_each(|number| store.remove(number));
        let items: Vec<Item<'_>> = children.iter().map(|(key, child)| (&key[..], &child[..])).collect();
        parent.splice(range, &items)
    }

    /// Adds a level above a root that is too large, and removes levels that have a single child.
    fn fit_root<S: PageStore>(&mut self, store: &mut S) -> Result<(), S::Error> {
        while !self.root.is_leaf() && self.root.length() == 1 {
            let number = self.root.child(0).number;
            self.root = read_child(&|number| store.read(number), &self.root, 0)?;
            store.remove(number);
        }
        let max_bytes = if self.root.is_leaf() { SINGLE_ROW_MAX_BYTES } else { PAGE_MAX_BYTES };
        if self.root.length() == 0 {
            self.root = Page::new(0, &[]);
        } else if self.root.bytes().len() > max_bytes && middle(&self.root).is_some() {
            let (parent, pieces) =
                (Page::new(self.root.level() + 1, &[]), split((Vec::new(), self.root.clone())));
            self.root = self.replace_children(store, &parent, 0..0, pieces);
        }
        Ok(())
    }
}

/// Splits, merges or drops the changed child at `index`. Returns the range of children to replace, and the
/// pages that replace them.
fn rebalance<S: PageStore>(
    store: &S,
    parent: &Page,
    index: usize,
    page: Page,
) -> Result<(Range<usize>, Vec<Piece>), S::Error> {
    let key = parent.keys();
    if page.length() == 0 {
        return Ok((index..index + 1, Vec::new()));
    }
    let has_room = |other: &usize| {
        *other < parent.length() && parent.child(*other).bytes + page.bytes().len() <= MERGED_MAX_BYTES
    };
    let Some(other) = index.checked_sub(1).into_iter().chain([index + 1]).find(has_room) else {
        return Ok((index..index + 1, split((key(index).to_vec(), page))));
    };
    let neighbour = read_child(&|number| store.read(number), parent, other)?;
    let (first, left, right) =
        if other < index { (other, &neighbour, &page) } else { (index, &page, &neighbour) };
    let mut items: Vec<Item<'_>> = right.items(0..right.length()).collect();
    if let Some((separator, _)) = items.first_mut().filter(|_| !right.is_leaf()) {
        *separator = key(first + 1);
    }
    let merged = left.splice(left.length()..left.length(), &items);
    Ok((first..first + 2, split((key(first).to_vec(), merged))))
}

/// Returns the index at which to split a page. An inner page keeps at least two children, so that the tree
/// stays shallow even with long keys.
fn middle(page: &Page) -> Option<usize> {
    page.middle(if page.is_leaf() { 1 } else { 2 })
}

/// Returns the shortest prefix of `right` that is greater than `left`.
fn separator<'k>(left: &[u8], right: &'k [u8]) -> &'k [u8] {
    let common = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    &right[..right.len().min(common + 1)]
}

/// Halves a page until every piece is small enough or cannot be divided.
fn split((key, page): Piece) -> Vec<Piece> {
    let Some(middle) = (page.bytes().len() > PAGE_MAX_BYTES).then(|| middle(&page)).flatten() else {
        return vec![(key, page)];
    };
    let (first_key, first_value) = page.item(middle);
    let (separator, right) = if page.is_leaf() {
        (separator(page.item(middle - 1).0, first_key), page.splice(0..middle, &[]))
    } else {
        (first_key, page.splice(0..middle + 1, &[(&[], first_value)]))
    };
    let mut pieces = split((key, page.splice(middle..page.length(), &[])));
    pieces.extend(split((separator.to_vec(), right)));
    pieces
}
