//! Inspects the tables of a closed LSM tree, and copies the intact entries of a damaged table into a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, KeyRange, Table, ValueType};
use xxhash_rust::xxh3::Xxh3;

use super::blob_files::{ValueCounts, ValuePointer};
use super::manifest::{ListedTable, Manifest};
use crate::StorageError;
use crate::disk::compaction::TABLES_DIRECTORY;
use crate::error::is_lost_data;

const CACHE_BYTES: u64 = 4 << 20;
const OPEN_FILES: usize = 32;
const READ_BYTES: usize = 1 << 20;

/// The values to which a table refers, by blob file.
pub type Links = BTreeMap<u64, ValueCounts>;

/// All tables of a tree.
pub struct Tables {
    tree: PathBuf,
    pub all: Vec<Table>,
}

/// What a pass over a table has found, apart from the single entries.
#[derive(Default)]
pub struct Pass {
    /// The values to which the intact entries refer.
    pub links: Links,
    /// The keys among which entries are missing, because their blocks cannot be read.
    pub gap: Option<KeyRange>,
}

fn engine_error(error: lsm_tree::Error) -> StorageError {
    StorageError::engine("check a table")(error.into())
}

/// Turns an error that means lost data into `None`.
fn none_if_lost<T>(result: lsm_tree::Result<T>) -> Result<Option<T>, StorageError> {
    match result.map_err(engine_error) {
        Err(error) if error.is_lost_data() => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the links that a table's trailer lists, or `None` if they cannot be read. No checksum covers them.
pub fn listed_links(table: &Table) -> Result<Option<Links>, StorageError> {
    let links = none_if_lost(table.list_blob_file_references())?;
    let counts = |link: lsm_tree::table::writer::LinkedFile| {
        let counts =
            ValueCounts { values: link.len as u64, bytes: link.bytes, stored_bytes: link.on_disk_bytes };
        (link.blob_file_id, counts)
    };
    Ok(links.map(|links| links.into_iter().flatten().map(counts).collect()))
}

/// Reads the whole file, and returns whether it has the checksum that the manifest lists.
pub fn has_right_checksum(table: &Table) -> Result<bool, StorageError> {
    let checksum = || -> io::Result<u128> {
        let (mut file, mut hasher, mut buffer) =
            (File::open(&*table.path)?, Xxh3::new(), vec![0; READ_BYTES]);
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(hasher.digest128()),
                bytes => hasher.update(&buffer[..bytes]),
            }
        }
    };
    match checksum() {
        Ok(checksum) => Ok(checksum == table.checksum().into_u128()),
        Err(error) if is_lost_data(&error) => Ok(false),
        Err(error) => Err(StorageError::io("read", &*table.path)(error)),
    }
}

impl Tables {
    /// Opens every table in the manifest. Fails if one is missing or its trailer is damaged, because it is
    /// then unknown whose rows it had.
    pub fn open(tree: &Path, manifest: &Manifest) -> Result<Tables, StorageError> {
        let cache = Arc::new(Cache::with_capacity_bytes(CACHE_BYTES));
        let files = Arc::new(DescriptorTable::new(OPEN_FILES));
        let open = |listed: &ListedTable| {
            let path = tree.join(TABLES_DIRECTORY).join(listed.id.to_string());
            let (checksum, files) = (Checksum::from_raw(listed.checksum), Some(files.clone()));
            let table =
                Table::recover(path, checksum, listed.base_seqno, 0, cache.clone(), files, false, false);
            let why = format!("table {} is missing or cannot be opened", listed.id);
            none_if_lost(table)?.ok_or_else(|| StorageError::Damaged { path: tree.into(), why })
        };
        Ok(Tables { tree: tree.into(), all: manifest.tables().map(open).collect::<Result<_, _>>()? })
    }

    /// Returns whether some table has an entry for `key` with a sequence number above `seqno`. Reads never
    /// reach the older entry then.
    pub fn has_newer(&self, key: &[u8], seqno: u64) -> bool {
        let hash = BloomFilter::get_hash(key);
        let is_newer =
            |table: &Table| matches!(table.get(key, u64::MAX, hash), Ok(Some(it)) if it.key.seqno > seqno);
        self.all.iter().filter(|table| table.metadata.key_range.contains_key(key)).any(is_newer)
    }

    /// Visits the readable entries of a table in order, each with whether it is intact. An entry is not
    /// intact if it points into one of the `suspect` blob files and its value is not there. `present` has the
    /// blob files that the engine can open.
    pub fn pass(
        &self,
        table: &Table,
        (suspect, present): (&BTreeSet<u64>, &BTreeMap<u64, ValueCounts>),
        mut visit: impl FnMut(InternalValue, bool) -> Result<(), StorageError>,
    ) -> Result<Pass, StorageError> {
        let mut links = Links::new();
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
                || pointer.points_to_value_of(&entry.key.user_key, &self.tree)?;
            if is_intact {
                *links.entry(pointer.file).or_default() += pointer.counts;
            }
            visit(entry, is_intact)
        };
        let (keys, mut last_read, mut gap) = (&table.metadata.key_range, None, None);
        for entry in table.iter() {
            let Some(entry) = none_if_lost(entry)? else {
                let first = last_read.unwrap_or_else(|| keys.min().clone());
                // The gap ends at the first key that can be reached from the table's end. That key belongs to
                // the gap, because its newer versions may be in the damaged block.
                let reachable = table.iter().rev().map_while(Result::ok).map(|entry| entry.key.user_key);
                let last =
                    reachable.take_while(|key| *key >= first).last().unwrap_or_else(|| keys.max().clone());
                gap = Some(KeyRange::new((first, last)));
                break;
            };
            last_read = Some(entry.key.user_key.clone());
            take(entry)?;
        }
        if let Some(gap) = gap.as_ref().filter(|gap| gap.max() < keys.max()) {
            let rest = (Bound::Excluded(gap.max().clone()), Bound::Unbounded);
            table.range(rest).try_for_each(|entry| take(entry.map_err(engine_error)?))?;
        }
        Ok(Pass { links, gap })
    }

    /// Writes the intact entries of a table to a new, synced file. Returns `None` if there are none.
    pub fn copy_intact(
        &self,
        table: &Table,
        blob_files: (&BTreeSet<u64>, &BTreeMap<u64, ValueCounts>),
    ) -> Result<Option<ListedTable>, StorageError> {
        let directory = self.tree.join(TABLES_DIRECTORY);
        let names = fs::read_dir(&directory).map_err(StorageError::io("look at", &directory))?;
        let ids = names.filter_map(|name| name.ok()?.file_name().to_str()?.parse::<u64>().ok());
        let id = ids.max().unwrap_or(0) + 1;
        let mut writer = Writer::new(directory.join(id.to_string()), id, 0)
            .map_err(engine_error)?
            .use_data_block_compression(table.metadata.data_block_compression)
            .use_partitioned_index()
            .use_partitioned_filter();
        let write =
            |entry, is_intact| if is_intact { writer.write(entry).map_err(engine_error) } else { Ok(()) };
        for (file, counts) in self.pass(table, blob_files, write)?.links {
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
