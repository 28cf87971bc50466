//! Reads and writes `manifest.json`, which describes a backup. The file has one line of JSON, and a second
//! line with the SHA-256 of the first. Existing fields never change. Later releases only add fields.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterId, ClusterName, Namespace, RingVersion};
use dkc_base::ordering::Gather;
use dkc_inventory::model::{Inventory, Overrides};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::chunk::Chunk;
use super::store::{self, Store};
use super::{ArchiveError, MANIFEST};

/// Maximum size of a manifest. Each chunk takes about 300 bytes.
const MANIFEST_MAX_BYTES: u64 = 256 * 1024 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    pub cluster: ClusterName,
    pub cluster_id: ClusterId,
    /// The release of the shell that wrote the backup.
    pub release: String,
    /// The id of the operation that wrote the backup, so that a resumed operation recognises its own work.
    pub operation: String,
    pub servers: u32,
    pub ring_version: RingVersion,
    /// The time of the consistent snapshot, in milliseconds since the Unix epoch.
    pub taken_at_ms: u64,
    /// Set for a backup made by `recover`: descriptions of the data that may be missing. The tablets of such
    /// a backup are from different times, and `taken_at_ms` is the latest of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovered: Vec<String>,
    /// The public keys to which the chunks are encrypted. If the list is empty, they are unencrypted. The
    /// manifest itself is never encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encrypted_to: Vec<String>,
    /// The name of the parent, if this is an incremental backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The cluster's parameters that were set in the inventory. Backups of earlier releases have `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters: Option<Overrides>,
    /// The snapshot's position in the change feed, from which a continuous backup can continue it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// Whether the backup undoes a restore into a live cluster. Its expired records then delete their keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undo: bool,
    /// The cluster's latest bootstrap, if the shell that wrote the backup knew of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<Bootstrap>,
    /// The chunks, in the order in which they are restored.
    pub chunks: Vec<Chunk>,
}

/// The operation that created a cluster's ring. The cluster has no data from before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    pub operation: String,
    /// The end of the operation, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

#[derive(Deserialize)]
struct OnlyFormat {
    format: u32,
}

#[derive(Serialize, Deserialize)]
struct Seal {
    sha256: String,
}

/// A parameter that backups omit, because its command line may contain a secret and the manifest is never
/// encrypted.
const UNRECORDED_PARAMETER: &str = "before_start_command";

impl Manifest {
    /// The newest format version. Increase it when an older reader would misread a new backup. Version 2
    /// added encrypted chunks, and version 3 added chunks that are reused from another backup.
    pub const FORMAT: u32 = 3;
    const FORMAT_ENCRYPTED: u32 = 2;
    /// The format version that all releases can read.
    const FORMAT_PLAIN: u32 = 1;

    /// Returns the lowest format version that supports the features that a backup uses.
    pub fn format_of(encrypted_to: &[String], parent: Option<&str>) -> u32 {
        match (encrypted_to, parent) {
            (_, Some(_)) => Manifest::FORMAT,
            ([], None) => Manifest::FORMAT_PLAIN,
            _ => Manifest::FORMAT_ENCRYPTED,
        }
    }

    /// Returns the parameters that a backup of this cluster records.
    pub fn parameters_of(inventory: &Inventory, cluster: &ClusterName) -> Option<Overrides> {
        let mut parameters = inventory.overrides_of(inventory.clusters.get(cluster)?);
        parameters.remove(UNRECORDED_PARAMETER);
        Some(parameters)
    }

    /// Returns an empty manifest for a backup that a restore derives from this one. Like the backup of a
    /// recovery, it is never pruned and never becomes a parent.
    pub fn derived(
        &self,
        name: &str,
        description: String,
        operation: &str,
        encrypt_to: &[String],
    ) -> Manifest {
        Manifest {
            format: Manifest::format_of(encrypt_to, None),
            encrypted_to: encrypt_to.to_vec(),
            name: name.into(),
            description,
            operation: operation.into(),
            ring_version: RingVersion(0),
            recovered: Vec::new(),
            parent: None,
            position: None,
            is_undo: false,
            bootstrap: None,
            chunks: Vec::new(),
            ..self.clone()
        }
    }

    pub fn read(store: &dyn Store) -> Result<Manifest, ArchiveError> {
        Manifest::read_in(store, "")
    }

    /// Reads the manifest in a folder of the store. `folder` is empty or ends with a slash.
    pub(crate) fn read_in(store: &dyn Store, folder: &str) -> Result<Manifest, ArchiveError> {
        let file = format!("{folder}{MANIFEST}");
        let path = store.path(&file);
        let damaged = |why: String| ArchiveError::Damaged { path: path.clone(), why };
        let bytes = store::read_small(store, &file, MANIFEST_MAX_BYTES)?;
        let bytes =
            bytes.ok_or_else(|| ArchiveError::NoBackup { path: store.path(folder.trim_end_matches('/')) })?;
        let text = String::from_utf8(bytes).map_err(|_| damaged("it is not text".into()))?;
        let (line, seal) = text.split_once('\n').ok_or_else(|| damaged("it is cut short".into()))?;
        if let Ok(OnlyFormat { format }) = serde_json::from_str(line)
            && format > Manifest::FORMAT
        {
            return Err(ArchiveError::Newer { path: path.clone(), format });
        }
        let seal: Seal =
            serde_json::from_str(seal).map_err(|_| damaged("its second line is not a checksum".into()))?;
        if seal.sha256 != digest(line) {
            return Err(damaged("its checksum is wrong".into()));
        }
        let manifest: Manifest = serde_json::from_str(line).map_err(|error| damaged(error.to_string()))?;
        match manifest.chunks.iter().find(|chunk| !chunk.is_name_sound()) {
            Some(chunk) => Err(damaged(format!("'{}' is not the name of a chunk", chunk.file))),
            None => Ok(manifest),
        }
    }

