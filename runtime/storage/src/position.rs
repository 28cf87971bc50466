//! Defines the position that a group's state has reached.

use bytes::Bytes;

/// The applied position and membership of a group. Both are opaque bytes from the Raft layer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The number of commits to the store so far. A number below the catalog's count means that data was
    /// lost.
    pub commits: u64,
    pub applied: Option<Bytes>,
    pub membership: Option<Bytes>,
}
