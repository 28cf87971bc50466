//! Reads and writes the files in which data leaves and enters a cluster: exports, backups and the files of
//! Redis.
//!
//! An export is a file of JSON lines. A backup is a manifest and a set of compressed, optionally encrypted
//! exports, called chunks. Only the shell uses this crate. The crate
//! never contacts a node: the shell fetches and sends the records. Every record passes through this code, so
//! it is optimised in a release build, unlike the shell.
//!
//! ```text
//! records ──┬─▶ lines ─────────────────────▶ an export ──────▶ import ──▶ records
//!           │                                RDB and AOF files ──┘
//!           ├─▶ chunk ──▶ seal ──▶ store ──▶ a backup ───────▶ Backup ──▶ records
//!           │   (zstd)    (age)    (directory, host or S3)
//!           ├─▶ commands ──────────────────▶ Redis or memcached commands
//!           └─▶ rdb_export ────────────────▶ an RDB file
//! a live Redis ──▶ from_redis ──▶ requests for the cluster
//! ```
//!
//! # Invariants
//!
//! - A backup is listed only once it is complete and durable. Until then it is named `NAME.part` in a local
//!   directory, and has no manifest elsewhere.
//! - Every pass of an import over a file reads the same bytes, even if Redis appends to the file or replaces
//!   it.
//! - An import reports all data that it leaves out.
//!
//! # Where to start reading
//!
//! 1. [`lines`] defines the format of a record, which exports and backups share.
//! 2. [`Manifest`] describes a backup. [`UnfinishedBackup`] writes one, and [`Backup`] reads one.
//! 3. [`store`] hides the differences between the three kinds of location.
//! 4. [`import::Files`] is the entry point of an import.
//! 5. [`from_redis`] explains how a live Redis is copied and followed.
//! 6. [`continuous`] stores the change feed, and computes the state at a past moment from it.
//! 7. [`audit`] notices when stored backups can no longer be restored.

pub mod audit;
mod batches;
mod blocks;
mod chunk;
pub mod commands;
pub mod contents;
pub mod continuous;
mod finished;
pub mod from_redis;
pub mod growth;
pub mod import;
mod increment;
pub mod libraries;
pub mod lines;
pub mod live;
pub mod login_shell;
mod manifest;
pub mod owners;
pub mod pages;
pub mod parallel;
mod pieces;
pub mod rdb_export;
pub mod retention;
mod reused_records;
pub mod seal;
mod selection;
pub mod store;
pub mod survey;
pub mod table_load;
mod tablet;
pub mod twins;
mod unfinished;
mod whole_keys;

use std::fs;
use std::path::{Path, PathBuf};

pub use batches::ChunkBatches;
pub use blocks::BlocksKey;
pub use chunk::Chunk;
use chunk::ChunkWriter;
pub use finished::Backup;
pub use manifest::{Bootstrap, Manifest};
pub use pieces::Pieces;
pub use selection::{KeyCounter, RecordCounts, Selection};
pub use store::BackupLocation;
pub use tablet::{ChunkOptions, TabletWriter};
pub use unfinished::{BackupProgress, UnfinishedBackup, is_taken, list_unfinished, remove_unfinished};

/// File name of a backup's manifest.
const MANIFEST: &str = "manifest.json";
/// Suffix of an unfinished backup's directory.
const PART: &str = ".part";
const NAME_MAX_BYTES: usize = 64;
/// A backup starts at most this long after the time in its name. A retry keeps the name.
pub const NAME_AGE_MAX_MS: u64 = 86_400_000;
/// Permissions of a backup's files. The data is as private as it is in the cluster.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("cannot {what} {path}: {source}", path = .path.display())]
    File { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("{path} is damaged: {why}", path = .path.display())]
    Damaged { path: PathBuf, why: String },
    #[error("{path} comes from a newer release: format {format}, this release reads up to {}", Manifest::FORMAT, path = .path.display())]
    Newer { path: PathBuf, format: u32 },
    #[error("{path} is not a backup: it has no {MANIFEST}", path = .path.display())]
    NoBackup { path: PathBuf },
    #[error("{path} exists", path = .path.display())]
    Exists { path: PathBuf },
    #[error("{path} is needed by {}", .by.join(", "), path = .path.display())]
    Needed { path: PathBuf, by: Vec<String> },
    #[error("{path} is encrypted to {}", .recipients.join(", "), path = .path.display())]
    Locked { path: PathBuf, recipients: Vec<String> },
    #[error("{path} is not encrypted to these identities", path = .path.display())]
    WrongKey { path: PathBuf },
    #[error("cannot use {path}: {why}", path = .path.display())]
    NoAccess { path: PathBuf, why: String },
    #[error("{path} has no usable keys: {why}", path = .path.display())]
    BadKeys { path: PathBuf, why: String },
}

/// The cause of a failed read if the bucket has moved the object to an archive class, such as Glacier.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Archived(String);

/// The cause of a failed request that a bucket's policy or lock forbids.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refused(String);

