//! Defines the causes of control errors on which the shell acts.

/// The cause of a [`ControlReply::Error`](super::ControlReply::Error). `ControlReply::cause` finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The node runs an earlier release, which lacks the request.
    UnknownRequest,
    /// Another backup has a consistent snapshot of the cluster.
    SnapshotInUse,
    /// The server has reached no leader. Another server may succeed.
    NoLeader,
    /// A leave to stop servers holds the ring's lock, which it does only briefly.
    LeaveHeld,
    /// Any other refusal.
    Refused(dkc_kv::Refusal),
}
