//! Reads and writes the store's files. Files are replaced atomically and durably, and only their owner can
//! read them.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use dkc_base::saved_text;
use dkc_platform::durable_file;

use crate::errors::{CommandError, codes};

/// Permissions of all files. Host names, users and pinned keys are private.
const FILE_MODE: u32 = 0o600;
/// Maximum size of a file. An inventory of ten thousand hosts has only a few megabytes.
const FILE_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// Reads a text file. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<String>, CommandError> {
    let Some(file) = open_existing(path)? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes).map_err(|e| unreadable(path, &e))?;
    if bytes.len() as u64 > FILE_MAX_BYTES {
        return Err(broken_file_error(path, format!("larger than {FILE_MAX_BYTES} bytes")));
    }
    saved_text::decode(&bytes).map(Some).map_err(|error| broken_file_error(path, error.to_string()))
}

fn broken_file_error(path: &Path, cause: String) -> CommandError {
    CommandError::new(&codes::INVENTORY_BROKEN, format!("{}: not a valid inventory", path.display()))
        .cause(cause)
}

/// Replaces a file atomically. After success the new text survives a power cut. On failure the old text
/// remains. If the path is a symlink, its target is replaced.
pub(crate) fn replace(path: &Path, text: &str) -> Result<(), CommandError> {
    let target = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    durable_file::replace(&target, text.as_bytes(), FILE_MODE).map_err(|e| cannot("write", path, &e))
}

/// Appends one line to a file, durably.
pub(crate) fn append_line(path: &Path, line: &str) -> Result<(), CommandError> {
    let append = || -> std::io::Result<()> {
        let is_new = !path.exists();
        let mut file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?;
        file.write_all(format!("{line}\n").as_bytes())?;
        file.sync_data()?;
        if is_new { durable_file::sync_directory_of(path) } else { Ok(()) }
    };
    append().map_err(|e| cannot("write", path, &e))
}

/// Opens a file for reading. Returns `None` if it does not exist.
pub(crate) fn open_existing(path: &Path) -> Result<Option<File>, CommandError> {
    durable_file::if_exists(File::open(path)).map_err(|e| unreadable(path, &e))
}

/// Opens a file to lock or write, creating it if missing.
pub(crate) fn open_private(path: &Path) -> std::io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}

/// Creates a directory that only its owner can enter, with its parents.
pub(crate) fn make_private_dir(dir: &Path) -> Result<(), CommandError> {
    durable_file::create_private_directory(dir).map_err(|e| cannot("create the directory", dir, &e))
}

/// Returns the error for a file that cannot be changed or locked.
pub(crate) fn cannot(verb: &str, path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::new(&codes::INVENTORY_UNWRITABLE, format!("cannot {verb} {}", path.display()))
        .cause(error.to_string())
}

pub(crate) fn unreadable(path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::new(&codes::INVENTORY_UNREADABLE, format!("cannot read {}", path.display()))
        .cause(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_replaced_file_is_complete_and_private_and_no_temporary_file_remains() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inventory.yaml");
        replace(&path, "one\n").unwrap();
        replace(&path, "two\n").unwrap();
        assert_eq!(read(&path).unwrap().as_deref(), Some("two\n"));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_link_to_a_file_elsewhere_stays_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (path, target_path) = (dir.path().join("inventory.yaml"), dir.path().join("repository"));
        std::fs::create_dir(&target_path).unwrap();
        std::fs::write(target_path.join("c0.yaml"), "one\n").unwrap();
        std::os::unix::fs::symlink("repository/c0.yaml", &path).unwrap();
        replace(&path, "two\n").unwrap();
        assert!(std::fs::symlink_metadata(&path).unwrap().is_symlink());
        assert_eq!(std::fs::read_to_string(target_path.join("c0.yaml")).unwrap(), "two\n");
    }

    #[test]
    fn a_file_that_is_not_text_names_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inventory.yaml");
        std::fs::write(&path, b"version: 1\ngeneration: \xff\n").unwrap();
        let error = read(&path).unwrap_err();
        assert_eq!(error.cause, ["line 2: not UTF-8 text"]);
    }
}
