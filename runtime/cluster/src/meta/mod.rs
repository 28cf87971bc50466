//! Implements the state machine of the meta group, the Raft group that stores the cluster's own state.
//!
//! The state consists of the ring map, the running merge or splits, the membership lock, and the tokens. Each
//! log entry is a [`MetaCommand`], and only [`MetaState::apply`] changes the state. The state records the
//! wanted and the completed changes. The drivers in `dkc-server` change the Raft groups themselves.
//!
//! *Invariant (M2):* at most one membership operation runs at a time. A change that names another operation
//! is refused.
//!
//! *Invariant (M3):* a removed UUID stays in `removed` forever and can never register again.
//!
//! *Invariant:* `apply` is a pure function of the state and the command. It reads no clock and never fails,
//! because a refusal is an ordinary reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dkc_base::ids::{ClusterId, MemberNo, NodeAddress, NodeId, NodeUuid, RingVersion, SlaveId, TabletId};
use serde::{Deserialize, Serialize};

use crate::ring::{Node, RingMap};

mod apply;
mod bootstrap;
pub(crate) mod codec;
mod command;
mod enrolled;
mod maintenance;
mod merge;
mod overdue;
mod plan;
mod replicas;
mod revoke;
mod service;
mod split;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_plan;
#[cfg(test)]
mod tests_replicas;
#[cfg(test)]
mod tests_split;
#[cfg(test)]
mod tests_tokens;
#[cfg(test)]
mod tests_zones;
mod tokens;
mod view;
mod zones;

pub use bootstrap::first_nodes;
pub use codec::{BadBytes, META_ROW, META_STATE_NEWEST};
pub use command::{
    HOLDER_SILENT_MS, HOLDER_SPEAKS_MS, InitialMember, LEAVE_TEXT, MemberChange, MetaCommand, MetaRefusal,
    MetaReply, OperationId,
};
pub use enrolled::{ENROLLED_MAX, EnrolledSlave, PAGE_SLAVES};
pub use merge::{Merge, MergeStep, Move, MoveState};
pub use plan::MergePlan;
use replicas::ReplicaChange;
pub use revoke::REVOKED_MAX;
pub use split::{Split, Splits, middle_of};
pub use tokens::{
    ENROLLED_ID_FIRST, NewToken, REUSABLE_TOKEN_TTL_MAX_MS, TOKEN_LABEL_MAX_BYTES, TOKEN_NAMESPACES_MAX,
    TOKEN_TTL_MAX_MS, TOKEN_USES_MAX, TOKEN_USES_UNLIMITED, TOKENS_MAX, TokenEnd, TokenView, Tokens,
};
pub use view::MetaView;
pub use zones::MemberZones;

/// The replicated state of the meta group (Raft group 0). Every Raft snapshot of that group contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaState {
    /// The ring map, or `None` before bootstrap. Clones of the state share it until it changes.
    ring: Option<Arc<RingMap>>,
    /// The lowest id that a new member may have. Ids are never reused.
    next_node_id: NodeId,
    /// Tablets whose Raft group has been initialised by its first leader.
    founded_tablets: Arc<BTreeSet<TabletId>>,
    /// All members that were ever removed. Entries are never deleted.
    removed: BTreeMap<NodeUuid, RemovedNode>,
    merge: Option<Merge>,
    /// The replicas that their nodes still have to drop. Until then, the node gets no new replica of that
    /// tablet, because acknowledgements from the old replica must not count for the new one.
    leaving: Vec<LeavingReplica>,
    operation: Option<MembershipOperation>,
    /// Whether MERGE and COMPMERGE follow automatically after SERVICEIN and SERVICEOUT.
    is_automerge: bool,
    /// Whether SUSPENDMERGE has paused automerge. This applies to the whole cluster, including later members.
    is_merge_suspended: bool,
    /// Set by ABORTMERGE, so that automerge does not restart the aborted merge. The next SERVICEIN,
    /// SERVICEOUT, MERGE or NOSUSPENDMERGE clears it.
    is_automerge_held: bool,
    /// The revoked identities and access ids of slaves. `codec.rs` appends them to the encoded state only
    /// after the first revocation, so that the state keeps its earlier format until then.
    #[serde(skip)]
    revoked: BTreeMap<NodeUuid, RevokedSlave>,
    /// The tablet splits. Like `revoked`, they are appended to the encoded state only from the first split
    /// on.
    #[serde(skip)]
    splits: Splits,
    /// The enrolment tokens. Like `revoked`, they are appended to the encoded state only from the first token
    /// on.
    #[serde(skip)]
    tokens: Tokens,
    /// Whether the log may contain a `PlannedMerge`, which earlier formats do not allow. The flag is not
    /// encoded as a field. It raises the state's format version, from which decoding restores it.
    #[serde(skip)]
    has_planned_merge: bool,
    /// Whether the log may contain an `IssueReusableToken`. It is stored like `has_planned_merge`.
    #[serde(skip)]
    has_reusable_tokens: bool,
    /// Present once the log may contain a `SetReplicas`. It is appended to the encoded state from then on.
    #[serde(skip)]
    replica_change: Option<ReplicaChange>,
    /// The zones that ABORTMERGE restores. The list is empty unless a `SetZones` started the running merge.
    /// It is present once the log may contain that command, and is appended to the encoded state from then
    /// on.
    #[serde(skip)]
    zones_before: Option<MemberZones>,
    /// The servers and slaves in maintenance. It is present once the log may contain a `SetMaintenance`, and
    /// is appended to the encoded state from then on.
    #[serde(skip)]
    maintenance: Option<BTreeSet<NodeUuid>>,
}

