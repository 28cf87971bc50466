//! A leader's lease, remembered for a part of what is left of it: asking the group's Raft task costs more
//! than the read does.
//!
//! Only two things let another leader begin before a lease has run out, and both pass through this node: it
//! hands its leadership over, or it gives its vote. A change of voters does not: the new ones confirm its
//! entry later than the lease was confirmed. For a leader that is no voter then, see `Group::is_leaving`.
//!
//! *Invariant:* nothing is remembered from before either of them is in the Raft task's queue. A question that
//! is asked later lies behind it there.

use openraft::type_config::alias::InstantOf;
use parking_lot::Mutex;

use crate::types::Types;

/// By the clock of leases.
type Instant = InstantOf<Types>;

#[derive(Default)]
pub struct HeldLease(Mutex<State>);

#[derive(Default)]
struct State {
    /// The term, and until when.
    held: Option<(u64, Instant)>,
    ending: usize,
    ended: u64,
}

/// Taken before the Raft task is asked.
#[derive(Debug, Clone, Copy)]
pub struct Question(u64);

/// While it exists, no lease is held.
pub struct Ending<'l>(&'l HeldLease);

impl HeldLease {
    /// The term in which this node leads, or what `hold` needs.
    pub fn term_at(&self, now: Instant) -> Result<u64, Question> {
        let state = self.0.lock();
        state.held.filter(|(_, until)| now < *until).map(|(term, _)| term).ok_or(Question(state.ended))
    }

    pub fn hold(&self, question: Question, term: u64, until: Instant) {
        let mut state = self.0.lock();
        if state.ending == 0 && state.ended == question.0 {
            state.held = Some((term, until));
        }
    }

    /// To be kept until the Raft task has the message that may end the lease.
    #[must_use]
    pub fn end(&self) -> Ending<'_> {
        let mut state = self.0.lock();
        (state.held, state.ending) = (None, state.ending + 1);
        Ending(self)
    }
}

impl Drop for Ending<'_> {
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
    fn a_lease_is_held_until_its_time_or_until_it_is_ended() {
        let (lease, now) = (HeldLease::default(), Types::now());
        lease.hold(lease.term_at(now).unwrap_err(), 7, now + HELD);
        assert_eq!(lease.term_at(now + HELD / 2).ok(), Some(7));
        assert_eq!(lease.term_at(now + HELD).ok(), None);
        drop(lease.end());
        assert_eq!(lease.term_at(now).ok(), None);
    }

    #[test]
    fn an_answer_that_may_be_older_than_the_end_is_not_held() {
        let (lease, now) = (HeldLease::default(), Types::now());
        let held_after = |question: Question| {
            lease.hold(question, 7, now + HELD);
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
