//! Separates the reads that need a slow disk (*cold* reads) from those that arrived with them. The others are
//! answered at once, and each cold read is answered when its rows are in memory.
//!
//! Reads in different frames may be answered in any order. The reads of one frame keep theirs, so they all
//! wait for its cold reads, as the frame with their answers would anyway.

use dkc_storage::PREFETCH_THREADS;
use futures::{StreamExt, stream};

use super::{QueuedRead, refuse_overdue};
use crate::group::Group;

/// The reads of one frame, each with whether it is cold.
type FrameReads = Vec<(QueuedRead, bool)>;

impl Group {
    pub(super) async fn read_from_slow_disk(&self, reads: Vec<QueuedRead>) {
        let mut is_cold =
            self.machine.find_cold_reads(reads.iter().map(QueuedRead::read_and_epoch)).into_iter();
        let mut frames: Vec<FrameReads> = Vec::new();
        for read in reads {
            let read = (read, is_cold.next() == Some(true));
            match frames.last_mut() {
                Some(frame) if frame[0].0.respond.shares_frame_with(&read.0.respond) => frame.push(read),
                _ => frames.push(vec![read]),
            }
        }
        let cold = frames.extract_if(.., |frame| frame.iter().any(|(_, is_cold)| *is_cold)).collect();
        futures::future::join(self.answer_read_batch(reads_of(frames)), self.read_after_prefetch(cold)).await;
    }

    async fn read_after_prefetch(&self, frames: Vec<FrameReads>) {
        let prefetch = |frame: FrameReads| async move {
            let cold = frame.iter().filter(|(_, is_cold)| *is_cold);
            let loads = cold.map(|(read, _)| self.machine.prefetch_read(read.read_and_epoch(), read.until));
            futures::future::join_all(loads.collect::<Vec<_>>()).await;
            frame
        };
        let prefetched = stream::iter(frames).map(prefetch).buffer_unordered(PREFETCH_THREADS);
        let mut ready = prefetched.ready_chunks(PREFETCH_THREADS);
        // One chunk at a time, and only while the connection has room, to bound the memory of the replies.
        while let Some(frames) = ready.next().await {
            let reads = reads_of(frames);
            drop(reads[0].respond.turn_of_bulk().await);
            self.answer_read_batch(refuse_overdue(reads)).await;
        }
    }
}

fn reads_of(frames: Vec<FrameReads>) -> Vec<QueuedRead> {
    frames.into_iter().flatten().map(|(read, _)| read).collect()
}
