//! Defines a node's report on its background workers.

use serde::{Deserialize, Serialize};

/// The status of one background loop of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// The worker's name, which is unique within its node.
    pub name: String,
    /// `idle`, `busy`, `retrying` or `ended`. It is text, so that a shell can show a later release's states.
    pub state: String,
    /// The number of errors since the worker first started.
    pub errors: u64,
    /// The most recent error. It stays after the worker has recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The seconds since the most recent error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error_age_s: Option<u64>,
}

impl WorkerStatus {
    /// Creates a status. `last` holds the most recent error and its age in seconds.
    pub fn new(name: &str, state: &str, errors: u64, last: Option<(String, u64)>) -> WorkerStatus {
        let (last_error, last_error_age_s) = last.unzip();
        WorkerStatus { name: name.into(), state: state.into(), errors, last_error, last_error_age_s }
    }
}
