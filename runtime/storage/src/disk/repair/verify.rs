//! Reads the rows of a running engine from its files and verifies their checksums. The engine's own reads
//! cannot show damage to a block that it has cached, or to a deleted file that it still has open.

use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use fjall::Slice;
use lsm_tree::merge::Merger;
use lsm_tree::{Cache, DescriptorTable, Table, ValueType};

use super::blob_files::{ValuePointer, damaged, path_of};
use crate::engine::Verifier;

/// The cache only has to hold the index blocks that the pass is at.
const CACHE_BYTES: u64 = 1 << 20;
const OPEN_FILES: usize = 32;

/// Implements [`crate::engine::View::verify`] for these sorted runs of the keyspace in the directory `tree`.
pub(crate) fn verify(
    tree: &Path,
    runs: &[&[Table]],
    keys: Range<&[u8]>,
    verifier: &mut dyn Verifier,
) -> fjall::Result<()> {
    let range = Slice::from(keys.start)..Slice::from(keys.end);
    let (cache, files) =
        (Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)), Arc::new(DescriptorTable::new(OPEN_FILES)));
    let reopen = |table: &Table| {
        let (path, cache, files) = (table.path.to_path_buf(), cache.clone(), Some(files.clone()));
        super::sections::check_count(&path)?;
        Table::recover(path, table.checksum(), table.global_seqno(), 0, cache, files, false, false)
    };
    let runs: Vec<Vec<Table>> =
        runs.iter().map(|run| run.iter().map(reopen).collect()).collect::<Result<_, _>>()?;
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
            let pointer = ValuePointer::decode(&entry.value).ok_or_else(damaged)?;
            let (_, file) = match open.take().filter(|(id, _)| *id == pointer.file) {
                Some(same) => open.insert(same),
                None => open.insert((pointer.file, File::open(path_of(tree, pointer.file))?)),
            };
            pointer.read(&key, file)?;
            bytes += pointer.counts.stored_bytes as usize;
        }
        if !verifier.has_read(bytes) {
            break;
        }
        previous = Some(key);
    }
    Ok(())
}
