//! Manages the files of the log. Segments in use are named `<generation>.seg`. Spare files, named
//! `spare-<n>.seg`, are new or recycled files that are ready to become the next segment.
//!
//! *Invariant:* a file gets a segment's name only after a header of that generation is durable. It gets the
//! name by a rename, after which the directory is synced. The content of a spare file is never read.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dkc_base::ordering::Order;
use nix::fcntl::posix_fallocate;
use parking_lot::{Condvar, Mutex};

use super::format;
use super::format::{HEADER_BYTES, SegmentHeader};
use crate::LogError;

/// The number of retired segments that are kept as spares: one for the next segment and one for a burst of
/// writes. Any others are deleted.
const SPARES_MAX: usize = 2;
/// The retry interval on a full disk. It is short, so that writes resume as soon as an operator frees space.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The amount of zeros that is written to a new spare between two syncs.
const ZERO_BYTES: usize = 1024 * 1024;
/// The size of one write of zeros. It is small, because Linux caches a file in pieces (folios) as large as
/// the writes that created them, and every later sync processes a whole piece.
const ZERO_WRITE_BYTES: usize = 32 * 1024;
/// The allowed segment sizes. A smaller segment could not hold the state of all groups, and a larger one
/// could overflow 32-bit offsets.
const SEGMENT_BYTES: std::ops::RangeInclusive<u64> = 16 << 10..=1 << 30;
/// The disk must have room for this many segments, which limits the segment size on a small disk.
const SEGMENTS_PER_DISK_MIN: u64 = 16;
const SPARE_PREFIX: &str = "spare-";
const UNFINISHED_SUFFIX: &str = ".tmp";
const SUFFIX: &str = ".seg";

/// Checks the header, and so the format version, of every segment in use.
pub(super) fn check_formats(directory: &Path) -> Result<(), LogError> {
    let items = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        items => items.map_err(LogError::io("read", directory))?,
    };
    for item in items {
        let path = item.map_err(LogError::io("read", directory))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(SUFFIX));
        if name.is_some_and(|name| name.parse::<u64>().is_ok()) {
            match File::open(&path) {
                // A running server has retired the segment meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => drop(read_header(&file.map_err(LogError::io("open", &path))?, &path)?),
            }
        }
    }
    Ok(())
}

/// Returns the header and the length of the file.
fn read_header(file: &File, path: &Path) -> Result<(SegmentHeader, u64), LogError> {
    let mut page = vec![0; HEADER_BYTES];
    let length = file.metadata().map_err(LogError::io("read", path))?.len();
    let read = file.read_exact_at(&mut page[..(length as usize).min(HEADER_BYTES)], 0);
    read.map_err(LogError::io("read", path))?;
    page.truncate(length as usize);
    let header = format::decode_header(&page).map_err(|bad| match bad {
        format::BadHeader::Version(found) => {
            LogError::Version { segment: path.into(), found, known: format::FORMAT_VERSION }
        }
        format::BadHeader::Damaged(reason) => corrupt(path, 0, reason),
    })?;
    Ok((header, length))
}

#[derive(Debug)]
pub(super) struct SegmentFile {
    pub header: SegmentHeader,
    pub path: PathBuf,
    file: File,
}

impl SegmentFile {
    pub(crate) fn open(path: &Path) -> Result<SegmentFile, LogError> {
        let file =
            OpenOptions::new().read(true).write(true).open(path).map_err(LogError::io("open", path))?;
        let (header, length) = read_header(&file, path)?;
        if header.segment_bytes != length {
            let reason = format!("the file has {length} bytes, its header says {}", header.segment_bytes);
            return Err(corrupt(path, 0, reason));
        }
        Ok(SegmentFile { header, path: path.into(), file })
    }

    /// Reads the whole file into `bytes`, reusing that buffer's memory.
    pub(crate) fn read_all(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        bytes.resize(self.header.segment_bytes as usize, 0);
        self.file.read_exact_at(bytes, 0)
    }

    pub(crate) fn read_at(&self, offset: u32, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, u64::from(offset))?;
        Ok(bytes)
    }

    pub(crate) fn write_at(&self, bytes: &[u8], offset: u32) -> io::Result<()> {
        self.file.write_all_at(bytes, u64::from(offset))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Writes zeros from `offset` to the end, so that the remains of a torn round are never read as records.
    pub(crate) fn clear_from(&self, offset: u32) -> io::Result<()> {
        fill_with_zeros(&self.file, u64::from(offset), self.header.segment_bytes, || Ok(true))?;
        self.file.sync_data()
    }
}

