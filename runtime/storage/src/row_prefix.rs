//! Maps a group's rows to engine keys. Normally all rows are under one incarnation. After a split, the rows
//! of its slots stay in an incarnation that it shares with the other tablets of the split. A new tablet keeps
//! its private rows (clock, counters, sessions, position) in an incarnation of its own.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_cluster::ring::SlotId;
use dkc_tablet::rows::{KIND_DATA, KIND_EXPIRY, KIND_GARBAGE, prefix_end};

use crate::engine::{IngestedRow, KeyRanges, Verifier, View, VisitEntry};
use crate::error::read_repeatedly;
use crate::incarnation::{Incarnation, Loss, PREFIX_BYTES, Part};
use crate::position::Position;
use crate::row::{APPLIED_ROW, MEMBERSHIP_ROW, SYSTEM_KIND, encode_applied};
use crate::{StorageError, incarnation};

/// The row kinds `FIRST_OF_SLOTS..BEHIND_SLOTS` belong to slots. All other kinds are private to a group.
const SLOT_KINDS_START: u8 = KIND_EXPIRY;
const SLOT_KINDS_END: u8 = KIND_GARBAGE + 1;
/// The pause between the attempts at a read that the disk fails. It is short, because a request waits.
const READ_PAUSE: Duration = Duration::from_millis(5);

/// The incarnations that hold a group's rows. Compaction keeps those rows until `forget` has been called and
/// every clone of this value is dropped.
#[derive(Clone)]
pub(crate) struct RowLocation {
    own: Arc<Incarnation>,
    /// The incarnation with the rows of the group's slots. It is the same as `own` unless those rows are
    /// shared.
    slots: Arc<Incarnation>,
}

/// The catalog's record of a tablet's slots within a shared incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedRows {
    pub incarnation: u64,
    pub slots: RangeInclusive<SlotId>,
}

/// A range of row kinds, `from..to`, within one incarnation. A group's rows consist of three such ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KindRange {
    pub incarnation: u64,
    pub from: u8,
    pub to: u8,
}

impl RowLocation {
    pub(crate) fn unshared(own: Arc<Incarnation>) -> RowLocation {
        RowLocation { slots: own.clone(), own }
    }

    pub(crate) fn shared(own: Arc<Incarnation>, slots: Arc<Incarnation>) -> RowLocation {
        RowLocation { own, slots }
    }

    /// Returns the group's own incarnation number, which distinguishes this state from its earlier and later
    /// states.
    pub(crate) fn number(&self) -> u64 {
        self.own.number()
    }

    pub(crate) fn slots_number(&self) -> u64 {
        self.slots.number()
    }

    /// Returns the group's slots and their incarnation, if it holds only a part of that incarnation.
    pub(crate) fn shared_rows(&self) -> Option<SharedRows> {
        match self.slots.part() {
            Part::Slots(slots) => Some(SharedRows { incarnation: self.slots.number(), slots: slots.clone() }),
            Part::Whole | Part::Own => None,
        }
    }

    pub(crate) fn key(&self, row: &[u8]) -> Vec<u8> {
        match row.first() {
            Some(&(SLOT_KINDS_START..SLOT_KINDS_END)) => self.slots.key(row),
            _ => self.own.key(row),
        }
    }

    /// Fails if this state has lost rows. Its other rows must not be used either, because an absent row could
    /// not be told from a lost one.
    pub(crate) fn check_readable(&self) -> Result<(), StorageError> {
        let loss = self.own.loss().filter(|loss| !loss.is_accepted);
        loss.map_or(Ok(()), |loss| Err(StorageError::Unreadable(loss.reason)))
    }

    pub(crate) fn loss(&self) -> Option<Loss> {
        self.own.loss()
    }

    pub(crate) fn mark_unreadable(&self, loss: Loss) {
        self.own.mark_unreadable(loss);
    }

    pub(crate) fn accept_loss(&self) {
        self.own.accept_loss();
    }

    fn has_accepted_loss(&self) -> bool {
        self.own.loss().is_some_and(|loss| loss.is_accepted)
    }

    /// Handles an error of a read from the engine. If data is lost, marks this state as unreadable.
    fn read_failed(&self, error: StorageError) -> StorageError {
        if !error.is_lost_data() {
            return error;
        }
        tracing::error!(%error, "stored data is lost");
        self.mark_unreadable(Loss::from_error(&error));
        StorageError::Unreadable(error.describe_loss())
    }

    /// Handles an error of a lookup in the engine, and tries `look_up` again if the disk has failed. After an
    /// accepted loss, a lost row is absent.
    pub(crate) fn lookup_failed(
        &self,
        error: StorageError,
        look_up: impl FnMut() -> Result<Option<Bytes>, StorageError>,
    ) -> Result<Option<Bytes>, StorageError> {
        let outcome =
            if error.is_device_failure() { read_repeatedly(READ_PAUSE, look_up) } else { Err(error) };
        match outcome {
            Err(error) if error.is_lost_data() && self.has_accepted_loss() => Ok(None),
            outcome => outcome.map_err(|error| self.read_failed(error)),
        }
    }

