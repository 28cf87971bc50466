//! Limits the memory of committed entries that wait to be applied.
//!
//! While one batch is applied, openraft reads up to 1,024 further entries, whatever their size. A follower
//! that waits for an ingestion would therefore hold all that its leader writes meanwhile. Entries beyond the
//! limit wait without their proposal, and the applier reads them again.
//!
//! *Invariant:* a waiting entry is still in the log, which is purged only up to an applied entry.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::limits::READ_BYTES_MAX;
use crate::types::{Entry, Payload, Proposal};

/// The memory limit for the proposals of one batch. The last proposal that is kept may exceed the limit.
const KEPT_BYTES: usize = if cfg!(feature = "simulation") { 256 } else { READ_BYTES_MAX };

/// The memory that one group's next batch may still take.
pub(crate) struct ReadAhead {
    free_bytes: AtomicUsize,
}

impl Default for ReadAhead {
    /// Has no limit, which suits the meta group, because it never reads an entry again.
    fn default() -> ReadAhead {
        ReadAhead { free_bytes: AtomicUsize::new(usize::MAX) }
    }
}

impl ReadAhead {
    /// Sets the limit for the entries that are read from now on.
    pub(crate) fn begin_batch(&self) {
        self.free_bytes.store(KEPT_BYTES, Ordering::Relaxed);
    }

    /// Counts the proposals of these entries, and drops those beyond the limit.
    pub(crate) fn trim(&self, entries: &mut [Entry]) {
        for entry in entries {
            let Payload::Normal(Proposal(body)) = &mut entry.payload else { continue };
            let take = |free: usize| (free > 0).then_some(free.saturating_sub(body.len()));
            if self.free_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
                *body = Bytes::new();
            }
        }
    }
}

/// Returns whether the entry must be read again before it is applied.
pub(crate) fn is_trimmed(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Normal(Proposal(body)) if body.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn proposals_beyond_the_limit_of_a_batch_are_dropped() {
        let read_ahead = ReadAhead::default();
        let payload = Payload::Normal(Proposal(vec![7; KEPT_BYTES - 1].into()));
        let read_three = || {
            let mut entries =
                [1, 2, 3].map(|index| Entry { log_id: log_id(1, index), payload: payload.clone() });
            read_ahead.trim(&mut entries);
            entries.each_ref().map(is_trimmed)
        };
        assert_eq!(read_three(), [false; 3], "the meta group has no limit");
        for _ in 0..2 {
            read_ahead.begin_batch();
            assert_eq!(read_three(), [false, false, true]);
            assert_eq!(read_three(), [true; 3], "several reads can form one batch");
        }
    }
}
