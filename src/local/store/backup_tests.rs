//! Remembers the result of each cluster's last `backup test`. Each cluster has a file of its own, so tests
//! of different clusters need no lock.

use std::path::PathBuf;

use dkc_base::ids::{ClusterId, ClusterName};
use serde::{Deserialize, Serialize};

use super::{Store, files};
use crate::errors::CommandError;

const DIRECTORY: &str = "backup-tests";

/// The result of one `backup test`. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupTest {
    pub backup: String,
    pub place: String,
    pub cluster: ClusterName,
    pub cluster_id: ClusterId,
    /// The time of the backup's snapshot.
    pub taken_at_ms: u64,
    pub tested_at_ms: u64,
    /// The reason why the test failed, or `None` if it passed.
    pub failure: Option<String>,
}

impl Store {
    pub(crate) fn note_backup_test(&self, test: &BackupTest) -> Result<(), CommandError> {
        let text = serde_json::to_string(test).map_err(|error| CommandError::bug(error.to_string()))?;
        self.keep_out_of_git(DIRECTORY)?;
        files::replace(&self.backup_test_file(test.cluster_id), &format!("{text}\n"))
    }

    /// Returns `None` if no backup of the cluster was tested. A damaged record proves nothing, so it counts
    /// as missing.
    pub(crate) fn last_backup_test(&self, cluster: ClusterId) -> Result<Option<BackupTest>, CommandError> {
        Ok(files::read(&self.backup_test_file(cluster))?.and_then(|text| serde_json::from_str(&text).ok()))
    }

    fn backup_test_file(&self, cluster: ClusterId) -> PathBuf {
        self.dir.join(DIRECTORY).join(format!("{cluster}.json"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_test_replaces_the_passed_test_of_the_same_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::at(directory.path().into());
        let [own, other] = [1, 2].map(|id| ClusterId(uuid::Uuid::from_u128(id)));
        for failure in [None, Some("damaged".to_owned())] {
            let test = BackupTest {
                backup: "nightly".into(),
                place: "/backups".into(),
                cluster: "c0".parse().unwrap(),
                cluster_id: own,
                taken_at_ms: 1,
                tested_at_ms: 2,
                failure,
            };
            store.note_backup_test(&test).unwrap();
            assert_eq!(store.last_backup_test(own).unwrap(), Some(test));
        }
        assert_eq!(store.last_backup_test(other).unwrap(), None);
        std::fs::write(store.backup_test_file(own), "{").unwrap();
        assert_eq!(store.last_backup_test(own).unwrap(), None);
    }
}
