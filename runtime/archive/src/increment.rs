//! Tracks which blocks an incremental backup reuses from its parent.
//!
//! A chunk is not reused if the parent needs less than half of its records. Those records are stored again,
//! so that old backups can eventually be deleted.
//!
//! *Invariant:* a chunk is reused only after its files were read and have matched their checksums.

use std::collections::HashMap;

use dkc_base::ids::TabletId;

use super::blocks::Digest;
use super::chunk::{Chunk, kept_file};
use super::reused_records::{ChunkReference, Runs};
use super::store::Store;
use super::{ArchiveError, Backup, RecordCounts};

/// The parent's chunks of one tablet, and the blocks in them that are still unchanged.
pub(crate) struct Reuse {
    chunks: Vec<ReusedChunk>,
    /// For each reusable block, the index of its chunk and of its first record.
    known: HashMap<Digest, (usize, u32)>,
}

struct ReusedChunk {
    /// The chunk's entry in the parent's manifest.
    chunk: Chunk,
    /// The name of the backup that holds the chunk's file.
    backup: String,
    /// Total number of records in the file.
    records: u64,
    ranges: Vec<(u32, u32)>,
    counted: RecordCounts,
}

impl Reuse {
    /// Checks the parent's files of this tablet, and adds an error to `damage` for each damaged file.
    pub(crate) fn from_parent(
        parent: &Backup,
        tablet: TabletId,
        damage: &mut Vec<ArchiveError>,
    ) -> Result<Reuse, ArchiveError> {
        let mut reuse = Reuse { chunks: Vec::new(), known: HashMap::new() };
        for chunk in parent.manifest.chunks.iter().filter(|chunk| chunk.tablet == tablet) {
            if let Err(error) = parent.check_digest(chunk) {
                if let ArchiveError::Damaged { path, .. } = &error {
                    // The new backup does not depend on the mark, so a failure must not end it.
                    let _ = path.ends_with(&chunk.file).then(|| parent.mark_damaged(chunk));
                    damage.push(error);
                }
                continue;
            }
            let Some(blocks) = parent.blocks(chunk)? else { continue };
            let records = blocks.records();
            if chunk.records * 2 < records {
                continue;
            }
            let kept: Option<Vec<(u64, u64)>> = parent.runs(chunk)?.map(|runs| runs.ranges().collect());
            let has = |first: u64, count: u64| {
                kept.as_ref().is_none_or(|ranges| {
                    let next_index = ranges.partition_point(|(begin, _)| *begin <= first);
                    next_index > 0 && first + count <= ranges[next_index - 1].1
                })
            };
            let number = reuse.chunks.len();
            let known = blocks.known().filter(|(_, first, count)| has(*first, *count));
            reuse.known.extend(known.map(|(digest, first, _)| (digest, (number, first as u32))));
            reuse.chunks.push(ReusedChunk {
                chunk: chunk.clone(),
                backup: chunk
                    .kept
                    .as_ref()
                    .map_or_else(|| parent.manifest.name.clone(), |kept| kept.of.clone()),
                records,
                ranges: Vec::new(),
                counted: RecordCounts::default(),
            });
        }
        Ok(reuse)
    }

    /// Returns whether the parent has a block with this digest, and marks it as reused if so.
    pub(crate) fn take(&mut self, digest: &Digest, block: RecordCounts) -> bool {
        // A digest matches at most once, because two equal blocks would contain the same keys.
        let Some((number, first)) = self.known.remove(digest) else { return false };
        let reused = &mut self.chunks[number];
        reused.ranges.push((first, block.records as u32));
        reused.counted += block;
        true
    }

    /// Writes the runs files and returns the manifest entries of the reused chunks. `number` is the first
    /// unused file number of this tablet.
    pub(crate) fn finish(self, store: &dyn Store, number: usize) -> Result<Vec<Chunk>, ArchiveError> {
        let kept = self.chunks.into_iter().filter(|reused| !reused.ranges.is_empty());
        let chunk = |(reused, number): (ReusedChunk, usize)| {
            let RecordCounts { records, keys, expiring, .. } = reused.counted;
            let runs = if records == reused.records {
                None
            } else {
                Some(Runs::of(reused.ranges).write(store, kept_file(reused.chunk.tablet, number))?)
            };
            let kept = Some(ChunkReference { of: reused.backup, runs });
            Ok(Chunk { records, keys, expiring, kept, ..reused.chunk })
        };
        kept.zip(number..).map(chunk).collect()
    }
}
