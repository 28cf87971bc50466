//! The receiving side of Raft's messages: passes a frame of another server to its group, and returns the
//! reply. Messages of one connection are passed to each group in the order in which they arrived.

#[cfg(test)]
pub(crate) mod tests;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_cluster::wire::Kind;
use openraft::EntryPayload;
use openraft::raft::{TransferLeaderError, VoteResponse};

use crate::codec;
use crate::group::Group;
use crate::types::{Entry, LogId, Types};

/// Why a message got no reply. The sender notices by its own timeout.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error(transparent)]
    Codec(#[from] codec::CodecError),
    #[error("this node is short of disk space")]
    ShortOfSpace,
    #[error("the candidate lacks what this node acknowledged before it left the group")]
    Behind,
    #[error("the group hibernated; it is awake now")]
    Hibernated,
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

/// What this node accepts now.
#[derive(Debug, Clone, Copy)]
pub struct Accepts {
    pub data: bool,
    pub leadership: bool,
}

fn stopped(error: impl std::fmt::Display) -> ReceiveError {
    ReceiveError::Stopped(error.to_string())
}

/// True for the kinds that `answer` understands.
pub fn is_raft_message(kind: Kind) -> bool {
    matches!(kind, Kind::RaftAppend | Kind::RaftVote | Kind::RaftTransfer)
}

/// Gives a message to the group and returns the body of its answer. The message is in the group's queue once
/// the future has been polled for the first time; that is what keeps the order. Only a vote request can be
/// queued later.
pub async fn answer(group: &Group, kind: Kind, body: Bytes, accepts: Accepts) -> Result<Bytes, ReceiveError> {
    let has_rested = group.hibernation.keeper().is_some();
    group.hibernation.wake();
    match kind {
        Kind::RaftAppend => append(group, body, accepts).await,
        Kind::RaftVote => vote(group, body, has_rested).await,
        Kind::RaftTransfer => transfer(group, body, accepts).await,
        other => Err(ReceiveError::Stopped(format!("not a message for a group: {other:?}"))),
    }
}

/// A node that is short of disk space keeps voting and confirming the leader, and accepts the empty entry
/// that a new leader begins with: so a cluster whose disks are all full can still be read. It accepts no data
/// and applies nothing.
async fn append(group: &Group, body: Bytes, accepts: Accepts) -> Result<Bytes, ReceiveError> {
    let mut request = codec::decode_append(body)?;
    // openraft 0.10.0-alpha.37 checks its leadership before it reads the commit index. A deposed leader can
    // therefore send a later term's commit, and this node would apply entries that were overwritten.
    let term = request.vote.leader_id.term;
    request.leader_commit = request.leader_commit.filter(|commit| commit.leader_id.term <= term);
    if !accepts.data {
        // To find our log end, a new leader starts with entries that we may already have.
        let last_index = group.progress().last_index;
        let is_data =
            |entry: &Entry| entry.log_id.index > last_index && !matches!(entry.payload, EntryPayload::Blank);
        if request.entries.iter().any(is_data) {
            return Err(ReceiveError::ShortOfSpace);
        }
        request.leader_commit = None;
    }
    let answer = group.raft.append_entries(request).await.map_err(stopped)?;
    Ok(codec::encode_append_answer(&answer))
}

/// A candidate in a hibernating group has just started, or has lost the leader. The leader receives the
/// request too: if it is up, its heartbeat is already in flight and no election is needed; if not, this node
/// campaigns on its own.
async fn vote(group: &Group, body: Bytes, has_rested: bool) -> Result<Bytes, ReceiveError> {
    let (mut request, is_pre_vote) = codec::decode_vote_request(body)?;
    if is_pre_vote && has_rested {
        return Err(ReceiveError::Hibernated);
    }
    if !group.may_vote_for(request.last_log_id) {
        return Err(ReceiveError::Behind);
    }
    // A leader that hands over has ended its lease itself.
    request.leadership_transfer = request.leadership_transfer
        && !is_pre_vote
        && is_next_term(group, request.vote.leader_id.term).await?;
    if !request.leadership_transfer {
        group.is_free_to_vote_for(NodeId(request.vote.leader_id.voted_for)).await;
    }
    let answer = if is_pre_vote {
        let is_withheld = group.rivals.withhold(&request);
        group
            .raft
            .pre_vote(request)
            .await
            .map(|answer| VoteResponse { vote_granted: answer.vote_granted && !is_withheld, ..answer })
    } else {
        let _ending = group.held_lease.end();
        group.raft.vote(request).await
    };
    Ok(codec::encode_vote_answer(&answer.map_err(stopped)?))
}

/// A leadership transfer starts the term directly after the old leader's, and ends only that leader's lease.
/// openraft 0.10.0-alpha.37 lets a transfer's vote request override the lease of any leader.
///
/// This asks the Raft task, because its metrics can lag and a valid transfer would then be refused. If the
/// term rises before the vote is handled, openraft refuses the request or has no lease to override.
async fn is_next_term(group: &Group, term: u64) -> Result<bool, ReceiveError> {
    let current = group.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
    Ok(term.checked_sub(1) == Some(current.map_err(stopped)?))
}

/// A node that is about to stop, or short of disk space, accepts no leadership: it would only have to
/// transfer it again.
async fn transfer(group: &Group, body: Bytes, accepts: Accepts) -> Result<Bytes, ReceiveError> {
    let request = codec::decode_transfer(body)?;
    let answer = if !accepts.leadership {
        let expected: Option<LogId> = request.last_log_id().copied();
        Err(TransferLeaderError::<Types>::LogNotFlushed { expected, actual: None })
    } else {
        group.raft.handle_transfer_leader(request).await.map_err(stopped)?
    };
    Ok(codec::encode_transfer_answer(&answer))
}
