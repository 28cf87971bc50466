//! Gives the file of a pair's Unix socket its group and its mode.
//!
//! *Invariant:* the mode never admits a group before the file belongs to that group.

use std::fs::{Permissions, set_permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use dkc_cluster::config::{Pair, SocketAccess};
use dkc_platform::names;
use nix::sys::stat::Mode;
use nix::unistd::{Gid, getegid, geteuid, getgroups};

/// The mode of a socket without a [`SocketAccess`].
const OPEN_MODE: u32 = 0o666;

/// Returns the id of the pair's group. Fails unless this user can give a socket to that group.
pub(crate) fn usable_group(pair: &Pair) -> io::Result<Option<u32>> {
    let Some(group) = pair.socket_group() else { return Ok(None) };
    let id =
        names::group_id(group).ok_or_else(|| io::Error::other(format!("this host has no group {group}")))?;
    let directory = Path::new(&pair.listen).parent().and_then(|parent| parent.metadata().ok());
    let is_inherited = directory.is_some_and(|it| it.gid() == id && it.mode() & Mode::S_ISGID.bits() != 0);
    let is_member = getegid().as_raw() == id || getgroups()?.contains(&Gid::from_raw(id));
    if is_inherited || is_member || geteuid().is_root() {
        return Ok(Some(id));
    }
    Err(io::Error::other(format!(
        "user {} is not in the group {group}; give the socket's directory that group and mode g+s",
        names::user_name()
    )))
}

pub(crate) fn apply(pair: &Pair) -> io::Result<()> {
    if let Some(id) = usable_group(pair)? {
        lchown(&pair.listen, None, Some(id))?;
    }
    let mode = pair.socket_access.as_ref().map_or(OPEN_MODE, SocketAccess::mode);
    set_permissions(&pair.listen, Permissions::from_mode(mode))
}
