//! Describes the restart in place with which a slave keeps its ports and connections.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The state of a slave's restart.
#[derive(Debug, Clone, PartialEq, Eq, Display, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartProgress {
    /// No restart is under way, and the last one, if any, has succeeded.
    #[display("serving")]
    Serving,
    /// The slave is testing the new program or handing over to it.
    #[display("restarting")]
    Restarting,
    /// For this reason, the restart needs a stop and a start.
    #[display("declined: {_0}")]
    Declined(String),
    /// For this reason, the new program did not start. The old one serves with its old configuration.
    #[display("failed: {_0}")]
    Failed(String),
}
