//! Divides the records of a chunk into the batches that a restore sends to a cluster.

use dkc_cluster::control::{BULK_IMPORT_RECORDS, ExportedRecord, IMPORT_RECORDS};

use crate::ArchiveError;
use crate::chunk::ChunkReader;

/// The maximum size of a batch, unless it consists of a single larger record.
pub(crate) const BATCH_BYTES: usize = 2 * 1024 * 1024;

/// The records of one chunk, in batches that fit into one request.
pub struct ChunkBatches<'b> {
    reader: ChunkReader<'b>,
    /// A record that did not fit into the previous batch, and its size.
    held: Option<(ExportedRecord, usize)>,
    records_max: usize,
}

impl<'b> ChunkBatches<'b> {
    pub fn new(reader: ChunkReader<'b>) -> ChunkBatches<'b> {
        ChunkBatches { reader, held: None, records_max: IMPORT_RECORDS }
    }

    /// Like [`Self::new`], with larger batches, for records that are only imported.
    pub fn for_bulk_import(reader: ChunkReader<'b>) -> ChunkBatches<'b> {
        ChunkBatches { records_max: BULK_IMPORT_RECORDS, ..ChunkBatches::new(reader) }
    }

    /// Returns the next wanted records, or `None` at the end of the chunk.
    pub fn next_batch(
        &mut self,
        is_wanted: impl Fn(&ExportedRecord) -> bool,
    ) -> Result<Option<Vec<ExportedRecord>>, ArchiveError> {
        self.read_batch(&is_wanted)
    }

    /// This is not generic, so that it is compiled here with optimisation and not in the shell.
    fn read_batch(
        &mut self,
        is_wanted: &dyn Fn(&ExportedRecord) -> bool,
    ) -> Result<Option<Vec<ExportedRecord>>, ArchiveError> {
        let (mut batch, mut batch_bytes) =
            self.held.take().map_or((Vec::new(), 0), |(record, bytes)| (vec![record], bytes));
        while let Some((record, bytes)) = self.reader.next_record()? {
            if !is_wanted(&record) {
                continue;
            }
            if !batch.is_empty() && (batch.len() == self.records_max || batch_bytes + bytes > BATCH_BYTES) {
                self.held = Some((record, bytes));
                break;
            }
            batch.push(record);
            batch_bytes += bytes;
        }
        Ok((!batch.is_empty()).then_some(batch))
    }
}
