//! Defines the part of the meta state that a server reports to the shell for planning membership changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dkc_base::ids::{NodeId, NodeUuid};
use dkc_base::ordering::Gather;
use serde::{Deserialize, Serialize};

use super::{
    LeavingReplica, MembershipOperation, Merge, MetaState, RemovedNode, ReplicaChange, RevokedSlave, Splits,
    Tokens,
};
use crate::ring::RingMap;

/// One server's copy of the meta state, without the tokens. It may lag behind the meta group's leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaView {
    /// The ring map.
    pub ring: RingMap,
    /// The running merge, if any.
    pub merge: Option<Merge>,
    /// The replicas that their servers still have to drop.
    #[serde(default)]
    pub leaving: Vec<LeavingReplica>,
    /// The membership operation that holds the lock, if any.
    pub operation: Option<MembershipOperation>,
    /// Whether merges start and complete automatically.
    pub is_automerge: bool,
    /// Whether SUSPENDMERGE has paused automerge.
    pub is_merge_suspended: bool,
    /// Whether ABORTMERGE has paused automerge until the next SERVICEIN, SERVICEOUT, MERGE or NOSUSPENDMERGE.
    pub is_automerge_held: bool,
    /// All removed members, by UUID. They are permanently refused.
    pub removed: BTreeMap<NodeUuid, RemovedNode>,
    /// The revoked identities of slaves.
    #[serde(default)]
    pub revoked: BTreeMap<NodeUuid, RevokedSlave>,
    /// The splits in progress, and the initial number of tablets.
    #[serde(default)]
    pub splits: Splits,
    /// The servers and slaves that an operator has stopped for host maintenance.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub maintenance: BTreeSet<NodeUuid>,
}

impl MetaView {
    /// Returns the view of a state, or `None` if the cluster has not been bootstrapped.
    pub fn of(state: &MetaState) -> Option<MetaView> {
        Some(MetaView {
            ring: state.ring()?.clone(),
            merge: state.merge().cloned(),
            leaving: state.leaving().to_vec(),
            operation: state.operation().cloned(),
            is_automerge: state.is_automerge(),
            is_merge_suspended: state.is_merge_suspended(),
            is_automerge_held: state.is_automerge_held(),
            removed: state.all_removed().clone(),
            revoked: state.revoked.clone(),
            splits: state.splits.clone(),
            maintenance: state.maintenance.clone().unwrap_or_default(),
        })
    }
}

impl From<&MetaView> for MetaState {
    /// Rebuilds enough of the state to apply membership changes to it. The shell uses this to predict their
    /// outcome.
    fn from(view: &MetaView) -> MetaState {
        let ring = &view.ring;
        let gone = view.removed.values().map(|gone| gone.node_id.0);
        let last_id = ring.nodes.iter().map(|node| node.node_id.0).chain(gone).max();
        MetaState {
            ring: Some(ring.clone().into()),
            next_node_id: NodeId(last_id.unwrap_or(0) + 1),
            founded_tablets: Arc::new(ring.tablets.iter().map(|place| place.tablet).gather()),
            removed: view.removed.clone(),
            merge: view.merge.clone(),
            leaving: view.leaving.clone(),
            operation: view.operation.clone(),
            is_automerge: view.is_automerge,
            is_merge_suspended: view.is_merge_suspended,
            is_automerge_held: view.is_automerge_held,
            revoked: view.revoked.clone(),
            splits: view.splits.clone(),
            // A view contains no tokens, and membership changes do not need them.
            tokens: Tokens::default(),
            has_planned_merge: false,
            has_reusable_tokens: false,
            replica_change: ReplicaChange::pending_in(ring),
            // A view lacks the previous zones, so a predicted ABORTMERGE keeps the new ones.
            zones_before: None,
            maintenance: Some(view.maintenance.clone()).filter(|nodes| !nodes.is_empty()),
        }
    }
}
