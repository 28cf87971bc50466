//! Caches the element after which each scan of a collection continues. A cursor is only a number, so it
//! cannot hold the element itself.
//!
//! *Invariant (R1):* only reads and evaluations use the cache, because its content differs between replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// The size of each generation. When the young one is full, it replaces the old one.
const GENERATION_BYTES: usize = 128 * 1024;
/// The approximate overhead of a cached cursor, in addition to its element.
const ENTRY_BYTES: usize = 64;

/// The cache of one tablet. Clones share their content.
#[derive(Debug, Default, Clone)]
pub(crate) struct Cursors(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// The cursors that no scan has continued from yet.
    unused: Generations,
    /// Only a retry or a second scan needs these. They are kept apart, so that the many steps of a fast scan
    /// do not displace the cursor of a slow one.
    used: Generations,
}

#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<u64, Bytes>,
    young_bytes: usize,
    old: BTreeMap<u64, Bytes>,
}

impl Generations {
    fn remove(&mut self, cursor: u64) -> Option<Bytes> {
        let young = self.young.remove(&cursor);
        self.young_bytes -= young.as_ref().map_or(0, |element| ENTRY_BYTES + element.len());
        young.or_else(|| self.old.remove(&cursor))
    }

    fn insert(&mut self, cursor: u64, element: Bytes) {
        self.remove(cursor);
        if self.young_bytes > GENERATION_BYTES {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += ENTRY_BYTES + element.len();
        self.young.insert(cursor, element);
    }
}

impl Cursors {
    pub(crate) fn element(&self, cursor: u64) -> Option<Bytes> {
        let known = &mut *self.0.lock();
        let element = known.unused.remove(cursor).or_else(|| known.used.remove(cursor))?;
        known.used.insert(cursor, element.clone());
        Some(element)
    }

    pub(crate) fn note(&self, cursor: u64, element: Bytes) {
        if element.len() <= GENERATION_BYTES {
            self.0.lock().unused.insert(cursor, element);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_scan_does_not_displace_the_cursor_of_a_slow_one() {
        let cursors = Cursors::default();
        cursors.note(0, "slow".into());
        for cursor in 1..=10_000 {
            cursors.note(cursor, "fast".into());
            assert!(cursors.element(cursor).is_some());
        }
        assert_eq!([0, 1, 10_000].map(|cursor| cursors.element(cursor).is_some()), [true, false, true]);
    }
}
