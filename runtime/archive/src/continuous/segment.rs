//! Reads and writes segments.
//!
//! A segment starts with a line of JSON, which is never encrypted, so that `backup follow` can continue
//! without a secret key. The rest is a list of [`Step`]s, packed with postcard, compressed with zstd and
//! optionally encrypted with age.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read};
use std::time::Duration;

use dkc_base::ids::ClusterId;
use dkc_base::ordering::Order;
use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{EntryChanges, FeedPosition, Marker};
use dkc_kv::change::{Change, packed_bytes};
use dkc_kv::codec::{pack, unpack};
use dkc_platform::retry::Retry;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::ArchiveError;
use crate::seal::{self, EncryptingWriter, Identities};
use crate::store::{Store, usable};

const FORMAT: u32 = 1;
/// The format of a segment that contains a swap.
const FORMAT_WITH_SWAPS: u32 = 2;
const COMPRESSION_LEVEL: i32 = 3;
const HEADER_MAX_BYTES: u64 = 4 * 1024 * 1024;
const CHANGES_SUFFIX: &str = "changes";
const IDLE_SUFFIX: &str = "idle";
/// The number of segments that are read or removed at once, which hides the latency of a bucket or a host.
const CONCURRENCY: usize = 8;
const READ_ATTEMPTS: u32 = 4;
const READ_PAUSE: Duration = Duration::from_secs(1);

/// Returns the segments in a directory, oldest first.
pub fn list_segments(store: &dyn Store) -> Result<Vec<SegmentName>, ArchiveError> {
    let mut names: Vec<_> = store.names()?.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.order_by_key(|name| name.to_ms);
    Ok(names)
}

/// Like [`list_segments`], but leaves out the segments that are archived or marked as damaged.
pub(crate) fn usable_segments(store: &dyn Store) -> Result<Vec<SegmentName>, ArchiveError> {
    let usable = usable::files(store, false)?.into_iter().filter(|(_, state)| state.is_ok());
    let mut names: Vec<_> = usable.filter_map(|(name, _)| SegmentName::parse(&name)).collect();
    names.order_by_key(|name| name.to_ms);
    Ok(names)
}

/// Applies `work` to a few segments at once, and returns the results in order. The next few are started only
/// when the caller has taken these results.
pub fn map_concurrently<T: Send>(
    names: &[SegmentName],
    work: impl Fn(SegmentName) -> T + Sync,
) -> impl Iterator<Item = (SegmentName, T)> {
    names.chunks(CONCURRENCY).flat_map(move |some| {
        let work = &work;
        std::thread::scope(|scope| {
            let threads: Vec<_> = some.iter().map(|name| scope.spawn(move || (*name, work(*name)))).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results
                .map(|item| item.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect::<Vec<_>>()
        })
    })
}

/// The changes that lead to a marker from the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub marker: Marker,
    pub entries: Vec<EntryChanges>,
}

impl Step {
    /// Returns its size before compression.
    pub fn size_bytes(&self) -> usize {
        packed_bytes(self)
    }
}

/// The facts in a segment's file name. They suffice to find the runs in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// A random number that changes after every gap.
    pub chain: u32,
    /// The time of its last marker, in milliseconds since the Unix epoch.
    pub to_ms: u64,
    /// The time of the marker before its first change.
    pub from_ms: u64,
    /// Whether it has no changes.
    pub is_idle: bool,
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_idle { IDLE_SUFFIX } else { CHANGES_SUFFIX };
        write!(f, "{:08x}-{:013}-{:013}.{suffix}", self.chain, self.from_ms, self.to_ms)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    format: u32,
    pub cluster_id: ClusterId,
    start: String,
    end: String,
    encrypted_to: Vec<String>,
    /// The history to which `end` belongs. A wrong value only causes a gap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    /// Covers the name, the stored body, and the fields above except `format` and `history`. Stored segments
    /// depend on this choice of fields.
    sha256: String,
}

impl Header {
    fn digest(&self, name: SegmentName, body: &[u8]) -> String {
        let Header { cluster_id, start, end, encrypted_to, .. } = self;
        let fields = format!("{name} {cluster_id} {start} {end} {}\n", encrypted_to.join(" "));
        hex::encode(Sha256::new_with_prefix(fields).chain_update(body).finalize())
    }
}

/// The content of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub chain: u32,
    pub cluster_id: ClusterId,
    /// The marker before the first step.
    pub start: Marker,
    /// The steps, with rising times.
    pub steps: Vec<Step>,
}

impl Segment {
    /// Returns the last marker.
    pub fn end(&self) -> &Marker {
        self.steps.last().map_or(&self.start, |step| &step.marker)
    }

    pub fn name(&self) -> SegmentName {
        let is_idle = self.steps.iter().all(|step| step.entries.is_empty());
        SegmentName { chain: self.chain, from_ms: self.start.time_ms, to_ms: self.end().time_ms, is_idle }
    }

