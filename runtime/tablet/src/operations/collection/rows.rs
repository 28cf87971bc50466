//! Reads and writes the entries of a collection, wherever they are stored.
//!
//! An entry has a key, which is a mark and a name, and a value. A collection keeps its entries in a [`Tree`].
//! Up to state format 6, each entry had its own row. Such a collection stays usable while `conversion` moves
//! its entries into a tree in key order. The elements of a list have no keys, so `list::rows` handles them.
//!
//! *Invariant:* entries with keys below `Contents::rows_from` are in the tree, and all others are rows.
//!
//! *Invariant:* after a change to an entry the collection must be closed, because its head holds the root.

use std::borrow::Cow;

use bytes::Bytes;

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::{CollectionKind, Head, element_prefix, marks, slot_of_row};
use crate::migrate::OldRule;
use crate::operations::ActResult;
use crate::page::{Item, Page};
use crate::page_rows::{CollectionPages, Prefix, read_page};
use crate::tree::{Cursor, Target, Tree};
use crate::view::{KeyRow, View};

/// A callback that receives a name and a value, and returns whether to continue.
pub(crate) type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> bool;

/// A collection that a command has opened. `close` writes its changed head back.
pub(crate) struct OpenCollection {
    pub key_row: KeyRow,
    pub head: Head,
    /// The common prefix of the collection's element rows.
    pub(crate) prefix: Prefix,
}

/// The place of one entry, from which a command reads it and then writes it without a second search. It is
/// valid until the collection is changed.
pub(crate) struct EntryCursor<'k> {
    key: &'k [u8],
    place: Place,
}

enum Place {
    InTree(Cursor),
    /// The entry has a row of its own, with this value.
    InRow(Option<Bytes>),
}

impl EntryCursor<'_> {
    /// The length of the entry's value, if the entry exists.
    pub(crate) fn value_bytes(&self) -> Option<usize> {
        match &self.place {
            Place::InTree(cursor) => cursor.value_bytes(),
            Place::InRow(value) => value.as_ref().map(Bytes::len),
        }
    }

    /// The length of the key without its mark.
    pub(crate) fn name_bytes(&self) -> usize {
        self.key.len() - 1
    }
}

/// Builds the key of a collection's entry from its kind (see `head::marks`) and its name.
pub(crate) fn entry_key(mark: u8, name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + name.len());
    key.push(mark);
    key.extend_from_slice(name);
    key
}

impl OpenCollection {
    pub(crate) fn new(key_row: KeyRow, head: Head) -> OpenCollection {
        let prefix = element_prefix(slot_of_row(&key_row.row), head.id);
        OpenCollection { key_row, head, prefix }
    }

    /// Returns the row key of an entry that is not in the tree, because the collection has not been fully
    /// converted.
    pub(crate) fn row(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix[..], key].concat()
    }

    /// Returns the collection's tree, or `None` if some entries still have rows of their own.
    pub(crate) fn complete_tree(&self) -> Option<&Tree> {
        self.head
            .contents
            .as_ref()
            .filter(|contents| contents.rows_from.is_none())
            .map(|contents| &contents.tree)
    }

    /// Returns the collection's tree, or `None` if an entry with this key still has a row of its own.
    pub(crate) fn tree_for(&self, key: &[u8]) -> Option<&Tree> {
        let contents = self.head.contents.as_ref()?;
        contents.rows_from.as_ref().is_none_or(|first_row| key < first_row).then_some(&contents.tree)
    }
}

