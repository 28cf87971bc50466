//! Separates the reads that need a slow disk (*cold* reads) from those that arrived with them. The others are
//! answered at once, and each cold read is answered when its rows are in memory.
//!
//! Reads that arrived together are concurrent, so they may be answered in any order.

use dkc_storage::PREFETCH_THREADS;
use futures::{StreamExt, stream};

use super::{QueuedRead, refuse_overdue};
use crate::group::Group;

impl Group {
    pub(super) async fn read_from_slow_disk(&self, mut reads: Vec<QueuedRead>) {
        let mut is_cold =
            self.machine.find_cold_reads(reads.iter().map(QueuedRead::read_and_epoch)).into_iter();
        let cold = reads.extract_if(.., |_| is_cold.next() == Some(true)).collect();
        futures::future::join(self.answer_read_batch(reads), self.read_after_prefetch(cold)).await;
    }

    async fn read_after_prefetch(&self, reads: Vec<QueuedRead>) {
        let prefetch = |read: QueuedRead| async move {
            self.machine.prefetch_read(read.read_and_epoch(), read.until).await;
            read
        };
        let prefetched = stream::iter(reads).map(prefetch).buffer_unordered(PREFETCH_THREADS);
        let mut ready = prefetched.ready_chunks(PREFETCH_THREADS);
        // One chunk at a time, and only while the connection has room, to bound the memory of the replies.
        while let Some(reads) = ready.next().await {
            drop(reads[0].respond.turn_of_bulk().await);
            self.answer_read_batch(refuse_overdue(reads)).await;
        }
    }
}
