//! Speeds up failover when the connections to a leader have closed. A follower then campaigns as soon as the
//! leader's lease has expired. If the leader were only silent, the follower would wait for another election
//! timeout.
//!
//! *Invariant (L1):* this is an ordinary pre-vote, which openraft refuses while this node's promise to the
//! leader holds. A replica whose elections are disabled does not start one.

use std::time::Duration;

use dkc_base::ids::NodeId;

use super::Group;

/// How long a follower waits before it reacts to the closed connection. The other followers may have heard
/// from the leader slightly later, and refuse to vote until their own promises have expired.
const MARGIN: Duration = Duration::from_millis(5);
/// The followers campaign one after another at this interval, so that they do not split the vote. It is
/// longer than an election takes within one region.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(15);

impl Group {
    /// Campaigns after a delay if `leader` led this group and is disconnected. The server calls this when a
    /// connection from `leader` has closed.
    pub async fn campaign_after_disconnect(&self, leader: NodeId) {
        let is_gone = || {
            self.leader() == Some(leader)
                && self.transport.link(leader).is_some_and(|link| !link.state().is_connected)
        };
        tokio::time::sleep(MARGIN).await;
        if !is_gone() {
            return;
        }
        self.hibernation.wake();
        let voters: Vec<NodeId> = self.voters().into_iter().filter(|voter| *voter != leader).collect();
        let Some(place) = voters.iter().position(|voter| *voter == self.node) else { return };
        // The order of candidates depends on the group, which spreads the lost leaderships across the voters.
        let order = (place + usize::from(self.id.0)) % voters.len();
        let promise = Duration::from_millis(self.raft.config().election_timeout_max);
        tokio::time::sleep(promise + CAMPAIGN_INTERVAL * order as u32).await;
        // The connection is not checked again. An old leader that has restarted and reconnected no longer
        // leads, so the election is still needed. If the leader is healthy after all, the campaign is
        // harmless, because it starts with a pre-vote, which changes no term.
        if self.leader() == Some(leader) && self.election.may_elect() {
            // The error is ignored, because the call fails only after the group has been closed.
            let _ = self.raft.trigger().elect(true).await;
        }
    }
}