impl<'a, R: Rows> View<'a, R> {
    /// Returns a reader for the pages of the collection whose rows have this prefix.
    pub(crate) fn pages(&self, prefix: &Prefix) -> impl Fn(u64) -> Result<Option<Cow<'a, Page>>, R::Error> {
        move |number| read_page(self.rows, self.changes, prefix, number)
    }

    pub(crate) fn entry_value(&self, open: &OpenCollection, key: &[u8]) -> Result<Option<Bytes>, R::Error> {
        match open.tree_for(key) {
            Some(tree) => tree.get(&self.pages(&open.prefix), Target::Key(key)),
            None => self.row(&open.row(key)),
        }
    }

    /// Returns the values of several elements. It is fastest if the names are in ascending order.
    pub(crate) fn elements_named(
        &self,
        open: &OpenCollection,
        names: &[&[u8]],
    ) -> Result<Vec<Option<Bytes>>, R::Error> {
        let keys: Vec<Vec<u8>> = names.iter().map(|name| entry_key(marks::ELEMENT, name)).collect();
        let Some(tree) = open.complete_tree() else {
            return keys.iter().map(|key| self.entry_value(open, key)).collect();
        };
        let targets: Vec<Target<'_>> = keys.iter().map(|key| Target::Key(key)).collect();
        let mut values = Vec::with_capacity(names.len());
        tree.get_each(&self.pages(&open.prefix), &targets, &mut |found| {
            values.push(found.map(|(_, value)| Bytes::copy_from_slice(value)));
            true
        })?;
        Ok(values)
    }

    /// Visits the elements with these ranks, which must ascend.
    pub(crate) fn elements_ranked(
        &self,
        open: &OpenCollection,
        ranks: &[u64],
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> ActResult<(), R> {
        let Some(tree) = open.complete_tree() else {
            let (mut wanted, mut rank) = (ranks.iter().peekable(), 0);
            return self.each(open, &[marks::ELEMENT], &[], &mut |name, value| {
                if wanted.next_if_eq(&&rank).is_some() {
                    visit(name, value);
                }
                rank += 1;
                wanted.peek().is_some()
            });
        };
        let targets: Vec<Target<'_>> = ranks.iter().copied().map(Target::Rank).collect();
        tree.get_each(&self.pages(&open.prefix), &targets, &mut |found| {
            found.into_iter().for_each(|(key, value)| visit(&key[1..], value));
            !self.meter.is_exceeded()
        })?;
        self.meter.check()
    }

    /// Visits the collection's entries whose keys have a prefix, starting at the name `from`. A name is a key
    /// without the prefix. Fails as soon as `visit` has exceeded the command's memory budget.
    pub(crate) fn each(
        &self,
        open: &OpenCollection,
        prefix: &[u8],
        from: &[u8],
        visit: Visit<'_>,
    ) -> ActResult<(), R> {
        let start = [prefix, from].concat();
        let mut first_row = &start[..];
        if let Some(tree) = open.tree_for(&start) {
            let continues = self.scan_tree(open, tree, Target::Key(&start), prefix, visit)?;
            let rows_from = open.head.contents.as_ref().and_then(|contents| contents.rows_from.as_ref());
            match rows_from.filter(|rows_from| continues && rows_from.starts_with(prefix)) {
                Some(rows_from) => first_row = rows_from,
                None => return Ok(()),
            }
        }
        self.scan(&open.row(prefix), &first_row[prefix.len()..], visit)
    }

    /// Like `each`, but skips a number of entries first. A tree skips them without reading them.
    pub(crate) fn each_after(
        &self,
        open: &OpenCollection,
        prefix: &[u8],
        from: &[u8],
        mut skipped: u64,
        visit: Visit<'_>,
    ) -> ActResult<(), R> {
        let Some(tree) = open.complete_tree().filter(|_| skipped > 0) else {
            return self.each(open, prefix, from, &mut |name, value| {
                let is_skipped = skipped > 0;
                skipped -= u64::from(is_skipped);
                is_skipped || visit(name, value)
            });
        };
        let rank = self.rank_in(open, tree, &[prefix, from].concat())?.saturating_add(skipped);
        self.scan_tree(open, tree, Target::Rank(rank), prefix, visit).map(drop)
    }

    /// Counts the entries with a prefix whose names are at least `from` and less than `to`.
    pub(crate) fn count_between(
        &self,
        open: &OpenCollection,
        prefix: &[u8],
        from: &[u8],
        to: &[u8],
    ) -> ActResult<u64, R> {
        if let Some(tree) = open.complete_tree() {
            let rank = |name| self.rank_in(open, tree, &[prefix, name].concat());
            return Ok(rank(to)?.saturating_sub(rank(from)?));
        }
        let mut count = 0;
        self.each(open, prefix, from, &mut |name, _| {
            count += u64::from(name < to);
            name < to
        })?;
        Ok(count)
    }

    /// Returns the number of entries in the tree that sort before a key. Two keys need no lookup: the start
    /// of the elements, which come first, and the start of a sorted set's index by score, which follows them.
    fn rank_in(&self, open: &OpenCollection, tree: &Tree, key: &[u8]) -> Result<u64, R::Error> {
        match (key, open.head.kind) {
            ([marks::ELEMENT], _) => Ok(0),
            ([marks::BY_SCORE], CollectionKind::SortedSet) => Ok(open.head.elements),
            _ => tree.rank(&self.pages(&open.prefix), key),
        }
    }

    /// Visits the tree's entries while they have the prefix. Returns whether it reached the end of the tree.
    pub(crate) fn scan_tree(
        &self,
        open: &OpenCollection,
        tree: &Tree,
        from: Target<'_>,
        prefix: &[u8],
        visit: Visit<'_>,
    ) -> ActResult<bool, R> {
        let continues = tree.scan(&self.pages(&open.prefix), from, &mut |key, value| {
            key.strip_prefix(prefix).is_some_and(|name| visit(name, value)) && !self.meter.is_exceeded()
        })?;
        self.meter.check().map(|()| continues)
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn pages<'c>(&'c mut self, prefix: &'c Prefix) -> CollectionPages<'c, R> {
        CollectionPages {
            rows: self.rows,
            changes: &mut self.changes,
            inner_pages: &mut self.inner_pages,
            prefix,
        }
    }

    #[inline]
    pub(crate) fn seek<'k>(
        &mut self,
        open: &OpenCollection,
        key: &'k [u8],
    ) -> Result<EntryCursor<'k>, R::Error> {
        let place = match open.tree_for(key) {
            Some(tree) => Place::InTree(tree.seek(&mut self.pages(&open.prefix), Target::Key(key))?),
            None => Place::InRow(self.view().row(&open.row(key))?),
        };
        Ok(EntryCursor { key, place })
    }

    /// Returns the value of the entry at a cursor, if there is one.
    #[inline]
    pub(crate) fn value_at<'c>(
        &'c self,
        open: &'c OpenCollection,
        cursor: &'c EntryCursor<'_>,
    ) -> Option<&'c [u8]> {
        match &cursor.place {
            Place::InTree(cursor) => {
                open.head.contents.as_ref()?.tree.value_at(cursor, |at| self.changes.page(at))
            }
            Place::InRow(value) => value.as_deref(),
        }
    }

    /// Writes the entry at a cursor, or removes it with `None`. It does not update the head's counts of
    /// elements.
    pub(crate) fn write_entry(
        &mut self,
        open: &mut OpenCollection,
        cursor: EntryCursor<'_>,
        value: Option<&[u8]>,
    ) -> ActResult<(), R> {
        let EntryCursor { key, place } = cursor;
        let (Place::InTree(cursor), Some(contents)) = (place, &mut open.head.contents) else {
            return self.swap_row(open.row(key), value).map(drop);
        };
        if key.first().is_some_and(|mark| marks::is_auxiliary(*mark)) {
            let [old, new] = [cursor.value_bytes(), value.map(<[u8]>::len)]
                .map(|value_bytes| value_bytes.map_or(0, |bytes| (key.len() + bytes) as u64));
            contents.auxiliary_bytes = contents.auxiliary_bytes + new - old;
        }
        Ok(self.edit_tree(&mut contents.tree, &open.prefix, &cursor, value.map(|value| (key, value)))?)
    }

    /// Writes the entry with this key, or removes it with `None`.
    pub(crate) fn set_entry(
        &mut self,
        open: &mut OpenCollection,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> ActResult<(), R> {
        if open.tree_for(key).is_some() {
            let cursor = self.seek(open, key)?;
            return self.write_entry(open, cursor, value);
        }
        self.changes.insert(open.row(key), value.map(Bytes::copy_from_slice));
        Ok(())
    }

    /// Puts an item at the cursor, or removes the item there with `None`.
    #[inline]
    pub(crate) fn edit_tree(
        &mut self,
        tree: &mut Tree,
        prefix: &Prefix,
        cursor: &Cursor,
        item: Option<Item<'_>>,
    ) -> Result<(), R::Error> {
        let (has_small_elements, pages) =
            (self.tablet.replays(OldRule::SmallElements), &mut self.pages(prefix));
        match item {
            Some(item) if has_small_elements => tree.put(pages, cursor, item),
            Some(item) => tree.put_apart(pages, cursor, item),
            None => tree.remove(pages, cursor),
        }
    }

    pub(crate) fn swap_row(&mut self, row: Vec<u8>, value: Option<&[u8]>) -> ActResult<Option<Bytes>, R> {
        let old = self.view().row(&row)?;
        if old.is_some() || value.is_some() {
            // The value is copied, because a slice would keep its whole log entry in memory.
            self.changes.insert(row, value.map(Bytes::copy_from_slice));
        }
        Ok(old)
    }
}
