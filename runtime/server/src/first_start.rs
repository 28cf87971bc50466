//! Records when an initial member first started. The cluster has no data from before that time, so a backup
//! can show that its cluster was created again, even without the admin machine's journals.

use std::path::{Path, PathBuf};

use dkc_cluster::config::paths;
use dkc_cluster::control::ControlReply;
use dkc_platform::durable_file::{self, PUBLIC_MODE};

fn path_in(directory: &Path) -> PathBuf {
    directory.join(paths::DATA_DIR).join("first-start")
}

/// Records the present time if the server has never opened its log. A failure prevents no start.
pub(crate) fn record(directory: &Path) {
    let text = format!("{}\n", dkc_platform::clock::now_ms());
    if matches!(directory.join(paths::RAFT_LOG_DIR).try_exists(), Ok(false))
        && let Err(error) = durable_file::replace(&path_in(directory), text.as_bytes(), PUBLIC_MODE)
    {
        tracing::warn!(%error, "time of the first start not recorded");
    }
}

/// Answers [`dkc_cluster::control::ControlRequest::FirstStart`].
pub(crate) async fn reply(directory: &Path) -> ControlReply {
    let path = path_in(directory);
    match dkc_platform::task::spawn_blocking(move || std::fs::read_to_string(path)).await {
        Ok(Ok(text)) if let Ok(at_ms) = text.trim().parse() => ControlReply::FirstStart(at_ms),
        _ => ControlReply::refusal("this server has no record of the cluster's first start"),
    }
}
