//! Measures the load of the tablets that this server leads, and tracks the load of other servers. The split
//! driver uses both to find busy tablets.
//!
//! Load is measured in operations per second over consecutive time windows. A server with load reports it to
//! its peer set once per window, and a server that reports nothing counts as idle. In a large ring, a server
//! gets reports from only some servers, so it takes the cluster's total from gossip.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::ring::TabletLoad;
use dkc_cluster::wire::PeerMessage;
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::liveness::Liveness;

/// The loads that other servers have reported.
pub(crate) struct ServerLoads {
    node: NodeId,
    transport: Arc<Transport>,
    liveness: Arc<Liveness>,
    reported: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    total_per_s: AtomicU64,
}

impl ServerLoads {
    pub(crate) fn new(node: NodeId, transport: Arc<Transport>, liveness: Arc<Liveness>) -> ServerLoads {
        ServerLoads { node, transport, liveness, reported: Mutex::default(), total_per_s: AtomicU64::new(0) }
    }

    /// Records another server's load.
    pub(crate) fn record(&self, body: &[u8]) {
        let Some((node, per_s)) = decode(body) else { return };
        self.reported.lock().insert(node, (per_s, Instant::now()));
    }

    /// Returns the operations per second of the whole cluster. That is `own_per_s` plus the reports that are
    /// at most `recent` old, or the total from gossip if that is higher. Older reports are deleted.
    pub(crate) fn add_up(&self, own_per_s: u64, recent: Duration) -> u64 {
        let mut reported = self.reported.lock();
        reported.retain(|_, (_, at)| at.elapsed() <= recent);
        let seen = reported.values().fold(own_per_s, |sum, (per_s, _)| sum.saturating_add(*per_s));
        self.total_per_s.store(seen, Ordering::Relaxed);
        seen.max(self.liveness.with_gossip(|gossip| gossip.load_per_s).unwrap_or(0))
    }

    /// Returns the last sum that [`Self::add_up`] computed from direct reports, without gossip.
    pub(crate) fn total_per_s(&self) -> u64 {
        self.total_per_s.load(Ordering::Relaxed)
    }

    /// Reports this server's load to the connected servers of the peer set. A lost report is replaced in the
    /// next window.
    pub(crate) async fn report(&self, per_s: u64) {
        self.transport.tell_connected(encode(self.node, per_s)).await;
    }
}

fn encode(node: NodeId, per_s: u64) -> Bytes {
    [PeerMessage::Load.tag(), &node.0.to_be_bytes(), &per_s.to_be_bytes()].concat().into()
}

fn decode(body: &[u8]) -> Option<(NodeId, u64)> {
    let (node, per_s) = body.strip_prefix(PeerMessage::Load.tag())?.split_first_chunk()?;
    let per_s = per_s.try_into().ok()?;
    Some((NodeId(u64::from_be_bytes(*node)), u64::from_be_bytes(per_s)))
}

/// Converts the cumulative operation counts of tablets into rates, one time window at a time.
pub(crate) struct LoadWindows {
    since: Instant,
    counted: BTreeMap<TabletId, (u64, u64)>,
}

impl LoadWindows {
    pub(crate) fn new(now: Instant) -> LoadWindows {
        LoadWindows { since: now, counted: BTreeMap::new() }
    }

    /// Returns `None` until `window` has passed. Then it starts a new window, and returns the load of each
    /// tablet that `counted` listed at both the start and the end of the old one. `counted` returns the
    /// cumulative operations for the lower and upper half of each tablet's slots.
    pub(crate) fn end(
        &mut self,
        now: Instant,
        window: Duration,
        counted: impl FnOnce() -> BTreeMap<TabletId, (u64, u64)>,
    ) -> Option<BTreeMap<TabletId, TabletLoad>> {
        let elapsed_ms = now.duration_since(self.since).as_millis() as u64;
        if elapsed_ms < window.as_millis() as u64 {
            return None;
        }
        let counted = counted();
        let per_s =
            |before: u64, after: u64| after.saturating_sub(before).saturating_mul(1000) / elapsed_ms.max(1);
        let loads = counted.iter().filter_map(|(tablet, (lower, upper))| {
            let (lower_before, upper_before) = *self.counted.get(tablet)?;
            let lower_per_s = per_s(lower_before, *lower);
            Some((*tablet, TabletLoad { lower_per_s, upper_per_s: per_s(upper_before, *upper) }))
        });
        let loads = loads.gather();
        (self.since, self.counted) = (now, counted);
        Some(loads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_report_round_trips_and_malformed_ones_are_refused() {
        let reported = encode(NodeId(7), 1_000_000);
        assert_eq!(decode(&reported), Some((NodeId(7), 1_000_000)));
        assert_eq!(decode(&reported[..reported.len() - 1]), None);
        assert_eq!(decode(&[&reported[..], b"x"].concat()), None);
        assert_eq!(decode(b"\x01stopping"), None);
    }

    #[test]
    fn a_load_window_reports_only_tablets_that_this_server_led_throughout() {
        let begin = Instant::now();
        let window = Duration::from_secs(10);
        let mut windows = LoadWindows::new(begin);
        let counted = |tablets: &[(u16, u64, u64)]| {
            tablets.iter().map(|(tablet, lower, upper)| (TabletId(*tablet), (*lower, *upper))).collect()
        };
        let early = windows.end(begin + window / 2, window, || panic!("the window is not over"));
        assert_eq!(early, None);
        let first = windows.end(begin + window, window, || counted(&[(0, 50, 70), (1, 0, 0)]));
        assert_eq!(first, Some(BTreeMap::new()), "nothing was counted before");
        let second = windows.end(begin + 3 * window, window, || counted(&[(0, 250, 71), (2, 9, 9)]));
        let load = TabletLoad { lower_per_s: 10, upper_per_s: 0 };
        assert_eq!(second, Some(BTreeMap::from([(TabletId(0), load)])));
        // The replica was reopened, so its counters restarted at zero.
        let third = windows.end(begin + 4 * window, window, || counted(&[(0, 5, 5)]));
        assert_eq!(third, Some(BTreeMap::from([(TabletId(0), TabletLoad::default())])));
    }
}
