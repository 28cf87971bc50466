//! Aligns the periodic timers of a process to common ticks. An idle server spends most of its processor time
//! on waking up. With aligned timers, a thousand connections check their peers in one wake-up.
//!
//! In a simulation each timer keeps its own phase, because many nodes share the process and waking up is
//! free.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

static STARTED: LazyLock<Instant> = LazyLock::new(|| std::time::Instant::now().into());

/// Returns the last common tick at or before `at`.
fn last(period: Duration, at: Instant) -> Instant {
    if cfg!(feature = "simulation") {
        return at;
    }
    let beyond_ns = at.saturating_duration_since(*STARTED).as_nanos() % period.as_nanos().max(1);
    at - Duration::from_nanos(beyond_ns as u64)
}

/// Returns the first common tick that is at least three quarters of a period away. For a caller that has just
/// woken up on a tick, that is the next tick.
pub fn next(period: Duration) -> Instant {
    let slack = if cfg!(feature = "simulation") { Duration::ZERO } else { period * 3 / 4 };
    last(period, Instant::now() + slack) + period
}

/// Sleeps until the tick that [`next`] returns.
pub async fn pause(period: Duration) {
    tokio::time::sleep_until(next(period)).await;
}

/// Returns an interval that fires at once and then on every common tick. Missed ticks are skipped.
pub fn interval(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(last(period, Instant::now()), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timers_started_at_different_times_fire_together_and_never_early() {
        let period = Duration::from_millis(250);
        tokio::time::sleep_until(*STARTED + period).await;
        let first = next(period);
        for _ in 0..100 {
            tokio::time::advance(Duration::from_millis(7)).await;
            let (now, at) = (Instant::now(), next(period));
            assert!((period * 3 / 4..=period * 7 / 4).contains(&(at - now)), "{:?}", at - now);
            assert_eq!((at - first).as_nanos() % period.as_nanos(), 0);
        }
        let mut ticks = interval(period);
        let (now, at_once, second) = (Instant::now(), ticks.tick().await, ticks.tick().await);
        assert!(at_once <= now && second - at_once == period);
        assert_eq!((second - first).as_nanos() % period.as_nanos(), 0);
        assert_eq!(next(period), second + period);
    }
}
