//! Implements the engine's snapshots. A snapshot *pins* the files that had its rows when it was taken, and
//! reads them directly. fjall's own snapshots are not used, because they also keep every later file of the
//! whole store.
//!
//! The code relies on this behaviour, verified in lsm-tree 3.1.14:
//!
//! - A table or blob file never changes. It is deleted when it is obsolete and its last handle is dropped.
//! - A manifest version has all of an ingestion or none of it, and lists newer runs of tables first.
//! - All blob files of a keyspace have the compression with which the keyspace was created.
//!
//! *Invariant:* a snapshot reads no key outside its ranges, because it may lack the files of such a key.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fjall::{AbstractTree, Keyspace, Slice};
use lsm_tree::merge::Merger;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{BlobFile, CompressionType, GlobalTableId, InternalValue, SeqNo, Table, ValueType};
use parking_lot::Mutex;

use super::repair::{self, blob_files};
use super::tree::overlapping;
use super::{bounds, look_up};
use crate::StorageError;
use crate::engine::{KeyRanges, Verifier, View, Visit};

/// The files of all snapshots. The files of a dropped snapshot stay here until the next [`Pins::trim`],
/// because deleting them takes too long for a thread that serves requests.
#[derive(Default)]
pub(crate) struct Pins(Mutex<Vec<Arc<PinnedFiles>>>);

impl Pins {
    /// Implements [`crate::engine::Engine::view_of`]. It reads no file.
    pub(crate) fn view(&self, rows: &Keyspace, ranges: KeyRanges) -> Box<dyn View> {
        let version = rows.tree.current_version();
        let pin = |run: &[Table]| {
            let tables = ranges.iter().flat_map(|range| overlapping(run, &range.start, &range.end));
            let mut tables: Vec<Table> = tables.cloned().collect();
            tables.dedup_by_key(|table| table.id());
            tables
        };
        let runs = version.iter_levels().flat_map(|level| level.iter()).map(|run| pin(run)).collect();
        let all = version.blob_files.clone();
        let blobs = Mutex::new(PinnedBlobs {
            list_all: Some(Box::new(move || all.iter().cloned().collect())),
            ..PinnedBlobs::default()
        });
        let files = Arc::new(PinnedFiles { ranges, runs, blobs, rows: rows.clone() });
        self.0.lock().push(files.clone());
        Box::new(Snapshot(files))
    }

    pub(crate) fn is_any_open(&self) -> bool {
        self.0.lock().iter().any(|files| Arc::strong_count(files) > 1)
    }

    /// Releases the files that no open snapshot can read. Returns the size of the obsolete files that are
    /// still pinned. Blocks while files are deleted.
    pub(crate) fn trim(&self, rows: &Keyspace) -> u64 {
        let (closed, open) = {
            let mut all = self.0.lock();
            let closed: Vec<_> = all.extract_if(.., |files| Arc::strong_count(files) == 1).collect();
            (closed, all.clone())
        };
        drop(closed);
        let version = rows.tree.current_version();
        // The sizes by id, so that a file of several snapshots counts once.
        let (mut tables, mut values) = (BTreeMap::new(), BTreeMap::new());
        for files in open {
            tables.extend(files.runs.iter().flatten().map(|table| (table.id(), table.metadata.file_size)));
            let mut blobs = files.blobs.lock();
            blobs.trim(&files.ranges, |id| version.blob_files.contains_key(id));
            values.extend(blobs.obsolete.iter().map(|(file, bytes)| (file.id(), *bytes)));
        }
        for table in version.iter_tables() {
            tables.remove(&table.id());
        }
        tables.values().chain(values.values()).sum()
    }
}

struct PinnedFiles {
    ranges: KeyRanges,
    /// The sorted runs of tables, newest first.
    runs: Vec<Vec<Table>>,
    blobs: Mutex<PinnedBlobs>,
    /// Keeps the directory locked until the files above are released. A reopened store may reuse their names.
    rows: Keyspace,
}

/// A snapshot starts with all blob files of the store, because it must read a file to learn the file's keys.
/// It does so when the file has become obsolete.
#[derive(Default)]
struct PinnedBlobs {
    /// Holds the engine's list, whose type is private, until the first trim copies it into `current`.
    list_all: Option<Box<dyn FnOnce() -> Vec<BlobFile> + Send>>,
    current: Vec<BlobFile>,
    /// The obsolete files that the snapshot may read, with their sizes.
    obsolete: Vec<(BlobFile, u64)>,
}

impl PinnedBlobs {
    fn trim(&mut self, ranges: &KeyRanges, is_current: impl Fn(u64) -> bool) {
        if let Some(list_all) = self.list_all.take() {
            self.current = list_all();
        }
        for file in self.current.extract_if(.., |file| !is_current(file.id())) {
            let is_needed = blob_files::first_and_last_key(file.path()).is_none_or(|(first, last)| {
                ranges.iter().any(|range| range.start[..] <= last[..] && first[..] < range.end[..])
            });
            if is_needed {
                let bytes = fs::metadata(file.path()).map_or(0, |metadata| metadata.len());
                self.obsolete.push((file, bytes));
            }
        }
    }
}

