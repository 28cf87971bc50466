//! Measures how much a group's log grows, and limits that growth while a follower catches up.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest wait of the next entry, even after a very large one.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Unused time counts for this long, because timers are too coarse for a pause after every entry.
const BURST: Duration = Duration::from_millis(10);

/// A speed of the log.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct LogRate {
    pub entries_per_s: f64,
    pub bytes_per_s: f64,
}

#[derive(Default)]
pub(crate) struct LogGrowth(Mutex<State>);

#[derive(Default)]
struct State {
    bytes: u64,
    /// The highest speed, and the earliest time for the next entry.
    limit: Option<(LogRate, Instant)>,
}

impl LogGrowth {
    pub(crate) fn note_append(&self, entries: usize, bytes: usize) {
        let mut state = self.0.lock();
        state.bytes += bytes as u64;
        if let Some((rate, next_at)) = &mut state.limit {
            let cost_s = (entries as f64 / rate.entries_per_s).max(bytes as f64 / rate.bytes_per_s);
            let now = Instant::now();
            *next_at = ((*next_at).max(now - BURST) + Duration::from_secs_f64(cost_s)).min(now + PAUSE_MAX);
        }
    }

    /// Returns the bytes that were appended since the group was opened.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    pub(crate) fn set_limit(&self, rate: Option<LogRate>) {
        let mut state = self.0.lock();
        let next_at = state.limit.map_or_else(Instant::now, |(_, next_at)| next_at);
        state.limit = rate.map(|rate| (rate, next_at));
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.0.lock().limit.is_some()
    }

    /// Returns the time until which the next entry must wait, if it must.
    pub(crate) fn paused_until(&self) -> Option<Instant> {
        self.0.lock().limit.map(|(_, next_at)| next_at).filter(|next_at| *next_at > Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_stricter_limit_decides_the_pause() {
        let growth = LogGrowth::default();
        let pause_ms = |entries, bytes| {
            growth.note_append(entries, bytes);
            growth.paused_until().map(|at| (at - Instant::now()).as_millis())
        };
        growth.set_limit(Some(LogRate { entries_per_s: 8.0, bytes_per_s: 1000.0 }));
        assert_eq!([pause_ms(1, 1), pause_ms(1, 500), pause_ms(1, 9000)], [125, 625, 1000].map(Some));
        growth.set_limit(None);
        assert_eq!(pause_ms(1, 9000), None);
    }
}
