//! Inserts, replaces and removes the entries of a tree. An edit rewrites one leaf and the counts above it. A
//! page that has grown too large is split, and a page that has become small is merged with a neighbour.
//!
//! The sizes below are part of the state format, because all replicas must divide their pages alike (R1).

use std::ops::Range;

use bytes::Bytes;
use dkc_kv::codec::BadBytes;

use super::{CUT, Path, ReadPage, Target, Tree, read_child};
use crate::page::{Child, Item, Page};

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

/// The result of an edit.
#[derive(Default)]
pub struct TreeChanges {
    /// The value that was replaced or removed.
    pub old: Option<Bytes>,
    /// The pages to write, in this order. `None` removes a page.
    pub pages: Vec<(u64, Option<Page>)>,
}

/// A page, and the key under which its parent lists it.
type Piece = (Vec<u8>, Page);

impl Tree {
    /// Replaces the value at a target, or adds the entry if there is none.
    pub fn put<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        target: Target<'_>,
        value: &[u8],
    ) -> Result<TreeChanges, E> {
        self.put_at(read, self.path(read, target)?, target, value)
    }

    /// Like `put`, but leaves a large neighbour's page unchanged, and cuts a long separator between the two.
    /// Only state format 12 and later ones allow this.
    pub fn put_apart<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        key: &[u8],
        value: &[u8],
    ) -> Result<TreeChanges, E> {
        self.put_apart_at(read, self.path(read, Target::Key(key))?, key, value)
    }

    /// Like `insert`, but leaves a large neighbour's page unchanged, as `put_apart` does.
    pub fn insert_apart<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        rank: u64,
        value: &[u8],
    ) -> Result<TreeChanges, E> {
        let path = Path { is_found: false, ..self.path(read, Target::Rank(rank))? };
        self.put_apart_at(read, path, &[], value)
    }

    fn put_apart_at<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        path: Path,
        key: &[u8],
        value: &[u8],
    ) -> Result<TreeChanges, E> {
        if path.is_found || path.leaf.length() != 1 || path.leaf.bytes().len() <= SINGLE_ROW_MAX_BYTES {
            return self.put_at(read, path, Target::Key(key), value);
        }
        let Path { mut parents, leaf, index: place, .. } = path;
        let (mut edited, new, old_key) =
            (TreeChanges::default(), Page::new(0, &[(key, value)]), leaf.item(0).0);
        let separator = if place == 0 { separator(key, old_key) } else { separator(old_key, key) };
        let mut cut = separator[..separator.len().min(CUT_SEPARATOR_BYTES)].to_vec();
        if cut.len() < separator.len() {
            cut[0] |= CUT;
        }
        let (parent, index) = parents.pop().unwrap_or_else(|| {
            let only = vec![(Vec::new(), leaf.clone())];
            (self.replace_children(&Page::new(1, &[]), 0..0, only, &mut edited), 0)
        });
        let (old_key, old_child) = parent.item(index);
        let new_child = Child { number: self.next_page, entries: 1, bytes: new.bytes().len() }.encode();
        edited.pages.push((self.next_page, Some(new)));
        self.next_page += 1;
        let [left, right] =
            if place == 0 { [&new_child[..], old_child] } else { [old_child, &new_child[..]] };
        let page = parent.splice(index..index + 1, &[(old_key, left), (&cut, right)]);
        self.update_parents(read, parents, page, 1, edited)
    }

    fn put_at<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        path: Path,
        target: Target<'_>,
        value: &[u8],
    ) -> Result<TreeChanges, E> {
        if path.is_found && path.leaf.item(path.index).1 == value {
            return Ok(TreeChanges { old: Some(path.leaf.value(path.index)), pages: Vec::new() });
        }
        let key = if let Target::Key(key) = target { key } else { &[] };
        self.replace(read, path, &[(key, value)])
    }

    /// Inserts an entry without a key, such as a list's element, at this rank. The entries from this rank on
    /// move up by one.
    pub fn insert<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        rank: u64,
        value: &[u8],
    ) -> Result<TreeChanges, E> {
        let path = Path { is_found: false, ..self.path(read, Target::Rank(rank))? };
        self.replace(read, path, &[(&[], value)])
    }

    pub fn remove<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        target: Target<'_>,
    ) -> Result<TreeChanges, E> {
        let path = self.path(read, target)?;
        if path.is_found { self.replace(read, path, &[]) } else { Ok(TreeChanges::default()) }
    }

    /// Puts `new` at the end of the path, in place of the entry that was found there.
    fn replace<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        Path { parents, leaf, index, is_found }: Path,
        new: &[Item<'_>],
    ) -> Result<TreeChanges, E> {
        let edited = TreeChanges { old: is_found.then(|| leaf.value(index)), pages: Vec::new() };
        let page = leaf.splice(index..index + usize::from(is_found), new);
        self.update_parents(read, parents, page, new.len() as i64 - i64::from(is_found), edited)
    }

    /// Stores a page whose number of entries has changed by `growth`, and adjusts the pages above it.
    fn update_parents<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        parents: Vec<(Page, usize)>,
        mut page: Page,
        growth: i64,
        mut edited: TreeChanges,
    ) -> Result<TreeChanges, E> {
        for (parent, index) in parents.into_iter().rev() {
            let old = parent.child(index);
            let (bytes, entries) = (page.bytes().len(), old.entries.saturating_add_signed(growth));
            let is_small = bytes < PAGE_MIN_BYTES && bytes < old.bytes;
            if bytes > PAGE_MAX_BYTES || is_small || page.length() == 0 {
                let (range, pieces) = rebalance(read, &parent, index, page)?;
                page = self.replace_children(&parent, range, pieces, &mut edited);
                continue;
            }
            edited.pages.push((old.number, Some(page)));
            let new = Child { entries, bytes, ..old };
            if new == old {
                return Ok(edited);
            }
            page = parent.with_child(index, new);
        }
        self.set_root(read, page, &mut edited)?;
        Ok(edited)
    }

    /// Returns the parent with these pages in place of a range of its children, whose numbers they reuse.
    fn replace_children(
        &mut self,
        parent: &Page,
        range: Range<usize>,
        pieces: Vec<Piece>,
        edited: &mut TreeChanges,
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
            edited.pages.push((number, Some(page)));
        }
        edited.pages.extend(numbers.map(|number| (number, None)));
        let items: Vec<Item<'_>> = children.iter().map(|(key, child)| (&key[..], &child[..])).collect();
        parent.splice(range, &items)
    }

    /// Adds a level above a root that is too large, and removes levels that have a single child.
    fn set_root<E: From<BadBytes>>(
        &mut self,
        read: ReadPage<'_, E>,
        mut root: Page,
        edited: &mut TreeChanges,
    ) -> Result<(), E> {
        while !root.is_leaf() && root.length() == 1 {
            let number = root.child(0).number;
            root = match edited.pages.iter().rfind(|(written, _)| *written == number) {
                Some((_, Some(page))) => page.clone(),
                _ => read_child(read, &root, 0)?,
            };
            edited.pages.push((number, None));
        }
        let max_bytes = if root.is_leaf() { SINGLE_ROW_MAX_BYTES } else { PAGE_MAX_BYTES };
        if root.length() == 0 {
            root = Page::new(0, &[]);
        } else if root.bytes().len() > max_bytes && middle(&root).is_some() {
            let parent = Page::new(root.level() + 1, &[]);
            root = self.replace_children(&parent, 0..0, split((Vec::new(), root)), edited);
        }
        self.root = root;
        Ok(())
    }
}

/// Splits, merges or drops the changed child at `index`. Returns the range of children to replace, and the
/// pages that replace them.
fn rebalance<E: From<BadBytes>>(
    read: ReadPage<'_, E>,
    parent: &Page,
    index: usize,
    page: Page,
) -> Result<(Range<usize>, Vec<Piece>), E> {
    let key = |index: usize| parent.item(index).0;
    if page.length() == 0 {
        return Ok((index..index + 1, Vec::new()));
    }
    let has_room = |other: &usize| {
        *other < parent.length() && parent.child(*other).bytes + page.bytes().len() <= MERGED_MAX_BYTES
    };
    let Some(other) = index.checked_sub(1).into_iter().chain([index + 1]).find(has_room) else {
        return Ok((index..index + 1, split((key(index).to_vec(), page))));
    };
    let neighbour = read_child(read, parent, other)?;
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
    let Some(middle) = middle(&page).filter(|_| page.bytes().len() > PAGE_MAX_BYTES) else {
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