    pub(crate) fn forget(&self) {
        self.own.forget();
        self.slots.forget();
    }

    /// Returns the rows that store `position`. They sort after all other rows of their incarnation.
    pub(crate) fn position_rows(&self, position: &Position) -> Vec<IngestedRow> {
        let Some(applied) = &position.applied else { return Vec::new() };
        let mut rows = vec![(self.key(APPLIED_ROW), Some(encode_applied(position.commits, applied)))];
        let membership = position.membership.clone();
        rows.extend(membership.map(|value| (self.key(MEMBERSHIP_ROW), Some(value))));
        rows
    }

    /// Returns the group's three key ranges in row order: the first private rows, the rows of slots, and the
    /// remaining private rows. A private row belongs to no slot.
    pub(crate) fn key_ranges(&self) -> [KindRange; 3] {
        let (own, slots) = (self.own.number(), self.slots.number());
        [
            KindRange { incarnation: own, from: 0, to: SLOT_KINDS_START },
            KindRange { incarnation: slots, from: SLOT_KINDS_START, to: SLOT_KINDS_END },
            KindRange { incarnation: own, from: SLOT_KINDS_END, to: SYSTEM_KIND },
        ]
    }

    /// Returns the engine keys that can hold the group's rows. They include the expiry rows of its siblings,
    /// which are not sorted by slot.
    pub(crate) fn owned_keys(&self) -> KeyRanges {
        let (own, shared) = (&self.own, &self.slots);
        let end = incarnation::prefix(own.number() + 1).to_vec();
        let Part::Slots(slots) = shared.part() else { return std::iter::once(own.key(&[])..end).collect() };
        let mut ranges = vec![
            own.key(&[])..own.key(&[SLOT_KINDS_START]),
            shared.key(&[SLOT_KINDS_START])..shared.key(&[KIND_DATA]),
            own.key(&[SLOT_KINDS_END])..end,
        ];
        for kind in KIND_DATA..SLOT_KINDS_END {
            let prefix = |slot: &SlotId| shared.key(&[&[kind][..], &slot.0.to_be_bytes()].concat());
            ranges.push(prefix(slots.start())..prefix_end(&prefix(slots.end())));
        }
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        ranges
    }

    /// See [`crate::TabletSnapshot::verify`].
    pub(crate) fn verify(
        &self,
        engine: &dyn View,
        has_read: &mut dyn FnMut(usize) -> bool,
    ) -> Result<(), StorageError> {
        let mut verifier = OwnRowsVerifier { slots: self.slots.part(), has_read };
        for range in self.key_ranges() {
            let (from, to) = (range.key(&[range.from]), range.key(&[range.to]));
            read_repeatedly(READ_PAUSE, || engine.verify(&from, &to, &mut verifier))
                .map_err(|error| self.read_failed(error))?;
        }
        Ok(())
    }

    /// Visits the engine's entries for the rows `from..to`, in order, without the store's own rows.
    pub(crate) fn scan(
        &self,
        engine: &dyn View,
        from: &[u8],
        to: &[u8],
        visit: VisitEntry<'_>,
    ) -> Result<(), StorageError> {
        self.check_readable()?;
        let single = [KindRange { incarnation: self.own.number(), from: 0, to: SYSTEM_KIND }];
        let ranges = if self.own.number() == self.slots.number() { &single[..] } else { &self.key_ranges() };
        let mut continues = true;
        for range in ranges {
            let (first, end) = ([range.from], [range.to]);
            let (from, to) = (from.max(&first), to.min(&end));
            if continues && from < to {
                let (mut from, to) = (range.key(from), range.key(to));
                let visit: VisitEntry<'_> = &mut |key, value| {
                    continues = visit(&key[PREFIX_BYTES..], value);
                    continues
                };
                let scan = |from: &[u8], visit: VisitEntry<'_>| engine.scan_entries(from, &to, visit);
                while let Err(error) = scan_repeatedly(&mut from, scan, visit) {
                    // After an accepted loss, the scan steps over a lost value.
                    let lost = if error.is_lost_data() && self.has_accepted_loss() {
                        engine.first_key(&from, &to).and_then(|key| key.ok_or(error))
                    } else {
                        Err(error)
                    };
                    from = lost.map_err(|error| self.read_failed(error))?;
                    from.push(0);
                }
            }
        }
        Ok(())
    }
}

/// Leaves out the values of the slots that a split has given to another tablet.
struct OwnRowsVerifier<'v> {
    slots: &'v Part,
    has_read: &'v mut dyn FnMut(usize) -> bool,
}

impl Verifier for OwnRowsVerifier<'_> {
    fn needs(&self, key: &[u8]) -> bool {
        Part::Own.holds(&key[PREFIX_BYTES..]) || self.slots.holds(&key[PREFIX_BYTES..])
    }

    fn has_read(&mut self, bytes: usize) -> bool {
        (self.has_read)(bytes)
    }
}

