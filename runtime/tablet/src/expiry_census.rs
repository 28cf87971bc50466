//! Counts the expiring and the expired keys of each namespace, for `INFO`.
//!
//! The counts are kept in memory only, so they need no storage format and cannot make replicas differ.
//! Nothing is counted until a read asks. Each such read then counts a bounded number of expiry rows, until
//! all are counted. From then on, writes keep the counts exact.
//!
//! *Invariant:* the counts cover exactly the expiry rows before `Census::next_row`.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_kv::expiry_counts::ExpiryCounts;
use parking_lot::Mutex;

use crate::Rows;
use crate::rows::{KIND_EXPIRY, split_data_row, split_expiry_row, try_scan_range};

/// The most expiry rows that one read counts, which takes a few milliseconds.
pub const COUNTED_PER_READ_MAX: usize = 10_000;
/// A key that sorts after all expiry rows.
const END: &[u8] = &[KIND_EXPIRY + 1];

/// The counts of one tablet. The lock lets a read continue the count.
#[derive(Debug, Default)]
pub struct ExpiryCensus(Mutex<Census>);

#[derive(Debug, Default, Clone)]
struct Census {
    /// The first expiry row that is not counted. It is empty before the first read.
    next_row: Vec<u8>,
    namespaces: BTreeMap<Box<str>, ExpiryCounts>,
}

impl Census {
    fn change(&mut self, namespace: &str, change: impl FnOnce(&mut ExpiryCounts)) {
        match self.namespaces.get_mut(namespace) {
            Some(counts) => change(counts),
            None => change(self.namespaces.entry(namespace.into()).or_default()),
        }
    }
}

fn add(counts: &mut ExpiryCounts, at_ms: u64) {
    counts.expiring += 1;
    counts.sum_ms += u128::from(at_ms);
}

impl ExpiryCensus {
    /// Returns a copy for the leader's evaluation of a batch.
    pub fn copy(&self) -> ExpiryCensus {
        ExpiryCensus(Mutex::new(self.0.lock().clone()))
    }

    /// Returns false if a read has continued the count since the copy was made.
    pub fn has_counted_as_far_as(&self, copy: &ExpiryCensus) -> bool {
        self.0.lock().next_row == copy.0.lock().next_row
    }

    /// Records that the expiry row `row`, with the time `at_ms`, was added.
    pub fn note_added(&mut self, namespace: &str, row: &[u8], at_ms: u64) {
        let census = self.0.get_mut();
        if *row < *census.next_row {
            census.change(namespace, |counts| add(counts, at_ms));
        }
    }

    /// Records that the expiry row `row`, with the time `at_ms`, was removed.
    pub fn note_removed(&mut self, namespace: &str, row: &[u8], at_ms: u64) {
        let census = self.0.get_mut();
        if *row < *census.next_row {
            census.change(namespace, |counts| {
                counts.expiring = counts.expiring.saturating_sub(1);
                counts.sum_ms = counts.sum_ms.saturating_sub(at_ms.into());
            });
        }
    }

    /// Records that an expired key was removed or overwritten.
    pub fn note_expired(&mut self, namespace: &str) {
        self.0.get_mut().change(namespace, |counts| counts.expired += 1);
    }

    /// Returns the namespace's counts so far, which [`Self::restore`] can put back after a rollback.
    pub fn save(&self, namespace: &Namespace) -> ExpiryCounts {
        self.0.lock().namespaces.get(namespace.as_str()).copied().unwrap_or_default()
    }

    pub fn restore(&mut self, namespace: &Namespace, saved: ExpiryCounts) {
        if let Some(counts) = self.0.get_mut().namespaces.get_mut(namespace.as_str()) {
            *counts = saved;
        }
    }

    /// Forgets the expiring keys, because a split has given some of them to another tablet.
    pub fn restart(&mut self) {
        let census = self.0.get_mut();
        census.next_row.clear();
        for counts in census.namespaces.values_mut() {
            *counts = ExpiryCounts { expired: counts.expired, ..ExpiryCounts::default() };
        }
    }

    /// Continues the count, and returns the namespace's counts.
    pub fn read<R: Rows>(&self, rows: &R, namespace: &Namespace) -> Result<ExpiryCounts, R::Error> {
        let census = &mut *self.0.lock();
        if census.next_row != END {
            let from = census.next_row.as_slice().max(&[KIND_EXPIRY]).to_vec();
            // Count into a copy, so that a failed scan changes nothing.
            let mut next = Census { next_row: END.to_vec(), namespaces: census.namespaces.clone() };
            let mut visited = 0;
            try_scan_range(rows, &from, END, |row, _| {
                if visited == COUNTED_PER_READ_MAX {
                    next.next_row = row.to_vec();
                    return Ok(false);
                }
                visited += 1;
                let (at_ms, data_row) = split_expiry_row(row)?;
                next.change(split_data_row(&data_row)?.0, |counts| add(counts, at_ms));
                Ok(true)
            })?;
            *census = next;
        }
        let counts = census.namespaces.get(namespace.as_str()).copied().unwrap_or_default();
        Ok(ExpiryCounts { is_partial: census.next_row != END, ..counts })
    }
}
