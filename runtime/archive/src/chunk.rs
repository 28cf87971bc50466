//! Writes and reads chunks, the data files of a backup.
//!
//! A chunk holds records of one tablet and one namespace. It is a complete export, compressed with zstd and
//! then optionally encrypted, so `age -d`, `zstd -d` and `data import` can read it too. The manifest records
//! the size and SHA-256 of each stored file.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use dkc_base::ids::{ClusterName, Namespace, TabletId};
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::{KEY_MAX_BYTES, VALUE_MAX_BYTES_LIMIT};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::ArchiveError;
use super::blocks::{Block, Blocks, Digest};
use super::lines::{self, LINE_MAX_BYTES, Lines};
use super::pieces::{PieceRecorder, Pieces, VerifyingReader};
use super::reused_records::{ChunkReference, Runs};
use super::seal::{self, EncryptingWriter, Identities, PlaintextReader};
use super::store::{NewFile, Store};

/// The fastest zstd level that still removes the overhead of base64. At the default level, compression takes
/// longer than the rest of a backup.
const COMPRESSION_LEVEL: i32 = 1;
/// The size of the buffer for decompressed text, and the most that the buffer of a line keeps.
const READ_BUFFER_BYTES: usize = 64 * 1024;
const SUFFIX: &str = ".jsonl.zst";
const SEALED_SUFFIX: &str = ".jsonl.zst.age";
/// Suffix of the file with a chunk's block digests. `KEPT_SUFFIX` marks a file that lists the reused records
/// of an earlier chunk.
const BLOCKS_SUFFIX: &str = ".blocks";
const KEPT_SUFFIX: &str = ".kept";

/// A chunk's entry in the manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub file: String,
    pub tablet: TabletId,
    pub namespace: Namespace,
    /// Number of records, which is one per line. A large collection takes several.
    pub records: u64,
    pub keys: u64,
    /// Number of keys that may disappear, because they or all their hash fields expire.
    pub expiring: u64,
    /// Size of the stored file, after compression and encryption.
    pub bytes: u64,
    pub sha256: String,
    /// Set if the file belongs to an earlier backup. It says which of the file's records this backup reuses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<ChunkReference>,
}

impl Chunk {
    /// Returns whether the file names follow dkc's pattern, so that they cannot point outside the backup's
    /// location.
    pub(crate) fn is_name_sound(&self) -> bool {
        let is_kept_valid = |kept: &ChunkReference| {
            super::check_name(&kept.of).is_ok()
                && kept.runs.as_ref().is_none_or(|runs| stem(&runs.file, &[KEPT_SUFFIX]).is_some())
        };
        stem(&self.file, &[SUFFIX, SEALED_SUFFIX]).is_some() && self.kept.as_ref().is_none_or(is_kept_valid)
    }

    /// Returns the name of the file with this chunk's block digests.
    pub(crate) fn blocks_file(&self) -> String {
        let stem = stem(&self.file, &[SUFFIX, SEALED_SUFFIX]).unwrap_or_default();
        format!("{stem}{BLOCKS_SUFFIX}")
    }
}

fn stem_of(tablet: TabletId, number: usize) -> String {
    format!("{:05}-{number:05}", tablet.0)
}

/// Returns the name of a file that lists the reused records of an earlier chunk.
pub(crate) fn kept_file(tablet: TabletId, number: usize) -> String {
    stem_of(tablet, number) + KEPT_SUFFIX
}

fn stem<'n>(name: &'n str, suffixes: &[&str]) -> Option<&'n str> {
    let stem = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix))?;
    let is_chunk_stem = !stem.is_empty() && stem.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    is_chunk_stem.then_some(stem)
}

/// Returns whether this is the name of a chunk or of one of its companion files.
pub(crate) fn is_name_of_chunk(name: &str) -> bool {
    stem(name, &[SUFFIX, SEALED_SUFFIX, BLOCKS_SUFFIX, KEPT_SUFFIX]).is_some()
}

