//! Lets a leader find out how many entries other replicas have yet to apply. Raft only tells it which entries
//! they have stored, but a new leader serves nothing until it has applied its whole log.

use std::collections::BTreeMap;

use dkc_base::ids::{GroupId, NodeId};
use dkc_base::ordering::Gather;
use dkc_platform::concurrent::join_all;

use super::Group;
use super::repair_state::{RepairQuery, ReplicaView};

/// A replica that has to apply at most this many entries can take over without a long pause.
const READY_LAG_MAX_ENTRIES: u64 = 64;

/// For each replica that has answered, the number of entries that the leader has applied and it has not.
pub struct ApplyLags(BTreeMap<NodeId, u64>);

impl ApplyLags {
    /// Returns the number of entries that the replica must apply before it is ready, if it has answered.
    pub fn excess(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node).map(|lag| lag.saturating_sub(READY_LAG_MAX_ENTRIES))
    }

    /// Returns whether the replica is known to have nearly applied the log.
    pub fn is_ready(&self, node: NodeId) -> bool {
        self.excess(node) == Some(0)
    }

    /// Returns the first ready candidate. If none is ready, returns the candidate with the fewest entries to
    /// apply. Candidates that have not answered come last.
    pub fn best(&self, candidates: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
        candidates.into_iter().min_by_key(|node| self.excess(*node).unwrap_or(u64::MAX))
    }
}

impl Group {
    /// Asks these replicas how far they have applied the log, and waits for at most one lease period.
    /// Replicas of the meta group, and servers that are too old for the question, count as ready.
    pub async fn apply_lags(&self, nodes: &[NodeId]) -> ApplyLags {
        let questions: Vec<_> = nodes.iter().map(|node| self.apply_lag(*node)).collect();
        let answers = join_all(questions).await;
        ApplyLags(nodes.iter().zip(answers).filter_map(|(node, lag)| Some((*node, lag?))).gather())
    }

    async fn apply_lag(&self, node: NodeId) -> Option<u64> {
        if self.id == GroupId::META || node == self.node {
            return Some(0);
        }
        // Entries that this replica applies during the round trip do not count as lag.
        let own = self.view();
        let next_index = own.next_index;
        let answer = self.ask_replica_within(node, RepairQuery::View(own), self.read_lease).await?;
        let lag = lag_in(&answer, next_index);
        if lag > READY_LAG_MAX_ENTRIES {
            // The replica may need a heartbeat to learn that its entries are committed.
            self.hibernation.touch();
        }
        Some(lag)
    }
}

fn lag_in(answer: &[u8], next_index: u64) -> u64 {
    serde_json::from_slice::<ReplicaView>(answer).map_or(0, |view| next_index.saturating_sub(view.next_index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::repair_state::json;

    #[test]
    fn a_server_that_does_not_know_the_question_has_no_lag() {
        let view = json(&ReplicaView { is_stopped: false, next_index: 100, comparison: None });
        assert_eq!([lag_in(&view, 900), lag_in(&view, 90), lag_in(b"\x01done", 900)], [800, 0, 0]);
    }
}
