//! Declares what each action does to the safety of a cluster.
//!
//! *Invariant:* the matches have no wildcard, so a new action does not compile until its effect is declared.

#![deny(clippy::wildcard_enum_match_arm)]

use dkc_base::ids::ClusterName;
use dkc_cluster::meta::{MemberChange, MetaCommand};

use crate::planning::{Action, ClusterAction, HostAction};

/// The effect of one action. A host action affects the node in whose directory it works, and a cluster action
/// the cluster of its endpoints.
#[derive(Debug, Clone)]
pub(super) enum Effect<'a> {
    /// Changes nothing that a rule judges.
    None,
    /// Takes this many bytes on the host.
    Occupies(u64),
    /// Creates the node's data directory.
    Installs,
    /// Writes the configuration that the node reads at its next start or reload.
    Configures(&'a str),
    Reloads,
    /// Makes the node start with the program of this digest next time.
    Links(&'a str),
    /// Stops the plan unless the program that it links can read the node's disk.
    VerifiesProgram,
    /// Starts the node. A node that runs without a supervisor stops first.
    Starts,
    Stops,
    /// Ensures that the node never starts again. Its data stays.
    Retires,
    /// Deletes the node's directory with its data.
    Deletes,
    Bootstraps,
    /// Submits a command to the meta group that starts no merge.
    Submits(MetaCommand),
    /// Submits a command to the meta group after which a merge may move replicas.
    Rebalances(MetaCommand),
    CompletesSplits,
    CompletesMerge,
    /// Stores the records of a backup.
    Restores,
    /// Makes the cluster copy this primary and follow it.
    Follows(&'a ClusterName),
    /// Makes the cluster the primary, and fences its partner. If forced, the partner's last writes are lost.
    Promotes {
        is_forced: bool,
    },
    /// Makes the cluster forget its partner.
    Unpairs,
}

impl<'a> Effect<'a> {
    pub(crate) fn from_action(action: &'a Action) -> Effect<'a> {
        match action {
            Action::Host(action) => host_action_effect(action),
            Action::Cluster { action, .. } => cluster_action_effect(action),
        }
    }
}

fn host_action_effect(action: &HostAction) -> Effect<'_> {
    use HostAction::*;
    match action {
        UploadProgram { bytes, .. } => Effect::Occupies(*bytes),
        InitialiseData { .. } => Effect::Installs,
        WriteFile { text, .. } => Effect::Configures(text),
        ReloadNode { .. } => Effect::Reloads,
        LinkProgram { digest, .. } | ReturnProgram { digest, .. } => Effect::Links(digest),
        CheckProgram { .. } => Effect::VerifiesProgram,
        StartNode { .. } => Effect::Starts,
        StopNode { .. } => Effect::Stops,
        MarkRemoved { .. } => Effect::Retires,
        RemoveNode { .. } => Effect::Deletes,
        FoundCluster { .. } => Effect::Bootstraps,
        // These create small files and directories.
        MakeRoot { .. } | CloseRoot { .. } | MakeUser { .. } | MakeNode { .. } | InstallService { .. } => {
            Effect::None
        }
        // The node keeps its data.
        ReclaimNode { .. } | CheckRoom { .. } | MoveNode { .. } => Effect::None,
        // These remove only files that no node uses.
        PrunePrograms { .. } | RemoveLeftover { .. } | RemoveRoot { .. } => Effect::None,
        // Certificates change without an interruption.
        MakeAuthority { .. }
        | RotateAuthority { .. }
        | ReplaceAuthority { .. }
        | TrustAuthorities { .. }
        | ReloadCertificates { .. }
        | IssueCertificate { .. }
        | BringCertificate { .. } => Effect::None,
        // The plan has stopped the host's nodes before these.
        RunProgram { .. } | CheckReboot { .. } | Reboot { .. } => Effect::None,
        CheckConfiguration { .. } | WaitReady { .. } | WaitJoined { .. } | PrepareStop { .. } => Effect::None,
    }
}

fn cluster_action_effect(action: &ClusterAction) -> Effect<'_> {
    use ClusterAction::*;
    match action {
        BeginOperation { id, holder, what, .. } => Effect::Submits(MetaCommand::BeginOperation {
            id: *id,
            holder: holder.clone(),
            what: what.clone(),
        }),
        TakeOver { id, .. } | EndOperation { id } => Effect::Submits(MetaCommand::EndOperation { id: *id }),
        ChangeMembers { operation, change, .. } => {
            let command = MetaCommand::Change { operation: *operation, change: change.clone() };
            if rebalances(change) { Effect::Rebalances(command) } else { Effect::Submits(command) }
        }
        WaitSplit { .. } => Effect::CompletesSplits,
        Merge { .. } | MergeReplicas { .. } | MergeZones { .. } => Effect::CompletesMerge,
        // A live restore also replaces values, but `SaveReplaced` has saved them.
        Restore(_) | RestoreSalvaged { .. } | RestoreLive(_) => Effect::Restores,
        BecomeStandby { primary, .. } => Effect::Follows(primary),
        Promote { is_forced } => Effect::Promotes { is_forced: *is_forced },
        Unpair { .. } => Effect::Unpairs,
        // A move needs its disk space only while it runs, and `planning/layout/` checks that space.
        StartMove(_) | WaitMove(_) | AbortMove(_) => Effect::None,
        // These concern the access of slaves, which hold no data.
        TakeBack { .. } | RevokeSlave { .. } | IssueToken { .. } | RevokeToken { .. } => Effect::None,
        // These only read the cluster, and write a new backup.
        BackUp { .. } | Salvage { .. } | SalvageEncrypted { .. } | SaveReplaced { .. } => Effect::None,
        RequireTolerance { .. } | WaitHealthy { .. } | WaitStandby | Canary => Effect::None,
    }
}

fn rebalances(change: &MemberChange) -> bool {
    use MemberChange::*;
    match change {
        ServiceIn { .. }
        | ServiceOut { .. }
        | SetReplicas { .. }
        | SetZones { .. }
        | Merge
        | CompleteMerge
        | NoSuspendMerge => true,
        RegisterNode { .. }
        | RemoveNode { .. }
        | SplitTablet { .. }
        | AbortMerge
        | SuspendMerge
        | SetMaintenance { .. } => false,
    }
}
