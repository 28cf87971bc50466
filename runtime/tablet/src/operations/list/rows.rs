//! Reads and writes the elements of a list by their indexes, wherever they are stored.
//!
//! In a tree the index of an element is its rank, so an element is inserted or removed anywhere without
//! moving the others. A list of state format 6 has a row for each element, named by `Head::first` plus the
//! index. While such a list is converted, its first elements are in the tree and the others are rows.

use bytes::Bytes;
use dkc_kv::operation::End;

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::ELEMENT;
use crate::operations::ActResult;
use crate::operations::collection::rows::{OpenCollection, entry_key};
use crate::page_rows::Prefix;
use crate::tree::{Target, Tree};
use crate::view::View;

/// Counted in `Head::bytes` for each element, in addition to its length.
const POSITION_BYTES: usize = 8;

/// The most elements for which a range makes room at once. The budget may end a longer one early.
const RESERVED_ELEMENTS: u64 = 1024;
/// A shorter range copies its elements, because its pages would take much more memory than the budget counts.
const SHARED_ELEMENTS_MIN: u64 = 32;

/// A change at one index of a list.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    Insert(&'a [u8]),
    Replace(&'a [u8]),
    Remove,
}

impl OpenCollection {
    fn list_tree(&self) -> Option<&Tree> {
        self.head.contents.as_ref().map(|contents| &contents.tree)
    }

    /// The number of elements that are in the tree.
    pub(crate) fn converted_length(&self) -> u64 {
        self.complete_tree().map_or_else(|| self.list_tree().map_or(0, Tree::length), |_| self.head.elements)
    }

    /// Returns the name of the row of the element at this index, for the part of a list that is not in a
    /// tree.
    pub(crate) fn position(&self, index: u64) -> [u8; POSITION_BYTES] {
        self.head.first.wrapping_add(index).to_be_bytes()
    }

    pub(crate) fn row_at(&self, index: u64) -> Vec<u8> {
        self.row(&entry_key(ELEMENT, &self.position(index)))
    }
}

impl<R: Rows> View<'_, R> {
    pub(crate) fn element_at(&self, open: &OpenCollection, index: u64) -> Result<Option<Bytes>, R::Error> {
        match open.list_tree().filter(|_| index < open.converted_length()) {
            Some(tree) => tree.get(&self.pages(&open.prefix), Target::Rank(index)),
            None => self.row(&open.row_at(index)),
        }
    }

    /// Loads `count` elements from an index on, and calls `on_load` for each. A long range shares the
    /// memory of its pages, which it fills except at its ends.
    pub(crate) fn load_from(
        &self,
        open: &OpenCollection,
        (start, count): (u64, u64),
        on_load: impl Fn(&[u8]),
    ) -> ActResult<Vec<Bytes>, R> {
        let mut all = Vec::with_capacity(count.min(RESERVED_ELEMENTS) as usize);
        let mut take = |element: Bytes| {
            on_load(&element);
            self.meter.count_loaded(element.len());
            all.push(element);
            (all.len() as u64) < count
        };
        let Some(tree) = open.complete_tree().filter(|_| count >= SHARED_ELEMENTS_MIN) else {
            self.each_from(open, start, &mut |element| take(Bytes::copy_from_slice(element)))?;
            return Ok(all);
        };
        tree.scan_leaves(&self.pages(&open.prefix), Target::Rank(start), &mut |leaf, first| {
            leaf.items(first..leaf.length())
                .all(|(_, element)| take(leaf.share(element)) && !self.meter.is_exceeded())
        })?;
        self.meter.check().map(|()| all)
    }

    /// Visits the elements starting at an index, until `visit` returns false.
    pub(crate) fn each_from(
        &self,
        open: &OpenCollection,
        start: u64,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> ActResult<(), R> {
        let (converted, length) = (open.converted_length(), open.head.elements);
        if let Some(tree) = open.list_tree().filter(|_| start < converted)
            && !self.scan_tree(open, tree, Target::Rank(start), &[], &mut |_, element| visit(element))?
        {
            return Ok(());
        }
        let mut index = start.max(converted);
        if index >= length {
            return Ok(());
        }
        self.scan(&open.row(&[ELEMENT]), &open.position(index), &mut |_, element| {
            index += 1;
            visit(element) && index < length
        })
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn push_end(
        &mut self,
        open: &mut OpenCollection,
        end: End,
        element: &[u8],
    ) -> ActResult<(), R> {
        let index = if end == End::Left { 0 } else { open.head.elements };
        let is_in_tree = open.complete_tree().is_some() || open.list_tree().is_some() && end == End::Left;
        if end == End::Left {
            open.head.first = open.head.first.wrapping_sub(1);
        }
        self.change_in(open, is_in_tree, index, Change::Insert(element)).map(drop)
    }

    /// Removes the first or last element of a list that is not empty.
    pub(crate) fn remove_end(&mut self, open: &mut OpenCollection, end: End) -> ActResult<Option<Bytes>, R> {
        let index = if end == End::Left { 0 } else { open.head.elements - 1 };
        let element = self.change_at(open, index, Change::Remove)?;
        if end == End::Left {
            open.head.first = open.head.first.wrapping_add(1);
        }
        Ok(element)
    }

    /// Applies a change, and returns the element that was replaced or removed. Inserting or removing in the
    /// middle requires that the whole list is in the tree.
    pub(crate) fn change_at(
        &mut self,
        open: &mut OpenCollection,
        index: u64,
        change: Change<'_>,
    ) -> ActResult<Option<Bytes>, R> {
        let is_in_tree = open.complete_tree().is_some() || index < open.converted_length();
        self.change_in(open, is_in_tree, index, change)
    }

    fn change_in(
        &mut self,
        open: &mut OpenCollection,
        is_in_tree: bool,
        index: u64,
        change: Change<'_>,
    ) -> ActResult<Option<Bytes>, R> {
        self.check_changes()?;
        let new = match change {
            Change::Insert(element) | Change::Replace(element) => Some(element),
            Change::Remove => None,
        };
        let old = match open.head.contents.as_mut().filter(|_| is_in_tree) {
            Some(contents) => self.change_tree(&mut contents.tree, &open.prefix, index, change)?,
            None => self.swap_row(open.row_at(index), new)?,
        };
        open.head.count(POSITION_BYTES, old.as_ref().map(Bytes::len), new.map(<[u8]>::len));
        Ok(old)
    }

    pub(crate) fn change_tree(
        &mut self,
        tree: &mut Tree,
        prefix: &Prefix,
        index: u64,
        change: Change<'_>,
    ) -> Result<Option<Bytes>, R::Error> {
        let cursor = tree.seek(&mut self.pages(prefix), Target::Rank(index))?;
        let (cursor, element) = match change {
            Change::Insert(element) => (cursor.before(), Some(element)),
            Change::Replace(element) => (cursor, Some(element)),
            Change::Remove => (cursor, None),
        };
        let old = tree.owned_value_at(&cursor, &self.pages(prefix));
        self.edit_tree(tree, prefix, &cursor, element.map(|element| (&[][..], element)))?;
        Ok(old)
    }
}
