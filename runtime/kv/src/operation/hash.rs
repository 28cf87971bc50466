//! Operations on hashes, and which of them write. *Invariant:* variants and fields are only ever added at the
//! end of their lists.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::ExpireCondition;
use super::usage::{OtherKeys, Usage};
use crate::{Expiry, Feature};

/// On hashes. A hash that becomes empty ceases to exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashAct {
    /// `HSET` and `HMSET`
    Set {
        /// Fields and values; a field that comes twice gets the later value.
        pairs: Vec<(Bytes, Bytes)>,
        /// `HMSET` answers `OK`, `HSET` the number of new fields.
        says_okay: bool,
    },
    /// `HSETNX`
    SetIfAbsent {
        /// Does nothing if it exists.
        field: Bytes,
        /// Its value.
        value: Bytes,
    },
    /// `HGET`
    Get {
        /// Nil if absent.
        field: Bytes,
    },
    /// `HMGET`
    GetMany {
        /// Answered in this order.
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
    /// `HDEL`; answers how many existed.
    Delete {
        /// At least one.
        fields: Vec<Bytes>,
    },
    /// `HEXISTS`
    Exists {
        /// Answers 1 or 0.
        field: Bytes,
    },
    /// `HSTRLEN`
    ValueLength {
        /// 0 if absent.
        field: Bytes,
    },
    /// `HINCRBY`
    Increment {
        /// Counts from 0 if absent.
        field: Bytes,
        /// Negative to count down; an overflow is a fault.
        by: i64,
    },
    /// `HINCRBYFLOAT`
    IncrementFloat {
        /// Counts from 0 if absent.
        field: Bytes,
        /// A decimal number as text, so that the sum keeps its digits.
        by: Bytes,
    },
    /// `HSCAN`
    Scan {
        /// The cursor of the element before; 0 = from the beginning.
        after: u64,
        /// Elements at most in one answer.
        count: u32,
    },
    /// `HRANDFIELD`
    Random {
        /// Negative: with repetitions; `None`: one, as text.
        count: Option<i64>,
        /// `WITHVALUES`
        with_values: bool,
        /// Decides the choice. Drawn by the slave, so that all replicas choose the same.
        seed: u64,
    },
}

impl HashAct {
    pub(super) fn usage(&self) -> Usage {
        use HashAct::*;
        match self {
            Set { .. } | SetIfAbsent { .. } | Delete { .. } | Increment { .. } | IncrementFloat { .. } => {
                Usage::write(Feature::Basic)
            }
            Get { .. }
            | GetMany { .. }
            | All
            | Fields
            | Values
            | Length
            | Exists { .. }
            | ValueLength { .. }
            | Scan { .. }
            | Random { .. } => Usage::read(Feature::Basic),
        }
    }

    pub(super) fn other_keys(&self) -> OtherKeys<'_> {
        use HashAct::*;
        match self {
            Set { .. }
            | SetIfAbsent { .. }
            | Get { .. }
            | GetMany { .. }
            | All
            | Fields
            | Values
            | Length
            | Delete { .. }
            | Exists { .. }
            | ValueLength { .. }
            | Increment { .. }
            | IncrementFloat { .. }
            | Scan { .. }
            | Random { .. } => OtherKeys::NONE,
        }
    }
}

/// On the times to live of fields; each field gets an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldAct {
    /// `HEXPIRE` and its like.
    Expire(Expiry, Option<ExpireCondition>),
    /// `HPERSIST`
    Persist,
    /// `HTTL`, `HEXPIRETIME` and their like.
    Time {
        /// Otherwise what is left.
        is_absolute: bool,
        /// Otherwise milliseconds.
        in_seconds: bool,
    },
}

impl FieldAct {
    pub(super) fn usage(&self) -> Usage {
        use FieldAct::*;
        match self {
            Time { .. } => Usage::read(Feature::Settings),
            Expire(..) | Persist => Usage::write(Feature::Settings),
        }
    }
}
