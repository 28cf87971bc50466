//! Two nodes whose pre-votes cross would both campaign and split the vote; between regions that happens in
//! every third election. So the one with the longer log, or else the higher id, withholds its pre-vote.
//!
//! *Invariant:* it does so once in a term: a node that cannot win holds the other up for one timeout.

use std::collections::BTreeMap;

use dkc_base::ids::NodeId;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use crate::types::{LogId, Types};

/// The term asked for, the end of the log, the node.
type Rank = (u64, Option<LogId>, u64);

fn rank(request: &VoteRequest<Types>) -> Rank {
    (request.vote.leader_id.term, request.last_log_id, request.vote.leader_id.voted_for)
}

/// Of one group.
#[derive(Default)]
pub struct Rivals(Mutex<State>);

#[derive(Default)]
struct State {
    /// This node's requests for a pre-vote that are on their way.
    asked: BTreeMap<NodeId, Rank>,
    withheld_in: u64,
}

impl Rivals {
    pub fn ask(&self, node: NodeId, request: &VoteRequest<Types>) {
        self.0.lock().asked.insert(node, rank(request));
    }

    pub fn answered(&self, node: NodeId) {
        self.0.lock().asked.remove(&node);
    }

    /// Whether this request is to be declined.
    pub fn withhold(&self, request: &VoteRequest<Types>) -> bool {
        let (mut state, theirs @ (term, _, node)) = (self.0.lock(), rank(request));
        state.asked.get(&NodeId(node)).is_some_and(|own| own.0 == term && *own > theirs)
            && std::mem::replace(&mut state.withheld_in, term) != term
    }
}
