//! Listens on the addresses at which peers reach a server, and follows changes of these addresses.
//!
//! *Invariant:* a server listens on all interfaces only while its registered address does not identify one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::task::{Context, Poll};
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use dkc_base::ordering::Gather;
use dkc_platform::names;
use futures::task::AtomicWaker;
use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::private_address::is_private;

/// The interval at which the registered address is resolved and compared with the interfaces.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(5);
const BACKLOG: u32 = 1024;

/// The local addresses at which a server accepts connections.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Coverage {
    bound: BTreeSet<IpAddr>,
    /// The registered addresses, if none of them is on an interface. They are translated or appear later.
    absent: Vec<IpAddr>,
}

impl Coverage {
    fn choose(host: &str, resolved: &[IpAddr], is_local: impl Fn(IpAddr) -> bool) -> Coverage {
        let (local, absent): (Vec<IpAddr>, Vec<IpAddr>) = resolved.iter().partition(|ip| is_local(**ip));
        let is_literal = host.parse::<IpAddr>().is_ok();
        let may_mean_loopback =
            is_literal || host.split(['.', '-']).any(|word| word.starts_with("localhost"));
        if local.iter().any(|ip| may_mean_loopback || !is_placeholder(*ip)) {
            return Coverage { bound: local.into_iter().gather(), absent: Vec::new() };
        }
        let wildcard = |ip: &IpAddr| match ip {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        // A placeholder hides the address that peers use, which may be a public one.
        let absent = if local.is_empty() { absent } else { Vec::new() };
        Coverage { bound: resolved.iter().map(wildcard).gather(), absent }
    }

    /// A translated address leads to a private one, so the host's other public addresses are not served.
    fn serves(&self, local: IpAddr) -> bool {
        self.absent.is_empty() || self.absent.contains(&local) || is_private(local)
    }
}

/// Returns whether installers map a host's own name to this address, which other hosts cannot reach.
fn is_placeholder(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => matches!(ip.octets(), [127, 0, 0 | 1, 1]),
        IpAddr::V6(ip) => ip.is_loopback(),
    }
}

/// Tries to bind the address, because the systemd unit forbids the netlink socket that lists interfaces.
/// An unrelated error, such as a lack of file descriptors, must not open more interfaces.
fn is_on_interface(ip: IpAddr) -> bool {
    let error = UdpSocket::bind((ip, 0)).err().and_then(|error| error.raw_os_error()).map(Errno::from_raw);
    !matches!(error, Some(Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT | Errno::EINVAL))
}

