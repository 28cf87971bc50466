//! The state store, which holds the applied rows of all replicas of a server.
//!
//! The store is an LSM tree (fjall, the *engine*) without a write-ahead log of its own, because the Raft log
//! already has every write. A *commit* here is not a Raft commit: it stores the row changes of applied
//! entries in the group's memtable. The memtables of all groups form a *generation*. When the generation is
//! full, or the caller asks, it is frozen and *ingested*: written in key order to new files, which the engine
//! adds in one atomic step. Keys and small values go into *tables*, and large values into *blob files*.
//!
//! All groups share one keyspace. Every key starts with an *incarnation*, a number that identifies one
//! replica's state. A small file, the *catalog*, names each group's current incarnation. Installing a Raft
//! snapshot or dropping a replica therefore switches the state by a change of the catalog, and compaction
//! removes the old rows later.
//!
//! `dkc-raft` commits and reads through a [`TabletStore`], and `dkc-server` runs the loops that call
//! [`Storage::ingest`] and [`Storage::reclaim`]. The store does not interpret rows, apart from their kind and
//! slot. That is left to [`dkc_tablet`].
//!
//! ```text
//! commit --> growing memtable        a read tries, in this order:
//!                  | freeze            1. the growing memtable
//!                  v                   2. the frozen memtable
//!            frozen memtable           3. the row cache
//!                  | ingest            4. the engine
//!                  v
//!            engine: incarnation + row -> value   <-- Install (an incoming snapshot)
//!            catalog: group -> incarnation, durable commits
//! ```
//!
//! # Invariants
//!
//! These hold across crashes and power cuts.
//!
//! - *D1:* no acknowledged write is lost. A write that is not yet ingested is in the Raft log, which is
//!   purged only up to [`TabletStore::durable_applied`]. That position advances only after the ingestion is
//!   durable (`IngestionJob::step`).
//! - *D3:* a directory opens only if it has every commit that the catalog counts (`open_stores`). A group
//!   that has lost rows answers every read with [`StorageError::Unreadable`] until a snapshot replaces its
//!   state.
//! - *D5:* a group's rows (including its sessions and clock), applied position and membership are frozen
//!   under one lock and written in one atomic ingestion (`TabletStore::freeze`).
//! - *D6:* an installed snapshot replaces the state by one change of the catalog (`TabletStore::switch_to`).
//! - A tablet that a split creates exists either completely or not at all (`split.rs`).
//! - Recovery opens the tables and replays the log from the ingested position. The memory budget bounds that
//!   replay (`memory/budget.rs`).
//!
//! # Where to start reading
//!
//! 1. `tablet.rs` has the commit and read paths of one group.
//! 2. `ingest.rs` makes a generation durable, in steps that are each safe against a crash.
//! 3. [`incarnation`] and [`catalog`] decide which rows on disk are live.
//! 4. [`engine`] lists what the store needs from the LSM tree. `disk/` implements it with fjall.
//!    `disk/compaction.rs` owns all compactions, and `throttle.rs` slows writers while they fall behind.
//! 5. `space/` decides when to compact tables and move values to free disk space.
//! 6. `disk/repair/` checks the engine's files before the engine opens them.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "the simulated engine has no files"))]

