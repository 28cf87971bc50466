//! Checks whether this executable can open a server's directory. An upgrade runs the check before it stops
//! the node.
//!
//! *Invariant:* the check opens nothing for writing and takes no lock, so it is safe to run while the node is
//! running.

use std::path::Path;

use dkc_cluster::config::paths;

use crate::disk::DiskError;

/// Fails if the log or the state store has a format that this executable cannot read. Missing files are
/// accepted.
pub fn check_formats(directory: &Path) -> Result<(), DiskError> {
    dkc_storage::check_format(&directory.join(paths::STATE_DIR))?;
    dkc_log::check_format(&directory.join(paths::RAFT_LOG_DIR))?;
    Ok(())
}