fn listen(address: SocketAddr, is_dual_stack: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() && !is_dual_stack {
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[derive(Default)]
struct Listeners {
    coverage: Coverage,
    open: BTreeMap<IpAddr, TcpListener>,
    /// The wanted addresses whose failure to bind has been logged.
    unbound: BTreeSet<IpAddr>,
}

/// The listening sockets of one registered address.
pub(super) struct Socket {
    address: NodeAddress,
    listeners: Mutex<Listeners>,
    accepting: AtomicWaker,
}

impl Socket {
    pub(crate) async fn bind(address: &NodeAddress) -> io::Result<Socket> {
        let socket =
            Socket { address: address.clone(), listeners: Mutex::default(), accepting: AtomicWaker::new() };
        socket.refresh().await?;
        Ok(socket)
    }

    /// Moves the sockets when the name gets other addresses, or when an absent address appears.
    pub(crate) async fn follow(&self) {
        while !self.is_final() {
            tokio::time::sleep(FOLLOW_INTERVAL).await;
            if let Err(error) = self.refresh().await {
                tracing::warn!(address = %self.address, %error, "node port not updated; will retry");
            }
        }
    }

    fn is_final(&self) -> bool {
        self.address.host.ip().is_some_and(|ip| self.listeners.lock().open.contains_key(&ip))
    }

    async fn refresh(&self) -> io::Result<()> {
        let resolved = names::addresses(self.address.host.as_str(), self.address.port).await?;
        self.cover(&resolved.iter().map(SocketAddr::ip).collect::<Vec<_>>())
    }

    /// Opens and closes sockets to match `resolved`. Fails if no socket is open afterwards.
    fn cover(&self, resolved: &[IpAddr]) -> io::Result<()> {
        let Listeners { coverage, open, unbound } = &mut *self.listeners.lock();
        // A socket outlasts the absence of its address, so a link that goes down opens no other interface.
        let is_local = |ip| open.contains_key(&ip) || is_on_interface(ip);
        let wanted = Coverage::choose(self.address.host.as_str(), resolved, is_local);
        // Close first, because a wildcard and a specific address cannot share a port.
        open.retain(|ip, _| wanted.bound.contains(ip));
        let missing: Vec<IpAddr> = wanted.bound.iter().copied().filter(|ip| !open.contains_key(ip)).collect();
        let mut failures = BTreeMap::new();
        for ip in missing {
            match listen(SocketAddr::new(ip, self.address.port), resolved.contains(&ip)) {
                Ok(listener) => drop(open.insert(ip, listener)),
                Err(error) => drop(failures.insert(ip, error)),
            }
        }
        self.accepting.wake();
        if open.is_empty() {
            return Err(failures.into_values().next_back().unwrap_or(io::ErrorKind::AddrNotAvailable.into()));
        }
        for (ip, error) in failures.iter().filter(|(ip, _)| !unbound.contains(ip)) {
            tracing::warn!(address = %self.address, %ip, %error, "node port not open on this address; will retry");
        }
        let has_recovered = unbound.iter().any(|ip| open.contains_key(ip));
        *unbound = failures.into_keys().gather();
        let is_plain_start = coverage.bound.is_empty() && wanted.bound.iter().all(|ip| resolved.contains(ip));
        if has_recovered || (wanted != *coverage && !is_plain_start) {
            tracing::info!(address = %self.address, on = ?open.keys(), on_no_interface = ?wanted.absent, "listening");
        }
        *coverage = wanted;
        Ok(())
    }

    pub(crate) fn local_address(&self) -> io::Result<SocketAddr> {
        self.listeners.lock().open.values().next().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let (stream, peer) = std::future::poll_fn(|context| self.poll_accept(context)).await?;
            let local = stream.local_addr()?;
            if self.listeners.lock().coverage.serves(local.ip()) {
                return Ok((stream, peer));
            }
            tracing::info!(%peer, %local, "connection refused: this public address is not the registered one");
        }
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        self.accepting.register(context.waker());
        let listeners = self.listeners.lock();
        listeners
            .open
            .values()
            .map(|listener| listener.poll_accept(context))
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|word| word.parse().unwrap()).collect()
    }

    fn coverage(host: &str, resolved: &str) -> Coverage {
        Coverage::choose(host, &ips(resolved), |ip| ip.is_loopback() || ips("10.0.0.1 fd00::1").contains(&ip))
    }

    #[test]
    fn all_interfaces_are_bound_only_if_the_address_identifies_none() {
        for (host, resolved, want) in [
            ("10.0.0.1", "10.0.0.1", "10.0.0.1"),
            ("127.0.0.1", "127.0.0.1", "127.0.0.1"),
            ("localhost", "::1 127.0.0.1", "127.0.0.1 ::1"),
            ("h1", "127.0.0.7", "127.0.0.7"),
            ("h1", "fd00::1 192.0.2.1 10.0.0.1", "10.0.0.1 fd00::1"),
            ("h1", "127.0.1.1 10.0.0.1", "10.0.0.1 127.0.1.1"),
            ("h1", "127.0.1.1", "0.0.0.0"),
            ("h1", "::1 127.0.0.1", "0.0.0.0 ::"),
            ("192.0.2.1", "192.0.2.1", "0.0.0.0"),
        ] {
            assert_eq!(Vec::from_iter(coverage(host, resolved).bound), ips(want), "{host}: {resolved}");
        }
    }

    #[test]
    fn a_translated_address_opens_no_other_public_address() {
        let served = |resolved| {
            let coverage = coverage("h1", resolved);
            Vec::from_iter(ips("10.0.0.1 192.0.2.1 192.0.2.2").into_iter().map(|ip| coverage.serves(ip)))
        };
        assert_eq!(served("192.0.2.1"), [true, true, false]);
        assert_eq!(served("127.0.1.1"), [true; 3]);
    }

    #[tokio::test]
    async fn the_sockets_follow_the_addresses_of_the_name() {
        let port = std::net::TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        let address = format!("h1:{port}").parse().unwrap();
        let socket = Socket { address, listeners: Mutex::default(), accepting: AtomicWaker::new() };
        for (resolved, want) in [
            ("127.0.0.2", [true, false]),
            ("127.0.0.3", [false, true]),
            ("127.0.0.2 127.0.0.3", [true, true]),
            ("192.0.2.1", [true, true]),
            ("127.0.0.2", [true, false]),
        ] {
            socket.cover(&ips(resolved)).unwrap();
            for (ip, is_open) in ips("127.0.0.2 127.0.0.3").into_iter().zip(want) {
                let client = TcpStream::connect((ip, port)).await;
                assert_eq!(client.is_ok(), is_open, "{ip} for {resolved}");
                if let Ok(client) = client {
                    assert_eq!(socket.accept().await.unwrap().1, client.local_addr().unwrap());
                }
            }
        }
    }

    #[tokio::test]
    async fn an_occupied_address_is_recorded_until_it_can_be_bound() {
        let port = std::net::TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        let occupant = std::net::TcpListener::bind(("127.0.0.3", port)).unwrap();
        let address = format!("h1:{port}").parse().unwrap();
        let socket = Socket { address, listeners: Mutex::default(), accepting: AtomicWaker::new() };
        assert_eq!(socket.cover(&ips("127.0.0.3")).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let unbound = || {
            socket.cover(&ips("127.0.0.2 127.0.0.3")).unwrap();
            Vec::from_iter(socket.listeners.lock().unbound.clone())
        };
        assert_eq!(unbound(), ips("127.0.0.3"));
        drop(occupant);
        assert!(unbound().is_empty());
    }
}
