//! Keeps the secrets of backup nodes beside the inventory, so that a node can leave a lost host.
//!
//! *Invariant:* a file belongs to one revision of a node's record. An operator with older secrets has none,
//! and cannot overwrite the newer ones on the host.

use std::path::PathBuf;

use dkc_base::ids::ClusterName;
use dkc_cluster::backup_node::Secrets;
use dkc_inventory::backup_node::BackupNode;

use super::{Store, files};
use crate::errors::CommandError;

const DIRECTORY: &str = "backup-secrets";

impl Store {
    fn backup_secrets_dir(&self, cluster: &ClusterName) -> PathBuf {
        self.dir.join(DIRECTORY).join(cluster.as_str())
    }

    fn backup_secrets_file(&self, record: &BackupNode) -> PathBuf {
        self.backup_secrets_dir(&record.cluster).join(format!("{}.yaml", record.revision))
    }

    pub(crate) fn backup_secrets(&self, record: &BackupNode) -> Result<Option<Secrets>, CommandError> {
        let path = self.backup_secrets_file(record);
        // The parser's message could quote a secret.
        let invalid = |_| {
            files::unreadable(&path, &std::io::Error::other("it is damaged"))
                .next("delete the file, and the node keeps its own copy")
        };
        files::read(&path)?.map(|text| serde_yaml::from_str::<Secrets>(&text)).transpose().map_err(invalid)
    }

    pub(crate) fn save_backup_secrets(
        &self,
        record: &BackupNode,
        secrets: &Secrets,
    ) -> Result<(), CommandError> {
        let text = serde_yaml::to_string(secrets).map_err(|error| CommandError::bug(error.to_string()))?;
        self.keep_out_of_git(DIRECTORY)?;
        files::make_private_dir(&self.backup_secrets_dir(&record.cluster))?;
        files::replace(&self.backup_secrets_file(record), &text)
    }

    /// Deletes the secrets of a cluster, except for the revision of `kept`.
    pub(crate) fn prune_backup_secrets(
        &self,
        cluster: &ClusterName,
        kept: Option<&BackupNode>,
    ) -> Result<(), CommandError> {
        let kept = kept.map(|record| self.backup_secrets_file(record));
        for entry in std::fs::read_dir(self.backup_secrets_dir(cluster)).into_iter().flatten().flatten() {
            let path = entry.path();
            if Some(&path) != kept.as_ref() {
                std::fs::remove_file(&path).map_err(|error| files::cannot("delete", &path, &error))?;
            }
        }
        Ok(())
    }
}
