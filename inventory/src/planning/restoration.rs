//! Describes the backup that a restore reads, and the records that it selects.

use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

/// The location of a backup, and the selection of records to restore from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Whether the Redis databases 1 to 15 of `namespace` are restored too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_databases: bool,
    /// The prefixes of the keys to restore. An empty list selects all keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// The file with the key of an encrypted backup. A plan never contains the key itself.
    #[serde(default)]
    pub identity: Option<String>,
}

/// The slots that a recovery reads from a backup, because no remaining server has newer data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewerSlots {
    /// The whole backup.
    pub from: Restoration,
    /// The time of the backup's data, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The slots to read.
    pub slots: Vec<dkc_cluster::salvage::SlotRange>,
}

/// A restore into a cluster that is in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveRestoration {
    /// The backup, and the selected namespace and prefixes.
    pub from: Restoration,
    /// The keys that are selected besides those with the prefixes.
    pub keys: Vec<String>,
    /// The namespace into which the selected namespace is restored, if it is another one.
    pub as_namespace: Option<Namespace>,
    /// The time of the plan, in milliseconds since the Unix epoch. Records that had expired are left out.
    pub planned_at_ms: u64,
}

impl LiveRestoration {
    /// Returns prefixes that select at least the wanted keys.
    pub fn keys_and_prefixes(&self) -> Vec<String> {
        [&self.keys[..], &self.from.prefixes].concat()
    }

    /// Returns whether a key of a selected namespace is wanted.
    pub fn has(&self, key: &[u8]) -> bool {
        self.keys.is_empty() && self.from.prefixes.is_empty()
            || self.keys.iter().any(|wanted| wanted.as_bytes() == key)
            || self.from.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Returns whether a record with this expiry time had expired when the plan was made.
    pub fn has_expired(&self, expires_at_ms: Option<u64>) -> bool {
        expires_at_ms.is_some_and(|at_ms| at_ms <= self.planned_at_ms)
    }

    /// Returns the namespace into which a namespace of the backup is restored.
    pub fn target_of(&self, namespace: &Namespace) -> Namespace {
        let Some((other, own)) = self.as_namespace.as_ref().zip(self.from.namespace.as_ref()) else {
            return namespace.clone();
        };
        match namespace.number_in(own) {
            Some(number) => other.database(number).expect("the plan has checked the length of the name"),
            None => other.settings(),
        }
    }
}

impl Restoration {
    /// Returns whether both select the same records of the same backup, even if the backup or key file has
    /// moved.
    pub(super) fn is_same(&self, other: &Restoration) -> bool {
        (&self.digest, &self.namespace, &self.prefixes) == (&other.digest, &other.namespace, &other.prefixes)
            && self.has_databases == other.has_databases
    }
}
