//! Opens and configures fjall's database and its only keyspace, and defines the compaction filter that
//! removes abandoned rows. Also reads and writes the catalog file.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use dkc_platform::durable_file::if_exists;
use fjall::compaction::Leveled;
use fjall::config::PartitioningPolicy;
use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions};
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use nix::sys::resource::{Resource, getrlimit};

use crate::incarnation::{Incarnations, number_of};
use crate::scale::scaled;
use crate::space::blob_files::SEPARATE_FROM_BYTES;
use crate::{StorageError, StorageOptions};

pub(crate) const ENGINE_DIRECTORY: &str = "fjall";
/// The engine's subdirectory that has one numbered directory for each keyspace.
pub(crate) const KEYSPACES_DIRECTORY: &str = "keyspaces";
pub(crate) const ROWS_KEYSPACE: &str = "rows";
const CATALOG_FILE: &str = "catalog";
const CATALOG_MODE: u32 = 0o600;
/// The threshold of the keyspace's stored strategy. Only the conversion in `migrate.rs` uses it.
const INGESTED_TABLES: u8 = 8;
/// The engine keeps table and blob files open up to this fraction (1/n) of the process's file limit, within
/// the bounds of `OPEN_FILES`. It opens any other file for each read.
const OPEN_FILES_DIVISOR: u64 = 8;
const OPEN_FILES: RangeInclusive<u64> = 256..=8192;
/// The target size of a blob file, which holds separated values in key order. A small file covers few slots,
/// so it can be deleted soon after `reclaim.rs` starts to move their live values.
const VALUE_FILE_BYTES: u64 = 8 << 20;
/// A staleness ratio that no blob file can reach, which turns off the engine's own rewriting of partly dead
/// blob files.
///
/// That rewriting skips files to which tables outside the compaction refer, which is nearly all files.
/// Stores that older releases created still have it turned on.
const NEVER_STALE: f32 = 2.0;

pub(crate) fn open_database(
    directory: &Path,
    options: &StorageOptions,
    rules: Option<CompactionRules>,
) -> Result<Database, StorageError> {
    // A caller that passes `rules` runs all compactions itself (`compaction.rs`), so fjall gets no thread.
    // The conversion of format 1 passes none, and keeps fjall's thread.
    let threads = usize::from(rules.is_none());
    let factory = rules.map(Arc::new);
    let factory_of = move |name: &str| {
        let factory = factory.clone().filter(|_| name == ROWS_KEYSPACE);
        factory.map(|factory| factory as Arc<dyn Factory>)
    };
    Database::builder(directory.join(ENGINE_DIRECTORY))
        .cache_size(options.cache_bytes)
        .worker_threads_unchecked(threads)
        .max_cached_files(Some(open_files_max()))
        .with_compaction_filter_factories(Arc::new(factory_of))
        .open()
        .map_err(StorageError::engine("recover"))
}

fn open_files_max() -> usize {
    let allowed = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(allowed, _)| allowed);
    (allowed / OPEN_FILES_DIVISOR).clamp(*OPEN_FILES.start(), *OPEN_FILES.end()) as usize
}

pub(crate) fn rows_keyspace(database: &Database) -> Result<Keyspace, StorageError> {
    let separation = KvSeparationOptions::default()
        .separation_threshold(SEPARATE_FROM_BYTES)
        .file_target_size(scaled(VALUE_FILE_BYTES))
        .staleness_threshold(NEVER_STALE);
    let strategy = Arc::new(Leveled::default().with_l0_threshold(INGESTED_TABLES));
    let options = || {
        KeyspaceCreateOptions::default()
            .with_kv_separation(Some(separation.clone()))
            .compaction_strategy(strategy.clone())
            // The writer of an unpartitioned index keeps every block from which it copied a key until the
            // table is complete. That can take hundreds of megabytes.
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            // The block cache never keeps a filter that is larger than one of its shards. With 2 million keys
            // in a table, every read would load 4 MB. Level 0 needs no partitioning, because its tables are
            // small.
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
    };
    let opened = database.keyspace(ROWS_KEYSPACE, options).and_then(|rows| {
        skip_sequence_zero(&rows)?;
        Ok(rows)
    });
    opened.map_err(StorageError::engine("open a keyspace"))
}

/// Writes a placeholder row into an empty store, so that no snapshot of fjall ever has sequence number 0.
///
/// `SnapshotTracker::gc` in fjall 3.1.14 takes 0 to mean that no snapshot is open. While such a snapshot
/// exists, the engine loses track of later snapshots, removes their data, and panics when they read again.
fn skip_sequence_zero(rows: &Keyspace) -> fjall::Result<()> {
    // A reopened store continues at the sequence number of its newest row.
    if rows.tree.get_highest_seqno().is_some() {
        return Ok(());
    }
    let mut ingestion = rows.start_ingestion()?;
    // This key is shorter than any row's key. Unlike a tombstone it survives compaction, so reopening the
    // store needs no write and works on a full disk.
    ingestion.write([0], [])?;
    ingestion.finish()
}

pub(crate) fn read_catalog(directory: &Path) -> Result<Option<String>, StorageError> {
    let path = directory.join(CATALOG_FILE);
    let bytes = if_exists(fs::read(&path)).map_err(StorageError::io("read", path))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Replaces the catalog file atomically and durably.
pub(crate) fn write_catalog(directory: &Path, text: &str) -> Result<(), StorageError> {
    let path = directory.join(CATALOG_FILE);
    dkc_platform::durable_file::replace(&path, text.as_bytes(), CATALOG_MODE)
        .map_err(StorageError::io("write", path.clone()))
}

/// Creates the compaction filters, which drop the rows of incarnations that are no longer in use, and of
/// slots that no tablet claims after a split.
pub(crate) struct CompactionRules {
    pub incarnations: Arc<Incarnations>,
}

impl std::panic::RefUnwindSafe for CompactionRules {}

impl Factory for CompactionRules {
    fn name(&self) -> &str {
        "incarnations"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Filter { incarnations: self.incarnations.clone(), last: None })
    }
}

struct Filter {
    incarnations: Arc<Incarnations>,
    /// The decision for the previous row's incarnation. Rows arrive in order, so this saves nearly all
    /// lookups for incarnations that are not shared.
    last: Option<(u64, bool)>,
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        let key = item.key();
        let Some(number) = number_of(key) else { return Ok(Verdict::Keep) };
        let is_kept = match self.last {
            Some((last, is_kept)) if last == number => is_kept,
            _ => match self.incarnations.keeps_all(number) {
                Some(is_kept) => {
                    self.last = Some((number, is_kept));
                    is_kept
                }
                None => self.incarnations.is_kept(key),
            },
        };
        // No tombstone is needed, because the filter also drops all older versions of the row. An incarnation
        // number, or a slot within it, is never used again once it is released.
        Ok(if is_kept { Verdict::Keep } else { Verdict::Destroy })
    }
}
