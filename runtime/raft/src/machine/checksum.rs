//! Computes the checksum of one replica at a checksum marker, a log entry that the leader commits to compare
//! the replicas. Applying the marker only takes a storage snapshot. A separate thread hashes the rows once
//! the leader asks for the result, so writes never wait.
//!
//! Only the tablet's own rows count. After a split a replica may still store rows of the sibling tablet, and
//! compaction removes those at different times on different servers.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use dkc_cluster::ring::SlotId;
use dkc_storage::{StorageError, TabletSnapshot};
use dkc_tablet::{OwnRows, Rows, rows};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// A replica discards the storage snapshot and the checksum of a marker if the leader has not asked for that
/// checksum for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// In a background comparison, the hashing thread pauses each time it has read this many bytes, where each
/// row counts `ROW_COST_BYTES` more than its size.
const STEP_BYTES: usize = 256 * 1024;
/// For the rate limit, each row counts as this many bytes larger than it is, because small rows cost more
/// time than their size suggests.
const ROW_COST_BYTES: usize = 64;
/// The pause after each step of a background comparison, which limits hashing to about 8 MiB a second.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(32);
/// A large tablet gets shorter pauses that add up to about this time, because its snapshot takes disk space.
const ALL_PAUSES: Duration = Duration::from_secs(2 * 3600);
/// The rows are read once to verify their files, and once to hash them.
const PASSES: u64 = 2;

/// Returns the pause after each step of a background comparison.
pub(crate) fn background_pause(tablet_bytes: u64) -> Duration {
    let steps = PASSES * (tablet_bytes / STEP_BYTES as u64 + 1);
    BACKGROUND_PAUSE.min(ALL_PAUSES.div_f64(steps as f64))
}

/// A replica's answer when it is asked for its checksum at a log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChecksumProgress {
    /// The replica has not reached the index yet.
    Behind,
    Hashing,
    Done(u64),
    /// The replica keeps no storage snapshot for that index, or could not read it.
    Unavailable,
}

/// Holds the storage snapshot that was taken at the last checksum marker, and later the checksum of that
/// snapshot.
#[derive(Default)]
pub(crate) struct Checksum(Mutex<Option<Job>>);

struct Job {
    index: u64,
    /// The snapshot to hash, and the slots to which hashing is limited, if any. `None` once the hashing
    /// thread has taken them.
    state: Option<(TabletSnapshot, Option<RangeInclusive<SlotId>>)>,
    /// The hashing thread stores its result here. It holds only a weak reference, and ends early once the job
    /// is dropped.
    result: Arc<OnceLock<ChecksumProgress>>,
    requested_at: Instant,
    /// Whether the hashing has started for a background comparison.
    is_background: bool,
}

impl Checksum {
    /// Keeps a snapshot for hashing, in place of any earlier one. `slots` must be given if the snapshot may
    /// contain rows that a split gave to another tablet.
    pub(crate) fn keep(&self, index: u64, snapshot: TabletSnapshot, slots: Option<RangeInclusive<SlotId>>) {
        let state = Some((snapshot, slots));
        *self.0.lock() = Some(Job {
            index,
            state,
            result: Arc::default(),
            requested_at: Instant::now(),
            is_background: false,
        });
    }

    /// Returns the progress of the checksum at this index. The first call starts the hashing. Only a
    /// background comparison has a `pause`.
    pub(crate) fn poll(&self, index: u64, pause: Option<Duration>) -> ChecksumProgress {
        let mut job = self.0.lock();
        let Some(job) = job.as_mut().filter(|job| job.index == index) else {
            return ChecksumProgress::Unavailable;
        };
        job.requested_at = Instant::now();
        if let Some((snapshot, slots)) = job.state.take() {
            job.is_background = pause.is_some();
            let pause = pause.unwrap_or_default();
            let rows =
                PacedRows { snapshot, pause, bytes: Cell::new(0), result: Arc::downgrade(&job.result) };
            dkc_platform::task::spawn_blocking(move || rows.hash(slots));
        }
        job.result.get().copied().unwrap_or(ChecksumProgress::Hashing)
    }

