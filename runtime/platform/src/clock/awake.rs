//! Measures time without the pauses of this process, such as those that a starved processor or a paused
//! virtual machine causes. Another server's silence must be measured with this clock, because its messages
//! may be waiting unread after a pause.
//!
//! *Invariant:* this clock is never ahead of the monotonic clock. It may delay a suspicion, but it must never
//! measure a lease.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A clock that stands still whenever a periodic task is overdue. It follows the monotonic clock until that
/// task first runs.
#[derive(Default)]
pub struct AwakeClock(Mutex<Pauses>);

#[derive(Default)]
struct Pauses {
    /// The length of all pauses that have ended.
    total: Duration,
    /// When the next tick is overdue.
    due: Option<Instant>,
}

impl Pauses {
    fn total_at(&self, now: Instant) -> Duration {
        self.total + self.due.map_or(Duration::ZERO, |due| now.saturating_duration_since(due))
    }
}

impl AwakeClock {
    /// Records that the process runs. If the next call takes longer than `next_within`, the excess is a
    /// pause.
    pub fn tick(&self, next_within: Duration) {
        let (mut pauses, now) = (self.0.lock(), Instant::now());
        *pauses = Pauses { total: pauses.total_at(now), due: Some(now + next_within) };
    }

    /// Returns the time on this clock. Compare it only with other readings of the same clock.
    pub fn now(&self) -> Instant {
        let (pauses, now) = (self.0.lock(), Instant::now());
        now - pauses.total_at(now)
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_awake_clock_excludes_the_time_by_which_a_tick_is_late() {
        let (clock, ms) = (AwakeClock::default(), Duration::from_millis);
        let started = clock.now();
        for (sleep_ms, awake_ms) in [(500, 500), (100, 600), (150, 750), (900, 900), (100, 1_000)] {
            tokio::time::advance(ms(sleep_ms)).await;
            assert_eq!(clock.now() - started, ms(awake_ms), "a pause counts before the tick notices it");
            clock.tick(ms(150));
            assert_eq!(clock.now() - started, ms(awake_ms));
        }
    }
}
