//! Decides what a failed read of the check means. A missing file, a short file and a wrong checksum are
//! evidence of lost data. An error of the disk may pass, so it counts only if every repetition fails too.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::StorageError;
use crate::error::read_repeatedly;

const READ_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 200 });
/// With more lasting failures than this, the whole disk is failing, and the check gives up.
const FAILURES_MAX: usize = 100;

#[cfg(test)]
pub(crate) type Fault = Box<dyn FnMut(&Path) -> bool>;

#[cfg(test)]
thread_local! {
    /// Tells for each attempt of this thread to read a file whether the disk fails.
    pub static FAULT: RefCell<Option<Fault>> = const { RefCell::new(None) };
}

/// The reads of one check.
#[derive(Default)]
pub(crate) struct Reads {
    /// The file of each read that the disk has failed in all attempts.
    failed: RefCell<Vec<PathBuf>>,
}

pub(crate) fn engine_error(error: lsm_tree::Error) -> StorageError {
    StorageError::engine("check a table")(error.into())
}

impl Reads {
    /// Runs `read`, which reads from the file at `path` and may be repeated. Returns `None` if the data is
    /// lost, or if the disk keeps failing.
    pub(crate) fn none_if_lost<T>(
        &self,
        path: &Path,
        mut read: impl FnMut() -> lsm_tree::Result<T>,
    ) -> Result<Option<T>, StorageError> {
        let attempt = || {
            let outcome = read();
            #[cfg(test)]
            if FAULT.with_borrow_mut(|fault| fault.as_mut().is_some_and(|fails| fails(path))) {
                return Err(engine_error(lsm_tree::Error::Io(rustix::io::Errno::IO.into())));
            }
            outcome.map_err(engine_error)
        };
        match read_repeatedly(READ_PAUSE, attempt) {
            Err(error) if error.is_device_failure() => {
                tracing::error!(path = %path.display(), %error, "the disk keeps failing to read a file");
                let mut failed = self.failed.borrow_mut();
                failed.push(path.into());
                if failed.len() > FAILURES_MAX {
                    return Err(disk_failure(path, "the disk fails on too many reads"));
                }
                Ok(None)
            }
            Err(error) if error.is_lost_data() => Ok(None),
            Err(StorageError::Engine {
                source: fjall::Error::Storage(lsm_tree::Error::Io(error)), ..
            }) => Err(StorageError::io("read", path)(error)),
            result => result.map(Some),
        }
    }

    /// Returns a file on which the disk has kept failing. Its data may still be intact.
    pub(crate) fn failed_file(&self) -> Option<PathBuf> {
        self.failed.borrow().first().cloned()
    }
}

/// Returns the error of a check that has stopped because of the disk. It is no damage, because a later start
/// may succeed.
pub(crate) fn disk_failure(path: &Path, why: &str) -> StorageError {
    let message = format!("{why}. No data was changed. Check the disk, and start this node again");
    StorageError::io("read", path)(io::Error::other(message))
}
