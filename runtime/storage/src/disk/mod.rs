//! Implements [`Engine`] with fjall. There is one keyspace, which is filled only by ingestion, so fjall's
//! journal stays empty. The catalog is a small file next to fjall's directory, and is replaced by a rename.
//!
//! The code relies on this behaviour, verified in fjall 3.1.14 and lsm-tree 3.1.14:
//!
//! - An ingestion writes tables and blob files, and syncs each of them. It then registers them all in one new
//!   version of the manifest, which is synced before `finish` returns.
//! - Files that were not registered are removed when the tree is opened.
//! - All rows of an ingestion have one sequence number. So a later ingestion wins, and a snapshot sees all of
//!   an ingestion or none of it.
//! - Keys must be written in ascending order. Otherwise the engine panics.
//! - `drop_range` leaves counts of deleted blob files behind, which are harmless until their ids are used
//!   again after a restart. `repair/` removes them before the engine opens.

mod compaction;
pub(super) mod database;
mod entries;
mod levels;
mod migrate;
mod pinned;
pub(super) mod repair;
mod tree;

use std::fs::{self, File};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkc_cluster::control::StateSize;
use dkc_platform::durable_file;
use dkc_platform::retry::Retry;
use fjall::{AbstractTree, Database, Keyspace};
use lsm_tree::Guard;
use parking_lot::Mutex;

use crate::engine::{Engine, EntryCounts, IngestedRow, Ingestion, KeyRanges, Sizes, View, Visit, VisitEntry};
use crate::incarnation::Incarnations;
use crate::space::reclaim::is_merged_at_once;
use crate::{CatalogFile, MayLoseRows, StorageError, StorageOptions};
use compaction::Compactor;
use database::{
    CompactionRules, ENGINE_DIRECTORY, ROWS_KEYSPACE, open_database, read_catalog, rows_keyspace,
    write_catalog,
};
use entries::{LiveRows, live_rows};
use pinned::Pins;
use tree::VALUES_DIRECTORY;

/// The longest key. The engine panics on a longer one, even in a read.
const KEY_MAX_BYTES: usize = u16::MAX as usize;
/// Values below this size are copied when they are read. Larger values share the engine's buffer.
const COPY_BELOW_BYTES: usize = 4096;
/// Loading a larger value can take long enough to delay heartbeats.
const QUICK_VALUE_MAX_BYTES: usize = 8 * 1024 * 1024;
/// How long after the last use of a large value lookups count as slow.
const LARGE_VALUES_EXPECTED: Duration = Duration::from_secs(600);
/// The longest time that an ingestion waits for compaction at full pressure. It then proceeds, because a full
/// disk can stop compaction, and only an ingestion lets the log shrink.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(20);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The length of the loader thread's queue. To bound memory, only one batch of rows waits while another is
/// written.
const LOADER_QUEUE_LENGTH: usize = 1;

/// Creates the directory, or converts it from format 1 if necessary, and checks the engine's files. Returns
/// the text of the catalog.
pub(crate) fn prepare(
    directory: &Path,
    options: &StorageOptions,
    may_lose: MayLoseRows<'_>,
) -> Result<String, StorageError> {
    fs::create_dir_all(directory).map_err(StorageError::io("make", directory))?;
    if let Some(text) = read_catalog(directory)? {
        let mut catalog = CatalogFile::parse(&migrate::take_over(directory, text, options)?, directory)?;
        repair::check(directory, &mut catalog, may_lose)?;
        return Ok(catalog.render());
    }
    if repair::exists(&directory.join(ENGINE_DIRECTORY))? {
        let why = "there are rows but no catalog that lists their groups".to_owned();
        return Err(StorageError::Damaged { path: directory.into(), why });
    }
    // Write the catalog before the engine's directory exists. After a crash, a directory of the engine
    // without a catalog would count as damage.
    let text = CatalogFile::default().render();
    write_catalog(directory, &text)?;
    Ok(text)
}

pub(crate) fn open(
    directory: &Path,
    options: &StorageOptions,
    incarnations: Arc<Incarnations>,
) -> Result<Arc<dyn Engine>, StorageError> {
    Ok(Arc::new(open_fjall(directory, options, incarnations)?))
}

