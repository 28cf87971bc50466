//! Fits the clients of a slave to the kernel's limits on open files and on waiting connections.
//!
//! *Invariant:* clients never use up the file descriptors. The process needs some to reach the servers and to
//! restart, and in `dkc serve` to store the data.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::socket::{Backlog, listen};

/// The reserve of descriptors is the limit divided by this, as the storage engine's share is.
const RESERVE_DIVISOR: u32 = 8;
const RESERVE_MIN: u32 = 320;
/// The allowance for files that are open before the clients come.
const OWN_FILES: u32 = 256;

/// The number of descriptors that may be open before clients are refused.
#[derive(Clone, Copy)]
pub(super) struct FileLimit(u32);

impl FileLimit {
    /// Reads the hard limit, to which a node raises its soft limit when it starts.
    pub(crate) fn of_process() -> FileLimit {
        let files = getrlimit(Resource::RLIMIT_NOFILE).ok().and_then(|(_, hard)| hard.try_into().ok());
        FileLimit::new(files.unwrap_or(u32::MAX))
    }

    fn new(files: u32) -> FileLimit {
        FileLimit(files - (files / RESERVE_DIVISOR).max(RESERVE_MIN).min(files / 2))
    }

    /// Lowers `connections_max` to the number of connections that fit, with a warning.
    pub(crate) fn fit(self, connections_max: u32) -> u32 {
        let possible = self.0 - OWN_FILES.min(self.0 / 4);
        if possible < connections_max {
            tracing::warn!(
                connections_max,
                possible,
                "too few open files allowed; raise `ulimit -Hn` or LimitNOFILE"
            );
        }
        connections_max.min(possible)
    }

    /// Returns whether a new connection leaves the reserve free. The kernel assigns the lowest free number,
    /// so this counts all files of the process, and also the connections that still await their refusal.
    pub(crate) fn admits(&mut self, socket: BorrowedFd<'_>) -> bool {
        let number = socket.as_raw_fd().unsigned_abs();
        if number >= self.0 {
            // An operator may have raised the limit of the running process.
            *self = FileLimit::of_process();
        }
        number < self.0
    }
}

/// Lets as many clients wait for `accept` as `net.core.somaxconn` allows. Rust asks for 128, and each further
/// client must repeat its attempt after a second or more.
pub(super) fn with_longest_queue<L: AsFd>(listener: L) -> io::Result<L> {
    listen(&listener, Backlog::MAXALLOWABLE)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_limit_on_open_files_lowers_only_a_connection_limit_that_does_not_fit() {
        for (files, want) in [(200, 75), (1_024, 528), (20_000, 16_000), (u32::MAX, 16_000)] {
            assert_eq!(FileLimit::new(files).fit(16_000), want, "{files} files");
        }
    }

    #[test]
    fn the_limit_is_read_again_only_before_a_refusal() {
        for (known, want) in [(1, 1), (0, FileLimit::of_process().0)] {
            let mut limit = FileLimit(known);
            assert!(limit.admits(io::stdin().as_fd()));
            assert_eq!(limit.0, want);
        }
    }

    #[test]
    fn more_than_128_clients_can_wait_to_be_accepted() {
        let listener = with_longest_queue(TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
        for _ in 0..300 {
            TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(20)).unwrap();
        }
    }
}
