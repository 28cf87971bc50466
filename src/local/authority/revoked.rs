//! Keeps a copy of a cluster's revocations beside its authority. The authority and its certificates outlive
//! `destroy`, so a cluster that is created again must get the revocations too.
//!
//! Each revocation has its own file, `revoked/<uuid>`, so concurrent shells cannot lose each other's entries.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dkc_base::ids::{ClusterName, NodeUuid};
use dkc_cluster::meta::RevokedSlave;
use dkc_platform::durable_file;

use super::{AuthorityError, cannot, read, write_atomically};

pub(super) type Revocations = BTreeMap<NodeUuid, RevokedSlave>;

fn directory(root: &Path, cluster: &str) -> PathBuf {
    root.join(cluster).join("revoked")
}

/// Creates the directory with the mode of its parent, because a group of operators may share the authority.
fn create_directory(dir: &Path) -> std::io::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    durable_file::create_private_directory(dir)?;
    std::fs::set_permissions(dir, dir.join("..").metadata()?.permissions())
}

/// Adds these revocations to the copy.
pub(crate) fn save_revocations(
    root: &Path,
    cluster: &str,
    revoked: &Revocations,
) -> Result<(), AuthorityError> {
    let dir = directory(root, cluster);
    for (uuid, slave) in revoked {
        let path = dir.join(uuid.to_string());
        if !path.exists() {
            create_directory(&dir).map_err(cannot("make", &dir))?;
            let text = serde_json::to_string(slave).expect("a revocation is plain data");
            write_atomically(&path, &text, 0o644)?;
        }
    }
    Ok(())
}

/// Reads the copy. A damaged entry is an error, because skipping it would admit a revoked slave.
pub(crate) fn saved_revocations(root: &Path, cluster: &ClusterName) -> Result<Revocations, AuthorityError> {
    let (dir, mut revoked) = (directory(root, cluster.as_str()), Revocations::new());
    let entries = match std::fs::read_dir(&dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(revoked),
        entries => entries.map_err(cannot("read", &dir))?,
    };
    for entry in entries {
        let entry = entry.map_err(cannot("read", &dir))?;
        // An interrupted write leaves a file with another name.
        let Ok(uuid) = entry.file_name().to_string_lossy().parse::<NodeUuid>() else { continue };
        let path = entry.path();
        let slave = serde_json::from_str::<RevokedSlave>(&read(&path)?).map_err(std::io::Error::from);
        revoked.insert(uuid, slave.map_err(cannot("read", &path))?);
    }
    Ok(revoked)
}