fn open_fjall(
    directory: &Path,
    options: &StorageOptions,
    incarnations: Arc<Incarnations>,
) -> Result<Fjall, StorageError> {
    let database = open_database(directory, options, Some(CompactionRules { incarnations }))?;
    // A crash during the conversion from format 1 may have left old keyspaces.
    migrate::remove_keyspaces(&database, |name| name != ROWS_KEYSPACE)?;
    let rows = rows_keyspace(&database)?;
    // Neither the engine nor the log syncs the names of the directories that it creates.
    for created in [rows.path(), &directory.join(ENGINE_DIRECTORY), directory] {
        durable_file::sync_directory_of(created).map_err(StorageError::io("sync the parent of", created))?;
    }
    let compactor = Arc::new(Compactor::new(rows));
    let running = compactor.clone();
    let thread = std::thread::Builder::new().name("state-compact".into()).spawn(move || running.run());
    Ok(Fjall {
        pins: Pins::default(),
        thread: Some(thread.map_err(StorageError::io("start a thread for", "the state store"))?),
        compactor,
        directory: directory.into(),
        large_values: Arc::default(),
        _database: database,
    })
}

struct Fjall {
    pins: Pins,
    compactor: Arc<Compactor>,
    thread: Option<JoinHandle<()>>,
    directory: PathBuf,
    large_values: Arc<LargeValues>,
    _database: Database,
}

impl Drop for Fjall {
    fn drop(&mut self) {
        self.compactor.close();
        // A panic of the thread has been reported already.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Records whether a large value has been written or read recently. A lookup learns the size of a value only
/// by loading it, so any later one may be slow.
#[derive(Default)]
struct LargeValues {
    /// Whether `expected_until` is set, so that a store with small values needs no lock.
    is_set: AtomicBool,
    expected_until: Mutex<Option<Instant>>,
}

impl LargeValues {
    fn note(&self, value: Option<&Bytes>) {
        if value.is_some_and(|value| value.len() > QUICK_VALUE_MAX_BYTES) {
            let mut until = self.expected_until.lock();
            *until = Some(Instant::now() + LARGE_VALUES_EXPECTED);
            self.is_set.store(true, Ordering::Relaxed);
        }
    }

    fn are_expected(&self, now: impl FnOnce() -> Instant) -> bool {
        self.is_set.load(Ordering::Relaxed) && {
            let mut until = self.expected_until.lock();
            *until = until.filter(|until| now() < *until);
            self.is_set.store(until.is_some(), Ordering::Relaxed);
            until.is_some()
        }
    }
}

impl View for Fjall {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        look_up(key, |key| self.compactor.tree.get(key))
            .inspect(|value| self.large_values.note(value.as_ref()))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        visit_all(&self.compactor.tree, live_rows(self.rows(), bounds(from, to)), visit)
    }

    fn scan_entries(&self, from: &[u8], to: &[u8], visit: VisitEntry<'_>) -> Result<(), StorageError> {
        entries::scan(&self.compactor.tree, from, to, visit).map_err(StorageError::engine("read a row"))
    }

    fn first_key(&self, from: &[u8], to: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        first_key(live_rows(self.rows(), bounds(from, to))).map_err(self.fatal_error("read a key"))
    }
}

fn first_key(mut rows: LiveRows) -> fjall::Result<Option<Vec<u8>>> {
    rows.next().map(|row| Ok(row.key()?.to_vec())).transpose()
}

/// Looks up a key. A key that is too long to be stored is reported as absent, because the engine would panic
/// on it.
fn look_up(
    key: &[u8],
    get: impl FnOnce(&[u8]) -> fjall::Result<Option<fjall::Slice>>,
) -> Result<Option<Bytes>, StorageError> {
    if key.len() > KEY_MAX_BYTES {
        return Ok(None);
    }
    Ok(get(key).map_err(StorageError::engine("read a row"))?.map(to_bytes))
}

/// Returns bounds that the engine accepts and that select the same rows as `from..to`. No stored key sorts
/// between an overlong key and its longest storable prefix.
fn bounds<'k>(from: &'k [u8], to: &'k [u8]) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    let prefix = |key: &'k [u8]| (key.len() > KEY_MAX_BYTES).then(|| &key[..KEY_MAX_BYTES]);
    let start = prefix(from).map_or(Bound::Included(from), Bound::Excluded);
    (start, prefix(to).map_or(Bound::Excluded(to), Bound::Included))
}

fn visit_all(tree: &tree::Tree, rows: LiveRows, visit: Visit<'_>) -> Result<(), StorageError> {
    for pair in rows {
        let (key, value) =
            pair.into_inner().map_err(|error| StorageError::engine("read a row")(error.into()))?;
        tree.check_length(&key, &value).map_err(StorageError::engine("read a row"))?;
        if !visit(&key, &value) {
            break;
        }
    }
    Ok(())
}

