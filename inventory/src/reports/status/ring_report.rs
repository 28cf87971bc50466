//! Builds the report on the ring for `status cluster`. It covers each member's state, the running merge and
//! membership operation, and missing replicas. Member states use the notation of CHMPX, one of the systems
//! that dkc succeeds.

use dkc_base::ids::{ClusterName, MemberNo};
use dkc_cluster::feed::{ClusterRole, ConsumerStatus, StandbyStatus};
use dkc_cluster::member::MemberState;
use dkc_cluster::meta::Split;
use serde::Serialize;

use super::consumer;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::{MergeProgress, RingFacts};
use crate::wanted::model::Inventory;

/// The state of the ring, as seen by the server with the newest view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RingReport {
    /// Version of the ring map.
    pub version: u64,
    /// The number of replicas that each tablet should have with the current members.
    pub replicas: usize,
    /// Number of tablets.
    pub tablets: usize,
    /// The number of tablets with too few running replicas.
    pub tablets_below_replicas: usize,
    /// The progress of the running merge, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merge: Option<MergeProgress>,
    /// The pending splits, such as `tablet 3 into 3 and 12`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<String>,
    /// Whether merges are suspended (SUSPENDMERGE).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_merge_suspended: bool,
    /// The running membership operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationReport>,
    /// The cluster's role and partner, if it has a standby or is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyStatus>,
    /// The standby and the continuous backups that follow the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub consumers: Vec<ConsumerStatus>,
    /// Each member's state, such as `[SERVICE IN] [UP] [n/a] [Nothing] [NoSuspend]`.
    #[serde(skip)]
    pub states: Vec<(MemberNo, String)>,
    /// For each member that is down, the seconds since any server last heard from it.
    #[serde(skip)]
    pub silent_s: Vec<(MemberNo, u64)>,
    /// The number of further server failures that the cluster tolerates.
    #[serde(skip)]
    pub tolerates: Option<u32>,
}

/// A running membership operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OperationReport {
    /// The operator who holds the operation's lock, such as `ann@admin1`.
    pub holder: String,
    /// The operation's description, such as `grow c0 by 10.0.0.14:8020`.
    pub what: String,
}

fn describe_split(split: &Split) -> String {
    format!("tablet {} into {} and {}", split.tablet, split.tablet, split.child)
}

impl RingReport {
    /// Builds the report. Returns `None` if no server with a bootstrapped ring answered.
    pub fn of(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Option<RingReport> {
        let facts = RingFacts::of(inventory, observed, name)?;
        let ring = &facts.view.ring;
        let state = |node: &dkc_cluster::ring::Node| {
            let own = facts.statuses.iter().find(|status| status.node_id == node.node_id);
            let mut state = MemberState::of(node, facts.is_up(node.node_id));
            state.is_suspended = own.is_some_and(|status| status.trouble.is_some());
            (node.number, state.to_string())
        };
        let silent =
            |node: &dkc_cluster::ring::Node| Some((node.number, facts.silent_ms(node.node_id)? / 1000));
        Some(RingReport {
            version: ring.version.0,
            replicas: facts.copies_wanted(),
            tablets: ring.tablets.len(),
            tablets_below_replicas: facts.tablets_below_target(),
            merge: facts.progress(),
            splits: facts.view.splits.pending.iter().map(describe_split).collect(),
            is_merge_suspended: facts.view.is_merge_suspended,
            operation: facts.view.operation.as_ref().map(|running| OperationReport {
                holder: running.holder.clone(),
                what: running.what.clone(),
            }),
            standby: facts.standby().cloned(),
            consumers: facts.consumers().into_iter().cloned().collect(),
            states: ring.nodes.iter().map(state).collect(),
            silent_s: ring.nodes.iter().filter_map(silent).collect(),
            tolerates: facts.tolerates(),
        })
    }

    /// Returns whether the cluster has paused for a promotion, which may still fail.
    pub(super) fn is_paused(&self) -> bool {
        let order = self.standby.as_ref().and_then(|status| status.order);
        order.is_some_and(|order| order.stage == dkc_cluster::promotion::OrderStage::Paused)
    }

    /// Returns a member's state, or `None` if it is not in the ring.
    pub fn state_of(&self, number: MemberNo) -> Option<&str> {
        self.states.iter().find(|(other, _)| *other == number).map(|(_, state)| state.as_str())
    }

    /// Returns the seconds since any server last heard from a member, if that member is down.
    pub(crate) fn silent_s_of(&self, number: MemberNo) -> Option<u64> {
        self.silent_s.iter().find(|(other, _)| *other == number).map(|(_, silent_s)| *silent_s)
    }

    /// Returns the phrases of [`RingReport::activity`], followed by a phrase about replica counts.
    pub fn words(&self) -> Vec<String> {
        let mut parts = self.activity();
        parts.push(match self.tablets_below_replicas {
            0 => format!("every tablet has {} of {} replicas", self.replicas, self.replicas),
            below => format!("{below} of {} tablets below {} replicas", self.tablets, self.replicas),
        });
        parts
    }

    /// Returns a short phrase for each current activity: a merge, splits, a membership operation or suspended
    /// merges.
    pub fn activity(&self) -> Vec<String> {
        let mut parts = Vec::new();
        parts.extend(self.merge.as_ref().map(MergeProgress::words));
        parts.extend((!self.splits.is_empty()).then(|| format!("splitting {}", self.splits.join(", "))));
        parts.extend(self.operation.as_ref().map(|running| format!("{}: {}", running.holder, running.what)));
        if self.is_merge_suspended {
            parts.push("merges are suspended".into());
        }
        match self.standby.as_ref().map(|status| (status.role, &status.partner, status.lag_ms)) {
            Some((ClusterRole::Standby, partner, lag_ms)) => {
                parts.push(format!("read-only standby of {partner}, {}", consumer::lag_text(lag_ms)))
            }
            Some((ClusterRole::Fenced, ..)) if self.is_paused() => {}
            Some((ClusterRole::Fenced, partner, _)) => parts.push(format!("{partner} is the primary")),
            _ => parts.extend(self.consumers.iter().map(consumer::describe)),
        }
        parts
    }
}
