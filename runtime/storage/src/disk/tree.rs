//! Keeps a copy of the engine's list of tables, for reads and for measurements.
//!
//! The engine guards its own list with a lock, which it holds while it syncs a table and the manifest, and
//! while it deletes obsolete files. Reads of tables use the copy and do not wait. The copy also keeps the
//! obsolete files until that lock is free.
//!
//! *Invariant:* the copy has all rows of an ingestion before [`Tree::change`] returns.

use std::collections::HashMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dkc_platform::retry::Retry;
use fjall::{AbstractTree, Keyspace, Slice};
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{SeqNo, Table, ValueType};
use parking_lot::{Mutex, RwLock};

use super::levels::Shape;
use crate::StorageError;

/// The engine's subdirectories of a keyspace, for tables and for blob files (separated values).
pub(crate) const TABLES_DIRECTORY: &str = "tables";
pub(crate) const VALUES_DIRECTORY: &str = "blobs";
/// A change waits this long for the readers of the previous list, so that none of them must delete its files.
const READERS_WAIT: Duration = Duration::from_millis(100);
const READERS_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) struct Tree {
    current: RwLock<Arc<TableList>>,
    /// Keeps the directory locked until the files above are released.
    pub rows: Keyspace,
    /// Keeps an older list from replacing a newer one.
    publishing: Mutex<()>,
    changes: AtomicUsize,
    /// The sizes of the blob files in the manifest, which never change.
    blob_sizes: Mutex<HashMap<u64, u64>>,
}

/// The tables of one version of the manifest.
pub(crate) struct TableList {
    /// The sorted runs, newest first.
    pub runs: Vec<Vec<Table>>,
    pub shape: Shape,
    pub version: u64,
    has_blob_files: bool,
    _blob_files: Box<dyn Send + Sync>,
}

impl TableList {
    fn of(rows: &Keyspace) -> Arc<TableList> {
        let version = rows.tree.current_version();
        let shape = Shape {
            bytes: std::array::from_fn(|level| version.level(level).map_or(0, |level| level.size())),
            runs: version.l0().run_count() as u64,
            tables: version.l0().table_count() as u64,
        };
        let runs = version.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec()).collect();
        Arc::new(TableList {
            runs,
            shape,
            version: version.id(),
            has_blob_files: version.blob_file_count() > 0,
            _blob_files: Box::new(version.blob_files.clone()),
        })
    }
}

/// Returns the tables of a sorted run that may have keys from `from` on.
fn tables_from<'r>(run: &'r [Table], from: &[u8]) -> &'r [Table] {
    &run[run.partition_point(|table| table.metadata.key_range.max()[..] < *from)..]
}

/// Returns the tables of a sorted run that may have keys in `from..to`.
pub(crate) fn overlapping<'r>(run: &'r [Table], from: &[u8], to: &[u8]) -> &'r [Table] {
    let rest = tables_from(run, from);
    &rest[..rest.partition_point(|table| table.metadata.key_range.min()[..] < *to)]
}

impl Tree {
    pub(crate) fn new(rows: Keyspace) -> Tree {
        Tree {
            current: RwLock::new(TableList::of(&rows)),
            rows,
            publishing: Mutex::default(),
            changes: AtomicUsize::new(0),
            blob_sizes: Mutex::default(),
        }
    }

    pub(crate) fn tables(&self) -> Arc<TableList> {
        self.current.read().clone()
    }

    pub(crate) fn shape(&self) -> Shape {
        self.current.read().shape
    }

    /// Runs an operation that changes the manifest. Every such operation must go through here.
    pub(crate) fn change<T>(&self, operation: impl FnOnce(&Keyspace) -> T) -> T {
        self.changes.fetch_add(1, Ordering::Relaxed);
        let result = operation(&self.rows);
        self.changes.fetch_sub(1, Ordering::Relaxed);
        let previous = {
            let _publishing = self.publishing.lock();
            let list = TableList::of(&self.rows);
            std::mem::replace(&mut *self.current.write(), list)
        };
        let mut retry = Retry::within(READERS_WAIT, READERS_POLL_INTERVAL);
        while Arc::strong_count(&previous) > 1 && retry.pause_blocking() {}
        result
    }

