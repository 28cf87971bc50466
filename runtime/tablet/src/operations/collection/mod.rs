//! Provides the steps that all collections share: opening a head, working on elements, and writing the head
//! back. `rows` finds the entries in the rows.

mod combination;
pub(super) mod rows;
pub(super) mod scan;

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_kv::{Fault, KEY_MAX_BYTES, Key};

use super::{ActResult, ELEMENTS_MAX, fault};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::ELEMENT;
use crate::head::{CollectionKind, Contents, Head, LIST_MIDDLE, element_prefix, slot_of_row};
use crate::migrate::OldRule;
use crate::view::{KeyRow, View};
use rows::{EntryCursor, OpenCollection, entry_key};

/// The maximum number of fields in Redis's `listpack` encoding of a hash.
pub(crate) const HASH_LISTPACK_MAX_ELEMENTS: u64 = 512;
/// The maximum number of members in Redis's `intset` encoding.
pub(crate) const INTSET_MAX_ELEMENTS: u64 = 512;

impl<R: Rows> View<'_, R> {
    /// Opens the key's collection. Returns `None` if the key is absent, and `WRONGTYPE` if it holds another
    /// type.
    pub(crate) fn open(&self, key: &Key, kind: CollectionKind) -> ActResult<Option<OpenCollection>, R> {
        Ok(self.open_or_absent(key, kind)?.ok())
    }

    /// Like `open`, but returns the row of an absent key.
    fn open_or_absent(
        &self,
        key: &Key,
        kind: CollectionKind,
    ) -> ActResult<Result<OpenCollection, KeyRow>, R> {
        let key_row = self.find_row(key)?;
        match (key_row.head().cloned(), key_row.live()) {
            (None, None) => Ok(Err(key_row)),
            (Some(head), _) if head.kind == kind => Ok(Ok(OpenCollection::new(key_row, head))),
            _ => fault(Fault::WrongType),
        }
    }

    pub(crate) fn element(&self, open: &OpenCollection, name: &[u8]) -> Result<Option<Bytes>, R::Error> {
        self.entry_value(open, &entry_key(ELEMENT, name))
    }

    /// Applies `check_count` only while the tablet does not use trees. Releases before trees refuse some
    /// cheap commands on a large collection. Until the tablet uses trees, one of its replicas may run such a
    /// release, and all must decide alike (R1).
    pub(crate) fn check_count_before_trees(&self, elements: u64) -> ActResult<(), R> {
        if self.tablet.uses_trees() { Ok(()) } else { check_count(elements) }
    }

    /// Loads all names and values. The elements of a list have empty names.
    pub(crate) fn elements(&self, open: &OpenCollection) -> ActResult<Vec<(Bytes, Bytes)>, R> {
        check_count(open.head.elements)?;
        let mut all = Vec::with_capacity(open.head.elements as usize);
        let mut load = |name: &[u8], value: &[u8]| {
            all.push(self.load_element(name, value));
            true
        };
        match open.head.kind {
            CollectionKind::List => self.each_from(open, 0, &mut |element| load(&[], element))?,
            _ => self.each(open, &[ELEMENT], &[], &mut load)?,
        }
        Ok(all)
    }

    fn load_element(&self, name: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        self.meter.count_loaded(name.len() + value.len());
        (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value))
    }

    /// Loads all names. An absent collection has none.
    pub(crate) fn names(&self, open: Option<&OpenCollection>) -> ActResult<Vec<Bytes>, R> {
        let Some(open) = open else { return Ok(Vec::new()) };
        check_count(open.head.elements)?;
        let mut all = Vec::with_capacity(open.head.elements as usize);
        self.each(open, &[ELEMENT], &[], &mut |name, _| {
            all.push(self.meter.load(name));
            true
        })?;
        Ok(all)
    }

    /// Loads random names and values, as `XorshiftRng::ranks` chooses them. No other element is loaded.
    pub(crate) fn drawn(
        &self,
        open: Option<&OpenCollection>,
        seed: u64,
        count: i64,
    ) -> ActResult<Vec<(Bytes, Bytes)>, R> {
        let Some(open) = open else { return Ok(Vec::new()) };
        self.check_count_before_trees(open.head.elements)?;
        check_count(u64::try_from(count).unwrap_or(0).min(open.head.elements))?;
        let ranks = XorshiftRng::new(seed).ranks(open.head.elements, count);
        let mut distinct = ranks.clone();
        distinct.sort_unstable();
        distinct.dedup();
        let mut loaded = Vec::with_capacity(distinct.len());
        self.elements_ranked(open, &distinct, &mut |name, value| {
            loaded.push(self.load_element(name, value))
        })?;
        let element = |rank: &u64| loaded.get(distinct.binary_search(rank).ok()?).cloned();
        Ok(ranks.iter().filter_map(element).collect())
    }

    /// Loads every row of a collection except its head. The keys are returned without their common prefix.
    pub(crate) fn all_rows(&self, key_row: &KeyRow, head: &Head) -> ActResult<Vec<(Vec<u8>, Bytes)>, R> {
        check_count(head.elements)?;
        let mut all = Vec::new();
        if head.is_single_row() {
            return Ok(all);
        }
        let prefix = element_prefix(slot_of_row(&key_row.row), head.id);
        self.scan(&prefix, &[], &mut |name, value| {
            self.meter.count_loaded(name.len() + value.len());
            all.push((name.to_vec(), Bytes::copy_from_slice(value)));
            true
        })?;
        Ok(all)
    }
}

