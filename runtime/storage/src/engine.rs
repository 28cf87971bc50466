//! The interface of the state store to the engine that keeps its rows on disk: fjall in the daemon
//! (`disk.rs`), a simulated disk that loses power in the simulation (`simulation/engine.rs`). Freezing,
//! ingesting and reading are the same code over both.
//!
//! *Invariant (D5):* an ingestion is atomic, and durable when `finish` has returned.
//! *Invariant:* of two ingestions that hold the same key, the one that finished later wins.

use bytes::Bytes;

use crate::StorageError;

/// Returns whether to continue.
pub type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> bool;
/// Receives a key with its value, or with `None` for a tombstone or a replaced version. Returns whether to
/// continue.
pub type VisitEntry<'v> = &'v mut dyn FnMut(&[u8], Option<&[u8]>) -> bool;

/// Rows to read: the newest of an engine, or those of one moment.
pub trait View: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;
    /// Rows from `from` up to, without, `to`, in order.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError>;

    /// Like `scan`, but also reports the dead entries that it steps over, if the engine can show them. A row
    /// that is ingested during the scan may have its old or its new value.
    fn scan_entries(&self, from: &[u8], to: &[u8], visit: VisitEntry<'_>) -> Result<(), StorageError> {
        self.scan(from, to, &mut |key, value| visit(key, Some(value)))
    }
}

/// A handle; whoever holds one may read and ingest.
pub trait Engine: View {
    /// The rows of this moment, for as long as it is held.
    fn view(&self) -> Box<dyn View>;
    fn begin(&self) -> Result<Box<dyn Ingestion>, StorageError>;
    /// Frees the space of unreferenced rows between two keys where that is cheap; compaction removes the rest
    /// (`Incarnations::is_kept`).
    fn forget(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError>;
    /// Replaces the catalog, durably and as a whole.
    fn write_catalog(&self, text: &str) -> Result<(), StorageError>;
    /// Whether a read may have to wait for a sync.
    fn may_block(&self) -> bool {
        false
    }

    /// Free bytes on the disk.
    fn free_bytes(&self) -> Result<u64, StorageError>;
    fn sizes(&self) -> Result<Sizes, StorageError>;
    /// An engine that keeps no tombstones need not count.
    fn entry_counts(&self) -> EntryCounts {
        EntryCounts::default()
    }

    /// Whether somebody holds a `view`: what was replaced since stays.
    fn is_pinned(&self) -> bool;
    /// Brings rows together with what replaced them, so that the older ones go, and releases what is not
    /// needed then. Blocks for seconds; rows are read and ingested meanwhile. Everything else comes first
    /// unless somebody waits for it.
    fn merge(&self, is_awaited: bool) -> Result<(), StorageError>;
    /// Does the engine's next compaction ahead of it, where that writes much less. Blocks as `merge` does.
    fn compact_early(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Removes files that are not needed any more.
    fn release(&self) -> Result<(), StorageError>;
}

/// Bytes on the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sizes {
    /// All files, also those that are not needed any more.
    pub files_bytes: u64,
    /// The tables of now: keys, and the values that lie beside them.
    pub tables_bytes: u64,
    /// The files of now that have values apart from their keys, dead ones among them.
    pub values_bytes: u64,
}

/// The number of entries in the engine's tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EntryCounts {
    /// Live rows, replaced versions and tombstones.
    pub all: u64,
    pub tombstones: u64,
}

/// A row to ingest; `None` removes it.
pub type IngestedRow = (Vec<u8>, Option<Bytes>);

/// An ingestion. Dropped before `finish`, it has no effect.
pub trait Ingestion: Send {
    /// In ascending order, across all calls. Blocks while the disk is behind.
    fn write(&mut self, rows: Vec<IngestedRow>) -> Result<(), StorageError>;
    fn finish(self: Box<Self>) -> Result<(), StorageError>;
}
