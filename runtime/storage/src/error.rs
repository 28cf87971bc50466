//! Errors of the state store. After an error of the engine none of its answers can be trusted: the daemon
//! exits (`is_fatal`), and a restart reads what is really on disk.

use std::io;
use std::path::PathBuf;

use dkc_kv::codec::BadBytes;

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
         replaces it (its data comes back from the other replicas); or put the directory back from an image taken after the last stop",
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
    #[error("taking over a snapshot was given up: {0}")]
    InstallFailed(String),
}

impl StorageError {
    /// Whether the process must end (exit status 74): the engine takes no more writes after such an error.
    pub fn is_fatal(&self) -> bool {
        matches!(self, StorageError::Io { .. } | StorageError::Engine { .. } | StorageError::BadBytes(_))
    }

    /// What is on the disk is not what was written, and reading it again changes nothing. A disk that is
    /// full, gone or in use is no damage.
    pub fn is_damage(&self) -> bool {
        use fjall::Error::{InvalidVersion, Io, Locked, Poisoned};
        match self {
            StorageError::Damaged { .. } | StorageError::BadBytes(_) => true,
            StorageError::Engine { source, .. } => !matches!(
                source,
                Io(_) | Locked | Poisoned | InvalidVersion(_) | fjall::Error::Storage(lsm_tree::Error::Io(_))
            ),
            _ => false,
        }
    }

    /// The disk is full. Nothing was changed; the operation can be retried once there is space.
    /// (The engine differs: after a full disk it takes no more writes.)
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
