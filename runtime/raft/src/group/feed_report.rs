//! Reports a replica's position to the server that takes a marker of the change feed, without waking the
//! group. Such a marker is a set of log positions that all tablets had at one moment, and is not a log entry.

use dkc_base::ids::NodeId;
use dkc_kv::change::Slots;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::Group;

/// The progress and the term of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedReport {
    /// The last entry that the replica has applied or begun to apply.
    pub index: u64,
    pub slots: Slots,
    pub term: u64,
    /// The group's sets of voters, of which there are two during a change of members. The list is empty
    /// unless the replica leads and has applied an entry of its own term, which proves that it has applied
    /// all committed entries of earlier leaders.
    pub led_voters: Vec<Vec<NodeId>>,
}

impl Group {
    /// Returns this replica's position for a marker of the change feed. Returns `None` for the meta group,
    /// and while this server may not take part in Raft yet (see [`super::GroupContext::takes_part`]).
    pub fn feed_report(&self) -> Option<FeedReport> {
        let (index, applied) = self.machine.feed().filter(|_| *self.election.takes_part.borrow())?.progress();
        let metrics = self.metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && applied.term == metrics.current_term;
        let sets = metrics.membership_config.membership().get_joint_config().iter().filter(|_| leads);
        let led_voters = sets.map(|voters| voters.iter().copied().map(NodeId).collect()).collect();
        Some(FeedReport { index, slots: applied.slots, term: metrics.current_term, led_voters })
    }
}
