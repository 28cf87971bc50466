//! Describes who can connect to a pair on a Unix socket.

use dkc_cluster::config::Pair;

/// Returns `None` for a pair on a TCP port.
pub(crate) fn socket_users(pair: &Pair) -> Option<String> {
    pair.is_on_socket().then(|| match (&pair.socket_access, pair.socket_group()) {
        (None, _) => "open to all users".into(),
        (_, None) => "only for the slave's user".into(),
        (_, Some(group)) => format!("for the group {group}"),
    })
}
