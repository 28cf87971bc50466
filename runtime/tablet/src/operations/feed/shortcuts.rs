//! Describes a large key by a value that the consumer already has, where the full form sends the key whole.
//!
//! - A renamed key has the old value of another key.
//! - A string whose row was rewritten or divided into pages mostly has its own old value. That covers the
//!   first `SETRANGE`, `APPEND` or `SETBIT`, and a new expiry time.
//! - A new paged string may consist mostly of zeros.
//!
//! *Invariant:* a key whose old value is swapped away has a change in the same entry that does not depend on
//! that value.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::ring::slot_of;
use dkc_kv::change::{Attributes, Change, Edit, Swaps};
use dkc_kv::{Key, Record};

use super::row_parts::{key_of, page_prefix, string_parts};
use crate::head::Head;
use crate::paged_string::PAGE_BYTES;
use crate::rows::{KIND_DATA, KIND_ELEMENT, decode_record, is_head};
use crate::{Changes, Rows, Tablet};

/// A smaller key is always sent whole, which every consumer can use.
const LARGE_BYTES: u64 = 64 * 1024;
/// The size that an element adds to a copy besides its name and value.
const ELEMENT_BYTES: u64 = 8;

/// The shorter descriptions of an entry's large keys.
#[derive(Debug, Default)]
pub(crate) struct Shortcuts {
    /// One swap for each renamed key. They precede all other changes of the entry.
    pub swaps: Vec<Change>,
    /// The edits that replace the changes of these keys.
    pub edits: BTreeMap<Key, Vec<Edit>>,
}

/// The keys from which an entry may have renamed a large value, each with its old data row.
#[derive(Default)]
struct Sources {
    by_id: BTreeMap<u64, (Key, Bytes)>,
    /// The large strings of one row that the entry has removed.
    strings: Vec<(Key, Bytes)>,
}

impl Sources {
    /// Removes and returns the source of a key's new value.
    fn take(&mut self, key: &Key, record: &Record, head: Option<&Head>) -> Option<(Key, Bytes)> {
        let slot = |key: &Key| slot_of(&key.namespace, &key.bytes);
        let is_same_slot =
            |from: &Key| from != key && from.namespace == key.namespace && slot(from) == slot(key);
        if let Some(head) = head {
            return self.by_id.remove(&head.id).filter(|(from, _)| is_same_slot(from));
        }
        let is_equal = |old: &Bytes| decode_record(old).is_ok_and(|old| old.value == record.value);
        let place = self.strings.iter().position(|(from, old)| is_same_slot(from) && is_equal(old))?;
        Some(self.strings.swap_remove(place))
    }
}

/// Returns whether a shortcut is worth looking for, given a data row and its head. A collection that has no
/// page has none.
pub(crate) fn is_large(value: &[u8], head: Option<&Head>) -> bool {
    match head {
        Some(head) => {
            !head.is_single_row() && head.counted_bytes() + head.elements * ELEMENT_BYTES > LARGE_BYTES
        }
        None => value.len() as u64 > LARGE_BYTES,
    }
}

impl Tablet {
    /// Looks for shortcuts to these data rows, which the entry with these `changes` has written.
    pub(super) fn shortcuts<R: Rows>(
        &self,
        before: &R,
        changes: &Changes,
        large: &[(&[u8], &Bytes)],
    ) -> Result<Shortcuts, R::Error> {
        let (mut sources, mut swaps) = (self.sources(before, changes)?, Swaps::default());
        let mut shortcuts = Shortcuts::default();
        for &(row, value) in large {
            let (key, record, head) = (key_of(row)?, decode_record(value)?, Head::of_row(value)?);
            let source = sources.take(&key, &record, head.as_ref());
            let edits = match (&source, &head) {
                (Some((_, old)), Some(head)) => {
                    self.edits(before, changes, row, Some(old.clone()), &record, head)?
                }
                (Some(_), None) => Some(string_parts(&record, record.value.len() as u64, std::iter::empty())),
                (None, Some(head)) if !head.is_string() => None,
                (None, _) => {
                    let old = before.get(row)?.and_then(|old| self.live_string(&key, &old));
                    string_difference(changes, row, old, &record, head.as_ref())
                }
            };
            let Some(edits) = edits else { continue };
            if let Some((from, _)) = source {
                // In a cycle, the last value is in place already. Its key then swaps with itself, so that a
                // consumer can still tell that the key was renamed.
                let holder = swaps.holder(&from).clone();
                swaps.swap(&key, &holder);
                shortcuts.swaps.push(Change::Key(key.clone(), Edit::Swap(holder.bytes)));
            }
            shortcuts.edits.insert(key, edits);
        }
        Ok(shortcuts)
    }

    fn sources<R: Rows>(&self, before: &R, changes: &Changes) -> Result<Sources, R::Error> {
        let mut sources = Sources::default();
        for (row, value) in changes.range(vec![KIND_DATA]..vec![KIND_ELEMENT]) {
            let Some(old) = before.get(row)? else { continue };
            if let Some(head) = Head::of_row(&old)? {
                sources.by_id.insert(head.id, (key_of(row)?, old));
            } else if value.is_none() && is_large(&old, None) {
                let key = key_of(row)?;
                if self.live_string(&key, &old).is_some() {
                    sources.strings.push((key, old));
                }
            }
        }
        Ok(sources)
    }

    /// Returns the string in a data row, unless the key has expired or was flushed. A consumer may lack such
    /// a key.
    fn live_string(&self, key: &Key, value: &Bytes) -> Option<Bytes> {
        let (state, record) = (self.namespaces.get(&key.namespace)?, decode_record(value).ok()?);
        (!is_head(value) && self.is_live(state, record.version, record.expires_at_ms)).then_some(record.value)
    }
}

/// Returns a page of a string, without its trailing zeros.
fn page_of(value: &[u8], number: u64) -> &[u8] {
    let page = value.chunks(PAGE_BYTES).nth(number as usize).unwrap_or_default();
    &page[..page.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// Describes a string by the pages in which it differs from the key's `old` string, or else from zeros. If it
/// has a head, the entry has created it, so `changes` has all its pages. Returns `None` if most pages differ.
fn string_difference(
    changes: &Changes,
    row: &[u8],
    old: Option<Bytes>,
    record: &Record,
    head: Option<&Head>,
) -> Option<Vec<Edit>> {
    let length = head.map_or(record.value.len() as u64, |head| head.bytes);
    let old = old.filter(|old| old.len() as u64 <= length);
    if old.is_none() && head.is_none() {
        return None;
    }
    let prefix = head.map(|head| page_prefix(row, head));
    let (count, mut pages) = (length.div_ceil(PAGE_BYTES as u64), Vec::new());
    for number in 0..count {
        let page = match &prefix {
            Some(prefix) => {
                let stored = changes.get(&[&prefix[..], &number.to_be_bytes()].concat());
                stored.and_then(|page| page.as_deref()).unwrap_or_default()
            }
            None => page_of(&record.value, number),
        };
        if page != page_of(old.as_deref().unwrap_or_default(), number) {
            pages.push((number, page));
        }
    }
    if pages.len() as u64 > count / 2 {
        return None;
    }
    let start = old.is_none().then(|| Edit::String(Attributes::default(), Bytes::new()));
    Some(start.into_iter().chain(string_parts(record, length, pages.into_iter())).collect())
}
