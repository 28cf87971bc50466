//! Defines the input and the results of a migration, and the services that it needs from the shell.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::{ControlReply, ControlRequest};

use super::address::SourceUrl;
use crate::libraries::Libraries;

/// A key of the source, with the number of its database.
pub(crate) type SourceKey = (u64, Bytes);

/// The settings of one migration. They contain passwords, so there is no `Debug`.
pub struct Options {
    pub url: SourceUrl,
    /// If set, the URL names Sentinels, and this is the name of their master.
    pub sentinel: Option<String>,
    /// The password of the Sentinels, if it differs from the master's.
    pub sentinel_password: Option<String>,
    /// The file with the trusted CA certificates. With `None`, the system's certificates are trusted.
    pub ca_file: Option<PathBuf>,
    /// The files with the client's certificate and with its private key.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
    /// The namespace of the source's database 0, or of the only database that the URL names.
    pub namespace: Namespace,
    pub value_max_bytes: usize,
    /// The migration ends once the source has had no writes for this long.
    pub idle: Duration,
    /// It also waits until the source has no other client, or the operator says that none will write.
    pub awaits_clients: bool,
    /// Scan the source even if it accepts replicas.
    pub scans: bool,
    /// Copy only the keys that applications have not yet used in the cluster, once.
    pub keeps_existing: bool,
    /// Delete the keys that the namespaces have now, even if the source no longer has them.
    pub starts_over: bool,
    /// The file that records the progress. Commands that wait are buffered in its directory.
    pub state_file: PathBuf,
}

impl Options {
    /// Returns the namespace for a database of the source, or `None` if that database does not move.
    pub(super) fn namespace_of(&self, database: u64) -> Option<Namespace> {
        match self.url.database {
            Some(only) => (database == only).then(|| self.namespace.clone()),
            None if database < DATABASES.into() => self.namespace.database(database as u32).ok(),
            None => None,
        }
    }
}

/// The reason why an attempt has ended early.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// The source or the cluster did not answer. Another attempt may succeed.
    #[error("{0}")]
    Temporary(String),
    /// The copy is no longer valid.
    #[error("{0}")]
    StartOver(String),
    /// Another attempt would fail in the same way.
    #[error("{0}")]
    Refused(String),
    /// The operator has interrupted the migration, or has not confirmed it.
    #[error("stopped")]
    Stopped,
}

/// The result of a finished migration.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of keys that were compared, or that were stored with `keeps_existing`.
    pub keys: u64,
    /// The data that is not in the cluster, with a line for each reason.
    pub left_out: Vec<String>,
}

/// The connection to the cluster and to the operator.
pub trait Shell {
    /// Sends a request to a server. An error reply is returned as an error.
    fn ask(&self, request: ControlRequest) -> Result<ControlReply, MigrateError>;
    /// Asks the operator whether the keys in these namespaces may be lost. With `is_resuming`, the keys are
    /// from an interrupted migration, unless applications have switched in the meantime.
    fn confirm_loss(&self, keys: &[(Namespace, u64)], is_resuming: bool) -> Result<(), MigrateError>;
    /// Returns the error that ends the migration because the cluster may hold the last copy of some keys.
    fn keep_copy(&self, reason: String) -> MigrateError {
        MigrateError::Refused(reason)
    }
    /// Receives the function libraries of the source, to load them once the migration has ended.
    fn accept_libraries(&self, libraries: Libraries);
    /// Returns whether the operator says that the source gets no more writes. `doubt` says why it might.
    fn is_switch_confirmed(&self, doubt: String) -> Result<bool, MigrateError>;
    /// Fails if the operator has interrupted the migration.
    fn check_stop(&self) -> Result<(), MigrateError>;
    /// Starts a phase that is expected to handle this number of keys.
    fn begin(&self, phase: &'static str, total: u64);
    /// Reports the progress of the current phase. The text is shown after the number.
    fn advance(&self, done: u64, text: String);
    /// Ends the current phase.
    fn end(&self, text: String);
    fn say(&self, text: &str);
    fn warn(&self, text: &str);
}
