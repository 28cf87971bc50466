//! Moments that the periodic work of a process shares. An idle server spends its time on waking up, not on
//! what it does then: a thousand connections that look at their peers together cost one wake-up.
//!
//! The simulation has many nodes in a process and pays nothing for waking, so there each timer keeps its own
//! phase.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

static BEGAN: LazyLock<Instant> = LazyLock::new(|| std::time::Instant::now().into());

/// The last shared moment up to `at`.
fn last(period: Duration, at: Instant) -> Instant {
    if cfg!(feature = "simulation") {
        return at;
    }
    let beyond_ns = at.saturating_duration_since(*BEGAN).as_nanos() % period.as_nanos().max(1);
    at - Duration::from_nanos(beyond_ns as u64)
}

/// The first shared moment that is three quarters of a period away or more: a period after the last one for a
/// caller that is on time.
pub fn next(period: Duration) -> Instant {
    let slack = if cfg!(feature = "simulation") { Duration::ZERO } else { period * 3 / 4 };
    last(period, Instant::now() + slack) + period
}

/// Sleeps until `next`.
pub async fn pause(period: Duration) {
    tokio::time::sleep_until(next(period)).await;
}

/// Ticks at once, and then at every shared moment that is not missed.
pub fn interval(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(last(period, Instant::now()), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timers_that_begin_apart_end_together_and_none_comes_early() {
        let period = Duration::from_millis(250);
        tokio::time::sleep_until(*BEGAN + period).await;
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
