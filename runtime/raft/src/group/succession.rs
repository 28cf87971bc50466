//! An election as soon as the lease of a leader whose connections have ended allows it. Silence alone makes a
//! follower wait for another election timeout after that.
//!
//! *Invariant (L1):* it is a pre-vote like any other, which openraft refuses while this node's promise to the
//! leader holds; and only by a replica whose own timer may campaign.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::NodeId;

use super::Group;

/// The other followers may have heard the leader a little later.
const MARGIN: Duration = Duration::from_millis(5);
/// Between two candidates: more than an election takes in one region.
const TURN: Duration = Duration::from_millis(15);

impl Group {
    /// To be called when a connection from this server has ended.
    pub async fn succeed(&self, leader: NodeId) {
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
        // Groups begin with different voters, so that these share what the leader had.
        let turn = (place + usize::from(self.id.0)) % voters.len();
        let promise = Duration::from_millis(self.raft.config().election_timeout_max);
        tokio::time::sleep(promise + TURN * turn as u32).await;
        // Also if its supervisor has started it again meanwhile: then it leads nothing.
        if self.leader() == Some(leader) && self.may_elect.load(Ordering::Relaxed) {
            // It fails only when the group has stopped.
            let _ = self.raft.trigger().elect(true).await;
        }
    }
}
