//! Reads the records that `restore --into-live` writes into a cluster that is in use. The plan, the step that
//! saves the replaced values and the step that restores all use this, so they agree on the keys.

use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_inventory::plan::LiveRestoration;
use dkc_kv::Recache;

use super::{ArchiveError, Backup, Chunk, ChunkBatches, Selection};

/// Returns the record with which an undo backup deletes a key. It has expired long ago.
pub fn tombstone(key: Blob) -> ExportedRecord {
    let content = ExportedContent::String(Blob::Text(String::new()));
    ExportedRecord {
        key,
        content,
        flags: 0,
        expires_at_ms: Some(1),
        continues: false,
        recache: Recache::default(),
    }
}

/// The selected records of a backup, in batches of one namespace.
pub struct Batches<'b> {
    backup: &'b Backup,
    wanted: &'b LiveRestoration,
    is_verified: bool,
    chunks: std::slice::Iter<'b, Chunk>,
    reading: Option<(Namespace, ChunkBatches<'b>)>,
}

impl<'b> Batches<'b> {
    /// Starts at the first record. A damaged file is noticed at its end.
    pub fn of(backup: &'b Backup, wanted: &'b LiveRestoration) -> Batches<'b> {
        let chunks = backup.manifest.chunks.iter();
        Batches { backup, wanted, is_verified: false, chunks, reading: None }
    }

    /// Checks each file before it returns any of its records.
    pub fn verified(self) -> Batches<'b> {
        Batches { is_verified: true, ..self }
    }

    /// Returns the next records and the namespace into which they go.
    pub fn next_batch(&mut self) -> Result<Option<(Namespace, Vec<ExportedRecord>)>, ArchiveError> {
        loop {
            if let Some((namespace, mut batches)) = self.reading.take()
                && let Some(batch) = batches.next_batch(|record| self.is_wanted(record))?
            {
                self.reading = Some((namespace.clone(), batches));
                return Ok(Some((namespace, batch)));
            }
            if !self.open_next()? {
                return Ok(None);
            }
        }
    }

    fn open_next(&mut self) -> Result<bool, ArchiveError> {
        let prefixes = self.wanted.keys_and_prefixes();
        let selection = Selection { namespace: self.wanted.from.namespace.as_ref(), prefixes: &prefixes };
        let Some(chunk) = self.chunks.find(|chunk| selection.is_in(chunk)) else { return Ok(false) };
        let pieces = self.is_verified.then(|| self.backup.read(chunk, selection)).transpose()?;
        let reader = self.backup.chunk(chunk, pieces.map(|(_, pieces)| pieces))?;
        self.reading = Some((self.wanted.target_of(&chunk.namespace), ChunkBatches::new(reader)));
        Ok(true)
    }

    /// An expired record would delete the live key, which only an undo may do.
    fn is_wanted(&self, record: &ExportedRecord) -> bool {
        (self.backup.manifest.is_undo || !self.wanted.has_expired(record.expires_at_ms))
            && record.key.to_bytes().is_ok_and(|key| self.wanted.has(&key))
    }
}
