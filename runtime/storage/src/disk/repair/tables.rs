//! Inspects the tables of a closed LSM tree, and copies the intact entries of a damaged table into a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dkc_base::ordering::Gather;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, KeyRange, Table, UserKey, ValueType};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::blob_files::{ValueCounts, ValuePointer};
use super::manifest::{ListedTable, Manifest};
use super::reads::{Reads, disk_failure, engine_error};
use super::{numbered_files, sections};
use crate::StorageError;
use crate::disk::tree::TABLES_DIRECTORY;

const CACHE_BYTES: u64 = 4 << 20;
const OPEN_FILES: usize = 32;
const READ_BYTES: usize = 1 << 20;

/// The values to which a table refers, by blob file.
pub(crate) type Links = BTreeMap<u64, ValueCounts>;

/// All tables of a tree.
pub(crate) struct Tables {
    tree: PathBuf,
    pub all: Vec<Table>,
    pub reads: Reads,
}

/// What a pass over a table has found, apart from the single entries.
#[derive(PartialEq)]
pub(crate) struct Pass {
    /// The values to which the intact entries refer.
    pub links: Links,
    /// The keys among which entries are missing, because their blocks cannot be read.
    pub gap: Option<KeyRange>,
    /// A hash of the keys of the entries that are readable but not intact.
    lost_keys: u64,
}

/// Returns the links that a table's trailer lists, or `None` if they cannot be read. No checksum covers them.
pub(crate) fn listed_links(table: &Table, reads: &Reads) -> Result<Option<Links>, StorageError> {
    let links = reads.none_if_lost(&table.path, || {
        sections::check_links(&table.path)?;
        table.list_blob_file_references()
    })?;
    let counts = |link: lsm_tree::table::writer::LinkedFile| {
        let counts =
            ValueCounts { values: link.len as u64, bytes: link.bytes, stored_bytes: link.on_disk_bytes };
        (link.blob_file_id, counts)
    };
    Ok(links.map(|links| links.into_iter().flatten().map(counts).gather()))
}

/// Reads the whole file, and returns whether it has the checksum that the manifest lists.
pub(crate) fn has_right_checksum(table: &Table, reads: &Reads) -> Result<bool, StorageError> {
    let checksum = || -> lsm_tree::Result<u128> {
        let (mut file, mut hasher, mut buffer) =
            (File::open(&*table.path)?, Xxh3::new(), vec![0; READ_BYTES]);
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(hasher.digest128()),
                bytes => hasher.update(&buffer[..bytes]),
            }
        }
    };
    Ok(reads.none_if_lost(&table.path, checksum)? == Some(table.checksum().into_u128()))
}

impl Tables {
    /// Opens every table in the manifest. Fails if one is missing or its trailer is damaged, because it is
    /// then unknown whose rows it had.
    pub(crate) fn open(tree: &Path, manifest: &Manifest, reads: Reads) -> Result<Tables, StorageError> {
        let cache = Arc::new(Cache::with_capacity_bytes(CACHE_BYTES));
        let files = Arc::new(DescriptorTable::new(OPEN_FILES));
        let open = |listed: &ListedTable| {
            let path = tree.join(TABLES_DIRECTORY).join(listed.id.to_string());
            let recover = || {
                sections::check_count(&path)?;
                let (checksum, files) = (Checksum::from_raw(listed.checksum), Some(files.clone()));
                Table::recover(
                    path.clone(),
                    checksum,
                    listed.base_seqno,
                    0,
                    cache.clone(),
                    files,
                    false,
                    false,
                )
            };
            let why = format!("table {} is missing or cannot be opened", listed.id);
            reads
                .none_if_lost(&path, recover)?
                .ok_or_else(|| StorageError::Damaged { path: tree.into(), why })
        };
        let all = manifest.tables().map(open).collect::<Result<_, _>>()?;
        Ok(Tables { tree: tree.into(), all, reads })
    }

    /// Returns the newest entry for `key` that can be read.
    pub(crate) fn newest(&self, key: &[u8]) -> Result<Option<InternalValue>, StorageError> {
        let (hash, mut entries) = (BloomFilter::get_hash(key), Vec::new());
        for table in self.all.iter().filter(|table| table.metadata.key_range.contains_key(key)) {
            entries
                .extend(self.reads.none_if_lost(&table.path, || table.get(key, u64::MAX, hash))?.flatten());
        }
        Ok(entries.into_iter().max_by_key(|entry: &InternalValue| entry.key.seqno))
    }

    /// Returns whether some table has an entry for `key` with a sequence number above `seqno`. Reads never
    /// reach the older entry then.
    pub(crate) fn has_newer(&self, key: &[u8], seqno: u64) -> Result<bool, StorageError> {
        Ok(self.newest(key)?.is_some_and(|entry| entry.key.seqno > seqno))
    }

