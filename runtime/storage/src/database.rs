//! Opening fjall's database and its one keyspace, the compaction filter that goes with it, and the catalog's
//! file beside it.

use std::cell::Cell;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::config::PartitioningPolicy;
use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions};
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use nix::sys::resource::{Resource, getrlimit};

use crate::incarnation::{Incarnations, number_of};
use crate::merging::{INGESTED_TABLES, Moments};
use crate::moving::{SEPARATE_FROM_BYTES, SMALLER};
use crate::{StorageError, StorageOptions};

pub const ENGINE_DIRECTORY: &str = "fjall";
pub const ROWS_KEYSPACE: &str = "rows";
const CATALOG_FILE: &str = "catalog";
const CATALOG_MODE: u32 = 0o600;
/// Compaction. Two, so that a large one does not hold up all small ones.
const WORKER_THREADS: usize = 2;
/// The niceness of those threads: rows that are served come first.
const COMPACTION_NICENESS: i32 = 10;
/// Files of tables and values that stay open: such a part of what the process may open, within these bounds.
/// Every other one is opened for each read.
const OPEN_FILES_PART: u64 = 8;
const OPEN_FILES: RangeInclusive<u64> = 256..=8192;
/// Of separated values. They are in the order of keys, so that a small one has few slots and goes as soon as
/// the living values of these have moved (`reclaim`).
const VALUE_FILE_BYTES: u64 = (8 << 20) / SMALLER;
/// More than a file can have: the engine does not empty half-dead files by itself. It passes over those that
/// tables outside of a compaction refer to, nearly all; and it ends the process if two such files have the
/// same key, both later than a moment that is being read. Stores of releases before this one do empty them
/// (`Moments::spare_files`).
const NEVER_STALE: f32 = 2.0;

pub fn open_database(
    directory: &Path,
    options: &StorageOptions,
    rules: Option<CompactionRules>,
) -> Result<Database, StorageError> {
    let factory = rules.map(Arc::new);
    let factory_of = move |name: &str| {
        let factory = factory.clone().filter(|_| name == ROWS_KEYSPACE);
        factory.map(|factory| factory as Arc<dyn Factory>)
    };
    Database::builder(directory.join(ENGINE_DIRECTORY))
        .cache_size(options.cache_bytes)
        .worker_threads(WORKER_THREADS)
        .max_cached_files(Some(open_files_max()))
        .with_compaction_filter_factories(Arc::new(factory_of))
        .open()
        .map_err(StorageError::engine("recover"))
}

fn open_files_max() -> usize {
    let allowed = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(allowed, _)| allowed);
    (allowed / OPEN_FILES_PART).clamp(*OPEN_FILES.start(), *OPEN_FILES.end()) as usize
}

pub fn rows_keyspace(database: &Database) -> Result<Keyspace, StorageError> {
    let separation = KvSeparationOptions::default()
        .separation_threshold(SEPARATE_FROM_BYTES)
        .file_target_size(VALUE_FILE_BYTES)
        .staleness_threshold(NEVER_STALE);
    let strategy = Arc::new(Leveled::default().with_l0_threshold(INGESTED_TABLES));
    let options = || {
        KeyspaceCreateOptions::default()
            .with_kv_separation(Some(separation.clone()))
            .compaction_strategy(strategy.clone())
            // The writer of an undivided index keeps every block that it has copied a key from, until the
            // table ends: hundreds of megabytes.
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            // A filter that is larger than a shard of the block cache is never kept there: with 2 M keys in a
            // table every read of it loaded 4 MB. The tables of ingestions, in level 0, are small.
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
    };
    let opened = database.keyspace(ROWS_KEYSPACE, options).and_then(|rows| {
        leave_first_moment(&rows)?;
        Ok(rows)
    });
    opened.map_err(StorageError::engine("open a keyspace"))
}

/// While somebody reads the moment before the first row, fjall 3.1.13 loses count of who reads the ones after
/// it (`SnapshotTracker::gc` takes 0 for "nobody"), removes what they read, and ends the process when they go
/// on. So nobody ever reads that moment.
fn leave_first_moment(rows: &Keyspace) -> fjall::Result<()> {
    // The moment that a store is opened at again is that of its newest row.
    if rows.tree.get_highest_seqno().is_some() {
        return Ok(());
    }
    let mut ingestion = rows.start_ingestion()?;
    // Shorter than any row's key. It stays, unlike a tombstone: whoever opens the store on a full disk must
    // not have to write.
    ingestion.write([0], [])?;
    ingestion.finish()
}

/// Whether the engine empties half-dead files of a store by itself.
pub fn empties_files(rows: &Keyspace) -> bool {
    rows.config.kv_separation_opts.as_ref().is_some_and(|options| options.staleness_threshold < NEVER_STALE)
}

pub fn read_catalog(directory: &Path) -> Result<Option<String>, StorageError> {
    let path = directory.join(CATALOG_FILE);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("read", path)(error)),
    }
}

/// Durable when it returns.
pub fn write_catalog(directory: &Path, text: &str) -> Result<(), StorageError> {
    let path = directory.join(CATALOG_FILE);
    dkc_platform::durable_file::replace(&path, text.as_bytes(), CATALOG_MODE)
        .map_err(StorageError::io("write", path.clone()))
}

/// Drops rows of incarnations that are not kept, during compaction.
pub struct CompactionRules {
    pub incarnations: Arc<Incarnations>,
    pub moments: Arc<Moments>,
}

impl std::panic::RefUnwindSafe for CompactionRules {}

impl Factory for CompactionRules {
    fn name(&self) -> &str {
        "incarnations"
    }

    /// Called at the beginning of each compaction, on its thread.
    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        if self.moments.is_large() {
            step_back();
        }
        let keeps_all = self.moments.are_files_spared();
        Box::new(Filter { incarnations: self.incarnations.clone(), keeps_all, last: None })
    }
}

thread_local!(static HAS_STEPPED_BACK: Cell<bool> = const { Cell::new(false) });

/// Compactions of this thread do not lower its priority.
pub fn keep_priority() {
    HAS_STEPPED_BACK.set(true);
}

/// Lowers the priority of this thread, once. Linux keeps it for each thread.
fn step_back() {
    if !HAS_STEPPED_BACK.replace(true)
        && let Err(error) = rustix::process::nice(COMPACTION_NICENESS)
    {
        tracing::debug!(%error, "compaction runs at the priority of everything else");
    }
}

struct Filter {
    incarnations: Arc<Incarnations>,
    keeps_all: bool,
    /// Rows come in order, so that an incarnation that is not shared is asked for once or twice.
    last: Option<(u64, bool)>,
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        let key = item.key();
        let Some(number) = number_of(key).filter(|_| !self.keeps_all) else { return Ok(Verdict::Keep) };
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
        // Without a tombstone: older rows of the same incarnation, and of the same slots in it, go the same
        // way; no number and no slot of it is given twice.
        Ok(if is_kept { Verdict::Keep } else { Verdict::Destroy })
    }
}
