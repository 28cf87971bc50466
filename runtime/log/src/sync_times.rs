//! How long the log's disk takes until what was written is durable, also a sync that has not ended. Shared
//! with the simulated log.

use std::time::Duration;

use dkc_platform::recent::Recent;
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Default)]
pub struct SyncTimes(Mutex<Times>);

#[derive(Default)]
struct Times {
    recent: Recent,
    /// When each sync that runs began: the writer's, and one that only measures.
    running: Vec<Instant>,
    last_end: Option<Instant>,
}

/// Syncs of the last half minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncTook {
    pub usual: Option<Duration>,
    /// The longest, or one that runs.
    pub most: Option<Duration>,
    /// For how long the oldest that runs has been waited for.
    pub running: Option<Duration>,
}

/// A sync that runs until this is dropped.
pub struct Running<'a> {
    times: &'a SyncTimes,
    began: Instant,
}

impl SyncTimes {
    pub fn begin(&self) -> Running<'_> {
        let began = Instant::now();
        self.0.lock().running.push(began);
        Running { times: self, began }
    }

    pub fn took(&self) -> SyncTook {
        let now = Instant::now();
        let times = self.0.lock();
        let running = times.running.iter().min().map(|began| now.saturating_duration_since(*began));
        let usual = times.recent.usual_us(now).map(Duration::from_micros);
        let most = times.recent.most_us(now).map(Duration::from_micros).max(running);
        SyncTook { usual, most, running }
    }

    /// Whether nothing has been synced for so long, and nothing is being.
    pub fn is_idle_for(&self, pause: Duration) -> bool {
        let times = self.0.lock();
        times.running.is_empty() && times.last_end.is_none_or(|end| end.elapsed() >= pause)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut times = self.times.0.lock();
        if let Some(place) = times.running.iter().position(|began| *began == self.began) {
            times.running.swap_remove(place);
        }
        times.recent.note(now, now.saturating_duration_since(self.began));
        times.last_end = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sync_counts_while_it_runs_and_after_it() {
        let times = SyncTimes::default();
        assert_eq!(times.took(), SyncTook::default());
        assert!(times.is_idle_for(Duration::from_secs(1)));
        let slow = times.begin();
        tokio::time::sleep(Duration::from_millis(500)).await;
        let waited = Some(Duration::from_millis(500));
        assert_eq!(times.took(), SyncTook { usual: None, most: waited, running: waited });
        assert!(!times.is_idle_for(Duration::ZERO));
        drop(slow);
        assert_eq!(times.took(), SyncTook { usual: waited, most: waited, running: None });
        assert!(!times.is_idle_for(Duration::from_secs(1)));
        tokio::time::sleep(Duration::from_secs(40)).await;
        assert_eq!(times.took(), SyncTook::default(), "it was long ago");
        assert!(times.is_idle_for(Duration::from_secs(1)));
    }
}
