//! Defines what an operation that holds the ring's lock does.

use dkc_base::ids::{MemberNo, NodeAddress};

/// A membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// The addresses of the joining members.
    pub come: Vec<NodeAddress>,
    /// The leaving members.
    pub leave: Vec<MemberNo>,
    /// Whether the leaving members keep running as members without data (`detach`).
    pub is_detached: bool,
}

/// The purpose of the ring's lock. `LockPurpose::of` reads it from the lock, and `text` writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LockPurpose {
    Members(MembershipChange),
    /// Sets the number of replicas to this value.
    Replicas(u32),
    Zones,
}
