//! Caches the first rows of one kind. Expiry rows and garbage rows are consumed in order, so a scan from the
//! start of their kind would step over the tombstones of all rows that were consumed before.
//!
//! *Invariant (R1):* `front` returns exactly what such a scan would. The queue follows the final changes of
//! each batch, so a command that was rolled back leaves no trace in it.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::{Changes, Rows};

/// The memory limit for the rows that are cached between batches.
const CACHE_MAX_BYTES: usize = 128 << 10;
const ROW_OVERHEAD_BYTES: usize = 48;

#[derive(Debug)]
pub(crate) struct RowQueue {
    kind: u8,
    /// All rows of the kind that are smaller than `unread_from`.
    known: BTreeSet<Vec<u8>>,
    known_bytes: usize,
    /// Where the next scan starts. `None` if all rows are known.
    unread_from: Option<Vec<u8>>,
}

impl RowQueue {
    /// Creates an empty queue, which loads rows on demand.
    pub(crate) fn new(kind: u8) -> RowQueue {
        RowQueue { kind, known: BTreeSet::new(), known_bytes: 0, unread_from: Some(vec![kind]) }
    }

    /// Returns the first `count` rows, but stops after the first row for which `is_last` holds. `is_last`
    /// must also hold for all later rows.
    pub(crate) fn front<R: Rows>(
        &mut self,
        rows: &R,
        count: usize,
        is_last: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Vec<u8>>, R::Error> {
        let is_enough =
            |known: &BTreeSet<Vec<u8>>| known.len() >= count || known.last().is_some_and(|row| is_last(row));
        if let Some(from) = self.unread_from.as_ref().filter(|_| !is_enough(&self.known)).cloned() {
            let mut next = None;
            rows.scan_range(&from, &[self.kind + 1], &mut |row, _| {
                self.insert(row);
                next = is_enough(&self.known).then(|| [row, &[0]].concat());
                next.is_none()
            })?;
            self.unread_from = next;
        }
        let mut front = Vec::new();
        for row in self.known.iter().take(count) {
            front.push(row.clone());
            if is_last(row) {
                break;
            }
        }
        Ok(front)
    }

    /// Applies a batch's changes to the cached rows.
    pub(crate) fn update(&mut self, changes: &Changes) {
        for (row, value) in changes_of_kind(changes, self.kind) {
            if value.is_none() {
                self.remove(row);
            } else if self.unread_from.as_ref().is_none_or(|from| row < from) {
                self.insert(row);
            }
        }
        while self.known_bytes > CACHE_MAX_BYTES
            && let Some(last) = self.known.pop_last()
        {
            self.known_bytes -= last.len() + ROW_OVERHEAD_BYTES;
            self.unread_from = Some(last);
        }
    }

    fn insert(&mut self, row: &[u8]) {
        if self.known.insert(row.to_vec()) {
            self.known_bytes += row.len() + ROW_OVERHEAD_BYTES;
        }
    }

    /// Drops a row from the cache. If the store still has the row, `front` may or may not return it again.
    pub(crate) fn remove(&mut self, row: &[u8]) {
        if self.known.remove(row) {
            self.known_bytes -= row.len() + ROW_OVERHEAD_BYTES;
        }
    }
}

fn changes_of_kind(changes: &Changes, kind: u8) -> impl Iterator<Item = (&Vec<u8>, &Option<bytes::Bytes>)> {
    changes.range::<[u8], _>((Bound::Included(&[kind][..]), Bound::Excluded(&[kind + 1][..])))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::rows::write_changes;

    const KIND: u8 = 3;

    /// Returns a row that is long enough for a dozen rows to exceed the queue's memory.
    fn row(kind: u8, number: u8) -> Vec<u8> {
        [&[kind, number][..], &[0; CACHE_MAX_BYTES / 12]].concat()
    }

    proptest! {
        #[test]
        fn the_front_of_the_row_queue_matches_a_scan_of_the_store(
            batches in proptest::collection::vec(
                (proptest::collection::vec((2..5_u8, 0..40_u8, any::<bool>()), 0..40), 1..30_usize, 0..45_u8),
                1..12,
            ),
        ) {
            let (mut rows, mut queue) = (BTreeMap::new(), RowQueue::new(KIND));
            for (writes, count, last) in batches {
                let all: Vec<&Vec<u8>> = rows.keys().filter(|row: &&Vec<u8>| row[0] == KIND).collect();
                let wanted = count.min(all.iter().filter(|row| row[1] < last).count() + 1);
                let front = queue.front(&rows, count, |row| row[1] >= last).unwrap();
                prop_assert!(front.iter().eq(all.into_iter().take(wanted)));
                let change = |(kind, number, is_put): (u8, u8, bool)| (row(kind, number), is_put.then(Bytes::new));
                let changes: Changes = writes.into_iter().map(change).collect();
                queue.update(&changes);
                prop_assert!(queue.known_bytes <= CACHE_MAX_BYTES);
                write_changes(&mut rows, changes);
            }
        }
    }
}
