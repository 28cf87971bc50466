//! Buffers a replication stream in a file. The source disconnects a replica that reads too slowly, so one
//! thread stores the stream as fast as it arrives, and the migration reads it at its own speed.
//!
//! The file has no name, so it disappears with the process. It is emptied whenever the reader catches up.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::interface::MigrateError;

pub(crate) struct Spool {
    file: File,
    directory: PathBuf,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    read: u64,
    written: u64,
    /// The reason why no more bytes will be written.
    end: Option<String>,
    /// Whether the file has caused the end.
    has_failed: bool,
}

/// The reading end. Reads block until there are bytes, and fail once the spool has ended and is empty.
pub(crate) struct SpoolReader(pub Arc<Spool>);

impl Spool {
    pub(crate) fn create(directory: &Path) -> io::Result<Arc<Spool>> {
        let path = directory.join(format!("{}.spool", uuid::Uuid::new_v4()));
        let file =
            File::options().read(true).write(true).create_new(true).mode(crate::FILE_MODE).open(&path)?;
        fs::remove_file(path)?;
        Ok(Arc::new(Spool {
            file,
            directory: directory.into(),
            state: Mutex::default(),
            changed: Condvar::new(),
        }))
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        self.file.write_all_at(bytes, state.written).inspect_err(|error| {
            (state.end, state.has_failed) = (Some(error.to_string()), true);
            self.changed.notify_one();
        })?;
        state.written += bytes.len() as u64;
        self.changed.notify_one();
        Ok(())
    }

    /// Records that no more bytes follow. The first reason is kept.
    pub(crate) fn end(&self, reason: String) {
        self.state.lock().end.get_or_insert(reason);
        self.changed.notify_one();
    }

    pub(crate) fn end_reason(&self) -> Option<String> {
        self.state.lock().end.clone()
    }

    /// Returns the error that ends the migration if a write has failed. A retry would fail too.
    pub(crate) fn failure(&self) -> Option<MigrateError> {
        let state = self.state.lock();
        let reason = state.end.as_ref().filter(|_| state.has_failed)?;
        Some(MigrateError::Refused(format!(
            "this machine cannot buffer the source's data in {}: {reason}. Make room there for a snapshot of \
             the source, or use --scan, which needs no buffer",
            self.directory.display()
        )))
    }

    /// Waits at most `time` for bytes or for the end, and returns whether a read would return at once.
    pub(crate) fn wait(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.is_waiting(), time);
        !state.is_waiting()
    }
}

impl State {
    fn is_waiting(&self) -> bool {
        self.read == self.written && self.end.is_none()
    }
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (spool, mut state) = (&self.0, self.0.state.lock());
        spool.changed.wait_while(&mut state, |state| state.is_waiting());
        if state.read == state.written {
            return Err(io::Error::other(state.end.clone().unwrap_or_default()));
        }
        let count = buffer.len().min((state.written - state.read).try_into().unwrap_or(usize::MAX));
        spool.file.read_exact_at(&mut buffer[..count], state.read)?;
        state.read += count as u64;
        if state.read == state.written {
            spool.file.set_len(0)?;
            (state.read, state.written) = (0, 0);
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_a_final_error_that_names_the_directory() {
        let file = File::options().write(true).open("/dev/full").unwrap();
        let spool =
            Spool { file, directory: "/buffers".into(), state: Mutex::default(), changed: Condvar::new() };
        assert!(spool.write(b"x").is_err() && spool.wait(Duration::ZERO));
        spool.end("closed".into());
        assert!(
            matches!(spool.failure(), Some(MigrateError::Refused(why)) if why.contains("/buffers: No space"))
        );
    }

    #[test]
    fn bytes_arrive_in_order_and_the_end_comes_after_them() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::create(directory.path()).unwrap();
        assert!(!spool.wait(Duration::ZERO) && directory.path().read_dir().unwrap().next().is_none());
        let want: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
        let mut received = Vec::new();
        let error = std::thread::scope(|scope| {
            scope.spawn(|| {
                want.chunks(999).for_each(|chunk| spool.write(chunk).unwrap());
                spool.end("closed".into());
            });
            SpoolReader(spool.clone()).read_to_end(&mut received).unwrap_err()
        });
        assert!(received == want && error.to_string() == "closed" && spool.failure().is_none());
        assert_eq!(spool.file.metadata().unwrap().len(), 0);
    }
}
