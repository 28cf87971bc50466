//! Defines the latency histogram that a node reports. Its counts accumulate from the start of the process, so
//! the shell displays the difference between two readings.

use serde::{Deserialize, Serialize};

/// The upper bounds of the buckets, in microseconds. One extra bucket counts all slower operations.
pub const LATENCY_BOUNDS_US: [u64; 16] = [
    125, 250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 125_000, 250_000, 500_000, 1_000_000,
    2_000_000, 4_000_000,
];

/// A histogram of latencies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// One count per bound in [`LATENCY_BOUNDS_US`], and one for slower operations. Another release may
    /// report fewer buckets.
    pub counts: Vec<u64>,
    /// The sum of all latencies, in microseconds.
    pub sum_us: u64,
}

impl Latency {
    /// Returns the operations counted since the reading `before`. If the total has decreased, the process has
    /// restarted, and all counts are returned.
    pub fn since(&self, before: &Latency) -> Latency {
        if before.total() > self.total() {
            return self.clone();
        }
        let earlier = before.counts.iter().copied().chain(std::iter::repeat(0));
        let counts =
            self.counts.iter().zip(earlier).map(|(now, previous)| now.saturating_sub(previous)).collect();
        Latency { counts, sum_us: self.sum_us.saturating_sub(before.sum_us) }
    }

    /// Returns the sum of two histograms.
    pub fn and(mut self, other: &Latency) -> Latency {
        if self.counts.len() < other.counts.len() {
            self.counts.resize(other.counts.len(), 0);
        }
        self.counts.iter_mut().zip(&other.counts).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        self
    }

    /// Returns the number of operations.
    pub fn total(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns a quantile as the upper bound of its bucket. For example, `per_mille` is 990 for the 99th
    /// percentile.
    ///
    /// A quantile beyond the last bound is reported as twice that bound. Returns `None` if there were no
    /// operations.
    pub fn per_mille_us(&self, per_mille: u64) -> Option<u64> {
        let total = self.total();
        let wanted = (total.checked_mul(per_mille)?.div_ceil(1000)).max(1);
        let mut seen = 0_u64;
        let bucket = self.counts.iter().position(|count| {
            seen = seen.saturating_add(*count);
            seen >= wanted
        });
        let beyond = LATENCY_BOUNDS_US[LATENCY_BOUNDS_US.len() - 1] * 2;
        bucket.filter(|_| total > 0).map(|bucket| LATENCY_BOUNDS_US.get(bucket).copied().unwrap_or(beyond))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(counts: &[(usize, u64)]) -> Latency {
        let mut all = vec![0; LATENCY_BOUNDS_US.len() + 1];
        counts.iter().for_each(|(bucket, count)| all[*bucket] += count);
        Latency { counts: all, sum_us: 0 }
    }

    #[test]
    fn a_quantile_is_the_upper_bound_of_its_bucket() {
        let check = |counts: &[(usize, u64)], per_mille: u64, want: Option<u64>| {
            assert_eq!(latency(counts).per_mille_us(per_mille), want, "{counts:?} at {per_mille}");
        };
        check(&[], 500, None);
        check(&[(0, 1)], 0, Some(125));
        check(&[(0, 1)], 999, Some(125));
        check(&[(0, 50), (3, 50)], 500, Some(125));
        check(&[(0, 49), (3, 51)], 500, Some(1_000));
        check(&[(0, 99), (15, 1)], 990, Some(125));
        check(&[(0, 98), (15, 2)], 990, Some(4_000_000));
        check(&[(16, 1)], 500, Some(8_000_000));
    }

    #[test]
    fn the_delta_after_a_restart_is_the_whole_new_histogram() {
        let (before, after) = (latency(&[(0, 10), (2, 5)]), latency(&[(0, 14), (2, 5), (3, 1)]));
        assert_eq!(after.since(&before), latency(&[(0, 4), (3, 1)]));
        assert_eq!(latency(&[(1, 3)]).since(&before), latency(&[(1, 3)]));
        assert_eq!(after.since(&Latency::default()), after);
    }

    #[test]
    fn adding_histograms_adds_their_buckets() {
        let sum = Latency::default().and(&latency(&[(0, 1)])).and(&latency(&[(0, 2), (16, 1)]));
        assert_eq!(sum, latency(&[(0, 3), (16, 1)]));
    }
}
