//! Simulates a host's disk, with synced data, unsynced data and a variable sync latency. The disk holds the
//! data of the simulated versions of `dkc-log` and `dkc-storage`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::process::{CrashKind, Process};
use super::world;

/// The longest duration of a normal sync, in milliseconds.
const SYNC_MAX_MS: u64 = 2;
/// The longest duration of a slow sync, in milliseconds.
pub const SYNC_SLOW_MAX_MS: u64 = 40;
/// Percentage of syncs that are slow.
const SYNC_SLOW_PERCENT: u64 = 3;
/// The probability in percent, and the longest duration, of a stall from [`fill_now_and_then`].
const FULL_PERCENT: u64 = 30;
const FULL_MAX_MS: u64 = 2_000;

#[derive(Default)]
pub struct Disk {
    inner: Mutex<DiskState>,
    has_slow_reads: AtomicBool,
}

#[derive(Default)]
pub struct DiskState {
    pub log: LogDisk,
    pub state: StateDisk,
    /// The content of the lineage file, which is replaced atomically.
    pub lineage: Option<String>,
    /// The upper bound of an extra random delay for every sync.
    pub slowness_ms: u64,
    /// Turns off the occasional slow syncs.
    pub is_steady: bool,
    /// The time until which applying waits, as it does while an ingestion frees memory.
    pub full_until: Option<Instant>,
    /// Turns off those stalls, for scenarios that measure pauses.
    pub is_never_full: bool,
}

impl DiskState {
    /// Returns whether the group has durable entries or a durable purge record.
    pub fn has_log_of(&self, group: GroupId) -> bool {
        let has_log = |image: &GroupImage| !image.entries.is_empty() || image.purged.is_some();
        self.log.synced.get(&group).is_some_and(has_log)
    }
}

impl Disk {
    pub fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.inner.lock()
    }

    /// Draws the duration of the next sync.
    pub fn sync_time(&self) -> Duration {
        let world = world();
        let is_slow = world.chance(SYNC_SLOW_PERCENT) && !self.lock().is_steady;
        let max_ms = if is_slow { SYNC_SLOW_MAX_MS } else { SYNC_MAX_MS };
        Duration::from_millis(world.draw(max_ms + 1) + world.draw(self.lock().slowness_ms + 1))
    }

    pub fn set_slowness_ms(&self, slowness_ms: u64) {
        self.lock().slowness_ms = slowness_ms;
    }

    /// Sets whether the state store prefetches rows.
    pub fn set_slow_reads(&self, has_slow_reads: bool) {
        self.has_slow_reads.store(has_slow_reads, Ordering::Relaxed);
    }

    pub(super) fn crash(&self, crash_kind: CrashKind) {
        let mut disk = self.lock();
        disk.log.crash(crash_kind);
    }

    /// Returns a copy of the durable data, like a disk image.
    pub fn copy(&self) -> DiskState {
        let disk = self.lock();
        let log = LogDisk { written: Vec::new(), ..disk.log.clone() };
        DiskState {
            is_steady: disk.is_steady,
            log,
            state: disk.state.clone(),
            lineage: disk.lineage.clone(),
            slowness_ms: 0,
            full_until: None,
            is_never_full: false,
        }
    }

    /// Rolls the disk back to an earlier copy.
    pub fn put_back(&self, copy: DiskState) {
        *self.lock() = copy;
        self.set_slow_reads(false);
    }
}

/// Returns whether this host's state store should prefetch rows.
pub fn has_slow_reads() -> bool {
    Process::current()
        .is_some_and(|process| world().disk(&process.host).has_slow_reads.load(Ordering::Relaxed))
}

/// Waits for as long as this host's state store is stalled.
pub async fn wait_for_room() {
    let Some(process) = Process::current() else { return };
    let full_until = world().disk(&process.host).lock().full_until;
    if let Some(until) = full_until {
        tokio::time::sleep_until(until).await;
    }
}

/// Sometimes stalls this host's state store for a while. Other replicas then apply the entries that this host
/// has proposed long before it applies them itself.
pub fn fill_now_and_then() {
    if let Some(process) = Process::current()
        && !world().disk(&process.host).lock().is_never_full
        && world().chance(FULL_PERCENT)
    {
        let full_for = Duration::from_millis(world().draw(FULL_MAX_MS));
        world().disk(&process.host).lock().full_until = Some(Instant::now() + full_for);
    }
}

/// Draws how many unsynced writes survive a crash: all, none or a prefix.
fn surviving_writes(count: usize) -> usize {
    let world = world();
    match world.draw(3) {
        0 => 0,
        1 => count,
        _ => world.draw(count as u64 + 1) as usize,
    }
}

/// The log of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupImage {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, Bytes)>,
    /// The index of `entries[0]`.
    pub first: u64,
    pub entries: VecDeque<Bytes>,
}

#[derive(Debug, Clone)]
pub enum Record {
    Entry(u64, Bytes),
    Vote(Bytes),
    Committed(Bytes),
    Truncate(u64),
    Purge(u64, Bytes),
    Drop,
}

impl GroupImage {
    pub fn next(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        *self == GroupImage { first: self.first, ..GroupImage::default() }
    }

    /// Returns the index that the next entry must have, or `None` if any index is allowed.
    pub fn expected(&self) -> Option<u64> {
        match (&self.purged, self.entries.is_empty()) {
            (_, false) => Some(self.next()),
            (Some((purged, _)), true) => Some(purged + 1),
            (None, true) => None,
        }
    }

    pub fn take(&mut self, record: Record) {
        match record {
            Record::Entry(index, payload) => {
                if self.entries.is_empty() {
                    self.first = index;
                }
                self.entries.push_back(payload);
            }
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(committed) => self.committed = Some(committed),
            Record::Truncate(from) => {
                self.entries.truncate(from.saturating_sub(self.first) as usize);
            }
            Record::Purge(upto, marker) => {
                while !self.entries.is_empty() && self.first <= upto {
                    self.entries.pop_front();
                    self.first += 1;
                }
                self.purged = Some((upto, marker));
            }
            Record::Drop => *self = GroupImage::default(),
        }
    }
}

#[derive(Default, Clone)]
pub struct LogDisk {
    pub synced: BTreeMap<GroupId, GroupImage>,
    /// The total number of records that were ever synced.
    pub synced_count: u64,
    /// The records that are written but not synced yet, as in the page cache.
    pub written: Vec<(GroupId, Record)>,
}

impl LogDisk {
    pub fn sync(&mut self, count: usize) {
        for (group, record) in self.written.drain(..count.min(self.written.len())) {
            self.synced_count += 1;
            self.synced.entry(group).or_default().take(record);
        }
    }

    /// Simulates a crash. A kill may interrupt a write, but the written records stay in the page cache. A
    /// power cut empties the page cache, and only a prefix of it reaches the disk.
    fn crash(&mut self, crash_kind: CrashKind) {
        let surviving = surviving_writes(self.written.len());
        match crash_kind {
            CrashKind::Kill => self.written.truncate(surviving),
            CrashKind::PowerCut => {
                self.sync(surviving);
                self.written.clear();
            }
        }
    }
}

/// The contents of the state store. Everything here is durable, because an ingestion takes effect only when
/// it finishes.
#[derive(Default, Clone)]
pub struct StateDisk {
    pub rows: Arc<BTreeMap<Vec<u8>, Bytes>>,
    pub catalog: Option<String>,
}
