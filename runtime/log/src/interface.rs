//! Defines the types that the log on disk and the simulated log have in common.

use std::io;

use bytes::Bytes;

/// The completion callback of a request. The log calls it once, either when the request is durable or with
/// the reason why it never will be. It normally runs on the writer thread, so it must not block.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The reply to the node that has sent an append. Dropping a staged reply must send it.
///
/// Once a round is durable, the writer thread stages all replies of the round before it drops any, so that
/// they can share a socket write. It then calls the round's [`Done`] callbacks.
pub trait Acknowledgement: Send {
    /// Prepares the reply. The log calls it only if the append is durable.
    fn stage(&mut self);
}

/// Stages all replies, and then sends them by dropping `all`.
pub(crate) fn acknowledge(mut all: Vec<Box<dyn Acknowledgement>>) {
    all.iter_mut().for_each(|acknowledgement| acknowledgement.stage());
}

/// The size limits of a log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The size of a segment file. The first segment of a new log is smaller, because opening the log waits
    /// while it is filled with zeros.
    pub segment_bytes: u64,
    /// Bytes of recent payloads that each group keeps in memory. Older payloads are read from the segments.
    pub group_cache_bytes: usize,
    /// The queue size in bytes at which [`crate::GroupLog::room`] starts to wait.
    pub queue_bytes_max: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions { segment_bytes: 64 << 20, group_cache_bytes: 1 << 20, queue_bytes_max: 64 << 20 }
    }
}

/// The state of a group that the Raft library needs at a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupState {
    pub vote: Option<Bytes>,
    /// The last position passed to `save_committed`. After a crash it may be an earlier position, but never a
    /// later one.
    pub committed: Option<Bytes>,
    /// The last purged index, and the opaque bytes (Raft's log id) with which the caller identified that
    /// entry.
    pub purged: Option<(u64, Bytes)>,
    pub first_index: Option<u64>,
    pub last_index: Option<u64>,
}

/// The size of the log, for status and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogUsage {
    pub segments: usize,
    pub bytes: u64,
    /// The bytes of all entries that are not yet purged, truncated or dropped.
    pub live_bytes: u64,
    /// The number of rounds (writes followed by one fdatasync) since the log was opened.
    pub rounds: u64,
    /// The number of entries written since the log was opened.
    pub entries: u64,
}
