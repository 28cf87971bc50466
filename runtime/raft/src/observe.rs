//! Records the batches that replicas apply, so that a simulation can check more than its clients see.

use std::cell::RefCell;

use dkc_base::ids::GroupId;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Key, Reply, Write};
use dkc_tablet::{Batch, Outcome};

/// A batch with writes, as one replica applied it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedBatch {
    pub group: GroupId,
    pub index: u64,
    pub epoch: u32,
    /// Whether at least one of its writes was executed.
    pub is_carried_out: bool,
}

/// A function that receives each applied step of a transaction, with the key of its part and its reply. It
/// runs under the lock of the replica's state, so it must not read that state.
pub type StepObserver = Box<dyn FnMut(&Key, &TransactionStep, &Reply)>;

/// Like [`StepObserver`], for every applied write.
pub type WriteObserver = Box<dyn FnMut(&Write, &Reply)>;

thread_local! {
    static WRITE_OBSERVER: RefCell<Option<WriteObserver>> = const { RefCell::new(None) };
    static STEP_OBSERVER: RefCell<Option<StepObserver>> = const { RefCell::new(None) };
    static APPLIED: RefCell<Vec<ObservedBatch>> = const { RefCell::new(Vec::new()) };
}

pub fn applied(group: GroupId, index: u64, epoch: u32, outcomes: &[Outcome]) {
    let is_carried_out = outcomes.iter().any(|outcome| matches!(outcome, Outcome::Reply(_)));
    if !outcomes.is_empty() {
        APPLIED.with_borrow_mut(|all| all.push(ObservedBatch { group, index, epoch, is_carried_out }));
    }
}

/// Sets or removes the observer for all replicas of this thread's simulation.
pub fn set_step_observer(observer: Option<StepObserver>) {
    STEP_OBSERVER.set(observer);
}

/// Like [`set_step_observer`]. Both observers can be set at the same time.
pub fn set_write_observer(observer: Option<WriteObserver>) {
    WRITE_OBSERVER.set(observer);
}

/// Logs the steps of transactions in an applied batch, and calls the observers.
pub(crate) fn steps(group: GroupId, index: u64, batch: &Batch, outcomes: &[Outcome]) {
    for (item, outcome) in batch.items.iter().zip(outcomes) {
        WRITE_OBSERVER.with_borrow_mut(|observer| {
            if let (Some(observer), Outcome::Reply(reply)) = (observer, outcome) {
                observer(&item.write, reply);
            }
        });
        let (Some(key), Some(step)) = (item.write.key(), item.write.step()) else { continue };
        tracing::debug!(%group, index, key = ?key.bytes, ?step, ?outcome, "step applied");
        STEP_OBSERVER.with_borrow_mut(|observer| {
            if let (Some(observer), Outcome::Reply(reply)) = (observer, outcome) {
                observer(key, step, reply);
            }
        });
    }
}

/// Returns the batches that were applied since the last call.
pub fn take_applied() -> Vec<ObservedBatch> {
    APPLIED.take()
}
