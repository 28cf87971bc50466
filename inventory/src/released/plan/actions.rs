//! Defines the actions of release 0.4.0. A newer action is converted to a `TakeOver` that holds it as JSON,
//! so an old program can pass a plan back without losing a step.

use dkc_base::ids::{ClusterId, ClusterName, HostAddress, Namespace, NodeId, NodeUuid, SlaveId, TabletId};
use dkc_cluster::meta::{MemberChange, MemberZones, NewToken, OperationId};
use dkc_cluster::token::TokenId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::facts::observed::ServiceManager;
use crate::planning::action::parent_directory;
use crate::planning::{self as live, AuthorityStep, Endpoint, LiveRestoration, Restoration, SalvageSource};
use crate::released::journals::{carried_by, carrier_of, read_action, write_action};
use crate::wanted::twins::MovedNamespace;

/// Defines an enum, and conversions for the variants that the live enum has in the same form.
macro_rules! released_enum {
    ($name:ident { $($variant:ident $({ $($field:ident: $type:ty),* $(,)? })?,)* } $($others:tt)*) => {
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $name {
            $($variant $({ $($field: $type),* })?,)*
            $($others)*
        }

        // The live enum need not have any further variant.
        #[allow(unreachable_patterns)]
        impl $name {
            fn same_as(action: &live::$name) -> Option<$name> {
                match action.clone() {
                    $(live::$name::$variant $({ $($field),* })? => {
                        Some($name::$variant $({ $($field),* })?)
                    })*
                    _ => None,
                }
            }

            fn same_live(&self) -> Option<live::$name> {
                match self.clone() {
                    $($name::$variant $({ $($field),* })? => {
                        Some(live::$name::$variant $({ $($field),* })?)
                    })*
                    _ => None,
                }
            }
        }
    };
}

released_enum! {
    HostAction {
        MakeRoot { root: String },
        CloseRoot { root: String },
        MakeUser { root: String, user: String },
        UploadProgram { root: String, digest: String, bytes: u64, from: Option<String> },
        PrunePrograms { root: String, keep: u32 },
        RemoveLeftover { root: String, path: String },
        MakeNode { dir: String, uuid: NodeUuid, owner: Option<String> },
        WriteFile { path: String, text: String, mode: u32, replaces: Option<String>, diff: String },
        MakeAuthority { root: String, cluster: ClusterName, instead_of: Option<ClusterId> },
        RotateAuthority { root: String, cluster: ClusterName, step: AuthorityStep },
        TrustAuthorities { dir: String },
        ReloadCertificates { dir: String },
        IssueCertificate {
            dir: String, uuid: NodeUuid, is_server: bool, namespaces: Vec<Namespace>,
            addresses: Vec<HostAddress>,
        },
        BringCertificate { dir: String, staged: String },
        LinkProgram { dir: String, digest: String },
        ReturnProgram { dir: String, digest: String },
        CheckProgram { dir: String, digest: String },
        InitialiseData { dir: String, uuid: NodeUuid },
        CheckConfiguration { dir: String },
        ReloadNode { dir: String },
        InstallService { dir: String, manager: ServiceManager, unit: String, text: String },
        StartNode { dir: String, manager: ServiceManager },
        WaitReady { dir: String },
        FoundCluster { dir: String },
        PrepareStop { dir: String },
        StopNode { dir: String, manager: ServiceManager },
        RemoveNode { dir: String, uuid: NodeUuid, manager: ServiceManager },
        RemoveRoot { root: String },
        WaitJoined { dir: String, node_id: NodeId },
        MarkRemoved { dir: String, uuid: NodeUuid },
        RunProgram { root: String, program: Vec<String>, limit_s: u64 },
        CheckReboot { root: String },
        Reboot { root: String, limit_s: u64 },
    }
}

released_enum! {
    ClusterAction {
        BeginOperation { cluster: ClusterName, id: OperationId, holder: String, what: String },
        TakeOver { id: OperationId, holder: String },
        EndOperation { id: OperationId },
        ChangeMembers { operation: Option<OperationId>, change: MemberChange, about: String },
        WaitSplit { tablets: Vec<TabletId> },
        RequireTolerance { failures: u32 },
        Merge { operation: OperationId, come: Vec<NodeId>, leave: Vec<NodeId> },
        MergeReplicas { operation: OperationId, replicas: u32 },
        MergeZones { operation: OperationId, zones: MemberZones },
        TakeBack { access: NodeUuid, slave: SlaveId, namespaces: Vec<Namespace>, by: String },
        RevokeSlave { uuid: NodeUuid, id: SlaveId, by: String },
        IssueToken { token: NewToken },
        RevokeToken { id: TokenId, by: String },
        BackUp {
            cluster: ClusterName, name: String, description: String, directory: String, operation: String,
            encrypt_to: Vec<String>, parent: Option<String>, blocks_key: Option<String>,
        },
        Salvage {
            cluster: ClusterName, cluster_id: ClusterId, name: String, description: String,
            directory: String, operation: String, sources: Vec<SalvageSource>, missing: Vec<String>,
            newer: Option<Box<live::NewerSlots>>,
        },
        RestoreSalvaged { directory: String, operation: String },
        Canary,
        WaitHealthy { failures: u32 },
        SaveReplaced {
            records: LiveRestoration, cluster: ClusterName, name: String, directory: String,
            encrypt_to: Vec<String>,
        },
        BecomeStandby {
            cluster: ClusterName, primary: ClusterName, primary_endpoints: Vec<Endpoint>, by: String,
        },
        WaitStandby,
        Promote { is_forced: bool },
        Unpair { cluster: ClusterName },
    }
    Restore(Restoration),
    RestoreLive(LiveRestoration),
    SalvageEncrypted { salvage: Box<ClusterAction>, encrypt_to: Vec<String>, is_restored: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::From)]
