//! Gives a Sentinel pair on loopback a second address. Redisson starts only after it has connected to two
//! Sentinels with different IP addresses or ports, and such a pair has no siblings.
//!
//! The pair's own accept loop serves the address, so the same authentication and limits apply. The port is
//! the same too, so that a firewall rule for that port covers both addresses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dkc_cluster::config::{Emulation, Pair};
use tokio::net::TcpListener;

use crate::host_limits::with_longest_queue;
use crate::listener::{Socket, uses_tls};

/// A loopback address that an operator is unlikely to choose for another pair.
const IP: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 254);

/// Returns the second address, if the pair gets one. A pair with TLS does not, because the slave's
/// certificate lacks that address.
pub(super) fn address(pair: &Pair) -> Option<SocketAddr> {
    let listen: SocketAddr = pair.listen.parse().ok()?;
    let is_sentinel = matches!(pair.emulate, Some(Emulation::Sentinel(_)));
    (is_sentinel && listen.ip().is_loopback() && !uses_tls(pair))
        .then(|| SocketAddr::from((IP, listen.port())))
}

/// Binds the second address. A failure is only logged, because other clients do not need the address.
pub(super) fn bind(address: SocketAddr) -> Option<Arc<Socket>> {
    match listen(address) {
        Ok(listener) => Some(Arc::new(Socket::Tcp(listener))),
        Err(error) => {
            tracing::warn!(%error, %address, "cannot listen as a second Sentinel, which Redisson needs");
            None
        }
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(with_longest_queue(listener)?)
}
