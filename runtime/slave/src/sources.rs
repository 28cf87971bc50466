//! Attributes connections to the host's Unix users, so that one user cannot lock out the others. This limit
//! refuses no connection while fewer than `connections_max` are open. Beyond that there is a *reserve* of
//! extra connections, which admits only local users with few connections.
//!
//! A TCP connection does not identify its user, but the kernel's socket tables in `/proc` do. The slave reads
//! them only for connections that need the reserve, and one read serves all waiting connections.
//!
//! *Invariant:* a user with `connections_max` connections gets no further connection.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkc_platform::socket_table::{self, Socket};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::statistics::{ConnectionPermit, Traffic};

/// The minimum interval between reads of the kernel's tables. With many connections a read takes
/// milliseconds.
const READ_PAUSE: Duration = Duration::from_millis(200);
/// The reserve of extra connections is `connections_max` divided by this. A user may draw on it if that
/// user's connections, including the new one, number at most the reserve divided by this again. For example,
/// with a `connections_max` of 1600, the reserve has 400 connections, for users with up to 100.
const RESERVE_DIVISOR: u32 = 4;

/// Where an accepted connection comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The user id from the peer credentials of a Unix socket.
    User(u32),
    /// The peer address of a TCP connection. A connection from another host has no known user.
    Port(SocketAddr),
    Unknown,
}

/// The connections of one slave, counted by user.
#[derive(Default)]
pub(super) struct Sources {
    /// The number of Unix socket connections by user id.
    unix: Mutex<HashMap<u32, u32>>,
    listeners: Mutex<Vec<SocketAddr>>,
    census: tokio::sync::Mutex<Option<SocketOwners>>,
}

/// Counts a connection over a Unix socket until it is dropped.
pub(super) struct UnixConnectionGuard {
    sources: Arc<Sources>,
    user: u32,
}

impl Drop for UnixConnectionGuard {
    fn drop(&mut self) {
        let mut unix = self.sources.unix.lock();
        if let Some(count) = unix.get_mut(&self.user) {
            *count -= 1;
            if *count == 0 {
                unix.remove(&self.user);
            }
        }
    }
}

/// The result of one read of the kernel's socket tables: which local user owns each TCP connection to the
/// pairs, and how many connections each user has.
struct SocketOwners {
    started: Instant,
    users: HashMap<SocketAddr, u32>,
    counts: HashMap<u32, u32>,
}

impl Sources {
    /// Sets the TCP addresses on which the pairs listen.
    pub(crate) fn listen_on(&self, addresses: Vec<SocketAddr>) {
        *self.listeners.lock() = addresses;
    }

    pub(crate) fn count(self: &Arc<Sources>, source: Source) -> Option<UnixConnectionGuard> {
        let Source::User(user) = source else { return None };
        *self.unix.lock().entry(user).or_default() += 1;
        Some(UnixConnectionGuard { sources: self.clone(), user })
    }

    /// Takes a permit for a new connection, or returns `None` if it must be refused. Beyond
    /// `connections_max`, a permit requires room in the reserve and a known local user with few connections.
    pub(crate) async fn permit<'t>(
        &self,
        source: Source,
        traffic: &'t Traffic,
        connections_max: u32,
    ) -> Option<ConnectionPermit<'t>> {
        if let Some(permit) = traffic.permit(connections_max) {
            return Some(permit);
        }
        let reserve = connections_max / RESERVE_DIVISOR;
        let with_reserve = connections_max.saturating_add(reserve);
        if !traffic.has_room(with_reserve) {
            return None;
        }
        let accepted = Instant::now();
        let mut last = self.census.lock().await;
        if let Some(census) = &*last
            && census.started < accepted
        {
            tokio::time::sleep_until(census.started + READ_PAUSE).await;
        }
        if last.as_ref().is_none_or(|census| census.started < accepted) {
            let listeners = self.listeners.lock().clone();
            let started = Instant::now();
            let read = tokio::task::spawn_blocking(move || connection_owners(&listeners)).await;
            let users = read.unwrap_or_default();
            let mut counts = HashMap::new();
            users.values().for_each(|user| *counts.entry(*user).or_default() += 1);
            *last = Some(SocketOwners { started, users, counts });
        }
        let census = last.as_ref()?;
        let user = match source {
            Source::User(user) => Some(user),
            Source::Port(port) => census.users.get(&port).copied(),
            Source::Unknown => None,
        };
        // The count already includes the new connection.
        let count = |user| {
            census.counts.get(&user).copied().unwrap_or(0) + self.unix.lock().get(&user).copied().unwrap_or(0)
        };
        if count(user?) > (reserve / RESERVE_DIVISOR).max(1) {
            return None;
        }
        // This fails if other connections have filled the reserve while this one waited for the census.
        traffic.permit(with_reserve)
    }
}

/// Returns the client address and the user id of each local connection to these listeners.
fn connection_owners(listeners: &[SocketAddr]) -> HashMap<SocketAddr, u32> {
    socket_table::read().into_iter().filter_map(|socket| client_of(socket, listeners)).collect()
}

/// Returns the address and user id if the socket is a client, that is, if its remote address is a listener.
fn client_of(socket: Socket, listeners: &[SocketAddr]) -> Option<(SocketAddr, u32)> {
    let Socket { local, remote, uid, is_established, .. } = socket;
    let is_remote = |listener: &SocketAddr| {
        listener.port() == remote.port() && (listener.ip().is_unspecified() || listener.ip() == remote.ip())
    };
    (is_established && listeners.iter().any(is_remote)).then_some((local, uid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_burst_past_the_connection_limit_gets_only_the_reserved_connections() {
        const CONNECTIONS_MAX: u32 = 16;
        let (sources, traffic) = (&Arc::<Sources>::default(), &Traffic::default());
        let _open: Vec<_> = (0..CONNECTIONS_MAX).map(|_| traffic.permit(CONNECTIONS_MAX).unwrap()).collect();
        let burst = (0..10).map(Source::User).map(|source| async move {
            let _counted = sources.count(source);
            sources.permit(source, traffic, CONNECTIONS_MAX).await
        });
        let accepted = futures::future::join_all(burst).await;
        assert_eq!(accepted.iter().flatten().count(), (CONNECTIONS_MAX / RESERVE_DIVISOR) as usize);
    }

    #[test]
    fn the_kernels_socket_table_gives_the_user_of_a_connection() {
        let listener: SocketAddr = "127.0.0.1:11211".parse().unwrap();
        let parse_line = |line: &str| client_of(Socket::parse(line)?, &[listener]);
        let client = "   3: 0100007F:CF3A 0100007F:2BCB 01 00000000:00000000 00:00000000 00000000  1000        0 5 1 0";
        assert_eq!(parse_line(client), Some(("127.0.0.1:53050".parse().unwrap(), 1000)));
        assert_eq!(parse_line(&client.replace(" 01 ", " 06 ")), None, "it is closed");
        let server = "   4: 0100007F:2BCB 0100007F:CF3A 01 00000000:00000000 00:00000000 00000000   999        0 6 1 0";
        assert_eq!(parse_line(server), None, "the slave's own end");
        let mapped = client.replace("0100007F", "0000000000000000FFFF00000100007F");
        assert_eq!(parse_line(&mapped), Some(("127.0.0.1:53050".parse().unwrap(), 1000)));
        assert_eq!(parse_line("nonsense"), None);
        let anywhere = client_of(Socket::parse(client).unwrap(), &["0.0.0.0:11211".parse().unwrap()]);
        assert_eq!(anywhere, Some(("127.0.0.1:53050".parse().unwrap(), 1000)));
    }
}