pub enum Action {
    #[from]
    Host(HostAction),
    Cluster {
        endpoints: Vec<Endpoint>,
        action: ClusterAction,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddedAction {
    StartMove(MovedNamespace),
    WaitMove(MovedNamespace),
    AbortMove(MovedNamespace),
}

impl Action {
    pub(super) fn of(action: live::Action) -> Action {
        match &action {
            live::Action::Cluster { endpoints, action } => {
                Action::Cluster { endpoints: endpoints.clone(), action: ClusterAction::of(action) }
            }
            live::Action::Host(on_host) => HostAction::same_as(on_host).map_or_else(
                || Action::Cluster { endpoints: Vec::new(), action: ClusterAction::of(&carrier_of(&action)) },
                Action::Host,
            ),
        }
    }

    pub(super) fn live(&self) -> live::Action {
        match self {
            Action::Host(action) => live::Action::Host(action.live()),
            Action::Cluster { endpoints, action } => {
                let action = action.live();
                carried_by(&action).unwrap_or(live::Action::Cluster { endpoints: endpoints.clone(), action })
            }
        }
    }

    pub fn words(&self) -> String {
        self.live().words()
    }

    pub fn on_host(&self) -> Option<&HostAction> {
        match self {
            Action::Host(action) => Some(action),
            Action::Cluster { .. } => None,
        }
    }

    pub fn on_cluster(&self) -> Option<&ClusterAction> {
        match self {
            Action::Host(_) => None,
            Action::Cluster { action, .. } => Some(action),
        }
    }
}

impl HostAction {
    fn live(&self) -> live::HostAction {
        self.same_live().expect("every released host action is live")
    }

    pub fn root(&self) -> &str {
        use HostAction::*;
        match self {
            MakeRoot { root }
            | CloseRoot { root }
            | MakeUser { root, .. }
            | UploadProgram { root, .. }
            | PrunePrograms { root, .. }
            | RemoveRoot { root }
            | RunProgram { root, .. }
            | CheckReboot { root }
            | Reboot { root, .. }
            | RemoveLeftover { root, .. }
            | RotateAuthority { root, .. }
            | MakeAuthority { root, .. } => root,
            _ => self.node_dir().map_or("", parent_directory),
        }
    }

    pub fn node_dir(&self) -> Option<&str> {
        use HostAction::*;
        match self {
            WriteFile { path, .. } => Some(parent_directory(path)),
            MakeNode { dir, .. }
            | IssueCertificate { dir, .. }
            | BringCertificate { dir, .. }
            | LinkProgram { dir, .. }
            | ReturnProgram { dir, .. }
            | CheckProgram { dir, .. }
            | InitialiseData { dir, .. }
            | CheckConfiguration { dir }
            | ReloadNode { dir }
            | TrustAuthorities { dir }
            | ReloadCertificates { dir }
            | InstallService { dir, .. }
            | StartNode { dir, .. }
            | WaitReady { dir }
            | WaitJoined { dir, .. }
            | MarkRemoved { dir, .. }
            | FoundCluster { dir }
            | PrepareStop { dir }
            | StopNode { dir, .. }
            | RemoveNode { dir, .. } => Some(dir),
            _ => None,
        }
    }
}

impl ClusterAction {
    fn of(action: &live::ClusterAction) -> ClusterAction {
        match action {
            live::ClusterAction::Restore(records) => ClusterAction::Restore(records.clone()),
            live::ClusterAction::RestoreLive(records) => ClusterAction::RestoreLive(records.clone()),
            live::ClusterAction::SalvageEncrypted { salvage, encrypt_to, is_restored } => {
                let (salvage, encrypt_to) = (ClusterAction::of(salvage).into(), encrypt_to.clone());
                ClusterAction::SalvageEncrypted { salvage, encrypt_to, is_restored: *is_restored }
            }
            _ => ClusterAction::same_as(action).unwrap_or_else(|| ClusterAction::of(&carrier_of(action))),
        }
    }

    pub(super) fn live(&self) -> live::ClusterAction {
        match self {
            ClusterAction::Restore(records) => live::ClusterAction::Restore(records.clone()),
            ClusterAction::RestoreLive(records) => live::ClusterAction::RestoreLive(records.clone()),
            ClusterAction::SalvageEncrypted { salvage, encrypt_to, is_restored } => {
                let (salvage, encrypt_to) = (salvage.live().into(), encrypt_to.clone());
                live::ClusterAction::SalvageEncrypted { salvage, encrypt_to, is_restored: *is_restored }
            }
            _ => {
                let action = self.same_live().expect("the other variants have the same form");
                carried_by(&action).unwrap_or(action)
            }
        }
    }

    pub fn added(&self) -> Option<AddedAction> {
        carried_by(&self.same_live()?)
    }
}

impl AddedAction {
    pub fn moved(&self) -> &MovedNamespace {
        let (AddedAction::StartMove(moved) | AddedAction::WaitMove(moved) | AddedAction::AbortMove(moved)) =
            self;
        moved
    }
}

impl From<AddedAction> for ClusterAction {
    fn from(action: AddedAction) -> ClusterAction {
        ClusterAction::of(&carrier_of(&action))
    }
}

stored_as_live!(Action, |action| Some(Action::of(action)));
stored_as_live!(HostAction, |action| HostAction::same_as(&action));

impl Serialize for ClusterAction {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write_action(&self.live(), serializer)
    }
}

impl<'de> Deserialize<'de> for ClusterAction {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ClusterAction, D::Error> {
        read_action(deserializer).map(|action| ClusterAction::of(&action))
    }
}
