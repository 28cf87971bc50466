//! Watches the free disk space. A server whose disk is full announces this and transfers its leadership to
//! other servers. If the voters that are up and have space are not a majority of a tablet, and another
//! voter's disk is full, the tablet immediately refuses writes that add data. The server and the tablet
//! return to normal when space is available again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_platform::clock::grid;
use dkc_platform::worker;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::state::leadership::Leadership;
use crate::state::liveness::Liveness;
use crate::state::replicas::Replicas;

/// The interval between checks. Even if the disk fills at 1 GB/s, most of the reserved free space is left
/// after one interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a server with a full disk announces again that it declines leadership. It must
/// repeat the announcement, because other servers let it expire, and servers that were down have missed it.
const DECLINE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn watch_disk(
    disk: Arc<Disk>,
    leadership: Arc<Leadership>,
    liveness: Arc<Liveness>,
    replicas: Arc<Replicas>,
) {
    let (mut declined_at, mut was_any_full) = (None, false);
    let mut ticks = grid::interval(POLL_INTERVAL);
    loop {
        worker::idle(ticks.tick()).await;
        disk.look();
        let mut full = liveness.full();
        full.extend(disk.is_full().then(|| replicas.node()));
        if std::mem::replace(&mut was_any_full, !full.is_empty()) || was_any_full {
            for group in replicas.tablets() {
                let voters = group.voters();
                let able =
                    voters.iter().filter(|voter| !full.contains(voter) && liveness.is_up(**voter)).count();
                group.is_full.store(
                    able <= voters.len() / 2 && full.iter().any(|node| voters.contains(node)),
                    Ordering::Relaxed,
                );
            }
        }
        let before = declined_at.take();
        if disk.is_full() {
            declined_at = Some(decline_leadership(&leadership, before).await);
        }
        if declined_at != before {
            liveness.say_disk_is(disk.is_full()).await;
        }
    }
}

/// Announces that this server declines leadership, unless the announcement at `declined_at` is recent. Then
/// transfers the leadership of its groups. Returns the time of the last announcement.
///
/// The announcement comes first, so that no server hands the leadership back. Otherwise servers that are all
/// short of space would pass it back and forth, with an election for each transfer.
async fn decline_leadership(leadership: &Leadership, declined_at: Option<Instant>) -> Instant {
    let declined_at = match declined_at.filter(|at| at.elapsed() < DECLINE_INTERVAL) {
        Some(at) => at,
        None => {
            leadership.decline().await;
            Instant::now()
        }
    };
    leadership.offer().await;
    declined_at
}
