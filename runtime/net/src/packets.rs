//! Reads the kernel's counters of sent, retransmitted and waiting data for a TCP connection.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::libc;

use crate::quality::{Backlog, Packets};

/// Reads the packet counters of one socket. It holds a duplicate of the file descriptor, so the socket stays
/// open until this value is dropped too.
pub(super) struct PacketCounts(Option<OwnedFd>);

/// The size of `struct tcp_info` (`linux/tcp.h`) in 32-bit words, up to the last field that is read here.
const INFO_WORDS: usize = 55;
/// The word index of `tcpi_total_retrans`.
const RETRANSMITS_INDEX: usize = 25;
/// The word indexes of `tcpi_bytes_acked`, `tcpi_notsent_bytes` and `tcpi_rwnd_limited` (Linux 4.10).
const ACKED_INDEX: usize = 30;
const UNSENT_INDEX: usize = 36;
const RECEIVER_LIMITED_INDEX: usize = 44;
/// The word index of `tcpi_data_segs_out`, available since Linux 4.6.
const SENT_INDEX: usize = 39;
/// The word index of `tcpi_dsack_dups`, available since Linux 4.19. It counts the retransmissions that the
/// peer reported as duplicates.
const SPURIOUS_RETRANSMITS: usize = 54;

impl PacketCounts {
    /// Duplicates the socket's file descriptor. If that fails, `read` always returns `None`.
    pub(crate) fn for_socket(socket: &impl AsFd) -> PacketCounts {
        PacketCounts(socket.as_fd().try_clone_to_owned().ok())
    }

    /// Returns the totals since the connection was opened, or `None` if the kernel does not provide them.
    pub(crate) fn read(&self) -> Option<Packets> {
        let (info, words) = tcp_info(self.0.as_ref()?)?;
        let again = info[RETRANSMITS_INDEX].saturating_sub(info[SPURIOUS_RETRANSMITS]);
        (words > SENT_INDEX).then(|| Packets { sent: info[SENT_INDEX].into(), again: again.into() })
    }

    pub(crate) fn backlog(&self) -> Option<Backlog> {
        let (info, words) = tcp_info(self.0.as_ref()?)?;
        let wide = |index: usize| {
            let bytes = [info[index].to_ne_bytes(), info[index + 1].to_ne_bytes()];
            u64::from_ne_bytes(bytes.as_flattened().try_into().expect("two words"))
        };
        (words > RECEIVER_LIMITED_INDEX + 1).then(|| Backlog {
            acked_bytes: wide(ACKED_INDEX),
            has_unsent: info[UNSENT_INDEX] > 0,
            receiver_limited: std::time::Duration::from_micros(wide(RECEIVER_LIMITED_INDEX)),
        })
    }
}

/// Returns `struct tcp_info` and the number of words that the kernel has filled. The other words are zero.
#[expect(unsafe_code, reason = "nix refuses a structure that the kernel fills in part, as older ones do")]
fn tcp_info(socket: &OwnedFd) -> Option<([u32; INFO_WORDS], usize)> {
    let mut info = [0_u32; INFO_WORDS];
    let mut length = size_of_val(&info) as libc::socklen_t;
    let (socket, pointer) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
    // SAFETY: the kernel writes no more than `length` bytes, which is the size of the array.
    let failed =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, pointer, &raw mut length) };
    let words = nix::errno::Errno::result(failed).map(|_| length as usize / size_of::<u32>());
    Some((info, dkc_platform::host::Fact::Packets.known(words)?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn packets_with_data_are_counted() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let mut stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let (mut other, _) = listener.accept().expect("a connection");
        let counts = PacketCounts::for_socket(&stream);
        assert_eq!(counts.read(), Some(Packets::default()));
        let mut byte = [0];
        for _ in 0..5 {
            stream.write_all(&byte).expect("sent");
            other.read_exact(&mut byte).expect("received");
        }
        assert_eq!(counts.read(), Some(Packets { sent: 5, again: 0 }));
    }
}