pub(super) fn corrupt(path: &Path, offset: u64, reason: impl Into<String>) -> LogError {
    LogError::Corrupt { segment: path.into(), offset, why: reason.into() }
}

/// Returns the segment size to use on a disk of this size. A log has one active segment, a spare and some
/// segments that are not purged yet. Together they must leave most of the disk free.
fn segment_bytes_for_disk(segment_bytes: u64, disk_bytes: u64) -> u64 {
    let of_disk = (disk_bytes / SEGMENTS_PER_DISK_MIN).next_multiple_of(HEADER_BYTES as u64);
    segment_bytes.min(of_disk).clamp(*SEGMENT_BYTES.start(), *SEGMENT_BYTES.end())
}

/// Returns the size of the file system. If it is unknown, returns a huge value that allows every segment
/// size.
fn disk_bytes(directory: &Path) -> u64 {
    dkc_platform::host::disk_bytes(directory).unwrap_or(u64::MAX / 2)
}

/// The directory of the log with its spare files.
pub(super) struct SegmentPool {
    directory: PathBuf,
    /// The size of future segments, which may change at any time. A spare is only used for a segment of its
    /// own size.
    segment_bytes: AtomicU64,
    state: Mutex<PoolState>,
    changed: Condvar,
}

struct Spare {
    path: PathBuf,
    bytes: u64,
}

impl Spare {
    /// Deletes the file. An error is ignored, because the next opening of the log cleans up surplus spares.
    fn remove(self) {
        drop(fs::remove_file(self.path));
    }
}

#[derive(Default)]
struct PoolState {
    spares: VecDeque<Spare>,
    spares_created: u64,
    is_spare_wanted: bool,
    /// True while the writer is blocked until a spare is ready. The spare then gets no further zeros.
    is_awaited: bool,
    is_closing: bool,
    problem: Option<String>,
}

impl SegmentPool {
    /// Lists the directory, and removes unfinished files and spares that are surplus or have the wrong size.
    /// Returns the pool of spares, and the segments in order of generation.
    pub(crate) fn open(
        directory: &Path,
        segment_bytes: u64,
    ) -> Result<(SegmentPool, Vec<(u64, PathBuf)>), LogError> {
        let segment_bytes = segment_bytes_for_disk(segment_bytes, disk_bytes(directory));
        let mut segments = Vec::new();
        let mut state = PoolState::default();
        for item in fs::read_dir(directory).map_err(LogError::io("list", directory))? {
            let item = item.map_err(LogError::io("list", directory))?;
            let (path, name) = (item.path(), item.file_name().to_string_lossy().into_owned());
            if let Some(number) = name.strip_suffix(SUFFIX).and_then(|n| n.strip_prefix(SPARE_PREFIX)) {
                state.spares_created = state.spares_created.max(number.parse().unwrap_or(0));
                let length = item.metadata().map_err(LogError::io("read", &path))?.len();
                if length == segment_bytes && state.spares.len() < SPARES_MAX {
                    state.spares.push_back(Spare { path, bytes: length });
                } else {
                    fs::remove_file(&path).map_err(LogError::io("remove", &path))?;
                }
            } else if let Some(Ok(generation)) = name.strip_suffix(SUFFIX).map(str::parse::<u64>) {
                segments.push((generation, path));
            } else if name.ends_with(UNFINISHED_SUFFIX) {
                fs::remove_file(&path).map_err(LogError::io("remove", &path))?;
            }
        }
        segments.order();
        let pool = SegmentPool {
            directory: directory.into(),
            segment_bytes: AtomicU64::new(segment_bytes),
            state: Mutex::new(state),
            changed: Condvar::new(),
        };
        Ok((pool, segments))
    }

