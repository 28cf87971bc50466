//! Keeps a follower's promise to its leader across a restart.
//!
//! A follower that acknowledges a leader promises not to vote for another node for some time. The leader's
//! read lease depends on this promise. A server can restart before the lease expires. openraft then renews
//! the promise too, but does not apply it to an election that this server triggers itself.
//!
//! *Invariant (L1):* a restarted server grants no vote, not even to itself, until any earlier promise has
//! expired. It may vote at once for the leader that it followed, because a node that campaigns no longer
//! leads and needs no lease. A cluster that restarts as a whole therefore does not have to wait.

use std::io;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use dkc_log::GroupLog;
use tokio::time::Instant;

use crate::codec;

/// A promise not to vote for any node except `to` before `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Promise {
    to: NodeId,
    pub until: Instant,
}

impl Promise {
    /// Derives the promise from the stored vote. A committed vote for another node means that this server
    /// followed that leader. An uncommitted vote means that any earlier promise had already ended.
    pub(crate) fn from_stored_vote(
        log: &GroupLog,
        node: NodeId,
        until: Instant,
    ) -> io::Result<Option<Promise>> {
        let Some(vote) = log.state().vote else { return Ok(None) };
        let vote = codec::decode_vote(vote).map_err(io::Error::other)?;
        let to = NodeId(vote.leader_id.voted_for);
        let is_bound = vote.committed && to != node && !Mutant::PromiseForgotten.is_active();
        Ok(is_bound.then_some(Promise { to, until }))
    }

    /// Waits until the promise allows a vote for `candidate`. Returns at once if the promise was made to that
    /// candidate.
    pub(crate) async fn allows(self, candidate: NodeId) {
        if candidate != self.to {
            tokio::time::sleep_until(self.until).await;
        }
    }

    /// Returns when this server may campaign. A random delay below `spread` keeps servers whose promises
    /// expire together from campaigning at once.
    pub(crate) fn campaign_at(self, spread: Duration) -> Instant {
        let spread_ms = (spread.as_millis() as u64).max(1);
        self.until + Duration::from_millis(dkc_platform::random::unique_u64() % spread_ms)
    }
}
