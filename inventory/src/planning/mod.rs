//! Turns a command into a [`Plan`]: numbered steps that can be printed, compared and tested before anything
//! changes.
//!
//! Each planner is a pure function, such as [`start()`] or [`deploy()`]. It takes the inventory (the wanted
//! state), the observed facts of the hosts, and the command's arguments. It returns a plan, or
//! [`PlanRefusals`] with the reasons why the command cannot run. The shell carries out plans in
//! `src/execution/operation/`.
//!
//! # Invariants
//!
//! - Planning changes nothing. The same inputs always give the same plan.
//! - A planner writes a draft, which becomes a plan only by passing the check in `forecast`. That check
//!   judges quorums, replicas, disks, programs, quotas, deleted data and followers, so no planner does.
//! - Every [`Action`] is idempotent, so that `resume` can repeat an interrupted step.
//! - Steps are grouped into phases. A phase starts when the previous one is complete on all hosts. Within a
//!   phase, hosts work in parallel, and each host runs its steps in order.
//! - A plan is valid only for the inventory and ring version from which it was made. See
//!   [`Plan::check_fresh`] and [`Plan::check_content`].
//! - Plans are saved in journals and read by later releases, so their serialised form must stay compatible.
//!
//! # Where to start reading
//!
//! 1. [`Plan`] and [`Step`] in this file, then `action.rs` for the actions that a step can perform.
//! 2. `steps.rs`, which defines the order of the phases and numbers the steps.
//! 3. `stop.rs`, a short and typical planner. It selects the nodes, collects refusals, adds steps, and
//!    hands its draft to the check.
//! 4. `deploy.rs`, whose checks and steps most other planners reuse, and `change_members.rs`, which plans
//!    `grow`, `shrink` and `replace`.
//!
//! Most commands have a file of the same name, which holds their refusals and the order of their steps. In
//! all files, a variable named `place` is usually a node with its host's facts (`ObservedNode`), a
//! `*_words` function returns text for the operator, and to "found" a cluster means to bootstrap it.

pub(crate) mod action;
mod apply;
mod authority;
mod backup;
mod change_members;
mod check;
mod cluster_state;
mod converge;
mod deploy;
mod destroy;
mod diff;
pub mod forecast;
mod gate;
mod grants;
mod grow;
mod header;
mod host_rules;
mod in_place;
mod join;
mod launch;
pub mod layout;
mod maintenance;
mod membership_abort;
mod membership_lock;
mod membership_resume;
mod migrate;
mod nothing_to_do;
mod overview;
mod ownership;
mod program;
mod reclaim;
mod recover;
mod refusal;
mod relocate;
mod replace;
mod replica_count;
mod rescue;
mod restart;
mod restoration;
mod restore;
mod resume;
mod revive;
mod revoke_access;
mod ring;
mod ring_changes;
mod ring_rules;
mod scope;
mod shrink;
mod slaves;
mod splitting;
mod staleness;
mod standby;
mod standby_limits;
mod start;
mod status;
mod steps;
mod stop;
mod summary;
mod survivors;
mod take_over;
mod text;
mod tidy;
mod timeouts;
mod tls;
mod token;
mod trial;
mod upgrade;
mod upgrade_order;
mod value_limit;
mod waves;

pub use action::{Action, AuthorityStep, ClusterAction, Endpoint, HostAction, SalvageSource, UNREGISTERED};
pub use apply::ApplyRequest;
pub use authority::AuthorityView;
pub(crate) use authority::CERTIFICATE_RENEW_DAYS;
pub use backup::{BackupRequest, backup};
pub use change_members::{Lock, MembersRequest, change_members};
pub use check::{RepairRequest, mend};
pub use converge::application::{move_applications, remove_application};
pub use converge::backup_node::{disable_backup_node, enable_backup_node};
pub use converge::hand_over::hand_over_applications;
pub use converge::{ConvergeRequest, converge};
pub use deploy::{CLOCK_OFFSET_MAX_MS, DeployRequest, deploy};
pub(crate) use deploy::{exposure_refusals, restart_command};
pub use destroy::{DestroyRequest, DestroyTarget, destroy};
pub(crate) use diff::unified;
use dkc_base::ids::{HostAddress, RingVersion};
pub use header::Operation;
pub use join::{JoinRequest, inventory_of, join};
pub use launch::{LaunchRequest, launch};
pub use maintenance::{MaintenanceAction, MaintenanceRequest, maintenance, refuse_own_machine};
pub use membership_lock::{HolderState, MembershipChange};
pub use membership_resume::as_begun;
pub use nothing_to_do::Evidence;
pub(crate) use ownership::ownership_refusal;
pub use program::Program;
pub(crate) use program::missing_tools;
pub use reclaim::reclaim_before_deploy;
pub use recover::{NOTHING_LOST, RecoverRequest, SalvageFindings, check_found, recover, salvage};
pub use refusal::{PlanRefusals, Refusal};
pub use relocate::relocate;
pub use replace::check_replacement;
pub use replica_count::apply;
pub use rescue::{Rescue, RescueRequest, rescue};
pub use restart::{RestartRequest, restart};
pub use restoration::{LiveRestoration, NewerSlots, Restoration};
pub use restore::{KeyCounts, LiveRestoreRequest, PastPlan, RestoreRequest, restore, restore_live};
pub use revive::{has_moving_servers, still_stopped};
pub use ring::{RingRequest, RingSubcommand, ring};
pub use scope::{Selection, Target};
use serde::{Deserialize, Serialize};
pub use slaves::{InactiveSlaves, SlavesRequest, update_slaves};
pub use splitting::SplitPlan;
pub use staleness::{InventoryDigest, check_unchanged};
pub use standby::{
    StandbyRequest, create_standby, link_token_label, promote_standby, promote_with_quotas, remove_standby,
};
pub use standby_limits::standby_limit_differences;
pub use start::{StartRequest, start};
pub use status::{DriftCause, DriftRequest, FileDrift, drift, drift_text};
pub use stop::{StopRequest, stop};
pub use summary::Screen;
pub(crate) use survivors::startable_majority;
pub use survivors::{Survivors, left_to_do, silent_servers, stop_survivors, survivors};
pub use text::Detail;
pub use tidy::{fence_removed, remove_leftovers};
pub use tls::{NamedSlave, RevokeRequest, RotateRequest, prepare_authority, revoke, rotate};
pub use token::{IssueTokenRequest, RevokeTokenRequest, issue_token, revoke_token};
pub use trial::{Holding, installs_previous_release, upgrade};
pub use upgrade::{UpgradeRequest, UpgradeTarget};
pub use upgrade_order::upgrade_order_warning;

