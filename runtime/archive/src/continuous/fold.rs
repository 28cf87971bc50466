//! Applies the changes up to a moment to a base, and writes the result as a backup.
//!
//! The changes are spread over temporary files by the hash of their key, and so are the base's records of
//! those keys. Each file is then folded in memory. The other records of the base are copied. Memory therefore
//! holds eight bytes for each changed key, and the values of one file.
//!
//! The result gets a new file whenever the namespace changes, and a restore has a fixed cost for each file.
//! The copied records and the folded values are therefore both written in the order of their namespaces.
//!
//! A swap moves no data. The edits of a value are filed under its origin ([`Swaps`]), and the value gets its
//! key when it is written. Only that key decides whether the value is selected.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::ordering::Order;
use dkc_cluster::control::SnapshotPage;
use dkc_cluster::feed::FeedPosition;
use dkc_cluster::ring::slot_of;
use dkc_kv::Key;
use dkc_kv::change::{Change, Edit, KeyValue, Slots, Swaps};
use dkc_kv::codec::{pack, unpack};
use dkc_kv::layout::RECORDS;
use dkc_platform::durable_file;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::records::{edit_of, records_of};
use super::{Run, SegmentName, map_concurrently};
use crate::seal::Identities;
use crate::store::Store;
use crate::{ArchiveError, Backup, FILE_MODE, Selection, TabletWriter};

const SPOOL_FILES: u64 = 128;

/// The inputs of a restore to a moment.
pub struct Fold<'a> {
    /// One of the run's bases. It must be unlocked.
    pub base: &'a Backup,
    pub run: &'a Run,
    /// The directory of the run's segments.
    pub store: &'a dyn Store,
    pub identities: Option<&'a Identities>,
    pub selection: Selection<'a>,
    /// The wanted moment, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Receives the number of finished files and the total number. If it returns false, the fold stops.
    pub on_progress: &'a dyn Fn(u64, u64) -> bool,
}

/// The outcome of a fold.
#[derive(Debug, Default)]
pub struct Folded {
    /// The latest moment with a known state that is not after the wanted one.
    pub moment_ms: u64,
    /// The keys that are left out, because a change did not fit their value.
    pub misfits: Vec<Key>,
}

/// The flushes of each namespace and range of slots, each with the number of the last one.
#[derive(Default)]
struct Flushes(BTreeMap<Namespace, BTreeMap<Slots, u64>>);

impl Flushes {
    /// Returns whether the change with this number was flushed later. The base has the number 0.
    fn is_flushed_later(&self, key: &Key, number: u64) -> bool {
        self.0.get(&key.namespace).is_some_and(|ranges| {
            let slot = slot_of(&key.namespace, &key.bytes).0;
            ranges.iter().any(|(slots, last)| *last > number && slots.contains(slot))
        })
    }
}

/// Creates a file and removes its name, so that no decrypted data outlives the process.
fn temporary_file(path: &Path) -> io::Result<BufWriter<File>> {
    durable_file::create_new(path, FILE_MODE)?;
    let file = File::options().read(true).write(true).open(path);
    fs::remove_file(path)?;
    Ok(BufWriter::new(file?))
}

fn temporary_path(directory: &Path) -> PathBuf {
    directory.join(format!(".spool-{}", uuid::Uuid::new_v4()))
}

/// Writes an item to a temporary file, and returns the number of bytes that it takes there.
fn write_item(to: &mut BufWriter<File>, item: &impl Serialize) -> io::Result<u64> {
    let packed = pack(item);
    let length = (packed.len() as u64).to_le_bytes();
    to.write_all(&length)?;
    to.write_all(&packed)?;
    Ok((length.len() + packed.len()) as u64)
}

fn read_item<T: DeserializeOwned>(from: &mut BufReader<File>) -> io::Result<T> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    let mut packed = vec![0; u64::from_le_bytes(length) as usize];
    from.read_exact(&mut packed)?;
    unpack(&packed, "edit").map_err(io::Error::other)
}

/// Temporary files of numbered edits.
struct Spool {
    path: PathBuf,
    files: Vec<BufWriter<File>>,
}

impl Spool {
    fn new(directory: &Path) -> Result<Spool, ArchiveError> {
        let path = temporary_path(directory);
        let files = (0..SPOOL_FILES).map(|_| temporary_file(&path)).collect::<Result<_, _>>();
        Ok(Spool { files: files.map_err(ArchiveError::file("create", &path))?, path })
    }

    fn push(&mut self, number: u64, key: &Key, edit: &Edit) -> Result<(), ArchiveError> {
        let file = &mut self.files[(key.fingerprint() % SPOOL_FILES) as usize];
        let written = write_item(file, &(number, key, edit));
        written.map(drop).map_err(|source| ArchiveError::file("write", &self.path)(source))
    }