/// The running size and digests of the data so far.
#[derive(Default)]
struct RunningTotal {
    recorder: PieceRecorder,
    /// The digests that a [`VerifyingReader`] enforces on the data, which then need not be hashed again.
    enforced: Option<Pieces>,
    bytes: u64,
}

impl RunningTotal {
    fn digest(&self) -> String {
        hex::encode(self.pieces().digest())
    }

    fn pieces(&self) -> Pieces {
        self.enforced.clone().unwrap_or_else(|| self.recorder.pieces())
    }
}

/// A reader or writer that counts and hashes its bytes. The total is shared, so it stays accessible after a
/// decoder has taken ownership of the stream.
struct HashingStream<F> {
    inner: F,
    total: Arc<Mutex<RunningTotal>>,
}

impl<F> HashingStream<F> {
    fn new(inner: F) -> HashingStream<F> {
        HashingStream { inner, total: Arc::default() }
    }

    fn record(&mut self, bytes: &[u8]) {
        let mut total = self.total.lock();
        if total.enforced.is_none() {
            total.recorder.record(bytes);
        }
        total.bytes += bytes.len() as u64;
    }
}

impl<F: Write> Write for HashingStream<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.record(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<F: Read> Read for HashingStream<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(into)?;
        self.record(&into[..read]);
        Ok(read)
    }
}

pub(crate) struct ChunkWriter {
    path: PathBuf,
    out: zstd::Encoder<'static, EncryptingWriter<HashingStream<Box<dyn NewFile>>>>,
    chunk: Chunk,
    blocks: Blocks,
    /// Number of bytes written so far, before compression.
    pub text_bytes: u64,
}

impl ChunkWriter {
    /// Creates a chunk, replacing any file that an interrupted attempt has left.
    pub(crate) fn create(
        store: &dyn Store,
        tablet: TabletId,
        number: usize,
        cluster: &ClusterName,
        namespace: &Namespace,
        recipients: &[String],
    ) -> Result<ChunkWriter, ArchiveError> {
        let suffix = if recipients.is_empty() { SUFFIX } else { SEALED_SUFFIX };
        let name = stem_of(tablet, number) + suffix;
        let path = store.path(&name);
        let failed = || ArchiveError::file("create", &path);
        let sum = HashingStream::new(store.create(&name)?);
        let sealed = EncryptingWriter::to(recipients, sum).map_err(failed())?;
        let out = zstd::Encoder::new(sealed, COMPRESSION_LEVEL).map_err(failed())?;
        let (namespace, file) = (namespace.clone(), name);
        let chunk = Chunk { file, tablet, namespace, ..Chunk::default() };
        let mut writer = ChunkWriter { path, out, chunk, blocks: Blocks::default(), text_bytes: 0 };
        writer.lines(lines::header_line(cluster, &writer.chunk.namespace, false).as_bytes())?;
        Ok(writer)
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        &self.chunk.namespace
    }

    fn lines(&mut self, text: &[u8]) -> Result<(), ArchiveError> {
        self.text_bytes += text.len() as u64;
        self.out.write_all(text).map_err(ArchiveError::file("write", &self.path))
    }

    pub(crate) fn block(&mut self, block: &Block, digest: Digest) -> Result<(), ArchiveError> {
        self.chunk.records += block.counted.records;
        self.chunk.keys += block.counted.keys;
        self.chunk.expiring += block.counted.expiring;
        self.blocks.push(digest, block.counted.records);
        self.lines(&block.text)
    }

    /// Finishes the chunk. Its content is then durable, but its directory entry needs [`Store::sync`].
    pub(crate) fn finish(mut self) -> Result<(Chunk, Blocks), ArchiveError> {
        self.lines(lines::end_line(self.chunk.records).as_bytes())?;
        let failed = || ArchiveError::file("write", &self.path);
        let sum = self.out.finish().and_then(EncryptingWriter::finish).map_err(failed())?;
        let (bytes, sha256) = {
            let total = sum.total.lock();
            (total.bytes, total.digest())
        };
        sum.inner.finish().map_err(failed())?;
        Ok((Chunk { bytes, sha256, ..self.chunk }, self.blocks))
    }
}