/// Converts a value. A small value is a slice of a larger block, so it is copied to let the block be freed.
fn to_bytes(value: fjall::Slice) -> Bytes {
    if value.len() < COPY_BELOW_BYTES { Bytes::copy_from_slice(&value) } else { Bytes::from_owner(value) }
}

impl Engine for Fjall {
    fn view(&self) -> Box<dyn View> {
        self.view_of(std::iter::once(Vec::new()..vec![u8::MAX; KEY_MAX_BYTES + 1]).collect())
    }

    fn view_of(&self, ranges: KeyRanges) -> Box<dyn View> {
        self.pins.view(self.rows(), ranges)
    }

    fn begin(&self) -> Result<Box<dyn Ingestion>, StorageError> {
        self.wait_for_compaction()?;
        Ok(Box::new(TableLoader::begin(self.compactor.clone(), self.large_values.clone())?))
    }

    fn forget(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError> {
        self.compactor.forget(from.to_vec()..to.to_vec()).map_err(self.fatal_error("forget rows"))
    }

    fn write_catalog(&self, text: &str) -> Result<(), StorageError> {
        write_catalog(&self.directory, text)
    }

    fn free_bytes(&self) -> Result<u64, StorageError> {
        self.compactor.tree.free_bytes()
    }

    fn trim_pinned(&self) -> u64 {
        self.pins.trim(self.rows())
    }

    fn sizes(&self) -> Result<Sizes, StorageError> {
        let tables_bytes = self.compactor.tree.shape().total_bytes();
        let values_bytes = self.rows().disk_space().saturating_sub(tables_bytes);
        let files_bytes = self.compactor.tree.files_bytes()?;
        Ok(Sizes { files_bytes, tables_bytes, values_bytes })
    }

    fn entry_counts(&self) -> EntryCounts {
        EntryCounts {
            all: self.rows().approximate_len() as u64,
            tombstones: self.rows().tree.tombstone_count(),
        }
    }

    fn is_pinned(&self) -> bool {
        let room_bytes = || 2 * self.rows().disk_space().min(StateSize::COMPACTION_RESERVE_BYTES.1);
        self.pins.is_any_open() && self.free_bytes().is_ok_and(|free_bytes| free_bytes < room_bytes())
    }

    fn merge(&self, is_awaited: bool) -> Result<(), StorageError> {
        self.compactor.merge(is_awaited).map_err(self.fatal_error("compact"))
    }

    fn is_merging(&self) -> bool {
        self.compactor.is_sweeping()
    }

    fn merge_further(&self, is_awaited: bool) -> Result<(), StorageError> {
        self.compactor.sweep(is_awaited).map_err(self.fatal_error("compact"))
    }

    fn compact_early(&self) -> Result<(), StorageError> {
        if !is_merged_at_once(self.compactor.tree.shape().total_bytes()) {
            return Ok(());
        }
        self.compactor.catch_up().map_err(self.fatal_error("compact"))
    }

    fn debt_bytes(&self) -> u64 {
        self.compactor.debt_bytes()
    }

    fn pressure(&self, memory_bytes: u64) -> f64 {
        self.compactor.pressure(memory_bytes)
    }

    fn may_block(&self) -> bool {
        self.compactor.tree.may_block() || self.large_values.are_expected(Instant::now)
    }

    fn release(&self) -> Result<(), StorageError> {
        self.compactor.release().map_err(self.fatal_error("compact"))
    }
}

impl Fjall {
    fn rows(&self) -> &Keyspace {
        &self.compactor.tree.rows
    }

    /// Converts an error after which the process ends. Its cause may be a damaged table, on which the engine
    /// would fail again, so the next start is asked to check all tables. A failed background compaction only
    /// shows as a poisoned engine.
    fn fatal_error(&self, step: &'static str) -> impl FnOnce(fjall::Error) -> StorageError {
        move |source| {
            let is_poisoned = matches!(source, fjall::Error::Poisoned);
            let error = StorageError::engine(step)(source);
            if is_poisoned || error.is_lost_data() {
                repair::request_check(&self.directory);
            }
            error
        }
    }

