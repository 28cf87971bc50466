//! Tracks beats, the server-level heartbeats that replace the Raft heartbeats of hibernating groups.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_raft::hibernate::LeaderProcess;
use parking_lot::Mutex;
use tokio::time::Instant;

/// For each peer, the arrival time of its last beat (a server-level heartbeat) and the id of the process that
/// sent it.
pub(crate) struct Beats {
    /// A random id of this process. It is sent in each beat, so that peers notice a restart.
    pub run: u64,
    received: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
}

impl Default for Beats {
    fn default() -> Self {
        Beats { run: dkc_platform::random::unique_u64(), received: Mutex::default() }
    }
}

impl Beats {
    pub(crate) fn record(&self, process: LeaderProcess, now: Instant) {
        let mut received = self.received.lock();
        received.insert(process.leader, (process.run, now));
    }

    /// Returns whether the leader's last beat is missing, older than `timeout`, or from another process.
    pub(crate) fn is_missed(&self, process: LeaderProcess, now: Instant, timeout: Duration) -> bool {
        let received = self.received.lock();
        received.get(&process.leader).is_none_or(|(run, at)| *run != process.run || now > *at + timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_missed_when_it_is_late_or_from_another_process() {
        let beats = Beats::default();
        let process = LeaderProcess { leader: NodeId(1), run: 5 };
        let (now, timeout) = (Instant::now(), Duration::from_millis(300));
        assert!(beats.is_missed(process, now, timeout));
        beats.record(process, now);
        assert!(!beats.is_missed(process, now + timeout, timeout));
        assert!(beats.is_missed(process, now + timeout + Duration::from_millis(1), timeout));
        assert!(beats.is_missed(LeaderProcess { run: 6, ..process }, now, timeout));
    }
}
