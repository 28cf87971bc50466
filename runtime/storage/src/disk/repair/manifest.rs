//! Reads and replaces the manifest of an LSM tree, which lists its tables and blob files and counts the dead
//! values of each blob file. lsm-tree has no interface that corrects these counts, so this file follows its
//! format (`version/mod.rs` and `version/persist.rs` in lsm-tree 3.1.14).
//!
//! The file `current` names the manifest and holds its checksum. The manifest, `vNUMBER`, is an archive of
//! named sections, and its numbers are little endian.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Cursor, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, TryGetError};
use dkc_platform::durable_file;
use xxhash_rust::xxh3::xxh3_128;

use super::blob_files::ValueCounts;
use crate::StorageError;

pub(crate) const CURRENT_FILE: &str = "current";
const TABLES_SECTION: &[u8] = b"tables";
const BLOB_FILES_SECTION: &[u8] = b"blob_files";
const DEAD_VALUES_SECTION: &[u8] = b"blob_gc_stats";
/// The tag of the only kind of checksum, XXH3 with 128 bits.
const XXH3: u8 = 0;
const FILE_MODE: u32 = 0o644;

/// The manifest's record of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedTable {
    pub id: u64,
    pub checksum: u128,
    /// The number that the engine adds to the sequence number of each entry.
    pub base_seqno: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    number: u64,
    /// All sections as they were read, in order.
    sections: Vec<(Vec<u8>, Vec<u8>)>,
    /// The sorted runs of each level, with the newest rows first.
    pub levels: Vec<Vec<Vec<ListedTable>>>,
    /// The checksum of each blob file.
    pub blob_files: BTreeMap<u64, u128>,
    /// The values of each blob file to which no table refers any more.
    pub dead_values: BTreeMap<u64, ValueCounts>,
}

fn path_of(tree: &Path, number: u64) -> PathBuf {
    tree.join(format!("v{number}"))
}

impl Manifest {
    /// Reads the current manifest. Unlike the engine, this verifies its checksum.
    pub(crate) fn read(tree: &Path) -> Result<Manifest, StorageError> {
        let damaged = |reason: &str| StorageError::Damaged { path: tree.into(), why: reason.into() };
        let read = |path: PathBuf| match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(damaged("the manifest is missing")),
            read => read.map_err(StorageError::io("read", path)),
        };
        let current = read(tree.join(CURRENT_FILE))?;
        let mut current = &current[..];
        let (Ok(number), Ok(checksum)) = (current.try_get_u64_le(), current.try_get_u128_le()) else {
            return Err(damaged("the file that names the manifest is truncated"));
        };
        let bytes = read(path_of(tree, number))?;
        if xxh3_128(&bytes) != checksum {
            return Err(damaged("the manifest has a wrong checksum"));
        }
        Manifest::decode(number, &bytes).ok_or_else(|| damaged("the manifest has an unknown layout"))
    }

    fn decode(number: u64, bytes: &[u8]) -> Option<Manifest> {
        let archive = sfa::Reader::from_reader(&mut Cursor::new(bytes)).ok()?;
        let content = |entry: &sfa::TocEntry| bytes.get(entry.pos() as usize..)?.get(..entry.len() as usize);
        let section = |name| content(archive.toc().section(name)?);
        let sections =
            archive.toc().iter().map(|entry| Some((entry.name().to_vec(), content(entry)?.to_vec())));
        Some(Manifest {
            number,
            sections: sections.collect::<Option<_>>()?,
            levels: decode_levels(section(TABLES_SECTION)?).ok()?,
            blob_files: decode_blob_files(section(BLOB_FILES_SECTION)?).ok()?,
            dead_values: decode_dead_values(section(DEAD_VALUES_SECTION)?).ok()?,
        })
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &ListedTable> {
        self.levels.iter().flatten().flatten()
    }

    /// Puts `new` in the place of the table `id`, or removes that table. The keys of `new` must lie within
    /// the old table's range.
    pub(crate) fn replace_table(&mut self, id: u64, new: Option<ListedTable>) {
        for level in &mut self.levels {
            for run in level.iter_mut() {
                *run =
                    run.iter().filter_map(|table| if table.id == id { new } else { Some(*table) }).collect();
            }
            // The engine panics on an empty run.
            level.retain(|run| !run.is_empty());
        }
    }

    /// Writes this manifest under the next number and makes it the current one, atomically and durably. The
    /// engine removes the previous manifest, and all files that only it lists, when it opens.
    pub(crate) fn write(&self, tree: &Path) -> Result<(), StorageError> {
        let (number, current) = (self.number + 1, tree.join(CURRENT_FILE));
        let path = path_of(tree, number);
        let bytes = self.encode().map_err(StorageError::io("encode", &path))?;
        durable_file::replace(&path, &bytes, FILE_MODE).map_err(StorageError::io("write", &path))?;
        let pointer = [&number.to_le_bytes()[..], &xxh3_128(&bytes).to_le_bytes(), &[XXH3]].concat();
        durable_file::replace(&current, &pointer, FILE_MODE).map_err(StorageError::io("write", &current))
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
        for (name, content) in &self.sections {
            archive.start(name.clone())?;
            archive.write_all(&match &name[..] {
                TABLES_SECTION => self.encode_levels(),
                BLOB_FILES_SECTION => self.encode_blob_files(),
                DEAD_VALUES_SECTION => self.encode_dead_values(),
                _ => content.clone(),
            })?;
        }
        Ok(archive.into_inner().map_err(io::Error::other)?.into_inner())
    }

    fn encode_levels(&self) -> Vec<u8> {
        let mut bytes = vec![self.levels.len() as u8];
        for level in &self.levels {
            bytes.put_u8(level.len() as u8);
            for run in level {
                bytes.put_u32_le(run.len() as u32);
                for table in run {
                    put_file(&mut bytes, table.id, table.checksum);
                    bytes.put_u64_le(table.base_seqno);
                }
            }
        }
        bytes
    }

    fn encode_blob_files(&self) -> Vec<u8> {
        let mut bytes = (self.blob_files.len() as u32).to_le_bytes().to_vec();
        self.blob_files.iter().for_each(|(id, checksum)| put_file(&mut bytes, *id, *checksum));
        bytes
    }

    fn encode_dead_values(&self) -> Vec<u8> {
        let mut bytes = (self.dead_values.len() as u32).to_le_bytes().to_vec();
        for (id, counts) in &self.dead_values {
            bytes.put_u64_le(*id);
            bytes.put_u32_le(counts.values as u32);
            bytes.put_u64_le(counts.bytes);
            bytes.put_u64_le(counts.stored_bytes);
        }
        bytes
    }
}