/// Runs `scan` from the key `from`. If the disk fails, it tries again after the last visited key. After an
/// error, `from` is the start of the part that was not visited.
pub(crate) fn scan_repeatedly(
    from: &mut Vec<u8>,
    scan: impl Fn(&[u8], VisitEntry<'_>) -> Result<(), StorageError>,
    visit: VisitEntry<'_>,
) -> Result<(), StorageError> {
    loop {
        let mut last = Vec::new();
        // Only the attempts that fail at the same row count towards a lasting failure.
        let scanned = read_repeatedly(READ_PAUSE, || {
            let scanned = scan(from, &mut |key, value| {
                key.clone_into(&mut last);
                visit(key, value)
            });
            if last.is_empty() { scanned.map(Ok) } else { Ok(scanned) }
        })?;
        let Err(error) = scanned else { return Ok(()) };
        // Appending a zero byte gives the next larger key.
        last.push(0);
        *from = last;
        if !error.is_device_failure() {
            return Err(error);
        }
    }
}

impl KindRange {
    /// Returns whether a row of the group belongs to this range.
    pub(crate) fn holds(&self, row: &[u8]) -> bool {
        row.first().is_some_and(|kind| (self.from..self.to).contains(kind))
    }

    pub(crate) fn key(&self, row: &[u8]) -> Vec<u8> {
        [&incarnation::prefix(self.incarnation)[..], row].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::engine::Visit;
    use crate::incarnation::Incarnations;

    fn disk_error() -> StorageError {
        StorageError::engine("read a row")(fjall::Error::Io(rustix::io::Errno::IO.into()))
    }

    /// Has the rows `[0]` to `[5]` of incarnation 1. Only every `period`th read succeeds.
    struct FailingDisk {
        period: u32,
        reads: AtomicU32,
    }

    impl FailingDisk {
        fn read(&self) -> Result<(), StorageError> {
            let reads = self.reads.fetch_add(1, Ordering::Relaxed) + 1;
            if reads.is_multiple_of(self.period) { Ok(()) } else { Err(disk_error()) }
        }
    }

    impl View for FailingDisk {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, StorageError> {
            Ok(None)
        }

        fn scan(&self, from: &[u8], _: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
            let keys = (0..6).map(|row| [&incarnation::prefix(1)[..], &[row]].concat());
            for key in keys.filter(|key| key[..] >= *from) {
                self.read()?;
                visit(&key, b"value");
            }
            Ok(())
        }

        fn verify(&self, _: &[u8], _: &[u8], _: &mut dyn Verifier) -> Result<(), StorageError> {
            self.read()
        }
    }

    #[test]
    fn the_keys_of_a_split_tablet_leave_out_the_data_of_its_siblings() {
        let incarnations = Arc::new(Incarnations::default());
        for own in [1, 2] {
            let slots = incarnations.keep_part(1, Part::Slots(SlotId(10)..=SlotId(255)));
            let location = RowLocation::shared(incarnations.keep_part(own, Part::Own), slots);
            let ranges = location.owned_keys();
            assert!(ranges.is_sorted_by(|one, next| one.end <= next.start));
            for (kind, slot) in (0..=u8::MAX).flat_map(|kind| [9_u16, 10, 255, 256].map(|slot| (kind, slot)))
            {
                let key = location.key(&[&[kind][..], &slot.to_be_bytes(), b"key"].concat());
                let want = !(KIND_DATA..=KIND_GARBAGE).contains(&kind) || (10..=255).contains(&slot);
                assert_eq!(ranges.iter().any(|range| range.contains(&key)), want, "kind {kind}, slot {slot}");
            }
        }
    }

    #[test]
    fn a_scan_visits_each_row_once_despite_passing_errors() {
        let location = RowLocation::unshared(Arc::new(Incarnations::default()).keep(1));
        let disk = |period| FailingDisk { period, reads: AtomicU32::new(0) };
        let mut rows = Vec::new();
        let scanned = location.scan(&disk(3), &[0], &[6], &mut |row, _| {
            rows.push(row[0]);
            true
        });
        scanned.unwrap();
        assert_eq!(rows, [0, 1, 2, 3, 4, 5]);
        location.verify(&disk(3), &mut |_| true).unwrap();
        assert!(location.loss().is_none());

        assert!(location.scan(&disk(u32::MAX), &[0], &[6], &mut |_, _| true).is_err());
        assert!(location.loss().is_some_and(|loss| !loss.is_permanent));
    }

    #[test]
    fn a_passing_error_of_a_lookup_neither_stops_the_group_nor_hides_the_row() {
        let location = RowLocation::unshared(Arc::new(Incarnations::default()).keep(1));
        let row = Some(Bytes::from_static(b"value"));
        assert_eq!(location.lookup_failed(disk_error(), || Ok(row.clone())).unwrap(), row);
        assert!(location.loss().is_none());

        assert!(location.lookup_failed(disk_error(), || Err(disk_error())).is_err());
        assert!(location.loss().is_some_and(|loss| !loss.is_permanent));

        location.accept_loss();
        assert_eq!(location.lookup_failed(disk_error(), || Ok(row.clone())).unwrap(), row);
        assert_eq!(location.lookup_failed(disk_error(), || Err(disk_error())).unwrap(), None);
    }
}
