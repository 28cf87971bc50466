//! Records the batches that replicas apply, so that a simulation can check more than its clients see.

use std::cell::RefCell;

use dkc_base::ids::GroupId;
use dkc_tablet::Outcome;

/// A batch with writes, as one replica applied it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedBatch {
    pub group: GroupId,
    pub index: u64,
    pub epoch: u32,
    /// Whether at least one of its writes was executed.
    pub is_carried_out: bool,
}

thread_local! {
    static APPLIED: RefCell<Vec<ObservedBatch>> = const { RefCell::new(Vec::new()) };
}

pub fn applied(group: GroupId, index: u64, epoch: u32, outcomes: &[Outcome]) {
    let is_carried_out = outcomes.iter().any(|outcome| matches!(outcome, Outcome::Reply(_)));
    if !outcomes.is_empty() {
        APPLIED.with_borrow_mut(|all| all.push(ObservedBatch { group, index, epoch, is_carried_out }));
    }
}

/// Returns the batches that were applied since the last call.
pub fn take_applied() -> Vec<ObservedBatch> {
    APPLIED.take()
}
