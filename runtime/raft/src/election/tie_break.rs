//! Breaks the tie when two nodes ask each other for a pre-vote at the same time.
//!
//! Both would otherwise campaign and split the vote. Between regions, that happens in about every third
//! election. The node with the later log, or else the higher id, therefore withholds its pre-vote.
//!
//! *Invariant:* a node withholds its pre-vote only once per term. If it cannot win, it delays the other node
//! by only one election timeout.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc_base::ids::NodeId;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use super::timer::ElectionTimer;
use crate::types::{LogId, Types};

/// The requested term, the candidate's last log id and its node id. The higher rank wins the tie.
type Rank = (u64, Option<LogId>, u64);

fn rank(request: &VoteRequest<Types>) -> Rank {
    (request.vote.leader_id.term, request.last_log_id, request.vote.leader_id.voted_for)
}

/// Remembers this node's own pre-vote requests in one group, to recognise a rival that asks at the same time.
#[derive(Default)]
pub struct PreVoteTieBreak(Mutex<State>, Option<Arc<ElectionTimer>>);

#[derive(Default)]
struct State {
    /// This node's unanswered pre-vote requests, by receiver.
    requested: BTreeMap<NodeId, Rank>,
    /// The last term for which this node withheld a pre-vote. It does not withhold a second one for that
    /// term.
    withheld_in: u64,
}

impl PreVoteTieBreak {
    pub(crate) fn with_timer(timer: Arc<ElectionTimer>) -> PreVoteTieBreak {
        PreVoteTieBreak(Mutex::default(), Some(timer))
    }

    /// Returns the rule that decides whether this node asks for pre-votes at all.
    pub(crate) fn election_timer(&self) -> Option<&ElectionTimer> {
        self.1.as_deref()
    }

    pub fn ask(&self, node: NodeId, request: &VoteRequest<Types>) {
        self.0.lock().requested.insert(node, rank(request));
    }

    pub fn answered(&self, node: NodeId) {
        self.0.lock().requested.remove(&node);
    }

    /// Returns whether to decline this pre-vote request, and records the term if so. This node declines if it
    /// awaits the sender's pre-vote for the same term, has the higher rank, and has not declined in that term
    /// yet.
    pub(crate) fn withhold(&self, request: &VoteRequest<Types>) -> bool {
        let (mut state, other_rank @ (term, _, node)) = (self.0.lock(), rank(request));
        state.requested.get(&NodeId(node)).is_some_and(|own| own.0 == term && *own > other_rank)
            && std::mem::replace(&mut state.withheld_in, term) != term
    }
}
