//! Ingests the memtable, which makes the applied rows durable in the state store, and then purges the log.
//! This happens every `persist_interval_ms` and whenever the memtable is full. An acknowledged write is
//! durable only in the log until it is ingested, so entries after the last ingested one are never purged.

use std::sync::Arc;
use std::time::Duration;

use dkc_platform::retry::Retry;
use dkc_platform::{fatal, worker};
use tokio::time::Instant;

use crate::disk::Disk;
use crate::state::local_node::LocalNode;
use crate::state::replicas::Replicas;

/// When the unpurged entries of all groups together fill more than this many log segments, every group purges
/// as much as it can, even if it has only a few large entries. In a smaller log, each group keeps its recent
/// entries, so that a briefly absent follower can catch up without a Raft snapshot.
const FORCE_PURGE_SEGMENTS: u64 = 4;
/// A leader keeps entries for lagging followers only while the log is smaller than the free disk space
/// divided by this number. The remaining space is for the state store. Beyond that, it purges them, and those
/// followers need a Raft snapshot.
const FREE_SPACE_DIVISOR: u64 = 2;
/// The interval at which the loop reads `persist_interval_ms` again, to notice a reload. While the disk is
/// full, it is also the longest pause between ingestions.
const TUNING_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after an ingestion that failed because the disk was full.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Persister {
    pub local: Arc<LocalNode>,
    pub disk: Arc<Disk>,
    pub replicas: Arc<Replicas>,
}

impl Persister {
    pub(crate) async fn run(self) {
        let mut retry = Retry::unlimited(RETRY_PAUSE);
        loop {
            tokio::select! {
                () = worker::idle(self.wait_to_persist()) => {}
                () = self.disk.store().wait_until_full() => {}
            }
            // Record the position first, so that this ingestion's entries can be purged right after it.
            if self.is_pressed() {
                for group in self.replicas.all() {
                    group.prepare_purge().await;
                }
            }
            match self.disk.store().ingest().await {
                Ok(()) => self.purge().await,
                // The log still holds these writes, because nothing is purged until an ingestion succeeds.
                Err(error) if error.is_disk_full() => {
                    worker::failed!(debug, %error, "not ingested: disk full");
                    retry.sleep().await;
                }
                Err(error) => fatal::disk(&error),
            }
        }
    }

    /// Waits until the next periodic ingestion is due. A reloaded interval also applies to the current wait.
    async fn wait_to_persist(&self) {
        let since = Instant::now();
        loop {
            let until = since + Duration::from_millis(self.local.parameters().persist_interval_ms);
            let now = Instant::now();
            // Ingest early on a full disk, because deletions free space only after an ingestion.
            if now >= until || self.disk.is_full() && now >= since + TUNING_POLL_INTERVAL {
                return;
            }
            tokio::time::sleep_until(until.min(now + TUNING_POLL_INTERVAL)).await;
        }
    }

    /// Returns whether every group must purge as much as it can.
    fn is_pressed(&self) -> bool {
        let bytes_max = FORCE_PURGE_SEGMENTS * self.local.parameters().log_segment_bytes;
        self.disk.is_full() || self.disk.log_usage().live_bytes > bytes_max
    }

    async fn purge(&self) {
        let (log_bytes, is_pressed) = (self.disk.log_usage().live_bytes, self.is_pressed());
        let may_wait =
            self.disk.free_bytes().is_ok_and(|free_bytes| log_bytes < free_bytes / FREE_SPACE_DIVISOR);
        for group in self.replicas.all() {
            match group.machine.persisted() {
                Ok(Some(persisted)) => group.purge(persisted, is_pressed, may_wait).await,
                Ok(None) => {}
                Err(error) => fatal::disk(&error),
            }
        }
    }
}
