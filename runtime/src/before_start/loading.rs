//! Reports the progress of a server that takes long to open its data, for example because it checks all
//! tables after damage. systemd and the shell then wait for it.
//!
//! The measure of progress is the I/O of the process, so it covers every step of a start.
//!
//! *Invariant:* a start that neither reads nor writes gets no more time.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dkc_cluster::config::paths;
use dkc_platform::durable_file;
use dkc_platform::notify::{self, notify};
use nix::sys::resource::{UsageWho, getrusage};
use sd_notify::NotifyState;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time that systemd allows after each report.
const EXTENSION: Duration = Duration::from_secs(300);
/// After this many polls without progress, the note is removed, and `status` reports a hung process.
const IDLE_POLLS_MAX: u32 = 60;
const NOTE_PREFIX: &str = "its data to load: ";
const MIB: u64 = 1024 * 1024;
/// The unit in which `getrusage` counts.
const BLOCK_BYTES: u64 = 512;

/// Returns the progress in a node's note about its wait, or `None` if the node waits for something else.
pub fn loaded_mib(note: &str) -> Option<u64> {
    note.strip_prefix(NOTE_PREFIX)?.split(' ').next()?.parse().ok()
}

/// Reports the progress until it is dropped. It has its own thread, because a start may block the runtime.
pub(crate) struct StartReporter(Option<(Sender<()>, JoinHandle<()>)>);

impl StartReporter {
    pub(crate) fn begin(directory: &Path) -> StartReporter {
        let ((stop, stopped), mut note) = (channel(), Note::new(directory));
        let spawned = thread::Builder::new().name("start".into()).spawn(move || {
            let before = io_bytes();
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Some(text) = note.update(io_bytes().saturating_sub(before)) {
                    notify(NotifyState::ExtendTimeoutUsec(EXTENSION.as_micros() as u32));
                    notify(NotifyState::Status(&format!("waiting for {text}")));
                }
            }
            if note.reported_bytes > 0 {
                note.remove();
                notify::begins();
            }
        });
        let spawned =
            spawned.inspect_err(|error| tracing::warn!(%error, "progress of the start not reported"));
        StartReporter(spawned.ok().map(|thread| (stop, thread)))
    }
}

impl Drop for StartReporter {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// The file that the shell reads. Errors are ignored, because a full disk must not prevent a start.
struct Note {
    path: PathBuf,
    reported_bytes: u64,
    idle_polls: u32,
}

impl Note {
    fn new(directory: &Path) -> Note {
        Note { path: directory.join(paths::WAITING), reported_bytes: 0, idle_polls: 0 }
    }

    /// Returns the new text if there was progress. The reporter's own I/O is far below a MiB.
    fn update(&mut self, bytes: u64) -> Option<String> {
        if bytes < self.reported_bytes + MIB {
            self.idle_polls += 1;
            if self.idle_polls == IDLE_POLLS_MAX {
                self.remove();
            }
            return None;
        }
        (self.reported_bytes, self.idle_polls) = (bytes, 0);
        let text = format!("{NOTE_PREFIX}{} MiB so far", bytes / MIB);
        let _ = durable_file::replace_public(&self.path, format!("{text}\n").as_bytes());
        Some(text)
    }

    fn remove(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the bytes that this process has read and written. System calls miss the file system's metadata,
/// and blocks miss the page cache, so the larger count is used.
fn io_bytes() -> u64 {
    let blocks =
        getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.block_reads() + usage.block_writes());
    dkc_platform::host::io_bytes().unwrap_or(0).max(blocks as u64 * BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_reported_only_while_it_makes_progress() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir(directory.path().join(paths::RUN_DIR)).expect("run/");
        let mut note = Note::new(directory.path());
        let on_disk = || loaded_mib(&fs::read_to_string(directory.path().join(paths::WAITING)).ok()?);
        assert_eq!((note.update(MIB - 1), on_disk()), (None, None));
        assert!(note.update(7 * MIB).is_some());
        for _ in 0..IDLE_POLLS_MAX {
            assert_eq!((on_disk(), note.update(7 * MIB + 4096)), (Some(7), None));
        }
        assert_eq!(on_disk(), None);
        assert_eq!(loaded_mib("before_start_command"), None);
    }

    #[test]
    fn writing_a_file_is_progress() {
        let (directory, before) = (tempfile::tempdir().expect("a directory"), io_bytes());
        fs::write(directory.path().join("file"), vec![1; 2 * MIB as usize]).expect("written");
        assert!(io_bytes() > before);
    }
}
