//! Diagnoses stopped and differing replicas from the servers' reports. `status` and `repair` both use this
//! module, so `repair` accepts the commands that `status` suggests.

use std::collections::BTreeSet;

use dkc_base::ids::{MemberNo, NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{Comparison, ServerStatus, StoppedReplica};

use crate::facts::ring_facts::RingFacts;

/// The health of one tablet's replicas, which are identified by their servers' member numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TabletReplicas {
    /// The tablet's id.
    pub tablet: TabletId,
    /// The tablet's leader, if it answered.
    pub leader: Option<MemberNo>,
    /// The voters that are applying log entries.
    pub running: Vec<MemberNo>,
    /// The replicas that have stopped applying log entries.
    pub stopped: Vec<(MemberNo, StoppedReplica)>,
    /// The voters that did not report on this tablet.
    pub silent: Vec<MemberNo>,
    /// The latest checksum mismatch that any server reports.
    pub difference: Option<Difference>,
}

/// The result of a comparison that found different checksums.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The log index of the comparison.
    pub index: u64,
    /// The replicas that have the majority's checksum. The list is empty if no checksum has a majority.
    pub majority: Vec<MemberNo>,
    /// All other compared replicas.
    pub odd: Vec<MemberNo>,
}

impl TabletReplicas {
    /// Collects the servers' reports on a tablet. Returns `None` if the ring has no such tablet.
    pub fn of(ring: &RingFacts<'_>, tablet: TabletId) -> Option<TabletReplicas> {
        let place = ring.view.ring.place_of(tablet)?;
        let mut found = TabletReplicas { tablet, ..TabletReplicas::default() };
        let (mut term, mut latest) = (0, None::<&Comparison>);
        for node in place.replicas() {
            let Some(number) = number_of(ring, node) else { continue };
            let is_voter = place.voters.contains(&node);
            let status = ring.statuses.iter().find(|status| status.node_id == node);
            let held = status.and_then(|status| status.tablets.iter().find(|held| held.tablet == tablet));
            let (Some(status), Some(held)) = (status, held) else {
                found.silent.extend(is_voter.then_some(number));
                continue;
            };
            if held.leader == Some(node) && held.term >= term {
                (found.leader, term) = (Some(number), held.term);
            }
            match status.replica_problems.stopped.iter().find(|stopped| stopped.tablet == tablet) {
                Some(stopped) => found.stopped.push((number, stopped.clone())),
                None => found.running.extend(is_voter.then_some(number)),
            }
            let known = status.replica_problems.differences.iter().filter(|known| known.tablet == tablet);
            latest = known.chain(latest).max_by_key(|known| known.index);
        }
        found.difference = latest.map(|comparison| Difference::from_comparison(ring, comparison));
        Some(found)
    }

    /// Returns every tablet for which some server reports a stopped or differing replica.
    pub(crate) fn with_problems(ring: &RingFacts<'_>) -> Vec<TabletReplicas> {
        let named = |status: &&ServerStatus| -> Vec<TabletId> {
            let stopped = status.replica_problems.stopped.iter().map(|stopped| stopped.tablet);
            stopped.chain(status.replica_problems.differences.iter().map(|known| known.tablet)).collect()
        };
        let tablets: BTreeSet<TabletId> = ring.statuses.iter().flat_map(named).gather();
        tablets.into_iter().filter_map(|tablet| TabletReplicas::of(ring, tablet)).collect()
    }

    /// Returns the index and failure message of the log entry that blocks the whole tablet. An entry blocks
    /// the tablet if no voter that answers has applied it.
    pub fn blocking_entry(&self) -> Option<(u64, &str)> {
        let at_entries = self.stopped.iter().filter(|(_, stopped)| !stopped.is_unreadable());
        let (_, furthest) = at_entries.max_by_key(|(_, stopped)| stopped.index)?;
        self.running.is_empty().then_some((furthest.index, furthest.failure.as_deref()?))
    }

    /// Chooses the replica from which to rebuild `target`. The source must be running and, if the replicas
    /// differ, belong to the majority.
    pub(crate) fn source_for(&self, target: MemberNo) -> Option<MemberNo> {
        let sources = self.running.iter().copied().filter(|no| *no != target && self.is_trusted(*no));
        // Prefer a follower, which has more spare capacity than the leader.
        sources.min_by_key(|no| Some(*no) == self.leader)
    }

    /// Like [`TabletReplicas::source_for`], but skips the replicas that are still catching up.
    pub fn complete_source_for(&self, ring: &RingFacts<'_>, target: MemberNo) -> Option<MemberNo> {
        let mut complete = self.clone();
        complete.running.retain(|number| {
            ring.node(*number)
                .is_some_and(|node| !ring.incomplete_replicas().contains(&(self.tablet, node.node_id)))
        });
        complete.source_for(target)
    }

    /// Returns `false` if the replicas differ and this replica is not known to agree with the majority.
    pub fn is_trusted(&self, number: MemberNo) -> bool {
        self.difference.as_ref().is_none_or(|difference| difference.majority.contains(&number))
    }
}

impl Difference {
    fn from_comparison(ring: &RingFacts<'_>, comparison: &Comparison) -> Difference {
        let majority = comparison.majority();
        let numbers = |is_in_majority: bool| {
            let nodes = comparison.checksums.iter().map(|replica| replica.node);
            let nodes = nodes.filter(|node| majority.contains(node) == is_in_majority);
            nodes.filter_map(|node| number_of(ring, node)).collect()
        };
        Difference { index: comparison.index, majority: numbers(true), odd: numbers(false) }
    }
}

/// Returns the member number of the server with this Raft id.
pub fn number_of(ring: &RingFacts<'_>, node: NodeId) -> Option<MemberNo> {
    Some(ring.view.ring.node(node)?.number)
}

/// Formats member numbers as a list, such as `No.0, No.2`.
pub fn listed(numbers: &[MemberNo]) -> String {
    numbers.iter().map(|number| format!("No.{number}")).collect::<Vec<_>>().join(", ")
}
