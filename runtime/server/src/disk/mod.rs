//! Owns this server's shared log, state store and lineage, and tracks the free disk space.
//!
//! A server stops acknowledging writes before the disk is full, because the storage engine cannot recover
//! from running out of space. If that happens anyway, the state store accepts no more writes until a restart.

mod incarnation;
#[cfg(not(feature = "simulation"))]
mod lineage_file;
#[cfg(feature = "simulation")]
#[path = "simulated_lineage_file.rs"]
mod lineage_file;
pub(crate) mod lineage_store;
pub(crate) mod memory;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_cluster::config::{NodeConfig, ServerRole, paths};
use dkc_log::{LogError, LogOptions, LogUsage, SharedLog};
use dkc_storage::{MayLoseRows, Storage, StorageError, StorageOptions};
use lineage_store::{LineageError, LineageStore};
use memory::MemorySplit;

/// The free space below which the server refuses new log entries that carry data. The state store needs this
/// space to write the applied rows to its files, and for one compaction.
const RESERVE_BYTES: u64 = 128 * 1024 * 1024;
/// The free space at which a server that fell below `RESERVE_BYTES` accepts log entries again at once. It is
/// higher to avoid flapping. It is also the base of the threshold for `is_full` (see `Disk::reserve_bytes`).
const RESUME_BYTES: u64 = dkc_cluster::control::StateSize::BASE_RESERVE_BYTES;
/// With less than `RESUME_BYTES`, the server resumes after this many measurements in a row that were above
/// `RESERVE_BYTES`, which take five seconds. Deleting may be the only way to more space, and needs log
/// entries.
const RESUME_MEASUREMENTS: u32 = 50;

/// While `is_full` is set, its threshold is higher by this much, so that the flag does not flap.
const FULL_MARGIN_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Lineage(#[from] LineageError),
}

impl DiskError {
    /// Returns whether the data on disk is corrupt, so that retrying cannot help.
    pub fn is_damage(&self) -> bool {
        match self {
            DiskError::Log(error) => matches!(error, LogError::Corrupt { .. }),
            DiskError::Storage(error) => error.is_damage(),
            DiskError::Lineage(error) => matches!(error, LineageError::Bad { .. }),
        }
    }
}

pub struct Disk {
    log: SharedLog,
    store: Storage,
    lineage: LineageStore,
    pub(crate) incarnation: u64,
    /// The first level of low space: less than `reserve_bytes()` is free. The server declines leadership but
    /// still accepts log entries. A tablet that needs such a server for its quorum refuses writes that add
    /// data, because the compactions that free space need the rest.
    is_full: AtomicBool,
    /// The second level of low space, which begins below `RESERVE_BYTES`. The server accepts no client
    /// writes, not even deletions, and no new log entries that carry data.
    is_short: AtomicBool,
    /// The number of the latest measurements that were all above `RESERVE_BYTES`.
    good_measurements: AtomicU32,
}

/// Returns whether the server has too little space to accept log entries. To avoid flapping, a server that
/// was already short of space needs `RESUME_BYTES`, or enough good measurements.
fn is_short(was_short: bool, free_bytes: u64, good_measurements: u32) -> bool {
    let is_recovering = was_short && good_measurements < RESUME_MEASUREMENTS;
    free_bytes < if is_recovering { RESUME_BYTES } else { RESERVE_BYTES }
}

/// Returns whether a group with this stored membership has a voter from which `node` could rebuild its
/// replica.
fn has_other_voter(membership: &[u8], node: NodeId) -> bool {
    let stored = dkc_raft::codec::decode_stored_membership(Bytes::copy_from_slice(membership));
    stored.is_ok_and(|stored| stored.voter_ids().any(|voter| voter != node.0))
}

