//! Takes space back when the state's files have grown far beyond what lives (`storage::reclaim`).

use std::sync::Arc;
use std::time::Duration;

use dkc_platform::fatal;
use dkc_storage::Reclaimed;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::state::replicas::Replicas;

/// How often it looks although nothing was ingested: somebody may have ended to read an older moment, or made
/// room.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

pub async fn keep_reclaiming(disk: Arc<Disk>, replicas: Arc<Replicas>) {
    let store = disk.store();
    loop {
        let since = Instant::now();
        match store.reclaim(replicas.live_bytes()).await {
            Ok(Reclaimed::Some { is_urgent: true }) => {}
            // Half of the time the disk is there for others.
            Ok(Reclaimed::Some { is_urgent: false }) => tokio::time::sleep(since.elapsed()).await,
            Ok(Reclaimed::Enough) => {
                let _ = tokio::time::timeout(POLL_INTERVAL, store.wait_until_ingested()).await;
            }
            Err(error) => fatal::disk(&error),
        }
    }
}
