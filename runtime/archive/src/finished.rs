//! Reads and verifies a finished backup.
//!
//! *Invariant:* an encrypted backup returns no record until it has been unlocked with the private key of one
//! of its recipients.

use std::collections::BTreeMap;
use std::path::Path;

use super::blocks::Blocks;
use super::chunk::{self, ChunkReader};
use super::reused_records::Runs;
use super::seal::Identities;
use super::store::{self, Store};
use super::{ArchiveError, BackupLocation, Chunk, Manifest, Pieces, RecordCounts, Selection};

/// Maximum size of a digest file. It is always smaller than its uncompressed chunk.
const BLOCKS_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// A finished backup that is open for reading.
pub struct Backup {
    place: BackupLocation,
    store: Box<dyn Store>,
    /// The earlier backups whose chunks this backup reuses, by name.
    others: BTreeMap<String, Box<dyn Store>>,
    pub manifest: Manifest,
    identities: Option<Identities>,
}

impl Backup {
    /// Opens a backup and reads its manifest. The chunks are not checked yet.
    pub fn open(place: &BackupLocation) -> Result<Backup, ArchiveError> {
        let store = place.open()?;
        let manifest = Manifest::read(&*store)?;
        let other = |name: String| Ok((name.clone(), place.beside(&name).open()?));
        let others = manifest
            .needs()
            .into_iter()
            .map(str::to_owned)
            .map(other)
            .collect::<Result<_, ArchiveError>>()?;
        Ok(Backup { place: place.clone(), store, others, manifest, identities: None })
    }

    /// Returns the store that holds the chunk's file.
    fn store_of(&self, chunk: &Chunk) -> &dyn Store {
        let other = chunk.kept.as_ref().and_then(|kept| self.others.get(&kept.of));
        &**other.unwrap_or(&self.store)
    }

    /// Returns which records of the chunk's file belong to this backup. `None` means all.
    pub(super) fn runs(&self, chunk: &Chunk) -> Result<Option<Runs>, ArchiveError> {
        let runs = chunk.kept.as_ref().and_then(|kept| kept.runs.as_ref());
        runs.map(|runs| Runs::read(&*self.store, runs)).transpose()
    }

    /// Marks a chunk's file, so that the backups that need it are no longer offered.
    pub(super) fn mark_damaged(&self, chunk: &Chunk) -> Result<(), ArchiveError> {
        let store = self.store_of(chunk);
        store.read(&chunk.file)?.map_or(Ok(()), |_| store::usable::mark_damaged(store, &chunk.file))
    }

    /// Returns the chunk's block digests, or `None` if their file is missing or damaged.
    pub(super) fn blocks(&self, chunk: &Chunk) -> Result<Option<Blocks>, ArchiveError> {
        let bytes = store::read_small(self.store_of(chunk), &chunk.blocks_file(), BLOCKS_MAX_BYTES);
        match bytes {
            Err(ArchiveError::Damaged { .. }) => Ok(None),
            bytes => Ok(bytes?.and_then(|bytes| Blocks::parse(&bytes, &chunk.sha256))),
        }
    }

    pub fn place(&self) -> &BackupLocation {
        &self.place
    }

    pub fn is_encrypted(&self) -> bool {
        !self.manifest.encrypted_to.is_empty()
    }

    /// Loads the private keys from a file. Fails if the backup is encrypted and none of them matches a
    /// recipient.
    pub fn unlock(&mut self, file: &Path) -> Result<(), ArchiveError> {
        let identities = Identities::read(file)?;
        if !self.is_encrypted() {
            return Ok(());
        }
        let is_recipient = |key: &String| self.manifest.encrypted_to.contains(key);
        if !identities.recipients().iter().any(is_recipient) {
            return Err(ArchiveError::WrongKey { path: self.place.shown() });
        }
        self.identities = Some(identities);
        Ok(())
    }

    pub fn is_readable(&self) -> bool {
        !self.is_encrypted() || self.identities.is_some()
    }

    /// Returns the error for reading an encrypted backup without a key.
    pub fn locked(&self) -> ArchiveError {
        let recipients = self.manifest.encrypted_to.clone();
        ArchiveError::Locked { path: self.place.shown(), recipients }
    }

