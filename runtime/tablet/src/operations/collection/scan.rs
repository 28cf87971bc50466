//! Implements `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! Clients expect a cursor to be a number, so it holds a hash of the last returned element. Reads and scripts
//! cache that element in `Cursors`. Log entries and a new leader have to search for it, and start over if it
//! was deleted. The cursor of a tree also holds the element's approximate position, which keeps that search
//! short.
//!
//! Clients get a cursor without its 9 lowest bits (see `scans.rs` in `dkc-resp`). The cursor that comes back
//! is therefore even, and names only one of 64 parts.

use bytes::Bytes;
use dkc_kv::number::parse_exact;

use super::rows::OpenCollection;
use super::{HASH_LISTPACK_MAX_ELEMENTS, INTSET_MAX_ELEMENTS};
use crate::Rows;
use crate::budget::PART_MAX_BYTES;
use crate::cursors::Cursors;
use crate::head::CollectionKind;
use crate::head::marks::ELEMENT;
use crate::operations::ActResult;
use crate::view::View;

/// The number of elements in a step that ignores a smaller `COUNT`. `SCAN_BYTES` may end it earlier.
const LONG_STEP: usize = 1000;
/// Steps that must search for their start divide a collection into about this many parts at most. A search
/// may read 1/64 of the collection, so shorter steps would make a whole scan quadratic.
const SEARCHING_STEPS_MAX: u64 = 1000;
/// Redis 7.4 keeps a set or sorted set of at most this many members in a listpack.
const LISTPACK_MAX_MEMBERS: u64 = 128;
const SCAN_MAX: usize = 10_000;
/// A step ends with the element that reaches this size.
const SCAN_BYTES: usize = 8 * 1024 * 1024;
/// The number of equal parts into which a cursor divides the elements of a tree. A tree's cursor is even, and
/// the 14 bits above the lowest one name the part that held the last returned element.
const PARTS: u64 = 1 << 14;
/// The search for a cursor's element begins this many elements before the part that the cursor names, because
/// earlier elements may have been deleted.
const SEARCH_MARGIN: u64 = 128;

/// Names and values of elements, and the cursor that follows them.
pub(crate) type ScanStep = (Vec<(Bytes, Bytes)>, Bytes);

/// The arguments of one step.
#[derive(Clone, Copy)]
pub(crate) struct ScanRange<'p> {
    /// The cursor.
    pub after: u64,
    pub count: u32,
    /// Only the names that begin with these bytes are read.
    pub prefix: &'p [u8],
}

impl ScanRange<'_> {
    pub(crate) fn of_all(after: u64, count: u32) -> ScanRange<'static> {
        ScanRange { after, count, prefix: &[] }
    }
}

/// Hashes a name. The result is odd, and has 62 bits so that clients can parse it as a signed integer.
fn hash(name: &[u8]) -> u64 {
    (xxhash_rust::xxh3::xxh3_64(name) >> 2) | 1
}

/// Returns the cursor's high bits, which are a hash of its element. The low bits may hold the element's
/// approximate position.
fn identity(cursor: u64) -> u64 {
    cursor / (2 * PARTS)
}

fn is_cursor_of(cursor: u64, name: &[u8]) -> bool {
    if cursor % 2 == 1 { hash(name) == cursor } else { identity(hash(name)) == identity(cursor) }
}

