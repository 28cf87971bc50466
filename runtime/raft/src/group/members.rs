//! Reports and changes the voters and learners of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId};
use dkc_base::ordering::Gather;
use dkc_platform::retry::Retry;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::impls::EmptyNode;
use openraft::raft::Precondition;

use super::{Group, GroupError};
use crate::types::LogId;

/// Before a membership change, the leader waits for its lease and checks for it at this interval.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The membership of a group, as one node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The log id of the membership entry, which identifies this membership.
    since: Option<LogId>,
    pub voters: BTreeSet<NodeId>,
    /// All members, both voters and learners.
    pub nodes: BTreeSet<NodeId>,
    /// Whether a change of voters is in progress (joint consensus).
    pub is_joint: bool,
}

impl Group {
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.metrics.borrow_watched().membership_config.voter_ids().map(NodeId).gather()
    }

    /// Like [`Group::voters`], but falls back to the applied membership until the Raft task has reported one.
    pub fn voters_from_start(&self) -> BTreeSet<NodeId> {
        let voters = self.voters();
        if voters.is_empty() { self.machine.membership().voter_ids().map(NodeId).gather() } else { voters }
    }

    /// Initialises the group with these voters, unless it is already initialised. Only one node may call
    /// this, and only with the voters that the group was created with. The call waits until this node may
    /// take part in Raft.
    pub async fn initialise(&self, voters: &[NodeId]) -> Result<(), GroupError> {
        if self.election.takes_part.clone().wait_for(|takes_part| *takes_part).await.is_err() {
            return Err(GroupError::Initialise { group: self.id, why: "this node is stopping".into() });
        }
        let members: BTreeMap<u64, EmptyNode> = voters.iter().map(|node| (node.0, EmptyNode {})).gather();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(GroupError::Initialise { group: self.id, why: error.to_string() }),
        }
    }

    /// Returns the latest membership that this node knows, which may be uncommitted.
    pub fn membership(&self) -> Members {
        let metrics = self.metrics.borrow_watched();
        let known = &metrics.membership_config;
        Members {
            since: *known.log_id(),
            voters: known.voter_ids().map(NodeId).gather(),
            nodes: known.nodes().map(|(id, _)| NodeId(*id)).gather(),
            is_joint: known.membership().get_joint_config().len() > 1,
        }
    }

    /// Adds learners, which need not be reachable yet. Fails if the membership is no longer `seen`.
    pub async fn add_learners(&self, nodes: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let nodes = nodes.iter().map(|node| (node.0, EmptyNode {})).gather();
        self.change_members(ChangeMembers::AddNodes(nodes), seen).await
    }

    /// Removes learners. Fails if the membership is no longer `seen`.
    pub async fn remove_learners(&self, nodes: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let nodes = nodes.iter().map(|node| node.0).gather();
        self.change_members(ChangeMembers::RemoveNodes(nodes), seen).await
    }

    /// Replaces the voters through joint consensus. Fails if the membership is no longer `seen`. A node that
    /// is no longer a voter leaves a tablet's group. In the meta group, which every server follows, it
    /// becomes a learner.
    pub async fn change_voters(&self, voters: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let voters = voters.iter().map(|node| node.0).gather();
        self.change_members(ChangeMembers::ReplaceAllVoters(voters), seen).await
    }

    async fn change_members(
        &self,
        change: ChangeMembers<u64, EmptyNode>,
        seen: &Members,
    ) -> Result<(), GroupError> {
        let keeps_learners = self.id == GroupId::META;
        self.hibernation.touch();
        // A leader has no lease just after hibernation. Wait for it briefly, because without a lease openraft
        // refuses the change and logs an error.
        let mut retry = Retry::within(self.read_lease, LEASE_POLL_INTERVAL);
        while self.is_leader() && !self.renew_lease().await && retry.pause().await {}
        let guard = [Precondition::LastMembershipLogId { last_membership_log_id: seen.since }];
        let changed = self.raft.change_membership_if(change, keeps_learners, guard).await;
        changed.map(|_| ()).map_err(|error| GroupError::Members { group: self.id, why: error.to_string() })
    }

    /// Returns the members that are at most `lag_max` entries behind this node's log, according to their last
    /// replies. The set is empty unless this node is the leader.
    pub fn caught_up(&self, lag_max: u64) -> BTreeSet<NodeId> {
        let metrics = self.metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let is_near = |matched: &Option<LogId>| matched.is_some_and(|id| id.index + lag_max >= last);
        let replication = metrics.replication.iter().flatten();
        replication.filter(|(_, matched)| is_near(matched)).map(|(id, _)| NodeId(*id)).gather()
    }
}