struct Snapshot(Arc<PinnedFiles>);

impl Snapshot {
    /// Returns the parts of `from..to` that are within the snapshot's ranges.
    fn parts<'k>(&'k self, from: &'k [u8], to: &'k [u8]) -> impl Iterator<Item = Range<&'k [u8]>> {
        let parts = self.0.ranges.iter().map(move |range| from.max(&range.start)..to.min(&range.end));
        parts.filter(|part| !part.is_empty())
    }

    fn runs_in(&self, part: &Range<&[u8]>) -> Vec<&[Table]> {
        self.0.runs.iter().map(|run| overlapping(run, part.start, part.end)).collect()
    }

    /// Visits the newest entry of each row in `from..to`, until `visit` returns false.
    fn visit_live(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&InternalValue) -> fjall::Result<bool>,
    ) -> fjall::Result<()> {
        for part in self.parts(from, to) {
            let (start, end) = bounds(part.start, part.end);
            let range = &(start.map(Slice::from), end.map(Slice::from));
            let runs = self.runs_in(&part).into_iter();
            let runs = runs.map(|run| run.iter().flat_map(move |table| table.range(range.clone())));
            let mut previous: Option<Slice> = None;
            // The newest version of a key comes first.
            for entry in Merger::new(runs.collect()) {
                let entry = entry?;
                let is_live = previous.as_ref() != Some(&entry.key.user_key) && !entry.is_tombstone();
                if is_live && !visit(&entry)? {
                    return Ok(());
                }
                previous = Some(entry.key.user_key);
            }
        }
        Ok(())
    }

    fn find(&self, key: &[u8]) -> fjall::Result<Option<Slice>> {
        // Appending a zero byte gives the next larger key.
        let (next, hash) = ([key, &[0]].concat(), BloomFilter::get_hash(key));
        for table in self.parts(key, &next).flat_map(|part| self.runs_in(&part)).flatten() {
            if let Some(entry) = table.get(key, SeqNo::MAX, hash)? {
                return (!entry.is_tombstone()).then(|| self.value_of(&entry)).transpose();
            }
        }
        Ok(None)
    }

    fn value_of(&self, entry: &InternalValue) -> fjall::Result<Slice> {
        if entry.key.value_type != ValueType::Indirection {
            return Ok(entry.value.clone());
        }
        let pointer = blob_files::ValuePointer::decode(&entry.value).ok_or_else(blob_files::damaged)?;
        let stored = pointer.read(&entry.key.user_key, &*self.open_blob_file(pointer.file)?)?;
        let separation = self.0.rows.config.kv_separation_opts.as_ref();
        match separation.map(|options| options.compression) {
            None | Some(CompressionType::None) => Ok(Slice::new(&stored)),
            Some(CompressionType::Lz4) => {
                let value = lz4_flex::block::decompress(&stored, pointer.counts.bytes as usize);
                // The conversion copies the value, which may be very large.
                drop(stored);
                Ok(value.map_err(|_| blob_files::damaged())?.into())
            }
        }
    }

    /// Uses the engine's cache of open files. The engine closes a file there when it deletes the file.
    fn open_blob_file(&self, id: u64) -> std::io::Result<Arc<File>> {
        let rows = &self.0.rows;
        let cache = rows.tree.tree_config().descriptor_table.as_ref();
        let global_id = GlobalTableId::from((rows.tree.id(), id));
        if let Some(file) = cache.and_then(|cache| cache.access_for_blob_file(&global_id)) {
            return Ok(file);
        }
        let file = Arc::new(File::open(blob_files::path_of(rows.path(), id))?);
        if let Some(cache) = cache {
            cache.insert_for_blob_file(global_id, file.clone());
        }
        Ok(file)
    }
}

impl View for Snapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        look_up(key, |key| self.find(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.visit_live(from, to, &mut |entry| Ok(visit(&entry.key.user_key, &self.value_of(entry)?)))
            .map_err(StorageError::engine("read a row"))
    }

    fn verify(&self, from: &[u8], to: &[u8], verifier: &mut dyn Verifier) -> Result<(), StorageError> {
        self.parts(from, to)
            .try_for_each(|part| repair::verify(self.0.rows.path(), &self.runs_in(&part), part, verifier))
            .map_err(StorageError::engine("verify a row"))
    }

    fn first_key(&self, from: &[u8], to: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let mut first = None;
        let visited = self.visit_live(from, to, &mut |entry| {
            first = Some(entry.key.user_key.to_vec());
            Ok(false)
        });
        visited.map(|()| first).map_err(StorageError::engine("read a key"))
    }
}
