//! Gives the tasks of a replica access to its unfinished transactions across slots.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_kv::operation::transaction::AttemptId;
use dkc_kv::{Capability, Reply};
use dkc_tablet::Tablet;
use dkc_tablet::transactions::Transactions;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Machine;

/// The placeholder for the reply to a read that has found a lock. No read has this reply otherwise.
pub(crate) const LOCKED: Reply = Reply::NotStored;

/// Whether a read gets [`LOCKED`] for a locked key, or the key's value from before the lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Locks {
    Check,
    /// The value from before the lock, unless a locked key has expired since.
    Overtake,
    Ignore,
}

/// A summary of the applied state, so that a tablet without transactions needs no lock to rule them out.
#[derive(Default)]
pub(super) struct TransactionSummary {
    is_used: AtomicBool,
    is_active: AtomicBool,
    changed: Notify,
}

impl TransactionSummary {
    /// Follows a change of the tablet. The caller must hold the state's write lock.
    pub(crate) fn update(&self, tablet: &Tablet) {
        if tablet.capability() >= Capability::Transactions {
            self.is_used.store(true, Ordering::SeqCst);
            if self.is_active.swap(!tablet.transactions().is_idle(), Ordering::SeqCst) {
                self.changed.notify_waiters();
            }
        }
    }
}

impl Machine {
    /// Returns whether the tablet has recorded [`Capability::Transactions`].
    pub fn uses_transactions(&self) -> bool {
        self.transactions.is_used.load(Ordering::SeqCst)
    }

    /// Returns whether the tablet has a prepared part or a commit record.
    pub fn has_unfinished_transactions(&self) -> bool {
        self.transactions.is_active.load(Ordering::SeqCst)
    }

    /// Inspects the unfinished transactions while no entry is applied.
    pub fn with_transactions<T>(&self, inspect: impl FnOnce(&Transactions) -> T) -> T {
        inspect(self.lock_for_reading().tablet().map_or(&Transactions::default(), Tablet::transactions))
    }

    /// Returns whether the state at `index` certainly has no commit record. If that holds for all tablets at
    /// one moment, their data has only whole transactions (N5).
    ///
    /// The first decision needs no special care, because an earlier entry has recorded the feature.
    pub fn is_resolved_at(&self, index: u64) -> bool {
        !self.uses_transactions() || {
            let state = self.lock_for_reading();
            state.next_index() == index + 1
                && state.tablet().is_none_or(|tablet| tablet.transactions().commits().next().is_none())
        }
    }

    /// Waits until the parts that `select` finds now are resolved. Returns false if `until` comes first.
    pub(crate) async fn await_parts(
        &self,
        select: impl FnOnce(&Transactions) -> BTreeSet<AttemptId>,
        until: Instant,
    ) -> bool {
        let mut awaited = self.with_transactions(select);
        loop {
            let changed = self.transactions.changed.notified();
            self.with_transactions(|all| awaited.retain(|id| all.has_prepared(*id)));
            if awaited.is_empty() || timeout_at(until, changed).await.is_err() {
                return awaited.is_empty();
            }
        }
    }
}
