//! Opens a log by replaying the records of every segment, from the oldest to the newest. Any damage that a
//! torn last round cannot explain is an error.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_platform::durable_file::{sync_directory, sync_directory_of};
use nix::fcntl::{Flock, FlockArg};
use parking_lot::{Condvar, Mutex};

use super::format::{HEADER_BYTES, LogRecord, RecordKind, SegmentEnd, SegmentHeader};
use super::group::{RecordIndex, RecordPosition, Tail};
use super::segment::{SegmentFile, SegmentPool, corrupt};
use super::writer::{Writer, new_salt};
use super::{LiveSegment, Locations, Queue, Shared, format, pack_position};
use crate::{LogError, LogOptions, SyncTimes};

/// The file whose lock protects the directory. Its content is irrelevant, so `SharedLog::measure` writes to
/// it.
const LOCK_FILE: &str = "lock";
/// The size of a segment that is created while the log is opened, for a new log or after an interrupted
/// segment switch. It is small, because the caller waits for it.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// A group's state after the records read so far.
#[derive(Default)]
struct Replay {
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    purged: Option<(u64, Bytes)>,
    /// The index of the first live entry, once a record has given it.
    first: Option<u64>,
    entries: BTreeMap<u64, RecordPosition>,
}

impl Replay {
    fn replay_record(&mut self, record: &LogRecord<'_>, position: RecordPosition) {
        let payload = || Bytes::copy_from_slice(record.payload);
        match record.kind {
            RecordKind::Entry => {
                self.entries.split_off(&record.index);
                self.first = Some(self.first.map_or(record.index, |first| first.min(record.index)));
                self.entries.insert(record.index, position);
            }
            RecordKind::Rewritten => drop(self.entries.insert(record.index, position)),
            RecordKind::Vote => self.vote = Some(payload()),
            RecordKind::Committed => self.committed = Some(payload()),
            RecordKind::Truncate => {
                self.entries.split_off(&record.index);
                self.first = self.first.filter(|first| *first < record.index);
            }
            RecordKind::Purge => {
                self.entries = self.entries.split_off(&record.index.saturating_add(1));
                self.first = self.first.map(|first| first.max(record.index.saturating_add(1)));
                self.purged = Some((record.index, payload()));
            }
            RecordKind::First => self.first = Some(record.index),
            RecordKind::Drop => *self = Replay::default(),
            RecordKind::Mark | RecordKind::Seal => {}
        }
    }

    /// Returns the first missing index between the group's first index and its last entry.
    fn gap(&self) -> Option<u64> {
        let (last, _) = self.entries.last_key_value()?;
        let first = self.purged.as_ref().map(|(purged, _)| purged + 1).or(self.first).unwrap_or(0);
        (first..=*last).zip(self.entries.keys()).find(|(want, have)| want != *have).map(|(want, _)| want)
    }
}

/// Opens the log in `directory`. Returns the shared state, and the writer that the caller must run.
pub(super) fn open(directory: &Path, options: LogOptions) -> Result<(Arc<Shared>, Writer), LogError> {
    fs::create_dir_all(directory).map_err(LogError::io("make", directory))?;
    let directory_lock = lock_directory(directory)?;
    // A killed process may have created the directory or renamed a segment without syncing. Records will be
    // acknowledged in that segment, so a power cut must not undo its name.
    sync_directory_of(directory)
        .and_then(|()| sync_directory(directory))
        .map_err(LogError::io("sync", directory))?;
    let (pool, paths) = SegmentPool::open(directory, options.segment_bytes)?;
    let (mut locations, replays, last) = read_segments(&paths)?;
    let (file, at) = match last {
        Some((file, Some(at))) => (file, at),
        last => {
            let generation = last.map_or(0, |(file, _)| file.header.generation) + 1;
            let bytes = FIRST_SEGMENT_BYTES.min(pool.segment_bytes());
            (first_segment(&pool, directory, generation, bytes)?, HEADER_BYTES as u32)
        }
    };
    let segment = || LiveSegment { file: Arc::clone(&file), live_bytes: 0 };
    locations.segments.entry(file.header.generation).or_insert_with(segment);
    let tails = finish_replay(replays, &mut locations, directory)?;
    let shared = Arc::new(Shared {
        options,
        pool: Arc::new(pool),
        queue: Mutex::new(Queue::default()),
        has_work: Condvar::new(),
        has_room: tokio::sync::Notify::new(),
        tails: Mutex::new(tails),
        locations: Mutex::new(locations),
        synced_end: AtomicU64::new(pack_position(file.header.generation, at)),
        rounds: AtomicU64::new(0),
        entries: AtomicU64::new(0),
        syncs: SyncTimes::default(),
        measured: directory.join(LOCK_FILE),
    });
    let writer = Writer::new(Arc::clone(&shared), file, at, directory_lock);
    Ok((shared, writer))
}

