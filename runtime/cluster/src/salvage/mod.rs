//! Plans the recovery of data from a cluster that has lost its quorum.
//!
//! The stopped servers report their replicas. [`choose`] selects the replica to read for each slot, and
//! reports where data may be missing.
//!
//! *Invariant:* the chosen replica has the most up-to-date log in Raft's order. By leader completeness, it
//! has every committed entry that any survivor has. It may also have uncommitted entries, which are kept
//! because they cannot be distinguished from committed ones.
//!
//! *Invariant:* a tablet is reported as complete only if every majority of its voters includes a survivor.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterId, NodeId, NodeUuid, TabletId};
use dkc_base::ordering::{Gather, Order};
use serde::{Deserialize, Serialize};

use crate::ring::{SLOTS, SlotId};

/// The last entry of a log. The derived order is Raft's order, in which the greater log is more up to date.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[display("term {term}, entry {index}")]
pub struct LogPosition {
    /// The term of the last entry.
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
}

/// An inclusive range of slots.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[display("{}-{}", first.0, last.0)]
pub struct SlotRange {
    /// The first slot.
    pub first: SlotId,
    /// The last slot, inclusive.
    pub last: SlotId,
}

impl SlotRange {
    /// Returns whether the slot is in the range.
    pub fn contains(&self, slot: SlotId) -> bool {
        (self.first..=self.last).contains(&slot)
    }
}

/// The Raft state of a replica on a stopped server, after its whole log has been applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvagedReplica {
    /// The last entry of the replica's log.
    pub end: LogPosition,
    /// The group's voters. There are two sets during a joint membership change.
    pub voters: Vec<BTreeSet<NodeId>>,
}

impl SalvagedReplica {
    /// Describes a replica that has lost rows. It has the earliest position and a voter that does not exist,
    /// so the shell of every release reads it only as a last resort, and never reports it as complete.
    pub fn damaged() -> SalvagedReplica {
        SalvagedReplica { end: LogPosition::default(), voters: vec![[NodeId(u64::MAX)].into()] }
    }
}

/// A tablet's replica on a stopped server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvagedTablet {
    /// The tablet's id.
    pub tablet: TabletId,
    /// The slots that the tablet holds according to this replica.
    pub slots: SlotRange,
    /// The replica's log position and voters.
    pub replica: SalvagedReplica,
    /// The time of the newest write, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// The number of records in all namespaces.
    pub records: u64,
    /// The parent tablet, if this tablet exists on the server only as a split entry in the parent's log.
    pub split_from: Option<TabletId>,
}

/// The replicas that were found on a stopped server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvagedServer {
    /// The server's cluster.
    pub cluster_id: ClusterId,
    /// The server's Raft id.
    pub node_id: NodeId,
    /// The identity of the server's data directory.
    pub node_uuid: NodeUuid,
    /// Whether the data directory was rolled back, so that it may lack acknowledged writes.
    pub is_put_back: bool,
    /// The server's replica of the meta group, if it has one.
    pub meta: Option<SalvagedReplica>,
    /// The tablets for which the server has data.
    pub tablets: Vec<SalvagedTablet>,
}

/// The slots that a recovery reads from one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalvagePart {
    /// The server that has the replica.
    pub node: NodeId,
    /// The replica's tablet.
    pub tablet: TabletId,
    /// The slots to read from the replica.
    pub slots: Vec<SlotRange>,
    /// The last entry of the replica's log. If the recovery later finds a different last entry, the replica
    /// has changed since the plan was made.
    pub end: LogPosition,
    /// The time of the newest write, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// The approximate number of records.
    pub records: u64,
    /// Whether the replica is guaranteed to have every acknowledged write of the tablet.
    pub is_complete: bool,
}

impl SalvagePart {
    /// Returns whether the replica has lost rows.
    pub fn is_damaged(&self) -> bool {
        !self.is_complete && self.end == LogPosition::default()
    }
}

/// The plan of a recovery: the replicas to read and the slots that are lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SalvagePlan {
    /// The replicas to read, sorted by tablet id. Each slot appears at most once.
    pub parts: Vec<SalvagePart>,
    /// The slots that no surviving server has.
    pub lost: Vec<SlotRange>,
    /// Whether no slot is lost and the survivors form a majority of every Raft group, in which case no
    /// recovery is needed. Servers that were rolled back do not count towards a majority.
    pub has_quorum: bool,
}

