//! Defines private addresses for both the shell, which prefers them, and a server, which serves them.

use std::net::IpAddr;

/// Includes loopback, and the shared addresses of RFC 6598, which carriers and overlay networks use.
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || ip.is_loopback() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
    }
}