    /// Returns whether a read may wait for the engine's lock, which a separated value needs.
    pub(crate) fn may_block(&self) -> bool {
        self.is_changing() && self.current.read().has_blob_files
    }

    fn is_changing(&self) -> bool {
        self.changes.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn get(&self, key: &[u8]) -> fjall::Result<Option<Slice>> {
        let value = self.get_unchecked(key)?;
        value.iter().try_for_each(|value| self.check_length(key, value))?;
        Ok(value)
    }

    /// Compares the length of a separated value with its pointer. No checksum covers the length in the blob
    /// file, and the engine would append garbage to the value if that has grown.
    pub(crate) fn check_length(&self, key: &[u8], value: &[u8]) -> fjall::Result<()> {
        if value.len() < crate::space::blob_files::SEPARATE_FROM_BYTES as usize {
            return Ok(());
        }
        let size = self.rows.size_of(key)?;
        let read_again = || fjall::Result::Ok(self.rows.get(key)?.map(|value| value.len() as u32));
        // The row may have been replaced since it was read.
        if size == Some(value.len() as u32) || read_again()? == size || self.rows.size_of(key)? != size {
            return Ok(());
        }
        Err(std::io::Error::new(std::io::ErrorKind::InvalidData, "a value has a wrong length").into())
    }

    fn get_unchecked(&self, key: &[u8]) -> fjall::Result<Option<Slice>> {
        // A separated value needs the engine, which would repeat the search.
        if !self.is_changing() {
            return self.rows.get(key);
        }
        let (list, hash) = (self.tables(), BloomFilter::get_hash(key));
        let tables = list.runs.iter().filter_map(|run| tables_from(run, key).first());
        for table in tables.filter(|table| table.metadata.key_range.min()[..] <= *key) {
            let Some(entry) = table.get(key, SeqNo::MAX, hash)? else { continue };
            return match entry.key.value_type {
                ValueType::Value => Ok(Some(entry.value)),
                ValueType::Tombstone | ValueType::WeakTombstone => Ok(None),
                ValueType::Indirection => self.rows.get(key),
            };
        }
        Ok(None)
    }

    /// Returns the size of all table and blob files, including the obsolete and the unfinished ones.
    pub(crate) fn files_bytes(&self) -> Result<u64, StorageError> {
        let (version, mut sizes) = (self.rows.tree.current_version(), self.blob_sizes.lock());
        sizes.retain(|id, _| version.blob_files.contains_key(*id));
        let mut bytes = 0;
        for name in [TABLES_DIRECTORY, VALUES_DIRECTORY] {
            let directory = self.rows.path().join(name);
            let fail = || StorageError::io("look at", &directory);
            for file in fs::read_dir(&directory).map_err(fail())? {
                let file = file.map_err(fail())?;
                // The engine may have just removed the file.
                let measure = || file.metadata().map_or(0, |metadata| metadata.len());
                let id = file.file_name().to_str().and_then(|id| id.parse().ok());
                bytes +=
                    match id.filter(|id| name == VALUES_DIRECTORY && version.blob_files.contains_key(*id)) {
                        Some(id) => *sizes.entry(id).or_insert_with(measure),
                        None => measure(),
                    };
            }
        }
        Ok(bytes)
    }

    pub(crate) fn free_bytes(&self) -> Result<u64, StorageError> {
        let disk = nix::sys::statvfs::statvfs(self.rows.path())
            .map_err(|errno| StorageError::io("inspect the disk of", self.rows.path())(errno.into()))?;
        Ok(disk.blocks_available() as u64 * disk.fragment_size() as u64)
    }
}
