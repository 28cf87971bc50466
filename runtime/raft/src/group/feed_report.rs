//! Describes a replica for a marker of the change feed, without waking its group.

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
    /// The sets of voters, of which there are two during a change of members. The list is empty unless the
    /// replica leads and has applied an entry of its term, so that it has all entries of earlier leaders.
    pub led_voters: Vec<Vec<NodeId>>,
}

impl Group {
    /// Returns `None` for the meta group, and while this server may not take part in Raft.
    pub fn feed_report(&self) -> Option<FeedReport> {
        let (index, applied) = self.machine.feed().filter(|_| *self.takes_part.borrow())?.progress();
        let metrics = self.metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && applied.term == metrics.current_term;
        let sets = metrics.membership_config.membership().get_joint_config().iter().filter(|_| leads);
        let led_voters = sets.map(|voters| voters.iter().copied().map(NodeId).collect()).collect();
        Some(FeedReport { index, slots: applied.slots, term: metrics.current_term, led_voters })
    }
}
