//! Keeps running operations apart. Each one *claims* what it changes, and is refused if another one has
//! claimed the same.
//!
//! *Invariant:* an operation's claims are one file in `running/`, on which its process holds an `flock`. The
//! kernel releases it when the process ends, and a file without a lock claims nothing.
//!
//! *Invariant:* claims are read and written only under the directory's lock, `running/.lock`, so two
//! operations never get the same claim.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_inventory::model::{Host, Inventory, NodeName};
use dkc_platform::durable_file::if_exists;
use dkc_platform::retry::Retry;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::owner::Owner;
use super::{Store, files};
use crate::errors::{CommandError, codes, remedy};

const RUNNING_DIR: &str = "running";
/// The longest wait for the directory's lock. Its holder only reads a few small files.
const DIRECTORY_WAIT_MAX: Duration = Duration::from_secs(5);
const DIRECTORY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Something that only one operation at a time may change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Claim {
    /// A cluster's members, files and fault tolerance, and its part of the inventory.
    Cluster(ClusterName),
    /// A node's process.
    Node(NodeName),
    /// The right to promote a cluster together with its primary.
    PlannedPromotion(ClusterName),
    /// The right to promote a cluster by force. It is separate, because it must overrule a planned promotion.
    ForcedPromotion(ClusterName),
    /// The directory of a backup that is being written.
    Backup(String),
    /// The journal of the operation with this id.
    Journal(String),
}

impl Claim {
    /// Returns whether the claim is on a part of a cluster, rather than on the operation's own files.
    pub(crate) fn is_on_cluster(&self) -> bool {
        !matches!(self, Claim::Backup(_) | Claim::Journal(_))
    }

    fn subject(&self) -> String {
        match self {
            Claim::Cluster(cluster) => cluster.to_string(),
            Claim::Node(node) => node.spoken(),
            Claim::PlannedPromotion(cluster) | Claim::ForcedPromotion(cluster) => {
                format!("the role of {cluster}")
            }
            Claim::Backup(directory) => directory.clone(),
            Claim::Journal(operation) => operation.clone(),
        }
    }
}

/// The content of an operation's file.
#[derive(Serialize, Deserialize)]
struct RunningOperation {
    owner: Owner,
    claims: BTreeSet<Claim>,
}

impl RunningOperation {
    fn is_on_cluster(&self) -> bool {
        self.claims.iter().any(Claim::is_on_cluster)
    }

    fn refusal(&self, claim: &Claim) -> CommandError {
        let message = format!("another operation is working on {}", claim.subject());
        CommandError::unchanged(&codes::LOCK_HELD, message)
            .cause(self.owner.to_string())
            .next(remedy::repeat(
                "wait until it finishes, then run the command again     (details: lock show)",
            ))
            .also(format!(
                "if you cannot wait, interrupt it with Ctrl-C or kill {}, and resume it later",
                self.owner.process
            ))
    }
}

/// The claims of this process's operation. Dropping the value releases them.
pub(crate) struct HeldClaims {
    store: Store,
    path: PathBuf,
    file: Flock<File>,
    running: RunningOperation,
}

impl HeldClaims {
    /// Releases the claims on clusters, and keeps those on the operation's own files.
    pub(crate) fn release_clusters(&mut self) -> Result<(), CommandError> {
        let _directory = self.store.lock_running()?;
        self.running.claims.retain(|claim| !claim.is_on_cluster());
        self.write()
    }

    /// Returns whether `lock break` has taken the claims away.
    pub(crate) fn is_broken(&self) -> bool {
        !self.path.exists()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn write(&mut self) -> Result<(), CommandError> {
        let text = serde_json::to_string(&self.running).expect("claims are plain data");
        let file = &mut *self.file;
        let written =
            file.set_len(0).and_then(|()| file.rewind()).and_then(|()| file.write_all(text.as_bytes()));
        written.map_err(|e| files::cannot("write", &self.path, &e))
    }
}

impl Drop for HeldClaims {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Store {
    /// Takes the claims, or fails with an error that names the operation that has one of them. `text` is the
    /// redacted command line.
    pub(crate) fn claim(&self, claims: BTreeSet<Claim>, text: &str) -> Result<HeldClaims, CommandError> {
        let _directory = self.lock_running()?;
        for (_, other) in self.read_running()? {
            if let Some(claim) = other.claims.intersection(&claims).next() {
                return Err(other.refusal(claim));
            }
        }
        let path = self.running_dir().join(uuid::Uuid::new_v4().simple().to_string());
        let failed = |e: std::io::Error| files::cannot("lock", &path, &e);
        let file = files::open_private(&path).map_err(failed)?;
        let file = Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, e)| failed(e.into()))?;
        let running = RunningOperation { owner: Owner::this_process(text), claims };
        let mut held = HeldClaims { store: self.clone(), path, file, running };
        held.write()?;
        Ok(held)
    }

    /// Returns the owners of the operations that have a claim on a cluster.
    pub(crate) fn claim_owners(&self) -> Result<Vec<Owner>, CommandError> {
        let running = self.running_operations()?.into_iter().filter(|(_, running)| running.is_on_cluster());
        Ok(running.map(|(_, running)| running.owner).collect())
    }

