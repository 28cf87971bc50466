//! Notices that the host of an application is gone. It says nothing any more, and a connection that only
//! waits would wait forever: it keeps its place, and a blocking pop hands it the next element.
//!
//! Redis probes after 300 s and gives up after 600, memcached leaves it to the kernel, which begins after two
//! hours. Here it takes as long as an application may leave its answers unread (`client_stall_timeout_ms`, 60
//! s), so that a vanished worker takes nothing that comes later. An idle connection costs four packets a
//! minute.

use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpStream;

/// Probes without an answer before the connection ends. The first one is sent after as long as lies between
/// two.
const PROBES: u32 = 3;

/// The connection ends when nothing has come from its host for so long. An option that the kernel lacks is no
/// reason to refuse an application.
pub(super) fn keep(stream: &TcpStream, silence_max: Duration) {
    let pause_s = (silence_max / (PROBES + 1)).as_secs().clamp(1, i16::MAX as u64) as u32;
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &pause_s);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &pause_s);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &PROBES);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    // While an answer is on its way there are no probes, and the kernel repeats it for a quarter of an hour.
    // On this host nobody vanishes, and who is only slow to read keeps the connection.
    if stream.peer_addr().is_ok_and(|peer| !peer.ip().is_loopback()) {
        let silence_max_ms = u32::try_from(silence_max.as_millis()).unwrap_or(u32::MAX);
        let _ = setsockopt(stream, sockopt::TcpUserTimeout, &silence_max_ms);
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_silent_host_is_asked_three_times_within_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        for (silence_max_s, pause_s) in [(60, 15), (1, 1), (3600, 900)] {
            keep(&stream, Duration::from_secs(silence_max_s));
            assert!(getsockopt(&stream, sockopt::KeepAlive).unwrap());
            assert_eq!(getsockopt(&stream, sockopt::TcpKeepIdle), Ok(pause_s));
            assert_eq!(getsockopt(&stream, sockopt::TcpKeepInterval), Ok(pause_s));
            assert_eq!(getsockopt(&stream, sockopt::TcpKeepCount), Ok(PROBES));
        }
    }
}
