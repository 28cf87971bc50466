//! Decides who may continue an interrupted membership operation, and transfers the ring's lock to them.
//!
//! *Invariant:* an active holder never loses the lock in this way. After a transfer, the meta group refuses
//! all requests of the previous holder.

use dkc_base::ids::ClusterName;
use dkc_cluster::meta::{HOLDER_SILENT_MS, MembershipOperation, OperationId};

use super::membership_lock::{HolderState, describe_abandoned, resume_or_abort_advice};
use super::{ClusterAction, Lock, Refusal};
use crate::facts::ring_facts::RingFacts;
use crate::wording::error_ids;
use crate::wording::problem::ProblemKind;
use crate::wording::remedy::Remedy;

/// Returns the refusal for a command that conflicts with the running operation.
pub(super) fn refusal(
    facts: &RingFacts<'_>,
    cluster: &ClusterName,
    running: &MembershipOperation,
) -> Refusal {
    let (MembershipOperation { holder, what, .. }, state) = (running, facts.holder_state());
    let text = match state {
        HolderState::Silent { for_ms } => {
            format!("not finished: {}", describe_abandoned(what, holder, for_ms))
        }
        HolderState::Lives | HolderState::Unknown => format!("{holder} is running '{what}' on {cluster}"),
    };
    let if_own = format!("or, if it was yours: resume, or ring abortmerge -n {cluster}").into();
    Refusal::new(error_ids::OPERATION_RUNS, text).of_kind(ProblemKind::Stale).offer(match state {
        HolderState::Silent { .. } => resume_or_abort_advice(what, cluster).into(),
        HolderState::Lives => vec![
            "wait for it".into(),
            Remedy::Repeat.described(format!(
                "or, if its shell has exited: run the command again in {} s to see how to continue",
                HOLDER_SILENT_MS / 1000
            )),
            if_own,
        ],
        HolderState::Unknown => vec![
            "wait for it".into(),
            if_own,
            format!("or, if its owner abandoned it: ring abortmerge -n {cluster} --take-over").into(),
        ],
    })
}

/// Returns the actions that transfer the lock of an abandoned operation to the operator who continues or
/// aborts it. The operation gets a new id, so that requests with the old id are refused if the previous
/// holder wakes up.
pub(super) fn take_over(
    running: &MembershipOperation,
    cluster: &ClusterName,
    lock: &Lock,
) -> [ClusterAction; 2] {
    let MembershipOperation { id, holder, what } = running.clone();
    let (new, own_holder) = (lock.id, lock.holder.clone());
    [
        ClusterAction::TakeOver { id, holder },
        ClusterAction::BeginOperation { cluster: cluster.clone(), id: new, holder: own_holder, what },
    ]
}

/// Returns how `holder` may continue the running operation, or `None` if another operator may still be
/// working on it.
pub(super) fn continuation(
    facts: &RingFacts<'_>,
    running: &MembershipOperation,
    holder: &str,
) -> Option<Continuation> {
    match facts.holder_state() {
        _ if running.holder == holder => Some(Continuation::Own(running.id)),
        HolderState::Silent { for_ms } => Some(Continuation::Left { for_ms }),
        HolderState::Lives | HolderState::Unknown => None,
    }
}

/// The way in which an operator continues the operation that holds the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuation {
    /// The same operator started the operation, so it keeps its id.
    Own(OperationId),
    /// Another operator abandoned the operation, so the lock is taken over.
    Left {
        /// The milliseconds since the holder's last heartbeat.
        for_ms: u64,
    },
}
