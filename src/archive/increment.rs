//! What an increment has of the backup before it, its parent. A chunk of which half is gone is not kept: its
//! records are stored again, so that old backups come free at some time.

use std::collections::HashMap;

use dkc_core::ids::TabletId;

use super::blocks::Digest;
use super::chunk::{Chunk, kept_file};
use super::kept::{Kept, Runs};
use super::store::Store;
use super::{ArchiveError, Backup, Counted};

/// The chunks of one tablet in the parent, and what of them is still so.
pub struct Reuse {
    chunks: Vec<Reused>,
    /// The chunk and the number of the block's first record.
    known: HashMap<Digest, (usize, u32)>,
}

struct Reused {
    /// As in the parent's manifest.
    chunk: Chunk,
    /// The backup that has its file.
    of: String,
    /// In the file.
    records: u64,
    ranges: Vec<(u32, u32)>,
    counted: Counted,
}

impl Reuse {
    pub fn of(parent: &Backup, tablet: TabletId) -> Result<Reuse, ArchiveError> {
        let mut reuse = Reuse { chunks: Vec::new(), known: HashMap::new() };
        for chunk in parent.manifest.chunks.iter().filter(|chunk| chunk.tablet == tablet) {
            let Some(blocks) = parent.blocks(chunk)? else { continue };
            let records = blocks.records();
            if chunk.records * 2 < records {
                continue;
            }
            let kept: Option<Vec<(u64, u64)>> = parent.runs(chunk)?.map(|runs| runs.ranges().collect());
            let has = |first: u64, count: u64| {
                kept.as_ref().is_none_or(|ranges| {
                    let behind = ranges.partition_point(|(begin, _)| *begin <= first);
                    behind > 0 && first + count <= ranges[behind - 1].1
                })
            };
            let number = reuse.chunks.len();
            let known = blocks.known().filter(|(_, first, count)| has(*first, *count));
            reuse.known.extend(known.map(|(digest, first, _)| (digest, (number, first as u32))));
            reuse.chunks.push(Reused {
                chunk: chunk.clone(),
                of: chunk.kept.as_ref().map_or_else(|| parent.manifest.name.clone(), |kept| kept.of.clone()),
                records,
                ranges: Vec::new(),
                counted: Counted::default(),
            });
        }
        Ok(reuse)
    }

    /// Whether the parent has such a block. It is kept then.
    pub fn take(&mut self, digest: &Digest, block: Counted) -> bool {
        // Two equal blocks would be two keys of one name.
        let Some((number, first)) = self.known.remove(digest) else { return false };
        let reused = &mut self.chunks[number];
        reused.ranges.push((first, block.records as u32));
        reused.counted += block;
        true
    }

    /// The chunks that are kept. `number` is the first one that no file of this tablet has.
    pub fn finish(self, store: &dyn Store, number: usize) -> Result<Vec<Chunk>, ArchiveError> {
        let kept = self.chunks.into_iter().filter(|reused| !reused.ranges.is_empty());
        let chunk = |(reused, number): (Reused, usize)| {
            let Counted { records, keys, expiring, .. } = reused.counted;
            let runs = if records == reused.records {
                None
            } else {
                Some(Runs::of(reused.ranges).write(store, kept_file(reused.chunk.tablet, number))?)
            };
            let kept = Some(Kept { of: reused.of, runs });
            Ok(Chunk { records, keys, expiring, kept, ..reused.chunk })
        };
        kept.zip(number..).map(chunk).collect()
    }
}
