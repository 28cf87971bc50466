//! Uses TCP keep-alive to detect that the host of an application has vanished. Otherwise its connection would
//! stay open and count against `connections_max`, and its blocking pop would consume the next element.
//!
//! Redis probes after 300 s and gives up after 600 s. memcached uses the kernel's default of two hours. A
//! slave gives up after `client_stall_timeout_ms` (60 s by default), so that a vanished worker cannot consume
//! later jobs. With that default, an idle connection costs four probes a minute.

use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpStream;

/// The number of unanswered probes after which the connection ends. The idle time before the first probe
/// equals the interval between probes.
const PROBES: u32 = 3;

/// Makes the kernel close the connection after `silence_max` without a packet from the peer. Errors are
/// ignored, because an unsupported socket option is no reason to refuse a client.
pub(super) fn enable(stream: &TcpStream, silence_max: Duration) {
    let pause_s = (silence_max / (PROBES + 1)).as_secs().clamp(1, i16::MAX as u64) as u32;
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &pause_s);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &pause_s);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &PROBES);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    // The kernel sends no probes while a reply is unacknowledged, and retransmits for about 15 minutes.
    // `TCP_USER_TIMEOUT` shortens that to `silence_max`, but also disconnects a live client that stops
    // reading. So do not set it for a loopback peer, whose host cannot vanish.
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
    async fn a_silent_host_is_probed_three_times_within_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        for (silence_max_s, pause_s) in [(60, 15), (1, 1), (3600, 900)] {
            enable(&stream, Duration::from_secs(silence_max_s));
            assert!(getsockopt(&stream, sockopt::KeepAlive).unwrap());
            assert_eq!(getsockopt(&stream, sockopt::TcpKeepIdle), Ok(pause_s));
            assert_eq!(getsockopt(&stream, sockopt::TcpKeepInterval), Ok(pause_s));
            assert_eq!(getsockopt(&stream, sockopt::TcpKeepCount), Ok(PROBES));
        }
    }
}
