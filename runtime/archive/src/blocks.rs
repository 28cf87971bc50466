//! Finds the records that an incremental backup need not store again.
//!
//! Records are grouped into blocks of a few keys. Each chunk has a companion file with a digest of each
//! block, from which the next backup recognises unchanged blocks. A key's hash decides whether it ends a
//! block, so adding or removing a key changes only nearby blocks instead of all later ones.
//!
//! Blocks are small because keys are stored in hash order. If one key in a hundred changes, every chunk
//! changes. Two alternatives were rejected. Digests of single records would take a fifth of a backup of small
//! records, and buckets have no hard links.
//!
//! Each digest is an HMAC (see [`BlocksKey`]), so it cannot be used to guess the content of an encrypted
//! backup.
//!
//! *Invariant:* a restore does not read the digest files. A damaged, missing or mismatched file makes the
//! next incremental backup larger, but never wrong.

use std::path::Path;
use std::{fs, io};

use dkc_base::ids::Namespace;
use dkc_cluster::control::ExportedRecord;
use dkc_cluster::control::packed::PackedString;
use ring::digest::SHA256;
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use sha2::{Digest as _, Sha256};

use super::{ArchiveError, RecordCounts};

/// Minimum number of keys before a key's hash may end a block. For smaller blocks, the digests would cost
/// more than they save.
const KEYS_MIN: u64 = 3;
/// One key in this many ends a block. Together with `KEYS_MIN`, a block has six keys on average.
const BLOCK_END_ONE_IN: u8 = 4;
/// A block also ends at this size, so a large value does not share its block with later keys.
const TEXT_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of records in a block. The count must fit in a `u8`, and the second part of a collection
/// may still be added.
const RECORDS_MAX: u64 = u8::MAX as u64 - 1;
/// Length of a truncated digest. With a billion blocks, a collision occurs once in 10^10 backups.
const DIGEST_BYTES: usize = 12;
const ENTRY_BYTES: usize = DIGEST_BYTES + 1;
const CHECKSUM_BYTES: usize = 32;
const KEY_BYTES: usize = 32;
const KEY_MODE: u32 = 0o600;

pub(crate) type Digest = [u8; DIGEST_BYTES];
/// The digest of a block that must never be reused.
pub(crate) const NEVER: Digest = [0; DIGEST_BYTES];

/// The HMAC key for block digests. It is stored next to the inventory, in `backup-blocks.key`. Without it,
/// the digests cannot be used to test guesses about an encrypted backup.
pub struct BlocksKey(hmac::Key);

impl BlocksKey {
    /// Reads the key file, or creates it with a random key.
    pub fn read_or_make(path: &Path) -> Result<BlocksKey, ArchiveError> {
        let bytes = match fs::read(path) {
            Ok(bytes) if bytes.len() == KEY_BYTES => bytes,
            Ok(_) => {
                let why = format!("it is not {KEY_BYTES} bytes; without it the next backup is a full one");
                return Err(ArchiveError::BadKeys { path: path.into(), why });
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut bytes = vec![0; KEY_BYTES];
                let filled =
                    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("no random bytes"));
                filled
                    .and_then(|()| dkc_platform::durable_file::replace(path, &bytes, KEY_MODE))
                    .map_err(ArchiveError::file("write", path))?;
                bytes
            }
            Err(error) => return Err(ArchiveError::file("read", path)(error)),
        };
        Ok(BlocksKey(hmac::Key::new(hmac::HMAC_SHA256, &bytes)))
    }

    fn digest(&self, namespace: &Namespace, text: &[u8]) -> Digest {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(namespace.as_str().as_bytes());
        context.update(b"\n");
        context.update(text);
        let mut digest = NEVER;
        digest.copy_from_slice(&context.sign().as_ref()[..DIGEST_BYTES]);
        digest
    }
}

/// A group of consecutive records that is written or reused as a whole.
#[derive(Debug, Default)]
pub(crate) struct Block {
    /// The records as they appear in the chunk, one per line.
    pub text: Vec<u8>,
    pub counted: RecordCounts,
    /// Whether the block has a part of a collection that spans several records. Such blocks are never reused,
    /// because the parts must be restored in order.
    pub is_part: bool,
    ends: bool,
}

impl Block {
    pub(crate) fn push(&mut self, record: &ExportedRecord) {
        serde_json::to_writer(&mut self.text, record).expect("a record is plain data");
        self.text.push(b'\n');
        self.counted.take(record);
        self.is_part |= record.continues;
        self.decide_end(&record.key.to_bytes().unwrap_or_default());
    }