/// Checks the file's size and digest against the manifest. It needs no key, because it does not decode the
/// records. Returns the digests of the file's pieces.
pub(crate) fn check_sum(store: &dyn Store, chunk: &Chunk) -> Result<Pieces, ArchiveError> {
    let (path, file) = open_chunk_file(store, chunk)?;
    let mut sum = HashingStream::new(file);
    io::copy(&mut BufReader::with_capacity(READ_BUFFER_BYTES, &mut sum), &mut io::sink())
        .map_err(ArchiveError::file("read", &path))?;
    let total = sum.total.lock();
    check_size_and_digest(chunk, &total).map_err(|why| ArchiveError::Damaged { path, why })?;
    Ok(total.pieces())
}

fn open_chunk_file(
    store: &dyn Store,
    chunk: &Chunk,
) -> Result<(PathBuf, Box<dyn Read + Send>), ArchiveError> {
    let path = store.path(&chunk.file);
    match store.read(&chunk.file)? {
        Some(file) => Ok((path, file)),
        None => Err(ArchiveError::Damaged { path, why: "it is missing".into() }),
    }
}

fn check_size_and_digest(chunk: &Chunk, total: &RunningTotal) -> Result<(), String> {
    if total.bytes == chunk.bytes && total.digest() == chunk.sha256 {
        Ok(())
    } else {
        Err("it does not match the manifest".into())
    }
}

/// Returns whether this is a string that [`ExportedRecord::writes`] accepts, without building its write.
fn is_valid_string(record: &ExportedRecord) -> bool {
    let fits = |blob: &Blob, bytes_max: usize| {
        blob.decoded_len() <= bytes_max && (matches!(blob, Blob::Text(_)) || blob.to_bytes().is_ok())
    };
    matches!(&record.content, ExportedContent::String(value) if fits(value, VALUE_MAX_BYTES_LIMIT))
        && fits(&record.key, KEY_MAX_BYTES)
}

/// Reads a chunk record by record. The records can be trusted only after the end was reached without an
/// error, or if the reader was opened with the [`Pieces`] of an earlier successful read.
pub struct ChunkReader<'c> {
    path: PathBuf,
    chunk: &'c Chunk,
    cluster: &'c ClusterName,
    from: BufReader<zstd::Decoder<'static, BufReader<PlaintextReader>>>,
    total: Arc<Mutex<RunningTotal>>,
    lines: Lines,
    line: Vec<u8>,
    number: u64,
    /// The records of the file that belong to this backup. `None` means all.
    kept: Option<Runs>,
    records: u64,
}

impl<'c> ChunkReader<'c> {
    /// Opens a chunk. Without `identities`, the chunk is assumed to be unencrypted. With the `pieces` of an
    /// earlier read, data that has changed since is never returned.
    pub fn open(
        store: &dyn Store,
        chunk: &'c Chunk,
        cluster: &'c ClusterName,
        identities: Option<&Identities>,
        (kept, pieces): (Option<Runs>, Option<Pieces>),
    ) -> Result<Self, ArchiveError> {
        let (path, mut file) = open_chunk_file(store, chunk)?;
        if let Some(pieces) = pieces.clone() {
            file = Box::new(VerifyingReader::new(file, pieces));
        }
        let sum = HashingStream::new(file);
        let total = sum.total.clone();
        total.lock().enforced = pieces;
        let opened = seal::open(sum, identities)
            .map_err(|error| ArchiveError::Damaged { path: path.clone(), why: error.to_string() })?;
        let opened = opened.ok_or_else(|| ArchiveError::WrongKey { path: path.clone() })?;
        let decoder = zstd::Decoder::new(opened).map_err(ArchiveError::file("read", &path))?;
        let from = BufReader::with_capacity(READ_BUFFER_BYTES, decoder);
        Ok(ChunkReader {
            path,
            chunk,
            cluster,
            from,
            total,
            lines: Lines::default(),
            line: Vec::new(),
            number: 0,
            kept,
            records: 0,
        })
    }

