//! Defines the steps with which servers commit a transaction across slots.
//!
//! A slave sends the whole transaction to the tablet of its first key, the *deciding tablet*. That tablet's
//! leader divides it into one *part* for each tablet. A step travels as the last operation of its part, so
//! quotas, sessions and watched keys treat a part like any other transaction.
//!
//! *Invariant:* steps are stored in logs, so variants and fields are only added at the end.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use crate::{Key, Reply};

/// The reply to a step that has had no effect, after which the transaction needs a new attempt.
pub const RESTART: Reply = Reply::Exists;
/// The reply to [`TransactionStep::Inquire`] if the attempt has committed.
pub const COMMITTED: Reply = Reply::Done;
/// The reply to [`TransactionStep::Inquire`] if the attempt can never commit.
pub const ABORTED: Reply = Reply::NotFound;
/// The reply to [`TransactionStep::Inquire`] while the attempt's coordinator is still working on it.
pub const UNDECIDED: Reply = Reply::NotStored;

/// Identifies one attempt to commit a transaction. The attempts of older transactions sort first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AttemptId {
    /// The time at which the transaction reached its coordinator.
    pub began_ms: u64,
    /// A random number that all attempts of the transaction share.
    pub nonce: u64,
    /// The number of earlier attempts.
    pub number: u32,
    /// The deciding tablet's generation when the attempt began. It can commit only in that generation.
    pub generation: u64,
}

/// A step of the commit protocol. Only servers may send one, except for `InNamespace`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionStep {
    /// Marks a transaction whose last command runs in another namespace, as for `MOVE`. All other keys must
    /// be in one slot. With the transaction's own namespace, it marks a flush of all tablets instead.
    InNamespace {
        /// The namespace of the last command.
        namespace: Namespace,
        /// Whether that command's key counts as a watched key that must be absent.
        must_be_absent: bool,
    },
    /// Reads a part without locking it. The reply has the answers, and then a packed [`ReadStamp`].
    Read,
    /// Checks a part, stores it and locks its keys. It replies as `EXEC` would for this part alone.
    Prepare {
        /// The attempt to which the part belongs.
        id: AttemptId,
        /// A key of the deciding tablet.
        decider: Key,
        /// Whether the attempt may hold locks in other tablets.
        holds_locks: bool,
    },
    /// Applies the deciding tablet's part, and commits the attempt. It carries the client's session.
    Decide(Decision),
    /// Stores this encoded value as the reply in the client's session, unless that already has one. Without a
    /// value, it only returns a stored reply, or else [`RESTART`].
    Conclude(Option<Bytes>),
    /// Unlocks a prepared part, and applies it if its attempt has committed.
    Resolve {
        /// The attempt to which the part belongs.
        id: AttemptId,
        /// The attempt's outcome.
        is_committed: bool,
    },
    /// Asks the deciding tablet for the outcome, and aborts the attempt if it has none.
    Inquire(AttemptId),
    /// Deletes the commit record of an attempt whose parts are all resolved.
    Forget(AttemptId),
}

/// The arguments of [`TransactionStep::Decide`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The attempt to commit.
    pub id: AttemptId,
    /// Whether the attempt has prepared parts.
    pub holds_locks: bool,
    /// One key of each prepared part that writes.
    pub writers: Vec<Key>,
    /// The positions of this part's operations in the whole transaction, in ascending order.
    pub positions: Vec<u32>,
    /// The encoded array of the other parts' answers, in order. It is `None` if it is too large for a
    /// session. The reply then has only this part's answers.
    pub other_answers: Option<Bytes>,
    /// The size of those answers, which counts towards the limit on the whole reply.
    pub other_bytes: u64,
}

/// Describes the state of the keys of a [`TransactionStep::Read`], including its watched keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadStamp {
    /// The tablet's version counter.
    pub position: u64,
    /// A hash of the keys' versions and expiry times.
    pub digest: u64,
    /// The newest version that the tablet may have removed, or 0 if all keys exist.
    pub removed_version: u64,
}

impl ReadStamp {
    /// Returns whether no key has changed between this read and a later one. An absent key may have been
    /// created and removed in between, which only `removed_version` shows.
    pub fn is_confirmed_by(&self, later: &ReadStamp) -> bool {
        self.digest == later.digest && later.removed_version <= self.position
    }
}

impl TransactionStep {
    /// Returns whether the step finishes a decided or abandoned attempt. No mode or quota refuses it (N4).
    pub fn is_cleanup(&self) -> bool {
        matches!(self, Self::Resolve { .. } | Self::Inquire(_) | Self::Forget(_))
    }
}
