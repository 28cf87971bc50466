//! Measures how long the log's disk takes to sync, including syncs that are still in progress. The simulated
//! log uses this too.

use std::time::Duration;

use dkc_platform::recent::RecentDurations;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Records the duration of the log's recent syncs.
#[derive(Default)]
pub struct SyncTimes(Mutex<Times>);

#[derive(Default)]
struct Times {
    recent: RecentDurations,
    /// The start time of each sync in progress. The writer and `SharedLog::measure` can each have one.
    running: Vec<Instant>,
    last_end: Option<Instant>,
}

/// Statistics of the syncs of the last 30 seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncStats {
    /// The duration without contention: the median of each second's shortest sync. See
    /// [`RecentDurations::usual_us`].
    pub usual: Option<Duration>,
    /// The longest duration, including syncs in progress.
    pub most: Option<Duration>,
    /// The age of the oldest sync in progress.
    pub running: Option<Duration>,
}

/// A guard that times one sync. The sync counts as finished when the guard is dropped.
pub struct SyncGuard<'a> {
    times: &'a SyncTimes,
    started: Instant,
}

impl SyncTimes {
    pub fn begin(&self) -> SyncGuard<'_> {
        let started = Instant::now();
        self.0.lock().running.push(started);
        SyncGuard { times: self, started }
    }

    pub fn took(&self) -> SyncStats {
        let now = Instant::now();
        let times = self.0.lock();
        let running = times.running.iter().min().map(|started| now.saturating_duration_since(*started));
        let usual = times.recent.usual_us(now).map(Duration::from_micros);
        let most = times.recent.most_us(now).map(Duration::from_micros).max(running);
        SyncStats { usual, most, running }
    }

    /// Returns whether no sync is in progress and none has ended within the last `pause`.
    pub fn is_idle_for(&self, pause: Duration) -> bool {
        let times = self.0.lock();
        times.running.is_empty() && times.last_end.is_none_or(|end| end.elapsed() >= pause)
    }
}

impl Drop for SyncGuard<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut times = self.times.0.lock();
        if let Some(place) = times.running.iter().position(|started| *started == self.started) {
            times.running.swap_remove(place);
        }
        times.recent.note(now, now.saturating_duration_since(self.started));
        times.last_end = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sync_statistics_include_running_and_recent_syncs() {
        let times = SyncTimes::default();
        assert_eq!(times.took(), SyncStats::default());
        assert!(times.is_idle_for(Duration::from_secs(1)));
        let slow = times.begin();
        tokio::time::sleep(Duration::from_millis(500)).await;
        let waited = Some(Duration::from_millis(500));
        assert_eq!(times.took(), SyncStats { usual: None, most: waited, running: waited });
        assert!(!times.is_idle_for(Duration::ZERO));
        drop(slow);
        assert_eq!(times.took(), SyncStats { usual: waited, most: waited, running: None });
        assert!(!times.is_idle_for(Duration::from_secs(1)));
        tokio::time::sleep(Duration::from_secs(40)).await;
        assert_eq!(times.took(), SyncStats::default(), "it was long ago");
        assert!(times.is_idle_for(Duration::from_secs(1)));
    }
}
