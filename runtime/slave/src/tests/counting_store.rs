//! Counts the rows and bytes that a command reads from a tablet's store and writes to it.

use std::cell::Cell;
use std::fmt;

use bytes::Bytes;
use dkc_storage::{StorageError, TabletStore};
use dkc_tablet::rows::{KIND_EXPIRY, NAMESPACE_PREFIX};
use dkc_tablet::{Changes, Rows};

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cost {
    /// Lookups, and the rows and tombstones that scans stepped over.
    pub rows_visited: u64,
    pub bytes_read: u64,
    /// Includes deleted rows.
    pub rows_written: u64,
    pub bytes_written: u64,
    /// Leaves out the clock, the version counter and the sessions, which every entry changes.
    pub data_rows_written: u64,
    /// The log entries that a leader would need.
    pub entries: u64,
}

impl Cost {
    pub(crate) fn add_writes(&mut self, changes: &Changes) {
        for (row, value) in changes {
            self.rows_written += 1;
            self.bytes_written += (row.len() + value.as_ref().map_or(0, Bytes::len)) as u64;
            self.data_rows_written += u64::from(row[0] >= KIND_EXPIRY || row.starts_with(NAMESPACE_PREFIX));
        }
    }

    pub(crate) fn add_reads(&mut self, rows: &CountedRows<'_>) {
        self.rows_visited += rows.store.rows_visited() - rows.visited_before;
        self.bytes_read += rows.bytes.get();
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cost { rows_visited, bytes_read, rows_written, bytes_written, .. } = self;
        write!(out, "read {rows_visited} ({bytes_read} B), wrote {rows_written} ({bytes_written} B)")
    }
}

/// A store whose reads are counted from the moment at which this value is created.
pub(super) struct CountedRows<'s> {
    store: &'s TabletStore,
    visited_before: u64,
    bytes: Cell<u64>,
}

impl CountedRows<'_> {
    pub(crate) fn new(store: &TabletStore) -> CountedRows<'_> {
        CountedRows { store, visited_before: store.rows_visited(), bytes: Cell::new(0) }
    }

    fn count(&self, row: &[u8], value: &[u8]) {
        self.bytes.set(self.bytes.get() + (row.len() + value.len()) as u64);
    }
}

impl Rows for CountedRows<'_> {
    type Error = StorageError;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get(row).inspect(|value| self.count(row, value.as_deref().unwrap_or_default()))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StorageError> {
        self.scan_range(from, &[u8::MAX], visit)
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        self.store.scan_range(from, to, &mut |row, value| {
            self.count(row, value);
            visit(row, value)
        })
    }
}
