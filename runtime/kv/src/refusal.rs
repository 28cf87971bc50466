//! Defines the refusals of servers on which a sender acts.

use crate::layout::Moved;

/// The reply to a transaction that was aborted although its watched keys may be unchanged. Some applications
/// take nil to mean that another client has done their work.
pub const WATCH_LOST: &str = "EXECABORT Transaction discarded because dkc cannot tell whether a watched key has \
    changed. Nothing was written. Start again with WATCH.";

/// The reason why a server has refused a command. [`Refusal::of`] finds it in the server's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The cluster is a standby, and accepts no writes.
    ReadOnly,
    /// The cluster is a standby without a complete copy.
    Loading,
    /// The cluster is a former primary.
    Fenced,
    /// The namespace is a hidden twin.
    Moved(Moved),
    /// The servers' disks are full.
    DisksFull,
    /// The namespace has used its quota.
    QuotaUsed,
    /// The server cannot decode the command, because it runs an earlier release.
    Undecodable,
    /// The server cannot decode a request about the change feed or a standby.
    UnknownRequest,
    /// Some server runs a release that does not know the command.
    NotEverywhere,
    /// Any other reason, whose text is only for people.
    Other,
}

impl Refusal {
    /// Returns whether a disk or a quota is full.
    pub fn is_for_space(&self) -> bool {
        matches!(self, Refusal::DisksFull | Refusal::QuotaUsed)
    }
}
