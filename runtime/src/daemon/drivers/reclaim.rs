//! Takes space back when the state's files have grown far beyond what lives (`storage::reclaim`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::daemon::disk::Disk;
use crate::daemon::state::replicas::Replicas;
use crate::fatal;
use crate::storage::Reclaimed;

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
