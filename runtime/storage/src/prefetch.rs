//! Loads rows into the row cache before a read or a log entry needs them. Prefetches run on several threads
//! and hold no lock, so they overlap on the disk and delay neither cache hits nor commits.
//!
//! Handing a lookup to another thread costs more than a lookup in the page cache. Callers therefore prefetch
//! only while [`TabletStore::is_disk_slow`] is true.
//!
//! *Invariant:* a prefetch changes no result. It ignores errors, which the real read then meets itself.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkc_platform::task::{of_this_node, spawn_blocking};
use dkc_tablet::Rows;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::memory::cache::ROW_BYTES_MAX;
use crate::tablet::CacheMiss;
use crate::{Shared, StorageError, TabletStore};

/// The most threads of a server that prefetch for reads. Writes have as many, so that they never queue
/// behind reads.
pub const PREFETCH_THREADS: usize = 32;
/// A lookup has waited for the disk if it took longer than this, plus a nanosecond for each byte.
const SLOW_LOOKUP: Duration = Duration::from_micros(150);
/// A slow lookup adds this to the score, and a fast one subtracts 1. The score thus rises if more than one
/// lookup in nine is slow.
const SLOW_LOOKUP_SCORE: u32 = 8;
/// The score from which the disk counts as slow. It takes several slow lookups, because a single one may
/// only have waited for the processor.
const SLOW_DISK_SCORE: u32 = 4 * SLOW_LOOKUP_SCORE;
const SCORE_MAX: u32 = 8 * SLOW_DISK_SCORE;
/// The disk stops counting as slow after this many seconds without a slow lookup.
const SLOW_DISK_S: u64 = 60;
/// The most rows that a probe reads. A longer read is not worth running twice.
const PROBED_ROWS_MAX: u32 = 64;

/// The threads for prefetches, and the measured speed of the disk.
pub(crate) struct Prefetcher {
    read_threads: Arc<Semaphore>,
    write_threads: Arc<Semaphore>,
    /// Concurrent updates may get lost, which does not matter for an estimate.
    score: AtomicU32,
    started: Instant,
    /// The time of the last slow lookup, counted from `started`.
    last_slow_s: AtomicU64,
}

impl Prefetcher {
    pub(crate) fn new() -> Prefetcher {
        Prefetcher {
            read_threads: Arc::new(Semaphore::new(PREFETCH_THREADS)),
            write_threads: Arc::new(Semaphore::new(PREFETCH_THREADS)),
            score: AtomicU32::new(0),
            started: Instant::now(),
            last_slow_s: AtomicU64::new(0),
        }
    }

    fn record_lookup(&self, took: Duration, bytes: usize) {
        let score = self.score.load(Ordering::Relaxed);
        if took > SLOW_LOOKUP + Duration::from_nanos(bytes as u64) {
            self.score.store(SCORE_MAX.min(score + SLOW_LOOKUP_SCORE), Ordering::Relaxed);
            self.last_slow_s.store(self.started.elapsed().as_secs(), Ordering::Relaxed);
        } else if score > 0 {
            self.score.store(score - 1, Ordering::Relaxed);
        }
    }

    fn is_disk_slow(&self) -> bool {
        self.score.load(Ordering::Relaxed) >= SLOW_DISK_SCORE
            && self.started.elapsed().as_secs() < self.last_slow_s.load(Ordering::Relaxed) + SLOW_DISK_S
    }
}

impl Shared {
    /// Reads a row from the engine, and records how long that took.
    pub(crate) fn timed_lookup(&self, miss: &CacheMiss) -> Result<Option<Bytes>, StorageError> {
        let started = Instant::now();
        let value = self.engine.get(&miss.key)?;
        self.prefetcher.record_lookup(started.elapsed(), value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }
}

impl TabletStore {
    /// Returns whether recent lookups on this server have waited for the disk.
    pub fn is_disk_slow(&self) -> bool {
        #[cfg(feature = "simulation")]
        return dkc_platform::simulation::disk::has_slow_reads();
        #[cfg(not(feature = "simulation"))]
        self.shared().prefetcher.is_disk_slow()
    }

