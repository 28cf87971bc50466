//! Listens on a Unix socket whose file may be stale, left by a killed process.
//!
//! *Invariant:* nothing is removed but a socket: the path comes from people, who may have named a file of
//! theirs.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

use tokio::net::UnixListener;

const NOT_A_SOCKET: &str = "what lies there is not a socket; move it, or choose another path";

/// Listens at `path` with this mode. A stale socket file is removed only if no process answers on it;
/// otherwise the error is `AddrInUse`. Of anything else that lies there the error tells, and it stays.
pub fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    if is_socket(path)? {
        match UnixStream::connect(path) {
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(error) => return Err(error),
        }
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(listener)
}

/// Removes the socket of a listener that has ended. Others may have removed it before, or put something else
/// there.
pub fn remove(path: &Path) -> io::Result<()> {
    if is_socket(path)? { fs::remove_file(path) } else { Ok(()) }
}

/// False if nothing is there. A link is no socket, whatever it leads to.
fn is_socket(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => Ok(true),
        // Callers name the path.
        Ok(_) => Err(io::Error::new(io::ErrorKind::AlreadyExists, NOT_A_SOCKET)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Ends a listener as the death of its process does. To drop it is not enough: a child that another test
/// starts has a copy until its `exec`.
#[cfg(any(test, feature = "testing"))]
pub fn abandon(listener: UnixListener) {
    use nix::sys::socket::{Shutdown, shutdown};
    shutdown(std::os::fd::AsRawFd::as_raw_fd(&listener), Shutdown::Both).expect("a socket");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_left_over_socket_is_replaced_and_a_living_one_is_not() {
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
    async fn what_is_not_a_socket_stays_and_is_named() {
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
