//! Delays the applying of log entries on one server while a marker of the change feed is taken.
//!
//! A marker is a set of log positions that all tablets had at one moment. To take one, a server asks for the
//! positions twice and needs equal answers (`feed/markers.rs` in `dkc-server`). The gate only makes it likely
//! that no tablet advances in between, so correctness does not depend on it. Logging and replication continue
//! meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The gate of one server. It is closed while any marker holds it.
#[derive(Default)]
pub struct FeedGate {
    /// The markers that keep the gate closed, by id, each with the time at which it stops doing so even
    /// without a call of `open`.
    holders: Mutex<BTreeMap<u64, Instant>>,
    opened: Notify,
}

impl FeedGate {
    /// Closes the gate for this marker, until it is opened or `limit` has passed.
    pub fn close(&self, marker: u64, limit: Duration) {
        self.holders.lock().insert(marker, Instant::now() + limit);
    }

    pub fn open(&self, marker: u64) {
        self.holders.lock().remove(&marker);
        self.opened.notify_waiters();
    }

    /// Returns the markers that keep the gate closed now.
    pub fn holders(&self) -> Vec<u64> {
        let mut holders = self.holders.lock();
        holders.retain(|_, until| Instant::now() < *until);
        holders.keys().copied().collect()
    }

    /// Waits for the markers that hold the gate now. It ignores later ones, so that overlapping markers
    /// cannot stop a tablet for good.
    pub async fn pass(&self) {
        let holders = self.holders.lock().clone();
        for (marker, until) in holders {
            loop {
                let opened = self.opened.notified();
                if !self.holders.lock().contains_key(&marker) {
                    break;
                }
                if tokio::time::timeout_at(until, opened).await.is_err() {
                    self.open(marker);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_gate_opens_on_request_or_after_a_timeout() {
        let (gate, limit, started) = (FeedGate::default(), Duration::from_secs(1), Instant::now());
        gate.close(1, limit);
        tokio::join!(gate.pass(), async { gate.open(1) });
        assert_eq!(started.elapsed(), Duration::ZERO);
        gate.close(2, limit);
        gate.pass().await;
        gate.pass().await;
        assert_eq!(started.elapsed(), limit);
    }
}
