//! Defines the ring map, which assigns keys to slots, slots to tablets, and tablets to servers.
//!
//! *Invariant:* a key's slot never changes.
//!
//! *Invariant:* a tablet's range of slots changes only when the tablet is split (`meta/split.rs`).
//!
//! *Invariant:* [`place()`] is a pure function of its arguments, so every server and the shell compute the
//! same placement.

use dkc_base::ids::{ClusterId, MemberNo, NodeAddress, NodeId, NodeUuid, RingVersion, TabletId};
use serde::{Deserialize, Serialize};

mod change;
mod difference;
mod invariants;
mod load;
mod meta_voters;
mod place;
#[cfg(test)]
mod place_tests;
mod route;
mod slot;
pub mod upstream_marks;

pub use change::{members_after, placement_after, tablets_wanted};
pub use difference::RingDifference;
pub use load::{ClusterLoad, TabletLoad, is_worth_a_split};
pub use meta_voters::{spread_voters_of_meta, voters_of_meta};
pub use place::{Assignment, PlaceNode, TabletAssignment, place};
pub(crate) use slot::tablet_range;
pub use slot::{companion, founding_slots, routing_part, slot_of, tablet_ranges};

/// The number of slots into which keys are hashed. It can never change.
pub const SLOTS: u32 = 16384;

/// The maximum number of replicas per tablet. It exceeds any practical need, and bounds every list of voters.
pub const REPLICAS_MAX: u32 = 7;
/// The maximum number of members, in or out of service. The limit exists because the meta group's leader
/// replicates its log to every member.
pub const SERVERS_MAX: usize = 1024;

/// The number of a slot, below [`SLOTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotId(pub u16);

/// The range of all slots.
pub const ALL_SLOTS: std::ops::RangeInclusive<SlotId> = SlotId(0)..=SlotId(SLOTS as u16 - 1);

/// Whether a member is in service. The names and their display form come from CHMPX, the cluster layer of
/// k2hdkc.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum ServiceState {
    /// The member holds replicas, or will hold them after the merge that adds it.
    #[display("[SERVICE IN]")]
    ServiceIn,
    /// The member is registered, but the ring map assigns it no replicas.
    #[display("[SERVICE OUT]")]
    ServiceOut,
}
/// The membership change that is in progress for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum MemberAction {
    /// The member is neither joining nor leaving.
    #[display("[n/a]")]
    None,
    /// The member is joining. A merge gives it replicas.
    #[display("[ADD]")]
    Add,
    /// The member is leaving. A merge moves its replicas to other members.
    #[display("[DELETE]")]
    Delete,
}
/// The progress of a member's [`MemberAction`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("[{_variant}]")]
pub enum ActionProgress {
    /// No action is in progress.
    Nothing,
    /// The action is waiting for MERGE.
    Pending,
    /// Replicas are being copied.
    Doing,
    /// All new replicas that concern this member have caught up. It keeps this state until the merge ends.
    Done,
}

/// A member of the cluster. Only servers are members, so slaves do not appear in the ring map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The member's Raft id, which is never reused.
    pub node_id: NodeId,
    /// The identity of the member's data directory.
    pub uuid: NodeUuid,
    /// The number (`No.`) that operators use. It is unique among the current members.
    pub number: MemberNo,
    /// The address to which servers and slaves connect.
    pub address: NodeAddress,
    /// The failure domain that the operator registered for the member's host.
    pub zone: Option<String>,
    /// Whether the member is in service.
    pub in_ring: ServiceState,
    /// Whether the member is joining or leaving.
    pub action: MemberAction,
    /// The progress of `action`.
    pub operate: ActionProgress,
}

/// A tablet's entry in the ring map: its slots and the servers that hold it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletPlace {
    /// The tablet's id. It is assigned at bootstrap or by a split, and never reused.
    pub tablet: TabletId,
    /// The tablet's first slot.
    pub first_slot: SlotId,
    /// The tablet's last slot, inclusive. Only a split changes it.
    pub last_slot: SlotId,
    /// A counter that rises when the voters change or the tablet is split. Servers refuse requests that were
    /// routed with another epoch.
    pub epoch: u32,
    /// The voting replicas in ascending order, 1 to [`REPLICAS_MAX`] of them.
    pub voters: Vec<NodeId>,
    /// The new replicas that are catching up. The list is empty outside a merge.
    pub learners: Vec<NodeId>,
    /// The voter to which leadership returns while it is up, unless a voter in `leader_zone` can lead
    /// instead. Raft elections do not depend on it.
    pub preferred_leader: NodeId,
}

/// The map of a cluster's members and tablets.
///
/// The meta group's copy is authoritative for placement. A copy that is used for routing may be out of date,
/// so servers check every request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingMap {
    /// The cluster that this map describes.
    pub cluster: ClusterId,
    /// The map's version, which rises with every change.
    pub version: RingVersion,
    /// The wanted number of voters per tablet. Tablets have fewer if too few members are in service.
    pub replicas: u32,
    /// All members, in and out of service.
    pub nodes: Vec<Node>,
    /// All tablets in slot order. Together they cover every slot exactly once.
    pub tablets: Vec<TabletPlace>,
}
