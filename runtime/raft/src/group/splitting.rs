//! Proposes the split of a tablet on its leader.
//!
//! Other replicas may apply the split before the leader does. Until the leader has applied it,
//! [`crate::read`] therefore answers no reads of the slots that move to the new tablet.

use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_platform::retry::Retry;
use dkc_tablet::Split;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::{COMMIT_MARGIN, Group, GroupError};
use crate::types::{ApplyOutcome, Proposal};
use crate::write::propose::{ProposeError, propose};

const START_POLL_INTERVAL: Duration = Duration::from_millis(1);
const START_POLLS_MAX: u32 = 20;

impl Group {
    /// Proposes a split and waits until it is applied. This node must be the leader, and the group's members
    /// must be exactly the voters that `split` names.
    ///
    /// `timeout` limits the wait for the leader's lease. If the split is not applied `COMMIT_MARGIN` after
    /// that limit, the call fails, but the split may still be applied later. The caller must retry while this
    /// node leads and the tablet has the child's slots, because reads of these slots stay blocked.
    pub async fn split(&self, split: &Split, timeout: Duration) -> Result<(), GroupError> {
        let failed = |why: String| GroupError::Split { group: self.id, why };
        if self.machine.is_stopped() {
            return Err(failed("its leader has stopped".into()));
        }
        let members = self.membership();
        let are_voters = members.voters.iter().eq(split.voters.iter()) && members.nodes == members.voters;
        if (members.is_joint || !are_voters) && !Mutant::SplitDuringMove.is_active() {
            return Err(failed(format!("its members are {members:?}")));
        }
        // After a failed proposal, reads wait for the next one, even if the tablet then refuses to split.
        let is_repeated = *self.proposer.splitting.first_slot.lock() == Some(split.first_slot);
        if !self.drain_transactions(timeout).await && !is_repeated {
            self.admit_transactions();
            return Err(failed("a transaction across tablets is unfinished".into()));
        }
        let until = Instant::now() + timeout;
        // Closing the fence waits for earlier entries, so both steps can last as long as a quorum is missing.
        let proposing = async {
            self.proposer.splitting.close(split.first_slot).await;
            self.hibernation.touch();
            #[cfg(feature = "simulation")]
            dkc_platform::simulation::disk::fill_now_and_then();
            propose(&self.raft, Proposal(split.encode()), until).await
        };
        let outcome = tokio::time::timeout_at(until + COMMIT_MARGIN, proposing).await;
        self.admit_transactions();
        // The fence is never reset (see `SplitFence::first_slot`). After a failure or a timeout, this or an
        // earlier attempt may be in the log.
        match outcome.unwrap_or(Err(ProposeError::Unknown)) {
            Ok(ApplyOutcome::Split) => {}
            Ok(_) => return Err(failed("its leader has stopped".into())),
            Err(ProposeError::NotLeader(leader)) => return Err(failed(format!("the leader is {leader:?}"))),
            Err(ProposeError::Unknown) => return Err(failed("it may have been proposed".into())),
        }
        Ok(())
    }

    /// Starts an election with a pre-vote, unless this node knows a leader. After a split, the parent's
    /// leader calls it on the child, so that the child gets a leader without waiting for an election timeout.
    pub async fn stand(&self) {
        let state = || self.metrics().borrow_watched().state;
        // A replica counts as a learner until its Raft task has run for the first time.
        Retry::times(START_POLLS_MAX, START_POLL_INTERVAL).until(|| state() != ServerState::Learner).await;
        let is_follower = state() == ServerState::Follower;
        // openraft starts a triggered election even if elections are disabled.
        if is_follower && self.leader().is_none() && self.election.may_elect() {
            let _ = self.raft.trigger().elect(true).await;
        }
    }
}