    /// Returns the digests of the file's pieces. They are valid once the end was reached without an error.
    pub fn pieces(&self) -> Pieces {
        self.total.lock().pieces()
    }

    /// Refuses the record that was read last if no cluster could store it.
    pub fn check(&self, record: &ExportedRecord) -> Result<(), ArchiveError> {
        if is_valid_string(record) {
            return Ok(());
        }
        match record.writes(&self.chunk.namespace, false, VALUE_MAX_BYTES_LIMIT) {
            Ok(_) => Ok(()),
            Err(reason) => {
                Err(self.damaged_error(format!("line {} cannot be restored: {reason}", self.number)))
            }
        }
    }

    fn damaged_error(&self, reason: impl Into<String>) -> ArchiveError {
        ArchiveError::Damaged { path: self.path.clone(), why: reason.into() }
    }

    /// Returns the next record and the length of its line in bytes.
    pub(crate) fn next_record(&mut self) -> Result<Option<(ExportedRecord, usize)>, ArchiveError> {
        loop {
            self.line.clear();
            let read = (&mut self.from).take(LINE_MAX_BYTES + 1).read_until(b'\n', &mut self.line);
            // Report read errors as damage, because that is how the decompressor signals a corrupt file.
            let bytes = read.map_err(|error| self.damaged_error(error.to_string()))?;
            if bytes == 0 {
                return self.end().map(|()| None);
            }
            self.number += 1;
            if bytes as u64 > LINE_MAX_BYTES {
                return Err(self.damaged_error(format!("line {} is too long", self.number)));
            }
            let record =
                self.lines.take(self.number, &self.line).map_err(|reason| self.damaged_error(reason))?;
            if bytes > READ_BUFFER_BYTES {
                self.line = Vec::new();
            }
            if let Some(record) = record.filter(|_| self.kept.as_mut().is_none_or(Runs::has_next)) {
                self.records += 1;
                return Ok(Some((record, bytes)));
            }
        }
    }

