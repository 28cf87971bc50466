//! Inserts, replaces and removes the entries of a tree. An edit changes one leaf and the counts above it. A
//! page that has grown too large is split, and a page that has become small is merged with a neighbour.
//!
//! The sizes below are part of the state format, because all replicas must divide their pages alike (R1).

use std::ops::Range;

use super::cursor::Step;
use super::{CUT, Cursor, HeldPage, PageStore, Tree, read_child};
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

/// A page, and the key under which its parent lists it.
type Piece = (Vec<u8>, Page);

/// Returns whether a child must be split, merged or dropped once it has this length and size.
#[inline]
fn needs_rebalancing(old: &Child, (length, bytes): (usize, usize)) -> bool {
    bytes > PAGE_MAX_BYTES || bytes < PAGE_MIN_BYTES.min(old.bytes) || length == 0
}

/// Returns the parent with these children in place of a range of its own.
fn with_children(parent: &Page, range: Range<usize>, children: &[(Vec<u8>, Child)]) -> Page {
    let values = Vec::from_iter(children.iter().map(|(_, child)| child.encode()));
    parent.splice(
        range,
        &Vec::from_iter(children.iter().zip(&values).map(|((key, _), value)| (&key[..], &value[..]))),
    )
}

impl Tree {
    /// Replaces the value at the cursor, or adds the entry if there is none. A list's elements have no key.
    pub(crate) fn put<S: PageStore>(
        &mut self,
        store: &mut S,
        cursor: &Cursor,
        (key, value): Item<'_>,
    ) -> Result<(), S::Error> {
        let (Cursor { path, index, .. }, item) = (cursor, [(key, value)]);
        let (edit, growth) = match &cursor.value {
            None => (PageEdit::Splice(*index..*index, &item), 1),
            Some(old) if old.len() != value.len() => (PageEdit::Splice(*index..index + 1, &item), 0),
            Some(_) if self.value_at(cursor, |position| store.changed(position)) == Some(value) => {
                return Ok(());
            }
            Some(old) => (PageEdit::Overwrite(old.start, value), 0),
        };
        self.edit_page(store, path, &edit, growth)
    }

    /// Like `put`, but leaves a large neighbour's page unchanged, and cuts a long separator between the two.
    pub(crate) fn put_apart<S: PageStore>(
        &mut self,
        store: &mut S,
        cursor: &Cursor,
        (key, value): Item<'_>,
    ) -> Result<(), S::Error> {
        let leaf = self.page_at(&cursor.path, |position| store.changed(position));
        if cursor.value.is_some() || leaf.length() != 1 || leaf.bytes().len() <= SINGLE_ROW_MAX_BYTES {
            return self.put(store, cursor, (key, value));
        }
        let (new, old_key, is_first) = (Page::new(0, &[(key, value)]), leaf.item(0).0, cursor.index == 0);
        let separator = if is_first { separator(key, old_key) } else { separator(old_key, key) };
        let mut cut = separator[..separator.len().min(CUT_SEPARATOR_BYTES)].to_vec();
        if cut.len() < separator.len() {
            cut[0] |= CUT;
        }
        let (parent, index, above) = match cursor.path.split_last() {
            Some((step, above)) => {
                (self.page_at(above, |position| store.changed(position)).clone(), step.index, above)
            }
            None => {
                let root = self.root_as_piece();
                (self.parent_of(store, vec![root]), 0, &[][..])
            }
        };
        let (old_key, old_child) = parent.item(index);
        let new_child = Child { number: self.next_page, entries: 1, bytes: new.bytes().len() }.encode();
        store.write(self.next_page, new);
        self.next_page += 1;
        let [left, right] = if is_first { [&new_child[..], old_child] } else { [old_child, &new_child[..]] };
        self.replace_page(store, above, parent.splice(index..index + 1, &[(old_key, left), (&cut, right)]), 1)
    }

    /// Removes the entry at the cursor, if there is one.
    pub(crate) fn remove<S: PageStore>(&mut self, store: &mut S, cursor: &Cursor) -> Result<(), S::Error> {
        let edit = PageEdit::Splice(cursor.index..cursor.index + 1, &[]);
        if cursor.value.is_some() { self.edit_page(store, &cursor.path, &edit, -1) } else { Ok(()) }
    }

