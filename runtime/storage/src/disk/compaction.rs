//! Runs the compactions that the store requests in addition to the engine's own, and measures the engine's
//! files.
//!
//! The code relies on this behaviour, verified in lsm-tree 3.1.10:
//!
//! - The files that a compaction replaced still belong to the previous version of the manifest, so that older
//!   snapshots can read them.
//! - A manifest version is dropped by the next compaction that is given a later sequence number.
//! - When a compaction finds that a blob file has no live value, the following compaction drops the file.
//!
//! *Invariant:* no compaction is given a sequence number that is later than the oldest open snapshot. The
//! engine panics if a snapshot's version is gone.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::{AbstractTree, Database, Keyspace};
use lsm_tree::compaction::{Leveled, PullDown};
use parking_lot::Mutex;

use crate::StorageError;
use crate::space::blob_files::SMALLER;
use crate::space::reclaim::MERGED_AT_ONCE_BYTES;

/// The engine's subdirectories of a keyspace, for tables and for blob files (separated values).
pub const TABLES_DIRECTORY: &str = "tables";
pub const VALUES_DIRECTORY: &str = "blobs";
const TABLE_BYTES: u64 = 16 << 20;
/// The most compactions in one call of `compact_with_strategy`. Each one moves a few tables to the next
/// level.
const STEPS_MAX: usize = 8;
/// The engine compacts level 0 when it has this many tables. Each such compaction rewrites the next level,
/// even if the new tables have few rows, as after a split.
pub const INGESTED_TABLES: u8 = 8;
/// The table size of the *front* level, a small level that absorbs small ingestions. It has two such tables.
/// The level after it gets the size that the engine gives its first level.
const FRONT_TABLE_BYTES: u64 = TABLE_BYTES / SMALLER;
const FRONT_TABLES: u8 = 2;
const FRONT_BYTES: u64 = FRONT_TABLES as u64 * FRONT_TABLE_BYTES;
const FRONT_RATIOS: [f32; 2] = [16.0, 10.0];
/// The levels between the first and the last. The engine fills them from the last one upwards.
const INNER_LEVELS: std::ops::RangeInclusive<u8> = 1..=5;

/// The registry of open engine snapshots, which the code calls moments. All other reads see the newest rows.
#[derive(Default)]
pub struct SnapshotRegistry {
    /// The number of open snapshots at each sequence number.
    open: Mutex<BTreeMap<u64, usize>>,
    spares_files: AtomicBool,
    is_large: AtomicBool,
}

