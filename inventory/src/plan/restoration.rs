//! Describes the backup that a restore reads, and the records that it selects.

use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

/// The location of a backup, and the selection of records to restore from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoration {
    /// The backup's directory, or its location in a bucket.
    pub directory: String,
    /// The digest of the backup's manifest. The restore fails if it finds a different backup at that
    /// location.
    pub digest: String,
    /// The number of records to store.
    pub records: u64,
    /// The only namespace to restore. `None` restores all namespaces.
    pub namespace: Option<Namespace>,
    /// The prefixes of the keys to restore. An empty list selects all keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// The file with the key of an encrypted backup. A plan never contains the key itself.
    #[serde(default)]
    pub identity: Option<String>,
}

impl Restoration {
    /// Returns whether both select the same records of the same backup, even if the backup or key file has
    /// moved.
    pub(super) fn is_same(&self, other: &Restoration) -> bool {
        (&self.digest, &self.namespace, &self.prefixes) == (&other.digest, &other.namespace, &other.prefixes)
    }
}