    /// Visits the readable entries of a table in order, each with whether it is intact. An entry is not
    /// intact if it points into one of the `suspect` blob files and its value is not there. `present` has the
    /// blob files that the engine can open.
    pub(crate) fn pass(
        &self,
        table: &Table,
        (suspect, present): (&BTreeSet<u64>, &BTreeMap<u64, ValueCounts>),
        mut visit: impl FnMut(InternalValue, bool) -> Result<(), StorageError>,
    ) -> Result<Pass, StorageError> {
        let (mut links, mut lost_keys) = (Links::new(), 0);
        let mut visit = |entry: InternalValue, is_intact: bool| {
            if !is_intact {
                lost_keys = xxh3_64_with_seed(&entry.key.user_key, lost_keys);
            }
            visit(entry, is_intact)
        };
        let mut take = |entry: InternalValue| {
            if entry.key.value_type != ValueType::Indirection {
                return visit(entry, true);
            }
            let Some(pointer) =
                ValuePointer::decode(&entry.value).filter(|item| present.contains_key(&item.file))
            else {
                return visit(entry, false);
            };
            let is_intact = !suspect.contains(&pointer.file)
                || pointer.points_to_value_of(&entry.key.user_key, &self.tree, &self.reads)?;
            if is_intact {
                *links.entry(pointer.file).or_default() += pointer.counts;
            }
            visit(entry, is_intact)
        };
        let gap = match self.read_from(table, Bound::Unbounded, &mut take)? {
            Some(first) => Some(self.gap_from(table, first)?),
            None => None,
        };
        if let Some(gap) = gap.as_ref().filter(|gap| gap.max() < table.metadata.key_range.max())
            && self.read_from(table, Bound::Excluded(gap.max().clone()), &mut take)?.is_some()
        {
            let why = format!("the end of table {} cannot be read", table.id());
            return Err(StorageError::Damaged { path: self.tree.clone(), why });
        }
        Ok(Pass { links, gap, lost_keys })
    }

    /// Visits the entries from `start` on. If it meets a lost block, it stops and returns the last key that
    /// it has read, or else the table's first key.
    fn read_from(
        &self,
        table: &Table,
        start: Bound<UserKey>,
        take: &mut dyn FnMut(InternalValue) -> Result<(), StorageError>,
    ) -> Result<Option<UserKey>, StorageError> {
        let mut entries = Some(table.range((start.clone(), Bound::Unbounded)));
        let mut last: Option<(UserKey, u64)> = None;
        loop {
            // After an error, an iterator continues behind the block that has failed. So a repeated read
            // needs a new one, which begins with the versions of the last key.
            let read_next = || {
                let mut rest = entries.take().unwrap_or_else(|| {
                    let from = last.as_ref().map_or(start.clone(), |(key, _)| Bound::Included(key.clone()));
                    table.range((from, Bound::Unbounded))
                });
                let is_new = |entry: &lsm_tree::Result<InternalValue>| match (entry, &last) {
                    (Ok(entry), Some((key, seqno))) => entry.key.user_key != *key || entry.key.seqno < *seqno,
                    _ => true,
                };
                rest.find(is_new).transpose().map(|next| (next, rest))
            };
            let Some((next, rest)) = self.reads.none_if_lost(&table.path, read_next)? else {
                return Ok(Some(last.map_or_else(|| table.metadata.key_range.min().clone(), |(key, _)| key)));
            };
            let Some(entry) = next else { return Ok(None) };
            entries = Some(rest);
            last = Some((entry.key.user_key.clone(), entry.key.seqno));
            take(entry)?;
        }
    }

    /// Returns the gap that begins at `first`. It ends at the first key that can be reached from the table's
    /// end. That key belongs to the gap, because its newer versions may be in the damaged block.
    fn gap_from(&self, table: &Table, first: UserKey) -> Result<KeyRange, StorageError> {
        let mut last = table.metadata.key_range.max().clone();
        self.reads.none_if_lost(&table.path, || {
            for entry in table.iter().rev() {
                let key = entry?.key.user_key;
                if key < first {
                    break;
                }
                if key < last {
                    last = key;
                }
            }
            Ok(())
        })?;
        Ok(KeyRange::new((first, last)))
    }

    /// Writes the intact entries of a table to a new, synced file. Returns `None` if there are none. Fails
    /// unless it finds the same damage as the `inspection`, which has decided who loses rows.
    pub(crate) fn copy_intact(
        &self,
        table: &Table,
        blob_files: (&BTreeSet<u64>, &BTreeMap<u64, ValueCounts>),
        inspection: &Pass,
    ) -> Result<Option<ListedTable>, StorageError> {
        let directory = self.tree.join(TABLES_DIRECTORY);
        let id = numbered_files(&directory)?.into_iter().max().unwrap_or(0) + 1;
        let mut writer = Writer::new(directory.join(id.to_string()), id, 0)
            .map_err(engine_error)?
            .use_data_block_compression(table.metadata.data_block_compression)
            .use_partitioned_index()
            .use_partitioned_filter();
        let write =
            |entry, is_intact| if is_intact { writer.write(entry).map_err(engine_error) } else { Ok(()) };
        let copied = self.pass(table, blob_files, write)?;
        if copied != *inspection {
            return Err(disk_failure(&table.path, "two reads of the same data have had different results"));
        }
        for (file, counts) in copied.links {
            writer.link_blob_file(file, counts.values as usize, counts.bytes, counts.stored_bytes);
        }
        // The entries were read with the base added to their sequence numbers.
        let listed = |(id, checksum): (u64, Checksum)| ListedTable {
            id,
            checksum: checksum.into_u128(),
            base_seqno: 0,
        };
        Ok(writer.finish().map_err(engine_error)?.map(listed))
    }
}