impl SnapshotRegistry {
    pub fn open(&self, database: &Database) -> fjall::Snapshot {
        // Take the lock first, so that `earliest` cannot return a later number than a snapshot that is being
        // opened.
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

    /// Makes compactions keep abandoned rows whenever an engine snapshot is open, so that dropping them
    /// cannot make a blob file partly dead. In stores that older releases created, the engine rewrites such
    /// files, and can panic if a snapshot is open meanwhile.
    pub fn keep_files(&self) {
        self.spares_files.store(true, Ordering::Relaxed);
    }

    /// Records the size of the tables. Only a large store compacts at a low priority. The compactions of a
    /// small store are short, and an ingestion may be waiting for them.
    pub fn note_size(&self, tables_bytes: u64) {
        self.is_large.store(tables_bytes > MERGED_AT_ONCE_BYTES, Ordering::Relaxed);
    }

    pub fn is_large(&self) -> bool {
        self.is_large.load(Ordering::Relaxed)
    }

    pub fn are_files_kept(&self) -> bool {
        self.spares_files.load(Ordering::Relaxed) && self.is_any_open()
    }

    /// Returns the lowest sequence number that any current or future snapshot reads.
    fn earliest(&self, database: &Database) -> u64 {
        let open = self.open.lock();
        open.keys().next().copied().unwrap_or_else(|| database.snapshot().seqno())
    }
}

/// Returns the size of the tables, without the blob files.
pub fn table_bytes(rows: &Keyspace) -> u64 {
    match &rows.tree {
        lsm_tree::AnyTree::Blob(tree) => tree.index.disk_space(),
        tree @ lsm_tree::AnyTree::Standard(_) => tree.disk_space(),
    }
}

/// Returns the size of all table and blob files, including files that belong only to earlier manifest
/// versions.
pub fn files_bytes(rows: &Keyspace) -> Result<u64, StorageError> {
    let mut bytes = 0;
    for directory in [TABLES_DIRECTORY, VALUES_DIRECTORY].map(|name| rows.path().join(name)) {
        let fail = || StorageError::io("look at", &directory);
        for file in fs::read_dir(&directory).map_err(fail())? {
            // The engine may have just removed the file.
            bytes += file.map_err(fail())?.metadata().map_or(0, |metadata| metadata.len());
        }
    }
    Ok(bytes)
}

/// Compacts tables, so that replaced and deleted rows are dropped. A small store is compacted completely, and
/// a large one only in part.
pub fn merge(database: &Database, rows: &Keyspace, moments: &SnapshotRegistry) -> fjall::Result<()> {
    if table_bytes(rows) <= MERGED_AT_ONCE_BYTES {
        rows.tree.major_compact(TABLE_BYTES, moments.earliest(database))?;
        return Ok(());
    }
    // With these settings, every level except the last is limited to the size of one table.
    let strategy = Leveled::default()
        .with_l0_threshold(1)
        .with_table_target_size(TABLE_BYTES)
        .with_level_ratio_policy(vec![1.0]);
    compact_with_strategy(strategy, database, rows, moments)
}

/// Returns whether the next ingestion would make the engine rewrite a large level for only a few rows. The
/// engine's first level holds up to 512 MB. An ingestion's tables may have only a megabyte or two if values
/// are separated or writes are rare.
pub fn is_front_due(rows: &Keyspace) -> bool {
    let version = rows.tree.current_version();
    let ingested = version.l0();
    ingested.table_count() + 1 >= usize::from(INGESTED_TABLES)
        && ingested.size() <= FRONT_BYTES
        && table_bytes(rows) > 2 * FRONT_BYTES + ingested.size()
}

/// Compacts level 0 into the small front level, and moves that level's excess into the next one.
pub fn compact_front(database: &Database, rows: &Keyspace, moments: &SnapshotRegistry) -> fjall::Result<()> {
    let strategy = Leveled::default()
        .with_l0_threshold(FRONT_TABLES)
        .with_table_target_size(FRONT_TABLE_BYTES)
        .with_level_ratio_policy(FRONT_RATIOS.to_vec());
    compact_with_strategy(strategy, database, rows, moments)?;
    // The engine attempts one compaction for each ingestion, and skips it if the levels are busy. The
    // compactions above may have caused such a skip, so run the engine's own strategy once.
    rows.tree.compact(rows.config.compaction_strategy.clone(), moments.earliest(database))?;
    Ok(())
}

/// Compacts with `strategy` until it has nothing to do, at most `STEPS_MAX` times. The strategy picks its
/// tables under the engine's lock, so this can run alongside the engine's own compactions.
fn compact_with_strategy(
    strategy: Leveled,
    database: &Database,
    rows: &Keyspace,
    moments: &SnapshotRegistry,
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

/// Removes obsolete files by running two empty compactions. The first drops the old manifest versions and
/// takes dead blob files out of the manifest. The second drops the version that still listed those files.
pub fn release(database: &Database, rows: &Keyspace, moments: &SnapshotRegistry) -> fjall::Result<()> {
    for _ in 0..2 {
        // The strategy rewrites all tables of its level, for which the disk may have no room. If every level
        // has tables, the next ordinary compaction removes the files.
        let version = rows.tree.current_version();
        let is_empty = |level: &u8| version.level(usize::from(*level)).is_some_and(|level| level.is_empty());
        let Some(level) = INNER_LEVELS.clone().find(is_empty) else { break };
        // The version would keep its files.
        drop(version);
        let no_op = Arc::new(PullDown(level, level));
        rows.tree.compact(no_op, moments.earliest(database))?;
    }
    Ok(())
}