    /// Opens a chunk. With the `pieces` that [`Backup::read`] returned, the reader fails instead of returning
    /// data that has changed since.
    pub fn chunk<'b>(
        &'b self,
        chunk: &'b Chunk,
        pieces: Option<Pieces>,
    ) -> Result<ChunkReader<'b>, ArchiveError> {
        if !self.is_readable() {
            return Err(self.locked());
        }
        let (cluster, identities) = (&self.manifest.cluster, self.identities.as_ref());
        ChunkReader::open(self.store_of(chunk), chunk, cluster, identities, (self.runs(chunk)?, pieces))
    }

    /// Verifies a chunk and counts its selected records. For an encrypted backup without a key, it verifies
    /// only the size and digest, and counts nothing.
    pub fn check(&self, chunk: &Chunk, selection: Selection<'_>) -> Result<RecordCounts, ArchiveError> {
        if !self.is_readable() {
            return self.check_digest(chunk).map(|_| RecordCounts::default());
        }
        Ok(self.read(chunk, selection)?.0)
    }

    /// Like [`Self::check`] for all records. It also marks a damaged file, or removes the mark of a repaired
    /// one, if the place allows that.
    pub fn check_and_mark(&self, chunk: &Chunk) -> Result<RecordCounts, ArchiveError> {
        let (store, found) = (self.store_of(chunk), self.check(chunk, Selection::default()));
        let _ = match &found {
            Ok(_) => store::usable::remove_mark_if_any(store, &chunk.file),
            Err(_) if matches!(chunk::check_sum(store, chunk), Err(ArchiveError::Damaged { .. })) => {
                self.mark_damaged(chunk)
            }
            Err(_) => Ok(()),
        };
        found
    }

    /// Compares a chunk's files with the manifest without decoding them. Returns the digests of its pieces.
    pub fn check_digest(&self, chunk: &Chunk) -> Result<Pieces, ArchiveError> {
        self.runs(chunk)?;
        chunk::check_sum(self.store_of(chunk), chunk)
    }

    /// Reads all records of a chunk, and checks and counts the selected ones. Also returns the digests of the
    /// file's pieces. `backup verify` and `restore` both use this, so they refuse the same backups.
    pub fn read(
        &self,
        chunk: &Chunk,
        selection: Selection<'_>,
    ) -> Result<(RecordCounts, Pieces), ArchiveError> {
        self.read_each(chunk, selection, &mut |_| {})
    }

    /// Like [`Self::read`], and also passes each selected record to `on_record`.
    pub fn read_each(
        &self,
        chunk: &Chunk,
        selection: Selection<'_>,
        on_record: &mut dyn FnMut(&dkc_cluster::control::ExportedRecord),
    ) -> Result<(RecordCounts, Pieces), ArchiveError> {
        let (mut counted, mut reader) = (RecordCounts::default(), self.chunk(chunk, None)?);
        while let Some((record, _)) = reader.next_record()? {
            if selection.is_in(chunk) && selection.has(&record) {
                reader.check(&record)?;
                counted.take(&record);
                on_record(&record);
            }
        }
        Ok((counted, reader.pieces()))
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::TabletId;

    use super::super::blocks::{Block, NEVER};
    use super::super::chunk::ChunkWriter;
    use super::*;

    #[test]
    fn a_record_that_no_cluster_can_store_fails_the_check_although_the_checksums_are_right() {
        let directory = tempfile::tempdir().unwrap();
        let place = BackupLocation::Directory(directory.path().into());
        let (store, cluster, namespace) = (place.open().unwrap(), "c0".parse().unwrap(), Default::default());
        let mut block = Block::default();
        for line in [
            r#"{"key":{"text":""},"type":"string","value":{"text":"v"}}"#,
            r#"{"key":{"text":"list"},"type":"list","value":[{"text":"v"}]}"#,
            r#"{"key":{"text":"list"},"type":"list","value":[],"continues":true}"#,
            r#"{"key":{"text":"scores"},"type":"sorted_set","value":[[{"text":"m"},"NaN"]]}"#,
        ] {
            block.push(&serde_json::from_str(line).unwrap());
        }
        let mut writer = ChunkWriter::create(&*store, TabletId(0), 0, &cluster, &namespace, &[]).unwrap();
        writer.block(&block, NEVER).unwrap();
        let (chunk, _) = writer.finish().unwrap();
        let manifest = serde_json::json!({
            "format": 1, "name": "n", "cluster": "c0", "cluster_id": "11111111-2222-4333-8444-555555555555",
            "release": "0.1.0", "operation": "op-1", "servers": 1, "ring_version": 1, "taken_at_ms": 1,
            "chunks": [chunk]
        });
        serde_json::from_value::<Manifest>(manifest).unwrap().write(&*store).unwrap();

        let backup = Backup::open(&place).unwrap();
        let error = backup.check(&chunk, Selection::default()).unwrap_err().to_string();
        assert!(error.contains("line 5 cannot be restored: key \"scores\": 'NaN' is not a score"), "{error}");
        let prefixes = ["list".into()];
        let others = Selection::of_prefixes(&prefixes);
        assert_eq!(backup.check(&chunk, others).unwrap().records, 2);
    }
}