    fn wait_for_compaction(&self) -> Result<(), StorageError> {
        let mut retry = Retry::within(COMPACTION_WAIT_MAX, COMPACTION_POLL_INTERVAL);
        loop {
            if self.compactor.has_failed() {
                return Err(self.fatal_error("compact")(fjall::Error::Poisoned));
            }
            if self.pressure(0) < 1.0 || !retry.pause_blocking() {
                return Ok(());
            }
        }
    }
}

/// A message for the loader thread. Without `End`, the tables are not registered, and the engine removes them
/// when it is next opened.
enum Piece {
    Rows(Vec<IngestedRow>),
    End,
}

/// An ingestion in progress. fjall's ingestion borrows the keyspace, so it runs on a loader thread that owns
/// a handle to the keyspace.
struct TableLoader {
    large_values: Arc<LargeValues>,
    pieces: Option<SyncSender<Piece>>,
    loader: Option<JoinHandle<Result<(), StorageError>>>,
}

impl TableLoader {
    fn begin(compactor: Arc<Compactor>, large_values: Arc<LargeValues>) -> Result<TableLoader, StorageError> {
        let (pieces, receiver) = sync_channel(LOADER_QUEUE_LENGTH);
        let loader = std::thread::Builder::new()
            .name("state-ingest".into())
            .spawn(move || load(&compactor, &receiver))
            .map_err(StorageError::io("start a thread for", "the state store"))?;
        Ok(TableLoader { large_values, pieces: Some(pieces), loader: Some(loader) })
    }

    fn send(&mut self, piece: Piece) -> Result<(), StorageError> {
        let is_taken = self.pieces.as_ref().is_some_and(|pieces| pieces.send(piece).is_ok());
        // The loader thread only ends early after an error.
        if is_taken { Ok(()) } else { self.join().and(Err(loader_ended())) }
    }

    fn join(&mut self) -> Result<(), StorageError> {
        self.pieces = None;
        self.loader.take().map_or(Ok(()), |loader| loader.join().unwrap_or_else(|_| Err(loader_ended())))
    }
}

fn loader_ended() -> StorageError {
    StorageError::InstallFailed("the loader has ended".into())
}

fn load(compactor: &Compactor, pieces: &Receiver<Piece>) -> Result<(), StorageError> {
    let rows = &compactor.tree.rows;
    let error = || StorageError::engine("ingest rows");
    let mut ingestion = rows.start_ingestion().map_err(error())?;
    loop {
        match pieces.recv() {
            Ok(Piece::Rows(piece)) => {
                for (key, value) in piece {
                    match value {
                        Some(value) => ingestion.write(key, value.as_ref()).map_err(error())?,
                        None => ingestion.write_tombstone(key).map_err(error())?,
                    }
                }
            }
            Ok(Piece::End) => break,
            Err(_) => return Ok(()),
        }
    }
    // The engine syncs its blob files, but not their directory. Sync the directory before the manifest refers
    // to the files.
    let blobs = rows.path().join(VALUES_DIRECTORY);
    let synced = File::open(&blobs).and_then(|directory| directory.sync_all());
    synced.map_err(StorageError::io("sync", blobs))?;
    compactor.tree.change(|_| ingestion.finish()).map_err(error())?;
    compactor.notify();
    Ok(())
}

impl Ingestion for TableLoader {
    fn write(&mut self, rows: Vec<IngestedRow>) -> Result<(), StorageError> {
        rows.iter().for_each(|(_, value)| self.large_values.note(value.as_ref()));
        self.send(Piece::Rows(rows))
    }

