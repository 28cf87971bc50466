//! Caches a leader's lease for a short time, because asking the Raft task costs more than the read itself.
//!
//! Another leader can be elected before the lease expires in only two ways, and this node sees both. Either
//! it transfers its leadership, or it grants its vote. A change of voters is harmless. The new voters
//! acknowledge the membership entry after the lease was confirmed, so their promises not to vote outlast the
//! lease. `Group::is_leaving` handles a leader that such a change removes from the voters.
//!
//! *Invariant:* the cache never keeps a lease that was requested before a transfer or vote request entered
//! the Raft task's queue. The Raft task handles a later lease request after that message.

use openraft::type_config::alias::InstantOf;
use parking_lot::Mutex;

use crate::types::Types;

/// A time on the clock with which openraft measures leases.
type Instant = InstantOf<Types>;

/// The cached lease of one group.
#[derive(Default)]
pub(crate) struct HeldLease(Mutex<State>);

#[derive(Default)]
struct State {
    /// The term of the cached lease, and the time until which the cache may be used. The lease itself lasts
    /// longer.
    held: Option<(u64, Instant)>,
    /// The number of [`LeaseCacheGuard`] guards that exist now. No lease is cached while there is one.
    ending: usize,
    /// The number of [`LeaseCacheGuard`] guards that have been dropped. A [`LeaseQuery`] holds a copy of this
    /// number, and is outdated once it has changed.
    ended: u64,
}

/// A token that is taken before the Raft task is asked for the lease. It shows whether a transfer or vote
/// request cleared the cache while the Raft task's answer was pending.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseQuery(u64);

/// A guard that keeps the cache empty for as long as it exists.
pub(crate) struct LeaseCacheGuard<'l>(&'l HeldLease);

impl HeldLease {
    /// Returns the term of the cached lease. On a cache miss, returns the token to pass to [`Self::store`].
    pub(crate) fn term_at(&self, now: Instant) -> Result<u64, LeaseQuery> {
        let state = self.0.lock();
        state.held.filter(|(_, until)| now < *until).map(|(term, _)| term).ok_or(LeaseQuery(state.ended))
    }

    /// Caches the lease until `until`. Does nothing if a [`LeaseCacheGuard`] has existed at any time since
    /// `question` was taken, because a transfer or a vote may then have ended the lease.
    pub(crate) fn store(&self, question: LeaseQuery, term: u64, until: Instant) {
        let mut state = self.0.lock();
        if state.ending == 0 && state.ended == question.0 {
            state.held = Some((term, until));
        }
    }

    /// Clears the cache. Keep the guard until the Raft task has received the message that may end the lease.
    #[must_use]
    pub(crate) fn end(&self) -> LeaseCacheGuard<'_> {
        let mut state = self.0.lock();
        (state.held, state.ending) = (None, state.ending + 1);
        LeaseCacheGuard(self)
    }
}

impl Drop for LeaseCacheGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        (state.ending, state.ended) = (state.ending - 1, state.ended + 1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::type_config::TypeConfigExt;

    use super::*;

    const HELD: Duration = Duration::from_millis(10);

    #[test]
    fn a_lease_is_held_until_it_expires_or_is_ended() {
        let (lease, now) = (HeldLease::default(), Types::now());
        lease.store(lease.term_at(now).unwrap_err(), 7, now + HELD);
        assert_eq!(lease.term_at(now + HELD / 2).ok(), Some(7));
        assert_eq!(lease.term_at(now + HELD).ok(), None);
        drop(lease.end());
        assert_eq!(lease.term_at(now).ok(), None);
    }

    #[test]
    fn a_confirmation_requested_before_the_lease_ended_does_not_renew_it() {
        let (lease, now) = (HeldLease::default(), Types::now());
        let held_after = |question: LeaseQuery| {
            lease.store(question, 7, now + HELD);
            lease.term_at(now).ok()
        };
        let before = lease.term_at(now).unwrap_err();
        let (first, second) = (lease.end(), lease.end());
        assert_eq!(held_after(before), None);
        drop(first);
        let meanwhile = lease.term_at(now).unwrap_err();
        assert_eq!(held_after(meanwhile), None);
        drop(second);
        assert_eq!((held_after(before), held_after(meanwhile)), (None, None));
        assert_eq!(held_after(lease.term_at(now).unwrap_err()), Some(7));
    }
}
