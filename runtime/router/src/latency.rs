//! Tracks how quickly a server answers follower reads.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A new sample has the weight `1 / NEW_PART` in the moving average.
const SAMPLE_WEIGHT_DIVISOR: u32 = 8;

/// The exponential moving average of a server's follower-read latency, in microseconds. It is 0 until the
/// first sample.
#[derive(Default)]
pub(super) struct ReadLatency(AtomicU32);

impl ReadLatency {
    /// Adds a sample. One of two concurrent samples may be lost.
    pub(crate) fn note(&self, elapsed: Duration) {
        let elapsed_us = u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX).max(1);
        let before = self.0.load(Ordering::Relaxed);
        let mean = if before == 0 {
            elapsed_us
        } else {
            before - before / SAMPLE_WEIGHT_DIVISOR + elapsed_us / SAMPLE_WEIGHT_DIVISOR
        };
        self.0.store(mean.max(1), Ordering::Relaxed);
    }

    pub(crate) fn us(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latency_estimate_follows_measurements_and_forgets_one_slow_answer() {
        let pace = ReadLatency::default();
        pace.note(Duration::from_micros(800));
        assert_eq!(pace.us(), 800);
        pace.note(Duration::from_micros(8_000));
        assert_eq!(pace.us(), 1_700);
        (0..50).for_each(|_| pace.note(Duration::from_micros(800)));
        assert!(pace.us() < 850, "{}", pace.us());
    }
}
