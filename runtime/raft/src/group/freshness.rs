//! How fresh a follower's rows are.

use std::time::Duration;

use dkc_platform::clock::standstill::Standstill;
use parking_lot::Mutex;
use tokio::time::Instant;

/// When a follower began to lack something, perhaps.
#[derive(Default)]
pub struct Freshness {
    /// All that was acknowledged before this is applied.
    as_of: Mutex<Option<Instant>>,
    /// Held by whoever asks the leader.
    pub(crate) asking: tokio::sync::Mutex<()>,
}

impl Freshness {
    /// Within the bound at this moment.
    pub fn is_within(&self, staleness_max: Duration, standstill: &Standstill) -> bool {
        let age = self.as_of.lock().map(|as_of| as_of.elapsed());
        age.is_some_and(|age| age <= staleness_max && !standstill.is_possible_within(age))
    }

    pub fn set(&self, as_of: Instant) {
        *self.as_of.lock() = Some(as_of);
    }
}
