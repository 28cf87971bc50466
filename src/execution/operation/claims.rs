//! Derives from a plan's actions what it must claim, and thus which other operations it excludes.
//!
//! An action claims only what another operation could disturb. A backup therefore excludes no change, and a
//! merge excludes neither a start, a promotion nor a revocation in its own cluster.

use std::collections::BTreeSet;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::meta::MemberChange;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::planning::{Action, ClusterAction, Endpoint, HostAction, Plan, Step};

use crate::local::store::Claim;

/// Returns the claims of the steps that are not in `done`.
pub(crate) fn claims_of(plan: &Plan, inventory: &Inventory, done: &BTreeSet<u32>) -> BTreeSet<Claim> {
    let left = plan.steps.iter().filter(|step| !done.contains(&step.number));
    let claims = left.flat_map(|step| step_claims(step, inventory));
    claims.chain([Claim::Journal(plan.operation.clone())]).gather()
}

/// Returns the steps after which the plan needs no claim on a cluster. Returns `None` if it needs them until
/// its end.
pub(crate) fn steps_before_release(plan: &Plan, inventory: &Inventory) -> Option<BTreeSet<u32>> {
    let is_claiming = |step: &&Step| step_claims(step, inventory).iter().any(Claim::is_on_cluster);
    let last_phase = plan.steps.iter().filter(is_claiming).map(|step| step.phase).max()?;
    let steps = plan.steps.iter().filter(|step| step.phase <= last_phase).map(|step| step.number);
    Some(steps.gather::<BTreeSet<_>>()).filter(|steps| steps.len() < plan.steps.len())
}