    pub(crate) fn push_string(&mut self, string: &PackedString<'_>) {
        string.write_line(&mut self.text);
        let expiring = u64::from(string.attributes.expires_at_ms.is_some());
        self.counted +=
            RecordCounts { records: 1, keys: 1, expiring, largest_value_bytes: string.value.len() };
        self.decide_end(string.key);
    }

    /// Empties the block, and keeps its buffer unless a large record has enlarged it.
    pub(crate) fn cleared(mut self) -> Block {
        self.text.clear();
        self.text.shrink_to(2 * TEXT_BYTES_MAX);
        Block { text: self.text, ..Block::default() }
    }

    fn decide_end(&mut self, key: &[u8]) {
        let is_end = self.counted.keys >= KEYS_MIN
            && ring::digest::digest(&SHA256, key).as_ref()[0].is_multiple_of(BLOCK_END_ONE_IN);
        self.ends = is_end || self.text.len() >= TEXT_BYTES_MAX || self.counted.records == RECORDS_MAX;
    }

    /// Returns whether the next record must start a new block. Only the second record of a collection reveals
    /// that it has several parts, so that record joins the block of the first.
    pub(crate) fn is_full(&self, next_continues: bool) -> bool {
        self.counted.records > 0 && if next_continues { self.is_part } else { self.ends || self.is_part }
    }

    pub(crate) fn digest(&self, key: &BlocksKey, namespace: &Namespace) -> Digest {
        if self.is_part { NEVER } else { key.digest(namespace, &self.text) }
    }
}

/// The digest and record count of each block of one chunk, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Blocks {
    entries: Vec<(Digest, u8)>,
}

impl Blocks {
    pub(crate) fn push(&mut self, digest: Digest, records: u64) {
        self.entries.push((digest, records as u8));
    }

    pub(crate) fn records(&self) -> u64 {
        self.entries.iter().map(|(_, records)| u64::from(*records)).sum()
    }

    /// Returns the reusable blocks, each as its digest, the index of its first record and its record count.
    pub(crate) fn known(&self) -> impl Iterator<Item = (Digest, u64, u64)> {
        let numbered = self.entries.iter().scan(0, |next, (digest, records)| {
            let first = *next;
            *next += u64::from(*records);
            Some((*digest, first, u64::from(*records)))
        });
        numbered.filter(|(digest, ..)| *digest != NEVER)
    }

    /// Encodes the digest file. `chunk` is the SHA-256 of the chunk's file, which ties the two together.
    pub(crate) fn to_bytes(&self, chunk: &str) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.entries.len() * ENTRY_BYTES + CHECKSUM_BYTES);
        for (digest, records) in &self.entries {
            bytes.extend_from_slice(digest);
            bytes.push(*records);
        }
        let sum = blocks_checksum(&bytes, chunk);
        bytes.extend_from_slice(&sum);
        bytes
    }

    /// Decodes a digest file. Returns `None` if it is damaged or belongs to another chunk.
    pub(crate) fn parse(bytes: &[u8], chunk: &str) -> Option<Blocks> {
        let (entries, end) = bytes.split_at_checked(bytes.len().checked_sub(CHECKSUM_BYTES)?)?;
        if blocks_checksum(entries, chunk) != end || entries.len() % ENTRY_BYTES != 0 {
            return None;
        }
        let entry = |entry: &[u8]| Some((entry[..DIGEST_BYTES].try_into().ok()?, entry[DIGEST_BYTES]));
        Some(Blocks { entries: entries.chunks(ENTRY_BYTES).map(entry).collect::<Option<_>>()? })
    }
}

