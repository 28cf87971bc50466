//! What a server promised to a leader before it restarted. A follower that confirms a leader votes for nobody
//! else for a while, and the leader answers reads because of that. The consensus library keeps it in memory
//! only, and a server may be back before the leader's lease has ended.
//!
//! *Invariant (L1):* a restarted server gives no vote, itself included, for as long as it may have promised.
//! Only the leader that it followed gets one at once: who campaigns leads no more. So a cluster that starts
//! as a whole waits for nothing.

use std::io;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use dkc_log::GroupLog;
use tokio::time::Instant;

use crate::codec;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promise {
    to: NodeId,
    pub until: Instant,
}

impl Promise {
    /// The vote on the disk is a leader's once that was followed. A server that has only voted had nothing
    /// promised to others any more.
    pub fn of(log: &GroupLog, node: NodeId, until: Instant) -> io::Result<Option<Promise>> {
        let Some(vote) = log.state().vote else { return Ok(None) };
        let vote = codec::decode_vote(vote).map_err(io::Error::other)?;
        let to = NodeId(vote.leader_id.voted_for);
        let is_bound = vote.committed && to != node && !mutant::is_active(Mutant::PromiseForgotten);
        Ok(is_bound.then_some(Promise { to, until }))
    }

    /// Returns once this candidate may get a vote.
    pub async fn allows(self, candidate: NodeId) {
        if candidate != self.to {
            tokio::time::sleep_until(self.until).await;
        }
    }

    /// When this server may campaign itself. Those that wait for the same moment must not do it all at once.
    pub fn campaign_at(self, spread: Duration) -> Instant {
        let spread_ms = (spread.as_millis() as u64).max(1);
        self.until + Duration::from_millis(dkc_platform::random::unique_u64() % spread_ms)
    }
}
