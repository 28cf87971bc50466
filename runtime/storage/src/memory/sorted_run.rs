//! Keeps the rows of a loaded table in memory. They arrive in order and never change, so they need no index.

use std::ops::{Bound, Range};

use bytes::Bytes;
use dkc_tablet::Changes;

type RunEntry = (Range<usize>, Option<Bytes>);

/// The memory of a row apart from its bytes.
pub(crate) const RUN_ROW_OVERHEAD_BYTES: usize = size_of::<RunEntry>();

/// One or more rows in ascending order. A value of `None` is a tombstone.
#[derive(Debug)]
struct SortedRun {
    keys: Vec<u8>,
    /// The place of each row in `keys`, and its value.
    entries: Vec<RunEntry>,
}

impl SortedRun {
    fn key(&self, entry: &RunEntry) -> &[u8] {
        &self.keys[entry.0.clone()]
    }
}

/// Runs that ascend and do not overlap.
#[derive(Debug, Default)]
pub(crate) struct SortedRuns(Vec<SortedRun>);

/// An iterator over the rows of runs, in order.
pub(crate) struct RunRows<'r> {
    runs: &'r [SortedRun],
    /// The position of the next row in the first run.
    at: usize,
}

impl<'r> RunRows<'r> {
    #[inline]
    pub(crate) fn peek(&self) -> Option<(&'r [u8], &'r Option<Bytes>)> {
        let run = self.runs.first()?;
        let entry = &run.entries[self.at];
        Some((run.key(entry), &entry.1))
    }
}

impl<'r> Iterator for RunRows<'r> {
    type Item = (&'r [u8], &'r Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.peek()?;
        self.at += 1;
        if self.at == self.runs[0].entries.len() {
            (self.runs, self.at) = (&self.runs[1..], 0);
        }
        Some(row)
    }
}

impl SortedRuns {
    /// Returns whether a run reaches into the range from `first` to `last`.
    pub(crate) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        let later = self.rows_from(Bound::Included(first));
        later.at > 0 || later.peek().is_some_and(|(row, _)| row <= last)
    }

    /// Adds rows whose range overlaps no run.
    pub(crate) fn add(&mut self, rows: Changes) {
        let Some((first, _)) = rows.first_key_value() else { return };
        let place = self.0.len() - self.rows_from(Bound::Included(&first[..])).runs.len();
        let mut keys = Vec::with_capacity(rows.keys().map(Vec::len).sum());
        let mut entries = Vec::with_capacity(rows.len());
        for (row, value) in rows {
            entries.push((keys.len()..keys.len() + row.len(), value));
            keys.extend_from_slice(&row);
        }
        self.0.insert(place, SortedRun { keys, entries });
    }

    #[inline]
    pub(crate) fn get(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        self.0.first()?;
        let (found, value) = self.rows_from(Bound::Included(row)).peek()?;
        (found == row).then_some(value)
    }

    pub(crate) fn rows_from(&self, from: Bound<&[u8]>) -> RunRows<'_> {
        let is_before = |run: &SortedRun, entry: &RunEntry| match from {
            Bound::Included(from) => run.key(entry) < from,
            Bound::Excluded(from) => run.key(entry) <= from,
            Bound::Unbounded => false,
        };
        let skipped = self.0.partition_point(|run| run.entries.last().is_some_and(|it| is_before(run, it)));
        let runs = &self.0[skipped..];
        let at = runs.first().map_or(0, |run| run.entries.partition_point(|entry| is_before(run, entry)));
        RunRows { runs, at }
    }

    pub(crate) fn row_count(&self) -> usize {
        self.0.iter().map(|run| run.entries.len()).sum()
    }
}
