//! Writes the settings and the secrets of a backup node. They have no step of their own, because plans are
//! printed and saved.
//!
//! *Invariant:* they are written before `node.yaml`, so a node whose configuration is up to date has them.

use dkc_cluster::backup_node::{SECRETS_FILE, SETTINGS_FILE};
use dkc_inventory::backup_node::BackupNode;
use dkc_platform::durable_file::PRIVATE_MODE;

use super::StepError;
use super::host::HostStep;
use crate::local::store::Store;

impl HostStep<'_> {
    /// Returns the record of this step's node, if that is a backup node.
    pub(super) fn backup_node(&self) -> Option<BackupNode> {
        self.inventory.as_backup_node(self.step.node.as_ref()?)
    }

    /// Does nothing for other nodes. If this machine lacks the secrets, the node keeps its own.
    pub(super) async fn write_backup_files(&self) -> Result<(), StepError> {
        let (Some(record), Some(dir)) = (self.backup_node(), self.action.node_dir()) else { return Ok(()) };
        let store = Store::at(self.authority_dir.with_file_name(""));
        let secrets =
            store.backup_secrets(&record).map_err(|error| StepError::Refused(error.what.clone()))?;
        if let Some(secrets) = secrets {
            let text = serde_yaml::to_string(&secrets).expect("secrets are plain data");
            self.write_in(dir, SECRETS_FILE, &text, PRIVATE_MODE).await?;
        }
        let text = serde_yaml::to_string(&record.settings).expect("settings are plain data");
        self.write_in(dir, SETTINGS_FILE, &text, PRIVATE_MODE).await
    }
}
