//! Reads the kernel's table of TCP connections in this network namespace.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

/// The paths of the IPv4 and IPv6 tables. The second is missing on a host without IPv6.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// The code of an established connection in the table's state column.
const ESTABLISHED: &str = "01";
/// The code of a connection whose peer has sent a SYN but has not acknowledged the reply.
const SYN_RECEIVED: &str = "03";

/// One row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Socket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub is_established: bool,
    is_half_open: bool,
    /// The user who owns the socket.
    pub uid: u32,
}

impl Socket {
    /// Parses a row with the columns `sl local_address rem_address st tx:rx tr:when retrnsmt uid …`.
    pub fn parse(row: &str) -> Option<Socket> {
        let mut columns = row.split_ascii_whitespace().skip(1);
        let (local, remote, state) = (address(columns.next()?)?, address(columns.next()?)?, columns.next()?);
        let (is_established, is_half_open) = (state == ESTABLISHED, state == SYN_RECEIVED);
        Some(Socket { local, remote, is_established, is_half_open, uid: columns.nth(3)?.parse().ok()? })
    }
}

/// Returns the peers with a half-open connection to `port`. Their packets arrive here, but the replies may
/// not reach them. The result is cached.
pub fn half_open_to(port: u16) -> BTreeSet<IpAddr> {
    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::time::TimeValLike;

    static LAST: parking_lot::Mutex<CachedScan> = parking_lot::Mutex::new(CachedScan(None));
    // A simulated host has no such table.
    if cfg!(feature = "simulation") {
        return BTreeSet::new();
    }
    let used = || {
        let usage = getrusage(UsageWho::RUSAGE_THREAD).map(|item| item.user_time() + item.system_time());
        Duration::from_micros(usage.map_or(0, |time| time.num_microseconds().unsigned_abs()))
    };
    LAST.lock().get_or_scan(port, Instant::now(), || {
        let before = used();
        (half_open(read(), port), used().saturating_sub(before))
    })
}

/// Returns the sockets of both tables.
pub fn read() -> Vec<Socket> {
    let tables =
        [crate::host::Fact::Sockets.in_file(TABLES[0], Some), std::fs::read_to_string(TABLES[1]).ok()];
    tables.iter().flatten().flat_map(|table| table.lines().filter_map(Socket::parse)).collect()
}

/// The last scan's port, expiry time and result. A scan is expensive, because the kernel prints every socket.
struct CachedScan(Option<(u16, Instant, BTreeSet<IpAddr>)>);

impl CachedScan {
    /// A result stays valid for this multiple of the processor time that its scan took.
    const CACHE_TTL_FACTOR: u32 = 200;
    const CACHE_TTL_MAX: Duration = Duration::from_secs(60);

    fn get_or_scan(
        &mut self,
        port: u16,
        now: Instant,
        scan: impl FnOnce() -> (BTreeSet<IpAddr>, Duration),
    ) -> BTreeSet<IpAddr> {
        if let Some((.., connecting)) =
            self.0.as_ref().filter(|(cached_port, until, _)| *cached_port == port && now < *until)
        {
            return connecting.clone();
        }
        let (connecting, elapsed) = scan();
        self.0 = Some((
            port,
            now + (elapsed * Self::CACHE_TTL_FACTOR).min(Self::CACHE_TTL_MAX),
            connecting.clone(),
        ));
        connecting
    }
}

fn half_open(sockets: impl IntoIterator<Item = Socket>, port: u16) -> BTreeSet<IpAddr> {
    let connecting = sockets.into_iter().filter(|socket| socket.is_half_open && socket.local.port() == port);
    connecting.map(|socket| socket.remote.ip()).collect()
}

/// Parses an address from the table. The kernel prints each 32-bit word of the IP address as a hexadecimal
/// number in the host's byte order.
pub fn address(text: &str) -> Option<SocketAddr> {
    let (hex_address, port) = text.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(hex_address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip: IpAddr = match hex_address.len() {
        8 => Ipv4Addr::from(word(0)?).into(),
        _ => {
            let all = [word(0)?, word(8)?, word(16)?, word(24)?].concat();
            Ipv6Addr::from(*all.first_chunk::<16>()?).to_canonical()
        }
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_open_connections_are_found_in_the_socket_table() {
        let text = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
            0: 0B004D0A:1F54 0D004D0A:C350 03 00000000:00000000 01:00000064 00000002     0        0 0 1 0\n\
            1: 0B004D0A:1F54 0C004D0A:C351 01 00000000:00000000 00:00000000 00000000   999        0 6 1 0\n\
            2: 0B004D0A:1F55 0E004D0A:C352 03 00000000:00000000 01:00000064 00000002     0        0 0 1 0\n";
        let from: Vec<String> =
            half_open(text.lines().filter_map(Socket::parse), 8020).iter().map(ToString::to_string).collect();
        assert_eq!(from, ["10.77.0.13"]);
        assert_eq!(Socket::parse(""), None);
    }

    #[test]
    fn a_slow_scan_of_the_socket_table_is_cached_for_longer() {
        let (mut last, started) = (CachedScan(None), Instant::now());
        // Each scan finds the next address, so a result shows which scan produced it.
        let mut scans = 0;
        let mut check = |port: u16, at_ms: u64, takes_ms: u64, want: u8| {
            let found = last.get_or_scan(port, started + Duration::from_millis(at_ms), || {
                scans += 1;
                ([IpAddr::from([10, 0, 0, scans])].into(), Duration::from_millis(takes_ms))
            });
            assert_eq!(found, [IpAddr::from([10, 0, 0, want])].into(), "at {at_ms} ms");
        };
        check(8020, 0, 1, 1);
        check(8020, 199, 1, 1);
        check(8020, 200, 5_000, 2);
        check(8020, 60_199, 1, 2);
        check(8020, 60_200, 1, 3);
        check(8021, 60_201, 1, 4);
    }
}
