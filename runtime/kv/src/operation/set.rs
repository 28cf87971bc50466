//! Defines the actions on sets, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Combination;
use super::usage::Usage;
use crate::Capability;

/// An action on a set. A set that becomes empty is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetAct {
    /// `SADD`. Returns the number of new members.
    Add {
        /// The members to add, at least one.
        #[serde(deserialize_with = "super::slices::shared")]
        members: Vec<Bytes>,
    },
    /// `SREM`. Returns the number of members that existed.
    Remove {
        /// The members to remove, at least one.
        members: Vec<Bytes>,
    },
    /// `SISMEMBER`
    Contains {
        /// The member to check. The reply is 1 or 0.
        member: Bytes,
    },
    /// `SMISMEMBER`
    ContainsMany {
        /// The members to check, in the order of the reply.
        members: Vec<Bytes>,
    },
    /// `SMEMBERS`
    Members,
    /// `SCARD`
    Length,
    /// `SPOP`
    Pop {
        /// The number of members. `None` returns one member as a string.
        count: Option<u64>,
        /// The seed for the random choice. The slave generates it, so that all replicas choose the same
        /// members.
        seed: u64,
    },
    /// `SRANDMEMBER`
    Random {
        /// The number of members. A negative count allows repetitions. `None` returns one member as a string.
        count: Option<i64>,
        /// The seed for the random choice. The slave generates it, so that all replicas choose the same
        /// members.
        seed: u64,
    },
    /// `SMOVE`
    Move {
        /// The key of the destination set, in the same slot.
        to: Bytes,
        /// The member to move. The reply is 0 if the source set lacks it.
        member: Bytes,
    },
    /// `SUNION`, `SINTER`, `SDIFF`
    Combine {
        /// The set operation.
        combination: Combination,
        /// The keys of the sets after the first.
        others: Vec<Bytes>,
    },
    /// `SUNIONSTORE`, `SINTERSTORE`, `SDIFFSTORE`. The operation's key is the destination.
    CombineInto {
        /// The set operation.
        combination: Combination,
        /// The keys of all input sets. The destination is read only if it is among them.
        sources: Vec<Bytes>,
    },
    /// `SINTERCARD`
    IntersectionLength {
        /// The keys of the sets after the first.
        others: Vec<Bytes>,
        /// The count at which to stop, or 0 for no limit.
        limit: u64,
    },
    /// `SSCAN`
    Scan {
        /// The cursor from the previous reply, or 0 to start.
        after: u64,
        /// The `COUNT` hint for the number of elements in the reply.
        count: u32,
    },
}

impl SetAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use SetAct::*;
        match self {
            Add { .. } => Usage::grow(Capability::Basic),
            CombineInto { sources: others, .. } => Usage::grow(Capability::Basic).with_keys(others),
            Remove { .. } | Pop { .. } => Usage::write(Capability::Basic),
            Move { to, .. } => Usage::write(Capability::Basic).with_key(to),
            Contains { .. } | ContainsMany { .. } | Members | Length | Random { .. } | Scan { .. } => {
                Usage::read(Capability::Basic)
            }
            Combine { others, .. } | IntersectionLength { others, .. } => {
                Usage::read(Capability::Basic).with_keys(others)
            }
        }
    }
}
