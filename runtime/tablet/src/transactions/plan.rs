//! Decides which of a leader's queued writes can go into the next entry while keys are locked.
//!
//! The plan only provides progress. The tablet checks the locks again when it applies the entry.
//!
//! *Invariant:* there is no deadlock, because an attempt that holds locks waits only for younger ones. If an
//! older one is in its way, it restarts with its original age (the *wait-die* rule).
//!
//! *Invariant:* no write starves, because a waiting write reserves its keys against younger attempts.

use std::collections::{BTreeMap, BTreeSet};

use dkc_kv::Write;
use dkc_kv::operation::transaction::{AttemptId, TransactionStep};

use super::Transactions;
use super::locks::{Claim, Lock, claims_in_queue};

/// The relation of a write to locks, in the order in which an entry carries them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Unlocks,
    /// The write needs free keys but takes no lock, so it delays no other.
    Passes,
    Locks,
}

/// The locks that a write or a run needs.
#[derive(Debug)]
pub struct LockRequest {
    kind: Kind,
    id: AttemptId,
    holds_locks: bool,
    claims: Vec<Claim>,
}

impl LockRequest {
    /// Describes a write and the rest of its run, which have arrived at `now_ms`.
    pub fn new<'w>(first: &Write, rest: impl Iterator<Item = &'w Write>, now_ms: u64) -> LockRequest {
        let (kind, id, holds_locks) = match first.step() {
            Some(TransactionStep::Resolve { id, .. }) => (Kind::Unlocks, *id, false),
            Some(TransactionStep::Prepare { id, holds_locks, .. }) => (Kind::Locks, *id, *holds_locks),
            Some(TransactionStep::Decide(decision)) => (Kind::Passes, decision.id, decision.holds_locks),
            _ => (Kind::Passes, AttemptId { began_ms: now_ms, ..AttemptId::default() }, false),
        };
        let mut claims = claims_in_queue(first);
        claims.extend(rest.flat_map(claims_in_queue));
        LockRequest { kind, id, holds_locks, claims }
    }

    /// Returns the key for a stable sort of the requests. Ordinary writes keep their order.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.kind, (self.kind == Kind::Locks).then_some(self.id))
    }
}

/// The verdict on a [`LockRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// The write goes into the entry.
    Now,
    /// The write waits for a lock.
    Later,
    /// The step must not wait, because that could cause a deadlock.
    Restart,
}

/// The locks as they will be while the next entry is applied.
pub struct LockPlan<'t> {
    applied: &'t Transactions,
    resolved: BTreeSet<AttemptId>,
    /// The oldest request that takes or awaits each lock.
    reserved: BTreeMap<Lock, AttemptId>,
    /// The same for whole slots and namespaces, by their first and last lock.
    reserved_ranges: BTreeMap<(Lock, Lock), AttemptId>,
}

impl<'t> LockPlan<'t> {
    /// Starts the plan for the entry that follows this state.
    pub fn new(applied: &'t Transactions) -> LockPlan<'t> {
        let (resolved, reserved, reserved_ranges) = Default::default();
        LockPlan { applied, resolved, reserved, reserved_ranges }
    }

    /// Judges the next request in the order of [`LockRequest::rank`].
    pub fn admit(&mut self, request: &LockRequest) -> Turn {
        let LockRequest { kind, id, holds_locks, ref claims } = *request;
        if kind == Kind::Unlocks {
            self.resolved.extend([id, id.in_other_namespace()]);
        }
        if self.is_repeated(request) {
            return Turn::Now;
        }
        let is_own = |holder: &AttemptId| holds_locks && *holder == id;
        let holders =
            self.applied.holders(claims).filter(|holder| !is_own(holder) && !self.resolved.contains(holder));
        let wanted = claims.iter().filter(|_| kind == Kind::Locks);
        let rivals = wanted.flat_map(|claim| self.reservations(claim)).filter(|rival| *rival < id);
        let turn = match holders.chain(rivals).min() {
            None => Turn::Now,
            Some(oldest) if holds_locks && oldest < id => Turn::Restart,
            Some(_) => Turn::Later,
        };
        if turn == Turn::Later || (turn == Turn::Now && kind == Kind::Locks) {
            claims.iter().for_each(|claim| self.reserve(claim, id));
        }
        turn
    }

    /// Returns whether the request repeats an applied preparation, and so gets its reply from the session. A
    /// part that replaces the locks of its attempt counts too. That part must not queue behind requests that
    /// wait for those locks.
    pub fn is_repeated(&self, request: &LockRequest) -> bool {
        request.kind == Kind::Locks && self.applied.has_prepared(request.id)
    }

    fn reservations(&self, claim: &Claim) -> impl Iterator<Item = AttemptId> {
        let (start, end) = claim.clone().into_inner();
        let ranges =
            self.reserved_ranges.iter().filter(move |((first, last), _)| *first <= end && start <= *last);
        ranges.map(|(_, id)| *id).chain(self.reserved.range(start..=end).map(|(_, id)| *id))
    }

    fn reserve(&mut self, claim: &Claim, id: AttemptId) {
        let (first, last) = claim.clone().into_inner();
        let oldest = if first == last {
            self.reserved.entry(first).or_insert(id)
        } else {
            self.reserved_ranges.entry((first, last)).or_insert(id)
        };
        *oldest = id.min(*oldest);
    }
}
