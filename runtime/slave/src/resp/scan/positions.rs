//! Remembers the scan positions of `SCAN` cursors. Clients expect a cursor to be a number, which has no room
//! for a key. The number holds only the slot and a hash of the last returned key. The slave that issued the
//! cursor remembers the exact position. Without that entry, a slave searches the slot for the key (see
//! `scan.rs`).

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_resp::Cursor;
use parking_lot::Mutex;

/// The most cursors that are remembered. The oldest is forgotten first.
const CURSORS_MAX: usize = 10_000;
const BYTES_MAX: usize = 1024 * 1024;

/// The known position of a cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScanPosition {
    /// The scan continues after this row.
    After(Bytes),
    /// The exact position is not known yet. The slave is searching the cursor's slot for the key whose hash
    /// is in the cursor, and the next `SCAN` resumes that search after this row.
    Sought(Bytes),
}

impl ScanPosition {
    fn bytes(&self) -> usize {
        let (ScanPosition::After(row) | ScanPosition::Sought(row)) = self;
        row.len()
    }
}

/// The remembered cursors of one pair.
#[derive(Default)]
pub(crate) struct ScanPositions(Mutex<CursorTable>);

type Name = (Namespace, u64);

#[derive(Default)]
struct CursorTable {
    positions: HashMap<Name, ScanPosition>,
    from_oldest: VecDeque<Name>,
    bytes: usize,
}

impl ScanPositions {
    pub(crate) fn get(&self, namespace: &Namespace, cursor: Cursor) -> Option<ScanPosition> {
        self.0.lock().positions.get(&(namespace.clone(), cursor.number())).cloned()
    }

    pub(crate) fn note(&self, namespace: &Namespace, cursor: Cursor, place: ScanPosition) {
        let name = (namespace.clone(), cursor.number());
        let known = &mut *self.0.lock();
        known.bytes += place.bytes();
        match known.positions.insert(name.clone(), place) {
            Some(before) => known.bytes -= before.bytes(),
            None => known.from_oldest.push_back(name),
        }
        while known.from_oldest.len() > CURSORS_MAX || known.bytes > BYTES_MAX {
            let Some(oldest) = known.from_oldest.pop_front() else { break };
            known.bytes -= known.positions.remove(&oldest).map_or(0, |place| place.bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_cursors_are_remembered_within_a_bound() {
        let (positions, namespace) = (ScanPositions::default(), Namespace::default());
        let cursor = |hash| Cursor { slot: 7, hash };
        let row = |bytes: usize| ScanPosition::After(vec![b'x'; bytes].into());
        for hash in 1..=CURSORS_MAX as u64 + 5 {
            positions.note(&namespace, cursor(hash), row(10));
            positions.note(&namespace, cursor(hash), row(20));
        }
        assert_eq!(positions.get(&namespace, cursor(5)), None);
        assert_eq!(positions.get(&namespace, cursor(6)), Some(row(20)));
        assert_eq!(positions.get(&"other".parse().unwrap(), cursor(6)), None);
        assert_eq!(positions.0.lock().bytes, CURSORS_MAX * 20);
        positions.note(&namespace, cursor(6), row(BYTES_MAX - 20));
        positions.note(&namespace, cursor(1), row(20));
        let known = positions.0.lock();
        assert!(known.bytes <= BYTES_MAX && known.positions.len() == known.from_oldest.len());
    }
}
