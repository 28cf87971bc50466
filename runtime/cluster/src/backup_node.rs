//! Defines the files of a *backup node*, which is a slave without pairs that backs up and watches its cluster.
//!
//! A deploy writes the [`Settings`] and the [`Secrets`]. While the settings exist, the slave runs the backup service
//! as a child process. The service writes the [`Report`]. All paths are relative to the node's directory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The file with the [`Settings`], in YAML.
pub const SETTINGS_FILE: &str = "backup.yaml";
/// The file with the [`Secrets`], in YAML. It is protected like the node's private key.
pub const SECRETS_FILE: &str = "tls/backup-secrets.yaml";
/// The directory in which the service keeps its state.
pub const STATE_DIR: &str = "data/backup";
/// The file with the [`Report`], in JSON.
pub const REPORT_FILE: &str = "data/backup/report.json";
/// The variable that names a backup node's directory. The shell then acts as that node.
pub const NODE_DIR_VARIABLE: &str = "DKC_BACKUP_NODE";

/// What a backup node does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The place of the backups. A directory is on the node's host.
    pub to: String,
    /// The operators' public keys. Without any, backups are not encrypted.
    pub encrypt_to: Vec<String>,
    /// The seconds from one backup to the next.
    pub every_s: u64,
    /// The number of days whose newest backup is kept.
    pub keep_daily: u32,
    /// The number of weeks whose newest backup is kept.
    pub keep_weekly: u32,
    /// Whether the node also stores every change.
    pub is_continuous: bool,
    /// The seconds from one backup test to the next, or `None` for no tests.
    pub test_every_s: Option<u64>,
}

/// The credentials of a backup node. They are never part of the inventory file, a plan or a journal.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Secrets {
    /// The variables with which the node reaches its place, such as `AWS_ACCESS_KEY_ID`.
    pub environment: BTreeMap<String, String>,
    /// The URL to which the node posts new and resolved problems.
    pub webhook: Option<String>,
    /// The URL that the node requests regularly, so that another service notices its silence.
    pub heartbeat: Option<String>,
}

/// What a backup node has done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The settings to which the results belong.
    pub settings: Option<Settings>,
    /// The regular backup.
    pub backup: Job,
    /// The continuous backup, which succeeds whenever it stores changes or finds none.
    pub continuous: Job,
    /// The deletion of old backups.
    pub prune: Job,
    /// The backup test.
    pub test: Job,
    /// The delivery to the webhook, or `None` if there is no webhook.
    pub webhook: Option<Job>,
    /// The heartbeat, or `None` if it has no address.
    pub heartbeat: Option<Job>,
}

/// The state of one recurring job. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// When the attempt began that is running now.
    pub running_since_ms: Option<u64>,
    /// When the job last succeeded.
    pub succeeded_at_ms: Option<u64>,
    /// The backup that it then made or tested.
    pub backup: Option<String>,
    /// Why the last attempt failed, or `None` if it succeeded.
    pub error: Option<String>,
}
