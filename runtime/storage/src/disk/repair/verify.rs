//! Reads the rows of a running engine from its files and verifies their checksums. The engine's own reads
//! cannot show damage to a block that it has cached, or to a deleted file that it still has open.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use fjall::{AbstractTree, Keyspace, Slice};
use lsm_tree::merge::Merger;
use lsm_tree::{Cache, DescriptorTable, Table, ValueType};

use super::blob_files::{ValuePointer, path_of};
use crate::engine::Verifier;

/// The cache only has to hold the index blocks that the pass is at.
const CACHE_BYTES: u64 = 1 << 20;
const OPEN_FILES: usize = 32;

/// Implements [`crate::engine::View::verify`].
pub fn verify(rows: &Keyspace, from: &[u8], to: &[u8], verifier: &mut dyn Verifier) -> fjall::Result<()> {
    // The version keeps its files from being deleted.
    let version = rows.tree.current_version();
    let range = (Bound::Included(Slice::from(from)), Bound::Excluded(Slice::from(to)));
    let (cache, files) =
        (Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)), Arc::new(DescriptorTable::new(OPEN_FILES)));
    let reopen = |table: &Table| {
        let (path, cache, files) = (table.path.to_path_buf(), cache.clone(), Some(files.clone()));
        Table::recover(path, table.checksum(), table.global_seqno(), 0, cache, files, false, false)
    };
    let mut runs: Vec<Vec<Table>> = Vec::new();
    for run in version.iter_levels().flat_map(|level| level.iter()) {
        let tables = run.range_overlap_indexes(&range).and_then(|(first, last)| run.get(first..=last));
        runs.push(tables.unwrap_or_default().iter().map(reopen).collect::<Result<_, _>>()?);
    }
    let entries = runs.iter().map(|run| run.iter().flat_map(|table| table.range(range.clone())));
    let (mut previous, mut open): (Option<Slice>, Option<(u64, File)>) = (None, None);
    // The newest version of a key comes first. Damage to the value of an older one harms nobody.
    for entry in Merger::new(entries.collect()) {
        let entry = entry?;
        let key = entry.key.user_key;
        let mut bytes = key.len() + entry.value.len();
        if entry.key.value_type == ValueType::Indirection
            && previous.as_ref() != Some(&key)
            && verifier.needs(&key)
        {
            let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a value has a wrong checksum");
            let pointer = ValuePointer::decode(&entry.value).ok_or_else(damaged)?;
            let (_, file) = match open.take().filter(|(id, _)| *id == pointer.file) {
                Some(same) => open.insert(same),
                None => open.insert((pointer.file, File::open(path_of(rows.path(), pointer.file))?)),
            };
            pointer.is_intact(&key, file)?.then_some(()).ok_or_else(damaged)?;
            bytes += pointer.counts.stored_bytes as usize;
        }
        if !verifier.has_read(bytes) {
            break;
        }
        previous = Some(key);
    }
    Ok(())
}