    /// Passes on the edits of the last file in their order, and closes it.
    fn drain_last_file(&mut self, mut take: impl FnMut(u64, Key, Edit)) -> Result<(), ArchiveError> {
        let Some(file) = self.files.pop() else { return Ok(()) };
        let read = || -> io::Result<()> {
            let mut from = BufReader::new(file.into_inner()?);
            from.rewind()?;
            while !from.fill_buf()?.is_empty() {
                let (number, key, edit) = read_item(&mut from)?;
                take(number, key, edit);
            }
            Ok(())
        };
        read().map_err(ArchiveError::file("read", &self.path))
    }
}

/// A temporary file of folded values, which are read back in the order of their namespaces.
struct FoldedValues {
    path: PathBuf,
    file: BufWriter<File>,
    length_bytes: u64,
    /// The stretches of the file for each namespace, each with its offset and its number of values.
    extents: BTreeMap<Namespace, Vec<(u64, u64)>>,
    last_namespace: Option<Namespace>,
}

impl FoldedValues {
    fn new(directory: &Path) -> Result<FoldedValues, ArchiveError> {
        let path = temporary_path(directory);
        let file = temporary_file(&path).map_err(ArchiveError::file("create", &path))?;
        Ok(FoldedValues { path, file, length_bytes: 0, extents: BTreeMap::new(), last_namespace: None })
    }

    fn push(&mut self, namespace: Namespace, key: &Bytes, value: KeyValue) -> Result<(), ArchiveError> {
        let is_continued = self.last_namespace.replace(namespace.clone()).as_ref() == Some(&namespace);
        let extents = self.extents.entry(namespace).or_default();
        match extents.last_mut().filter(|_| is_continued) {
            Some((_, values)) => *values += 1,
            None => extents.push((self.length_bytes, 1)),
        }
        let written = write_item(&mut self.file, &(key, value.into_edits()));
        self.length_bytes += written.map_err(|source| ArchiveError::file("write", &self.path)(source))?;
        Ok(())
    }

    fn write(self, to: &mut TabletWriter<'_>) -> Result<(), ArchiveError> {
        let FoldedValues { path, file, extents, .. } = self;
        let failed = |source: io::Error| ArchiveError::file("read", &path)(source);
        let mut from = BufReader::new(file.into_inner().map_err(|error| failed(error.into_error()))?);
        for (namespace, extents) in extents {
            let mut page = SnapshotPage { namespace, records: Vec::new(), next: None };
            for (offset, values) in extents {
                from.seek(SeekFrom::Start(offset)).map_err(failed)?;
                for _ in 0..values {
                    let (key, edits): (Bytes, Vec<Edit>) = read_item(&mut from).map_err(failed)?;
                    page.records = records_of(&key, edits);
                    to.take(&page)?;
                }
            }
        }
        Ok(())
    }
}

/// The changes after the base, up to the moment.
struct ChangesAfterBase {
    spool: Spool,
    /// The fingerprints of the changed keys.
    keys: HashSet<u64>,
    swaps: Swaps,
    flushes: Flushes,
    count: u64,
}

