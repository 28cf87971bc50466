//! Defines the actions on lists, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Span;
use super::usage::Usage;
use crate::Capability;

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The head, at index 0.
    Left,
    /// The tail, at index -1.
    Right,
}

/// An action on a list. A list that becomes empty is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListAct {
    /// `LPUSH`, `RPUSH`, `LPUSHX`, `RPUSHX`
    Push {
        /// The end at which the elements are added, one after the other.
        end: End,
        /// The elements to add, at least one.
        #[serde(deserialize_with = "super::slices::shared")]
        elements: Vec<Bytes>,
        /// Whether to do nothing if the list does not exist (`LPUSHX`, `RPUSHX`).
        only_if_present: bool,
    },
    /// `LPOP` and `RPOP`
    Pop {
        /// The end to pop from.
        end: End,
        /// The number of elements to return in an array. `None` returns one element as a string.
        count: Option<u64>,
    },
    /// `LLEN`
    Length,
    /// `LRANGE`
    Range {
        /// The indexes of the elements to return.
        span: Span,
    },
    /// `LINDEX`
    Index {
        /// The index to read. -1 is the last element.
        index: i64,
    },
    /// `LSET`. An index outside the list is an error.
    Set {
        /// The index to write. -1 is the last element.
        index: i64,
        /// The new element.
        element: Bytes,
    },
    /// `LTRIM`
    Trim {
        /// The indexes that are kept.
        span: Span,
    },
    /// `LREM`
    Remove {
        /// The number of matches to remove. A positive count starts at the left, a negative count starts at
        /// the right, and 0 removes all.
        count: i64,
        /// The element to remove.
        element: Bytes,
    },
    /// `LINSERT`. Returns -1 if the pivot is not found.
    Insert {
        /// Whether to insert `BEFORE` the pivot instead of `AFTER` it.
        is_before: bool,
        /// The element next to whose first occurrence the new element is inserted.
        pivot: Bytes,
        /// The new element.
        element: Bytes,
    },
    /// `LPOS`
    Position {
        /// The element to search for.
        element: Bytes,
        /// The match to start with. 1 is the first from the left, and -1 is the first from the right. It is
        /// never 0.
        rank: i64,
        /// The number of matches to return, or 0 for all. `None` returns one index or nil.
        count: Option<u64>,
        /// The maximum number of comparisons (`MAXLEN`), or 0 for no limit.
        look_at_max: u64,
    },
    /// `LMOVE` and `RPOPLPUSH`
    Move {
        /// The key of the destination list, which may be the source list.
        to: Bytes,
        /// The end of the source list to pop from.
        from_end: End,
        /// The end of the destination list to push to.
        to_end: End,
    },
    /// `LMPOP` and `BLMPOP`. Pops from the first non-empty list, and returns its key and the elements.
    PopFirst {
        /// The keys to try after the first, in order.
        others: Vec<Bytes>,
        /// The end to pop from.
        end: End,
        /// The maximum number of elements.
        count: u64,
    },
    /// One attempt of `BLPOP` or `BRPOP`. Pops from the first non-empty list, and returns its key and the
    /// element.
    PopOne {
        /// The keys to try after the first, in order.
        others: Vec<Bytes>,
        /// The end to pop from.
        end: End,
    },
}

impl ListAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use ListAct::*;
        match self {
            Push { .. } | Set { .. } | Insert { .. } => Usage::grow(Capability::Basic),
            Pop { .. } | Trim { .. } | Remove { .. } => Usage::write(Capability::Basic),
            Move { to, .. } => Usage::write(Capability::Basic).with_key(to),
            PopFirst { others, .. } | PopOne { others, .. } => {
                Usage::write(Capability::Basic).with_keys(others)
            }
            Length | Range { .. } | Index { .. } | Position { .. } => Usage::read(Capability::Basic),
        }
    }
}
