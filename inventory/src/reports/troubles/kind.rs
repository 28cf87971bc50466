//! Lists the kinds of problems. The manual's table is generated from this list.
//!
//! *Invariant:* a kind keeps its name, because scripts and alert rules match it.

use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($kind:ident $name:literal: $meaning:literal,)*) => {
        /// The category of a problem, such as a full disk.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind {
            $(#[doc = $meaning] #[serde(rename = $name)] $kind,)*
            /// A kind of a later release, or a problem that an earlier release has saved.
            #[default]
            #[serde(other, rename = "other")]
            Other,
        }

        impl Kind {
            /// The kinds that this release reports.
            pub const ALL: &[Kind] = &[$(Kind::$kind),*];

            /// Returns the name in documents, metrics and posts.
            pub fn name(self) -> &'static str {
                match self {
                    $(Kind::$kind => $name,)*
                    Kind::Other => "other",
                }
            }

            /// Returns one sentence for the manual.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Kind::$kind => $meaning,)*
                    Kind::Other => "",
                }
            }
        }
    };
}

kinds! {
    NotInstalled "not_installed": "A cluster or a node has not been deployed.",
    NotStarted "not_started": "A cluster has never been started.",
    ClusterStopped "cluster_stopped": "All servers of a cluster are stopped.",
    NoQuorum "no_quorum": "Too few servers work for some or all tablets.",
    FewServers "few_servers": "A cluster has too few servers to survive the loss of one.",
    CriticalDomain "critical_domain": "A cluster would not survive the loss of one host or zone.",
    UnfinishedOperation "unfinished_operation": "The shell that ran an operation has gone.",
    Maintenance "maintenance": "A node's host is in maintenance.",
    Unreachable "unreachable": "A node or its host does not answer.",
    NodeStopped "node_stopped": "A node is stopped.",
    NodeCrashed "node_crashed": "A node has ended with an error, or keeps crashing.",
    NodeRestarted "node_restarted": "A node has recently ended unexpectedly, and runs again.",
    NodeHangs "node_hangs": "A node's process exists, but does not answer.",
    NodeWaits "node_waits": "A node waits for something before it can start.",
    NoSupervisor "no_supervisor": "A node would not be restarted after a crash.",
    LostData "lost_data": "A server's data is missing, damaged or older than it was.",
    WrongDirectory "wrong_directory": "A node is not in the directory that the inventory names.",
    WrongAddress "wrong_address": "A server listens on another address than the registered one.",
    ChangedConfiguration "changed_configuration": "A node's `node.yaml` is missing, or was changed by hand.",
    Certificate "certificate": "The certificate of a node or pair is missing, has expired, or is not being renewed.",
    TokenExpires "token_expires": "A reusable token, or the link with a partner cluster, expires soon.",
    WrongProgram "wrong_program": "A server's program could not read its data at the next start.",
    MixedReleases "mixed_releases": "The servers run different releases.",
    DiskLow "disk_low": "A server's disk is nearly full.",
    DiskFull "disk_full": "A server refuses writes, because its disk is full.",
    DiskSlow "disk_slow": "A server's disk is much slower than the others, or is stuck.",
    RefusesWrites "refuses_writes": "A server refuses writes for another reason.",
    OverMemory "over_memory": "A server uses more memory than `memory_bytes` allows.",
    SmallHost "small_host": "A server's host has less memory than `memory_bytes`.",
    HostHidden "host_hidden": "A node cannot read something that it needs from its host.",
    WritesSlowed "writes_slowed": "A server slows writes, so that compaction or a replica catches up.",
    Isolated "isolated": "A server runs, but has no contact with the others.",
    LinkDown "link_down": "Two servers do not reach each other.",
    LinkLossy "link_lossy": "The network loses packets between two servers.",
    LinkSlow "link_slow": "The network between two servers is too slow for the data that waits.",
    HighLatency "high_latency": "The servers are farther apart than `round_trip_ms` allows.",
    Elections "elections": "The servers keep electing leaders.",
    ClockWrong "clock_wrong": "A server's clock differs from the others, or has jumped.",
    TabletClock "tablet_clock": "Keys expire at the wrong time, because a tablet's clock is ahead.",
    TabletStopped "tablet_stopped": "All replicas of a tablet have stopped at one log entry.",
    TabletUnreadable "tablet_unreadable": "No running server can read a tablet.",
    ReplicaStopped "replica_stopped": "One replica has stopped, or is being rebuilt.",
    ReplicaDiffers "replica_differs": "The replicas of a tablet have different data.",
    ReplicaIncomplete "replica_incomplete": "A server's replicas are catching up.",
    LockedKeys "locked_keys": "Keys stay locked, because a transaction cannot finish.",
    OverQuota "over_quota": "A namespace refuses writes at its quota.",
    MisnamedQuota "misnamed_quota": "A quota does not apply to the namespace that it was meant for.",
    LargeNamespace "large_namespace": "A one-slot namespace is outgrowing a server.",
    LayoutMoving "layout_moving": "A namespace is changing its layout.",
    LayoutDiffers "layout_differs": "The inventory and the servers disagree about a namespace's layout.",
    LeaderZone "leader_zone": "`leader_zone` matches no server.",
    InventoryOutdated "inventory_outdated": "The cluster has changes that this inventory lacks.",
    UnappliedEdits "unapplied_edits": "The inventory has changes that the cluster lacks.",
    UnknownSlave "unknown_slave": "A connected slave is not in this inventory.",
    SlaveRevoked "slave_revoked": "A slave's identity is revoked.",
    OldCluster "old_cluster": "A server or slave serves an earlier cluster of the same name, such as the one that `recover` has replaced.",
    SlaveDisconnected "slave_disconnected": "A slave lacks connections to servers.",
    SlaveSwitched "slave_switched": "A slave uses the partner cluster since a promotion.",
    NoListener "no_listener": "A slave has no pair, or does not listen on one.",
    RefusedCommands "refused_commands": "A slave has refused commands that Redis would accept.",
    StandbyBehind "standby_behind": "A standby is behind its primary, or cannot copy it.",
    Promotion "promotion": "A promotion is not finished, or has fenced the cluster.",
    BackupBehind "backup_behind": "A continuous backup lacks the newest writes.",
    BackupService "backup_service": "The service of the backup node does not run.",
    BackupFailed "backup_failed": "The backup node's last backup has failed, or is overdue.",
    BackupStopped "backup_stopped": "The backup node's continuous backup has stopped.",
    BackupTestFailed "backup_test_failed": "The backup node's last test has failed.",
    BackupPruneFailed "backup_prune_failed": "The backup node cannot delete old backups.",
    BackupAuditFailed "backup_audit_failed": "The backup node cannot check the stored backups.",
    BackupLost "backup_lost": "Stored backups or changes are missing, damaged or archived.",
    Webhook "webhook": "The backup node cannot post to its webhook.",
    Heartbeat "heartbeat": "The backup node cannot send its heartbeat.",
    Unknown "unknown": "dkc could not observe something, so it may have a problem or not.",
}

impl Kind {
    /// Returns whether the problem concerns the work of a backup node, which is then degraded.
    pub(crate) fn is_of_backup_node(self) -> bool {
        self.name().starts_with("backup_") || matches!(self, Kind::Webhook | Kind::Heartbeat)
    }
}
