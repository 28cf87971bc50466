//! Implements the log on a real disk. This file has the handles that callers hold, and the state that they
//! share with the writer thread.

mod format;
mod group;
mod recover;
mod segment;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_cluster::lineage::LogEnd;
use group::{RecordIndex, Tail};
use parking_lot::{Condvar, Mutex, MutexGuard};
use segment::{SegmentFile, SegmentPool};

use crate::{Acknowledgement, Done, GroupState, LogError, LogOptions, LogUsage, SyncTimes};

/// The most entries that a read looks up at a time.
const READ_STEP_ENTRIES: usize = if cfg!(test) { 3 } else { 1024 };

/// The largest payload, chosen so that record offsets fit into 32 bits.
const PAYLOAD_MAX_BYTES: usize = 1 << 30;

/// A handle to the log of a server. The log closes when [`SharedLog::close`] is called or the last handle is
/// dropped.
#[derive(Clone)]
pub struct SharedLog {
    open: Arc<OpenLog>,
}

/// A handle to one group's part of the shared log.
#[derive(Clone)]
pub struct GroupLog {
    group: GroupId,
    tail: Arc<Mutex<Tail>>,
    open: Arc<OpenLog>,
}

/// An open log with its threads. Dropping it closes the log.
struct OpenLog {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// Fails if a segment has a format that this program does not know. Reads only the headers and changes
/// nothing.
pub fn check_format(directory: &Path) -> Result<(), LogError> {
    segment::check_formats(directory)
}

/// The state that the handles and the writer thread share.
struct Shared {
    options: LogOptions,
    pool: Arc<SegmentPool>,
    queue: Mutex<Queue>,
    has_work: Condvar,
    has_room: tokio::sync::Notify,
    tails: Mutex<BTreeMap<GroupId, Arc<Mutex<Tail>>>>,
    locations: Mutex<Locations>,
    /// The value of [`SharedLog::synced_end`].
    synced_end: AtomicU64,
    rounds: AtomicU64,
    entries: AtomicU64,
    syncs: SyncTimes,
    /// The file that [`SharedLog::measure`] writes to.
    measured: PathBuf,
}

#[derive(Default)]
struct Queue {
    requests: Vec<Request>,
    bytes: usize,
    /// The newest commit position of each group. The next round writes these positions, but they do not start
    /// a round unless the log is closing.
    committed: BTreeMap<GroupId, Bytes>,
    is_closing: bool,
}

struct Request {
    group: GroupId,
    tail: Arc<Mutex<Tail>>,
    operation: Submission,
    done: Done,
}

enum Submission {
    Append { entries: Vec<(u64, Bytes)>, truncations: u64, acknowledgement: Option<Box<dyn Acknowledgement>> },
    Vote(Bytes),
    Truncate(u64),
    Purge(u64, Bytes),
    Drop,
}

/// Packs a position in the log into one ordered number. Offsets fit into 32 bits (see [`PAYLOAD_MAX_BYTES`]).
fn pack_position(generation: u64, offset: u32) -> u64 {
    generation << 32 | u64::from(offset)
}

/// The segments in use, and the position of every live entry in them.
#[derive(Default)]
struct Locations {
    indexes: BTreeMap<GroupId, RecordIndex>,
    segments: BTreeMap<u64, LiveSegment>,
}

struct LiveSegment {
    file: Arc<SegmentFile>,
    /// The bytes of the live entries in this segment. At zero, the oldest segment can be retired.
    live_bytes: u64,
}

impl SharedLog {
    /// Opens the log in `directory`, or creates a new one there.
    pub fn open(directory: &Path, options: LogOptions) -> Result<SharedLog, LogError> {
        let (shared, writer) = recover::open(directory, options)?;
        let filler = Arc::clone(&shared.pool);
        let spawn = |name: &str, work: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new()
                .name(name.into())
                .spawn(work)
                .map_err(LogError::io("start a thread for the log in", directory))
        };
        let threads = vec![
            spawn("log-filler", Box::new(move || filler.fill()))?,
            spawn("log-writer", Box::new(move || writer.run()))?,
        ];
        Ok(SharedLog { open: Arc::new(OpenLog { shared, threads: Mutex::new(threads) }) })
    }

    /// Returns the handle of a group. A group without records has an empty log.
    pub fn group(&self, group: GroupId) -> GroupLog {
        let tail = Arc::clone(self.open.shared.tails.lock().entry(group).or_default());
        GroupLog { group, tail, open: Arc::clone(&self.open) }
    }

