//! Defines the errors of the state store. A row that cannot be read stops only its group
//! ([`StorageError::Unreadable`]). After any other engine error no result of the engine can be trusted. The
//! daemon then exits with status 74, and the next start reads what is really on disk.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dkc_cluster::control::UNREADABLE;
use dkc_kv::codec::BadBytes;
use dkc_platform::retry::Retry;

/// A failure of the disk counts as lasting when this many attempts at one read have failed in a row.
const READ_ATTEMPTS: u32 = 4;

/// An error of the state store.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("cannot {step} {}: {source}", path.display())]
    Io { step: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot {step} in the state store: {source}")]
    Engine { step: &'static str, source: fjall::Error },
    #[error(
        "{} has state format {found}, this program knows {known}: start the program version that wrote it, or a newer one",
        path.display()
    )]
    Version { path: PathBuf, found: String, known: u32 },
    #[error(
        "the state in {} is damaged: {why}. Nothing was changed and this node does not start. `dkc rescue` \
         replaces it (its data comes back from the other replicas); or restore the directory from an image taken after the last stop",
        path.display()
    )]
    Damaged { path: PathBuf, why: String },
    #[error("{0} is not on this node any more")]
    Dropped(String),
    #[error("this takes too long for the runtime's thread")]
    TooLong,
    #[error("a row cannot be stored: {0}")]
    BadRow(&'static str),
    #[error("a row of the state store cannot be read: {0}")]
    BadBytes(#[from] BadBytes),
    #[error("installing a snapshot was abandoned: {0}")]
    InstallFailed(String),
    /// The group has lost rows. Every read of its state fails until a snapshot replaces that state.
    #[error("{UNREADABLE}: {0}")]
    Unreadable(String),
}

/// Returns whether a read has failed because the data is gone: the file is missing or too short, its content
/// is invalid, or the disk cannot read the sector. A lack of memory or descriptors is no such reason.
fn is_lost_data(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) || is_device_failure(error)
}

fn is_device_failure(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) || is_incomplete_read(error)
}

/// Returns whether the engine has got only a part of some bytes that the file has. Linux answers so if the
/// disk fails after the first page of a read. lsm-tree 3.1.14 reports it like the end of a file, and only the
/// numbers in its message (`file::read_exact`) tell the two apart.
fn is_incomplete_read(error: &io::Error) -> bool {
    let message = error.to_string();
    let numbers = message.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse::<u64>().ok());
    let numbers: Vec<u64> = numbers.collect();
    message.starts_with("read_exact(")
        && matches!(numbers[..], [_, offset, size, length] if offset.saturating_add(size) <= length)
}

/// Repeats `read` while the disk fails, up to `READ_ATTEMPTS` times. Blocks the thread.
pub(crate) fn read_repeatedly<T>(
    pause: Duration,
    read: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    Retry::times(READ_ATTEMPTS, pause)
        .run_blocking(read, |outcome| outcome.as_ref().is_err_and(StorageError::is_device_failure))
}

impl StorageError {
    /// Returns whether the data on disk is corrupt, so that a retry cannot help. A disk that is full, missing
    /// or locked does not count as damaged.
    pub fn is_damage(&self) -> bool {
        use fjall::Error::{InvalidVersion, Io, Locked, Poisoned};
        match self {
            StorageError::Damaged { .. } | StorageError::BadBytes(_) | StorageError::Unreadable(_) => true,
            StorageError::Engine { source, .. } => !matches!(
                source,
                Io(_) | Locked | Poisoned | InvalidVersion(_) | fjall::Error::Storage(lsm_tree::Error::Io(_))
            ),
            _ => false,
        }
    }

    /// Returns whether the engine could not read a row because its data is damaged or gone.
    pub(crate) fn is_lost_data(&self) -> bool {
        use fjall::Error::{Io, Storage};
        match self {
            StorageError::Engine { source: Io(error) | Storage(lsm_tree::Error::Io(error)), .. } => {
                is_lost_data(error)
            }
            StorageError::Engine { .. } => self.is_damage(),
            _ => false,
        }
    }

    /// Describes lost data for an operator. The engine's own messages show its internal types.
    pub(crate) fn describe_loss(&self) -> String {
        use fjall::Error::{Io, Storage};
        match self {
            StorageError::Engine { source: Io(error) | Storage(lsm_tree::Error::Io(error)), .. } => {
                match error.kind() {
                    io::ErrorKind::NotFound => "a file is missing".into(),
                    _ if is_incomplete_read(error) => "the disk has delivered only a part of the data".into(),
                    io::ErrorKind::UnexpectedEof => "a file is too short".into(),
                    _ => error.to_string(),
                }
            }
            _ => "a file is damaged".into(),
        }
    }

    /// Returns whether the disk has failed to deliver data, which may still be intact.
    pub(crate) fn is_device_failure(&self) -> bool {
        use fjall::Error::{Io, Storage};
        matches!(self, StorageError::Engine { source: Io(error) | Storage(lsm_tree::Error::Io(error)), .. } if is_device_failure(error))
    }

    /// Returns whether the disk is full and the operation can be retried once there is space.
    ///
    /// This is false if the engine itself ran out of space, because the engine then accepts no more writes.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, StorageError::Io { source, .. } if dkc_platform::durable_file::is_disk_full(source))
    }

    pub(super) fn disk_full(step: &'static str, path: impl Into<PathBuf>) -> StorageError {
        StorageError::io(step, path)(rustix::io::Errno::NOSPC.into())
    }

    pub(super) fn io(step: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> StorageError {
        let path = path.into();
        move |source| StorageError::Io { step, path, source }
    }

    pub(super) fn engine(step: &'static str) -> impl FnOnce(fjall::Error) -> StorageError {
        move |source| StorageError::Engine { step, source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_read_is_a_failure_of_the_disk_unless_the_file_is_too_short() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(100).unwrap();
        let error = lsm_tree::file::read_exact(&file, 60, 50).unwrap_err();
        assert!(is_lost_data(&error) && !is_device_failure(&error));
        let message = error.to_string().replace("length 100", "length 110");
        assert!(is_device_failure(&io::Error::new(error.kind(), message)));
    }
}