pub mod catalog;
#[cfg(not(feature = "simulation"))]
mod disk;
#[cfg(feature = "simulation")]
#[path = "simulated_disk.rs"]
mod disk;
pub mod engine;
mod error;
pub mod incarnation;
mod ingest;
mod install;
mod memory;
mod position;
mod prefetch;
mod row;
mod row_prefix;
mod scale;
mod snapshot;
mod space;
mod split;
mod tablet;
#[cfg(all(test, not(feature = "simulation")))]
mod tests;
mod throttle;
mod timed;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use catalog::{CatalogEntry, CatalogFile, ROWS_LOST};
#[cfg(feature = "simulation")]
pub use disk::has_position_of;
use dkc_base::ids::{GroupId, TabletId};
use dkc_platform::blocking::{LongMutex, in_place};
use engine::Engine;
pub use error::StorageError;
use incarnation::{Incarnation, Incarnations, Part};
use ingest::{GENERATION_MAX_BYTES, Generation};
pub use install::Install;
use memory::budget::Budget;
pub use memory::budget::Usage;
use memory::cache::NodeCache;
use parking_lot::Mutex;
use prefetch::Prefetcher;
pub use prefetch::{MemoryProbe, PREFETCH_THREADS};
pub use row::{ROW_MAX_BYTES, SYSTEM_KIND};
use row_prefix::RowLocation;
pub use snapshot::{Chunk, TabletSnapshot};
use space::dead_entries::DeadEntries;
pub use space::reclaim::ReclaimOutcome;
pub use split::NewTablet;
pub use tablet::{CacheMiss, TabletStore};
use throttle::Throttle;
pub use timed::{LongWorkPolicy, TimedRows};

/// A generation is also full when its replay cost reaches this multiple of its memory limit. A row that is
/// overwritten takes memory only once, but each write must be replayed after a crash.
const REPLAY_PER_GENERATION: u64 = 2;

/// The memory limits of the store, in bytes.
#[derive(Debug, Clone)]
pub struct StorageOptions {
    /// Memory for the engine's block cache.
    pub cache_bytes: u64,
    /// Memory for the row cache, which all groups share. It also gets the unused part of `memtable_bytes`.
    pub group_row_cache_bytes: u64,
    /// Memory for rows that are not ingested yet. The growing and the frozen generation each get up to half.
    pub memtable_bytes: u64,
}

/// The divisor that gives a generation's share of `memtable_bytes`. The simulation uses a tiny share, so that
/// it freezes after every few entries.
const GENERATION_DIVISOR: u64 = if cfg!(feature = "simulation") { 1 << 14 } else { 2 };

impl Default for StorageOptions {
    fn default() -> Self {
        StorageOptions { cache_bytes: 16 << 20, group_row_cache_bytes: 16 << 20, memtable_bytes: 64 << 20 }
    }
}

/// A handle to the state of all groups of a server.
#[derive(Clone)]
pub struct Storage {
    shared: Arc<Shared>,
    stores: Arc<LongMutex<BTreeMap<GroupId, TabletStore>>>,
    /// The frozen generation, until it is fully ingested.
    generation: Arc<Mutex<Option<Arc<Generation>>>>,
}

struct Shared {
    directory: PathBuf,
    engine: Arc<dyn Engine>,
    catalog: LongMutex<CatalogFile>,
    incarnations: Arc<Incarnations>,
    budget: Budget,
    throttle: Throttle,
    row_cache: Arc<NodeCache>,
    memtable_bytes: u64,
    prefetcher: Prefetcher,
    dead_entries: DeadEntries,
    /// The tablets that splits have created and that are not durable yet.
    pending_tablets: Mutex<BTreeSet<GroupId>>,
    /// The number of tablets from splits that have become durable.
    durable_splits: tokio::sync::watch::Sender<u64>,
    /// The ingestion lock, which keeps older rows from being ingested over newer ones.
    ingestion_lock: Arc<tokio::sync::Mutex<()>>,
    /// See [`Storage::before_ingestion`].
    before_ingestion: std::sync::OnceLock<ingest::BeforeIngestion>,
    /// Signals that there may be space to reclaim.
    ingested: tokio::sync::Notify,
    reclaiming: Mutex<space::reclaim::ReclaimRun>,
    /// The size of all engine files when [`Storage::reclaim`] last measured it.
    files_bytes: AtomicU64,
    tables_bytes: AtomicU64,
}

