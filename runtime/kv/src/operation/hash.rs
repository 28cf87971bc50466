//! Defines the actions on hashes, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::ExpireCondition;
use super::usage::Usage;
use crate::{Capability, Expiry};

/// An action on a hash. A hash that becomes empty is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashAct {
    /// `HSET` and `HMSET`
    Set {
        /// The fields and their values. A repeated field gets its last value.
        #[serde(deserialize_with = "super::slices::shared")]
        pairs: Vec<(Bytes, Bytes)>,
        /// Whether to reply `OK` (`HMSET`) instead of the number of new fields (`HSET`).
        says_okay: bool,
    },
    /// `HSETNX`
    SetIfAbsent {
        /// The field, which is left unchanged if it exists.
        field: Bytes,
        /// The value of the new field.
        value: Bytes,
    },
    /// `HGET`
    Get {
        /// The field to read. The reply is nil if it is absent.
        field: Bytes,
    },
    /// `HMGET`
    GetMany {
        /// The fields to read, in the order of the reply.
        fields: Vec<Bytes>,
    },
    /// `HGETALL`
    All,
    /// `HKEYS`
    Fields,
    /// `HVALS`
    Values,
    /// `HLEN`
    Length,
    /// `HDEL`. Returns the number of fields that existed.
    Delete {
        /// The fields to delete, at least one.
        fields: Vec<Bytes>,
    },
    /// `HEXISTS`
    Exists {
        /// The field to check. The reply is 1 or 0.
        field: Bytes,
    },
    /// `HSTRLEN`
    ValueLength {
        /// The field to measure. The reply is 0 if it is absent.
        field: Bytes,
    },
    /// `HINCRBY`
    Increment {
        /// The field of the counter. An absent field counts as 0.
        field: Bytes,
        /// The amount to add, which may be negative. An overflow is an error.
        by: i64,
    },
    /// `HINCRBYFLOAT`
    IncrementFloat {
        /// The field of the counter. An absent field counts as 0.
        field: Bytes,
        /// The amount to add. It is kept as decimal text to avoid rounding.
        by: Bytes,
    },
    /// `HSCAN`
    Scan {
        /// The cursor from the previous reply, or 0 to start.
        after: u64,
        /// The `COUNT` hint for the number of elements in the reply.
        count: u32,
    },
    /// `HRANDFIELD`
    Random {
        /// The number of fields. A negative count allows repetitions. `None` returns one field instead of an
        /// array.
        count: Option<i64>,
        /// `WITHVALUES`
        with_values: bool,
        /// The seed for the random choice. The slave generates it, so that all replicas choose the same
        /// fields.
        seed: u64,
    },
}

impl HashAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use HashAct::*;
        match self {
            Set { .. } | SetIfAbsent { .. } | Increment { .. } | IncrementFloat { .. } => {
                Usage::grow(Capability::Basic)
            }
            Delete { .. } => Usage::write(Capability::Basic),
            Get { .. }
            | GetMany { .. }
            | All
            | Fields
            | Values
            | Length
            | Exists { .. }
            | ValueLength { .. }
            | Scan { .. }
            | Random { .. } => Usage::read(Capability::Basic),
        }
    }
}

/// An action on the expiry of hash fields. The reply has one element for each field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldAct {
    /// `HEXPIRE` and its variants.
    Expire(Expiry, Option<ExpireCondition>),
    /// `HPERSIST`
    Persist,
    /// `HTTL`, `HEXPIRETIME` and their variants.
    Time {
        /// Whether to return a Unix time instead of the remaining time.
        is_absolute: bool,
        /// Whether to return seconds instead of milliseconds.
        in_seconds: bool,
    },
}

impl FieldAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use FieldAct::*;
        match self {
            Expire(..) | Persist => Usage::write(Capability::Settings),
            Time { .. } => Usage::read(Capability::Settings),
        }
    }
}