impl Fold<'_> {
    /// Writes the selected records. `scratch` is a local directory for temporary files.
    pub fn write(&self, scratch: &Path, to: &mut TabletWriter<'_>) -> Result<Folded, ArchiveError> {
        let segments = self.segments()?;
        let total = (segments.len() + self.base.manifest.chunks.len()) as u64 + SPOOL_FILES;
        let mut done = 0;
        let mut advance = || {
            done += 1;
            let stopped =
                || ArchiveError::file("read", &self.store.path(""))(io::ErrorKind::Interrupted.into());
            (self.on_progress)(done, total).then_some(()).ok_or_else(stopped)
        };
        let mut later = ChangesAfterBase {
            spool: Spool::new(scratch)?,
            keys: HashSet::new(),
            swaps: Swaps::default(),
            flushes: Flushes::default(),
            count: 0,
        };
        let moment_ms = self.spool_changes(segments, &mut later, &mut advance)?;
        let mut earlier = self.copy_base(scratch, &later, to, &mut advance)?;
        let (mut folded, mut misfits) = (FoldedValues::new(scratch)?, Vec::new());
        for _ in 0..SPOOL_FILES {
            // `None` stands for a value that is unknown until a change replaces it.
            let mut values: BTreeMap<(Namespace, Bytes), Option<KeyValue>> = BTreeMap::new();
            let mut apply = |number, origin: Key, edit: Edit| {
                let key = later.swaps.holder(&origin).clone();
                if !self.has_key(&key) || later.flushes.is_flushed_later(&key, number) {
                    return;
                }
                let value =
                    values.entry((key.namespace, key.bytes)).or_insert_with(|| Some(KeyValue::default()));
                let mut next = value.take().unwrap_or_default();
                *value = next.apply(edit).ok().map(|()| next);
            };
            earlier.drain_last_file(&mut apply)?;
            later.spool.drain_last_file(&mut apply)?;
            for ((namespace, bytes), value) in values {
                match value {
                    Some(value) => folded.push(namespace, &bytes, value)?,
                    None => misfits.push(Key { namespace, bytes }),
                }
            }
            advance()?;
        }
        folded.write(to)?;
        Ok(Folded { moment_ms, misfits })
    }

    /// Every selection includes the layout record, which tells a restore the twin that has the data.
    fn has_namespace(&self, namespace: &Namespace) -> bool {
        self.selection.has_namespace(namespace) || namespace.as_str() == RECORDS
    }

    fn has_key(&self, key: &Key) -> bool {
        self.selection.has_key(&key.bytes) || key.namespace.as_str() == RECORDS
    }

    fn position(&self) -> FeedPosition {
        self.base.manifest.position.as_deref().and_then(FeedPosition::of_word).unwrap_or_default()
    }

    /// Returns the segments between the base and the moment.
    fn segments(&self) -> Result<&[SegmentName], ArchiveError> {
        let all = &self.run.segments;
        let mut first = self.run.segments_before(&self.base.manifest);
        if first > 0
            && !all[first].open(self.store).is_ok_and(|opened| self.position().is_at_least(&opened.start))
        {
            first = 0;
        }
        Ok(&all[first..all.partition_point(|name| name.from_ms < self.at_ms).max(first)])
    }

    /// Returns the moment that the changes lead to.
    fn spool_changes(
        &self,
        segments: &[SegmentName],
        later: &mut ChangesAfterBase,
        advance: &mut dyn FnMut() -> Result<(), ArchiveError>,
    ) -> Result<u64, ArchiveError> {
        let (position, mut moment_ms) = (self.position(), self.base.manifest.taken_at_ms);
        let mut previous_end = None;
        let (store, identities) = (self.store, self.identities);
        // An idle segment is not read, because it may have been replaced.
        let read = |name: SegmentName| (!name.is_idle).then(|| name.read_with_retries(store, identities));
        for (name, segment) in map_concurrently(segments, read) {
            advance()?;
            let Some(segment) = segment.transpose()? else {
                (moment_ms, previous_end) = (moment_ms.max(name.to_ms.min(self.at_ms)), None);
                continue;
            };
            if previous_end.replace(segment.end().clone()).is_some_and(|end| end != segment.start) {
                return Err(name.damaged_error(self.store, "it does not continue the segment before it"));
            }
            for step in segment.steps {
                if step.marker.time_ms > self.at_ms {
                    // Without changes, the state stays the same up to the next marker.
                    if step.entries.is_empty() {
                        moment_ms = moment_ms.max(self.at_ms);
                    }
                    break;
                }
                moment_ms = moment_ms.max(step.marker.time_ms);
                for change in step.entries.into_iter().flat_map(|entry| position.later_changes(entry)) {
                    self.spool(change, later)?;
                }
            }
        }
        Ok(moment_ms)
    }

    fn spool(&self, change: Change, later: &mut ChangesAfterBase) -> Result<(), ArchiveError> {
        later.count += 1;
        match change {
            Change::Flush(namespace, slots) => {
                later.flushes.0.entry(namespace).or_default().insert(slots, later.count);
            }
            Change::Key(key, _) if !self.has_namespace(&key.namespace) => {}
            Change::Key(key, Edit::Swap(bytes)) => {
                let other = Key { namespace: key.namespace.clone(), bytes };
                later.keys.extend([key.fingerprint(), other.fingerprint()]);
                later.swaps.swap(&key, &other);
            }
            // The changes of unselected keys are kept too, because a later swap may move such a key's value
            // to a selected key.
            Change::Key(key, edit) => {
                later.keys.insert(key.fingerprint());
                later.spool.push(later.count, later.swaps.origin(&key), &edit)?;
            }
        }
        Ok(())
    }

    /// Copies the records that have not changed, and returns the others.
    fn copy_base(
        &self,
        scratch: &Path,
        later: &ChangesAfterBase,
        to: &mut TabletWriter<'_>,
        advance: &mut dyn FnMut() -> Result<(), ArchiveError>,
    ) -> Result<Spool, ArchiveError> {
        let mut changed = Spool::new(scratch)?;
        // The sort is stable, so the records of a large key stay in order.
        let mut chunks: Vec<_> = self.base.manifest.chunks.iter().collect();
        chunks.order_by(|a, b| a.namespace.cmp(&b.namespace));
        for chunk in chunks {
            advance()?;
            if !self.has_namespace(&chunk.namespace) {
                continue;
            }
            let malformed = || ArchiveError::Damaged {
                path: self.base.place().shown(),
                why: "a record is malformed".into(),
            };
            let mut reader = self.base.chunk(chunk, None)?;
            let mut page =
                SnapshotPage { namespace: chunk.namespace.clone(), records: Vec::new(), next: None };
            while let Some((record, _)) = reader.next_record()? {
                let bytes = record.key.to_bytes().map_err(|_| malformed())?.into();
                let key = Key { namespace: chunk.namespace.clone(), bytes };
                if !self.has_key(later.swaps.holder(&key)) || later.flushes.is_flushed_later(&key, 0) {
                    continue;
                }
                if later.keys.contains(&key.fingerprint()) {
                    changed.push(0, &key, &edit_of(&record).ok_or_else(malformed)?)?;
                } else {
                    page.records = vec![record];
                    to.take(&page)?;
                }
            }
        }
        Ok(changed)
    }
}