use crate::wanted::generation::Generation;
use crate::wanted::model::NodeName;

/// The risk class of a plan, which decides the confirmation that it requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Danger {
    /// Changes nothing.
    Read,
    /// Applications do not notice the change, and another command can undo it.
    Reversible,
    /// Changes a running cluster, and may interrupt or slow down service.
    Disruptive,
    /// Loses data, redundancy or the quorum. The operator must type the confirmation word.
    LosesData,
}

/// Everything that a command will do.
///
/// A plan is valid only for the inventory and ring from which it was made. [`Plan::check_fresh`] refuses it
/// after either has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The operation id: `op-` followed by 8 hex digits.
    pub operation: String,
    /// The command line, for running it again.
    pub command: String,
    /// The risk class of the plan as a whole.
    pub danger: Danger,
    /// The generation that this plan was made from.
    #[serde(rename = "generation")]
    pub base: Generation,
    /// The generation while the steps run. It is newer than `base` if the command saves the inventory first,
    /// for example to record new members before the ring knows them.
    #[serde(rename = "generation_running")]
    pub running: Generation,
    /// The generation after the plan's results are recorded. It is unchanged if there is nothing to record.
    #[serde(rename = "generation_after")]
    pub target: Generation,
    /// The digest of the inventory's content while the steps run. Plans of earlier releases have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<InventoryDigest>,
    /// The ring version at planning time, or `None` if the plan does not depend on the ring.
    pub ring_version: Option<RingVersion>,
    /// The word that the operator must type to confirm a [`Danger::LosesData`] plan, for example `c0@g42`.
    pub confirm: Option<String>,
    /// Lines that describe the effects on the cluster's users, including the point of lowest fault tolerance.
    pub impact: Vec<String>,
    /// The command that undoes the plan, or the reason why there is none.
    pub undo: String,
    /// The steps, ordered by number.
    pub steps: Vec<Step>,
    /// The members and slaves to remove from the inventory after the last step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaves: Vec<NodeName>,
    /// Whether the operator has accepted the loss of a quorum. It is `None` in a plan from an old journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) allows_no_quorum: Option<bool>,
    /// The commands that must follow before a revocation is complete. With any, the operation fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_revocations: Vec<String>,
    /// The lines of `impact` that name a node about which the plan says nothing.
    #[serde(skip)]
    pub(crate) unverified: Vec<String>,
}

impl Plan {
    /// Returns a plan that changes nothing.
    pub(crate) fn empty(operation: &Operation, danger: Danger, generation: Generation) -> Plan {
        Plan {
            operation: operation.id.clone(),
            command: operation.command.clone(),
            danger,
            base: generation,
            running: generation,
            target: generation,
            content: None,
            ring_version: None,
            confirm: None,
            impact: Vec::new(),
            undo: String::new(),
            steps: Vec::new(),
            leaves: Vec::new(),
            allows_no_quorum: None,
            open_revocations: Vec::new(),
            unverified: Vec::new(),
        }
    }
}

/// A fact about a step's node that is recorded in the inventory when the plan is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordedFact {
    /// The node has the configuration that the inventory describes.
    Deployed,
    /// The node is no longer installed.
    Removed,
    /// The node's cluster is bootstrapped.
    Founded,
}

impl Step {
    /// Creates a step. The planners number theirs in `steps.rs`.
    pub fn new(number: u32, phase: u32, host: HostAddress, node: Option<NodeName>, action: Action) -> Step {
        Step { number, phase, host, node, action }
    }

    /// Returns the fact that this step records in the inventory, if any. It is derived from the action, so
    /// that it also works for journals of earlier releases.
    pub fn records(&self) -> Option<RecordedFact> {
        match self.action.on_host()? {
            HostAction::CheckConfiguration { .. } => Some(RecordedFact::Deployed),
            HostAction::RemoveNode { .. } => Some(RecordedFact::Removed),
            HostAction::FoundCluster { .. } => Some(RecordedFact::Founded),
            _ => None,
        }
    }
}

/// One action of a plan, with the host on which it runs and its position in the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The step's position in the plan, starting at 1.
    pub number: u32,
    /// The step's phase, numbered from 1 without gaps. A phase starts when the previous one is complete on
    /// all hosts.
    pub phase: u32,
    /// The host on which the action runs. For a cluster action, this is the host of the first endpoint.
    pub host: HostAddress,
    /// The affected node, or `None` for an action on the host or the cluster as a whole.
    pub node: Option<NodeName>,
    /// The action to perform. It is idempotent.
    pub action: Action,
}
