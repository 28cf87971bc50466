//! Operations that others have left half-way: who may go on with them, and how the ring's lock changes hands.
//! *Invariant:* nobody who lives loses it, and nothing that an earlier holder sends counts once it has
//! changed hands.

use dkc_core::ids::ClusterName;
use dkc_core::meta::{MembershipOperation, OperationId};

use super::doing::HolderState;
use super::{ClusterAction, Lock, Refusal};
use crate::ring_facts::RingFacts;

/// The refusal of whoever wants something else meanwhile.
pub(super) fn refusal(
    facts: &RingFacts<'_>,
    cluster: &ClusterName,
    running: &MembershipOperation,
) -> Refusal {
    let (holder, what) = (running.holder.clone(), running.what.clone());
    Refusal::OperationRuns { cluster: cluster.clone(), holder, what, state: facts.holder_state() }
}

/// The lock of an operation that was left half-way goes to who continues it or takes it back. It gets another
/// id: what a holder that wakes up after all sends with the old one is refused.
pub(super) fn take_over(
    running: &MembershipOperation,
    cluster: &ClusterName,
    lock: &Lock,
) -> [ClusterAction; 2] {
    let MembershipOperation { id, holder, what } = running.clone();
    let (new, ours) = (lock.id, lock.holder.clone());
    [
        ClusterAction::TakeOver { id, holder },
        ClusterAction::BeginOperation { cluster: cluster.clone(), id: new, holder: ours, what },
    ]
}

/// Whether these two are the same operation, begun by this operator or left by another.
pub(super) fn goes_on(facts: &RingFacts<'_>, running: &MembershipOperation, holder: &str) -> Option<GoesOn> {
    match facts.holder_state() {
        _ if running.holder == holder => Some(GoesOn::Own(running.id)),
        HolderState::Silent { for_ms } => Some(GoesOn::Left { for_ms }),
        HolderState::Lives | HolderState::Unknown => None,
    }
}

/// How an operation that holds the lock is continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GoesOn {
    /// With its own id.
    Own(OperationId),
    /// Its holder has ended; the lock is taken over.
    Left {
        /// For how long nobody has heard the holder.
        for_ms: u64,
    },
}
