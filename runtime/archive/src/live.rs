//! Reads the records that `restore --into-live` writes into a cluster that is in use. The plan, the step that
//! saves the replaced values and the step that restores all use this, so they agree on the keys.

use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord, IMPORT_RECORDS};
use dkc_inventory::plan::LiveRestoration;
use dkc_kv::Recache;

use super::chunk::ChunkReader;
use super::{ArchiveError, Backup, Chunk, Selection};

/// The maximum size of a batch, unless it consists of a single larger record.
const BATCH_BYTES: usize = 2 * 1024 * 1024;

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
    reading: Option<(Namespace, ChunkReader<'b>)>,
    /// A record that was too large to join the previous batch.
    held: Option<(ExportedRecord, usize)>,
}

impl<'b> Batches<'b> {
    /// Starts at the first record. A damaged file is noticed at its end.
    pub fn of(backup: &'b Backup, wanted: &'b LiveRestoration) -> Batches<'b> {
        let chunks = backup.manifest.chunks.iter();
        Batches { backup, wanted, is_verified: false, chunks, reading: None, held: None }
    }

    /// Checks each file before it returns any of its records.
    pub fn verified(self) -> Batches<'b> {
        Batches { is_verified: true, ..self }
    }

    /// Returns the next records and the namespace into which they go.
    pub fn next_batch(&mut self) -> Result<Option<(Namespace, Vec<ExportedRecord>)>, ArchiveError> {
        loop {
            let Some((namespace, mut reader)) = self.reading.take() else {
                if self.open_next()? {
                    continue;
                }
                return Ok(None);
            };
            let (mut batch, mut batch_bytes) = (Vec::new(), 0);
            while let Some((record, bytes)) =
                self.held.take().map_or_else(|| reader.next_record(), |it| Ok(Some(it)))?
            {
                if !self.is_wanted(&record) {
                    continue;
                }
                if !batch.is_empty() && (batch.len() == IMPORT_RECORDS || batch_bytes + bytes > BATCH_BYTES) {
                    (self.held, self.reading) = (Some((record, bytes)), Some((namespace.clone(), reader)));
                    break;
                }
                batch.push(record);
                batch_bytes += bytes;
            }
            if !batch.is_empty() {
                return Ok(Some((namespace, batch)));
            }
        }
    }

    fn open_next(&mut self) -> Result<bool, ArchiveError> {
        let prefixes = self.wanted.keys_and_prefixes();
        let selection = Selection { namespace: self.wanted.from.namespace.as_ref(), prefixes: &prefixes };
        let Some(chunk) = self.chunks.find(|chunk| selection.is_in(chunk)) else { return Ok(false) };
        let pieces = self.is_verified.then(|| self.backup.read(chunk, selection)).transpose()?;
        let reader = self.backup.chunk(chunk, pieces.map(|(_, pieces)| pieces))?;
        self.reading = Some((self.wanted.target_of(&chunk.namespace), reader));
        Ok(true)
    }

    /// An expired record would delete the live key, which only an undo may do.
    fn is_wanted(&self, record: &ExportedRecord) -> bool {
        (self.backup.manifest.is_undo || !self.wanted.has_expired(record.expires_at_ms))
            && record.key.to_bytes().is_ok_and(|key| self.wanted.has(&key))
    }
}
