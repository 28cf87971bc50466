//! Ensures that only one process uses a directory. The holder writes its pid to a file and takes an advisory
//! lock on it, which the kernel releases even after a crash.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_platform::durable_file::{create_private_directory, if_exists};
use dkc_platform::retry::Retry;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// The text that replaces the pid in the lock file on a clean release. The process may exist a moment longer,
/// and a reader of the file must not mistake it for a running node.
const RELEASED: &[u8] = b"-\n";
/// The text that replaces the pid in the lock file if the holder exits with an error.
const FAILED: &[u8] = b"!\n";
/// A locked file briefly contains no pid, just after locking and just before unlocking. A reader then retries
/// at this interval, at most `POLLS_MAX` times.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const POLLS_MAX: u32 = 1000;

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("{}: held by process {pid}; this node is already running", path.display())]
    Held { path: PathBuf, pid: u32 },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// A guard that holds the lock until it is dropped.
pub struct DirectoryLock {
    file: Flock<File>,
    follows_failure: bool,
    last_line: &'static [u8],
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // If this fails, the pid stays in the file, as after a crash. Readers then check whether the process
        // exists.
        let rewound = self.file.seek(io::SeekFrom::Start(0));
        let _ = rewound
            .and_then(|_| self.file.write_all(self.last_line))
            .and_then(|()| self.file.set_len(self.last_line.len() as u64));
    }
}

impl DirectoryLock {
    /// Takes the lock and writes this process's pid into the file.
    pub fn take(path: &Path) -> Result<DirectoryLock, LockError> {
        let fail = |source| LockError::Io { path: path.to_owned(), source };
        if let Some(folder) = path.parent() {
            create_private_directory(folder).map_err(fail)?;
        }
        let options =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
        let mut file = match Flock::lock(options.map_err(fail)?, FlockArg::LockExclusiveNonblock) {
            Ok(file) => file,
            Err((_, Errno::EWOULDBLOCK)) => {
                return Err(LockError::Held { path: path.to_owned(), pid: read_pid(path).unwrap_or(0) });
            }
            Err((_, errno)) => return Err(fail(errno.into())),
        };
        let mut before = Vec::new();
        file.read_to_end(&mut before).and_then(|_| file.rewind()).map_err(fail)?;
        // Overwrite in place. On a full disk, a truncated file could not be written again.
        let line = format!("{}\n", std::process::id());
        file.write_all(line.as_bytes()).and_then(|()| file.set_len(line.len() as u64)).map_err(fail)?;
        Ok(DirectoryLock {
            file,
            follows_failure: !before.is_empty() && before != RELEASED,
            last_line: RELEASED,
        })
    }

    /// Returns whether the previous holder crashed, was killed, or called [`Self::note_failure`].
    pub fn follows_failure(&self) -> bool {
        self.follows_failure
    }

    /// Makes the release record a failure, which the next holder sees in [`Self::follows_failure`].
    pub fn note_failure(&mut self) {
        self.last_line = FAILED;
    }

    /// Returns the pid of the process that holds the lock, if any.
    pub fn holder(path: &Path) -> io::Result<Option<u32>> {
        Retry::times(POLLS_MAX + 1, POLL_INTERVAL).run_blocking(
            || read_holder(path),
            |holder| holder.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData),
        )
    }
}

fn read_holder(path: &Path) -> io::Result<Option<u32>> {
    let Some(file) = if_exists(OpenOptions::new().read(true).open(path))? else { return Ok(None) };
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(_) => Ok(None),
        Err((_, Errno::EWOULDBLOCK)) => read_pid(path).map(Some),
        Err((_, errno)) => Err(errno.into()),
    }
}

pub fn read_pid(path: &Path) -> io::Result<u32> {
    let text = std::fs::read_to_string(path)?;
    text.trim().parse().map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "contains no pid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_process_is_refused_with_the_current_lock_holder() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("run/lock");
        assert_eq!(DirectoryLock::holder(&path).expect("readable"), None);
        let lock = DirectoryLock::take(&path).expect("free");
        let own_pid = std::process::id();
        assert!(matches!(DirectoryLock::take(&path), Err(LockError::Held { pid, .. }) if pid == own_pid));
        assert_eq!(DirectoryLock::holder(&path).expect("readable"), Some(own_pid));
        drop(lock);
        assert_eq!(DirectoryLock::holder(&path).expect("readable"), None);
        assert_eq!(
            std::fs::read_to_string(&path).expect("readable"),
            "-\n",
            "who has let go is not looked for"
        );
        std::fs::write(&path, "12345678901\n").expect("written");
        let _lock = DirectoryLock::take(&path).expect("free");
        assert_eq!(DirectoryLock::holder(&path).expect("readable"), Some(own_pid));
    }

    #[test]
    fn the_lock_records_whether_its_previous_holder_failed() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("lock");
        let take = || DirectoryLock::take(&path).expect("free");
        assert!(!take().follows_failure(), "there was none");
        assert!(!take().follows_failure(), "it has let go");
        take().note_failure();
        assert!(take().follows_failure());
        assert!(!take().follows_failure());
        std::fs::write(&path, "4711\n").expect("written");
        assert!(take().follows_failure(), "it was killed");
    }
}