/// Fails if an operation would work on more than `ELEMENTS_MAX` elements.
pub(crate) fn check_count<E>(elements: u64) -> Result<(), super::EarlyExit<E>> {
    if elements > ELEMENTS_MAX as u64 { fault(Fault::TooManyElements) } else { Ok(()) }
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Opens the key's collection, or creates an empty one if the key is absent. A new collection is stored
    /// only by `close`.
    pub(crate) fn open_or_new(&mut self, key: &Key, kind: CollectionKind) -> ActResult<OpenCollection, R> {
        let key_row = match self.view().open_or_absent(key, kind)? {
            Ok(open) => return Ok(open),
            Err(key_row) => key_row,
        };
        let id = self.tablet.next_version();
        let contents = self.tablet.uses_trees().then(Contents::default);
        let head = Head { kind, id, elements: 0, bytes: 0, first: LIST_MIDDLE, contents };
        Ok(OpenCollection::new(key_row, head))
    }

    pub(crate) fn check_element(&self, name: &[u8], value: &[u8]) -> ActResult<(), R> {
        let is_long = name.len() > KEY_MAX_BYTES;
        if is_long && self.tablet.replays(OldRule::SmallElements) {
            return fault(Fault::ElementTooLong);
        }
        let bytes = if is_long { name.len().max(value.len()) } else { value.len() };
        if bytes > self.tablet.value_max_bytes { fault(Fault::TooLarge) } else { Ok(()) }
    }

    /// Adds or replaces an element, and returns whether it is new.
    pub(crate) fn put_element(
        &mut self,
        open: &mut OpenCollection,
        name: &[u8],
        value: &[u8],
    ) -> ActResult<bool, R> {
        Ok(!self.put_or_remove_element(open, name, Some(value))?)
    }

    /// Removes an element, and returns whether it existed.
    pub(crate) fn remove_element(&mut self, open: &mut OpenCollection, name: &[u8]) -> ActResult<bool, R> {
        self.put_or_remove_element(open, name, None)
    }

    fn put_or_remove_element(
        &mut self,
        open: &mut OpenCollection,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> ActResult<bool, R> {
        let key = entry_key(ELEMENT, name);
        let cursor = self.seek(open, &key)?;
        let existed = cursor.value_bytes().is_some();
        self.write_element_at(open, cursor, value).map(|()| existed)
    }

    /// Writes the element at a cursor, or removes it with `None`.
    pub(crate) fn write_element_at(
        &mut self,
        open: &mut OpenCollection,
        cursor: EntryCursor<'_>,
        value: Option<&[u8]>,
    ) -> ActResult<(), R> {
        self.check_changes()?;
        // Such a name does not fit into the key of a row, so it must wait until the conversion is done.
        if cursor.name_bytes() > KEY_MAX_BYTES && value.is_some() && open.complete_tree().is_none() {
            return fault(Fault::ElementTooLong);
        }
        open.head.count(cursor.name_bytes(), cursor.value_bytes(), value.map(<[u8]>::len));
        self.write_entry(open, cursor, value)
    }

    /// Writes the head of a changed collection with a new version. An empty collection is deleted, unless it
    /// is a stream.
    pub(crate) fn close(&mut self, open: OpenCollection) {
        let OpenCollection { key_row, head, .. } = open;
        if head.elements == 0 && head.kind != CollectionKind::Stream {
            // Even an empty tree may have pages: a hash that was converted to a tree may still have a
            // field-order entry that an early release left behind.
            if head.contents.is_some() {
                self.add_garbage(&key_row, &head);
            }
            // The data row may still hold the head of a flushed paged string, whose pages must become
            // garbage.
            if key_row.present.as_ref().and_then(|present| present.head()).is_some_and(Head::is_string) {
                return self.remove(key_row);
            }
            return self.remove_row(key_row);
        }
        let (flags, expires_at_ms) =
            key_row.live().map_or((0, None), |record| (record.flags, record.expires_at_ms));
        let header = self.new_header(flags, expires_at_ms);
        self.put_head(key_row, &header, head);
    }

    /// Removes the key's current value of any type, and creates an empty collection.
    pub(crate) fn open_replacing(&mut self, key: &Key, kind: CollectionKind) -> ActResult<OpenCollection, R> {
        let key_row = self.find_row(key)?;
        self.remove(key_row);
        self.open_or_new(key, kind)
    }
}

/// A xorshift generator. The seed is part of the command, so every replica draws the same numbers.
pub(crate) struct XorshiftRng(u64);

impl XorshiftRng {
    pub(crate) fn new(seed: u64) -> XorshiftRng {
        XorshiftRng(seed | 1)
    }

    pub(crate) fn next_below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound.max(1)
    }

    /// Returns up to `count` distinct random ranks below `length`. A negative count asks for that many ranks
    /// with repetitions allowed, as in `SRANDMEMBER`.
    pub(crate) fn ranks(&mut self, length: u64, count: i64) -> Vec<u64> {
        let wanted = count.unsigned_abs().min(ELEMENTS_MAX as u64);
        if count < 0 && length > 0 {
            return (0..wanted).map(|_| self.next_below(length)).collect();
        }
        // This is a Fisher-Yates shuffle that stores only the swapped positions.
        let mut swapped = BTreeMap::new();
        let next = |at: u64| {
            let other = at + self.next_below(length - at);
            let displaced = swapped.remove(&at).unwrap_or(at);
            if other == at { displaced } else { swapped.insert(other, displaced).unwrap_or(other) }
        };
        (0..wanted.min(length)).map(next).collect()
    }
}
