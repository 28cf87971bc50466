//! Tells whether the peer of a TCP socket has received everything that was written to it.
//!
//! If a closed socket has unread input or receives more, the kernel resets the connection and discards the
//! bytes that it has not yet delivered.

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::libc;

/// Returns whether the kernel still holds bytes that the peer has not acknowledged.
#[expect(unsafe_code, reason = "nix has no safe function for SIOCOUTQ")]
pub fn has_undelivered(socket: BorrowedFd<'_>) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: The descriptor is open, and this request, which sockets call SIOCOUTQ, writes one `c_int`.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    status == 0 && bytes > 0
}