#[deny(clippy::wildcard_enum_match_arm)]
fn step_claims(step: &Step, inventory: &Inventory) -> Vec<Claim> {
    match &step.action {
        Action::Host(action) => host_action_claims(action, step, inventory),
        Action::Cluster { endpoints, action } => cluster_action_claims(action, endpoints),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn host_action_claims(action: &HostAction, step: &Step, inventory: &Inventory) -> Vec<Claim> {
    use HostAction::*;
    let node = step.node.iter().cloned().map(Claim::Node);
    let cluster_of = |node: &NodeName| Claim::Cluster(node.cluster().clone());
    match action {
        // These can be repeated and interleaved, and the clusters of a host share them.
        MakeRoot { .. }
        | CloseRoot { .. }
        | MakeUser { .. }
        | UploadProgram { .. }
        | PrunePrograms { .. } => Vec::new(),
        // Another operation's unfinished upload looks like a leftover.
        RemoveLeftover { .. } | RemoveRoot { .. } => {
            inventory.nodes_on(&step.host).iter().map(cluster_of).collect()
        }
        MakeAuthority { cluster, .. } | RotateAuthority { cluster, .. } => {
            vec![Claim::Cluster(cluster.clone())]
        }
        RunProgram { .. } | Reboot { .. } => {
            inventory.nodes_on(&step.host).into_iter().map(Claim::Node).collect()
        }
        CheckReboot { .. } => Vec::new(),
        // These cannot make a cluster tolerate fewer failures.
        StartNode { .. } | WaitReady { .. } | PrepareStop { .. } => node.collect(),
        StopNode { .. } if step.node.as_ref().is_some_and(|node| !node.is_server()) => node.collect(),
        StopNode { .. }
        | MakeNode { .. }
        | WriteFile { .. }
        | TrustAuthorities { .. }
        | ReloadCertificates { .. }
        | IssueCertificate { .. }
        | BringCertificate { .. }
        | LinkProgram { .. }
        | ReturnProgram { .. }
        | CheckProgram { .. }
        | InitialiseData { .. }
        | CheckConfiguration { .. }
        | ReloadNode { .. }
        | InstallService { .. }
        | FoundCluster { .. }
        | RemoveNode { .. }
        | WaitJoined { .. }
        | CheckRoom { .. }
        | MoveNode { .. }
        | ReclaimNode { .. }
        | ReplaceAuthority { .. }
        | MarkRemoved { .. } => node.chain(step.node.iter().map(cluster_of)).collect(),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn cluster_action_claims(action: &ClusterAction, endpoints: &[Endpoint]) -> Vec<Claim> {
    use ClusterAction::*;
    let own = cluster_at(endpoints).into_iter();
    let role =
        |name: &ClusterName| [Claim::PlannedPromotion(name.clone()), Claim::ForcedPromotion(name.clone())];
    match action {
        // The cluster puts these in order with all other requests, or they only wait.
        RevokeSlave { .. } | IssueToken { .. } | RevokeToken { .. } | RestoreLive(_) | WaitStandby => {
            Vec::new()
        }
        BackUp { directory, .. } | Salvage { directory, .. } | SaveReplaced { directory, .. } => {
            vec![Claim::Backup(directory.clone())]
        }
        SalvageEncrypted { salvage, .. } => cluster_action_claims(salvage, endpoints),
        // The servers run one move at a time, and no other operation disturbs a move.
        StartMove(_) | WaitMove(_) | AbortMove(_) => Vec::new(),
        Promote { is_forced: true } => own.map(Claim::ForcedPromotion).collect(),
        Promote { .. } => own.map(Claim::PlannedPromotion).collect(),
        BecomeStandby { cluster, primary, .. } => [role(cluster), role(primary)].concat(),
        Unpair { cluster } => role(cluster).into(),
        ChangeMembers { change: MemberChange::SetMaintenance { .. }, .. } => Vec::new(),
        BeginOperation { .. }
        | TakeOver { .. }
        | EndOperation { .. }
        | ChangeMembers { .. }
        | WaitSplit { .. }
        | RequireTolerance { .. }
        | Merge { .. }
        | MergeReplicas { .. }
        | MergeZones { .. }
        | TakeBack { .. }
        | Restore(_)
        | RestoreSalvaged { .. }
        | Canary
        | WaitHealthy { .. } => own.map(Claim::Cluster).collect(),
    }
}

/// Returns the cluster of these servers. A server's directory has the server's name.
pub(crate) fn cluster_at(endpoints: &[Endpoint]) -> Option<ClusterName> {
    let node: NodeName = endpoints.first()?.dir.rsplit('/').next()?.parse().ok()?;
    Some(node.cluster().clone())
}

#[cfg(test)]
mod tests {
    use dkc_cluster::meta::OperationId;
    use dkc_inventory::observed::ServiceManager;

    use super::super::journal::tests::plan_of;
    use super::*;

    fn on_cluster(node: &str, action: ClusterAction) -> Action {
        let endpoints = vec![Endpoint { host: "h".parse().unwrap(), dir: format!("/r/{node}") }];
        Action::Cluster { endpoints, action }
    }

    fn claims(action: &Action) -> Vec<Claim> {
        let mut step = plan_of("op-00000001", vec![action.clone()]).steps.remove(0);
        step.node = action.on_host().and_then(|action| action.node_dir()?.strip_prefix("/r/")?.parse().ok());
        step_claims(&step, &Inventory::empty())
    }

    fn become_standby() -> Action {
        let (cluster, primary) = ("c1".parse().unwrap(), "c0".parse().unwrap());
        let action = ClusterAction::BecomeStandby {
            cluster,
            primary,
            primary_endpoints: Vec::new(),
            by: String::new(),
        };
        on_cluster("c1-0", action)
    }

    #[test]
    fn long_operations_block_no_emergency_action_except_a_stop_in_their_own_cluster() {
        let excludes =
            |one: &Action, other: &Action| claims(one).iter().any(|item| claims(other).contains(item));
        let manager = ServiceManager::Supervise;
        let stop = |node: &str| Action::from(HostAction::StopNode { dir: format!("/r/{node}"), manager });
        let start = Action::from(HostAction::StartNode { dir: "/r/c0-1".into(), manager });
        let promote = |is_forced| on_cluster("c1-0", ClusterAction::Promote { is_forced });
        let (uuid, id) =
            (uuid::Uuid::nil().to_string().parse().unwrap(), dkc_inventory::planning::UNREGISTERED);
        let revoke = on_cluster("c0-0", ClusterAction::RevokeSlave { uuid, id, by: String::new() });
        let backup = ClusterAction::BackUp {
            cluster: "c0".parse().unwrap(),
            name: "b".into(),
            description: String::new(),
            directory: "/b".into(),
            operation: String::new(),
            encrypt_to: Vec::new(),
            parent: None,
            blocks_key: None,
        };
        let backup = on_cluster("c0-0", backup);
        let operation = OperationId(uuid::Uuid::nil());
        let merge = on_cluster("c0-0", ClusterAction::MergeReplicas { operation, replicas: 3 });
        let first_copy = on_cluster("c1-0", ClusterAction::WaitStandby);
        for long in [&backup, &merge, &first_copy] {
            for urgent in
                [&stop("c1-0"), &stop("c0-slave0"), &start, &promote(true), &promote(false), &revoke]
            {
                assert!(!excludes(long, urgent), "{long:?} excludes {urgent:?}");
            }
        }
        assert!(!excludes(&backup, &stop("c0-0")) && !excludes(&promote(false), &promote(true)));
        assert!(excludes(&merge, &stop("c0-0")) && excludes(&stop("c0-1"), &start));
        assert!(excludes(&backup, &backup) && excludes(&become_standby(), &promote(true)));
    }

    #[test]
    fn creating_a_standby_releases_its_claims_before_waiting_for_the_first_copy() {
        let release = |actions| steps_before_release(&plan_of("op-00000001", actions), &Inventory::empty());
        let wait = || on_cluster("c1-0", ClusterAction::WaitStandby);
        assert_eq!(release(vec![become_standby(), wait()]), Some(BTreeSet::from([1])));
        assert_eq!(release(vec![wait(), become_standby()]), None);
    }
}
