//! Caches the element after which each scan of a collection continues. A cursor is only a number, so it
//! cannot hold the element itself.
//!
//! *Invariant (R1):* only reads use the cache, because its content differs between replicas.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

/// The size of each of the cache's two generations. When the young one is full, it replaces the old one.
const GENERATION_BYTES: usize = 128 * 1024;
/// The approximate overhead of a cached cursor, in addition to its element.
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Default)]
pub struct Cursors(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<u64, Bytes>,
    young_bytes: usize,
    old: BTreeMap<u64, Bytes>,
}

impl Cursors {
    pub fn element(&self, cursor: u64) -> Option<Bytes> {
        let known = self.0.lock();
        known.young.get(&cursor).or_else(|| known.old.get(&cursor)).cloned()
    }

    pub fn note(&self, cursor: u64, element: Bytes) {
        if element.len() > GENERATION_BYTES {
            return;
        }
        let known = &mut *self.0.lock();
        if known.young_bytes > GENERATION_BYTES {
            (known.old, known.young_bytes) = (std::mem::take(&mut known.young), 0);
        }
        known.young_bytes += ENTRY_BYTES + element.len();
        known.young.insert(cursor, element);
    }
}
