//! The elements behind which scans of collections go on. A cursor is a number and has no room for one.
//!
//! *Invariant (R1):* only reads use it, since each replica remembers something else.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

/// Of one of the two generations.
const GENERATION_BYTES: usize = 128 * 1024;
/// What a cursor takes beside its element, about.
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
        let known = &mut *self.0.lock();
        if known.young_bytes > GENERATION_BYTES {
            (known.old, known.young_bytes) = (std::mem::take(&mut known.young), 0);
        }
        known.young_bytes += ENTRY_BYTES + element.len();
        known.young.insert(cursor, element);
    }
}
