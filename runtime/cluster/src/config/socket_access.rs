//! Defines who may connect to a pair's Unix socket.

use serde::{Deserialize, Serialize};

/// The longest name of a group that `groupadd` accepts is shorter. Directory services have longer ones.
const NAME_MAX_BYTES: usize = 128;

/// The users who may connect to a Unix socket, besides root and the user of the slave.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SocketAccess {
    /// The name or number of a group on the slave's host, whose members may connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl SocketAccess {
    /// Returns the access for a new pair on this address. A TCP port has none, and keeps a group only so that
    /// its validation can refuse it.
    pub fn of_new_pair(listen: &str, group: Option<String>) -> Option<SocketAccess> {
        (listen.starts_with('/') || group.is_some()).then_some(SocketAccess { group })
    }

    /// Returns the mode of the socket's file.
    pub fn mode(&self) -> u32 {
        if self.group.is_some() { 0o660 } else { 0o600 }
    }

    pub(super) fn has_valid_group(&self) -> bool {
        self.group.as_ref().is_none_or(|name| {
            (1..=NAME_MAX_BYTES).contains(&name.len())
                && !name.starts_with('-')
                && !name.contains(|letter: char| letter.is_control() || letter == ':')
        })
    }
}