    fn finish(mut self: Box<Self>) -> Result<(), StorageError> {
        self.send(Piece::End)?;
        self.join()
    }
}

impl Drop for TableLoader {
    fn drop(&mut self) {
        if let Err(error) = self.join() {
            tracing::warn!(%error, "an abandoned ingestion");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::incarnation::{Incarnation, number_of, prefix};
    use super::*;

    const ROWS: u32 = 500;

    struct TestEngine {
        _directory: tempfile::TempDir,
        incarnations: Arc<Incarnations>,
        engine: Fjall,
    }

    fn open_new() -> TestEngine {
        open_at(tempfile::tempdir().unwrap())
    }

    fn open_at(directory: tempfile::TempDir) -> TestEngine {
        let (options, incarnations) = (StorageOptions::default(), Arc::new(Incarnations::default()));
        prepare(directory.path(), &options, &|_| false).unwrap();
        let engine = open_fjall(directory.path(), &options, incarnations.clone()).unwrap();
        TestEngine { _directory: directory, incarnations, engine }
    }

    impl TestEngine {
        /// Writes rows for all these incarnations in one ingestion. Every tenth value is large.
        fn ingest(&self, incarnations: &[Arc<Incarnation>]) {
            let mut ingestion = self.engine.begin().unwrap();
            for incarnation in incarnations {
                let length = |row: u32| if row.is_multiple_of(10) { 8_000 } else { 50 };
                let row = |row: u32| {
                    (incarnation.key(&row.to_be_bytes()), Some(Bytes::from(vec![row as u8; length(row)])))
                };
                ingestion.write((0..ROWS).map(row).collect()).unwrap();
            }
            ingestion.finish().unwrap();
        }

        fn view(&self) -> Box<dyn View> {
            self.engine.view()
        }

        fn forget_ended(&self) {
            for (first, last) in self.incarnations.take_ended() {
                self.engine.forget(&prefix(first), &prefix(last + 1)).unwrap();
            }
            self.engine.compactor.catch_up().unwrap();
        }
    }

    #[test]
    fn lookups_may_block_for_a_while_after_the_use_of_a_large_value() {
        let test = open_new();
        let has_large_values = || {
            let large_values = &test.engine.large_values;
            let are_expected = large_values.are_expected(Instant::now);
            assert!(!large_values.are_expected(|| Instant::now() + LARGE_VALUES_EXPECTED));
            assert!(!large_values.are_expected(Instant::now));
            are_expected
        };
        for (bytes, want) in [(QUICK_VALUE_MAX_BYTES, false), (QUICK_VALUE_MAX_BYTES + 1, true)] {
            let mut ingestion = test.engine.begin().unwrap();
            ingestion.write(vec![(b"row".to_vec(), Some(vec![0; bytes].into()))]).unwrap();
            ingestion.finish().unwrap();
            assert!(!want || test.engine.may_block());
            assert_eq!(has_large_values(), want);
            test.engine.get(b"row").unwrap();
            assert_eq!(has_large_values(), want);
        }
    }

    /// Returns the number of rows of each incarnation.
    fn row_counts(view: &dyn View) -> Vec<(u64, u32)> {
        let mut counts = BTreeMap::new();
        view.scan(&prefix(0), &[0xFF], &mut |key, value| {
            let row = u32::from_be_bytes(*key[8..].first_chunk().unwrap());
            assert!(value.iter().all(|byte| *byte == row as u8));
            *counts.entry(number_of(key).unwrap()).or_default() += 1;
            true
        })
        .unwrap();
        counts.into_iter().collect()
    }

    #[test]
    fn compaction_removes_only_the_rows_of_forgotten_incarnations() {
        let place = open_new();
        let mut held: Vec<_> = (1..=3).map(|number| place.incarnations.keep(number)).collect();
        place.ingest(&held);
        let before = place.view();
        held.remove(1).forget();
        place.forget_ended();
        place.engine.merge(true).unwrap();
        assert_eq!(row_counts(&place.engine), [(1, ROWS), (3, ROWS)]);
        assert_eq!(row_counts(&*before), [(1, ROWS), (2, ROWS), (3, ROWS)], "a view is of its moment");
    }

    #[test]
    fn every_view_stays_readable_while_it_is_held() {
        // A store that was closed without a row reopens at the lowest sequence number.
        let TestEngine { _directory: directory, engine, .. } = open_new();
        drop(engine);
        let place = open_at(directory);
        let held: Vec<_> = (1..=12).map(|number| place.incarnations.keep(number)).collect();
        let mut views = vec![(0, place.view())];
        for (one, count) in held.iter().zip(1..) {
            place.ingest(std::slice::from_ref(one));
            views.push((count, place.view()));
        }
        while views.len() > 1 {
            place.ingest(&held[..1]);
            place.engine.merge(true).unwrap();
            for (count, view) in &views {
                let want: Vec<(u64, u32)> = (1..=*count).map(|number| (number, ROWS)).collect();
                assert_eq!(row_counts(&**view), want);
            }
            views.remove(1);
        }
    }

    #[test]
    fn unreferenced_tables_are_deleted_without_a_compaction() {
        let place = open_new();
        let (first, second) = (place.incarnations.keep(1), place.incarnations.keep(2));
        place.ingest(std::slice::from_ref(&first));
        place.ingest(std::slice::from_ref(&second));
        second.forget();
        drop(second);
        place.forget_ended();
        assert_eq!(row_counts(&place.engine), [(1, ROWS)]);
    }

    #[test]
    fn an_abandoned_ingestion_leaves_no_files() {
        let place = open_new();
        let first = place.incarnations.keep(1);
        let mut ingestion = place.engine.begin().unwrap();
        ingestion.write(vec![(first.key(b"row"), Some(Bytes::from_static(b"value")))]).unwrap();
        drop(ingestion);
        assert_eq!(row_counts(&place.engine), []);
        place.ingest(&[first]);
        assert_eq!(row_counts(&place.engine), [(1, ROWS)]);
    }
}
