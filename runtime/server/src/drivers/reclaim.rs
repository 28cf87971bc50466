//! Reclaims disk space when the state store's files have grown far beyond the live data (`reclaim.rs` in
//! `dkc-storage`).

use std::sync::Arc;
use std::time::Duration;

use dkc_platform::{fatal, worker};
use dkc_storage::ReclaimOutcome;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::state::replicas::Replicas;

/// When there is nothing to reclaim, the loop tries again after the next ingestion, or after this time at the
/// latest. Even without an ingestion, a reader may have released a storage snapshot that kept old files
/// alive, or disk space may have become free.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn keep_reclaiming(disk: Arc<Disk>, replicas: Arc<Replicas>) {
    let store = disk.store();
    loop {
        let since = Instant::now();
        match store.reclaim(replicas.live_bytes()).await {
            Ok(ReclaimOutcome::Some { is_urgent: true }) => {}
            // Sleep for as long as the step took, which leaves half of the disk's time to other work.
            Ok(ReclaimOutcome::Some { is_urgent: false }) => worker::sleep(since.elapsed()).await,
            Ok(ReclaimOutcome::Enough) => {
                let _ = worker::idle(tokio::time::timeout(POLL_INTERVAL, store.wait_until_ingested())).await;
            }
            Err(error) => fatal::disk(&error),
        }
    }
}
