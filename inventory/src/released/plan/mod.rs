//! The module `plan` of releases up to 0.4.0, which is now [`crate::planning`].
//!
//! Plans, their actions and the requests that contain them are defined here, and convert to the live types of
//! the same names. Those have the documentation. Everything else is an alias.

#![allow(missing_docs)]

/// Lets a type be stored in the form of its live namesake. The closure returns `None` if a live value has no
/// released form.
macro_rules! stored_as_live {
    ($name:ident, $of:expr) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serde::Serialize::serialize(&self.live(), serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                let of: fn(crate::planning::$name) -> Option<$name> = $of;
                let released = of(serde::Deserialize::deserialize(deserializer)?);
                released.ok_or_else(|| serde::de::Error::custom("this action needs dkc_inventory::planning"))
            }
        }
    };
}

mod actions;
pub mod forecast;
pub mod layout;
mod planners;
mod plans;
mod requests;

pub use actions::{Action, AddedAction, ClusterAction, HostAction};
pub use planners::*;
pub use plans::{PastPlan, Plan, Step};
pub use requests::{DeployRequest, LaunchRequest, LiveRestoreRequest, RestoreRequest, StandbyRequest};

pub use crate::planning::{
    ApplyRequest, AuthorityStep, AuthorityView, BackupRequest, CERTIFICATE_RENEW_DAYS, CLOCK_OFFSET_MAX_MS,
    ConvergeRequest, Danger, DestroyRequest, DestroyTarget, Detail, DriftCause, DriftCause as Cause,
    DriftRequest, Endpoint, Evidence, FileDrift, HolderState, InactiveSlaves, InventoryDigest,
    InventoryDigest as Content, IssueTokenRequest, JoinRequest, KeyCounts, LiveRestoration, Lock,
    MaintenanceAction, MaintenanceRequest, MembersRequest, MembershipChange, MembershipChange as Doing,
    NOTHING_LOST, NamedSlave, Operation, PROGRAMS_KEPT, PlanRefusals, PlanRefusals as Refused, Program,
    RecordedFact, RecordedFact as Record, RecoverRequest, Refusal, RepairRequest,
    RepairRequest as MendRequest, Rescue, RescueRequest, RestartRequest, Restoration, RevokeRequest,
    RevokeTokenRequest, RingRequest, RingSubcommand, RingSubcommand as RingWord, RotateRequest,
    SalvageFindings, SalvageFindings as Found, SalvageSource, Screen, Selection, SlavesRequest, SplitPlan,
    SplitPlan as Splitting, StartRequest, StopRequest, Survivors, Target, UNREGISTERED, UpgradeRequest,
    UpgradeTarget, UpgradeTarget as UpgradeTo, as_begun, check_found, check_replacement, check_unchanged,
    drift, drift_text, has_moving_servers, inventory_of, left_to_do, link_token_label, operation_words,
    refuse_own_machine, rescue, silent_servers, survivors, unified,
};
