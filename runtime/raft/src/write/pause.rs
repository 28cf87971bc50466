//! Pauses the writes of a group briefly, so that a consistent snapshot of the cluster, such as for a backup,
//! can be taken while no group changes.
//!
//! Correctness does not depend on the pause. The caller checks afterwards that each group's part of the
//! snapshot is still current. The code calls a write pause a "hold".

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The time after which a write pause ends if it was not released.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(1000);

/// The write pause of one group, shared by its proposer and the task that takes a consistent snapshot.
pub struct WritePause {
    until: watch::Sender<Option<Instant>>,
    /// Whether the proposer has reported that no entry is in flight.
    is_drained: watch::Sender<bool>,
}

impl Default for WritePause {
    fn default() -> WritePause {
        WritePause { until: watch::channel(None).0, is_drained: watch::channel(false).0 }
    }
}

impl WritePause {
    /// Pauses writes. The proposer starts no entry until [`Self::release`] is called or [`HOLD_MAX`] has
    /// passed.
    pub fn begin(&self) {
        self.is_drained.send_replace(false);
        self.until.send_replace(Some(Instant::now() + HOLD_MAX));
    }

    pub fn release(&self) {
        self.until.send_if_modified(|until| until.take().is_some());
    }

    /// Call this after [`Self::begin`]. Waits until the proposer reports that no entry is in flight, which it
    /// does only during a pause. Gives up after [`HOLD_MAX`].
    pub async fn drained(&self) {
        let mut is_drained = self.is_drained.subscribe();
        let _ = tokio::time::timeout(HOLD_MAX, is_drained.wait_for(|is| *is)).await;
    }

    /// Returns when the pause ends, or `None` if writes are not paused.
    pub(crate) fn held_until(&self) -> Option<Instant> {
        (*self.until.borrow()).filter(|until| *until > Instant::now())
    }

    /// Reports that no entry is in flight. The proposer calls this during a pause.
    pub(crate) fn say_drained(&self) {
        self.is_drained.send_if_modified(|is| !std::mem::replace(is, true));
    }

    /// Returns a receiver that wakes the proposer when a pause begins or is released.
    pub fn changes(&self) -> watch::Receiver<Option<Instant>> {
        self.until.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_when_it_is_released_or_times_out() {
        let pause = WritePause::default();
        assert_eq!(pause.held_until(), None);
        pause.begin();
        assert!(pause.held_until().is_some());
        pause.say_drained();
        pause.drained().await;
        pause.release();
        assert_eq!(pause.held_until(), None);
        pause.begin();
        let started = Instant::now();
        pause.drained().await;
        assert!(started.elapsed() >= HOLD_MAX && pause.held_until().is_none());
    }
}
