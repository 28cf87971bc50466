//! Replaces files atomically and durably. The content is written to a temporary file in the same directory,
//! which is synced and renamed, and then the directory is synced. The shell uses this for its files, and the
//! daemon for its small ones.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The mode of a file that only its owner may read.
pub const PRIVATE_MODE: u32 = 0o600;
/// The mode of a file without secrets.
pub const PUBLIC_MODE: u32 = 0o644;

/// Replaces a file. After success the new content survives a power cut. After a failure the file has either
/// its old or its new content, never a mixture.
///
/// The file is created with its final mode, so that a secret is never readable by others.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    write_and_rename(path, content, mode)?;
    sync_directory_of(path)
}

/// Like `replace`, for a node's file that the operator reads as another user. The file gets `PUBLIC_MODE`
/// despite the umask of the systemd unit.
pub fn replace_public(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(path, content, PUBLIC_MODE)?;
    fs::set_permissions(path, fs::Permissions::from_mode(PUBLIC_MODE))
}

/// Like `replace`, for a file of a backup. See `sync_backup_directory`.
pub fn replace_in_backup(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    write_and_rename(path, content, mode)?;
    sync_backup_directory_of(path)
}

fn write_and_rename(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let unfinished = temporary_path(path);
    let written = write_new(&unfinished, content, mode).and_then(|()| fs::rename(&unfinished, path));
    if written.is_err() {
        // Best-effort cleanup: the next writer removes it too.
        let _ = fs::remove_file(&unfinished);
    }
    written
}

/// Syncs the directory that contains `path`. Without this, a power cut may undo the file's creation or
/// renaming.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(directory) if directory.as_os_str().is_empty() => sync_directory(Path::new(".")),
        Some(directory) => sync_directory(directory),
        None => Ok(()),
    }
}

/// Syncs a directory. Fails on a file system that cannot do so, because a rename there may not be durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Syncs a directory and its direct subdirectories. A process that was killed in [`replace`] can leave a file
/// that its successor sees, but that a power cut would still undo.
pub fn sync_directories_in(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            match sync_directory(&entry.path()) {
                // It belongs to another user, as `lost+found` does.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                synced => synced?,
            }
        }
    }
    sync_directory(directory)
}

/// Syncs a directory that holds backups. Backups often go to network shares, and some of those answer
/// `EINVAL` because they cannot sync directories. That answer is accepted here and nowhere else.
pub fn sync_backup_directory(directory: &Path) -> io::Result<()> {
    accept_unsupported(sync_directory(directory))
}

/// Like `sync_backup_directory`, for the directory that contains `path`.
pub fn sync_backup_directory_of(path: &Path) -> io::Result<()> {
    accept_unsupported(sync_directory_of(path))
}

fn accept_unsupported(synced: io::Result<()>) -> io::Result<()> {
    match synced {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

/// Creates a new file that belongs to the caller and has this mode.
///
/// Any existing file of that name is removed first. It may be an earlier writer's unfinished file, or a link
/// that another user has placed in a shared directory.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    if_exists(fs::remove_file(path))?;
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

/// Creates a directory and its missing parents, which only their owner may enter. An existing directory
/// keeps its mode. Nothing is synced.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn write_new(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = create_new(path, mode)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Turns the error for a missing file or directory into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether the error means that the disk is full or the user has reached a disk quota.
pub fn is_disk_full(error: &io::Error) -> bool {
    use nix::errno::Errno;
    error
        .raw_os_error()
        .map(Errno::from_raw)
        .is_some_and(|errno| matches!(errno, Errno::ENOSPC | Errno::EDQUOT))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_replaced_atomically_with_its_mode_and_no_temporary_file_remains() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        fs::write(temporary_path(&path), "left over, readable by all").unwrap();
        replace(&path, b"one", 0o600).unwrap();
        replace(&path, b"two", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_a_missing_file_becomes_none() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        assert_eq!(if_exists(fs::read(&path)).unwrap(), None);
        fs::write(&path, "content").unwrap();
        assert_eq!(if_exists(fs::read(&path)).unwrap(), Some(b"content".to_vec()));
        assert_eq!(if_exists(fs::read(path.join("below"))).unwrap_err().kind(), io::ErrorKind::NotADirectory);
    }

    /// Like some network shares, procfs answers `EINVAL` to the sync of a directory.
    #[test]
    fn only_backups_accept_a_directory_that_cannot_be_synced() {
        let (directory, file) = (Path::new("/proc"), Path::new("/proc/version"));
        assert_eq!(sync_directory(directory).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        assert_eq!(sync_directory_of(file).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        sync_backup_directory(directory).unwrap();
        sync_backup_directory_of(file).unwrap();
        sync_backup_directory(Path::new("/proc/missing")).unwrap_err();
    }

    #[test]
    fn a_symlink_or_another_users_file_is_not_written_to() {
        let folder = tempfile::tempdir().unwrap();
        let (path, other_path) = (folder.path().join("new"), folder.path().join("theirs"));
        fs::write(&other_path, "precious").unwrap();
        std::os::unix::fs::symlink(&other_path, &path).unwrap();
        create_new(&path, 0o600).unwrap().write_all(b"one").unwrap();
        assert_eq!(
            (fs::read(&other_path).unwrap(), fs::read(&path).unwrap()),
            (b"precious".into(), b"one".into())
        );
        fs::hard_link(&other_path, folder.path().join("other")).unwrap();
        fs::set_permissions(&other_path, fs::Permissions::from_mode(0o666)).unwrap();
        create_new(&other_path, 0o600).unwrap();
        assert_eq!(fs::metadata(&other_path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read(folder.path().join("other")).unwrap(), b"precious");
    }

    #[test]
    fn a_failed_replacement_keeps_the_original_and_leaves_no_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("place");
        fs::create_dir_all(path.join("inside")).unwrap();
        replace(&path, b"a file over a directory", 0o600).unwrap_err();
        assert!(path.join("inside").exists());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
