//! Listens on a Unix socket whose file may be stale, left by a killed process.
//!
//! *Invariant:* only sockets are ever removed. The path comes from the operator, who may have named an
//! existing file by mistake.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

const NOT_A_SOCKET: &str = "that file is not a socket; move it, or choose another path";
const ADDRESS_MAX_BYTES: usize = 107;

/// A path to a socket that fits into a socket's address, however long the path of its directory is.
pub struct ShortPath {
    path: PathBuf,
    /// A long path leads through this descriptor.
    _directory: Option<File>,
}

impl ShortPath {
    /// Fails if the path is too long and its directory cannot be opened.
    pub fn of(socket: &Path) -> io::Result<ShortPath> {
        match socket.parent().zip(socket.file_name()) {
            Some((parent, name)) if socket.as_os_str().len() > ADDRESS_MAX_BYTES => {
                let directory = File::open(parent)?;
                let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
                Ok(ShortPath { path, _directory: Some(directory) })
            }
            _ => Ok(ShortPath { path: socket.to_owned(), _directory: None }),
        }
    }

    /// The path is valid only while this value exists.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Listens at `path` with this mode. An existing socket file is removed only if no process accepts
/// connections on it. Otherwise the error is `AddrInUse`. Any other kind of file causes an error and is left
/// in place.
pub fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    let short = ShortPath::of(path)?;
    if is_socket(path)? {
        match UnixStream::connect(short.path()) {
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(error) => return Err(error),
        }
    }
    let listener = UnixListener::bind(short.path())?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(listener)
}

/// Removes the socket file of a closed listener. A missing file is fine. Any other kind of file causes an
/// error and is left in place.
pub fn remove(path: &Path) -> io::Result<()> {
    if is_socket(path)? { fs::remove_file(path) } else { Ok(()) }
}

/// Returns true for a socket and false for a missing file. Fails for anything else, including a symbolic link
/// to a socket.
fn is_socket(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => Ok(true),
        // The message omits the path, because callers add it.
        Ok(_) => Err(io::Error::new(io::ErrorKind::AlreadyExists, NOT_A_SOCKET)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Closes a listener as the death of its process would, leaving the file. Dropping it is not enough, because
/// a child process of another test holds a copy of the descriptor until its `exec`.
#[cfg(any(test, feature = "testing"))]
pub fn abandon(listener: UnixListener) {
    use nix::sys::socket::{Shutdown, shutdown};
    shutdown(listener.as_raw_fd(), Shutdown::Both).expect("a socket");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_one_in_use_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let first = bind(&path, 0o600).unwrap();
        assert_eq!(bind(&path, 0o600).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let _of_a_child = nix::unistd::dup(&first).unwrap();
        abandon(first);
        assert!(path.exists());
        let _second = bind(&path, 0o640).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[tokio::test]
    async fn a_socket_works_in_a_directory_with_a_long_path() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("x".repeat(ADDRESS_MAX_BYTES)).join("socket");
        fs::create_dir(path.parent().unwrap()).unwrap();
        let _listener = bind(&path, 0o600).unwrap();
        UnixStream::connect(ShortPath::of(&path).unwrap().path()).unwrap();
        assert!(is_socket(&path).unwrap());
    }

    #[tokio::test]
    async fn a_file_that_is_not_a_socket_is_kept_and_reported() {
        let folder = tempfile::tempdir().unwrap();
        let (file, link, inside) =
            (folder.path().join("precious"), folder.path().join("link"), folder.path().join("directory"));
        fs::write(&file, "data").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        fs::create_dir(&inside).unwrap();
        for path in [&file, &link, &inside] {
            assert_eq!(bind(path, 0o600).unwrap_err().to_string(), NOT_A_SOCKET);
            remove(path).unwrap_err();
        }
        assert_eq!(fs::read_to_string(&link).unwrap(), "data");
        remove(&folder.path().join("none")).unwrap();
    }
}
