//! Defines the interface between the state store and the engine that keeps its rows on disk. The daemon uses
//! fjall (`disk.rs`), and the simulation uses a simulated disk (`simulated_disk.rs`). Freezing, ingesting and
//! reading use the same code on both.
//!
//! *Invariant (D5):* an ingestion is atomic, and is durable once [`Ingestion::finish`] has returned.
//!
//! *Invariant:* if two ingestions contain the same key, the one that finished later wins.

use std::ops::Range;

use bytes::Bytes;

use crate::StorageError;

/// A scan callback that receives a key and its value. Returns whether to continue.
pub type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> bool;
/// Receives a key with its value, or with `None` for a tombstone or a replaced version. Returns whether to
/// continue.
pub type VisitEntry<'v> = &'v mut dyn FnMut(&[u8], Option<&[u8]>) -> bool;
/// Ranges of keys that ascend and do not overlap.
pub type KeyRanges = Vec<Range<Vec<u8>>>;

/// Steers [`View::verify`].
pub trait Verifier {
    /// Returns whether the value of this key must be intact.
    fn needs(&self, key: &[u8]) -> bool;
    /// Receives the size of each entry that was read. Returns whether to continue.
    fn has_read(&mut self, bytes: usize) -> bool;
}

/// Read access to either the newest rows of an engine or a snapshot of them.
pub trait View: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;
    /// Visits the rows in `from..to`, in key order.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError>;

    /// Like `scan`, but also reports the tombstones and replaced versions that it steps over, if the engine
    /// can show them. A row that is ingested during the scan may have its old or its new value.
    fn scan_entries(&self, from: &[u8], to: &[u8], visit: VisitEntry<'_>) -> Result<(), StorageError> {
        self.scan(from, to, &mut |key, value| visit(key, Some(value)))
    }

    /// Reads a snapshot's rows in `from..to` from the files, past any cache, and fails if they are damaged.
    fn verify(&self, _from: &[u8], _to: &[u8], _verifier: &mut dyn Verifier) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns the first key in `from..to` without reading its value, if the engine can. A caller uses it to
    /// step over a value that cannot be read.
    fn first_key(&self, _from: &[u8], _to: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(None)
    }
}

/// A shared handle to an ordered key-value store that is written only by ingestion.
pub trait Engine: View {
    /// Returns a snapshot of the current rows, which stays readable until it is dropped. It keeps only files
    /// that exist now, and so does not hinder compaction.
    fn view(&self) -> Box<dyn View>;
    /// Like [`Engine::view`], but the snapshot may lack the rows outside `ranges`, and their files.
    fn view_of(&self, _ranges: KeyRanges) -> Box<dyn View> {
        self.view()
    }

    /// Starts an ingestion. May block while compaction catches up.
    fn begin(&self) -> Result<Box<dyn Ingestion>, StorageError>;
    /// Frees the space of the abandoned rows in `from..to`, as far as that is cheap. Compaction removes the
    /// rest (see [`crate::incarnation::Incarnations::is_kept`]).
    fn forget(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError>;
    /// Replaces the catalog, durably and as a whole.
    fn write_catalog(&self, text: &str) -> Result<(), StorageError>;
    /// Returns whether a read could currently block, because the engine may be syncing its list of files or
    /// has very large values.
    fn may_block(&self) -> bool {
        false
    }

    /// Returns the free bytes on the disk.
    fn free_bytes(&self) -> Result<u64, StorageError>;
    /// Deletes the files that only dropped snapshots have kept. Returns the size of the obsolete files that
    /// open snapshots keep.
    fn trim_pinned(&self) -> u64 {
        0
    }

    fn sizes(&self) -> Result<Sizes, StorageError>;
    /// Returns the number of entries and tombstones. An engine without tombstones may return zeros.
    fn entry_counts(&self) -> EntryCounts {
        EntryCounts::default()
    }

    /// Returns whether a snapshot is open on a nearly full disk. Rewriting the snapshot's files would take
    /// the remaining space and free none.
    fn is_pinned(&self) -> bool;
    /// Compacts tables so that replaced and deleted rows are dropped, then removes unneeded files.
    ///
    /// Blocks for seconds, while reads and ingestions continue. May run at a low CPU priority unless
    /// `is_awaited` is true, which means that an ingestion waits for it or that space is needed urgently.
    fn merge(&self, is_awaited: bool) -> Result<(), StorageError>;
    /// Returns whether [`Engine::merge`] has left work for [`Engine::merge_further`], as in a large store.
    fn is_merging(&self) -> bool {
        false
    }

    /// Continues the work of [`Engine::merge`], and blocks in the same way.
    fn merge_further(&self, _is_awaited: bool) -> Result<(), StorageError> {
        Ok(())
    }

    /// Estimates the bytes that compaction must write to catch up.
    fn debt_bytes(&self) -> u64 {
        0
    }

    /// Returns how near the engine is to making an ingestion wait, if it also gets rows of `memory_bytes`.
    /// It is 0 while compaction keeps up, and 1 at the limit.
    fn pressure(&self, _memory_bytes: u64) -> f64 {
        0.0
    }

    /// Pays the debt of a small store now, so that its files can be measured. Blocks like [`Engine::merge`].
    fn compact_early(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Removes files that are no longer needed.
    fn release(&self) -> Result<(), StorageError>;
}

/// The disk usage of an engine, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sizes {
    /// The size of all files, including obsolete files that are not removed yet.
    pub files_bytes: u64,
    /// The size of the current tables, which hold the keys and the small values.
    pub tables_bytes: u64,
    /// The size of the current blob files, which hold the separated values. Includes dead values.
    pub values_bytes: u64,
}

/// The number of entries in the engine's tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EntryCounts {
    /// Live rows, replaced versions and tombstones.
    pub all: u64,
    pub tombstones: u64,
}

/// A key and its value, ready to be ingested. A value of `None` removes the row.
pub type IngestedRow = (Vec<u8>, Option<Bytes>);

/// An atomic bulk write of sorted rows. It has no effect if it is dropped before [`Ingestion::finish`].
pub trait Ingestion: Send {
    /// Adds rows, whose keys must ascend across all calls. Blocks while the disk catches up.
    fn write(&mut self, rows: Vec<IngestedRow>) -> Result<(), StorageError>;
    /// Makes all the rows visible and durable in one step.
    fn finish(self: Box<Self>) -> Result<(), StorageError>;
}
