//! Hides the rows of sibling tablets from a tablet's scans.
//!
//! A split moves no rows. Parent and child keep sharing one key range of the store, until a compaction or a
//! Raft snapshot separates them. Which foreign rows a replica sees therefore depends on its history, and no
//! result may depend on them (R1). All scans of a tablet go through [`OwnRows`].

use std::ops::RangeInclusive;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::SlotId;
use dkc_kv::codec::BadBytes;

use crate::rows::{KIND_DATA, KIND_EXPIRY, KIND_GARBAGE, prefix_end};
use crate::{Origin, Rows};

/// The offset of the slot in a row's key. Only expiry rows differ, because they sort by time first.
const SLOT_OFFSET: usize = 1;
const EXPIRY_SLOT_OFFSET: usize = 1 + 8;

/// Returns the slot that a row belongs to, or `None` for system and session rows.
pub fn slot_in(row: &[u8]) -> Option<SlotId> {
    let at = match row.first()? {
        &KIND_EXPIRY => EXPIRY_SLOT_OFFSET,
        KIND_DATA..=KIND_GARBAGE => SLOT_OFFSET,
        _ => return None,
    };
    row.get(at..).and_then(<[u8]>::first_chunk::<2>).map(|slot| SlotId(u16::from_be_bytes(*slot)))
}

/// Whether a row belongs to a tablet with these slots.
pub fn is_own(row: &[u8], slots: &RangeInclusive<SlotId>) -> bool {
    slot_in(row).is_none_or(|slot| slots.contains(&slot))
}

/// A filter that limits scans to the rows of one tablet. It passes all rows if the tablet was never split.
pub struct OwnRows<'r, E> {
    rows: &'r dyn Rows<Error = E>,
    slots: Option<RangeInclusive<SlotId>>,
}

impl<'r, E> OwnRows<'r, E> {
    /// Wraps `rows`. `slots` is the tablet's range, or `None` if the tablet has no siblings.
    pub fn new(rows: &'r dyn Rows<Error = E>, slots: Option<RangeInclusive<SlotId>>) -> Self {
        OwnRows { rows, slots }
    }
}

impl<E: From<BadBytes>> Rows for OwnRows<'_, E> {
    type Error = E;

    fn note_progress(&self) {
        self.rows.note_progress();
    }

    fn touch_keys(&self, keys: &[(&Namespace, &[u8])]) {
        self.rows.touch_keys(keys);
    }

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, E> {
        self.rows.get(row)
    }

    fn get_with_origin(&self, row: &[u8]) -> Result<Option<(Bytes, Origin)>, E> {
        self.rows.get_with_origin(row)
    }

    fn visit_row(&self, row: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), E> {
        self.rows.visit_row(row, visit)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), E> {
        let Some(slots) = &self.slots else { return self.rows.scan(from, visit) };
        self.scan_own(slots, from, &[u8::MAX], visit)
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), E> {
        let Some(slots) = &self.slots else { return self.rows.scan_range(from, to, visit) };
        self.scan_own(slots, from, to, visit)
    }
}

impl<E: From<BadBytes>> OwnRows<'_, E> {
    /// Scans each range that can hold own rows separately, so that the rows and tombstones of siblings are
    /// not visited. Only the expiry rows of siblings are mixed with the tablet's own.
    fn scan_own(
        &self,
        slots: &RangeInclusive<SlotId>,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), E> {
        let slot_prefix = |kind: u8, slot: &SlotId| [&[kind][..], &slot.0.to_be_bytes()].concat();
        let by_slot = (KIND_DATA..=KIND_GARBAGE)
            .map(|kind| (slot_prefix(kind, slots.start()), prefix_end(&slot_prefix(kind, slots.end()))));
        let mut continues = true;
        for (first, end) in std::iter::once((Vec::new(), vec![KIND_DATA])).chain(by_slot) {
            let (from, to) = (from.max(&first), to.min(&end));
            if continues && from < to {
                self.rows.scan_range(from, to, &mut |row, value| {
                    continues = !is_own(row, slots) || visit(row, value);
                    continues
                })?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rows::{KIND_ELEMENT, KIND_SESSION};

    fn by_slot(kind: u8, slot: u16) -> Vec<u8> {
        [&[kind][..], &slot.to_be_bytes(), b"k"].concat()
    }

    fn expiry(at_ms: u64, slot: u16) -> Vec<u8> {
        [&[KIND_EXPIRY][..], &at_ms.to_be_bytes(), &slot.to_be_bytes(), b"k"].concat()
    }

    #[test]
    fn a_scan_skips_the_rows_of_sibling_tablets() {
        let mut rows = BTreeMap::new();
        rows.insert(vec![KIND_SESSION, 9], Bytes::new());
        for slot in [1, 5, 6, 9] {
            rows.insert(expiry(100 - u64::from(slot), slot), Bytes::new());
            for kind in [KIND_DATA, KIND_ELEMENT, KIND_GARBAGE] {
                rows.insert(by_slot(kind, slot), Bytes::new());
            }
        }
        let check = |slots: Option<RangeInclusive<u16>>, from: &[u8]| {
            let slots = slots.map(|slots| SlotId(*slots.start())..=SlotId(*slots.end()));
            let mut found = Vec::new();
            let own = OwnRows::new(&rows, slots.clone());
            own.scan(from, &mut |row, _| {
                found.push(row.to_vec());
                true
            })
            .unwrap();
            let is_wanted = |row: &&Vec<u8>| slots.as_ref().is_none_or(|slots| is_own(row, slots));
            let want: Vec<Vec<u8>> =
                rows.range(from.to_vec()..).map(|(row, _)| row).filter(is_wanted).cloned().collect();
            assert_eq!(found, want, "{slots:?} from {from:?}");
            for to in rows.keys() {
                let mut bounded = Vec::new();
                own.scan_range(from, to, &mut |row, _| {
                    bounded.push(row.to_vec());
                    true
                })
                .unwrap();
                assert!(bounded.iter().eq(want.iter().filter(|row| *row < to)), "{slots:?} to {to:?}");
            }
            found.len()
        };
        assert_eq!(check(None, &[]), 17);
        assert_eq!(check(Some(5..=6), &[]), 9);
        for slots in [0..=0, 0..=4, 0..=5, 5..=8, 6..=6, 7..=8, 7..=9, 9..=16383, 0..=16383] {
            check(Some(slots.clone()), &[]);
            for row in rows.keys() {
                check(Some(slots.clone()), row);
            }
        }
    }
}
