//! What a node did minute by minute. The same JSON is a line of its files and a part of its answer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a sample covers at most, as it is taken.
pub const SAMPLE_S: u64 = 60;
/// Equal parts of the ring whose operations are counted apart.
pub const HEAT_RANGES: usize = 64;

/// Counts are of its time; sizes and latencies are the worst of its minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// Its beginning, in seconds since the Unix epoch.
    pub at_s: u64,
    /// For how long the node ran in it.
    pub covered_ms: u64,
    /// Reads and writes.
    pub operations: u64,
    /// Of a server's writes, or of what a slave's applications see; 0 without any.
    pub p50_us: u64,
    /// The same for 99 of 100.
    pub p99_us: u64,
    /// The same for 999 of 1,000.
    pub p99_9_us: u64,
    /// To and from other nodes.
    pub bytes: u64,
    /// Resident.
    pub memory_bytes: u64,
    /// Of a server's replicas.
    pub disk_bytes: u64,
    /// Tablets that a server began to lead.
    pub leaders_moved: u64,
    /// By reason.
    pub refusals: BTreeMap<String, u64>,
    /// Operations in each of `HEAT_RANGES`; empty without any.
    pub heat: Vec<u64>,
    /// Where most of them were.
    pub hottest: Option<HotSlot>,
    /// The oldest first.
    pub events: Vec<PastEvent>,
}

/// The busiest slot of a minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HotSlot {
    /// In that minute.
    pub operations: u64,
    /// Its number.
    pub slot: u16,
}

/// A start, an election, a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastEvent {
    /// Seconds since the Unix epoch.
    pub at_s: u64,
    /// In words.
    pub what: String,
}

impl Sample {
    /// The rate of one of its counts.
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

    /// One for each multiple of `step_s` that has any, in the order of time.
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
    fn a_step_has_the_sum_of_counts_and_the_worst_latency() {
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