impl Default for MetaState {
    fn default() -> Self {
        MetaState {
            ring: None,
            next_node_id: NodeId(1),
            founded_tablets: Arc::default(),
            removed: BTreeMap::new(),
            merge: None,
            leaving: Vec::new(),
            operation: None,
            is_automerge: true,
            is_merge_suspended: false,
            is_automerge_held: false,
            revoked: BTreeMap::new(),
            splits: Splits::default(),
            tokens: Tokens::default(),
            has_planned_merge: false,
            has_reusable_tokens: false,
            replica_change: None,
            zones_before: None,
            maintenance: None,
        }
    }
}

/// A replica that its node has to drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeavingReplica {
    /// The replica's tablet.
    pub tablet: TabletId,
    /// The node that still has the replica's rows and log.
    pub node: NodeId,
    /// The ring version at which the replica was given up. It distinguishes this replica from a later replica
    /// of the same tablet on the same node.
    pub since: RingVersion,
}

/// The record of a removed member, kept so that refusals can name it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    /// The member's Raft id, which is never reused.
    pub node_id: NodeId,
    /// The number (`No.`) that the member had.
    pub number: MemberNo,
    /// The member's last address.
    pub address: NodeAddress,
}

/// The record of a revoked slave identity, kept so that refusals can name the slave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedSlave {
    /// The slave's id, as shown to operators.
    pub id: SlaveId,
    /// The operator who revoked it, such as `ann@admin1`.
    pub by: String,
}

/// The operation that holds the membership lock. Until it ends, all other membership changes are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipOperation {
    /// The operation's id, generated by the shell that started it.
    pub id: OperationId,
    /// The operator who started it, such as `ann@admin1`.
    pub holder: String,
    /// A description of the operation, such as `grow c0 by 10.77.0.14:8020`.
    pub what: String,
}

impl MembershipOperation {
    /// Returns whether the lock is a leave to stop servers.
    pub fn is_leave(&self) -> bool {
        MembershipOperation::describes_leave(&self.what)
    }

    pub(crate) fn describes_leave(what: &str) -> bool {
        what.starts_with(LEAVE_TEXT)
    }
}

impl MetaState {
    /// Returns the ring map, or `None` before bootstrap.
    pub fn ring(&self) -> Option<&RingMap> {
        self.ring.as_deref()
    }

    /// Returns the ring map as an `Arc`, so that the caller can keep it without a copy.
    pub fn shared_ring(&self) -> Option<&Arc<RingMap>> {
        self.ring.as_ref()
    }

    /// Returns the cluster's id, or `None` before bootstrap.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.ring().map(|ring| ring.cluster)
    }

    /// Returns whether the bootstrap is complete: the ring map exists and every tablet is initialised.
    pub fn is_founded(&self) -> bool {
        self.ring.is_some() && self.unfounded_tablets().next().is_none()
    }

    /// Returns the tablets whose Raft group is still waiting to be initialised by its preferred leader.
    pub fn unfounded_tablets(&self) -> impl Iterator<Item = TabletId> {
        // `founded_tablets` is a subset of the ring's tablets, so equal sizes mean that none is missing.
        let ring = self.ring().filter(|ring| ring.tablets.len() > self.founded_tablets.len());
        let tablets = ring.into_iter().flat_map(|ring| ring.tablets.iter().map(|place| place.tablet));
        tablets.filter(|tablet| !self.founded_tablets.contains(tablet))
    }

    /// Returns whether the tablet's Raft group has been initialised.
    pub fn is_tablet_founded(&self, tablet: TabletId) -> bool {
        self.founded_tablets.contains(&tablet)
    }

    /// Returns the current member with this Raft id.
    pub fn node(&self, node_id: NodeId) -> Option<&Node> {
        self.ring()?.node(node_id)
    }

    /// Returns the current member with this UUID.
    pub fn node_of_uuid(&self, uuid: NodeUuid) -> Option<&Node> {
        self.ring()?.nodes.iter().find(|node| node.uuid == uuid)
    }

    /// Returns the removed member with this UUID. Such a UUID is permanently refused.
    pub fn removed(&self, uuid: NodeUuid) -> Option<&RemovedNode> {
        self.removed.get(&uuid)
    }

    /// Returns all members that were ever removed, by UUID.
    pub fn all_removed(&self) -> &BTreeMap<NodeUuid, RemovedNode> {
        &self.removed
    }
    /// Returns the record of this slave identity if it was revoked.
    pub fn revoked(&self, uuid: NodeUuid) -> Option<&RevokedSlave> {
        self.revoked.get(&uuid)
    }

    /// Returns whether ABORTMERGE has paused automerge and no later command has resumed it.
    pub fn is_automerge_held(&self) -> bool {
        self.is_automerge_held
    }
    /// Returns the operation that holds the membership lock. It holds the lock until `EndOperation`, even if
    /// its shell has exited.
    pub fn operation(&self) -> Option<&MembershipOperation> {
        self.operation.as_ref()
    }

    /// Returns the replicas that their nodes still have to drop.
    pub fn leaving(&self) -> &[LeavingReplica] {
        &self.leaving
    }
    /// Returns the running merge, if any.
    pub fn merge(&self) -> Option<&Merge> {
        self.merge.as_ref()
    }

    /// Returns whether merges start and complete automatically. This is on in a new cluster.
    pub fn is_automerge(&self) -> bool {
        self.is_automerge
    }

    /// Returns whether SUSPENDMERGE has paused automerge.
    pub fn is_merge_suspended(&self) -> bool {
        self.is_merge_suspended
    }
}