/// Chooses the replicas that a recovery reads from the surviving servers.
pub fn choose(servers: &[SalvagedServer]) -> SalvagePlan {
    // The servers that have everything that they acknowledged for a tablet, or for the meta group.
    let trusted = |tablet: Option<TabletId>| -> BTreeSet<NodeId> {
        let is_damaged =
            |item: &SalvagedTablet| Some(item.tablet) == tablet && item.replica == SalvagedReplica::damaged();
        let is_intact =
            |server: &&SalvagedServer| !server.is_put_back && !server.tablets.iter().any(is_damaged);
        servers.iter().filter(is_intact).map(|server| server.node_id).gather()
    };
    let best = best_replicas(servers);
    let mut is_free = vec![true; SLOTS as usize];
    let mut parts = Vec::new();
    // Visit higher tablet ids first, so that the child of a split claims its slots before its parent can. The
    // child has the higher id, and newer data for those slots.
    for (node, best) in best.values().rev() {
        let slots = claim_free_slots(&mut is_free, best.slots);
        if !slots.is_empty() {
            let trusted = trusted(Some(best.tablet));
            parts.push(SalvagePart {
                node: *node,
                tablet: best.tablet,
                slots,
                end: best.replica.end,
                clock_ms: best.clock_ms,
                records: best.records,
                is_complete: best.replica.voters.iter().all(|voters| meets_every_majority(voters, &trusted)),
            });
        }
    }
    parts.reverse();
    let lost =
        wanted_ranges(SlotRange { first: SlotId(0), last: SlotId((SLOTS - 1) as u16) }, |slot| is_free[slot]);
    let meta = servers.iter().filter_map(|server| server.meta.as_ref()).max_by_key(|replica| replica.end);
    let groups = best.values().map(|(_, best)| &best.replica).chain(meta);
    // A damaged replica still votes, and is rebuilt from an intact one.
    let trusted = trusted(None);
    let has_majorities =
        groups.flat_map(|replica| &replica.voters).all(|voters| is_majority(voters, &trusted));
    SalvagePlan { parts, has_quorum: lost.is_empty() && meta.is_some() && has_majorities, lost }
}

/// Returns the most up-to-date replica of each tablet. A tablet that exists only as a split entry counts only
/// if the parent replica with that entry was chosen.
fn best_replicas(servers: &[SalvagedServer]) -> BTreeMap<TabletId, (NodeId, &SalvagedTablet)> {
    let mut all: Vec<(NodeId, &SalvagedTablet)> = servers
        .iter()
        .flat_map(|server| server.tablets.iter().map(|tablet| (server.node_id, tablet)))
        .collect();
    all.order_by_key(|(node, tablet)| (tablet.tablet, std::cmp::Reverse(tablet.replica.end), *node));
    let mut best: BTreeMap<TabletId, (NodeId, &SalvagedTablet)> = BTreeMap::new();
    for (node, tablet) in all {
        let counts = tablet
            .split_from
            .is_none_or(|parent| best.get(&parent).is_some_and(|(of_parent, _)| *of_parent == node));
        if counts {
            best.entry(tablet.tablet).or_insert((node, tablet));
        }
    }
    best
}

/// Claims the slots in `slots` that are still free, and returns them.
fn claim_free_slots(is_free: &mut [bool], slots: SlotRange) -> Vec<SlotRange> {
    let taken = wanted_ranges(slots, |slot| is_free[slot]);
    for range in &taken {
        is_free[usize::from(range.first.0)..=usize::from(range.last.0)].fill(false);
    }
    taken
}

/// Returns the maximal ranges of wanted slots inside `within`.
fn wanted_ranges(within: SlotRange, is_wanted: impl Fn(usize) -> bool) -> Vec<SlotRange> {
    let mut ranges: Vec<SlotRange> = Vec::new();
    for slot in within.first.0..=within.last.0.min((SLOTS - 1) as u16) {
        if !is_wanted(usize::from(slot)) {
            continue;
        }
        match ranges.last_mut() {
            Some(range) if range.last.0 + 1 == slot => range.last = SlotId(slot),
            _ => ranges.push(SlotRange { first: SlotId(slot), last: SlotId(slot) }),
        }
    }
    ranges
}

fn count_present(voters: &BTreeSet<NodeId>, trusted: &BTreeSet<NodeId>) -> usize {
    voters.intersection(trusted).count()
}

fn is_majority(voters: &BTreeSet<NodeId>, trusted: &BTreeSet<NodeId>) -> bool {
    count_present(voters, trusted) > voters.len() / 2
}

/// Returns whether every majority of `voters` includes one of the `trusted` servers.
fn meets_every_majority(voters: &BTreeSet<NodeId>, trusted: &BTreeSet<NodeId>) -> bool {
    let absent = voters.len() - count_present(voters, trusted);
    absent <= voters.len() / 2
}