    /// Writes the manifest durably. The caller must still sync the entry of the backup's directory in its
    /// parent.
    pub fn write(&self, store: &dyn Store) -> Result<(), ArchiveError> {
        let line = json(self);
        let text = format!("{line}\n{}\n", json(&Seal { sha256: digest(&line) }));
        store.replace(MANIFEST, text.as_bytes())
    }

    /// Returns the number of records without the layout record, which even an empty cluster may have.
    pub fn records(&self) -> u64 {
        let chunks = self.chunks.iter().filter(|chunk| chunk.namespace.as_str() != dkc_kv::layout::RECORDS);
        chunks.map(|chunk| chunk.records).sum()
    }

    /// Returns whether the backup was salvaged from stopped servers. Such a backup cannot be taken again.
    pub fn is_recovery(&self) -> bool {
        !self.recovered.is_empty() || self.ring_version == RingVersion(0)
    }

    /// Returns whether the tablets are from different moments. `restore --at` also lists missing keys in
    /// `recovered`, but its backup is from one moment, and records its own name as the operation.
    pub(crate) fn has_several_moments(&self) -> bool {
        !self.recovered.is_empty() && self.operation != self.name
    }

    /// Returns the size of the backup's own chunks, without the reused ones.
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().filter(|chunk| chunk.kept.is_none()).map(|chunk| chunk.bytes).sum()
    }

    /// Returns the earlier backups whose chunks this backup reuses.
    pub fn needs(&self) -> BTreeSet<&str> {
        self.chunks.iter().filter_map(|chunk| Some(chunk.kept.as_ref()?.of.as_str())).gather()
    }

    pub fn namespaces(&self) -> BTreeSet<Namespace> {
        self.chunks.iter().map(|chunk| chunk.namespace.clone()).gather()
    }

    /// Returns the SHA-256 of the manifest, which identifies the backup's content.
    pub fn digest(&self) -> String {
        digest(&json(self))
    }
}

fn json(value: &impl Serialize) -> String {
    // Serialising these types cannot fail.
    serde_json::to_string(value).unwrap_or_default()
}

fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text.as_bytes()))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use super::*;

    pub(crate) fn manifest() -> Manifest {
        let chunk = |file: &str, keys, expiring| Chunk {
            file: file.into(),
            tablet: dkc_base::ids::TabletId(0),
            namespace: "default".parse().unwrap(),
            records: 5,
            keys,
            expiring,
            bytes: 70,
            sha256: "00".into(),
            kept: None,
        };
        Manifest {
            format: Manifest::format_of(&[], None),
            name: "n".into(),
            description: String::new(),
            cluster: "c0".parse().unwrap(),
            cluster_id: "11111111-2222-4333-8444-555555555555".parse().unwrap(),
            release: "0.1.0".into(),
            operation: "op-00000001".into(),
            servers: 3,
            ring_version: RingVersion(2),
            taken_at_ms: 9,
            recovered: Vec::new(),
            encrypted_to: Vec::new(),
            parent: None,
            parameters: Some([("quotas".into(), "a:1GB:lru".parse().unwrap())].into()),
            position: None,
            is_undo: false,
            bootstrap: None,
            chunks: vec![chunk("00000-00000.jsonl.zst", 4, 1), chunk("00000-00001.jsonl.zst", 3, 0)],
        }
    }

    #[test]
    fn the_layout_record_is_not_counted() {
        let mut manifest = manifest();
        manifest.chunks[0].namespace = dkc_kv::layout::records().clone();
        assert_eq!(manifest.records(), 5);
    }

    #[test]
    fn a_manifest_reads_back_as_written_and_a_changed_one_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(MANIFEST);
        let store = super::super::BackupLocation::Directory(directory.path().into()).open().unwrap();
        assert!(matches!(Manifest::read(&*store), Err(ArchiveError::NoBackup { .. })));
        let written = manifest();
        written.write(&*store).unwrap();
        let read = Manifest::read(&*store).unwrap();
        assert_eq!(read, written);
        assert_eq!((read.records(), read.bytes()), (10, 140));
        let text = fs::read_to_string(&path).unwrap();
        let check = |text: String, want: &str| {
            fs::write(&path, text).unwrap();
            let error = Manifest::read(&*store).unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        };
        check(text.replace("\"records\":5", "\"records\":4"), "its checksum is wrong");
        check(text.replace("\"format\":1", "\"format\":4"), "newer release");
        check(text.lines().next().unwrap().into(), "cut short");
        check(format!("{}\n", text.lines().next().unwrap()), "not a checksum");
        check(text[..40].into(), "cut short");
        let mut other = manifest();
        other.chunks[0].file = "../../etc/passwd".into();
        other.write(&*store).unwrap();
        let error = Manifest::read(&*store).unwrap_err().to_string();
        assert!(error.contains("is not the name of a chunk"), "{error}");
    }
}
