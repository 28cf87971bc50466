//! Judges the free space on a node's disk.

/// The disk space of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The host's free space when it was observed.
    pub free_bytes: u64,
    /// The part of it that a plan has used up since.
    pub used_bytes: u64,
    /// The free space below which a server refuses writes. It is 0 for a slave, and if it is unknown.
    pub reserve_bytes: u64,
    /// The size of a server's state files.
    pub stored_bytes: u64,
}

impl DiskSpace {
    /// Returns the free space that the host must have had when it was observed.
    pub fn needed_bytes(&self) -> u64 {
        self.used_bytes.saturating_add(self.reserve_bytes)
    }

    /// Returns the space for more data, or `None` if the server refuses writes.
    pub fn left_bytes(&self) -> Option<u64> {
        self.free_bytes.checked_sub(self.needed_bytes())
    }

    /// Returns the space for more data if the server's state can grow by less than a quarter.
    pub(crate) fn left_if_low(&self) -> Option<u64> {
        self.left_bytes().filter(|left| *left < self.stored_bytes / 4)
    }
}
