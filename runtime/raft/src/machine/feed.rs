//! Reports a tablet's applied entries to the change feed.
//!
//! *Invariant:* the feed never stops a replica. If the changes of an entry cannot be derived, consumers get a
//! gap.

use std::sync::Arc;

use dkc_cluster::feed::feed_slots;
use dkc_kv::OPERATIONS_MAX_BYTES;
use dkc_platform::contain::catch;
use dkc_services::feed_buffer::LARGE_ENTRY_BYTES;
use dkc_services::feed_buffer::{FeedBuffer, ReplicaFeed, ReplicaPosition};
use dkc_storage::{LongWorkPolicy, StorageError, TabletStore, TimedRows};
use dkc_tablet::{Capture, Changes, Tablet, has_feed_changes};

use crate::types::LogId;

/// The feed carries a full copy of each large key that an entry creates in one step. This returns the most
/// that all such keys of one entry may take. Above that, only their names are recorded, and the consumers
/// that need them get a gap.
fn whole_keys_max_bytes(buffer_bytes: u64) -> u64 {
    // The buffer has extra room for one large entry, so the largest write of a client fits.
    let half = buffer_bytes / 2;
    if half < LARGE_ENTRY_BYTES { half } else { half.max(OPERATIONS_MAX_BYTES as u64) }
}

/// A replica's connection to the change feed.
pub(crate) struct FeedRecorder {
    pub feed: Arc<ReplicaFeed>,
}

fn position_of(tablet: &Tablet, applied: Option<LogId>) -> ReplicaPosition {
    let slots = feed_slots(tablet.slots());
    let (term, index) = applied.map_or((0, 0), |id| (id.leader_id.term, id.index));
    ReplicaPosition { term, index, slots }
}

fn contain_failure<T>(work: impl FnOnce() -> Result<T, StorageError>) -> Option<T> {
    let result = catch(work).and_then(|result| result.map_err(|error| error.to_string()));
    result
        .inspect_err(|reason| {
            tracing::error!(why = reason, "changes not recorded; the change feed has a gap")
        })
        .ok()
}

impl FeedRecorder {
    pub(crate) fn new(buffer: Arc<FeedBuffer>, tablet: &Tablet, applied: Option<LogId>) -> FeedRecorder {
        FeedRecorder { feed: ReplicaFeed::new(buffer, position_of(tablet, applied)) }
    }

    /// Starts deriving an entry's changes for the feed. Call it before the entry's rows are written to the
    /// store. Returns `None` if the feed is not recording or the derivation failed, which leaves a gap.
    pub(crate) fn begin(&self, tablet: &Tablet, store: &TabletStore, changes: &Changes) -> Option<Capture> {
        if !has_feed_changes(changes) {
            return Some(Capture::default());
        }
        let rows = || TimedRows::new(store, LongWorkPolicy::LeaveRuntime);
        let capture =
            self.feed.buffer.is_recording().then(|| contain_failure(|| tablet.capture(&rows(), changes)));
        Some(capture??.with_copies(self.feed.buffer.wants_copies()))
    }

    /// Records the replica's new position and the changes that led to it, once the entry's rows are in the
    /// store. If `capture` is `None`, the changes are unknown, and consumers that are behind this position
    /// get a gap here.
    pub(crate) fn finish(
        &self,
        tablet: &Tablet,
        store: &TabletStore,
        applied: Option<LogId>,
        capture: Option<Capture>,
    ) {
        let changes = capture.and_then(|capture| {
            let rows = TimedRows::new(store, LongWorkPolicy::LeaveRuntime);
            let bytes_max = whole_keys_max_bytes(self.feed.buffer.limit_bytes());
            contain_failure(|| tablet.finish_capture(&rows, capture, bytes_max))?
        });
        self.feed.advance(position_of(tablet, applied), changes);
    }
}
