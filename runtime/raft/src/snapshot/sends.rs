//! Limits the combined rate of the Raft snapshots that this node sends, and tracks their progress. The limit
//! leaves disk and network bandwidth for clients while replicas move.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId};
use dkc_cluster::control::Transfer;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The rate limit and the progress of outgoing snapshots, shared by all groups of a node.
#[derive(Clone)]
pub struct SnapshotSends(Arc<Inner>);

struct Inner {
    bytes_per_s: AtomicU64,
    /// The earliest time at which the next chunk may be sent.
    free_at: Mutex<Instant>,
    in_progress: Mutex<BTreeMap<(GroupId, NodeId), SendProgress>>,
    /// For each group and follower, the last log index of the latest snapshot that the follower has
    /// installed. A purge tries to keep the entries after it.
    taken: Mutex<BTreeMap<(GroupId, NodeId), u64>>,
}

struct SendProgress {
    /// Whether the rate limit was lifted for this snapshot.
    is_urgent: watch::Sender<bool>,
    started: Instant,
    /// The index of the last entry that the snapshot includes.
    upto: u64,
    bytes_sent: u64,
    bytes_total: u64,
}

impl SnapshotSends {
    pub fn new(bytes_per_s: u64) -> SnapshotSends {
        SnapshotSends(Arc::new(Inner {
            bytes_per_s: AtomicU64::new(bytes_per_s.max(1)),
            free_at: Mutex::new(Instant::now()),
            in_progress: Mutex::default(),
            taken: Mutex::default(),
        }))
    }

    pub(crate) fn bytes_per_s(&self) -> u64 {
        self.0.bytes_per_s.load(Ordering::Relaxed)
    }

    /// Changes the rate limit. Chunks that are already scheduled keep their time.
    pub fn set_bytes_per_s(&self, bytes_per_s: u64) {
        self.0.bytes_per_s.store(bytes_per_s.max(1), Ordering::Relaxed);
    }

    /// Registers a snapshot as being sent, until the returned guard is dropped. `upto` is the index of the
    /// last entry that it includes.
    pub fn begin(&self, group: GroupId, to: NodeId, upto: u64, bytes_total: u64) -> SnapshotSend {
        let (is_urgent, urgency) = watch::channel(false);
        let progress = SendProgress { is_urgent, started: Instant::now(), upto, bytes_sent: 0, bytes_total };
        self.0.in_progress.lock().insert((group, to), progress);
        SnapshotSend { sending: self.clone(), key: (group, to), urgency }
    }

    /// Returns the last log index of the snapshot that is being sent to this follower, or else of the last
    /// snapshot that it installed.
    pub fn covered(&self, group: GroupId, to: NodeId) -> Option<u64> {
        let in_progress = self.0.in_progress.lock().get(&(group, to)).map(|progress| progress.upto);
        in_progress.or_else(|| self.0.taken.lock().get(&(group, to)).copied())
    }

    /// Returns the bytes sent and the estimated size of the snapshot that is being sent to this follower.
    pub(crate) fn progress(&self, group: GroupId, to: NodeId) -> Option<(u64, u64)> {
        self.0
            .in_progress
            .lock()
            .get(&(group, to))
            .map(|progress| (progress.bytes_sent, progress.bytes_total))
    }

    /// Lifts the rate limit for the rest of the snapshot that is being sent to this follower.
    pub(crate) fn lift_limit(&self, group: GroupId, to: NodeId) {
        if let Some(progress) = self.0.in_progress.lock().get(&(group, to))
            && !progress.is_urgent.send_replace(true)
        {
            tracing::warn!(%group, %to, "writes outrun the snapshot; it now exceeds merge_bytes_per_s");
        }
    }

    /// Reserves bandwidth for a chunk after all earlier chunks, and returns when it may be sent.
    fn reserve_bandwidth(&self, bytes: usize, now: Instant) -> Instant {
        let bytes_per_s = self.0.bytes_per_s.load(Ordering::Relaxed);
        let mut free_at = self.0.free_at.lock();
        let from = (*free_at).max(now);
        *free_at = from + Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
        from
    }

    /// Returns the progress of the tablet snapshots that are being sent, for the node's status.
    pub fn transfers(&self) -> Vec<Transfer> {
        let in_progress = self.0.in_progress.lock();
        let transfer = |(&(group, to), progress): (&(GroupId, NodeId), &SendProgress)| {
            let elapsed_ms = progress.started.elapsed().as_millis().max(1) as u64;
            Some(Transfer {
                tablet: group.tablet()?,
                to,
                bytes_sent: progress.bytes_sent,
                bytes_total: progress.bytes_total.max(progress.bytes_sent),
                bytes_per_s: progress.bytes_sent.saturating_mul(1000) / elapsed_ms,
            })
        };
        in_progress.iter().filter_map(transfer).collect()
    }
}

/// A guard that registers one snapshot as being sent.
pub struct SnapshotSend {
    sending: SnapshotSends,
    key: (GroupId, NodeId),
    urgency: watch::Receiver<bool>,
}

impl SnapshotSend {
    /// Records that the follower has installed the snapshot.
    pub fn taken(&self) {
        let upto = self.sending.0.in_progress.lock().get(&self.key).map(|progress| progress.upto);
        if let Some(upto) = upto {
            self.sending.0.taken.lock().insert(self.key, upto);
        }
    }

    /// Waits until the rate limit allows a chunk of this size, and adds it to the bytes sent.
    pub async fn chunk(&self, bytes: usize) {
        if !*self.urgency.borrow() {
            let mut urgency = self.urgency.clone();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(self.sending.reserve_bandwidth(bytes, Instant::now())) => {}
                Ok(()) = urgency.changed() => {}
            }
        }
        if let Some(progress) = self.sending.0.in_progress.lock().get_mut(&self.key) {
            progress.bytes_sent += bytes as u64;
        }
    }
}

impl Drop for SnapshotSend {
    fn drop(&mut self) {
        self.sending.0.in_progress.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_sends_share_one_rate_limit() {
        let sending = SnapshotSends::new(1000);
        let now = Instant::now();
        let at_ms = |bytes, at: Instant| sending.reserve_bandwidth(bytes, at).duration_since(now).as_millis();
        assert_eq!([at_ms(500, now), at_ms(500, now), at_ms(2000, now), at_ms(1, now)], [0, 500, 1000, 3000]);
        // Idle time does not accumulate.
        let later = now + Duration::from_secs(60);
        assert_eq!([at_ms(500, later), at_ms(500, later)], [60_000, 60_500]);
        sending.set_bytes_per_s(100);
        let slower = later + Duration::from_secs(60);
        assert_eq!([at_ms(500, slower), at_ms(500, slower)], [120_000, 125_000]);
    }

    #[tokio::test]
    async fn a_send_is_reported_until_it_ends() {
        let sending = SnapshotSends::new(1 << 30);
        let one = sending.begin(GroupId(1), NodeId(2), 7, 900);
        for _ in 0..3 {
            one.chunk(500).await;
        }
        let seen: Vec<_> =
            sending.transfers().iter().map(|t| (t.to.0, t.bytes_sent, t.bytes_total)).collect();
        assert_eq!(seen, [(2, 1500, 1500)]);
        assert_eq!(sending.covered(GroupId(1), NodeId(2)), Some(7));
        drop(one);
        assert!(sending.transfers().is_empty());
        assert_eq!(sending.covered(GroupId(1), NodeId(2)), None, "it was given up");
        sending.begin(GroupId(1), NodeId(2), 9, 0).taken();
        assert_eq!(sending.covered(GroupId(1), NodeId(2)), Some(9));
    }
}
