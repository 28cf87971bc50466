//! Provides the counters that a pair reports in `stats` and `INFO`. They count from the start of the slave,
//! or from the last reset by one of the pair's clients.

use crate::protocol::{Protocol, Service};
use crate::statistics::counts;

impl<P: Protocol> Service<P> {
    /// Returns the slave's traffic counters, followed by the pair's command counters.
    fn counted(&self) -> Vec<(&'static str, u64)> {
        counts(&self.traffic.counters).into_iter().chain(counts(&*self.statistics)).collect()
    }

    pub fn shown_counts(&self) -> Vec<(&'static str, u64)> {
        self.reset.since(self.counted())
    }

    pub fn reset_shown_counts(&self) {
        self.reset.set(&self.counted());
    }
}
