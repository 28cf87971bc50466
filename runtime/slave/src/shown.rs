//! What a pair shows of the counters, to whoever asks it: since the start of the slave, or since one of its
//! clients has reset them.

use crate::protocol::{Protocol, Service};
use crate::statistics::counts;

impl<P: Protocol> Service<P> {
    /// Of the slave's connections, then of the pair's commands.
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
