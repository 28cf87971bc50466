//! Manages a backup while it is being written.
//!
//! `progress.json` records the consistent snapshot that is being copied and the tablets that are complete. An
//! interrupted backup can resume from it as long as the servers keep that snapshot.
//!
//! In a local directory, an unfinished backup is named `NAME.part`. In a bucket or on another host it has its
//! final name, but no manifest yet.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use dkc_base::ids::{ClusterId, TabletId};
use dkc_base::ordering::Order;
use dkc_cluster::control::SnapshotPart;
use dkc_platform::durable_file;
use serde::{Deserialize, Serialize};

use super::store::{self, Store};
use super::{
    ArchiveError, BackupLocation, ChunkOptions, DIRECTORY_MODE, MANIFEST, Manifest, PART, TabletWriter,
};

const PROGRESS: &str = "progress.json";
/// The committed transactions that a recovery has found. The prefix makes it a backup's file in all releases.
const COMMITS: &str = "progress.json.commits";
/// Maximum size of `progress.json`. It contains a manifest, so it has the same limit.
const PROGRESS_MAX_BYTES: u64 = 256 * 1024 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The id of the consistent snapshot that the servers keep for this backup.
    pub cut: u64,
    pub parts: Vec<SnapshotPart>,
    /// The tablets whose chunks have all been written.
    pub done: Vec<TabletId>,
    /// The manifest so far, with the chunks of the tablets in `done`.
    pub manifest: Manifest,
}

/// Returns whether a file name belongs to a backup, finished or not. That includes the temporary file that
/// an interrupted [`Store::replace`] leaves behind.
pub(crate) fn is_backup_file(name: &str) -> bool {
    let name = name.trim_start_matches('.');
    let name = name.split_once(PART).map_or(name, |(replaced, _)| replaced);
    let name = store::usable::marked_file(name).unwrap_or(name);
    [PROGRESS, MANIFEST].iter().any(|known| name.starts_with(known)) || super::chunk::is_name_of_chunk(name)
}

/// A backup that is being written.
pub struct UnfinishedBackup {
    /// The location of the finished backup.
    destination: BackupLocation,
    part: BackupLocation,
    /// The opened `part`, where the files are written.
    store: Box<dyn Store>,
    /// If set, the unfinished backup of any other cluster is neither continued nor replaced.
    cluster_id: Option<ClusterId>,
}

/// Returns whether the backup's name is already in use.
pub fn is_taken(destination: &BackupLocation) -> Result<bool, ArchiveError> {
    match destination {
        BackupLocation::Directory(path) => Ok(path.symlink_metadata().is_ok()),
        BackupLocation::Bucket { .. } | BackupLocation::Host { .. } => {
            match Manifest::read(&*destination.open()?) {
                Err(ArchiveError::NoBackup { .. }) => Ok(false),
                Err(error) if error.is_archived() => Ok(true),
                Err(error @ (ArchiveError::File { .. } | ArchiveError::NoAccess { .. })) => Err(error),
                _ => Ok(true),
            }
        }
    }
}

/// Lists the unfinished backups in a location, each with its manifest so far.
pub fn list_unfinished(place: &BackupLocation) -> Result<Vec<(String, Manifest)>, ArchiveError> {
    let store = place.open()?;
    let mut found = Vec::new();
    for folder in store::folders(&*store)? {
        let name = match place {
            BackupLocation::Directory(_) => folder.strip_suffix(PART),
            BackupLocation::Bucket { .. } | BackupLocation::Host { .. } => Some(folder.as_str()),
        };
        let Some(name) = name.filter(|name| super::check_name(name).is_ok()) else { continue };
        let is_finished = || match store.read(&format!("{folder}/{MANIFEST}")) {
            Err(error) if error.is_archived() => Ok(true),
            read => read.map(|found| found.is_some()),
        };
        if !matches!(place, BackupLocation::Directory(_)) && is_finished()? {
            continue;
        }
        if let Some(progress) = read_progress(&*store, &format!("{folder}/"))? {
            found.push((name.to_owned(), progress.manifest));
        }
    }
    Ok(found)
}

/// Removes an unfinished backup. Files that do not belong to a backup are kept.
pub fn remove_unfinished(destination: &BackupLocation) -> Result<(), ArchiveError> {
    let part = unfinished_location(destination);
    let store = part.open()?;
    let mut names = store.names()?;
    // Without its progress, the rest of an interrupted removal would not be listed.
    names.order_by_key(|name| name == PROGRESS);
    names.iter().filter(|name| is_backup_file(name)).try_for_each(|name| store.remove(name))?;
    match &part {
        BackupLocation::Directory(path) => fs::remove_dir(path).map_err(ArchiveError::file("remove", path)),
        BackupLocation::Bucket { .. } | BackupLocation::Host { .. } => Ok(()),
    }
}

