//! Gives a slave the servers' time of day, so that `TTL`, `TIME` and other replies do not depend on the clock
//! of the slave's host.
//!
//! A server reads its clock at some point during the slave's request, so the result is uncertain by one round
//! trip. The slave keeps using its own clock while that lies within this range, because a synchronised clock
//! is more exact. Otherwise it uses the nearer end of the range.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// Covers the rounding of the clocks to milliseconds, and their drift until the next reading.
const MARGIN_MS: i64 = 3;

static INTERVAL: LazyLock<Interval> = LazyLock::new(Interval::unknown);

/// The bounds of the servers' time at the moment `origin`.
struct Interval {
    origin: Instant,
    earliest_ms: AtomicI64,
    latest_ms: AtomicI64,
}

impl Interval {
    fn unknown() -> Interval {
        Interval { origin: Instant::now(), earliest_ms: i64::MIN.into(), latest_ms: i64::MAX.into() }
    }

    fn passed_ms(&self) -> i64 {
        self.origin.elapsed().as_millis() as i64
    }

    fn set(&self, time_ms: u64, round_trip: Duration) {
        let at_origin_ms = time_ms.min(1 << 62) as i64 - self.passed_ms();
        let (earliest_ms, latest_ms) =
            (at_origin_ms - MARGIN_MS, at_origin_ms + round_trip.as_millis() as i64 + MARGIN_MS);
        self.earliest_ms.store(earliest_ms, Ordering::Relaxed);
        self.latest_ms.store(latest_ms, Ordering::Relaxed);
    }

    fn nearest_to(&self, own_ms: u64) -> u64 {
        let passed_ms = self.passed_ms();
        let bound = |bound: &AtomicI64| bound.load(Ordering::Relaxed).saturating_add(passed_ms).max(0) as u64;
        own_ms.max(bound(&self.earliest_ms)).min(bound(&self.latest_ms))
    }
}

/// Returns milliseconds since the Unix epoch by the servers' clocks. Without a reading, this is the host's
/// clock.
pub fn now_ms() -> u64 {
    INTERVAL.nearest_to(super::now_ms())
}

/// Records the time that a server has just reported, with the duration of the exchange.
pub fn note(time_ms: u64, round_trip: Duration) {
    INTERVAL.set(time_ms, round_trip);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_clock_counts_only_within_the_interval_of_a_reading() {
        const NOW: u64 = 1_800_000_000_000;
        const HOUR: u64 = 3_600_000;
        let interval = Interval::unknown();
        assert_eq!(interval.nearest_to(NOW + HOUR), NOW + HOUR);
        interval.set(NOW, Duration::from_millis(2 * HOUR));
        assert_eq!(interval.nearest_to(NOW + HOUR), NOW + HOUR);
        let hours = |own_ms: u64| (interval.nearest_to(own_ms) + HOUR / 2 - NOW) / HOUR;
        assert_eq!([hours(NOW - 8 * HOUR), hours(NOW + 8 * HOUR)], [0, 2]);
    }
}