    /// Writes the segment durably, and records the history to which the last marker belongs.
    pub fn write(
        &self,
        store: &dyn Store,
        recipients: &[String],
        history: Option<FeedHistoryId>,
    ) -> Result<(), ArchiveError> {
        let name = self.name();
        let has_swaps = self
            .steps
            .iter()
            .flat_map(|step| &step.entries)
            .flat_map(|entry| &entry.changes)
            .any(Change::is_swap);
        let encode = || -> io::Result<Vec<u8>> {
            let mut body = EncryptingWriter::to(recipients, Vec::new())?;
            zstd::stream::copy_encode(&pack(&self.steps)[..], &mut body, COMPRESSION_LEVEL)?;
            let body = body.finish()?;
            let mut header = Header {
                format: if has_swaps { FORMAT_WITH_SWAPS } else { FORMAT },
                cluster_id: self.cluster_id,
                start: self.start.position.to_word(),
                end: self.end().position.to_word(),
                encrypted_to: recipients.to_vec(),
                history: history.map(FeedHistoryId::to_word),
                sha256: String::new(),
            };
            header.sha256 = header.digest(name, &body);
            Ok([&serde_json::to_vec(&header)?[..], b"\n", &body].concat())
        };
        let file = name.to_string();
        match store.replace(&file, &encode().map_err(ArchiveError::file("write", &store.path(&file)))?) {
            // An earlier attempt has lost only its answer, and the bucket forbids overwriting.
            Err(error) if error.is_refused() && name.check_sum(store).is_ok() => Ok(()),
            written => written,
        }
    }
}

/// A segment whose first line has been read.
pub(super) struct OpenedSegment {
    pub header: Header,
    pub start: FeedPosition,
    pub end: FeedPosition,
    body: BufReader<Box<dyn Read + Send>>,
}

impl SegmentName {
    /// Parses a file name. Returns `None` for any other file.
    pub fn parse(file: &str) -> Option<SegmentName> {
        let [chain, from, to, suffix] = file.split(['-', '.']).collect::<Vec<_>>()[..] else { return None };
        let name = SegmentName {
            chain: u32::from_str_radix(chain, 16).ok()?,
            from_ms: from.parse().ok()?,
            to_ms: to.parse().ok()?,
            is_idle: suffix == IDLE_SUFFIX,
        };
        (name.from_ms < name.to_ms && name.to_string() == file).then_some(name)
    }

    pub(super) fn damaged_error(self, store: &dyn Store, reason: impl ToString) -> ArchiveError {
        ArchiveError::Damaged { path: store.path(&self.to_string()), why: reason.to_string() }
    }

    pub(super) fn open(self, store: &dyn Store) -> Result<OpenedSegment, ArchiveError> {
        let (file, mut line) = (self.to_string(), Vec::new());
        let path = store.path(&file);
        let opened = match store.read(&file) {
            Err(error) if error.is_archived() => Err(self.damaged_error(store, "it is archived")),
            opened => opened,
        };
        let mut body = BufReader::new(opened?.ok_or_else(|| self.damaged_error(store, "it is missing"))?);
        let read = (&mut body).take(HEADER_MAX_BYTES).read_until(b'\n', &mut line);
        read.map_err(ArchiveError::file("read", &path))?;
        let header: Header =
            serde_json::from_slice(&line).map_err(|error| self.damaged_error(store, error))?;
        if !(FORMAT..=FORMAT_WITH_SWAPS).contains(&header.format) {
            let why = format!("it has format {}, which needs a later release of dkc", header.format);
            return Err(ArchiveError::NoAccess { path, why });
        }
        let positions = FeedPosition::of_word(&header.start).zip(FeedPosition::of_word(&header.end));
        let (start, end) =
            positions.ok_or_else(|| self.damaged_error(store, "its positions are unreadable"))?;
        Ok(OpenedSegment { header, start, end, body })
    }

    /// Repeats a read that fails, because a pass over thousands of files must survive a lost connection.
    pub(super) fn read_with_retries(
        self,
        store: &dyn Store,
        identities: Option<&Identities>,
    ) -> Result<Segment, ArchiveError> {
        Retry::times(READ_ATTEMPTS, READ_PAUSE).run_blocking(
            || self.read(store, identities),
            |read| matches!(read, Err(ArchiveError::File { .. })),
        )
    }

    /// Returns the history to which the last marker belongs, if the segment records it.
    pub fn history(self, store: &dyn Store) -> Result<Option<FeedHistoryId>, ArchiveError> {
        Ok(self.open(store)?.header.history.as_deref().and_then(FeedHistoryId::of_word))
    }

    /// Compares the segment with its checksum, which needs no key.
    pub(crate) fn check_sum(self, store: &dyn Store) -> Result<(), ArchiveError> {
        self.read_stored(store).map(drop)
    }

    /// Returns the first line, the position at the start and the body as it is stored.
    fn read_stored(self, store: &dyn Store) -> Result<(Header, FeedPosition, Vec<u8>), ArchiveError> {
        let OpenedSegment { header, start, mut body, .. } = self.open(store)?;
        let (path, mut stored) = (store.path(&self.to_string()), Vec::new());
        body.read_to_end(&mut stored).map_err(ArchiveError::file("read", &path))?;
        if header.digest(self, &stored) != header.sha256 {
            return Err(self.damaged_error(store, "it does not match its checksum"));
        }
        Ok((header, start, stored))
    }

    /// Reads and checks the segment.
    pub fn read(self, store: &dyn Store, identities: Option<&Identities>) -> Result<Segment, ArchiveError> {
        let (header, start, stored) = self.read_stored(store)?;
        let path = store.path(&self.to_string());
        let identities = match (header.encrypted_to.is_empty(), identities) {
            (true, _) => None,
            (false, None) => return Err(ArchiveError::Locked { path, recipients: header.encrypted_to }),
            (false, given) => given,
        };
        let opened = seal::open(io::Cursor::new(stored), identities)
            .map_err(|error| self.damaged_error(store, error))?;
        let packed = zstd::decode_all(opened.ok_or(ArchiveError::WrongKey { path })?);
        let packed = packed.map_err(|error| self.damaged_error(store, error))?;
        Ok(Segment {
            chain: self.chain,
            cluster_id: header.cluster_id,
            start: Marker { time_ms: self.from_ms, position: start },
            steps: unpack(&packed, "segment").map_err(|error| self.damaged_error(store, error))?,
        })
    }
}
