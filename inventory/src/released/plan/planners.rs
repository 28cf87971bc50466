//! The released planners. Each calls its live namesake, and converts the plan.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid};
use dkc_cluster::config::AddedParameters;
use dkc_cluster::meta::RevokedSlave;

use super::{DeployRequest, LaunchRequest, LiveRestoreRequest, Plan, RestoreRequest, StandbyRequest};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RebalanceEstimate;
use crate::planning::forecast::Growth;
use crate::planning::{
    ApplyRequest, BackupRequest, ConvergeRequest, DestroyRequest, IssueTokenRequest, JoinRequest, Lock,
    MaintenanceRequest, MembersRequest, Operation, PlanRefusals, RecoverRequest, RepairRequest,
    RestartRequest, RevokeRequest, RevokeTokenRequest, RingRequest, RotateRequest, SlavesRequest,
    StartRequest, StopRequest, Survivors, UpgradeRequest, {self as live},
};
use crate::wanted::backup_node::BackupNode;
use crate::wanted::model::{Inventory, NodeName};

type Revocations = BTreeMap<NodeUuid, RevokedSlave>;

/// Defines planners that take the inventory, the observed state and these arguments. A request in brackets is
/// converted to its live namesake.
macro_rules! planners {
    ($($name:ident $([$request:ident: $released:ty])? ($($argument:ident: $type:ty),*);)*) => {$(
        pub fn $name(
            inventory: &Inventory,
            observed: &ObservedState,
            $($request: &$released,)?
            $($argument: $type),*
        ) -> Result<Plan, PlanRefusals> {
            live::$name(inventory, observed, $(&$request.live(),)? $($argument),*).map(Plan::from)
        }
    )*};
}

planners! {
    apply(request: &ApplyRequest);
    apply_with_replicas(request: &ApplyRequest, lock: &Lock);
    backup(request: &BackupRequest);
    converge(request: &ConvergeRequest);
    create_standby[request: StandbyRequest]();
    create_standby_with_revocations[request: StandbyRequest](saved: &Revocations);
    deploy[request: DeployRequest]();
    destroy(request: &DestroyRequest);
    destroy_with(request: &DestroyRequest, with_slaves: bool);
    disable_backup_node(request: &ConvergeRequest, node: &BackupNode);
    enable_backup_node(request: &ConvergeRequest, node: &BackupNode);
    issue_token(request: &IssueTokenRequest);
    launch[request: LaunchRequest]();
    launch_with_size_check[request: LaunchRequest](growth: Growth, saved: &Revocations);
    maintenance(request: &MaintenanceRequest);
    mend(request: &RepairRequest);
    promote_standby(operation: &Operation, cluster: &ClusterName, is_forced: bool);
    recover(request: &RecoverRequest);
    remove_standby(operation: &Operation, cluster: &ClusterName);
    restart(request: &RestartRequest);
    restore[request: RestoreRequest]();
    restore_live[request: LiveRestoreRequest]();
    restore_live_with_size_check[request: LiveRestoreRequest](growth: Growth);
    restore_with_size_check[request: RestoreRequest](growth: Growth);
    revoke(request: &RevokeRequest);
    revoke_token(request: &RevokeTokenRequest);
    ring(request: &RingRequest);
    rotate(request: &RotateRequest);
    start(request: &StartRequest);
    start_with_revocations(request: &StartRequest, saved: &Revocations);
    stop(request: &StopRequest);
    upgrade(request: &UpgradeRequest);
}

pub fn change_members(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &MembersRequest,
) -> Result<(Plan, RebalanceEstimate), PlanRefusals> {
    live::change_members(inventory, observed, request).map(|(plan, estimate)| (plan.into(), estimate))
}

pub fn join(observed: &ObservedState, request: &JoinRequest) -> Result<Plan, PlanRefusals> {
    live::join(observed, request).map(Plan::from)
}

pub fn join_with(
    observed: &ObservedState,
    request: &JoinRequest,
    added: &AddedParameters,
) -> Result<Plan, PlanRefusals> {
    live::join_with(observed, request, added).map(Plan::from)
}

pub fn remove_leftovers(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    hosts: &BTreeSet<HostAddress>,
) -> Plan {
    live::remove_leftovers(inventory, observed, operation, hosts).into()
}

pub fn salvage(inventory: &Inventory, request: &RecoverRequest) -> Result<Plan, PlanRefusals> {
    live::salvage(inventory, request).map(Plan::from)
}

pub fn still_stopped(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &DeployRequest,
    plan: &Plan,
) -> Vec<String> {
    live::still_stopped(inventory, observed, &request.live(), &plan.live())
}

pub fn stop_survivors(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    cluster: &ClusterName,
    survivors: &Survivors,
) -> Plan {
    live::stop_survivors(inventory, observed, operation, cluster, survivors).into()
}

pub fn update_slaves(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &SlavesRequest,
) -> Result<(Plan, Vec<NodeName>), PlanRefusals> {
    live::update_slaves(inventory, observed, request).map(|(plan, nodes)| (plan.into(), nodes))
}