/// Fails if the state has a format that this program does not know. Reads only the catalog and changes
/// nothing.
#[cfg(not(feature = "simulation"))]
pub fn check_format(directory: &Path) -> Result<(), StorageError> {
    let Some(text) = disk::database::read_catalog(directory)? else { return Ok(()) };
    let found = catalog::version_of(&text, directory)?;
    let is_known = found.parse().is_ok_and(|found| {
        (dkc_cluster::versions::STATE_FORMAT_OLDEST..=dkc_cluster::versions::STATE_FORMAT_NEWEST)
            .contains(&found)
    });
    if is_known { Ok(()) } else { Err(catalog::unknown_version(found, directory)) }
}

/// Tells from a group's stored membership whether a start may give up the rows of that group which the disk
/// keeps failing to read. The membership is empty if it is unknown.
pub type MayLoseRows<'f> = &'f dyn Fn(&[u8]) -> bool;

impl Storage {
    /// Opens the state in `directory`, or creates an empty one there. Blocks while the engine opens its
    /// tables. Fails rather than give up a row because of an error of the disk.
    pub fn open(directory: &Path, options: StorageOptions) -> Result<Storage, StorageError> {
        Storage::open_with(directory, options, &|_| false)
    }

    /// Like [`Storage::open`], but a group that `may_lose` rows becomes unreadable if the disk keeps failing
    /// to read them, and the other groups open.
    pub fn open_with(
        directory: &Path,
        options: StorageOptions,
        may_lose: MayLoseRows<'_>,
    ) -> Result<Storage, StorageError> {
        let catalog = CatalogFile::parse(&disk::prepare(directory, &options, may_lose)?, directory)?;
        let incarnations = Arc::new(Incarnations::default());
        // Register the live incarnations before the engine opens, because it may start to compact at once.
        let kept: Vec<(GroupId, RowLocation)> =
            catalog.groups.iter().map(|(group, entry)| (*group, location_of(entry, &incarnations))).collect();
        incarnations.end_gaps(catalog.incarnations);
        let generation_bytes = (options.memtable_bytes / GENERATION_DIVISOR).clamp(1, GENERATION_MAX_BYTES);
        let shared = Arc::new(Shared {
            directory: directory.into(),
            engine: disk::open(directory, &options, incarnations.clone())?,
            catalog: LongMutex::new(catalog),
            incarnations,
            budget: Budget::new(generation_bytes, generation_bytes * REPLAY_PER_GENERATION),
            throttle: Throttle::default(),
            row_cache: NodeCache::new(options.group_row_cache_bytes),
            memtable_bytes: options.memtable_bytes,
            prefetcher: Prefetcher::new(),
            dead_entries: DeadEntries::default(),
            pending_tablets: Mutex::default(),
            durable_splits: tokio::sync::watch::channel(0).0,
            ingestion_lock: Arc::default(),
            before_ingestion: Default::default(),
            ingested: tokio::sync::Notify::new(),
            reclaiming: Mutex::default(),
            files_bytes: AtomicU64::default(),
            tables_bytes: AtomicU64::default(),
        });
        shared.resize_row_cache();
        let stores = open_stores(&shared, kept)?;
        Ok(Storage { stores: Arc::new(LongMutex::new(stores)), generation: Arc::default(), shared })
    }

    /// Returns the state of a tablet, and creates an empty one if this server has none.
    pub fn tablet(&self, tablet: TabletId) -> Result<TabletStore, StorageError> {
        self.group(tablet.group())
    }

    /// Returns the state of the meta group, and creates an empty one if necessary.
    pub fn meta(&self) -> Result<TabletStore, StorageError> {
        self.group(GroupId::META)
    }

    /// Returns the state of a group, and creates an empty one if this server has none.
    pub fn group(&self, group: GroupId) -> Result<TabletStore, StorageError> {
        let mut stores = self.stores.lock();
        if let Some(store) = stores.get(&group) {
            return Ok(store.clone());
        }
        let incarnation = self.shared.new_incarnation()?;
        self.shared.record_in_catalog(group, incarnation.number(), 0)?;
        let store = TabletStore::open(Arc::clone(&self.shared), group, RowLocation::unshared(incarnation))?;
        stores.insert(group, store.clone());
        Ok(store)
    }

