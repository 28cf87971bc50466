//! Replaces the program of this process, and passes state and open sockets to the next one. The pid stays the
//! same, so systemd and supervisors notice nothing.
//!
//! The next program's standard input is a file in memory. Its first line lists the descriptors, and the rest
//! is the state. This must stay the same in all releases.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, Write};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};

/// The environment variable that announces the state. It holds the pid, so that child processes ignore it.
const MARK_VARIABLE: &str = "DKC_TAKE_OVER";

/// Runs `command` in place of this program. No destructor runs, and all other descriptors are closed.
pub fn replace_program(
    mut command: Command,
    state: &[u8],
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<Infallible> {
    let mut file = File::from(memfd_create("dkcd-state", MFdFlags::MFD_CLOEXEC)?);
    let numbers: Vec<String> = descriptors.iter().map(|open| open.as_raw_fd().to_string()).collect();
    writeln!(file, "{}", numbers.join(" "))?;
    file.write_all(state)?;
    file.rewind()?;
    for descriptor in descriptors {
        fcntl(descriptor, FcntlArg::F_SETFD(FdFlag::empty()))?;
    }
    Err(command.env(MARK_VARIABLE, std::process::id().to_string()).stdin(file).exec())
}

/// Returns the state and the descriptors from [`replace_program`], in their order. Returns `None` if the
/// process was started in another way, and for every call after the first.
pub fn inherited() -> io::Result<Option<(Vec<u8>, Vec<OwnedFd>)>> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let is_announced = std::env::var(MARK_VARIABLE).is_ok_and(|pid| pid == std::process::id().to_string());
    if !is_announced || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return Ok(None);
    }
    let (mut input, mut line, mut state) = (io::stdin().lock(), String::new(), Vec::new());
    input.read_line(&mut line)?;
    input.read_to_end(&mut state)?;
    let descriptors: Option<Vec<OwnedFd>> =
        line.split_whitespace().map(|number| adopt(number.parse().ok()?)).collect();
    let descriptors = descriptors.ok_or_else(|| io::Error::other("a listed descriptor was not inherited"))?;
    // Closing the file frees its memory.
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    Ok(Some((state, descriptors)))
}

/// Takes ownership of an inherited descriptor. Returns `None` for any other number.
#[expect(unsafe_code, reason = "an inherited descriptor is only a number")]
fn adopt(number: RawFd) -> Option<OwnedFd> {
    // SAFETY: `fcntl` accepts any number. The descriptor is open and has no other owner: it is no standard
    // stream, and it lacks `FD_CLOEXEC`, which is set on all that this program opens or has adopted before.
    unsafe {
        let is_inherited = number > libc::STDERR_FILENO
            && libc::fcntl(number, libc::F_GETFD) == 0
            && libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) == 0;
        if is_inherited { Some(OwnedFd::from_raw_fd(number)) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_that_has_an_owner_is_not_adopted() {
        let own = File::open("/dev/null").unwrap();
        for number in [-1, 0, 2, own.as_raw_fd(), RawFd::MAX] {
            assert!(adopt(number).is_none(), "{number}");
        }
    }
}