    fn end(&self) -> Result<(), ArchiveError> {
        self.lines.end().map_err(|reason| self.damaged_error(reason))?;
        let header = self.lines.header();
        if header
            .is_none_or(|header| header.cluster != *self.cluster || header.namespace != self.chunk.namespace)
        {
            return Err(self.damaged_error("it belongs to another backup"));
        }
        if self.records != self.chunk.records {
            return Err(self.damaged_error("it does not match the manifest"));
        }
        check_size_and_digest(self.chunk, &self.total.lock()).map_err(|reason| self.damaged_error(reason))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use dkc_kv::Recache;

    use super::super::BackupLocation;
    use super::*;

    fn store(directory: &Path) -> Box<dyn Store> {
        BackupLocation::Directory(directory.into()).open().unwrap()
    }

    fn record(number: u64) -> ExportedRecord {
        let content = ExportedContent::String(Blob::from_bytes(&[number as u8, 0xff]));
        let key = Blob::Text(format!("k{number}"));
        ExportedRecord {
            key,
            content,
            flags: 1,
            expires_at_ms: (number == 2).then_some(9),
            continues: number == 1,
            recache: Recache::default(),
        }
    }

    fn read(directory: &Path, chunk: &Chunk) -> Result<Vec<ExportedRecord>, String> {
        let cluster = "c0".parse().unwrap();
        let mut reader = ChunkReader::open(&*store(directory), chunk, &cluster, None, (None, None))
            .map_err(|error| error.to_string())?;
        let mut records = Vec::new();
        while let Some((record, _)) = reader.next_record().map_err(|error| error.to_string())? {
            records.push(record);
        }
        Ok(records)
    }

    #[test]
    fn a_chunk_reads_back_as_written_and_no_changed_byte_goes_unnoticed() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let cluster: ClusterName = "c0".parse().unwrap();
        let mut writer =
            ChunkWriter::create(&*store(directory), TabletId(3), 1, &cluster, &"other".parse().unwrap(), &[])
                .unwrap();
        let records: Vec<_> = (0..200).map(record).collect();
        for record in &records {
            let mut block = Block::default();
            block.push(record);
            writer.block(&block, [0; 12]).unwrap();
        }
        let (chunk, _) = writer.finish().unwrap();
        assert_eq!((chunk.records, chunk.keys, chunk.expiring), (200, 199, 1));
        assert_eq!(chunk.file, "00003-00001.jsonl.zst");
        assert!(chunk.is_name_sound());
        assert_eq!(read(directory, &chunk), Ok(records));

        let path = directory.join(&chunk.file);
        let intact = std::fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 0x10;
            std::fs::write(&path, changed).unwrap();
            assert!(read(directory, &chunk).is_err(), "byte {at}");
        }
        for length in (0..intact.len()).step_by(7) {
            std::fs::write(&path, &intact[..length]).unwrap();
            assert!(read(directory, &chunk).is_err(), "cut to {length}");
        }
        std::fs::write(&path, [&intact[..], b"x"].concat()).unwrap();
        assert!(read(directory, &chunk).is_err(), "one byte more");
        std::fs::write(&path, &intact).unwrap();
        let other_namespace = Chunk { namespace: "default".parse().unwrap(), ..chunk.clone() };
        assert!(read(directory, &other_namespace).unwrap_err().contains("belongs to another backup"));
        std::fs::remove_file(&path).unwrap();
        assert!(read(directory, &chunk).unwrap_err().contains("it is missing"));
    }

    #[test]
    fn the_short_check_of_a_string_agrees_with_its_writes() {
        let mut blobs = Vec::from(["", "Z", "Zg==", "Zh==", "Zm 9"].map(|text| Blob::Base64(text.into())));
        for length in [0, KEY_MAX_BYTES, KEY_MAX_BYTES + 1] {
            blobs.extend([b'x', 0xff].map(|byte| Blob::from_bytes(&vec![byte; length])));
        }
        for key in &blobs {
            for value in &blobs {
                let content = ExportedContent::String(value.clone());
                let record = ExportedRecord { key: key.clone(), content, ..record(0) };
                let writes = record.writes(&Namespace::default(), false, VALUE_MAX_BYTES_LIMIT);
                assert_eq!(is_valid_string(&record), writes.is_ok());
            }
        }
    }

    #[test]
    fn a_chunk_modified_after_its_check_yields_no_records() {
        let directory = tempfile::tempdir().unwrap();
        let (store, cluster): (_, ClusterName) = (store(directory.path()), "c0".parse().unwrap());
        let namespace = "default".parse().unwrap();
        let mut writer = ChunkWriter::create(&*store, TabletId(3), 1, &cluster, &namespace, &[]).unwrap();
        // Write more data than the decompressor reads at once.
        for number in 0..20_000 {
            let mut block = Block::default();
            block.push(&record(number + 3));
            writer.block(&block, [0; 12]).unwrap();
        }
        let (chunk, _) = writer.finish().unwrap();
        let open = |pieces| ChunkReader::open(&*store, &chunk, &cluster, None, (None, pieces)).unwrap();
        let mut reader = open(None);
        while reader.next_record().unwrap().is_some() {}
        let pieces = reader.pieces();
        assert!(open(Some(pieces.clone())).next_record().unwrap().is_some());
        let other = Chunk { sha256: "0".repeat(64), ..chunk.clone() };
        for (entry, is_right) in [(&chunk, true), (&other, false)] {
            let mut reader =
                ChunkReader::open(&*store, entry, &cluster, None, (None, Some(pieces.clone()))).unwrap();
            assert_eq!(
                std::iter::from_fn(|| reader.next_record().transpose()).all(|read| read.is_ok()),
                is_right
            );
        }

        let path = directory.path().join(&chunk.file);
        let mut changed = std::fs::read(&path).unwrap();
        *changed.last_mut().unwrap() ^= 1;
        std::fs::write(&path, changed).unwrap();
        assert!(open(None).next_record().unwrap().is_some(), "one reading alone tells it at its end");
        let error = open(Some(pieces)).next_record().unwrap_err().to_string();
        assert!(error.contains("it has changed since it was checked"), "{error}");
    }
}
