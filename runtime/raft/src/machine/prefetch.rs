//! Finds the rows that reads and writes will need, and has the store load them beforehand. Otherwise they
//! would wait for the disk one by one, while they hold the lock of the tablet's state.

use std::time::Duration;

use dkc_kv::{Key, Operation, Operations, Read, Write};
use dkc_platform::contain::catch;
use dkc_platform::retry::Retry;
use dkc_storage::{CacheMiss, MemoryProbe};
use dkc_tablet::Batch;
use dkc_tablet::prefetch::NextKeys;
use dkc_tablet::rows::data_row;
use tokio::time::{Instant, timeout};

use super::{Machine, State};
use crate::limits::BATCH_BYTES_MAX;
use crate::types::{Entry, Payload};

/// The most rows that a read prefetches in turn. They are enough for two paths through a large collection.
const SERIAL_ROWS_MAX: usize = 12;
/// The most rows that are prefetched together, so that they do not evict each other from the cache.
const PREFETCH_ROWS_MAX: usize = 4096;
/// A probe gives up on an answer of this size.
const PROBED_BYTES_MAX: usize = 128 << 10;
/// The pause before a probe is repeated because an entry was being applied.
const LOCKED_PAUSE: Duration = Duration::from_millis(1);

fn data_rows_of(operations: &Operations) -> impl Iterator<Item = Vec<u8>> {
    let names = operations.commands().iter().flat_map(Operation::keys);
    names.map(|name| data_row(&Key { namespace: operations.key.namespace.clone(), bytes: name.clone() }))
}

fn data_rows_of_batch(batch: &Batch) -> Vec<Vec<u8>> {
    let rows = batch.items.iter().flat_map(|item| {
        let (key, operations) = match &item.write {
            Write::Operations(operations) => (None, Some(&**operations)),
            Write::Effects(effects) => (None, Some(&effects.operations)),
            write => (write.key(), None),
        };
        key.map(data_row).into_iter().chain(operations.into_iter().flat_map(data_rows_of))
    });
    rows.take(PREFETCH_ROWS_MAX).collect()
}

impl Machine {
    /// Loads the data rows of the reads' keys into the processor's cache.
    pub(super) fn touch_keys<'a>(&self, reads: impl Iterator<Item = (&'a Read, u32)>) {
        let (mut keys, mut reads) = (NextKeys::default(), reads.map(|(read, _)| read).peekable());
        while let Some(read) = reads.next() {
            match read {
                Read::Operations(all) => keys.add(read.key(), all.commands()),
                // A lone get must not allocate.
                _ if keys.is_empty() && reads.peek().is_none() => return,
                _ => keys.add(read.key(), &[]),
            }
        }
        keys.touch(&self.store);
    }

    pub(crate) fn is_disk_slow(&self) -> bool {
        self.store.is_disk_slow()
    }

    /// Returns whether each read may need the disk. Returns nothing while a slow entry holds the state.
    pub(crate) fn find_cold_reads<'a>(&self, reads: impl Iterator<Item = (&'a Read, u32)>) -> Vec<bool> {
        reads.map_while(|read| Some(self.probe_memory(&*self.state.try_read()?, read).is_err())).collect()
    }

    /// Tries a read on the rows in memory. The error has the first missing row, if that is known.
    fn probe_memory(&self, state: &State, (read, epoch): (&Read, u32)) -> Result<(), Option<CacheMiss>> {
        let probe = MemoryProbe::new(&self.store);
        match state
            .tablet()
            .map(|tablet| catch(|| tablet.read_with_size_limit(&probe, read, epoch, PROBED_BYTES_MAX)))
        {
            Some(Ok(Err(_))) => Err(probe.into_miss()),
            _ => Ok(()),
        }
    }

    /// Loads the rows of a read, but leaves half of the time before `until` for the read itself.
    pub(crate) async fn prefetch_read(&self, read: (&Read, u32), until: Instant) {
        let _ = timeout(until.saturating_duration_since(Instant::now()) / 2, self.load_rows_of(read)).await;
    }

    /// Loads the data rows of a read's keys together, and then its other rows in turn, because each page of a
    /// tree names the next one.
    async fn load_rows_of(&self, read: (&Read, u32)) {
        if let Read::Operations(operations) = read.0
            && data_rows_of(operations).nth(1).is_some()
        {
            self.store.prefetch_for_read(data_rows_of(operations).take(PREFETCH_ROWS_MAX).collect()).await;
        }
        let mut retry = Retry::unlimited(LOCKED_PAUSE);
        for _ in 0..SERIAL_ROWS_MAX {
            // Many reads may be here at once, so none of them may block the thread.
            let probed = self.state.read_if_free().map(|state| self.probe_memory(&state, read));
            match probed {
                None => retry.sleep().await,
                Some(Err(Some(miss))) => {
                    if !self.store.prefetch_miss(miss).await {
                        return;
                    }
                }
                Some(_) => return,
            }
        }
    }

    /// Loads the data rows of the keys that a batch names, if the disk is slow.
    pub(crate) async fn prefetch_batch(&self, batch: &Batch) {
        if self.is_disk_slow() {
            self.store.prefetch_for_writes(data_rows_of_batch(batch)).await;
        }
    }

    /// Like `prefetch_batch`, for a log entry of any kind.
    pub(super) async fn prefetch_entry(&self, entry: &Entry) {
        if self.is_disk_slow()
            && let Payload::Normal(proposal) = &entry.payload
            // A larger entry has a single write, and takes long to decode.
            && proposal.0.len() <= BATCH_BYTES_MAX
            && let Ok(Ok(batch)) = catch(|| Batch::decode(&proposal.0))
        {
            self.prefetch_batch(&batch).await;
        }
    }
}
