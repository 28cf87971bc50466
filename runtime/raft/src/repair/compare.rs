//! Compares the replicas of a tablet. The leader commits a checksum marker (see `machine/marker.rs`),
//! collects every replica's checksum of the state at that entry, and sends the result to all replicas.
//!
//! Results are kept only in memory. A replica that knows of a difference keeps exchanging its latest result
//! with the others. That knowledge therefore survives a rolling restart, and a replica that missed a later
//! result still receives it.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::control::{Comparison, ReplicaChecksum};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use tokio::time::Instant;

use super::stopped::RepairError;
use crate::group::Group;
use crate::group::repair_state::RepairQuery;
use crate::machine::checksum::{ChecksumProgress, background_pause};
use crate::machine::marker::Marker;

/// The first pause between two requests for a checksum. The pause doubles up to [`POLL_MAX`].
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_secs(1);
/// A replica that has not applied the checksum marker after this time is left out of the comparison.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// A replica that fails to answer this many times in a row is left out of the comparison, and listed as
/// missing.
const FAILURES_MAX: u32 = 3;
/// A replica that has not finished hashing after this time is left out of the comparison, and listed as
/// missing. It gets one more second for each `SLOWEST_BYTES_PER_S` of the tablet.
const HASHING_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const SLOWEST_BYTES_PER_S: u64 = 2 << 20;

impl Group {
    /// Compares the checksums of all replicas. This node must be the leader. A background comparison limits
    /// its read rate.
    pub async fn compare(&self, is_background: bool) -> Result<Comparison, RepairError> {
        let Some(tablet) = self.id.tablet().filter(|_| !self.machine.is_stopped()) else {
            return Err(RepairError::Refused("the leader's replica has stopped".into()));
        };
        let index = self.propose_marker(Marker::Checksum).await?;
        let nodes = self.membership().nodes;
        let collecting = nodes.iter().map(|node| self.collect_checksum(*node, index, is_background));
        let collected = join_all(collecting).await;
        let mut comparison = Comparison { tablet, index, checksums: Vec::new(), missing: Vec::new() };
        for (node, checksum) in nodes.into_iter().zip(collected) {
            match checksum {
                Some(sum) => {
                    comparison.checksums.push(ReplicaChecksum { node, checksum: format!("{sum:016x}") })
                }
                None => comparison.missing.push(node),
            }
        }
        if comparison.differs() {
            tracing::error!(%tablet, index, checksums = ?comparison.checksums, "replicas differ; see dkc status");
        }
        self.note_comparison(&comparison);
        self.exchange_views().await;
        Ok(comparison)
    }

    async fn collect_checksum(&self, node: NodeId, index: u64, is_background: bool) -> Option<u64> {
        let (started, mut failures) = (Instant::now(), 0);
        let timeout =
            HASHING_TIMEOUT + Duration::from_secs(self.machine.summary().size_bytes / SLOWEST_BYTES_PER_S);
        let mut retry = Retry::within(timeout, POLL_MIN).with_backoff(|last| POLL_MAX.min(last * 2));
        while retry.next_attempt().await.is_some() && failures < FAILURES_MAX {
            let progress = if node == self.node {
                Some(self.checksum_at(index, is_background))
            } else {
                self.ask_replica(node, RepairQuery::Checksum { index, is_background }).await
            };
            failures = match progress {
                Some(ChecksumProgress::Done(checksum)) => return Some(checksum),
                Some(ChecksumProgress::Unavailable) => return None,
                Some(ChecksumProgress::Behind) if started.elapsed() > CATCH_UP_TIMEOUT => return None,
                Some(ChecksumProgress::Behind | ChecksumProgress::Hashing) => 0,
                None => failures + 1,
            };
        }
        None
    }

    /// Returns the progress of this replica's checksum of the state at `index`, and starts the hashing if
    /// necessary.
    pub(crate) fn checksum_at(&self, index: u64, is_background: bool) -> ChecksumProgress {
        // The applier first applies the checksum marker and then takes the storage snapshot. Raft's metrics
        // show the index only after both steps. Reading the metrics first thus reports a replica between the
        // steps as behind, and not as unavailable.
        let is_behind = self.progress().applied_index < index;
        let pause = is_background.then(|| background_pause(self.machine.summary().size_bytes));
        match self.machine.checksum.poll(index, pause) {
            ChecksumProgress::Unavailable if is_behind => ChecksumProgress::Behind,
            progress => progress,
        }
    }

    /// Takes this replica out of a running background comparison if the disk is short of space, which frees
    /// the files of its snapshot. The leader lists the replica as missing.
    pub fn leave_comparison_if(&self, is_short_of_space: &dyn Fn() -> bool) {
        if self.machine.checksum.stop_background_if(is_short_of_space) {
            tracing::warn!(group = %self.id, "replica not compared, because the disk is nearly full");
        }
    }

    pub(crate) fn note_comparison(&self, comparison: &Comparison) {
        let mut known = self.repair.comparison.lock();
        if known.as_ref().is_none_or(|known| comparison.supersedes(known)) {
            *known = Some(comparison.clone());
        }
    }

    /// Returns the latest comparison if it found a difference between servers that still hold the tablet.
    pub fn difference(&self) -> Option<Comparison> {
        let mut comparison = self.repair.comparison.lock().clone().filter(Comparison::differs)?;
        let members = self.membership().nodes;
        comparison.checksums.retain(|replica| members.contains(&replica.node));
        comparison.differs().then_some(comparison)
    }
}