fn put_file(bytes: &mut Vec<u8>, id: u64, checksum: u128) {
    bytes.put_u64_le(id);
    bytes.put_u8(XXH3);
    bytes.put_u128_le(checksum);
}

/// Decodes a file's id and checksum.
fn take_file(bytes: &mut &[u8]) -> Result<(u64, u128), TryGetError> {
    let (id, _kind_of_checksum) = (bytes.try_get_u64_le()?, bytes.try_get_u8()?);
    Ok((id, bytes.try_get_u128_le()?))
}

fn decode_levels(mut bytes: &[u8]) -> Result<Vec<Vec<Vec<ListedTable>>>, TryGetError> {
    fn table(bytes: &mut &[u8]) -> Result<ListedTable, TryGetError> {
        let (id, checksum) = take_file(bytes)?;
        Ok(ListedTable { id, checksum, base_seqno: bytes.try_get_u64_le()? })
    }
    let run = |bytes: &mut &[u8]| (0..bytes.try_get_u32_le()?).map(|_| table(bytes)).collect();
    let level = |bytes: &mut &[u8]| (0..bytes.try_get_u8()?).map(|_| run(bytes)).collect();
    (0..bytes.try_get_u8()?).map(|_| level(&mut bytes)).collect()
}

fn decode_blob_files(mut bytes: &[u8]) -> Result<BTreeMap<u64, u128>, TryGetError> {
    (0..bytes.try_get_u32_le()?).map(|_| take_file(&mut bytes)).collect()
}

fn decode_dead_values(mut bytes: &[u8]) -> Result<BTreeMap<u64, ValueCounts>, TryGetError> {
    let row = |row: &mut &[u8]| {
        let (id, values) = (row.try_get_u64_le()?, row.try_get_u32_le()?.into());
        Ok((id, ValueCounts { values, bytes: row.try_get_u64_le()?, stored_bytes: row.try_get_u64_le()? }))
    };
    (0..bytes.try_get_u32_le()?).map(|_| row(&mut bytes)).collect()
}
