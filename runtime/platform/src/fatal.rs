//! Ends the process after a fatal error, such as a failed disk or a broken invariant. The process logs its
//! version, its node and the failed step, and the next start recovers from disk. Nothing is retried, because
//! the state of the page cache is unknown after a failed fsync.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use dkc_base::ids::GroupId;
use dkc_cluster::config::paths;

use crate::durable_file;

/// The exit status for a broken invariant.
pub const EXIT_BUG: i32 = 70;
/// The exit status for a disk that failed.
pub const EXIT_DISK: i32 = 74;
/// The exit status for a refused configuration, and for a node that was removed, rolled back or cloned.
pub const EXIT_CONFIG: i32 = 78;

/// The advice that is shown to the operator of a removed node.
pub const HOW_TO_SERVE_AGAIN: &str =
    "for this host to serve again, register it with `dkc grow`, which gives it a new data directory";

struct ThisNode {
    name: String,
    directory: PathBuf,
}

static NODE: OnceLock<ThisNode> = OnceLock::new();

/// Sets the node name that fatal messages show, and the directory in which marker files are written.
pub fn set_node(name: String, directory: PathBuf) {
    // The daemon calls this once. Only tests run a second daemon in the same process.
    let _ = NODE.set(ThisNode { name, directory });
}

fn node_name() -> &'static str {
    NODE.get().map_or("dkcd", |node| &node.name)
}

fn end(status: i32, message: &str) -> ! {
    tracing::error!(release = env!("CARGO_PKG_VERSION"), node = node_name(), "{message}");
    crate::notify::ended(message);
    #[cfg(feature = "simulation")]
    crate::simulation::process::exit(status == EXIT_CONFIG, message);
    #[cfg(not(feature = "simulation"))]
    std::process::exit(status)
}

/// Exits because the cluster has removed this node, as reported by `removed_by`.
///
/// A marker file is written first. Without it, the removed node would start again when its host boots, and
/// take the port from its successor until it is refused again.
pub fn removed(removed_by: &dyn Display) -> ! {
    if let Some(Err(error)) = NODE.get().map(|node| mark_removed(&node.directory, removed_by)) {
        tracing::warn!(%error, "removal mark not written");
    }
    end(
        EXIT_CONFIG,
        &format!(
            "this node was removed from the cluster and can never return, says {removed_by}; {HOW_TO_SERVE_AGAIN}"
        ),
    )
}

fn mark_removed(directory: &Path, removed_by: &dyn Display) -> io::Result<()> {
    let message = format!(
        "removed from its cluster, says {removed_by}; it can never return, and this directory is no longer needed\n"
    );
    write_mark(directory, paths::REMOVED, &message)
}

fn write_mark(directory: &Path, name: &str, message: &str) -> io::Result<()> {
    let path = directory.join(name);
    if path.exists() {
        return Ok(());
    }
    durable_file::replace_public(&path, message.as_bytes())
}

/// Exits because this node's data was rolled back to an older copy. A marker file is written first, so that
/// the node also refuses to start while the servers that noticed the rollback are down.
pub fn put_back(message: &dyn Display) -> ! {
    let mark = |node: &ThisNode| write_mark(&node.directory, paths::PUT_BACK, &format!("{message}\n"));
    if let Some(Err(error)) = NODE.get().map(mark) {
        tracing::warn!(%error, "mark not written");
    }
    end(EXIT_CONFIG, &message.to_string())
}

/// Exits because this node is a copy of a server that still runs. No marker file is written, because the
/// operator may stop the original and move the server here.
pub fn cloned(message: &dyn Display) -> ! {
    end(EXIT_CONFIG, &message.to_string())
}

/// Writes a marker file that says why the data is damaged, for the shell's `rescue` command. The marker does
/// not block the next start, because the operator may have restored an image of the data.
pub fn mark_damaged(directory: &Path, reason: &dyn Display) {
    let message = reason.to_string().replace('\n', " ") + "\n";
    if let Err(error) = durable_file::replace_public(&directory.join(paths::DAMAGED), message.as_bytes()) {
        tracing::warn!(%error, "mark not written");
    }
}

/// Exits because the state store or the log failed.
pub fn disk(error: &dyn Display) -> ! {
    end(EXIT_DISK, &format!("disk error, exiting: {error}"))
}

/// Exits because the Raft library has stopped a group with an error.
pub fn group(group: GroupId, error: &dyn Display, has_panicked: bool) -> ! {
    let status = if has_panicked { EXIT_BUG } else { EXIT_DISK };
    end(status, &format!("group {group} failed, exiting: {error}"))
}
