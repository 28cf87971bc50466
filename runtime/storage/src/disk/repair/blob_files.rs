//! Reads the totals and the values of a blob file, and checks that a table's pointer leads to the value that
//! it was written for. lsm-tree keeps these private, so this file follows its format (`vlog/` in lsm-tree
//! 3.1.14).

use std::fs::File;
use std::io::{self, Cursor};
use std::ops::AddAssign;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{CompressionType, Slice};
use xxhash_rust::xxh3::xxh3_128;

use super::reads::Reads;
use super::sections;
use crate::StorageError;
use crate::disk::tree::VALUES_DIRECTORY;

const TOTALS_SECTION: &[u8] = b"meta";
const TOTALS_MAGIC: &[u8] = b"META";
const VALUE_MAGIC: &[u8] = b"BLOB";
/// A value's header has the magic bytes, a checksum, a sequence number, the length of the key and the two
/// sizes of the value. The key follows it.
const HEADER_BYTES: usize = 4 + 16 + 8 + 2 + 4 + 4;

/// The number and size of some values of one blob file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ValueCounts {
    pub values: u64,
    pub bytes: u64,
    /// The size after compression.
    pub stored_bytes: u64,
}

impl AddAssign for ValueCounts {
    fn add_assign(&mut self, other: ValueCounts) {
        self.values = self.values.saturating_add(other.values);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.stored_bytes = self.stored_bytes.saturating_add(other.stored_bytes);
    }
}

impl ValueCounts {
    /// Returns whether `dead` and `live` together are exactly these values. The compressed size is ignored,
    /// because the engine does not always update it and decides nothing by it.
    pub(crate) fn is_sum_of(self, mut dead: ValueCounts, live: ValueCounts) -> bool {
        dead += live;
        (dead.values, dead.bytes) == (self.values, self.bytes)
    }

    /// Returns the values that are not among `live`, or `None` if `live` has more than there are.
    pub(crate) fn without(self, live: ValueCounts) -> Option<ValueCounts> {
        Some(ValueCounts {
            values: self.values.checked_sub(live.values)?,
            bytes: self.bytes.checked_sub(live.bytes)?,
            stored_bytes: self.stored_bytes.saturating_sub(live.stored_bytes),
        })
    }
}

/// The location and size of a value in a blob file. A table stores this pointer instead of the value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValuePointer {
    pub file: u64,
    offset: u64,
    pub counts: ValueCounts,
}

impl ValuePointer {
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<ValuePointer> {
        // The pointer is four numbers in LEB128, which postcard also uses.
        let mut number = || {
            let (number, rest) = postcard::take_from_bytes::<u64>(bytes).ok()?;
            bytes = rest;
            Some(number)
        };
        let (offset, file, stored_bytes, bytes) = (number()?, number()?, number()?, number()?);
        Some(ValuePointer { file, offset, counts: ValueCounts { values: 1, bytes, stored_bytes } })
    }

    /// Returns whether the file has a value of this key and size at the pointer's offset. The engine does not
    /// compare the key, so it would return another key's value from a later file with the same id.
    pub(crate) fn points_to_value_of(
        &self,
        key: &[u8],
        tree: &Path,
        reads: &Reads,
    ) -> Result<bool, StorageError> {
        let (path, mut record) = (path_of(tree, self.file), vec![0; HEADER_BYTES + key.len()]);
        let read =
            reads.none_if_lost(&path, || Ok(File::open(&path)?.read_exact_at(&mut record, self.offset)?))?;
        Ok(read.is_some() && self.describes(key, &record))
    }

    /// Reads the value, still compressed, from its blob file. Verifies its key, its size and its checksum.
    pub(crate) fn read(&self, key: &[u8], file: &File) -> io::Result<Bytes> {
        let mut record = vec![0; HEADER_BYTES + key.len() + self.counts.stored_bytes as usize];
        file.read_exact_at(&mut record, self.offset)?;
        let checksum = (&record[VALUE_MAGIC.len()..]).get_u128_le();
        let is_intact = self.describes(key, &record) && xxh3_128(&record[HEADER_BYTES..]) == checksum;
        is_intact.then(|| Bytes::from(record).slice(HEADER_BYTES + key.len()..)).ok_or_else(damaged)
    }

    /// `record` must have at least a header and a key.
    fn describes(&self, key: &[u8], record: &[u8]) -> bool {
        let mut sizes = &record[HEADER_BYTES - 10..];
        let found = (usize::from(sizes.get_u16_le()), sizes.get_u32_le().into(), sizes.get_u32_le().into());
        record.starts_with(VALUE_MAGIC)
            && found == (key.len(), self.counts.bytes, self.counts.stored_bytes)
            && record[HEADER_BYTES..].starts_with(key)
    }
}

pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a value has a wrong checksum")
}

pub(crate) fn path_of(tree: &Path, id: u64) -> PathBuf {
    tree.join(VALUES_DIRECTORY).join(id.to_string())
}

/// Returns the counts of all values in a blob file, or `None` if the file is missing or its end is damaged.
/// The engine does not open with such a file in its manifest.
pub(crate) fn totals(tree: &Path, id: u64, reads: &Reads) -> Result<Option<ValueCounts>, StorageError> {
    let path = path_of(tree, id);
    let section = reads.none_if_lost(&path, || Ok(read_totals_section(&path)?))?;
    Ok(section.and_then(|section| decode_totals(&section)))
}

/// Returns `None` if the end of the blob file cannot be read.
pub(crate) fn first_and_last_key(path: &Path) -> Option<(Slice, Slice)> {
    let block = decode_block(&read_totals_section(path).ok()?)?;
    Some((block.point_read(b"key#min", u64::MAX)?.value, block.point_read(b"key#max", u64::MAX)?.value))
}

fn read_totals_section(path: &Path) -> io::Result<Vec<u8>> {
    Ok(sections::read(path, TOTALS_SECTION)?.ok_or(io::ErrorKind::InvalidData)?)
}

fn decode_block(section: &[u8]) -> Option<DataBlock> {
    let mut block = Cursor::new(section.strip_prefix(TOTALS_MAGIC)?);
    Some(DataBlock::new(Block::from_reader(&mut block, CompressionType::None).ok()?))
}

fn decode_totals(section: &[u8]) -> Option<ValueCounts> {
    let block = decode_block(section)?;
    let number = |name: &[u8]| (&block.point_read(name, u64::MAX)?.value[..]).try_get_u64_le().ok();
    Some(ValueCounts {
        values: number(b"item_count")?,
        bytes: number(b"uncompressed_size")?,
        stored_bytes: number(b"file_size")?,
    })
}
