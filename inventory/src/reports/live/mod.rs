//! Computes the data that `top` shows. Rates, latencies and events come from consecutive samples of a
//! cluster. The caller supplies the time.
//!
//! *Invariant:* memory use is bounded. Each graph keeps at most [`HISTORY_MAX`] values, and at most
//! [`EVENTS_MAX`] events are kept.

mod dashboard;
mod events;
mod history;
mod sample;

use std::collections::VecDeque;

pub use dashboard::{Dashboard, Rates, ServerLine, SlaveLine, TabletLine};
use dkc_cluster::control::Activity;
pub use events::Event;
pub use history::{ClusterHistory, NodeHistory};
pub use sample::ClusterSample;

/// The number of values kept for each graph. It exceeds the number of columns of a wide terminal.
pub const HISTORY_MAX: usize = 240;
/// The number of events kept.
pub const EVENTS_MAX: usize = 200;

/// The state that `top` accumulates about a cluster over time.
#[derive(Debug, Default)]
pub struct ClusterMonitor {
    last: Option<ClusterSample>,
    /// The display data for the latest sample.
    pub picture: Option<Dashboard>,
    /// The history recorded by the nodes, once it has been requested.
    pub past: Option<ClusterHistory>,
    /// The slow commands, hot keys, big keys and busy clients of all slaves, at the latest sample.
    pub activity: Activity,
    /// The total operations per second of all servers, oldest first.
    pub operations: VecDeque<u64>,
    /// The 99th percentile of write latency in microseconds, oldest first.
    pub write_p99_us: VecDeque<u64>,
    /// The most recent events, oldest first.
    pub events: VecDeque<Event>,
}

impl ClusterMonitor {
    /// Returns the time of the latest sample.
    pub fn now_ms(&self) -> Option<u64> {
        self.last.as_ref().map(|sample| sample.at_ms)
    }

    /// Adds the next sample. The first sample yields no rates.
    pub fn take(&mut self, sample: ClusterSample) {
        let dashboard = Dashboard::from_samples(self.last.as_ref(), &sample);
        if let Some(rates) = &dashboard.rates {
            push_bounded(&mut self.operations, rates.reads_per_s + rates.writes_per_s, HISTORY_MAX);
            let p99_us = rates.write_latency.per_mille_us(990).unwrap_or(0);
            push_bounded(&mut self.write_p99_us, p99_us, HISTORY_MAX);
        }
        if let Some(last) = &self.last {
            for event in events::between(last, &sample) {
                push_bounded(&mut self.events, event, EVENTS_MAX);
            }
        }
        (self.last, self.picture) = (Some(sample), Some(dashboard));
    }
}

fn push_bounded<T>(kept: &mut VecDeque<T>, one: T, most: usize) {
    if kept.len() >= most {
        kept.pop_front();
    }
    kept.push_back(one);
}
