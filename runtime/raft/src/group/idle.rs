//! Checks whether a group has no work left and may hibernate. The leader checks first, and then asks each
//! follower.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;

use super::Group;
use crate::hibernate::LeaderProcess;
use crate::types::LogId;

impl Group {
    /// Returns the term and the last log id if this node leads, has applied its whole log, and has replicated
    /// it to every member outside the set `absent`. Returns `None` while the voters are being changed.
    ///
    /// Returns `None` once a leadership transfer has begun in this term. If the transfer fails, only the
    /// followers' election timers can bring a new leader, so they must keep running.
    pub fn settled(&self, absent: &BTreeSet<NodeId>) -> Option<(u64, LogId)> {
        let progress = self.progress();
        let members = self.membership();
        let others = members.nodes.iter().filter(|node| **node != self.node && !absent.contains(node));
        let caught_up = self.caught_up(0);
        let is_settled = self.is_leader()
            && !members.is_joint
            && progress.applied_index == progress.last_index
            && (progress.term != self.transferred_in.load(Ordering::Relaxed)
                || Mutant::HibernatesInTransfer.is_active())
            && others.into_iter().all(|node| caught_up.contains(node));
        self.machine.applied().filter(|_| is_settled).map(|last| (progress.term, last))
    }

    /// Handles a leader's request to hibernate, and returns whether this follower agreed. It agrees if it
    /// follows that leader in `term` and has applied its whole log, which must end at `last`.
    pub fn agree_to_hibernate(&self, process: LeaderProcess, term: u64, last: LogId) -> bool {
        let progress = self.progress();
        let is_follower = progress.leader == Some(process.leader) && process.leader != self.node;
        let is_caught_up = progress.last_index == last.index && self.machine.applied() == Some(last);
        is_follower && progress.term == term && is_caught_up && self.hibernation.hibernate(process)
    }
}