fn lock_directory(directory: &Path) -> Result<Flock<File>, LogError> {
    let path = directory.join(LOCK_FILE);
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(LogError::io("open", &path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| LogError::InUse { dir: directory.into() })
}

fn first_segment(
    pool: &SegmentPool,
    directory: &Path,
    generation: u64,
    bytes: u64,
) -> Result<Arc<SegmentFile>, LogError> {
    let header = SegmentHeader { generation, salt: new_salt(), segment_bytes: bytes };
    let created = pool.new_segment(header).map_err(LogError::io("create a log segment in", directory))?;
    Ok(Arc::new(created))
}

type Replays = BTreeMap<GroupId, Replay>;
/// The newest segment, if any, and the offset at which writing continues. The offset is `None` if the segment
/// is sealed.
type NewestSegment = Option<(Arc<SegmentFile>, Option<u32>)>;

fn read_segments(paths: &[(u64, PathBuf)]) -> Result<(Locations, Replays, NewestSegment), LogError> {
    let (mut locations, mut replays, mut last) = (Locations::default(), Replays::new(), None);
    let mut bytes = Vec::new();
    for (place_in_order, (generation, path)) in paths.iter().enumerate() {
        let is_newest = place_in_order + 1 == paths.len();
        let file = Arc::new(SegmentFile::open(path)?);
        check_generation(&file, *generation, paths, place_in_order)?;
        let end = read_segment(&file, &mut bytes, &mut replays, is_newest)?;
        let segment = LiveSegment { file: Arc::clone(&file), live_bytes: 0 };
        locations.segments.insert(*generation, segment);
        last = Some((file, end));
    }
    Ok((locations, replays, last))
}

fn check_generation(
    file: &SegmentFile,
    named: u64,
    paths: &[(u64, PathBuf)],
    at: usize,
) -> Result<(), LogError> {
    if file.header.generation != named {
        let reason = format!("its header says generation {}, its name {named}", file.header.generation);
        return Err(corrupt(&file.path, 0, reason));
    }
    match at.checked_sub(1).map(|before| paths[before].0) {
        Some(before) if before + 1 != named => {
            Err(corrupt(&file.path, 0, format!("the previous segment, generation {}, is missing", named - 1)))
        }
        _ => Ok(()),
    }
}

/// Replays a segment, and fails if it is damaged. The newest segment is also synced, after the remains of a
/// torn round are erased. Returns the offset at which writing continues, or `None` if the segment is sealed.
fn read_segment(
    file: &SegmentFile,
    bytes: &mut Vec<u8>,
    replays: &mut Replays,
    is_newest: bool,
) -> Result<Option<u32>, LogError> {
    file.read_all(bytes).map_err(LogError::io("read", &file.path))?;
    let generation = file.header.generation;
    let ending = format::scan(bytes, &file.header, |offset, record| {
        let position = RecordPosition { generation, offset, payload_length: record.payload.len() as u32 };
        replays.entry(GroupId(record.group)).or_default().replay_record(&record, position);
        Ok(())
    })?;
    match ending {
        SegmentEnd::Sealed if is_newest => {
            sync(file)?;
            Ok(None)
        }
        SegmentEnd::Sealed => Ok(None),
        SegmentEnd::Damaged { at, later_record } => {
            let reason = format!(
                "the record there is damaged, but the one at byte {later_record} was written after it was durable"
            );
            Err(corrupt(&file.path, u64::from(at), reason))
        }
        SegmentEnd::Open { at, .. } if !is_newest => {
            let reason = "the records end without a seal although a later segment exists";
            Err(corrupt(&file.path, u64::from(at), reason))
        }
        SegmentEnd::Open { at, has_leftovers } => {
            if has_leftovers {
                tracing::warn!(path = %file.path.display(), offset = at, "torn last write discarded; it was not acknowledged");
                file.clear_from(at).map_err(LogError::io("clear the torn end of", &file.path))?;
            }
            sync(file)?;
            Ok(Some(at))
        }
    }
}

/// Syncs the newest segment. A killed process may have left its last records unsynced in the page cache, and
/// from now on they count as durable.
fn sync(file: &SegmentFile) -> Result<(), LogError> {
    file.sync().map_err(LogError::io("sync", &file.path))
}

/// Checks that no group has a gap in its entries. Then fills `locations` from the replayed state and returns
/// each group's in-memory state.
fn finish_replay(
    replays: Replays,
    locations: &mut Locations,
    directory: &Path,
) -> Result<BTreeMap<GroupId, Arc<Mutex<Tail>>>, LogError> {
    let mut tails = BTreeMap::new();
    for (group, replay) in replays {
        if let Some(index) = replay.gap() {
            let reason = format!("entry {index} of group {group} is missing, although later ones exist");
            return Err(corrupt(directory, 0, reason));
        }
        let first = replay.entries.first_key_value().map_or(0, |(first, _)| *first);
        replay.entries.values().for_each(|position| locations.add_live(*position));
        let mut group_index = RecordIndex::new(first, replay.entries.into_values().collect());
        (group_index.vote, group_index.committed, group_index.purged) =
            (replay.vote, replay.committed, replay.purged);
        let tail = Tail::recovered(&group_index);
        locations.indexes.insert(group, group_index);
        tails.insert(group, Arc::new(Mutex::new(tail)));
    }
    Ok(tails)
}
