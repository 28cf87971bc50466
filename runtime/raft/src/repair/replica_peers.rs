//! Exchanges messages about stops, checksums and copies between the replicas of a tablet. They bypass Raft
//! and do not wake a hibernating group.

use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_platform::concurrent::join_all;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::group::Group;
use crate::group::repair_state::{RepairQuery, ReplicaMessage, ReplicaView, json};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Another replica counts as stopped for this long after it last said so. A stopped replica repeats its
/// report far more often.
const STOP_REPORT_TTL: Duration = Duration::from_secs(10);

impl Group {
    /// Answers a repair request from another replica. An empty answer means that a copy cannot be started or
    /// continued.
    pub async fn answer_replica(&self, from: NodeId, question: RepairQuery) -> Bytes {
        match question {
            RepairQuery::View(view) => {
                self.record_view(from, &view);
                json(&self.view())
            }
            RepairQuery::Checksum { index, is_background } => json(&self.checksum_at(index, is_background)),
            RepairQuery::BeginCopy { next_index } => self.begin_copy(from, next_index).unwrap_or_default(),
            RepairQuery::CopyRows { index, after } => {
                self.copy_rows(from, index, after).await.unwrap_or_default()
            }
        }
    }

    pub(crate) fn message(&self, question: RepairQuery) -> Bytes {
        ReplicaMessage { group: self.id.0, from: self.node, question }.encode()
    }

    /// Sends a request to another replica. Returns `None` if the server does not answer or has no replica of
    /// this tablet.
    pub(crate) async fn ask_replica<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: RepairQuery,
    ) -> Option<T> {
        serde_json::from_slice(&self.ask_replica_within(node, question, ANSWER_TIMEOUT).await?).ok()
    }

    /// Returns another replica's encoded answer, or `None` if it does not arrive in time.
    pub(crate) async fn ask_replica_within(
        &self,
        node: NodeId,
        question: RepairQuery,
        timeout: Duration,
    ) -> Option<Bytes> {
        let pending = self.transport.ask_control(node, self.message(question), timeout);
        tokio::time::timeout(timeout, pending).await.ok()?.ok()
    }

    /// Sends this replica's status to all other replicas, and returns the status of each one that answers.
    pub async fn exchange_views(&self) -> Vec<(NodeId, ReplicaView)> {
        let exchange = async |node: NodeId| {
            let view = self.ask_replica(node, RepairQuery::View(self.view())).await?;
            self.record_view(node, &view);
            Some((node, view))
        };
        let others = self.membership().nodes.into_iter().filter(|node| *node != self.node);
        join_all(others.map(exchange)).await.into_iter().flatten().collect()
    }

    /// Returns whether `node` has recently reported that its replica has stopped.
    pub fn is_stopped_at(&self, node: NodeId) -> bool {
        self.repair.stopped_peers.lock().get(&node).is_some_and(|at| at.elapsed() < STOP_REPORT_TTL)
    }

    pub(crate) fn view(&self) -> ReplicaView {
        let (is_stopped, next_index) = (self.machine.is_stopped(), self.machine.published_next_index());
        ReplicaView { is_stopped, next_index, comparison: self.repair.comparison.lock().clone() }
    }

    fn record_view(&self, from: NodeId, view: &ReplicaView) {
        if view.is_stopped {
            self.repair.stopped_peers.lock().insert(from, Instant::now());
        } else {
            self.repair.stopped_peers.lock().remove(&from);
        }
        view.comparison.iter().for_each(|comparison| self.note_comparison(comparison));
    }
}