fn unfinished_location(destination: &BackupLocation) -> BackupLocation {
    match destination {
        BackupLocation::Directory(path) => {
            let mut part = path.as_os_str().to_owned();
            part.push(PART);
            BackupLocation::Directory(part.into())
        }
        BackupLocation::Bucket { .. } | BackupLocation::Host { .. } => destination.clone(),
    }
}

/// Reads `progress.json` in a folder. An invalid file is treated as missing.
fn read_progress(store: &dyn Store, folder: &str) -> Result<Option<BackupProgress>, ArchiveError> {
    let bytes = match store::read_small(store, &format!("{folder}{PROGRESS}"), PROGRESS_MAX_BYTES) {
        Err(ArchiveError::Damaged { .. }) => None,
        Err(error) if error.is_archived() => None,
        read => read?,
    };
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

impl UnfinishedBackup {
    /// Starts or resumes a backup. Returns `None` if this operation has already finished it.
    pub fn open(
        destination: &BackupLocation,
        operation: &str,
    ) -> Result<Option<UnfinishedBackup>, ArchiveError> {
        UnfinishedBackup::open_for(destination, operation, None)
    }

    /// Like [`Self::open`], but fails if a cluster with another id has begun a backup of this name.
    pub fn open_for(
        destination: &BackupLocation,
        operation: &str,
        cluster_id: Option<ClusterId>,
    ) -> Result<Option<UnfinishedBackup>, ArchiveError> {
        if is_taken(destination)? {
            return match Manifest::read(&*destination.open()?) {
                Ok(manifest) if manifest.operation == operation => Ok(None),
                _ => Err(ArchiveError::Exists { path: destination.shown() }),
            };
        }
        let part = unfinished_location(destination);
        let unfinished =
            UnfinishedBackup { destination: destination.clone(), store: part.open()?, part, cluster_id };
        if unfinished.progress()?.is_none_or(|progress| progress.manifest.operation != operation) {
            unfinished.begin_again()?;
        }
        Ok(Some(unfinished))
    }

    pub fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// Discards what was written, and returns the writer of a backup that does not come from a snapshot.
    pub fn rewrite<'a>(&'a self, manifest: &'a Manifest) -> Result<TabletWriter<'a>, ArchiveError> {
        self.begin_again()?;
        self.save(&BackupProgress {
            cut: 0,
            parts: Vec::new(),
            done: Vec::new(),
            manifest: manifest.clone(),
        })?;
        let Manifest { cluster, encrypted_to: recipients, .. } = manifest;
        TabletWriter::begin(
            self.store(),
            TabletId(0),
            ChunkOptions { cluster, recipients, key: None, parent: None },
        )
    }

    /// Reads the saved progress. An invalid file is treated as missing.
    pub fn progress(&self) -> Result<Option<BackupProgress>, ArchiveError> {
        let progress = read_progress(self.store(), "")?;
        match progress.as_ref().map(|progress| &progress.manifest) {
            Some(other) if self.cluster_id.is_some_and(|id| id != other.cluster_id) => {
                let why = format!(
                    "another cluster {} (id {}) has begun a backup of this name; choose another name",
                    other.cluster, other.cluster_id
                );
                Err(ArchiveError::NoAccess { path: self.destination.shown(), why })
            }
            _ => Ok(progress),
        }
    }

    /// Saves the progress, after making the chunks that it names durable.
    pub fn save(&self, progress: &BackupProgress) -> Result<(), ArchiveError> {
        if progress.manifest.chunks.is_empty() {
            // The first save happens before any chunk is written. Another cluster may have begun meanwhile.
            if self.cluster_id.is_some() {
                self.progress()?;
            }
            self.make_directory()?
        } else {
            self.store.sync()?
        }
        match self.store.replace(PROGRESS, &serde_json::to_vec(progress).unwrap_or_default()) {
            // A bucket may forbid overwriting. Only a resumption needs the later progress.
            Err(error) if error.is_refused() => match self.progress()? {
                Some(stored) if stored.manifest.operation == progress.manifest.operation => Ok(()),
                Some(_) => Err(ArchiveError::Exists { path: self.destination.shown() }),
                None => Err(error),
            },
            saved => saved,
        }
    }

    /// Saves the names of the transactions that a recovery must complete, after the first [`Self::save`].
    pub fn save_commits(&self, commits: &str) -> Result<(), ArchiveError> {
        self.store.replace(COMMITS, commits.as_bytes())
    }

    /// Reads the text of [`Self::save_commits`], if there is one.
    pub fn commits(&self) -> Result<Option<String>, ArchiveError> {
        let bytes = store::read_small(self.store(), COMMITS, PROGRESS_MAX_BYTES)?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Removes the text of [`Self::save_commits`], if there is one.
    pub fn remove_commits(&self) -> Result<(), ArchiveError> {
        self.commits()?.map_or(Ok(()), |_| self.store.remove(COMMITS))
    }

    /// Creates the directory with access for this user only. An existing empty directory is replaced, because
    /// another user may have created it and would keep access to it.
    fn make_directory(&self) -> Result<(), ArchiveError> {
        let BackupLocation::Directory(path) = &self.part else { return Ok(()) };
        if self.progress()?.is_some() {
            return Ok(());
        }
        durable_file::if_exists(fs::remove_dir(path)).map_err(ArchiveError::file("replace", path))?;
        let make = |recursive: bool, path: &Path| {
            let created = DirBuilder::new().recursive(recursive).mode(DIRECTORY_MODE).create(path);
            created.map_err(ArchiveError::file("create", path))
        };
        path.parent().map_or(Ok(()), |parent| make(true, parent))?;
        make(false, path)
    }

    /// Removes all files written so far. Fails if the location contains other files.
    pub fn begin_again(&self) -> Result<(), ArchiveError> {
        let names = self.store.names()?;
        if let Some(unrelated) = names.iter().find(|name| !is_backup_file(name)) {
            return Err(ArchiveError::Exists { path: self.store.path(unrelated) });
        }
        names.iter().try_for_each(|name| self.discard(name))
    }

    /// Removes a file that is no longer needed. A bucket's key may lack the right to delete, and there the
    /// manifest alone says which files count.
    fn discard(&self, name: &str) -> Result<(), ArchiveError> {
        let may_stay = matches!(self.part, BackupLocation::Bucket { .. }) && name != COMMITS;
        self.store.remove(name).or_else(|error| if may_stay { Ok(()) } else { Err(error) })
    }

    /// Writes the manifest and gives the backup its final name. The backup is then complete and durable.
    pub fn finish(&self, manifest: &Manifest) -> Result<(), ArchiveError> {
        manifest.write(self.store())?;
        self.discard(PROGRESS)?;
        self.store.sync()?;
        match (&self.part, &self.destination) {
            (BackupLocation::Directory(part), BackupLocation::Directory(destination)) => {
                rename(part, destination)
            }
            _ => Ok(()),
        }
    }
}

fn rename(part: &Path, destination: &Path) -> Result<(), ArchiveError> {
    if destination.symlink_metadata().is_ok() {
        return Err(ArchiveError::Exists { path: destination.into() });
    }
    fs::rename(part, destination)
        .and_then(|()| durable_file::sync_backup_directory_of(destination))
        .map_err(ArchiveError::file("name", destination))
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::RingVersion;

    use super::*;

    fn progress(operation: &str) -> BackupProgress {
        let manifest = Manifest {
            format: 1,
            name: "n".into(),
            description: String::new(),
            cluster: "c0".parse().unwrap(),
            cluster_id: "11111111-2222-4333-8444-555555555555".parse().unwrap(),
            release: String::new(),
            operation: operation.into(),
            servers: 1,
            ring_version: RingVersion(1),
            taken_at_ms: 1,
            recovered: Vec::new(),
            encrypted_to: Vec::new(),
            parent: None,
            parameters: None,
            position: None,
            is_undo: false,
            bootstrap: None,
            chunks: Vec::new(),
        };
        BackupProgress { cut: 7, parts: Vec::new(), done: vec![TabletId(2)], manifest }
    }

    #[test]
    fn only_a_bucket_may_keep_the_progress_of_a_finished_backup() {
        for (place, is_finished) in [("s3://backups/n", true), ("ssh://host/n", false)] {
            let directory = tempfile::tempdir().unwrap();
            // A directory in its place makes the removal fail.
            fs::create_dir(directory.path().join(PROGRESS)).unwrap();
            let (part, store) =
                (BackupLocation::parse(place).unwrap(), BackupLocation::Directory(directory.path().into()));
            let unfinished = UnfinishedBackup {
                destination: part.clone(),
                part,
                store: store.open().unwrap(),
                cluster_id: None,
            };
            assert_eq!(unfinished.finish(&progress("op-00000001").manifest).is_ok(), is_finished, "{place}");
        }
    }

    #[test]
    fn a_resumed_backup_continues_its_own_files_and_touches_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let destination = BackupLocation::Directory(directory.path().join("n"));
        let open = |operation: &str| UnfinishedBackup::open(&destination, operation);
        let unfinished = open("op-00000001").unwrap().unwrap();
        unfinished.save(&progress("op-00000001")).unwrap();
        assert_eq!(open("op-00000001").unwrap().unwrap().progress().unwrap(), Some(progress("op-00000001")));
        unfinished.save_commits("1-2-3-4").unwrap();
        assert_eq!(open("op-00000001").unwrap().unwrap().commits().unwrap().as_deref(), Some("1-2-3-4"));
        // Another operation of that name starts over.
        assert_eq!(open("op-00000002").unwrap().unwrap().progress().unwrap(), None);
        assert_eq!(unfinished.commits().unwrap(), None);
        unfinished.save(&progress("op-00000002")).unwrap();
        unfinished.finish(&progress("op-00000002").manifest).unwrap();
        assert!(open("op-00000002").unwrap().is_none(), "finished already");
        assert!(matches!(open("op-00000003"), Err(ArchiveError::Exists { .. })));
        let part = directory.path().join("m.part");
        fs::create_dir(&part).unwrap();
        fs::write(part.join("thesis.txt"), "years of work").unwrap();
        let place = BackupLocation::Directory(directory.path().into());
        assert_eq!(list_unfinished(&place).unwrap(), []);
        let started = UnfinishedBackup::open(&place.join("k"), "op-00000001").unwrap().unwrap();
        started.save(&progress("op-00000001")).unwrap();
        assert_eq!(list_unfinished(&place).unwrap(), [("k".to_owned(), progress("op-00000001").manifest)]);
        remove_unfinished(&place.join("k")).unwrap();
        assert!(!directory.path().join("k.part").exists());
        let refused =
            UnfinishedBackup::open(&BackupLocation::Directory(directory.path().join("m")), "op-00000001");
        assert!(matches!(refused, Err(ArchiveError::Exists { .. })));
        assert!(part.join("thesis.txt").exists());
    }

    #[test]
    fn temporary_files_of_a_killed_backup_are_removed_with_it() {
        let directory = tempfile::tempdir().unwrap();
        let destination = BackupLocation::Directory(directory.path().join("n"));
        let unfinished = UnfinishedBackup::open(&destination, "op-00000001").unwrap().unwrap();
        let leave_files = || {
            unfinished.save(&progress("op-00000001")).unwrap();
            for name in ["00001-00000.blocks.part", "00001-00000.kept.part-new.71", "progress.json.part"] {
                fs::write(unfinished.store().path(name), "").unwrap();
            }
        };
        leave_files();
        unfinished.begin_again().unwrap();
        assert!(unfinished.store().names().unwrap().is_empty());
        leave_files();
        remove_unfinished(&destination).unwrap();
        assert!(!is_backup_file("thesis.txt.part"));
    }

    #[test]
    fn the_unfinished_backup_of_another_cluster_is_neither_continued_nor_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let destination = BackupLocation::Directory(directory.path().join("n"));
        let (started, other) = (progress("op-00000001"), ClusterId(uuid::Uuid::nil()));
        let open = |operation: &str, id| UnfinishedBackup::open_for(&destination, operation, Some(id));
        let first = open("op-00000001", started.manifest.cluster_id).unwrap().unwrap();
        let concurrent = open("op-00000002", other).unwrap().unwrap();
        first.save(&started).unwrap();
        assert!(matches!(concurrent.save(&progress("op-00000002")), Err(ArchiveError::NoAccess { .. })));
        assert!(matches!(open("op-00000003", other), Err(ArchiveError::NoAccess { .. })));
        assert_eq!(first.progress().unwrap(), Some(started));
    }

    #[test]
    fn a_world_writable_or_symlinked_work_directory_is_not_reused() {
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().unwrap();
        let part = directory.path().join("n.part");
        fs::create_dir(&part).unwrap();
        fs::set_permissions(&part, fs::Permissions::from_mode(0o777)).unwrap();
        let destination = BackupLocation::Directory(directory.path().join("n"));
        let unfinished = UnfinishedBackup::open(&destination, "op-00000001").unwrap().unwrap();
        unfinished.save(&progress("op-00000001")).unwrap();
        assert_eq!(fs::metadata(&part).unwrap().permissions().mode() & 0o777, DIRECTORY_MODE);
        unfinished.save(&progress("op-00000001")).unwrap();

        // A symlink to a directory is not used either.
        let other_dir = directory.path().join("elsewhere");
        fs::create_dir(&other_dir).unwrap();
        std::os::unix::fs::symlink(&other_dir, directory.path().join("m.part")).unwrap();
        let destination = BackupLocation::Directory(directory.path().join("m"));
        let unfinished = UnfinishedBackup::open(&destination, "op-00000001").unwrap().unwrap();
        assert!(matches!(unfinished.save(&progress("op-00000001")), Err(ArchiveError::File { .. })));
        assert_eq!(fs::read_dir(&other_dir).unwrap().count(), 0);
    }
}
