//! Passes the Raft messages of other servers to their group and returns the replies. Each group receives the
//! messages of one connection in the order in which they arrived.

#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_cluster::wire::Kind;
use openraft::EntryPayload;
use openraft::raft::{TransferLeaderError, VoteResponse};

use crate::codec;
use crate::group::Group;
use crate::replication::acknowledgements::ReplyAddress;
use crate::types::{Entry, LogId, Types, Vote};

/// The data that a node which is short of disk space accepts along with the first entry of a new leader.
const IN_FLIGHT_MAX_BYTES: usize = 1 << 20;

/// The reason why a message gets no reply. The sender notices through its own timeout.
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

/// The kinds of work that this node currently accepts.
#[derive(Debug, Clone, Copy)]
pub struct AcceptPolicy {
    /// Whether this node accepts new entries other than blank ones. False while its disk is short of space.
    pub data: bool,
    /// Whether this node agrees to become the leader through a leadership transfer.
    pub leadership: bool,
}

fn stopped_error(error: impl std::fmt::Display) -> ReceiveError {
    ReceiveError::Stopped(error.to_string())
}

/// Returns whether [`answer()`] handles this kind of frame.
pub fn is_raft_message(kind: Kind) -> bool {
    matches!(kind, Kind::RaftAppend | Kind::RaftVote | Kind::RaftTransfer)
}

/// Wakes the group, passes a message to it and returns the body of the reply. The first poll of the future
/// puts the message into the Raft task's queue, which preserves the order. Only a vote request may be queued
/// later, because it can wait for this node's promise to a leader to expire.
///
/// Returns `None` if the log's writer thread has already sent the reply to `address`.
pub async fn answer(
    group: &Group,
    kind: Kind,
    body: Bytes,
    accepts: AcceptPolicy,
    address: Option<ReplyAddress>,
) -> Result<Option<Bytes>, ReceiveError> {
    let was_hibernating = group.hibernation.hibernating_under().is_some();
    if was_hibernating {
        group.election.timer.delay_campaign(Duration::from_millis(group.raft.config().heartbeat_interval));
    }
    group.hibernation.wake();
    match kind {
        Kind::RaftAppend => handle_append(group, body, accepts, address).await,
        Kind::RaftVote => handle_vote(group, body, was_hibernating).await.map(Some),
        Kind::RaftTransfer => handle_transfer(group, body, accepts).await.map(Some),
        other => Err(ReceiveError::Stopped(format!("not a message for a group: {other:?}"))),
    }
}

/// Handles an append request. A node that is short of disk space accepts no data and applies nothing. It
/// still acknowledges heartbeats, and the blank first entry of a new leader together with a few writes that
/// were under way. A cluster whose disks are all full can therefore be read after an election too.
async fn handle_append(
    group: &Group,
    body: Bytes,
    accepts: AcceptPolicy,
    address: Option<ReplyAddress>,
) -> Result<Option<Bytes>, ReceiveError> {
    let mut request = codec::decode_append(body)?;
    // A leader vouches only for commits up to its own term. With a later term's commit from a deposed
    // leader, this node would apply entries that were overwritten.
    let term = request.vote.leader_id.term;
    request.leader_commit = request.leader_commit.filter(|commit| commit.leader_id.term <= term);
    if term >= group.progress().term {
        group.election.timer.record_leader_contact(NodeId(request.vote.leader_id.voted_for));
    }
    if !accepts.data {
        // Entries up to `last_index` are still accepted. To find the end of this node's log, a new leader
        // first sends entries that this node may already have.
        let last_index = group.progress().last_index;
        let is_blank = |entry: &Entry| matches!(entry.payload, EntryPayload::Blank);
        let data = request.entries.iter().filter(|entry| entry.log_id.index > last_index && !is_blank(entry));
        let begins_term =
            request.entries.iter().any(|item| is_blank(item) && item.log_id.leader_id.term == term);
        let is_allowed =
            begins_term && data.clone().map(codec::payload_bytes).sum::<usize>() <= IN_FLIGHT_MAX_BYTES;
        if data.count() > 0 && !is_allowed {
            return Err(ReceiveError::ShortOfSpace);
        }
        request.leader_commit = None;
    }
    let last = request.entries.last().map(|entry| entry.log_id);
    let open =
        last.zip(address).and_then(|(last, address)| group.log_ends.open_appends.add(term, last, address));
    let answer = group.raft.append_entries(request).await.map_err(stopped_error)?;
    Ok((!open.is_some_and(|open| open.is_answered())).then(|| codec::encode_append_answer(&answer)))
}

