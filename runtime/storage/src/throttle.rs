//! Slows writers down while compaction or ingestion falls behind, so that they need not be stopped.
//!
//! The *pressure* is 0 while the store keeps up, and 1 where an ingestion or a writer must wait. Each
//! written byte costs a delay that rises steeply with the pressure. Writers therefore settle at the rate that
//! the disk sustains, and each entry waits only briefly.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The rate of writes at a pressure of one half. It is nine times as high at a quarter.
const HALF_PRESSURE_BYTES_PER_S: f64 = (16 << 20) as f64;
/// The delay stops rising at this pressure, which allows 200 KiB a second.
const PRESSURE_MAX: f64 = 0.9;
/// The longest delay of one entry, which is far below any deadline of a request.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// Shorter delays are added up, because the timer cannot keep them.
const DELAY_MIN: Duration = Duration::from_millis(2);
/// Writes count as slowed for this long after a delay, so that `status` does not flicker.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// Returns where `value` lies between `from` (0) and `to` (1).
pub(crate) fn pressure_between(value: u64, from: u64, to: u64) -> f64 {
    value.saturating_sub(from) as f64 / (to - from).max(1) as f64
}

/// Returns the time that writing `bytes` must take at least.
pub(crate) fn delay_of(bytes: u64, pressure: f64) -> Duration {
    let pressure = pressure.min(PRESSURE_MAX);
    let seconds = bytes as f64 * (pressure / (1.0 - pressure)).powi(2) / HALF_PRESSURE_BYTES_PER_S;
    Duration::from_secs_f64(seconds).min(DELAY_MAX)
}

/// One rate limit for the writers of all groups.
#[derive(Default)]
pub(crate) struct Throttle {
    times: Mutex<Times>,
    delayed_us: AtomicU64,
}

#[derive(Default)]
struct Times {
    /// The time at which the bytes that were written so far are paid for.
    paid_at: Option<Instant>,
    last_delay: Option<Instant>,
}

impl Throttle {
    /// Waits until `bytes`, which the caller has written, are within the rate that `pressure` allows.
    pub(crate) async fn pay(&self, bytes: u64, pressure: f64) {
        if pressure > 0.0
            && let Some(until) = self.charge(delay_of(bytes, pressure), Instant::now())
        {
            tokio::time::sleep_until(until).await;
        }
    }

    fn charge(&self, delay: Duration, now: Instant) -> Option<Instant> {
        let mut times = self.times.lock();
        // The time since the last write counts towards the delay, so a writer below the rate never waits.
        let paid_at = times.paid_at.unwrap_or(now);
        let until = (paid_at + delay).clamp(now, now + DELAY_MAX);
        times.paid_at = Some(until);
        (until >= now + DELAY_MIN).then(|| {
            times.last_delay = Some(now);
            self.delayed_us.fetch_add((until - paid_at.max(now)).as_micros() as u64, Ordering::Relaxed);
            until
        })
    }

    pub(crate) fn total_delay(&self) -> Duration {
        Duration::from_micros(self.delayed_us.load(Ordering::Relaxed))
    }

    pub(crate) fn is_slowing(&self) -> bool {
        self.times.lock().last_delay.is_some_and(|at| at.elapsed() < REPORTED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_rises_with_the_pressure_and_stays_short() {
        let delays = [0.0, 0.25, 0.5, 0.9, 7.0].map(|pressure| delay_of(1 << 20, pressure).as_millis());
        assert_eq!(delays, [0, 6, 62, 250, 250]);
        assert_eq!([5, 10, 15, 30].map(|value| pressure_between(value, 10, 20)), [0.0, 0.0, 0.5, 2.0]);
    }

    #[test]
    fn writers_share_one_rate_and_wait_only_above_it() {
        let (throttle, start, delay) = (Throttle::default(), Instant::now(), Duration::from_millis(100));
        let waits = [0, 0, 0, 0, 10, 11].map(|at| {
            let now = start + delay * at;
            throttle.charge(delay, now).map(|until| (until - now).as_millis())
        });
        assert_eq!(waits, [Some(100), Some(200), Some(250), Some(250), None, None]);
        assert_eq!(throttle.total_delay(), DELAY_MAX);
    }
}
