//! Tracks how stale a follower's state may be, for follower reads.

use std::time::Duration;

use dkc_platform::clock::standstill::Standstill;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The last time at which a follower is known to have been up to date.
#[derive(Default)]
pub(crate) struct Freshness {
    /// The follower has applied every write that was acknowledged before this time.
    as_of: Mutex<Option<Instant>>,
    /// Held by the task that asks the leader for its read index, so that concurrent reads share one request.
    pub(crate) refresh_lock: tokio::sync::Mutex<()>,
}

impl Freshness {
    /// Returns whether the follower was known to be up to date at most `staleness_max` ago. Returns false if
    /// the host may have been suspended since then, because the clock does not count that time.
    pub(crate) fn is_within(&self, staleness_max: Duration, standstill: &Standstill) -> bool {
        let age = self.as_of.lock().map(|as_of| as_of.elapsed());
        age.is_some_and(|age| age <= staleness_max && !standstill.is_possible_within(age))
    }

    pub(crate) fn set(&self, as_of: Instant) {
        *self.as_of.lock() = Some(as_of);
    }
}