    /// Edits the page at the end of a path, whose entries grow by `growth`, and adjusts the pages above it.
    fn edit_page<S: PageStore>(
        &mut self,
        store: &mut S,
        path: &[Step],
        edit: &PageEdit<'_>,
        growth: i64,
    ) -> Result<(), S::Error> {
        let Some((step, above)) = path.split_last() else {
            self.root.apply(edit);
            return self.fit_root(store);
        };
        let page = self.page_at(path, |position| store.changed(position));
        let (length, bytes) = page.extent_after(edit);
        match step.page {
            HeldPage::Changed(position) if !needs_rebalancing(&step.child, (length, bytes)) => {
                store.edit(position, edit);
                self.update_parent(store, step, above, bytes, growth)
            }
            _ => {
                let page = page.edited(edit);
                self.replace_page(store, path, page, growth)
            }
        }
    }

    /// Like `edit_page`, with the page's new content.
    fn replace_page<S: PageStore>(
        &mut self,
        store: &mut S,
        path: &[Step],
        page: Page,
        growth: i64,
    ) -> Result<(), S::Error> {
        let Some((step, above)) = path.split_last() else {
            self.root = page;
            return self.fit_root(store);
        };
        let bytes = page.bytes().len();
        if !needs_rebalancing(&step.child, (page.length(), bytes)) {
            store.write(step.child.number, page);
            return self.update_parent(store, step, above, bytes, growth);
        }
        let parent = self.page_at(above, |position| store.changed(position));
        let (range, pieces) = rebalance(store, parent, step.index, page)?;
        let numbers = Vec::from_iter(range.clone().map(|index| parent.child(index).number));
        let children = self.write_children(store, numbers, pieces);
        let parent = with_children(self.page_at(above, |position| store.changed(position)), range, &children);
        self.replace_page(store, above, parent, growth)
    }

    /// Records a child's new size and number of entries in the page at the end of `above`.
    #[inline]
    fn update_parent<S: PageStore>(
        &mut self,
        store: &mut S,
        Step { child, child_at, .. }: &Step,
        above: &[Step],
        bytes: usize,
        growth: i64,
    ) -> Result<(), S::Error> {
        let new = Child { entries: child.entries.saturating_add_signed(growth), bytes, ..*child };
        if new == *child {
            Ok(())
        } else {
            self.edit_page(store, above, &PageEdit::Overwrite(*child_at, &new.encode()), growth)
        }
    }

    /// Writes pages in place of those with these numbers, which they reuse.
    fn write_children(
        &mut self,
        store: &mut impl PageStore,
        numbers: Vec<u64>,
        pieces: Vec<Piece>,
    ) -> Vec<(Vec<u8>, Child)> {
        let (mut numbers, mut children) = (numbers.into_iter(), Vec::with_capacity(pieces.len()));
        for (key, page) in pieces {
            let number = numbers.next().unwrap_or_else(|| {
                self.next_page += 1;
                self.next_page - 1
            });
            children.push((
                key,
                Child { number, entries: page.entries_before(page.length()), bytes: page.bytes().len() },
            ));
            store.write(number, page);
        }
        numbers.for_each(|number| store.remove(number));
        children
    }

    /// Returns the root without copying a large element.
    fn root_as_piece(&mut self) -> Piece {
        self.root.share_if_large();
        (Vec::new(), self.root.clone())
    }

    /// Writes the pieces of the root as new pages, and returns their parent.
    fn parent_of(&mut self, store: &mut impl PageStore, pieces: Vec<Piece>) -> Page {
        let children = self.write_children(store, Vec::new(), pieces);
        with_children(&Page::new(self.root.level() + 1, &[]), 0..0, &children)
    }

    /// Adds a level above a root that is too large, and removes levels that have a single child.
    fn fit_root<S: PageStore>(&mut self, store: &mut S) -> Result<(), S::Error> {
        while !self.root.is_leaf() && self.root.length() == 1 {
            let number = self.root.child(0).number;
            self.root = read_child(&|number| store.read(number), &self.root, 0)?.into_owned();
            store.remove(number);
        }
        let max_bytes = if self.root.is_leaf() { SINGLE_ROW_MAX_BYTES } else { PAGE_MAX_BYTES };
        if self.root.length() == 0 {
            self.root = Page::new(0, &[]);
        } else if self.root.bytes().len() > max_bytes && middle(&self.root).is_some() {
            let pieces = split(self.root_as_piece());
            self.root = self.parent_of(store, pieces);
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
    let key = |index| parent.item(index).0;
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
        if other < index { (other, &*neighbour, &page) } else { (index, &page, &*neighbour) };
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
