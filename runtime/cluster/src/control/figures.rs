//! Defines the facts about a node that its status lacks. Every new fact is a field of [`Figures`].
//!
//! *Invariant:* a field never changes its name or its meaning, and a new field has a default.

use std::collections::BTreeMap;

use dkc_base::ids::NodeId;
use serde::{Deserialize, Serialize};

use crate::backup_node::Findings;

/// The reply to a request for figures. Each role fills its own fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// The time of the cluster's last backup in seconds since the Unix epoch, or 0 if a server knows of none.
    pub last_backup_s: Option<u64>,
    /// The bytes that a server's compaction has yet to rewrite.
    pub compaction_debt_bytes: Option<u64>,
    /// Whether the server slows writes because of that debt.
    pub is_slowed_by_compaction: bool,
    /// The number of tablets whose writes the server slows, so that a replica catches up.
    pub slowed_tablets: u64,
    /// A jump of the host's clock that the server does not follow yet. A jump backwards is negative.
    pub held_clock_jump_ms: Option<i64>,
    /// The time until the server follows that jump.
    pub clock_hold_left_ms: u64,
    /// The largest lead of a tablet's clock over the agreed time that the server, as its leader, cannot undo.
    pub tablet_clock_ahead_ms: Option<u64>,
    /// The memory of a server's host.
    pub host_memory_bytes: Option<u64>,
    /// A message for each fact that the node cannot read from its host, such as the boot id. Each message
    /// also says what does not work without that fact.
    pub unreadable_host_facts: Vec<String>,
    /// The speed of each link to another server that is too slow for the data that waits.
    pub slow_links_bytes_per_s: BTreeMap<NodeId, u64>,
    /// When a server last refused a write to each namespace at its quota, in seconds since the Unix epoch.
    pub quota_refusals_s: BTreeMap<String, u64>,
    /// The findings of a backup node about its stored backups and its cluster.
    pub backup_findings: Option<Box<Findings>>,
    /// A slave's refusals of commands that Redis would accept, by the label of their reason.
    pub refusals: BTreeMap<String, Refusals>,
    /// The number of a slave's connections that have logged in with the old password of any pair.
    pub old_password_connections: u64,
    /// The operator's own certificates on a slave, by the address of their pair.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub own_certificates: BTreeMap<String, OwnCertificateState>,
}

/// The state of a certificate that the operator has given to a pair.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnCertificateState {
    /// The expiry of the certificate in use, in seconds since the Unix epoch. `None` if there is none.
    pub until_s: Option<i64>,
    /// The reason why its files cannot be used now.
    pub problem: Option<String>,
}

/// The refusals for one reason since a slave has started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Refusals {
    /// Their number.
    pub count: u64,
    /// The time of the latest, in seconds since the Unix epoch.
    pub latest_s: u64,
}