impl ArchiveError {
    /// Whether the bucket forbids the request, for example to delete or to overwrite an object.
    pub fn is_refused(&self) -> bool {
        matches!(self, ArchiveError::File { source, .. } if source.get_ref().is_some_and(|cause| cause.is::<Refused>()))
    }

    /// Whether the bucket has moved the file to an archive, from which it can be brought back.
    pub fn is_archived(&self) -> bool {
        matches!(self, ArchiveError::File { source, .. } if source.get_ref().is_some_and(|cause| cause.is::<Archived>()))
    }

    fn file(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> ArchiveError {
        let path = path.to_owned();
        move |source| ArchiveError::File { what, path, source }
    }
}

/// Validates a backup's name. It may contain only letters, digits, `.`, `_` and `-`, so that it is a single
/// path component on any system.
pub fn check_name(name: &str) -> Result<String, String> {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let begins = name.bytes().next().is_some_and(|first| first.is_ascii_alphanumeric());
    if begins && name.len() <= NAME_MAX_BYTES && name.bytes().all(is_inner) && !name.ends_with(PART) {
        Ok(name.to_owned())
    } else {
        Err(format!(
            "a backup's name has 1 to {NAME_MAX_BYTES} letters, digits, dots, underscores and dashes, begins with a letter or digit, \
         and does not end with {PART}"
        ))
    }
}

/// A backup's name, and its manifest or the error from reading it.
pub type BackupEntry = (String, Result<Manifest, ArchiveError>);

/// Lists the backups in a location by name, including unreadable ones. A missing directory has no backups.
pub fn list(place: &BackupLocation) -> Result<Vec<BackupEntry>, ArchiveError> {
    list_in(&*place.open()?, !matches!(place, BackupLocation::Directory(_)))
}

fn list_in(store: &dyn store::Store, is_remote: bool) -> Result<Vec<BackupEntry>, ArchiveError> {
    let mut found = Vec::new();
    for name in store::folders(store)?.into_iter().filter(|name| check_name(name).is_ok()) {
        match Manifest::read_in(store, &format!("{name}/")) {
            Err(ArchiveError::NoBackup { .. }) => {}
            // An I/O error from a remote location means that the location itself has failed.
            Err(error @ ArchiveError::File { .. }) if is_remote && !error.is_archived() => {
                return Err(error);
            }
            read => found.push((name, read)),
        }
    }
    Ok(found)
}

/// Returns the time in a name that dkc has chosen, such as `c0-20261229T080000Z`.
pub fn time_in_name(name: &str) -> Option<u64> {
    let time = |part| jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", part).ok();
    dkc_inventory::calendar::unix_ms(name.rsplit('-').find_map(time)?, jiff::tz::Offset::UTC).try_into().ok()
}

/// Returns whether the backup `unreadable` may depend on the backup `other`, as far as their names tell.
pub fn may_build_on(unreadable: &str, other: &str) -> bool {
    let times = time_in_name(unreadable).zip(time_in_name(other));
    unreadable != other && times.is_none_or(|(own_ms, other_ms)| other_ms < own_ms + NAME_AGE_MAX_MS)
}

/// Returns the backups in `place` that depend on the backup `name`, including unfinished ones.
pub fn dependants(place: &BackupLocation, name: &str) -> Result<Vec<String>, ArchiveError> {
    let mut finished = Vec::new();
    for (other, read) in list(place)? {
        match read {
            Ok(manifest) => finished.push((other, manifest)),
            // That backup is whole, and may need this one.
            Err(error) if error.is_archived() && may_build_on(&other, name) => return Err(error),
            Err(_) => {}
        }
    }
    let unfinished = list_unfinished(place)?.into_iter();
    let is_child = |manifest: &Manifest| manifest.parent.as_deref() == Some(name);
    let needing = finished.into_iter().filter(|(_, manifest)| manifest.needs().contains(name));
    let needing = needing
        .chain(unfinished.filter(|(_, manifest)| is_child(manifest) || manifest.needs().contains(name)));
    Ok(needing.map(|(other, _)| other).collect())
}

/// Removes a finished backup. The manifest goes last, so that an interrupted removal can be repeated. Until
/// then the backup is listed as lacking files.
pub fn remove(place: &BackupLocation) -> Result<(), ArchiveError> {
    let store = place.open()?;
    let names = store.names()?;
    let files = names.iter().filter(|name| unfinished::is_backup_file(name) && *name != MANIFEST);
    files.map(String::as_str).chain([MANIFEST]).try_for_each(|name| store.remove(name))?;
    match place {
        BackupLocation::Directory(path) => {
            fs::remove_dir_all(path).map_err(ArchiveError::file("remove", path))
        }
        // Keep files that do not belong to the backup.
        BackupLocation::Bucket { .. } | BackupLocation::Host { .. } => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_names_cannot_escape_their_directory() {
        for name in ["a", "nightly-2026.11_28", "0"] {
            assert_eq!(check_name(name).as_deref(), Ok(name));
        }
        for name in ["", ".", "..", "-a", "a/b", "a b", "a.part", "ä", &"a".repeat(65)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
