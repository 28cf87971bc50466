//! Implements the roll call, in which one server collects the status of others. It saves the shell from
//! logging in to every host of a large cluster.
//!
//! *Invariant:* a server withholds its status from the roll call if its host may show a problem that the
//! status would not, for example after a crash or when no supervisor watches it. The shell then logs in to
//! that host and inspects it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::config::paths;
use dkc_cluster::control::{ControlReply, ROLL_CALL_MAX, RollCallAnswer};
use dkc_cluster::wire::PeerMessage;
use dkc_node::directory_lock::read_pid;
use dkc_platform::concurrent::join_all;
use dkc_raft::Transport;
use sha2::{Digest, Sha256};

/// The timeout for one server's reply. A slower server is left out of the result, and the shell then contacts
/// it directly.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Collects the status of the given servers. Servers that are not connected, answer late or give no status
/// are left out.
pub(crate) async fn call(transport: &Transport, nodes: &[NodeId]) -> ControlReply {
    if nodes.len() > ROLL_CALL_MAX {
        return ControlReply::refusal(format!("a roll call names {ROLL_CALL_MAX} servers at most"));
    }
    let query = async |node: &NodeId| {
        transport.link(*node).filter(|link| link.state().is_connected)?;
        let body = PeerMessage::RollCall.with(&[]);
        let answer = transport.ask_control(*node, body, ANSWER_TIMEOUT).await.ok()?;
        RollCallAnswer::from_json(str::from_utf8(&answer).ok()?).ok()?
    };
    ControlReply::Roll(join_all(nodes.iter().map(query)).await.into_iter().flatten().collect())
}

/// The directory of this node, and how its last process ended.
#[derive(Clone)]
pub(crate) struct NodeHome {
    pub directory: PathBuf,
    /// Whether the previous process of this node failed. The server does not know how often that has
    /// happened. Only the supervisor or systemd counts the failures.
    pub has_failed_before: bool,
}

impl NodeHome {
    /// Reads `node.yaml` with blocking I/O and returns its SHA-256 digest. Returns `None` if the shell should
    /// inspect the host, because the previous process failed, nothing would restart this one, or the file is
    /// unreadable.
    pub(crate) fn config_digest(&self) -> Option<String> {
        if self.has_failed_before || !is_supervised(&self.directory) {
            return None;
        }
        Some(hex::encode(Sha256::digest(std::fs::read(self.directory.join(paths::CONFIG)).ok()?)))
    }
}

/// Returns whether this process would be restarted after a failure. If there is a valid pid file, the
/// supervisor that it names must be the parent of this process. Otherwise the process must run under systemd.
fn is_supervised(directory: &Path) -> bool {
    match read_pid(&directory.join(paths::PID_FILE)) {
        Ok(supervisor) => supervisor == std::os::unix::process::parent_id(),
        Err(_) => dkc_platform::notify::is_under_systemd(),
    }
}