    /// Loads the row that a read has missed. Returns false if the row is unreadable or too large to cache.
    pub async fn prefetch_miss(&self, miss: CacheMiss) -> bool {
        self.prefetch_on_thread(vec![miss], &self.shared().prefetcher.read_threads).await
    }

    /// Loads the rows that a read needs, unless they are in memory.
    pub async fn prefetch_for_read(&self, rows: Vec<Vec<u8>>) {
        self.prefetch_rows(rows, &self.shared().prefetcher.read_threads).await;
    }

    /// Loads the rows that writes need, unless they are in memory.
    pub async fn prefetch_for_writes(&self, rows: Vec<Vec<u8>>) {
        self.prefetch_rows(rows, &self.shared().prefetcher.write_threads).await;
    }

    async fn prefetch_rows(&self, mut rows: Vec<Vec<u8>>, threads: &Arc<Semaphore>) {
        rows.sort_unstable();
        rows.dedup();
        let misses: Vec<_> =
            rows.into_iter().filter_map(|row| self.get_from_memory(&row).ok()?.err()).collect();
        let parts = misses.chunks(misses.len().div_ceil(PREFETCH_THREADS).max(1));
        futures::future::join_all(parts.map(|part| self.prefetch_on_thread(part.to_vec(), threads))).await;
    }

    async fn prefetch_on_thread(&self, misses: Vec<CacheMiss>, threads: &Arc<Semaphore>) -> bool {
        let (threads, store) = (threads.clone(), self.clone());
        let load_all = move |_permit| {
            let load = |miss: &CacheMiss| {
                let Ok(value) = store.shared().timed_lookup(miss) else { return false };
                store.cache_lookup(miss, value.as_deref());
                miss.key.len() + value.map_or(0, |value| value.len()) <= ROW_BYTES_MAX
            };
            // A large row ends the prefetch, which bounds the bytes that are read in vain.
            misses.iter().all(load)
        };
        // A task waits for the permit, and ends if this future is dropped. The caller may not be polled for a
        // long time, for example while its connection is congested, and must not hold a permit meanwhile.
        let mut loading = JoinSet::new();
        loading.spawn(of_this_node(async move {
            let permit = threads.acquire_owned().await;
            spawn_blocking(move || load_all(permit)).await
        }));
        matches!(loading.join_next().await, Some(Ok(Ok(true))))
    }
}

/// A view of a tablet's newest rows that finds out what a read needs from the disk. It fails with
/// [`StorageError::TooLong`] at the first row that is not in memory, at a scan, and after many rows.
pub struct MemoryProbe<'s> {
    store: &'s TabletStore,
    rows: Cell<u32>,
    miss: Cell<Option<CacheMiss>>,
}

impl MemoryProbe<'_> {
    pub fn new(store: &TabletStore) -> MemoryProbe<'_> {
        MemoryProbe { store, rows: Cell::new(0), miss: Cell::new(None) }
    }

    /// Returns the row that was not in memory, if the probe has failed for that reason.
    pub fn into_miss(self) -> Option<CacheMiss> {
        self.miss.into_inner()
    }
}

impl Rows for MemoryProbe<'_> {
    type Error = StorageError;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if self.rows.replace(self.rows.get() + 1) >= PROBED_ROWS_MAX {
            return Err(StorageError::TooLong);
        }
        self.store.get_from_memory(row)?.map_err(|miss| {
            self.miss.set(Some(miss));
            StorageError::TooLong
        })
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StorageError> {
        Err(StorageError::TooLong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_counts_as_slow_only_while_many_lookups_are_slow() {
        let prefetcher = Prefetcher::new();
        let is_slow_after = |slow_every: u32, bytes: usize| {
            for lookup in 0..1000 {
                let took_us = if lookup % slow_every == 0 { 1000 } else { 10 };
                prefetcher.record_lookup(Duration::from_micros(took_us), bytes);
            }
            prefetcher.is_disk_slow()
        };
        assert!(!is_slow_after(50, 100));
        assert!(is_slow_after(4, 100));
        assert!(!is_slow_after(50, 100));
        assert!(!is_slow_after(1, 1 << 20), "a large value takes that long in the page cache too");
    }
}
