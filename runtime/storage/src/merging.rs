//! Merges of the engine's tables that are asked for, beside those that it does by itself; and what its files
//! take.
//!
//! Relied on, and verified in lsm-tree 3.1.10: a compaction leaves the files that it replaced to the version
//! of the manifest before it, so that whoever reads an older moment finds them; a version goes with the next
//! compaction that is given a later moment. A file of values that has none alive goes with the compaction
//! after the one that has found that out.
//!
//! *Invariant:* no compaction is given a moment later than the earliest that somebody reads: the engine ends
//! the process when the version of a moment is gone.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::{AbstractTree, Database, Keyspace};
use lsm_tree::compaction::{Leveled, PullDown};
use parking_lot::Mutex;

use crate::StorageError;
use crate::moving::SMALLER;
use crate::reclaim::MERGED_AT_ONCE_BYTES;

/// The engine's directories inside that of a keyspace: of tables, and of values that lie apart from their
/// keys.
const TABLES_DIRECTORY: &str = "tables";
pub const VALUES_DIRECTORY: &str = "blobs";
const TABLE_BYTES: u64 = 16 << 20;
/// Steps of one merge of larger tables: each takes a few tables of a level to the next one.
const STEPS_MAX: usize = 8;
/// Compaction begins with so many tables of ingestions: each time it writes the first level anew, however few
/// rows they have, as after a split.
pub const INGESTED_TABLES: u8 = 8;
/// The level that takes small ingestions has two tables of this size, and the one behind it what the engine
/// gives its first.
const FRONT_TABLE_BYTES: u64 = TABLE_BYTES / SMALLER;
const FRONT_TABLES: u8 = 2;
const FRONT_BYTES: u64 = FRONT_TABLES as u64 * FRONT_TABLE_BYTES;
const FRONT_RATIOS: [f32; 2] = [16.0, 10.0];
/// Levels that hardly ever have tables, so that a compaction of them only ends versions.
const EMPTY_LEVELS: (u8, u8) = (1, 2);

/// The moments that are being read. Every other read is of the newest rows.
#[derive(Default)]
pub struct Moments {
    /// By the engine's sequence number.
    open: Mutex<BTreeMap<u64, usize>>,
    spares_files: AtomicBool,
    is_large: AtomicBool,
}

impl Moments {
    pub fn open(&self, database: &Database) -> fjall::Snapshot {
        // Held, so that `earliest` is not later than a moment that is about to be read.
        let mut open = self.open.lock();
        let snapshot = database.snapshot();
        *open.entry(snapshot.seqno()).or_default() += 1;
        snapshot
    }

    pub fn close(&self, snapshot: &fjall::Snapshot) {
        let mut open = self.open.lock();
        if let Some(count) = open.get_mut(&snapshot.seqno()) {
            *count -= 1;
            if *count == 0 {
                open.remove(&snapshot.seqno());
            }
        }
    }

    pub fn is_any_open(&self) -> bool {
        !self.open.lock().is_empty()
    }

    /// From now on no file becomes half-dead while a moment is read: rows that nobody keeps stay in
    /// compactions.
    pub fn spare_files(&self) {
        self.spares_files.store(true, Ordering::Relaxed);
    }

    /// The compactions of a small store take no processor for long, and an ingestion may wait for them.
    pub fn note_size(&self, tables_bytes: u64) {
        self.is_large.store(tables_bytes > MERGED_AT_ONCE_BYTES, Ordering::Relaxed);
    }

    pub fn is_large(&self) -> bool {
        self.is_large.load(Ordering::Relaxed)
    }

    pub fn are_files_spared(&self) -> bool {
        self.spares_files.load(Ordering::Relaxed) && self.is_any_open()
    }

    /// No snapshot reads an earlier moment, or will.
    fn earliest(&self, database: &Database) -> u64 {
        let open = self.open.lock();
        open.keys().next().copied().unwrap_or_else(|| database.snapshot().seqno())
    }
}

