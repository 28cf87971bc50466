//! Runs scripts as the user that owns a node's directory, which is the login user or the cluster's system
//! user. Root is used only to switch to that user, so a symlink in the directory cannot redirect a write by
//! root.

use super::{Host, HostError, Output, Script};
use crate::with_root;

const AS_OWNER: &str = with_root!(include_str!("scripts/as_owner.sh"));

impl Host {
    /// Runs the script as the owner of a node's directory, or as the login user if the directory does not
    /// exist.
    pub(crate) async fn run_as_owner(&self, dir: &str, script: Script<'_>) -> Result<Output, HostError> {
        let limit_s = script.limit.as_secs().max(1).to_string();
        let mut arguments = vec![dir, limit_s.as_str(), script.text];
        arguments.extend(script.arguments);
        self.run(Script { text: AS_OWNER, arguments: &arguments, ..script }).await
    }
}