    /// Returns the groups that have records in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        let tails = self.open.shared.tails.lock();
        tails.iter().filter(|(_, tail)| !tail.lock().is_empty()).map(|(group, _)| *group).collect()
    }

    /// Returns the position up to which the log is synced, as a segment generation and an offset.
    ///
    /// The position never decreases, even across crashes, truncations and purges. An older copy of the
    /// directory that lacks some writes therefore has a smaller position. Other servers remember the
    /// position, which is how a server detects that it was started from such a copy.
    pub fn synced_end(&self) -> LogEnd {
        LogEnd(self.open.shared.synced_end.load(Ordering::Acquire))
    }

    /// Returns a description of the problem, usually a full disk, that blocks writes now or will block them
    /// soon.
    pub fn trouble(&self) -> Option<String> {
        self.open.shared.pool.problem()
    }

    /// Returns the measured durations of recent syncs.
    pub fn syncs(&self) -> &SyncTimes {
        &self.open.shared.syncs
    }

    /// Writes and syncs one byte in the lock file, so that the disk's latency is also known while the log is
    /// idle. Blocks until the sync ends.
    pub fn measure(&self) -> io::Result<()> {
        let shared = &self.open.shared;
        let file = OpenOptions::new().write(true).open(&shared.measured)?;
        file.write_all_at(&[0], 0)?;
        let _running = shared.syncs.begin();
        file.sync_data()
    }

    /// Sets the size of future segments. The size is clamped to the allowed range, and reduced on a small
    /// disk.
    pub fn set_segment_bytes(&self, bytes: u64) {
        self.open.shared.pool.set_segment_bytes(bytes);
    }

    pub fn usage(&self) -> LogUsage {
        let shared = &self.open.shared;
        let locations = shared.locations.lock();
        LogUsage {
            segments: locations.segments.len(),
            bytes: locations.segments.values().map(|segment| segment.file.header.segment_bytes).sum(),
            live_bytes: locations.live_bytes(),
            rounds: shared.rounds.load(Ordering::Relaxed),
            entries: shared.entries.load(Ordering::Relaxed),
        }
    }

    /// Writes and syncs all queued requests, then releases the directory. Blocks until that is done. Requests
    /// that are waiting for space on a full disk fail.
    pub fn close(self) {
        self.open.close();
    }
}

impl GroupLog {
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Waits until the writer's queue has room. Call it before [`GroupLog::append`], to bound memory when the
    /// disk is slow or full.
    pub async fn room(&self) {
        let shared = &self.open.shared;
        loop {
            let mut notified = std::pin::pin!(shared.has_room.notified());
            notified.as_mut().enable();
            {
                let queue = shared.queue.lock();
                if queue.bytes < shared.options.queue_bytes_max || queue.is_closing {
                    return;
                }
            }
            notified.await;
        }
    }

