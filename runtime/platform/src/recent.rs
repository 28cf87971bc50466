//! Summarises the durations that were measured in the last 30 seconds. Only the minimum and maximum of each
//! second are kept, so the memory use does not depend on the number of measurements.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The age at which a measurement is forgotten.
pub const WINDOW: Duration = Duration::from_secs(30);

/// The shortest and longest duration that were measured within one second.
#[derive(Debug, Clone, Copy)]
struct Second {
    number: u64,
    least_us: u64,
    most_us: u64,
}

/// A sliding window of measured durations.
#[derive(Debug)]
pub struct RecentDurations {
    started: Instant,
    /// At most one element for each second, the newest last.
    seconds: VecDeque<Second>,
}

impl Default for RecentDurations {
    fn default() -> Self {
        RecentDurations { started: Instant::now(), seconds: VecDeque::new() }
    }
}

impl RecentDurations {
    fn second(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_secs()
    }

    pub fn note(&mut self, now: Instant, elapsed: Duration) {
        let (number, elapsed_us) = (self.second(now), elapsed.as_micros() as u64);
        match self.seconds.back_mut() {
            Some(last) if last.number >= number => {
                last.least_us = last.least_us.min(elapsed_us);
                last.most_us = last.most_us.max(elapsed_us);
            }
            _ => {
                self.seconds.push_back(Second { number, least_us: elapsed_us, most_us: elapsed_us });
                while self.seconds.front().is_some_and(|second| second.number + WINDOW.as_secs() <= number) {
                    self.seconds.pop_front();
                }
            }
        }
    }

    fn in_window(&self, now: Instant) -> impl Iterator<Item = &Second> {
        let number = self.second(now);
        self.seconds.iter().filter(move |second| second.number + WINDOW.as_secs() > number)
    }

    /// Returns the median of each second's shortest duration. This estimates the duration without contention.
    pub fn usual_us(&self, now: Instant) -> Option<u64> {
        median(self.in_window(now).map(|second| second.least_us).collect())
    }

    pub fn most_us(&self, now: Instant) -> Option<u64> {
        self.in_window(now).map(|second| second.most_us).max()
    }
}

fn median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_typical_duration_follows_recent_seconds_and_expires_after_half_a_minute() {
        let mut recent = RecentDurations::default();
        let (started, at) = (recent.started, Duration::from_secs);
        assert_eq!(recent.usual_us(started), None);
        for second in 0..10 {
            for _ in 0..100 {
                recent.note(started + at(second), Duration::from_millis(1));
            }
        }
        recent.note(started + at(9), Duration::from_millis(101));
        let now = started + at(9);
        assert_eq!((recent.usual_us(now), recent.most_us(now)), (Some(1_000), Some(101_000)));
        // From now on the samples are slow. The slow value becomes the usual one once most seconds have it.
        for second in 10..25 {
            recent.note(started + at(second), Duration::from_millis(500));
        }
        assert_eq!(recent.usual_us(started + at(24)), Some(500_000));
        assert_eq!(recent.usual_us(started + at(53)), Some(500_000), "the last one");
        assert_eq!(recent.usual_us(started + at(54)), None);
        for second in 100..10_000 {
            recent.note(started + at(second), Duration::from_millis(1));
        }
        assert_eq!(recent.seconds.len() as u64, WINDOW.as_secs());
    }
}