impl Disk {
    pub async fn open(directory: &Path, config: &NodeConfig, role: &ServerRole) -> Result<Disk, DiskError> {
        let (directory, config, role) = (directory.to_owned(), config.clone(), role.clone());
        let opening = dkc_platform::task::spawn_blocking(move || -> Result<_, DiskError> {
            let may_lose = |membership: &[u8]| has_other_voter(membership, role.node_id);
            let (log, store) = Disk::open_files(&directory, &config, &role, &may_lose)?;
            let lineage = LineageStore::open(&directory, &log)?;
            Ok((log, store, lineage, incarnation::load(&directory)))
        });
        let (log, store, lineage, incarnation) = opening
            .await
            .unwrap_or_else(|error| panic!("opening the disk ended without a result: {error}"))?;
        Ok(Disk {
            log,
            store,
            lineage,
            incarnation,
            is_short: false.into(),
            good_measurements: 0.into(),
            is_full: false.into(),
        })
    }

    /// Opens the log and the state store without recording a server start in the lineage. This blocks the
    /// thread. It serves a recovery, so it gives up the rows that the disk keeps failing to read.
    pub(crate) fn open_log_and_store(
        directory: &Path,
        config: &NodeConfig,
        role: &ServerRole,
    ) -> Result<(SharedLog, Storage), DiskError> {
        Disk::open_files(directory, config, role, &|_| true)
    }

    fn open_files(
        directory: &Path,
        config: &NodeConfig,
        role: &ServerRole,
        may_lose: MayLoseRows<'_>,
    ) -> Result<(SharedLog, Storage), DiskError> {
        let split = MemorySplit::new(&config.parameters, role);
        let log_options = LogOptions {
            segment_bytes: config.parameters.log_segment_bytes,
            group_cache_bytes: split.group_cache_bytes as usize,
            queue_bytes_max: split.log_queue_bytes as usize,
        };
        let storage_options = StorageOptions {
            cache_bytes: split.block_cache_bytes,
            group_row_cache_bytes: split.row_cache_bytes,
            memtable_bytes: split.memtable_bytes,
        };
        let log = SharedLog::open(&directory.join(paths::RAFT_LOG_DIR), log_options)?;
        let store = Storage::open_with(&directory.join(paths::STATE_DIR), storage_options, may_lose)?;
        Ok((log, store))
    }

    pub fn log(&self) -> &SharedLog {
        &self.log
    }

    pub fn store(&self) -> &Storage {
        &self.store
    }

    pub fn lineage(&self) -> &LineageStore {
        &self.lineage
    }

    pub(crate) fn log_usage(&self) -> LogUsage {
        self.log.usage()
    }

    /// Makes everything durable and closes the log.
    pub async fn close(&self) -> Result<(), StorageError> {
        // Ingest (write the memtable to files) twice, because the first call may cover only an older memtable
        // that was already frozen.
        let ingested = self.store.ingest().await.and(self.store.ingest().await);
        self.lineage.persist().await;
        let log = self.log.clone();
        let closing = dkc_platform::task::spawn_blocking(move || log.close());
        closing.await.unwrap_or_else(|error| panic!("closing the log ended without a result: {error}"));
        // A full disk is not an error here, because the log still contains the writes.
        if ingested.as_ref().is_err_and(StorageError::is_disk_full) { Ok(()) } else { ingested }
    }

    pub fn free_bytes(&self) -> Result<u64, StorageError> {
        self.store.free_bytes()
    }

    /// Measures the free space and updates the `is_full` and `is_short` flags.
    pub fn look(&self) {
        match self.free_bytes() {
            Ok(free_bytes) => self.record_free_bytes(free_bytes),
            Err(error) => dkc_platform::worker::failed!(warn, %error, "free disk space unknown"),
        }
    }

    fn record_free_bytes(&self, free_bytes: u64) {
        let was_short = self.is_short();
        let earlier = self.good_measurements.load(Ordering::Relaxed);
        let good_measurements = if free_bytes < RESERVE_BYTES { 0 } else { earlier.saturating_add(1) };
        self.good_measurements.store(good_measurements, Ordering::Relaxed);
        let is_short = is_short(was_short, free_bytes, good_measurements);
        self.is_short.store(is_short, Ordering::Relaxed);
        let reserve_bytes = self.reserve_bytes();
        let is_full = free_bytes < reserve_bytes;
        match (self.is_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => {
                tracing::error!(free_bytes, reserve_bytes, "disk almost full: writes refused")
            }
            (true, false) => tracing::info!(free_bytes, "disk space available: writes accepted"),
            _ => {}
        }
    }

