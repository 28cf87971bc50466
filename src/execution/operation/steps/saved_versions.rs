//! Remembers, for each key of a live restore, the version that its undo backup has saved.
//!
//! The versions are in a file in the journal's directory, so that `resume` can read them. For each key, in
//! the order of the backup, it has a version and an expiry time as big-endian u64. When the restore begins or
//! finishes a key, it replaces that key's version with a marker.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ExportedRecord};
use dkc_platform::clock::now_ms;
use dkc_platform::durable_file::{self, PRIVATE_MODE};

use super::StepError;
use super::servers::Servers;
use crate::local::store::journal_dir_for;

const BEGUN: u64 = u64::MAX - 1;
const DONE: u64 = u64::MAX;
const KEY_BYTES: usize = 16;
/// The servers' clocks may be this far ahead of this machine's.
const CLOCK_DIFFERENCE_MS: u64 = 1000;
const PAGE_KEYS: usize = 65_536;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The undo has the value of this version, which is 0 for an absent key. From `vanishes_at_ms` on, the
    /// key may be gone without an application's delete: it expires, a quota evicts it, or the restore deletes
    /// it.
    Saved {
        version: u64,
        vanishes_at_ms: u64,
    },
    /// The restore has replaced the saved value with a part of its own.
    Begun,
    Done,
}

impl KeyState {
    pub(crate) const ABSENT: KeyState = KeyState::saved_or_absent(0);

    pub(crate) const fn saved_or_absent(version: u64) -> KeyState {
        KeyState::Saved { version, vanishes_at_ms: 0 }
    }

    /// Returns whether the restore may replace the key at this version, which is 0 for an absent key.
    pub(crate) fn allows(self, present: u64) -> bool {
        match self {
            KeyState::Saved { version, vanishes_at_ms } => {
                present == version || (present == 0 && vanishes_at_ms <= now_ms() + CLOCK_DIFFERENCE_MS)
            }
            KeyState::Begun => true,
            KeyState::Done => false,
        }
    }

    pub(crate) fn is_saved(self) -> bool {
        matches!(self, KeyState::Saved { .. })
    }
}

pub(super) struct SavedVersions {
    path: PathBuf,
    file: File,
}

impl SavedVersions {
    fn path(servers: &Servers<'_>) -> PathBuf {
        journal_dir_for(servers.authority_dir).join(format!("{}.versions", servers.operation))
    }

    pub(crate) fn create(servers: &Servers<'_>) -> Result<SavedVersions, StepError> {
        let path = SavedVersions::path(servers);
        let file = durable_file::create_new(&path, PRIVATE_MODE).map_err(|error| failure(&path, &error))?;
        Ok(SavedVersions { path, file })
    }

    /// Opens the file for an attempt. An application may have written to a key that an earlier attempt has
    /// left incomplete, so such a key is now replaced only while it is absent.
    pub(crate) fn open(servers: &Servers<'_>) -> Result<SavedVersions, StepError> {
        let path = SavedVersions::path(servers);
        let file = OpenOptions::new().read(true).write(true).open(&path);
        let versions = SavedVersions { file: file.map_err(|error| failure(&path, &error))?, path };
        let keys = versions.file.metadata().map_err(|error| failure(&versions.path, &error))?.len()
            / KEY_BYTES as u64;
        for first in (0..keys).step_by(PAGE_KEYS) {
            let states = versions.read(first, PAGE_KEYS.min((keys - first) as usize))?;
            for (number, _) in (first..).zip(states).filter(|(_, state)| *state == KeyState::Begun) {
                versions.write(number, &[KeyState::ABSENT])?;
            }
        }
        Ok(versions)
    }

    /// Returns the states of `count` keys, beginning with the key of the number `first`.
    pub(crate) fn read(&self, first: u64, count: usize) -> Result<Vec<KeyState>, StepError> {
        let mut bytes = vec![0; KEY_BYTES * count];
        self.file
            .read_exact_at(&mut bytes, KEY_BYTES as u64 * first)
            .map_err(|error| failure(&self.path, &error))?;
        let state = |&[version, time]: &[[u8; 8]; 2]| match u64::from_be_bytes(version) {
            BEGUN => KeyState::Begun,
            DONE => KeyState::Done,
            version => KeyState::Saved { version, vanishes_at_ms: u64::from_be_bytes(time) },
        };
        Ok(bytes.as_chunks().0.as_chunks().0.iter().map(state).collect())
    }

    pub(crate) fn write(&self, first: u64, states: &[KeyState]) -> Result<(), StepError> {
        let numbers = |state: &KeyState| match *state {
            KeyState::Saved { version, vanishes_at_ms } => [version, vanishes_at_ms],
            KeyState::Begun => [BEGUN, 0],
            KeyState::Done => [DONE, 0],
        };
        let bytes: Vec<u8> = states.iter().flat_map(numbers).flat_map(u64::to_be_bytes).collect();
        self.file.write_all_at(&bytes, KEY_BYTES as u64 * first).map_err(|error| failure(&self.path, &error))
    }

    pub(crate) fn sync(&self) -> Result<(), StepError> {
        let synced = self.file.sync_all().and_then(|()| durable_file::sync_directory_of(&self.path));
        synced.map_err(|error| failure(&self.path, &error))
    }

    /// A file that remains does no harm.
    pub(crate) fn remove(self) {
        let _ = std::fs::remove_file(self.path);
    }
}

fn failure(path: &std::path::Path, error: &io::Error) -> StepError {
    StepError::Refused(format!("cannot use {}: {error}; run the restore again", path.display()))
}

/// Numbers the keys of a backup. Consecutive records of one key share its number, even if a collection starts
/// again because it changed while an undo backup read it.
#[derive(Default)]
pub(super) struct KeyNumbers {
    previous: Option<(Namespace, Blob)>,
    count: u64,
}

impl KeyNumbers {
    /// Groups a batch by key, and returns the number of the first group's key. That key may have begun in an
    /// earlier batch.
    pub(crate) fn group<'r>(
        &mut self,
        namespace: &Namespace,
        records: &'r [ExportedRecord],
    ) -> (u64, Vec<&'r [ExportedRecord]>) {
        let groups: Vec<_> = records.chunk_by(|one, next| one.key == next.key).collect();
        let first =
            self.count - u64::from(records.first().is_some_and(|record| self.is_last(namespace, record)));
        self.count = first + groups.len() as u64;
        self.previous =
            records.last().map(|record| (namespace.clone(), record.key.clone())).or(self.previous.take());
        (first, groups)
    }

    /// Returns whether the record belongs to the last key so far.
    pub(crate) fn is_last(&self, namespace: &Namespace, record: &ExportedRecord) -> bool {
        self.previous.as_ref().is_some_and(|(name, key)| name == namespace && *key == record.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_key_counts_as_deleted_until_its_expiry() {
        let saved = |vanishes_at_ms| KeyState::Saved { version: 7, vanishes_at_ms };
        assert_eq!([7, 8, 0].map(|present| saved(now_ms() + 600_000).allows(present)), [true, false, false]);
        assert_eq!([7, 8, 0].map(|present| saved(now_ms()).allows(present)), [true, false, true]);
    }
}
