//! Lets two users share a directory of backups: the system user of a backup node, and the operator's login.
//!
//! The first is the directory's owner, and the second is in its group. They have no group in common, because
//! the login's group may control the other nodes of the host. So the entries below the directory are open to
//! everyone who can enter it. `scripts/make_parent.sh` applies the same rule on another host.
//!
//! *Invariant:* entries are opened only below a directory that root has marked and that others cannot enter.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use dkc_platform::durable_file;

const MARKER: &str = ".dkc-shared";
const MARKER_MODE: u32 = 0o100_444;
const ROOT_UID: u32 = 0;
const DIRECTORY_MODE: u32 = 0o777;
/// A file is replaced, but never written again.
const FILE_MODE: u32 = 0o644;

/// Opens a new entry and the directories that lead to it, if it is below a shared directory.
pub(super) fn open_entry(path: &Path) -> io::Result<()> {
    open_if_marked_by(ROOT_UID, path)
}

/// Returns whether a directory is shared, or is below a shared one.
pub(super) fn contains(dir: &Path) -> bool {
    dir.canonicalize().is_ok_and(|dir| dir.ancestors().any(|dir| is_shared(dir, ROOT_UID)))
}

/// Atomically writes a file below a shared directory. The other user can read it as soon as it has its name.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let unfinished = path.with_added_extension("part");
    let mut file = durable_file::create_new(&unfinished, FILE_MODE)?;
    file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    durable_file::sync_backup_directory_of(path)
}

fn is_shared(dir: &Path, marker_uid: u32) -> bool {
    dir.join(MARKER)
        .symlink_metadata()
        .is_ok_and(|file| file.uid() == marker_uid && file.mode() == MARKER_MODE)
        && dir.metadata().is_ok_and(|dir| dir.mode() & 0o007 == 0)
}

fn open_if_marked_by(uid: u32, path: &Path) -> io::Result<()> {
    // A symlink may lead out of the shared directory.
    let Ok(path) = path.canonicalize() else { return Ok(()) };
    for entry in path.ancestors().take(path.ancestors().position(|dir| is_shared(dir, uid)).unwrap_or(0)) {
        let found = entry.metadata()?;
        let mode = if found.is_dir() { DIRECTORY_MODE } else { FILE_MODE };
        if found.mode() & 0o777 != mode {
            fs::set_permissions(entry, Permissions::from_mode(mode))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_opened_only_below_a_marked_and_closed_directory() {
        let top = tempfile::tempdir().unwrap();
        let (top, uid) = (top.path(), top.path().metadata().unwrap().uid());
        let (backup, file) = (top.join("one"), top.join("one/file"));
        let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        fs::create_dir(&backup).unwrap();
        fs::write(&file, "").unwrap();
        set_mode(&backup, 0o700);
        set_mode(&file, 0o600);
        let modes = |uid: u32, top_mode: u32| {
            set_mode(top, top_mode);
            open_if_marked_by(uid, &file).unwrap();
            [top, backup.as_path(), file.as_path()].map(|path| path.metadata().unwrap().mode() & 0o777)
        };
        assert_eq!(modes(uid, 0o770), [0o770, 0o700, 0o600]);
        fs::write(top.join(MARKER), "").unwrap();
        set_mode(&top.join(MARKER), 0o444);
        assert_eq!(modes(uid + 1, 0o770), [0o770, 0o700, 0o600]);
        assert_eq!(modes(uid, 0o771), [0o771, 0o700, 0o600]);
        assert_eq!(modes(uid, 0o770), [0o770, 0o777, 0o644]);
    }
}