    /// Queues entries and returns at once. The entries are readable immediately, and `done` is called when
    /// they are durable. Their indexes must continue the group's log without a gap.
    pub fn append(
        &self,
        entries: Vec<(u64, Bytes)>,
        acknowledgement: Option<Box<dyn Acknowledgement>>,
        done: Done,
    ) {
        let mut tail = self.tail.lock();
        let is_too_large = entries.iter().any(|(_, payload)| payload.len() > PAYLOAD_MAX_BYTES);
        let accepted = if is_too_large {
            Err(format!("an entry is larger than {PAYLOAD_MAX_BYTES} bytes"))
        } else {
            tail.append(&entries)
        };
        match accepted {
            Ok(()) => {
                let truncations = tail.truncations;
                self.enqueue(tail, Submission::Append { entries, truncations, acknowledgement }, done);
            }
            Err(reason) => {
                drop(tail);
                done(Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("group {}: {reason}", self.group),
                )));
            }
        }
    }

    /// Replaces the group's vote, and calls `done` when the new vote is durable.
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        let mut tail = self.tail.lock();
        tail.vote = Some(vote.clone());
        self.enqueue(tail, Submission::Vote(vote), done);
    }

    /// Records the commit position. The next round writes it, so it never costs a sync of its own.
    pub fn save_committed(&self, committed: Bytes) {
        let mut tail = self.tail.lock();
        tail.committed = Some(committed.clone());
        self.open.shared.queue.lock().committed.insert(self.group, committed);
    }

    /// Removes the entries from `index` on.
    pub fn truncate_from(&self, index: u64, done: Done) {
        let mut tail = self.tail.lock();
        tail.truncate_from(index);
        self.enqueue(tail, Submission::Truncate(index), done);
    }

    /// Removes the entries up to and including `index`, and stores `marker`, the caller's opaque id of that
    /// entry. If `index` is beyond the last entry, the log continues at `index + 1`.
    pub fn purge_to(&self, index: u64, marker: Bytes, done: Done) {
        let mut tail = self.tail.lock();
        tail.purge_to(index, marker.clone());
        self.enqueue(tail, Submission::Purge(index, marker), done);
    }

    /// Removes all records of the group, after its replica has moved away. The handle may be reused for a
    /// later replica of the same group.
    pub fn drop_group(&self, done: Done) {
        let mut tail = self.tail.lock();
        tail.forget();
        self.open.shared.queue.lock().committed.remove(&self.group);
        self.enqueue(tail, Submission::Drop, done);
    }

    /// Returns the entries in `range` that the log has.
    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<(u64, Bytes)>> {
        self.read_up_to(range, usize::MAX)
    }

    /// Like [`GroupLog::read`], but stops after the entry that brings the total size to `bytes_max`.
    ///
    /// The result is consistent. The read starts over if a truncation happens meanwhile, or if a purge
    /// removes an entry before it is read.
    pub fn read_up_to(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        loop {
            let (truncations, purged) = {
                let tail = self.tail.lock();
                (tail.truncations, tail.purged_to())
            };
            let entries = self.payloads(range.clone(), bytes_max);
            let tail = self.tail.lock();
            let is_complete = entries.is_ok() || tail.purged_to() == purged;
            if tail.truncations == truncations && is_complete {
                return entries;
            }
        }
    }

    /// Reads in steps, so that neither the work nor the time under the lock grows with the rest of the range.
    fn payloads(&self, mut range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        loop {
            let found = self.tail.lock().read(range.clone(), READ_STEP_ENTRIES);
            let is_last_step = found.len() < READ_STEP_ENTRIES;
            entries.reserve(found.len());
            for (index, payload) in found {
                if bytes >= bytes_max {
                    return Ok(entries);
                }
                if !entries.is_empty() && index != range.start {
                    return Err(io::Error::new(io::ErrorKind::NotFound, "entries were purged while reading"));
                }
                let payload = match payload {
                    Some(payload) => payload,
                    None => self.open.shared.read_from_segment(self.group, index)?,
                };
                bytes += payload.len();
                entries.push((index, payload));
                range.start = index + 1;
            }
            if is_last_step {
                return Ok(entries);
            }
        }
    }

    /// Returns the group's current state, including changes that are not durable yet.
    pub fn state(&self) -> GroupState {
        self.tail.lock().state()
    }

    /// Queues a request for the writer. The caller passes the lock of `tail`, so that a group's requests are
    /// queued in the order in which they changed its state.
    fn enqueue(&self, tail: MutexGuard<'_, Tail>, operation: Submission, done: Done) {
        let mut queue = self.open.shared.queue.lock();
        if queue.is_closing {
            drop(queue);
            return done(Err(closed_error()));
        }
        queue.bytes += operation.bytes();
        queue.requests.push(Request { group: self.group, tail: Arc::clone(&self.tail), operation, done });
        // Release both locks first, because the writer needs them as soon as it wakes up.
        drop((queue, tail));
        self.open.shared.has_work.notify_one();
    }
}

impl Submission {
    fn bytes(&self) -> usize {
        match self {
            Submission::Append { entries, .. } => {
                entries.iter().map(|(_, payload)| format::record_bytes(payload.len())).sum()
            }
            _ => format::RECORD_HEADER_BYTES,
        }
    }
}

impl Shared {
    fn read_from_segment(&self, group: GroupId, index: u64) -> io::Result<Bytes> {
        let (position, file) = {
            let locations = self.locations.lock();
            locations.find(group, index).ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("group {group}: entry {index} was removed while reading"),
                )
            })?
        };
        dkc_platform::blocking::leave_runtime_if_large(position.payload_length as usize);
        writer::read_entry(&file, group, index, position)
    }
}

impl Locations {
    fn find(&self, group: GroupId, index: u64) -> Option<(group::RecordPosition, Arc<SegmentFile>)> {
        let position = self.indexes.get(&group)?.position(index)?;
        Some((position, Arc::clone(&self.segments.get(&position.generation)?.file)))
    }

    fn live_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.live_bytes).sum()
    }

    fn add_live(&mut self, position: group::RecordPosition) {
        if let Some(segment) = self.segments.get_mut(&position.generation) {
            segment.live_bytes += format::record_bytes(position.payload_length as usize) as u64;
        }
    }

    fn remove_live(&mut self, positions: impl IntoIterator<Item = group::RecordPosition>) {
        for position in positions {
            if let Some(segment) = self.segments.get_mut(&position.generation) {
                segment.live_bytes -= format::record_bytes(position.payload_length as usize) as u64;
            }
        }
    }
}

impl OpenLog {
    fn close(&self) {
        self.shared.queue.lock().is_closing = true;
        self.shared.has_work.notify_one();
        self.shared.has_room.notify_waiters();
        self.shared.pool.close();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            // A thread cannot join itself, and a callback on the writer thread may drop the last handle. The
            // result is ignored, because a thread that panicked has already printed its message.
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.close();
    }
}

fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the Raft log is closed")
}