    pub(crate) fn release_if_idle(&self) {
        self.0.lock().take_if(|job| job.requested_at.elapsed() > IDLE_MAX);
    }

    /// Stops the hashing of a background comparison if `must_stop` says so. Returns whether it did.
    pub(crate) fn stop_background_if(&self, must_stop: &dyn Fn() -> bool) -> bool {
        let is_running = |job: &mut Job| job.is_background && job.result.get().is_none();
        // `must_stop` may take other locks.
        let was_running = self.0.lock().as_mut().is_some_and(is_running);
        was_running && must_stop() && self.0.lock().take_if(is_running).is_some()
    }

    pub(crate) fn release(&self) {
        self.0.lock().take();
    }
}

/// A storage snapshot whose scans end early when the checksum is no longer needed. In a background
/// comparison, they are also rate-limited.
struct PacedRows {
    snapshot: TabletSnapshot,
    pause: Duration,
    /// Bytes read since the last pause.
    bytes: Cell<usize>,
    result: Weak<OnceLock<ChecksumProgress>>,
}

impl PacedRows {
    /// Counts a row towards the rate limit, and returns whether the checksum is still needed.
    fn has_read(&self, row_bytes: usize) -> bool {
        let bytes = self.bytes.get() + row_bytes + ROW_COST_BYTES;
        self.bytes.set(bytes % STEP_BYTES);
        if bytes >= STEP_BYTES {
            std::thread::sleep(self.pause * (bytes / STEP_BYTES) as u32);
        }
        self.result.strong_count() > 0
    }

    fn hash(self, slots: Option<RangeInclusive<SlotId>>) {
        let hashed = dkc_platform::contain::catch(|| {
            // The hash alone would miss damage to the files of the rows that are cached.
            self.snapshot.verify(&mut |bytes| self.has_read(bytes))?;
            rows::state_hash(&OwnRows::new(&self, slots))
        });
        let progress = match hashed.and_then(|hashed| hashed.map_err(|error| error.to_string())) {
            Ok(checksum) => ChecksumProgress::Done(checksum),
            Err(error) => {
                tracing::error!(error, "a replica cannot be read for its checksum");
                ChecksumProgress::Unavailable
            }
        };
        if let Some(result) = self.result.upgrade() {
            let _ = result.set(progress);
        }
    }
}

impl Rows for PacedRows {
    type Error = StorageError;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.snapshot.get(row)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StorageError> {
        self.scan_range(from, &[dkc_storage::SYSTEM_KIND], visit)
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        self.snapshot.scan_range(from, to, &mut |row, value| {
            self.has_read(row.len() + value.len()) && visit(row, value)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pauses_of_a_comparison_are_bounded_at_any_size() {
        assert_eq!([0, 8 << 30].map(background_pause), [BACKGROUND_PAUSE; 2]);
        for bytes in [170 << 30, 500 << 30, 4 << 40] {
            let all = background_pause(bytes) * (PASSES * bytes / STEP_BYTES as u64) as u32;
            assert!(all.abs_diff(ALL_PAUSES) < Duration::from_secs(1), "{bytes} bytes: {all:?}");
        }
    }

    #[test]
    fn only_a_running_background_comparison_is_stopped() {
        use ChecksumProgress::{Done, Hashing, Unavailable};
        for (is_background, result, must_stop, want) in [
            (true, None, true, Unavailable),
            (true, None, false, Hashing),
            (false, None, true, Hashing),
            (true, Some(Done(7)), true, Done(7)),
        ] {
            let result = Arc::new(result.map_or_else(OnceLock::new, OnceLock::from));
            let job = Job { index: 1, state: None, result, requested_at: Instant::now(), is_background };
            let checksum = Checksum(Mutex::new(Some(job)));
            assert_eq!(checksum.stop_background_if(&|| must_stop), want == Unavailable);
            assert_eq!(checksum.poll(1, None), want);
        }
    }
}