fn blocks_checksum(entries: &[u8], chunk: &str) -> [u8; CHECKSUM_BYTES] {
    Sha256::new().chain_update(chunk).chain_update(entries).finalize().into()
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::{Blob, ExportedContent};
    use dkc_kv::Recache;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    fn record(key: u32, value: u32, continues: bool) -> ExportedRecord {
        let content = ExportedContent::String(Blob::Text(value.to_string()));
        ExportedRecord {
            key: Blob::Text(format!("k{key}")),
            content,
            flags: 0,
            expires_at_ms: None,
            continues,
            recache: Recache::default(),
        }
    }

    fn blocks(records: &[ExportedRecord]) -> Vec<Block> {
        let mut all = vec![Block::default()];
        for record in records {
            if all.last().is_some_and(|block| block.is_full(record.continues)) {
                all.push(Block::default());
            }
            all.last_mut().unwrap().push(record);
        }
        all
    }

    #[test]
    fn a_changed_key_changes_one_block_and_an_added_or_deleted_key_a_few() {
        let records: Vec<_> = (0..1000).map(|key| record(key, 0, false)).collect();
        let texts = |records: &[ExportedRecord]| -> Vec<Vec<u8>> {
            blocks(records).into_iter().map(|block| block.text).collect()
        };
        let before = texts(&records);
        assert!((120..=220).contains(&before.len()), "{} blocks", before.len());
        let new =
            |records: &[ExportedRecord]| texts(records).iter().filter(|text| !before.contains(text)).count();
        let mut changed = records.clone();
        changed[500] = record(500, 1, false);
        assert_eq!(new(&changed), 1);
        for at in (0..1000).step_by(37) {
            let mut less = records.clone();
            less.remove(at);
            let mut more = records.clone();
            more.insert(at, record(9999, 0, false));
            assert!(new(&less) < 12 && new(&more) < 12, "{at}: {} {}", new(&less), new(&more));
        }
    }

    #[test]
    fn a_collection_of_several_records_is_never_deduplicated_and_stays_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let key = BlocksKey::read_or_make(&directory.path().join("key")).unwrap();
        let records = [(1, false), (2, false), (2, true), (2, true), (3, false)];
        let records: Vec<_> = records.iter().map(|&(key, continues)| record(key, 0, continues)).collect();
        let blocks = blocks(&records);
        assert_eq!(blocks.iter().map(|block| block.counted.records).collect::<Vec<_>>(), [3, 1, 1]);
        let namespace = "default".parse().unwrap();
        let known: Vec<bool> = blocks.iter().map(|block| block.digest(&key, &namespace) != NEVER).collect();
        assert_eq!(known, [false, false, true]);
    }

    #[test]
    fn digests_depend_on_key_and_namespace_and_a_damaged_file_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let digest = |key: &BlocksKey, namespace: &str| key.digest(&namespace.parse().unwrap(), b"x");
        let key = BlocksKey::read_or_make(&path).unwrap();
        let same = BlocksKey::read_or_make(&path).unwrap();
        let other = BlocksKey::read_or_make(&directory.path().join("other")).unwrap();
        assert_eq!(digest(&key, "a"), digest(&same, "a"));
        assert_ne!(digest(&key, "a"), digest(&key, "b"));
        assert_ne!(digest(&key, "a"), digest(&other, "a"));
        fs::write(&path, "short").unwrap();
        assert!(BlocksKey::read_or_make(&path).is_err());

        let mut blocks = Blocks::default();
        blocks.push(digest(&key, "a"), 5);
        blocks.push(NEVER, 2);
        blocks.push(digest(&key, "b"), 7);
        assert_eq!(
            blocks.known().map(|(_, first, records)| (first, records)).collect::<Vec<_>>(),
            [(0, 5), (7, 7)]
        );
        let bytes = blocks.to_bytes("sum");
        assert_eq!(Blocks::parse(&bytes, "sum"), Some(blocks));
        assert_eq!(Blocks::parse(&bytes, "another"), None);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!(Blocks::parse(&changed, "sum"), None, "byte {at}");
            assert_eq!(Blocks::parse(&bytes[..at], "sum"), None, "cut at {at}");
        }
    }

    proptest! {
        #[test]
        fn blocks_have_every_record_once_in_order(parts in vec((0..50_u32, 0..4_usize), 0..300)) {
            let records: Vec<_> = parts
                .iter()
                .flat_map(|&(key, more)| (0..=more / 3).map(move |part| record(key, 0, part > 0)))
                .collect();
            let text: Vec<u8> = blocks(&records).into_iter().flat_map(|block| block.text).collect();
            prop_assert_eq!(text, records.iter().map(|it| serde_json::to_string(it).unwrap() + "\n").collect::<String>().into_bytes());
        }

        #[test]
        fn blocks_with_equal_digests_have_equal_content(
            before in btree_map(0..400_u32, 0..3_u32, 0..300),
            after in btree_map(0..400_u32, 0..3_u32, 0..300),
        ) {
            let directory = tempfile::tempdir().unwrap();
            let key = BlocksKey::read_or_make(&directory.path().join("key")).unwrap();
            let namespace: Namespace = "default".parse().unwrap();
            let of = |map: &std::collections::BTreeMap<u32, u32>| {
                let records: Vec<_> = map.iter().map(|(&key, &value)| record(key, value, false)).collect();
                blocks(&records)
            };
            let known: Vec<(Digest, Vec<u8>)> =
                of(&before).into_iter().map(|block| (block.digest(&key, &namespace), block.text)).collect();
            for block in of(&after) {
                let digest = block.digest(&key, &namespace);
                for (_, text) in known.iter().filter(|(known, _)| *known == digest) {
                    prop_assert_eq!(text, &block.text);
                }
            }
        }
    }
}
