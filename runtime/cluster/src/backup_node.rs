//! Defines the files of a *backup node*, which is a slave without pairs that backs up and watches its
//! cluster.
//!
//! A deploy writes the [`Settings`] and the [`Secrets`]. While the settings exist, the slave runs the backup
//! service as a child process. The service writes the [`Report`]. All paths are relative to the node's
//! directory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::feed::ConsumerStatus;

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
/// The start of the name under which servers know a continuous backup. Its place follows.
pub const CONSUMER_PREFIX: &str = "backup to ";
const CONSUMER_NAME_MAX_CHARS: usize = 120;
/// The argument after `dkc daemon` that runs the service.
pub const SERVICE_ARGUMENT: &str = "backup-service";
/// A change of this file has the same effect as new settings.
pub const START_OVER_FILE: &str = "data/backup/start-over";
/// The files whose change restarts the service and empties its report.
pub const INPUT_FILES: [&str; 3] = [SETTINGS_FILE, SECRETS_FILE, START_OVER_FILE];

/// Returns the digest of the contents of the [`INPUT_FILES`]. A missing file counts as empty.
pub fn inputs_digest(contents: &[String]) -> String {
    hex::encode(Sha256::digest(contents.join("\0")))
}

/// The place, schedule and retention of a backup node's backups.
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
    /// Further variables that name a file, such as `AWS_CA_BUNDLE`, each with the text of that file.
    pub files: BTreeMap<String, String>,
    /// The bucket or the login to which those credentials belong.
    pub prepared_for: Option<String>,
    /// The URL to which the node posts new and resolved problems.
    pub webhook: Option<String>,
    /// The URL that the node requests regularly, so that another service notices its silence.
    pub heartbeat: Option<String>,
}

/// The latest results of a backup node's jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The settings to which the results belong, or `None` until the service has read the present files.
    pub settings: Option<Settings>,
    /// The digest of the files that the service has read. It covers secrets, so the slave does not serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs_digest: Option<String>,
    /// Why the service does not run. The slave fills this in.
    pub service_error: Option<String>,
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

/// A backup node's findings about its stored backups and its cluster. This is the field `findings` of the
/// [`REPORT_FILE`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// The check of the stored backups.
    pub audit: Job,
    /// Describes what that check has found missing, damaged or archived, until an operator accepts it.
    pub loss: Option<String>,
    /// The problems that have lasted long enough to be posted.
    pub problems: Vec<FoundProblem>,
    /// The minute of the last check of the cluster, in seconds since the Unix epoch.
    pub checked_s: u64,
}

/// The labels of a problem in the metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FoundProblem {
    /// The problem's id in `status`.
    pub id: String,
    /// The name of its kind.
    pub kind: String,
    /// The name of its severity.
    pub severity: String,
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

/// Returns the name under which servers report the continuous backup to this place.
pub fn consumer_name(place: impl std::fmt::Display) -> String {
    safe_consumer_name(&format!("{CONSUMER_PREFIX}{place}"))
}

impl ConsumerStatus {
    /// Returns whether this consumer is the continuous backup to a place.
    pub fn is_backup_to(&self, place: impl std::fmt::Display) -> bool {
        self.name == consumer_name(place)
    }
}

/// Makes the name of a feed's consumer safe for a metric label and a terminal. It shortens a long name, and
/// replaces control characters, double quotes and backslashes with `_`.
pub fn safe_consumer_name(name: &str) -> String {
    let is_unsafe = |character: char| character.is_control() || matches!(character, '"' | '\\');
    let kept = name.chars().take(CONSUMER_NAME_MAX_CHARS);
    kept.map(|character| if is_unsafe(character) { '_' } else { character }).collect()
}