    /// Returns the tablets that have a state on this server.
    pub fn tablets(&self) -> Vec<TabletId> {
        self.stores.lock().keys().filter_map(|group| group.tablet()).collect()
    }

    /// Returns whether the tablet has a state on this server.
    pub fn has_tablet(&self, tablet: TabletId) -> bool {
        self.has_group(tablet.group())
    }

    /// Returns whether the group has a state on this server.
    pub fn has_group(&self, group: GroupId) -> bool {
        self.stores.lock().contains_key(&group)
    }

    /// Returns the vote floor that this server recorded when it dropped its replica of the tablet.
    pub fn vote_floor(&self, tablet: TabletId) -> Option<Bytes> {
        self.shared.catalog.lock().vote_floors.get(&tablet.group()).cloned()
    }

    /// Drops a tablet's state and records `vote_floor` in its place, in one durable step.
    ///
    /// Existing handles then return [`StorageError::Dropped`], while an open `TabletSnapshot` stays readable.
    /// Compaction removes the rows later.
    pub fn drop_tablet(&self, tablet: TabletId, vote_floor: Bytes) -> Result<(), StorageError> {
        let mut stores = self.stores.lock();
        let Some(store) = stores.get(&tablet.group()) else { return Ok(()) };
        self.shared.change_catalog(|catalog| {
            catalog.groups.remove(&tablet.group());
            catalog.vote_floors.insert(tablet.group(), vote_floor);
        })?;
        store.end();
        stores.remove(&tablet.group());
        Ok(())
    }

    /// Returns whether a split has created this tablet here, but the tablet is not durable yet.
    pub fn is_being_born(&self, tablet: TabletId) -> bool {
        self.shared.pending_tablets.lock().contains(&tablet.group())
    }

    /// Returns a counter that increases whenever a tablet from a split becomes durable and can be opened.
    pub fn births(&self) -> tokio::sync::watch::Receiver<u64> {
        self.shared.durable_splits.subscribe()
    }

    /// Waits until the growing generation is full or an early ingestion is requested. The caller must then
    /// call [`Storage::ingest`].
    pub async fn wait_until_full(&self) {
        self.shared.budget.wait_until_full().await;
    }

    /// Waits until there may be work for `reclaim`: rows have been ingested since the last call, or scans
    /// have stepped over many tombstones and replaced versions.
    pub async fn wait_until_ingested(&self) {
        self.shared.ingested.notified().await;
    }

    /// Wakes all tasks that wait in [`TabletStore::room`]. Call it at shutdown, when no ingestion will make
    /// room.
    pub fn stop_waiting(&self) {
        self.shared.budget.close();
    }

    pub fn usage(&self) -> Usage {
        self.shared.budget.usage()
    }

    /// Estimates the bytes that compaction must write to catch up.
    pub fn compaction_debt_bytes(&self) -> u64 {
        self.shared.engine.debt_bytes()
    }

    /// Returns the total time by which the store has slowed writers, so that the disk keeps up.
    pub fn write_delay(&self) -> std::time::Duration {
        self.shared.throttle.total_delay()
    }

    /// Returns whether the store has slowed a writer in the last seconds.
    pub fn is_slowing_writes(&self) -> bool {
        self.shared.throttle.is_slowing()
    }

    /// Returns the format version of the catalog on disk.
    pub fn format_version(&self) -> u32 {
        self.shared.catalog.lock().format_version()
    }

    /// Returns the size of all engine files when [`Storage::reclaim`] last measured it. The value is cached,
    /// because measuring many files is slow.
    pub fn disk_bytes(&self) -> u64 {
        self.shared.files_bytes.load(Ordering::Relaxed)
    }

    /// Returns the free bytes on the disk. The server stops acknowledging writes well before the disk is
    /// full.
    pub fn free_bytes(&self) -> Result<u64, StorageError> {
        self.shared.engine.free_bytes()
    }
}

