//! Waits for a tablet's transactions across slots to finish, before a consistent snapshot or a split.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_platform::retry::Retry;
use dkc_tablet::transactions::{Claim, Transactions};
use tokio::time::Instant;

use super::Group;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Group {
    /// Records whether a transaction waits for a tablet that seems to be unavailable.
    pub fn set_has_stuck_transaction(&self, is_stuck: bool) {
        self.proposer.lock_signals.is_stuck.store(is_stuck, Ordering::Relaxed);
    }

    /// Returns whether a prepared part that only removes data from the namespaces is about to be resolved.
    pub(super) fn may_soon_free_space(&self, namespaces: &[Namespace]) -> bool {
        let frees = |all: &Transactions| {
            all.parts().any(|(_, part)| namespaces.contains(&part.key.namespace) && part.only_frees())
        };
        self.machine.has_unfinished_transactions()
            && !self.proposer.lock_signals.is_stuck.load(Ordering::Relaxed)
            && self.machine.with_transactions(frees)
    }

    /// Waits for the parts that hold these locks now. Returns false if `until` comes first.
    pub async fn await_unlocked(&self, claims: &[Claim], until: Instant) -> bool {
        self.proposer.lock_signals.has_reader.notify_one();
        self.machine.await_parts(|all| all.holders(claims).gather(), until).await
    }

    /// Waits until this leader has no commit record. The caller must have closed `Tuning::decisions`.
    pub async fn drain_commits(&self, limit: Duration) {
        self.drain(limit, |all| all.commits().next().is_none()).await;
    }

    /// Turns new transactions away for `limit` or until `admit_transactions`, and returns whether the others
    /// have finished in that time.
    pub(super) async fn drain_transactions(&self, limit: Duration) -> bool {
        *self.proposer.lock_signals.closed_until.lock() = Some(Instant::now() + limit);
        self.drain(limit, Transactions::is_idle).await
    }

    pub(super) fn admit_transactions(&self) {
        *self.proposer.lock_signals.closed_until.lock() = None;
    }

    async fn drain(&self, limit: Duration, is_done: fn(&Transactions) -> bool) -> bool {
        let (signals, machine) = (&self.proposer.lock_signals, &self.machine);
        let is_drained = || {
            !signals.has_entry_in_flight()
                && (!machine.has_unfinished_transactions() || machine.with_transactions(is_done))
        };
        let is_futile = || signals.is_stuck.load(Ordering::Relaxed) || !self.is_leader();
        Retry::within(limit, POLL_INTERVAL).until(|| is_drained() || is_futile()).await;
        is_drained()
    }
}