    /// Returns the size of future segments.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes.load(Ordering::Relaxed)
    }

    /// Sets the size of future segments, and deletes the spares if the size changes.
    pub(crate) fn set_segment_bytes(&self, bytes: u64) {
        let bytes = segment_bytes_for_disk(bytes, disk_bytes(&self.directory));
        let mut state = self.state.lock();
        if self.segment_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            state.spares.drain(..).for_each(Spare::remove);
        }
        // The writer may be waiting for a spare of the previous size.
        self.changed.notify_all();
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.state.lock().problem.clone()
    }

    pub(crate) fn set_problem(&self, problem: Option<String>) {
        self.state.lock().problem = problem;
    }

    /// Asks the filler thread to prepare a spare before it is needed.
    pub(crate) fn want_spare(&self) {
        let mut state = self.state.lock();
        if !state.is_spare_wanted && state.spares.is_empty() {
            state.is_spare_wanted = true;
            self.changed.notify_all();
        }
    }

    /// Pauses before a retry on a full disk. Returns false if the log is closing.
    pub(crate) fn wait_to_retry(&self) -> bool {
        let mut state = self.state.lock();
        if state.is_closing {
            return false;
        }
        self.changed.wait_for(&mut state, RETRY_AFTER);
        !state.is_closing
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_all();
    }

    /// Runs the filler thread, which creates a spare whenever one is requested, until the log closes.
    pub(crate) fn fill(self: Arc<Self>) {
        loop {
            let mut state = self.state.lock();
            while !state.is_closing && (!state.is_spare_wanted || !state.spares.is_empty()) {
                state.is_spare_wanted = false;
                self.changed.wait(&mut state);
            }
            if state.is_closing {
                return;
            }
            drop(state);
            let bytes = self.segment_bytes();
            match self.make_spare(bytes) {
                Ok(path) => {
                    let mut state = self.state.lock();
                    state.spares.push_back(Spare { path, bytes });
                    (state.problem, state.is_spare_wanted) = (None, false);
                    self.changed.notify_all();
                }
                Err(error) => {
                    self.set_problem(Some(self.explain("make the next log segment", &error)));
                    self.wait_to_retry();
                }
            }
        }
    }

    pub(crate) fn explain(&self, step: &str, error: &io::Error) -> String {
        let megabytes = self.segment_bytes() / (1024 * 1024);
        format!(
            "cannot {step} in {}: {error}; writes wait until there is space again ({megabytes} MiB)",
            self.directory.display()
        )
    }

    /// Returns the next segment, whose header is durable. Waits for the filler thread if no spare is ready.
    pub(crate) fn next_segment(&self, header: SegmentHeader) -> io::Result<SegmentFile> {
        // There is no spare for an unusual size, such as a segment that was enlarged for one huge record.
        match self.take_spare(header.segment_bytes) {
            Some(spare) => self.activate(&spare, header),
            None => self.new_segment(header),
        }
    }

    /// Creates a segment of any size on the calling thread, without using a spare.
    pub(crate) fn new_segment(&self, header: SegmentHeader) -> io::Result<SegmentFile> {
        self.state.lock().is_awaited = true;
        let spare = self.make_spare(header.segment_bytes);
        self.state.lock().is_awaited = false;
        self.activate(&spare?, header)
    }

    /// Waits for a spare of this size. Returns `None` if that is not, or is no longer, the configured size,
    /// or if the log is closing.
    fn take_spare(&self, bytes: u64) -> Option<PathBuf> {
        let mut state = self.state.lock();
        while self.segment_bytes() == bytes {
            match state.spares.pop_front() {
                Some(spare) if spare.bytes == bytes => return Some(spare.path),
                Some(spare) => spare.remove(),
                None if state.is_closing => return None,
                None => {
                    (state.is_spare_wanted, state.is_awaited) = (true, true);
                    self.changed.notify_all();
                    self.changed.wait(&mut state);
                    state.is_awaited = false;
                }
            }
        }
        None
    }

    fn activate(&self, spare: &Path, header: SegmentHeader) -> io::Result<SegmentFile> {
        let file = OpenOptions::new().read(true).write(true).open(spare)?;
        file.write_all_at(&format::encode_header(&header), 0)?;
        file.sync_data()?;
        let path = self.directory.join(format!("{:016}{SUFFIX}", header.generation));
        fs::rename(spare, &path)?;
        self.sync_directory()?;
        Ok(SegmentFile { header, path, file })
    }

    /// Reserves the space of a spare, and then writes zeros into it until the writer needs it. The zeros
    /// make later syncs cheaper, because the file's extents no longer change. That is not worth a stall.
    fn make_spare(&self, bytes: u64) -> io::Result<PathBuf> {
        let path = self.new_spare_path();
        let unfinished = path.with_extension("seg.tmp");
        let filled = File::create(&unfinished).and_then(|file| {
            posix_fallocate(&file, 0, bytes as i64)?;
            fill_with_zeros(&file, 0, bytes, || self.let_others_sync(&file))?;
            file.sync_all()
        });
        // Delete a partly written file at once, because other writers need the space more.
        filled.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        fs::rename(&unfinished, &path)?;
        self.sync_directory()?;
        Ok(path)
    }

    /// Throttles the filling of a new spare, and is called after each chunk. Returns whether to go on.
    ///
    /// Flushing a whole segment at once would stall every log on the disk. So this syncs each chunk
    /// separately, and then pauses for as long as the sync took.
    fn let_others_sync(&self, file: &File) -> io::Result<bool> {
        let started = Instant::now();
        file.sync_data()?;
        let (mut state, has_time) =
            (self.state.lock(), |state: &PoolState| !state.is_awaited && !state.is_closing);
        if has_time(&state) {
            self.changed.wait_for(&mut state, started.elapsed());
        }
        Ok(has_time(&state))
    }

    fn new_spare_path(&self) -> PathBuf {
        let mut state = self.state.lock();
        state.spares_created += 1;
        self.directory.join(format!("{SPARE_PREFIX}{}{SUFFIX}", state.spares_created))
    }

    /// Removes an unneeded segment from the log, by turning its file into a spare or deleting it. The
    /// directory is synced before this returns, so that segments disappear oldest first even across a power
    /// cut.
    pub(crate) fn retire(&self, segment: Arc<SegmentFile>) -> io::Result<()> {
        let path = segment.path.clone();
        let bytes = segment.header.segment_bytes;
        let has_right_size = bytes == self.segment_bytes();
        // A reader that still holds the file must not see it overwritten, so it is deleted instead of
        // recycled.
        let is_free = Arc::try_unwrap(segment).is_ok();
        if is_free && has_right_size && self.state.lock().spares.len() < SPARES_MAX {
            let spare = Spare { path: self.new_spare_path(), bytes };
            fs::rename(&path, &spare.path)?;
            self.sync_directory()?;
            self.state.lock().spares.push_back(spare);
            self.changed.notify_all();
            return Ok(());
        }
        fs::remove_file(&path)?;
        self.sync_directory()
    }

    fn sync_directory(&self) -> io::Result<()> {
        dkc_platform::durable_file::sync_directory(&self.directory)
    }
}

