//! Saves the Sentinels or cluster nodes that a pair has discovered. After a restart, the configured one may
//! be down, or may have missed a failover and name a former primary that lacks the keys.
//!
//! *Invariant:* the files are optional, and one is read only for the pair and the upstream that it was
//! written for.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use dkc_base::ids::NodeAddress;
use dkc_cluster::config::Pair;
use dkc_platform::durable_file::{self, PUBLIC_MODE};
use dkc_platform::worker;

const FILE_PREFIX: &str = "upstream-";

/// The file of one pair, and the addresses that it has.
pub(super) struct SavedNodes {
    path: PathBuf,
    pub addresses: BTreeSet<NodeAddress>,
}

/// Returns the name of a pair's file, or `None` if the pair has no upstream.
fn file_name(pair: &Pair) -> Option<String> {
    let access = pair.upstream_access.as_deref().map(|it| (&it.sentinel, &it.seeds));
    let identity = serde_json::to_vec(&(&pair.listen, &pair.upstream.as_ref()?.address, access)).ok()?;
    Some(format!("{FILE_PREFIX}{}.json", dkc_script::digest(&identity).escape_ascii()))
}

impl SavedNodes {
    /// Reads the pair's file in the slave's data directory. A missing or damaged file has no addresses.
    pub(crate) fn load(data: &Path, pair: &Pair) -> SavedNodes {
        let path = data.join(file_name(pair).unwrap_or_default());
        let addresses = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        SavedNodes { path, addresses: addresses.unwrap_or_default() }
    }

    /// Writes the file if the addresses have changed. After a failure, the next call tries again.
    pub(crate) async fn update(&mut self, addresses: BTreeSet<NodeAddress>) {
        if addresses == self.addresses {
            return;
        }
        let (path, content) = (self.path.clone(), addresses.clone());
        let written = tokio::task::spawn_blocking(move || -> io::Result<()> {
            path.parent().map(std::fs::create_dir_all).transpose()?;
            durable_file::replace(&path, &serde_json::to_vec(&content)?, PUBLIC_MODE)
        });
        match written.await {
            Ok(Err(error)) => worker::failed!(warn, %error, "the nodes of the upstream are not saved"),
            _ => self.addresses = addresses,
        }
    }
}

/// Deletes the files that none of these pairs uses. Their addresses may belong to another Redis by the time
/// that such an upstream is configured again.
pub(crate) fn forget_removed_upstreams(data: &Path, pairs: &[Pair]) {
    let used: Vec<String> = pairs.iter().filter_map(file_name).collect();
    for file in std::fs::read_dir(data).into_iter().flatten().flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with(FILE_PREFIX)
            && !used.contains(&name)
            && let Err(error) = std::fs::remove_file(file.path())
        {
            tracing::warn!(file = name, %error, "the nodes of a removed upstream are not deleted");
        }
    }
}
