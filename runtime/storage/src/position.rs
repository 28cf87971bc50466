//! Defines the position that a group's state has reached.

use bytes::Bytes;

/// The applied position and membership of a group. Both are opaque bytes from the Raft layer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// The number of commits so far. Comparing it with the catalog detects lost data.
    pub commits: u64,
    pub applied: Option<Bytes>,
    pub membership: Option<Bytes>,
}
