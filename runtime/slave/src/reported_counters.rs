//! Provides the counters that a pair reports in `stats` and `INFO`. The traffic counters count from the
//! slave's start, and the command counters from the opening of the pair. After a client of the pair resets
//! the statistics, both count from that reset.

use crate::protocol::{Protocol, Service};
use crate::statistics::counts;

impl<P: Protocol> Service<P> {
    /// Returns the slave's traffic counters, followed by the pair's command counters.
    fn counter_values(&self) -> Vec<(&'static str, u64)> {
        counts(&self.traffic.counters).into_iter().chain(counts(&*self.statistics)).collect()
    }

    pub(crate) fn shown_counts(&self) -> Vec<(&'static str, u64)> {
        self.reset.since(self.counter_values())
    }

    pub(crate) fn reset_shown_counts(&self) {
        self.reset.set(&self.counter_values());
    }
}
