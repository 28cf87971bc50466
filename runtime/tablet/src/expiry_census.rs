//! Counts the expiring and the expired keys of each namespace, for `INFO`. It also counts the marks of a
//! migration from an upstream, which all expire, so that counts can omit them.
//!
//! The counts are kept in memory only, so they need no storage format and cannot make replicas differ.
//! Nothing is counted until a read asks. Each such read then counts a bounded number of expiry rows, until
//! all are counted. From then on, writes keep the counts exact.
//!
//! *Invariant:* the counts cover exactly the expiry rows before `Census::next_row`.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_cluster::ring::upstream_marks;
use dkc_kv::expiry_counts::ExpiryCounts;
use parking_lot::Mutex;

use crate::rows::{
    KIND_EXPIRY, expiry_row, peek_modified_ms, peek_record, split_data_row, split_expiry_row, try_scan_range,
};
use crate::{Rows, Tablet};

/// The most expiry rows that one read counts, which takes a few milliseconds.
pub(crate) const COUNTED_PER_READ_MAX: usize = 10_000;
/// A key that sorts after all expiry rows.
const END: &[u8] = &[KIND_EXPIRY + 1];

/// The counts of one tablet. The lock lets a read continue the count.
#[derive(Debug, Default)]
pub(crate) struct ExpiryCensus(Mutex<Census>);

#[derive(Debug, Default, Clone)]
struct Census {
    /// The first expiry row that is not counted. It is empty before the first read.
    next_row: Vec<u8>,
    namespaces: BTreeMap<Box<str>, ExpiryCounts>,
    /// The marks that no flush has removed.
    marks: BTreeMap<Box<str>, u64>,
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
    pub(crate) fn copy(&self) -> ExpiryCensus {
        ExpiryCensus(Mutex::new(self.0.lock().clone()))
    }

    /// Returns false if a read has continued the count since the copy was made.
    pub(crate) fn has_counted_as_far_as(&self, copy: &ExpiryCensus) -> bool {
        self.0.lock().next_row == copy.0.lock().next_row
    }

    /// Records that the expiry row `row`, with the time `at_ms`, was added.
    pub(crate) fn note_added(&mut self, namespace: &str, row: &[u8], at_ms: u64) {
        let census = self.0.get_mut();
        if *row < *census.next_row {
            census.change(namespace, |counts| add(counts, at_ms));
        }
    }

    /// Records that the expiry row `row`, with the time `at_ms`, was removed.
    pub(crate) fn note_removed(&mut self, namespace: &str, row: &[u8], at_ms: u64) {
        let census = self.0.get_mut();
        if *row < *census.next_row {
            census.change(namespace, |counts| {
                counts.expiring = counts.expiring.saturating_sub(1);
                counts.sum_ms = counts.sum_ms.saturating_sub(at_ms.into());
            });
        }
    }

    /// Records that the mark in this data row, which expires at `at_ms`, was added (1) or removed (-1).
    pub(crate) fn note_mark(&mut self, namespace: &str, data_row: &[u8], at_ms: u64, change: i64) {
        let census = self.0.get_mut();
        if expiry_row(at_ms, data_row) < census.next_row {
            let marks = census.marks.entry(namespace.into()).or_default();
            *marks = marks.saturating_add_signed(change);
        }
    }

    pub(crate) fn note_flush(&mut self, namespace: &Namespace) {
        self.0.get_mut().marks.remove(namespace.as_str());
    }

    /// Returns the number of marks that are counted so far.
    pub(crate) fn marks(&self, namespace: &Namespace) -> u64 {
        self.0.lock().marks.get(namespace.as_str()).copied().unwrap_or(0)
    }

    /// Records that an expired key was removed or overwritten.
    pub(crate) fn note_expired(&mut self, namespace: &str) {
        self.0.get_mut().change(namespace, |counts| counts.expired += 1);
    }

    /// Returns the namespace's counts so far, which [`Self::restore`] can put back after a rollback.
    pub(crate) fn save(&self, namespace: &Namespace) -> (ExpiryCounts, u64) {
        let marks = self.marks(namespace);
        (self.0.lock().namespaces.get(namespace.as_str()).copied().unwrap_or_default(), marks)
    }

    pub(crate) fn restore(&mut self, namespace: &Namespace, (saved, marks): (ExpiryCounts, u64)) {
        self.0.get_mut().marks.insert(namespace.as_str().into(), marks);
        if let Some(counts) = self.0.get_mut().namespaces.get_mut(namespace.as_str()) {
            *counts = saved;
        }
    }

    /// Forgets the expiring keys, because a split has given some of them to another tablet.
    pub(crate) fn restart(&mut self) {
        let census = self.0.get_mut();
        census.next_row.clear();
        census.marks.clear();
        for counts in census.namespaces.values_mut() {
            *counts = ExpiryCounts { expired: counts.expired, ..ExpiryCounts::default() };
        }
    }

    /// Continues the count, and returns the namespace's counts.
    pub(crate) fn read<R: Rows>(
        &self,
        tablet: &Tablet,
        rows: &R,
        namespace: &Namespace,
    ) -> Result<ExpiryCounts, R::Error> {
        let census = &mut *self.0.lock();
        if census.next_row != END {
            let from = census.next_row.as_slice().max(&[KIND_EXPIRY]).to_vec();
            // Count into a copy, so that a failed scan changes nothing.
            let mut next = Census { next_row: END.to_vec(), ..census.clone() };
            let (mut visited, mut named_like_marks) = (0, Vec::new());
            try_scan_range(rows, &from, END, |row, _| {
                if visited == COUNTED_PER_READ_MAX {
                    next.next_row = row.to_vec();
                    return Ok(false);
                }
                visited += 1;
                let (at_ms, data_row) = split_expiry_row(row)?;
                let (namespace, key) = split_data_row(&data_row)?;
                next.change(namespace, |counts| add(counts, at_ms));
                if upstream_marks::is_name(key, upstream_marks::MARK) {
                    named_like_marks.push(data_row);
                }
                Ok(true)
            })?;
            for row in named_like_marks {
                let (Some(record), (name, key)) = (rows.get(&row)?, split_data_row(&row)?) else { continue };
                let (version, expires_at_ms, value_bytes) = peek_record(&record)?;
                let state = tablet.namespaces.iter().find(|(namespace, _)| namespace.as_str() == name);
                if state.is_some_and(|(_, state)| version > state.flushed_version)
                    && upstream_marks::is_mark(
                        key,
                        value_bytes as u64,
                        peek_modified_ms(&record),
                        expires_at_ms,
                    )
                {
                    *next.marks.entry(name.into()).or_default() += 1;
                }
            }
            *census = next;
        }
        let counts = census.namespaces.get(namespace.as_str()).copied().unwrap_or_default();
        let expiring =
            counts.expiring.saturating_sub(census.marks.get(namespace.as_str()).copied().unwrap_or(0));
        // The marks remain in the average time to live.
        let sum_ms = counts.sum_ms.checked_div(counts.expiring.into()).unwrap_or(0) * u128::from(expiring);
        let sum_ms = if expiring == counts.expiring { counts.sum_ms } else { sum_ms };
        Ok(ExpiryCounts { expiring, sum_ms, is_partial: census.next_row != END, ..counts })
    }
}