    /// Returns the free space below which `is_full` is set: a base amount, the room that compactions need,
    /// and a margin against flapping while the flag is set.
    pub fn reserve_bytes(&self) -> u64 {
        RESUME_BYTES + self.store.reclaim_room_bytes() + if self.is_full() { FULL_MARGIN_BYTES } else { 0 }
    }

    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Returns the reason why this server currently refuses writes, if any, for the status report.
    pub fn trouble(&self) -> Option<String> {
        let short = || {
            let free_bytes = self.free_bytes().unwrap_or(0);
            format!(
                "short of disk space: {} MiB are free, {} MiB are needed before this node takes writes again",
                free_bytes >> 20,
                self.reserve_bytes() >> 20
            )
        };
        self.log.trouble().or_else(|| self.is_full().then(short))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(not(feature = "simulation"))]
    #[tokio::test]
    async fn a_failed_measurement_becomes_the_workers_last_error_and_keeps_writes_refused() {
        let directory = std::env::temp_dir().join(format!("dkc-disk-{}", dkc_platform::random::unique_u64()));
        let (state, moved) = (directory.join(paths::STATE_DIR), directory.join("moved"));
        let store = Storage::open(&state, StorageOptions::default()).unwrap();
        let log = SharedLog::open(&directory.join(paths::RAFT_LOG_DIR), LogOptions::default()).unwrap();
        let lineage = LineageStore::open(&directory, &log).unwrap();
        let disk = Disk {
            log,
            store,
            lineage,
            incarnation: 0,
            is_short: true.into(),
            good_measurements: 0.into(),
            is_full: true.into(),
        };
        let workers = dkc_platform::worker::Workers::default();

        std::fs::rename(&state, &moved).unwrap();
        workers.register("disk-space", async { disk.look() }).await;
        std::fs::rename(&moved, &state).unwrap();

        let status = workers.statuses().into_iter().find(|status| status.name == "disk-space").unwrap();
        let error = status.last_error.unwrap();
        assert!(error.starts_with("free disk space unknown: "), "{error}");
        assert!(disk.is_short() && disk.is_full());
        disk.log.close();
        drop(disk.store);
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn only_another_voter_counts_as_another_copy() {
        use dkc_raft::types::{Membership, StoredMembership};
        for (voters, want) in [(vec![1], false), (vec![1, 2], true), (vec![2], true)] {
            let membership = Membership::new_with_defaults(vec![voters.into_iter().collect()], [1, 2, 3]);
            let stored = dkc_raft::codec::encode_stored_membership(&StoredMembership::new(None, membership));
            assert_eq!(has_other_voter(&stored, NodeId(1)), want);
        }
        assert!(!has_other_voter(&[], NodeId(1)));
    }

    #[test]
    fn writes_stop_at_the_disk_reserve_and_resume_only_above_a_margin() {
        let table = [
            (false, RESERVE_BYTES, false),
            (false, RESERVE_BYTES - 1, true),
            (true, RESERVE_BYTES, true),
            (true, RESUME_BYTES - 1, true),
            (true, RESUME_BYTES, false),
        ];
        for (was_short, free_bytes, want) in table {
            assert_eq!(is_short(was_short, free_bytes, 1), want, "{was_short} {free_bytes}");
        }
    }

    #[test]
    fn deletes_resume_below_the_margin_once_the_reserve_has_lasted() {
        assert!(is_short(true, RESERVE_BYTES, RESUME_MEASUREMENTS - 1));
        assert!(!is_short(true, RESERVE_BYTES, RESUME_MEASUREMENTS));
        assert!(is_short(true, RESERVE_BYTES - 1, RESUME_MEASUREMENTS));
    }
}
