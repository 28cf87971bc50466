//! Gives the file of a pair's Unix socket its group and its mode.
//!
//! *Invariant:* the mode never admits a group before the file belongs to that group.

use std::fs::{Permissions, set_permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, lchown};

use dkc_cluster::config::{Pair, SocketAccess};
use dkc_platform::names;

/// The mode of a socket without a [`SocketAccess`].
const OPEN_MODE: u32 = 0o666;

pub(crate) fn apply(pair: &Pair) -> io::Result<()> {
    if let Some(group) = pair.socket_group() {
        let unknown = || io::Error::other(format!("this host has no group {group}"));
        let id = names::group_id(group).ok_or_else(unknown)?;
        // The owner may always name the group that the file has inherited from its directory.
        lchown(&pair.listen, None, Some(id)).map_err(|error| {
            io::Error::other(format!(
                "user {} cannot give it to the group {group} ({error}); give its directory that group and mode g+s",
                names::user_name()
            ))
        })?;
    }
    let mode = pair.socket_access.as_ref().map_or(OPEN_MODE, SocketAccess::mode);
    set_permissions(&pair.listen, Permissions::from_mode(mode))
}
