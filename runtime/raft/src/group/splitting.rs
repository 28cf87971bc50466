//! Proposes the split of a tablet on its leader.
//!
//! Other replicas may apply the split before the leader does. Until the leader has applied it,
//! [`crate::read`] therefore answers no reads of the slots that move to the new tablet.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use dkc_tablet::Split;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::{Group, GroupError};
use crate::types::{ApplyOutcome, Proposal};
use crate::write::propose::{ProposeError, propose};

impl Group {
    /// Proposes a split and waits until it is applied. This node must be the leader, and the group's members
    /// must be exactly the voters that `split` names. `timeout` limits only the wait for the leader's lease.
    pub async fn split(&self, split: &Split, timeout: Duration) -> Result<(), GroupError> {
        let failed = |why: String| GroupError::Split { group: self.id, why };
        if self.machine.is_stopped() {
            return Err(failed("its leader has stopped".into()));
        }
        let members = self.membership();
        let are_voters = members.voters.iter().eq(split.voters.iter()) && members.nodes == members.voters;
        if (members.is_joint || !are_voters) && !mutant::is_active(Mutant::SplitDuringMove) {
            return Err(failed(format!("its members are {members:?}")));
        }
        self.splitting.close(split.first_slot).await;
        self.hibernation.touch();
        #[cfg(feature = "simulation")]
        dkc_platform::simulation::disk::fill_now_and_then();
        // After a failure the split fence stays closed, and keeps blocking reads of the child's slots,
        // because this or an earlier attempt may be in the log. The next successful attempt opens it.
        // The wait for the commit has no timeout, because nothing would open the fence after a late commit.
        match propose(&self.raft, Proposal(split.encode()), Instant::now() + timeout).await {
            Ok(ApplyOutcome::Split) => *self.splitting.first_slot.lock() = None,
            Ok(_) => return Err(failed("its leader has stopped".into())),
            Err(ProposeError::NotLeader(leader)) => return Err(failed(format!("the leader is {leader:?}"))),
            Err(ProposeError::Unknown) => return Err(failed("it may have been proposed".into())),
        }
        Ok(())
    }

    /// Starts an election with a pre-vote, unless this node knows a leader. After a split, the parent's
    /// leader calls it on the child, so that the child gets a leader without waiting for an election timeout.
    pub async fn stand(&self) {
        let is_follower = self.metrics().borrow_watched().state == ServerState::Follower;
        // openraft starts a triggered election even if elections are disabled.
        if is_follower && self.leader().is_none() && self.may_elect.load(Ordering::Relaxed) {
            let _ = self.raft.trigger().elect(true).await;
        }
    }
}