/// Handles a vote or pre-vote request.
///
/// A replica that was hibernating does not answer the pre-vote that woke it, because it cannot know yet
/// whether the leader is alive. The candidate has either just started or lost the leader. The leader receives
/// the request too, and sends a heartbeat if it is up. Otherwise this node's own election timer soon fires.
async fn handle_vote(group: &Group, body: Bytes, was_hibernating: bool) -> Result<Bytes, ReceiveError> {
    let (mut request, is_pre_vote) = codec::decode_vote_request(body)?;
    if is_pre_vote && was_hibernating {
        return Err(ReceiveError::Hibernated);
    }
    if !group.may_vote_for(request.last_log_id) {
        return Err(ReceiveError::Behind);
    }
    // A leader that transfers its leadership has given up its lease, so a vote for its successor need not
    // wait for this node's promise. The request's transfer flag is trusted only in a real vote for the next
    // term.
    request.leadership_transfer_from = match request.leadership_transfer_from {
        Some(_) if !is_pre_vote => vote_of_previous_term(group, request.vote.leader_id.term).await?,
        _ => None,
    };
    if request.leadership_transfer_from.is_none() {
        group.is_free_to_vote_for(NodeId(request.vote.leader_id.voted_for)).await;
    }
    let answer = if is_pre_vote {
        let is_withheld =
            !group.election.timer.may_grant_pre_vote() || group.election.tie_break.withhold(&request);
        group
            .raft
            .pre_vote(request)
            .await
            .map(|answer| VoteResponse { vote_granted: answer.vote_granted && !is_withheld, ..answer })
    } else {
        let _ending = group.held_lease.end();
        let (term, is_transfer) = (request.vote.leader_id.term, request.leadership_transfer_from.is_some());
        let answer = group.raft.vote(request).await;
        if !is_transfer && answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
            group.election.timer.note_vote(term);
        }
        answer
    };
    Ok(codec::encode_vote_answer(&answer.map_err(stopped_error)?))
}

/// Returns this node's vote if `term` directly follows its term. A leadership transfer starts the term
/// directly after the old leader's, and ends only that leader's lease. A term has only one leader, so this is
/// the vote of the leader that has handed over, if this node follows a leader at all.
///
/// This asks the Raft task, because its metrics can lag and a valid transfer would then be refused. If the
/// vote changes before the request is handled, openraft applies the new leader's lease.
async fn vote_of_previous_term(group: &Group, term: u64) -> Result<Option<Vote>, ReceiveError> {
    let current = group.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(stopped_error)?;
    Ok(Some(current).filter(|current| term.checked_sub(1) == Some(current.leader_id.term)))
}

/// Handles a leadership transfer. A node that is about to stop or is short of disk space refuses, because it
/// would have to transfer the leadership again.
async fn handle_transfer(group: &Group, body: Bytes, accepts: AcceptPolicy) -> Result<Bytes, ReceiveError> {
    let request = codec::decode_transfer(body)?;
    let answer = if !accepts.leadership {
        let expected: Option<LogId> = request.last_log_id().copied();
        Err(TransferLeaderError::<Types>::LogNotFlushed { expected, actual: None })
    } else {
        group.raft.handle_transfer_leader(request).await.map_err(stopped_error)?
    };
    Ok(codec::encode_transfer_answer(&answer))
}
