//! Delays a planned stop of a server until the live consumers of the change feed have caught up.
//!
//! A server saves its recent changes when it stops, but that does not cover a server that stays stopped. The
//! consumers must then have read all changes that only this server has.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_cluster::feed::FeedStatus;
use dkc_platform::retry::Retry;
use tokio::time::Instant;

use super::servers::ANSWER_TIMEOUT;
use crate::hosts::fleet::ControlClient;

/// The longest wait. It is shorter than the time for which a prepared server declines leadership.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// A consumer that has been silent for this long counts as dead. A live one asks at least every four seconds.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The status does not list `data watch`. If the server holds changes, such a consumer gets this much time.
const UNLISTED_WAIT: Duration = Duration::from_secs(2);
/// Requests that are closer together than this may be attempts at the same marker.
const MARKER_INTERVAL_MIN: Duration = Duration::from_millis(700);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until the server behind `control` may stop. A server that does not answer ends the wait.
pub(super) async fn wait_for_consumers(control: &mut ControlClient) {
    let (started, mut wait) = (Instant::now(), FeedWait::default());
    let mut retry = Retry::unlimited(POLL_INTERVAL);
    while let Some(status) = control.status(false, ANSWER_TIMEOUT).await
        && let Some(server) = status.server()
        && !wait.is_over(&server.feed, started.elapsed())
    {
        retry.sleep().await;
    }
}

#[derive(Default)]
struct FeedWait {
    /// The time of each consumer's first request for a marker, counted from the start of the wait.
    first_markers: BTreeMap<String, Duration>,
}

impl FeedWait {
    /// A consumer has caught up when it asks for its second marker, because it has then read up to the first.
    fn is_over(&mut self, feed: &FeedStatus, waited: Duration) -> bool {
        let mut is_over = feed.buffered_bytes == 0 || waited >= UNLISTED_WAIT;
        for consumer in &feed.consumers {
            let silence = Duration::from_millis(consumer.silent_ms);
            let has_caught_up = waited.checked_sub(silence).is_some_and(|requested_at| {
                requested_at
                    >= *self.first_markers.entry(consumer.name.clone()).or_insert(requested_at)
                        + MARKER_INTERVAL_MIN
            });
            is_over &= has_caught_up || silence >= SILENCE_MAX;
        }
        is_over || waited >= WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::feed::{ConsumerKind, ConsumerStatus};

    use super::*;

    /// Returns the second in which the wait ends. `silent_s` gives the silence of a backup in each second.
    fn end_s(buffered_bytes: u64, silent_s: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let backup = |silent_s: u64| ConsumerStatus {
            name: "backup".into(),
            kind: ConsumerKind::Backup,
            lag_ms: 0,
            is_copying: false,
            silent_ms: silent_s * 1000,
            check: None,
        };
        let mut wait = FeedWait::default();
        (0..60).find(|now_s| {
            let consumers = silent_s(*now_s).map(backup).into_iter().collect();
            let feed = FeedStatus { consumers, buffered_bytes, standby: None };
            wait.is_over(&feed, Duration::from_secs(*now_s))
        })
    }

    #[test]
    fn a_stop_waits_for_two_markers_of_a_live_consumer_and_not_for_a_dead_one() {
        assert_eq!(end_s(0, |_| None), Some(0), "no consumer");
        assert_eq!(end_s(1, |_| None), Some(2), "data watch may be running");
        assert_eq!(end_s(1, |now_s| Some((now_s + 1) % 4)), Some(7), "markers in the seconds 3 and 7");
        assert_eq!(end_s(0, |now_s| Some(now_s + 60)), Some(0), "dead for a minute");
        assert_eq!(end_s(1, Some), Some(6), "dead since the wait began");
    }
}
