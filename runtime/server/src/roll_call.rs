//! The roll call: a server that is connected to all others asks them for their status, so that the shell need
//! not log in to a thousand hosts.
//!
//! *Invariant:* a server says nothing if a look at its host could show more than it knows itself. The shell
//! then takes that look.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId};
use dkc_cluster::config::layout;
use dkc_cluster::control::{ControlReply, Present, ROLL_CALL_MAX};
use dkc_cluster::wire::Kind;
use dkc_node::directory_lock::read_pid;
use dkc_raft::Transport;
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};

/// Body of a `PeerControl`. The answer is a `Present` in JSON, or anything else.
pub const ROLL_CALL: &[u8] = b"\x01roll-call";
/// A server that takes longer is left to the shell.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// What this server answers.
pub type Answering = Box<dyn Fn() -> BoxFuture<'static, Option<Present>> + Send + Sync>;

/// Asks those of these servers that are connected.
pub async fn call(transport: &Transport, nodes: &[NodeId]) -> ControlReply {
    if nodes.len() > ROLL_CALL_MAX {
        return ControlReply::refusal(format!("a roll call names {ROLL_CALL_MAX} servers at most"));
    }
    let ask = async |node: &NodeId| {
        transport.link(*node).filter(|link| link.state().is_connected)?;
        let body = Bytes::from_static(ROLL_CALL);
        let answer = transport.ask(*node, Kind::PeerControl, GroupId::META, body, ANSWER_MAX).await.ok()?;
        serde_json::from_slice(&answer).ok()
    };
    ControlReply::Roll(futures::future::join_all(nodes.iter().map(ask)).await.into_iter().flatten().collect())
}

/// The directory of this node, and how its last process ended.
#[derive(Clone)]
pub struct Home {
    pub directory: PathBuf,
    /// Only its supervisor or systemd knows how often.
    pub has_failed_before: bool,
}

impl Home {
    /// Of `node.yaml` as it is now; `None` where the host has to be looked at. Reads files.
    pub fn config_digest(&self) -> Option<String> {
        if self.has_failed_before || !is_kept(&self.directory) {
            return None;
        }
        Some(hex::encode(Sha256::digest(std::fs::read(self.directory.join(layout::CONFIG)).ok()?)))
    }
}

/// Its supervisor lives, or it has none and systemd has started it.
fn is_kept(directory: &Path) -> bool {
    match read_pid(&directory.join(layout::PID_FILE)) {
        Ok(supervisor) => supervisor == std::os::unix::process::parent_id(),
        Err(_) => dkc_platform::notify::is_under_systemd(),
    }
}
