//! Assigns each tablet the room in the log for followers that are far behind. The tablet's leader paces its
//! writes and snapshots to stay within that room, and never keeps more than twice as much.

use std::sync::Arc;
use std::time::Duration;

use dkc_platform::worker;

use crate::disk::Disk;
use crate::state::local_node::LocalNode;
use crate::state::replicas::Replicas;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The tablets share one entry for each this many bytes of `memory_bytes`. An entry takes about 50 bytes.
const MEMORY_PER_ENTRY_BYTES: u64 = 2048;
const ROOM_ENTRIES_MIN: u64 = 125_000;
/// The room is the tablet's size divided by this number, but at least `ROOM_SEGMENTS_MIN` log segments.
const TABLET_DIVISOR: u64 = 4;
const ROOM_SEGMENTS_MIN: u64 = 8;
/// All rooms together get the space that the log could use, divided by this number. A purge keeps nothing for
/// followers once the log has a third of that space.
const SPACE_DIVISOR: u64 = 6;

pub(crate) async fn keep_followers_close(local: Arc<LocalNode>, disk: Arc<Disk>, replicas: Arc<Replicas>) {
    loop {
        worker::tick(POLL_INTERVAL).await;
        let (tablets, parameters) = (replicas.tablets(), local.parameters());
        let entries = parameters.memory_bytes / MEMORY_PER_ENTRY_BYTES / tablets.len().max(1) as u64;
        let disk_bytes = match tablets.iter().filter(|group| group.has_backlog()).count() {
            0 => u64::MAX,
            sharing => log_space_bytes(&disk) / SPACE_DIVISOR / sharing as u64,
        };
        for group in tablets {
            let (_, tablet_bytes) = group.machine.summary().counted;
            let bytes = (tablet_bytes / TABLET_DIVISOR).max(ROOM_SEGMENTS_MIN * parameters.log_segment_bytes);
            group.pace_for_followers(entries.max(ROOM_ENTRIES_MIN), bytes, disk_bytes);
        }
    }
}

fn log_space_bytes(disk: &Disk) -> u64 {
    disk.free_bytes().unwrap_or(0).saturating_sub(disk.reserve_bytes()) + disk.log_usage().live_bytes
}