/// Of tables, without the values that lie apart from their keys.
pub fn table_bytes(rows: &Keyspace) -> u64 {
    match &rows.tree {
        lsm_tree::AnyTree::Blob(tree) => tree.index.disk_space(),
        tree @ lsm_tree::AnyTree::Standard(_) => tree.disk_space(),
    }
}

/// Of all files, also those that belong to earlier versions only.
pub fn files_bytes(rows: &Keyspace) -> Result<u64, StorageError> {
    let mut bytes = 0;
    for directory in [TABLES_DIRECTORY, VALUES_DIRECTORY].map(|name| rows.path().join(name)) {
        let fail = || StorageError::io("look at", &directory);
        for file in fs::read_dir(&directory).map_err(fail())? {
            // It may just have been removed.
            bytes += file.map_err(fail())?.metadata().map_or(0, |metadata| metadata.len());
        }
    }
    Ok(bytes)
}

/// Brings keys together with what replaced them.
pub fn merge(database: &Database, rows: &Keyspace, moments: &Moments) -> fjall::Result<()> {
    if table_bytes(rows) <= MERGED_AT_ONCE_BYTES {
        rows.tree.major_compact(TABLE_BYTES, moments.earliest(database))?;
        return Ok(());
    }
    // No level but the last may have more than a table's worth.
    let strategy = Leveled::default()
        .with_l0_threshold(1)
        .with_table_target_size(TABLE_BYTES)
        .with_level_ratio_policy(vec![1.0]);
    compact_by(strategy, database, rows, moments)
}

/// Whether the engine is one ingestion short of writing a large level anew for few rows. Its first level has
/// up to 512 MB, whereas ingestions have a megabyte or two where values lie apart, or writes are rare.
pub fn is_front_due(rows: &Keyspace) -> bool {
    let version = rows.tree.current_version();
    let ingested = version.l0();
    ingested.table_count() + 1 >= usize::from(INGESTED_TABLES)
        && ingested.size() <= FRONT_BYTES
        && table_bytes(rows) > 2 * FRONT_BYTES + ingested.size()
}

/// Compacts the ingestions into a small level in front of the others, and the excess of that into the next.
pub fn compact_front(database: &Database, rows: &Keyspace, moments: &Moments) -> fjall::Result<()> {
    let strategy = Leveled::default()
        .with_l0_threshold(FRONT_TABLES)
        .with_table_target_size(FRONT_TABLE_BYTES)
        .with_level_ratio_policy(FRONT_RATIOS.to_vec());
    compact_by(strategy, database, rows, moments)?;
    // The engine tries once for each ingestion, and has given up where it found the levels busy.
    rows.tree.compact(rows.config.compaction_strategy.clone(), moments.earliest(database))?;
    Ok(())
}

/// The strategy chooses its tables under the engine's lock, so it may run beside the engine's own.
fn compact_by(
    strategy: Leveled,
    database: &Database,
    rows: &Keyspace,
    moments: &Moments,
) -> fjall::Result<()> {
    let strategy = Arc::new(strategy);
    for _ in 0..STEPS_MAX {
        let before = rows.tree.current_version().id();
        rows.tree.compact(strategy.clone(), moments.earliest(database))?;
        if rows.tree.current_version().id() == before {
            break;
        }
    }
    Ok(())
}

/// Removes the files that are not needed any more. The first compaction of nothing ends the versions before
/// it and takes the dead files of values out of the manifest, the second ends the version that still had
/// them.
pub fn release(database: &Database, rows: &Keyspace, moments: &Moments) -> fjall::Result<()> {
    for _ in 0..2 {
        let nothing = Arc::new(PullDown(EMPTY_LEVELS.0, EMPTY_LEVELS.1));
        rows.tree.compact(nothing, moments.earliest(database))?;
    }
    Ok(())
}
