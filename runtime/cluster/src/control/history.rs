//! Defines the per-minute samples of a node's activity. The node's history files and its reply to a `History`
//! request use the same JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The longest period that a newly taken sample covers, in seconds.
pub const SAMPLE_S: u64 = 60;
/// The number of equal slot ranges for which operations are counted separately.
pub const HEAT_RANGES: usize = 64;

/// A node's activity during one period. When samples are combined, counts and traffic are added, while
/// latencies, memory and disk space take their maximum.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// The start of the period, in seconds since the Unix epoch.
    pub at_s: u64,
    /// How long the node was running during the period.
    pub covered_ms: u64,
    /// The number of reads and writes.
    pub operations: u64,
    /// The median latency of a server's writes, or of the application requests at a slave. It is 0 if there
    /// were none.
    pub p50_us: u64,
    /// The 99th percentile of the same latency.
    pub p99_us: u64,
    /// The 99.9th percentile of the same latency.
    pub p99_9_us: u64,
    /// The bytes sent to and received from other nodes.
    pub bytes: u64,
    /// The resident memory of the process.
    pub memory_bytes: u64,
    /// The disk space that a server's replicas use.
    pub disk_bytes: u64,
    /// The number of tablets of which a server became the leader.
    pub leaders_moved: u64,
    /// The number of refused requests, by reason.
    pub refusals: BTreeMap<String, u64>,
    /// The number of operations in each of the [`HEAT_RANGES`] slot ranges. It is empty if there were none.
    pub heat: Vec<u64>,
    /// The slot with the most operations.
    pub hottest: Option<HotSlot>,
    /// The events of the period, oldest first.
    pub events: Vec<PastEvent>,
}

/// The busiest slot of a minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HotSlot {
    /// The number of operations on the slot during that minute.
    pub operations: u64,
    /// The slot's number.
    pub slot: u16,
}

/// A notable event, such as a start, an election or a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastEvent {
    /// The time of the event, in seconds since the Unix epoch.
    pub at_s: u64,
    /// A human-readable description.
    pub what: String,
}

impl Sample {
    /// Converts one of this sample's counts to a rate per second, rounded up.
    pub fn per_s(&self, count: u64) -> u64 {
        count.saturating_mul(1000).div_ceil(self.covered_ms.max(1000))
    }

    fn add(&mut self, other: Sample) {
        let sum = |sum: &mut u64, more: u64| *sum = sum.saturating_add(more);
        sum(&mut self.covered_ms, other.covered_ms);
        sum(&mut self.operations, other.operations);
        sum(&mut self.bytes, other.bytes);
        sum(&mut self.leaders_moved, other.leaders_moved);
        self.p50_us = self.p50_us.max(other.p50_us);
        self.p99_us = self.p99_us.max(other.p99_us);
        self.p99_9_us = self.p99_9_us.max(other.p99_9_us);
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        self.disk_bytes = self.disk_bytes.max(other.disk_bytes);
        self.hottest = self.hottest.max(other.hottest);
        for (reason, count) in other.refusals {
            sum(self.refusals.entry(reason).or_default(), count);
        }
        self.heat.resize(self.heat.len().max(other.heat.len()), 0);
        self.heat.iter_mut().zip(other.heat).for_each(|(heat, more)| sum(heat, more));
        self.events.extend(other.events);
    }

    /// Combines samples into periods of `step_s` seconds, sorted by time. Periods without samples are
    /// omitted.
    pub fn in_steps(samples: impl IntoIterator<Item = Sample>, step_s: u64) -> Vec<Sample> {
        let mut steps = BTreeMap::new();
        for sample in samples {
            let at_s = sample.at_s - sample.at_s % step_s.max(SAMPLE_S);
            steps.entry(at_s).or_insert_with(|| Sample { at_s, ..Sample::default() }).add(sample);
        }
        steps.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_samples_have_the_sum_of_counts_and_the_worst_latency() {
        let minute = |at_s, p99_us| Sample {
            at_s,
            covered_ms: 60_000,
            operations: 600,
            p99_us,
            heat: vec![0, 600],
            refusals: [("busy".into(), 2)].into(),
            ..Sample::default()
        };
        let [both, last] = &Sample::in_steps([minute(601, 1), minute(120, 9), minute(180, 4)], 120)[..]
        else {
            panic!("two steps")
        };
        assert_eq!((both.at_s, both.per_s(both.operations), both.p99_us), (120, 10, 9));
        assert_eq!((&both.heat[..], both.refusals["busy"]), (&[0, 1200][..], 4));
        assert_eq!(*last, minute(600, 1));
    }
}
