//! What all collections have in common: opening a head, working on elements, and writing the head back.
//! `layout` finds the entries in the rows.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::layout::{Open, entry_key};
use super::{ELEMENTS_MAX, Ran, fault};
use crate::kv::{Fault, KEY_MAX_BYTES, Key};
use crate::tablet::Rows;
use crate::tablet::apply::ApplyContext;
use crate::tablet::head::marks::ELEMENT;
use crate::tablet::head::{CollectionKind, Contents, Head, LIST_MIDDLE, element_prefix, slot_of_row};
use crate::tablet::view::{KeyRow, View};

/// Names and values of elements, and the cursor behind them.
pub type ScanStep = (Vec<(Bytes, Bytes)>, Bytes);

impl<R: Rows> View<'_, R> {
    /// What is there, if it is of this type.
    pub fn open(&self, key: &Key, kind: CollectionKind) -> Ran<Option<Open>, R> {
        let key_row = self.find_row(key)?;
        match (key_row.head().cloned(), key_row.live()) {
            (None, None) => Ok(None),
            (Some(head), _) if head.kind == kind => Ok(Some(Open::new(key_row, head))),
            _ => fault(Fault::WrongType),
        }
    }

    pub fn element(&self, open: &Open, name: &[u8]) -> Result<Option<Bytes>, R::Error> {
        self.entry_value(open, &entry_key(ELEMENT, name))
    }

    /// Releases before trees refuse some cheap commands on a large collection. Until the tablet uses trees,
    /// one of its replicas may run such a release, and all must decide alike (R1).
    pub fn check_count_before_trees(&self, elements: u64) -> Ran<(), R> {
        if self.tablet.uses_trees() { Ok(()) } else { check_count(elements) }
    }

    /// All names and values. The elements of a list have empty names.
    pub fn elements(&self, open: &Open) -> Ran<Vec<(Bytes, Bytes)>, R> {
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

    /// All names; none if there is no such collection.
    pub fn names(&self, open: Option<&Open>) -> Ran<Vec<Bytes>, R> {
        let Some(open) = open else { return Ok(Vec::new()) };
        check_count(open.head.elements)?;
        let mut all = Vec::with_capacity(open.head.elements as usize);
        self.each(open, &[ELEMENT], &[], &mut |name, _| {
            all.push(self.meter.load(name));
            true
        })?;
        Ok(all)
    }

    /// Random names and values, as `Draw::ranks` chooses them. Only the chosen elements are loaded.
    pub fn drawn(&self, open: Option<&Open>, seed: u64, count: i64) -> Ran<Vec<(Bytes, Bytes)>, R> {
        let Some(open) = open else { return Ok(Vec::new()) };
        self.check_count_before_trees(open.head.elements)?;
        check_count(u64::try_from(count).unwrap_or(0).min(open.head.elements))?;
        let ranks = Draw::new(seed).ranks(open.head.elements, count);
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

    /// Every row of a collection except its head, without the prefix that they share.
    pub fn all_rows(&self, key_row: &KeyRow, head: &Head) -> Ran<Vec<(Vec<u8>, Bytes)>, R> {
        check_count(head.elements)?;
        let mut all = Vec::new();
        if head.is_single_row() {
            return Ok(all);
        }
        let prefix = element_prefix(slot_of_row(&key_row.row), head.incarnation);
        self.scan(&prefix, &[], &mut |name, value| {
            self.meter.count_loaded(name.len() + value.len());
            all.push((name.to_vec(), Bytes::copy_from_slice(value)));
            true
        })?;
        Ok(all)
    }

    /// A part of the elements behind a cursor, and the cursor to go on from, 0 at the end. A cursor is the
    /// hash of the element returned last, so that it is a number, as clients expect. Where it is not
    /// remembered (`Cursors`) the element is sought, and if that was deleted the scan starts over.
    pub fn scan_elements(&self, open: &Open, after: u64, count: u32) -> Ran<ScanStep, R> {
        let found = self.elements_behind(open, after, count)?;
        match found {
            Some(found) => Ok(found),
            None => Ok(self.elements_behind(open, 0, count)?.unwrap_or_default()),
        }
    }

    /// None if no element has the cursor.
    fn elements_behind(&self, open: &Open, after: u64, count: u32) -> Ran<Option<ScanStep>, R> {
        let count = (count as usize).clamp(SCAN_MIN, SCAN_MAX);
        let known =
            self.cursors.and_then(|cursors| cursors.element(after)).map(|name| [&name[..], &[0]].concat());
        let (mut found, mut is_more, mut is_behind) = (Vec::new(), false, after == 0 || known.is_some());
        let mut bytes = 0;
        self.each(open, &[ELEMENT], &known.unwrap_or_default(), &mut |name, value| {
            if !is_behind {
                is_behind = cursor(name) == after;
                return true;
            }
            is_more = found.len() == count || bytes >= SCAN_BYTES;
            bytes += name.len() + value.len();
            if !is_more {
                found.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
            }
            !is_more
        })?;
        let next = found.last().filter(|_| is_more).map_or(0, |(name, _)| cursor(name));
        if let (Some(cursors), Some((last, _)), true) = (self.cursors, found.last(), is_more) {
            cursors.note(next, last.clone());
        }
        Ok(is_behind.then(|| (found, next.to_string().into())))
    }
}

/// Never 0, and within what clients in any language take for a number.
fn cursor(name: &[u8]) -> u64 {
    (xxhash_rust::xxh3::xxh3_64(name) >> 2) | 1
}

/// Elements of one step at least: a step may have to seek its place.
const SCAN_MIN: usize = 1000;
/// Elements of one step of a scan.
const SCAN_MAX: usize = 10_000;
/// A step ends with the element that reaches this.
const SCAN_BYTES: usize = 8 * 1024 * 1024;

pub fn check_count<E>(elements: u64) -> Result<(), super::Stop<E>> {
    if elements > ELEMENTS_MAX as u64 { fault(Fault::TooManyElements) } else { Ok(()) }
}

impl<R: Rows> ApplyContext<'_, R> {
    /// What is there if it is of this type, or a new one.
    pub fn open_or_new(&mut self, key: &Key, kind: CollectionKind) -> Ran<Open, R> {
        if let Some(open) = self.view().open(key, kind)? {
            return Ok(open);
        }
        let key_row = self.find_row(key)?;
        let incarnation = self.tablet.next_version();
        let contents = self.tablet.uses_trees().then(Contents::default);
        let head = Head { kind, incarnation, elements: 0, bytes: 0, first: LIST_MIDDLE, contents };
        Ok(Open::new(key_row, head))
    }

    pub fn check_element(&self, name: &[u8], value: &[u8]) -> Ran<(), R> {
        if name.len() > KEY_MAX_BYTES {
            return fault(Fault::ElementTooLong);
        }
        if value.len() > self.tablet.value_max_bytes { fault(Fault::TooLarge) } else { Ok(()) }
    }

    /// Returns the previous value.
    pub fn put_element(&mut self, open: &mut Open, name: &[u8], value: &[u8]) -> Ran<Option<Bytes>, R> {
        self.swap_element(open, name, Some(value))
    }

    /// Returns the previous value.
    pub fn remove_element(&mut self, open: &mut Open, name: &[u8]) -> Ran<Option<Bytes>, R> {
        self.swap_element(open, name, None)
    }

    fn swap_element(&mut self, open: &mut Open, name: &[u8], value: Option<&[u8]>) -> Ran<Option<Bytes>, R> {
        self.check_changes()?;
        let old = self.swap_entry(open, &entry_key(ELEMENT, name), value)?;
        open.head.count(name.len(), old.as_deref(), value);
        Ok(old)
    }

    /// Writes the head of a collection that has changed. One without elements is none, unless it is a stream.
    pub fn close(&mut self, open: Open) {
        let Open { key_row, head, .. } = open;
        if head.elements == 0 && head.kind != CollectionKind::Stream {
            // A converted hash may keep the order of fields that an early release removed.
            if head.contents.is_some() {
                self.add_garbage(&key_row, &head);
            }
            return self.remove_row(key_row);
        }
        let (flags, expires_at_ms) =
            key_row.live().map_or((0, None), |record| (record.flags, record.expires_at_ms));
        let header = self.new_header(flags, expires_at_ms);
        self.put_head(key_row, &header, &head);
    }

    /// Whatever is there goes, and a new one takes its place.
    pub fn open_anew(&mut self, key: &Key, kind: CollectionKind) -> Ran<Open, R> {
        let key_row = self.find_row(key)?;
        self.remove(key_row);
        self.open_or_new(key, kind)
    }
}

/// Numbers that follow from a seed, the same on every replica.
pub struct Draw(u64);

impl Draw {
    pub fn new(seed: u64) -> Draw {
        Draw(seed | 1)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound.max(1)
    }

    /// Up to `count` different ranks below `length`. A negative count allows repetitions.
    pub fn ranks(&mut self, length: u64, count: i64) -> Vec<u64> {
        let wanted = count.unsigned_abs().min(ELEMENTS_MAX as u64);
        if count < 0 && length > 0 {
            return (0..wanted).map(|_| self.below(length)).collect();
        }
        // This is a Fisher-Yates shuffle that stores only the places that were swapped.
        let mut swapped = BTreeMap::new();
        let next = |at: u64| {
            let other = at + self.below(length - at);
            let displaced = swapped.remove(&at).unwrap_or(at);
            if other == at { displaced } else { swapped.insert(other, displaced).unwrap_or(other) }
        };
        (0..wanted.min(length)).map(next).collect()
    }
}