/// Opens every group in the catalog, and fails if one has fewer commits than the catalog counts (D3). A
/// tablet from a split that never became durable is removed from the catalog instead.
fn open_stores(
    shared: &Arc<Shared>,
    kept: Vec<(GroupId, RowLocation)>,
) -> Result<BTreeMap<GroupId, TabletStore>, StorageError> {
    let catalog = shared.catalog.lock().clone();
    let mut stores = BTreeMap::new();
    for (group, location) in kept {
        let is_shared = location.shared_rows().is_some();
        let store = TabletStore::open(Arc::clone(shared), group, location)?;
        if is_shared && store.applied().is_none() {
            // A split added this tablet to the catalog, but the process crashed before its rows were durable.
            // Replaying the parent's log repeats the split.
            shared.change_catalog(|catalog| {
                catalog.groups.remove(&group);
            })?;
            store.end();
            continue;
        }
        let (found, counted) = (store.commits(), catalog.groups.get(&group).map_or(0, |entry| entry.commits));
        if counted == ROWS_LOST {
            store
                .location()?
                .mark_unreadable(incarnation::Loss::permanent("its files are damaged or incomplete"));
        } else if found < counted {
            let reason = format!("group {group} has {found} commits, but {counted} were on disk before");
            return Err(shared.damaged_error(reason));
        }
        stores.insert(group, store);
    }
    Ok(stores)
}

fn location_of(entry: &CatalogEntry, incarnations: &Arc<Incarnations>) -> RowLocation {
    match &entry.rows {
        None => RowLocation::unshared(incarnations.keep(entry.incarnation)),
        Some(rows) => RowLocation::shared(
            incarnations.keep_part(entry.incarnation, Part::Own),
            incarnations.keep_part(rows.incarnation, Part::Slots(rows.slots.clone())),
        ),
    }
}

impl Shared {
    /// Returns the pressure on writers (see `throttle.rs`).
    fn pressure(&self) -> f64 {
        let Usage { growing_bytes, frozen_bytes, .. } = self.budget.usage();
        self.engine.pressure(growing_bytes + frozen_bytes).max(self.budget.pressure())
    }

    /// Lends the memory that the memtables do not use to the row cache. Their rows count twice, because
    /// ingesting and compacting them needs memory too.
    fn resize_row_cache(&self) {
        let Usage { growing_bytes, frozen_bytes, .. } = self.budget.usage();
        self.row_cache.set_borrowed(self.memtable_bytes.saturating_sub(2 * (growing_bytes + frozen_bytes)));
    }

    /// Allocates an incarnation number that was never used. The allocation is durable before any row is
    /// written under it, so that rows of an interrupted install cannot be mistaken for rows of the next one.
    fn new_incarnation(&self) -> Result<Arc<Incarnation>, StorageError> {
        let mut number = 0;
        self.change_catalog(|catalog| {
            catalog.incarnations += 1;
            number = catalog.incarnations;
        })?;
        Ok(self.incarnations.keep(number))
    }

    fn record_in_catalog(&self, group: GroupId, incarnation: u64, commits: u64) -> Result<(), StorageError> {
        self.change_catalog(|catalog| {
            catalog.groups.insert(group, CatalogEntry { incarnation, commits, rows: None });
        })
    }

    /// Applies `change` to the catalog, durably. After an error, the catalog in memory is unchanged.
    fn change_catalog(&self, change: impl FnOnce(&mut CatalogFile)) -> Result<(), StorageError> {
        let mut catalog = self.catalog.lock();
        let mut changed = catalog.clone();
        change(&mut changed);
        if changed != *catalog {
            in_place(|| self.engine.write_catalog(&changed.render()))?;
            *catalog = changed;
        }
        Ok(())
    }

    fn damaged_error(&self, why: String) -> StorageError {
        StorageError::Damaged { path: self.directory.clone(), why }
    }
}