    /// Takes the claims away from the operations that [`Store::claim_owners`] lists.
    pub(super) fn break_claims(&self) -> Result<(), CommandError> {
        for (path, _) in self.running_operations()?.into_iter().filter(|(_, running)| running.is_on_cluster())
        {
            if_exists(std::fs::remove_file(&path)).map_err(|e| files::cannot("remove", &path, &e))?;
        }
        Ok(())
    }

    /// Refuses an edit of the inventory that concerns a claimed cluster. `own` is the file of the caller's
    /// claims.
    pub(super) fn check_unclaimed(
        &self,
        before: &Inventory,
        after: &Inventory,
        own: Option<&Path>,
    ) -> Result<(), CommandError> {
        for (_, other) in
            self.running_operations()?.into_iter().filter(|(path, _)| Some(path.as_path()) != own)
        {
            let is_edited = |claim: &&Claim| matches!(claim, Claim::Cluster(name) if !is_same_cluster(before, after, name));
            if let Some(claim) = other.claims.iter().find(is_edited) {
                return Err(other.refusal(claim));
            }
        }
        Ok(())
    }

    fn running_dir(&self) -> PathBuf {
        self.dir().join(RUNNING_DIR)
    }

    fn running_operations(&self) -> Result<Vec<(PathBuf, RunningOperation)>, CommandError> {
        if !self.running_dir().is_dir() {
            return Ok(Vec::new());
        }
        let _directory = self.lock_running()?;
        self.read_running()
    }

    fn lock_running(&self) -> Result<Flock<File>, CommandError> {
        let dir = self.running_dir();
        files::make_private_dir(&dir)?;
        let failed = |e: std::io::Error| files::cannot("lock", &dir, &e);
        let mut file = files::open_private(&dir.join(".lock")).map_err(failed)?;
        let mut retry = Retry::within(DIRECTORY_WAIT_MAX, DIRECTORY_POLL_INTERVAL);
        loop {
            file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(locked) => return Ok(locked),
                Err((file, Errno::EWOULDBLOCK)) if retry.pause_blocking() => file,
                Err((_, errno)) => return Err(failed(errno.into())),
            };
        }
    }

    /// Reads the claim files of running operations, and removes the files of processes that have ended. The
    /// caller must hold the directory's lock.
    fn read_running(&self) -> Result<Vec<(PathBuf, RunningOperation)>, CommandError> {
        let dir = self.running_dir();
        let entries = std::fs::read_dir(&dir).map_err(|e| files::unreadable(&dir, &e))?;
        let mut found = Vec::new();
        for entry in entries.flatten().filter(|entry| !entry.file_name().to_string_lossy().starts_with('.')) {
            let path = entry.path();
            // The operation may have ended since the directory was read.
            let Ok(file) = File::open(&path) else { continue };
            match Flock::lock(file, FlockArg::LockSharedNonblock) {
                Ok(_free) => drop(std::fs::remove_file(&path)),
                Err((file, _)) => {
                    let running = serde_json::from_reader(std::io::BufReader::new(file));
                    found.extend(running.ok().map(|running| (path, running)));
                }
            }
        }
        Ok(found)
    }
}

/// Returns whether two inventories agree on a cluster's entry, parameters, slaves and hosts. Host keys,
/// machine ids and groups do not count, because they do not affect a plan.
fn is_same_cluster(one: &Inventory, other: &Inventory, name: &ClusterName) -> bool {
    let part = |inventory: &Inventory| {
        let cluster = inventory.clusters.get(name).cloned();
        let group = cluster.as_ref().and_then(|item| inventory.configs.get(item.config.as_ref()?)).cloned();
        let mut slaves = inventory.slaves.clone();
        slaves.retain(|_, slave| slave.cluster == *name);
        let host = |node: &NodeName| {
            let host = inventory.host(&inventory.host_of(node)?)?.into_owned();
            Some(Host { host_key: Vec::new(), group: Vec::new(), machine_id: None, ..host })
        };
        (cluster, group, slaves, inventory.nodes_of(name).iter().map(host).collect::<Vec<_>>())
    };
    part(one) == part(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(name: &str) -> BTreeSet<Claim> {
        BTreeSet::from([Claim::Cluster(name.parse().unwrap())])
    }

    #[test]
    fn a_claim_excludes_only_the_same_claim_and_ends_with_its_process() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().into());
        let mut grow = store.claim(cluster("c0"), "grow -n c0").unwrap();
        let error = store.claim(cluster("c0"), "stop cluster -n c0").err().unwrap();
        assert!(error.what.ends_with("working on c0") && error.cause[0].ends_with(": grow -n c0"), "{error}");
        drop(store.claim(cluster("c1"), "stop cluster -n c1").unwrap());
        assert_eq!(store.claim_owners().unwrap().len(), 1);

        // A killed process leaves such a file without a lock.
        let left = store.running_dir().join("left");
        std::fs::copy(grow.path(), &left).unwrap();
        grow.release_clusters().unwrap();
        let stop = store.claim(cluster("c0"), "stop cluster -n c0").unwrap();
        assert!(!left.exists());
        store.break_claims().unwrap();
        assert!(stop.is_broken() && !grow.is_broken());
    }
}
