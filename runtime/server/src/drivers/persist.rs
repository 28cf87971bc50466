//! Makes the applied state durable, when its memory is full and periodically, then purges the log. Between
//! ingestions acknowledged writes are durable only in the log, so only what an ingestion has covered is
//! purged.

use std::sync::Arc;
use std::time::Duration;

use dkc_platform::fatal;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::state::local_node::LocalNode;
use crate::state::replicas::Replicas;

/// More than so many segments' worth in the log makes every group purge all it can, however few its entries:
/// values may be large. What stays until then spares a follower that was away for a moment a snapshot.
const LOG_PRESSED_SEGMENTS: u64 = 4;
/// What followers lack is kept while the log takes less than this part of the space that is left beside it;
/// the rest is for the state.
const WAITED_FREE_PART: u64 = 2;
/// How often a changed interval is noticed.
const TUNING_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Pause before a full disk is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct Persister {
    local: Arc<LocalNode>,
    disk: Arc<Disk>,
    replicas: Arc<Replicas>,
}

impl Persister {
    pub fn new(local: Arc<LocalNode>, disk: Arc<Disk>, replicas: Arc<Replicas>) -> Persister {
        Persister { local, disk, replicas }
    }

    pub async fn run(self) {
        loop {
            // Either way something may be there to ingest.
            tokio::select! {
                () = self.wait_to_persist() => {}
                () = self.disk.store().wait_until_full() => {}
            }
            match self.disk.store().ingest().await {
                Ok(()) => self.purge().await,
                // The log keeps what is not durable in the state store, and nothing is purged meanwhile.
                Err(error) if error.is_disk_full() => {
                    tracing::debug!(%error, "not ingested: disk full");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => fatal::disk(&error),
            }
        }
    }

    /// A shorter interval that is reloaded meanwhile counts at once.
    async fn wait_to_persist(&self) {
        let since = Instant::now();
        loop {
            let until = since + Duration::from_millis(self.local.parameters().persist_interval_ms);
            let now = Instant::now();
            // What was deleted leaves a full disk only after an ingestion.
            if now >= until || self.disk.is_full() && now >= since + TUNING_POLL_INTERVAL {
                return;
            }
            tokio::time::sleep_until(until.min(now + TUNING_POLL_INTERVAL)).await;
        }
    }

    async fn purge(&self) {
        let log_bytes = self.disk.log_usage().live_bytes;
        let is_pressed = self.disk.is_full()
            || log_bytes > LOG_PRESSED_SEGMENTS * self.local.parameters().log_segment_bytes;
        let may_wait =
            self.disk.free_bytes().is_ok_and(|free_bytes| log_bytes < free_bytes / WAITED_FREE_PART);
        for group in self.replicas.all() {
            match group.machine.persisted() {
                Ok(Some(persisted)) => group.purge(persisted, is_pressed, may_wait).await,
                Ok(None) => {}
                Err(error) => fatal::disk(&error),
            }
        }
    }
}
