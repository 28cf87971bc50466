//! Hands an entry to openraft, and waits until it is applied.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_platform::retry::Retry;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use openraft::impls::OneshotResponder;
use openraft::type_config::TypeConfigExt;
use tokio::time::Instant;

use crate::machine::Raft;
use crate::types::{ApplyOutcome, LogId, Proposal, Types};

/// The pause before the proposer tries again while the leader has no lease, or still waits for the voters'
/// time of day.
pub(super) const LEASE_PAUSE: Duration = Duration::from_millis(10);

/// The reason why a proposal returned no outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposeError {
    /// The entry was not appended because this node cannot act as leader. Holds the leader, if it is known.
    NotLeader(Option<NodeId>),
    /// The entry may have been applied, or may be applied later. Every meta command is safe to retry.
    Unknown,
}

/// Proposes an entry and waits until it is applied. While the leader has no lease, the proposal is retried
/// until `until`.
pub(crate) async fn propose(
    raft: &Raft,
    proposal: Proposal,
    until: Instant,
) -> Result<ApplyOutcome, ProposeError> {
    propose_after(raft, proposal, until, None).await
}

/// Like [`propose`]. If `after` is given, the entry is appended only if this node still leads in the term of
/// that log id. Otherwise the result is `NotLeader`.
pub(super) async fn propose_after(
    raft: &Raft,
    proposal: Proposal,
    until: Instant,
    after: Option<LogId>,
) -> Result<ApplyOutcome, ProposeError> {
    let (mut retry, mut has_waited) = (Retry::before(until, LEASE_PAUSE), false);
    loop {
        let written = match after {
            None => raft.client_write(proposal.clone()).await,
            Some(after) => {
                let (sender, written) = Types::oneshot();
                let responder = OneshotResponder::new(sender);
                let request = raft.write(proposal.clone()).with_leader(after.leader_id).responder(responder);
                request.await.map_err(|_| ProposeError::Unknown)?;
                written.await.map_err(|_| ProposeError::Unknown)?.map_err(RaftError::APIError)
            }
        };
        match written {
            Ok(written) => return Ok(written.data),
            Err(error) => match rejection_reason(&error) {
                None => return Err(ProposeError::Unknown),
                Some(forward) if forward.reason == ForwardReason::LeaseExpired && !retry.is_late() => {
                    if std::mem::replace(&mut has_waited, true) {
                        retry.sleep().await
                    } else {
                        until_quorum_answers(raft).await
                    }
                }
                Some(forward) => return Err(ProposeError::NotLeader(forward.leader_id.map(NodeId))),
            },
        }
    }
}

/// Waits for at most `LEASE_PAUSE` until a quorum has answered a recent heartbeat. A group that wakes from
/// hibernation has its lease again after that one round trip.
async fn until_quorum_answers(raft: &Raft) {
    let (mut metrics, now) = (raft.metrics(), Types::now());
    let answered = async {
        while metrics.borrow_watched().last_quorum_acked.is_none_or(|at| *at + LEASE_PAUSE < now) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    // After a timeout, the caller finds out from its next attempt whether the lease is back.
    let _ = tokio::time::timeout(LEASE_PAUSE, answered).await;
}

/// Returns the reason if the entry was certainly not appended.
fn rejection_reason(error: &RaftError<Types, ClientWriteError<Types>>) -> Option<&ForwardToLeader<Types>> {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => Some(forward),
        _ => None,
    }
}