/// Ends early if `goes_on` returns false after a chunk.
fn fill_with_zeros(
    file: &File,
    from: u64,
    to: u64,
    mut goes_on: impl FnMut() -> io::Result<bool>,
) -> io::Result<()> {
    let zeros = vec![0; ZERO_BYTES.min(to.saturating_sub(from) as usize)];
    let mut at = from;
    while at < to {
        let piece = &zeros[..zeros.len().min((to - at) as usize)];
        for part in piece.chunks(ZERO_WRITE_BYTES) {
            file.write_all_at(part, at)?;
            at += part.len() as u64;
        }
        if !goes_on()? {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_never_fill_a_small_disk() {
        let check =
            |wanted: u64, disk: u64, want: u64| assert_eq!(segment_bytes_for_disk(wanted, disk), want);
        check(64 << 20, 100 << 30, 64 << 20);
        check(1 << 30, 100 << 30, 1 << 30);
        check(1 << 30, 800 << 20, 50 << 20);
        check(1 << 30, 0, 16 << 10);
    }

    #[test]
    fn a_segment_that_the_writer_waits_for_has_all_its_space_but_few_written_zeros() {
        use std::os::unix::fs::MetadataExt;
        const BYTES: u64 = 32 << 20;
        let written_bytes = || -> u64 {
            let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
            counts.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
        };
        let (directory, before) = (tempfile::tempdir().unwrap(), written_bytes());
        let (pool, _) = SegmentPool::open(directory.path(), BYTES).unwrap();
        let segment =
            pool.new_segment(SegmentHeader { generation: 1, salt: 2, segment_bytes: BYTES }).unwrap();
        assert!(written_bytes() - before < BYTES / 8);
        assert!(segment.file.metadata().unwrap().blocks() * 512 >= BYTES);
        let mut bytes = Vec::new();
        SegmentFile::open(&segment.path).unwrap().read_all(&mut bytes).unwrap();
        assert!(bytes[HEADER_BYTES..] == vec![0; BYTES as usize - HEADER_BYTES]);
    }
}