impl<R: Rows> View<'_, R> {
    /// Returns the elements after a cursor, and the next cursor, which is 0 at the end.
    pub(crate) fn scan_elements(
        &self,
        open: Option<&OpenCollection>,
        ScanRange { after, count, prefix }: ScanRange<'_>,
    ) -> ActResult<ScanStep, R> {
        let Some(open) = open else { return Ok((Vec::new(), Bytes::from_static(b"0"))) };
        let cached =
            self.cursor_cache().filter(|_| after != 0).and_then(|cache| cache.element(identity(after)));
        let must_search = after != 0 && cached.is_none();
        let count = (count as usize).clamp(self.shortest_step(open, must_search)?, SCAN_MAX);
        let last = if must_search { self.element_of(open, after)? } else { cached };
        let from = last.map_or_else(Vec::new, |name| [&name[..], &[0]].concat());
        // A scan in a log entry must get the same answer in every release (R1).
        let is_read = self.cursors.is_some();
        let (mut found, mut bytes, mut is_more) = (Vec::new(), 0, false);
        self.each(open, &[ELEMENT], prefix.max(&from), &mut |name, value| {
            if !name.starts_with(prefix) {
                return false;
            }
            is_more = found.len() == count || bytes >= SCAN_BYTES;
            bytes += name.len() + value.len();
            is_more |= is_read && !found.is_empty() && bytes > PART_MAX_BYTES;
            if !is_more {
                found.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
            }
            !is_more
        })?;
        let next = match found.last().filter(|_| is_more) {
            Some((last, _)) => self.cursor_after(open, last)?,
            None => 0,
        };
        Ok((found, next.to_string().into()))
    }

    /// Returns the cache of cursors, unless other replicas must compute the same answer (R1).
    fn cursor_cache(&self) -> Option<&Cursors> {
        self.cursors.or(self.meter.is_evaluation.then_some(&self.tablet.cursors))
    }

    /// Returns the number of elements to which a smaller `COUNT` is raised.
    fn shortest_step(&self, open: &OpenCollection, must_search: bool) -> ActResult<usize, R> {
        if self.cursor_cache().is_none() || open.complete_tree().is_none() || self.is_scanned_whole(open)? {
            return Ok(LONG_STEP);
        }
        let share = if must_search { open.head.elements / SEARCHING_STEPS_MAX } else { 0 };
        Ok((share as usize).clamp(1, LONG_STEP))
    }

    /// Whether Redis may keep the collection in a compact encoding, which it returns in one step.
    fn is_scanned_whole(&self, open: &OpenCollection) -> ActResult<bool, R> {
        Ok(match (open.head.kind, open.head.elements) {
            (_, ..=LISTPACK_MAX_MEMBERS) | (CollectionKind::Hash, ..=HASH_LISTPACK_MAX_ELEMENTS) => true,
            (CollectionKind::Set, ..=INTSET_MAX_ELEMENTS) => {
                let mut are_integers = true;
                self.each(open, &[ELEMENT], &[], &mut |name, _| {
                    are_integers = parse_exact(name).is_some();
                    are_integers
                })?;
                are_integers
            }
            _ => false,
        })
    }

    fn cursor_after(&self, open: &OpenCollection, name: &Bytes) -> ActResult<u64, R> {
        let mut cursor = hash(name);
        if open.complete_tree().is_some() {
            let part = self.count_between(open, &[ELEMENT], &[], name)? * PARTS / open.head.elements;
            cursor = (cursor - cursor % (2 * PARTS) + 2 * part).max(2);
        }
        if let Some(cursors) = self.cursor_cache() {
            cursors.note(identity(cursor), name.clone());
        }
        Ok(cursor)
    }

    /// Searches for the element that a cursor refers to. Returns `None` if it has been deleted.
    fn element_of(&self, open: &OpenCollection, cursor: u64) -> ActResult<Option<Bytes>, R> {
        let mut found = None;
        let part = if cursor % 2 == 1 { 0 } else { cursor / 2 % PARTS };
        let approximate = (part * open.head.elements / PARTS).saturating_sub(SEARCH_MARGIN);
        for (first, mut left) in [(approximate, open.head.elements - approximate), (0, approximate)] {
            if found.is_some() || left == 0 {
                break;
            }
            self.each_after(open, &[ELEMENT], &[], first, &mut |name, _| {
                found = is_cursor_of(cursor, name).then(|| Bytes::copy_from_slice(name));
                left -= 1;
                found.is_none() && left > 0
            })?;
        }
        Ok(found)
    }
}
