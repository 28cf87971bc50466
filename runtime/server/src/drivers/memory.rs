//! Makes the allocator return its free pages to the operating system while the server's resident memory is
//! above `memory_bytes`, for example after a burst of large values. Otherwise the allocator keeps its pages,
//! because reusing them is faster.

use std::time::Duration;

use dkc_platform::resident::{release_free_memory, resident_bytes};
use dkc_platform::worker;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn keep_within(memory_bytes: u64) {
    loop {
        worker::tick(POLL_INTERVAL).await;
        if resident_bytes() > memory_bytes {
            // This fails only when the process is shutting down.
            let _ = dkc_platform::task::spawn_blocking(release_free_memory).await;
        }
    }
}
