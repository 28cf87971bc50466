//! Defines the actions on strings, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::Usage;
use super::{Condition, Span};
use crate::{Capability, Expiry};

/// The form of the reply to `SET` and its variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetAnswer {
    /// `OK`, or nil when the condition was not met.
    Okay,
    /// 1 if the value was set, and otherwise 0.
    Flag,
    /// The previous value.
    Old,
}

/// The operator of `BITOP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitOperator {
    /// Bitwise AND. Shorter sources are padded with zeros.
    And,
    /// Bitwise OR. Shorter sources are padded with zeros.
    Or,
    /// Bitwise XOR. Shorter sources are padded with zeros.
    Xor,
    /// Bitwise NOT of exactly one source.
    Not,
}

/// An action on a string, which is a value of at most `value_max_bytes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StringAct {
    /// `GET`
    Get,
    /// `MGET`
    GetMany {
        /// The keys after the first, in the order of the reply.
        others: Vec<Bytes>,
    },
    /// `SET`, `SETNX`, `SETEX`, `PSETEX` and `GETSET`
    Set {
        /// The new value.
        #[serde(deserialize_with = "super::slices::shared")]
        value: Bytes,
        /// `NX` or `XX`.
        condition: Option<Condition>,
        /// The new expiry. `None` keeps the current one (`KEEPTTL`).
        expiry: Option<Expiry>,
        /// The form of the reply.
        answer: SetAnswer,
    },
    /// `MSET` and `MSETNX`
    SetMany {
        /// The value of the first key.
        #[serde(deserialize_with = "super::slices::shared")]
        value: Bytes,
        /// Further keys and their values.
        #[serde(deserialize_with = "super::slices::shared")]
        others: Vec<(Bytes, Bytes)>,
        /// `MSETNX`: nothing is written if any of the keys exists.
        only_if_none: bool,
    },
    /// `GETEX`
    GetAndExpire {
        /// The new expiry. `None` keeps the current one, and `PERSIST` is [`Expiry::Never`].
        expiry: Option<Expiry>,
    },
    /// `GETDEL`
    GetAndDelete,
    /// `STRLEN`
    Length,
    /// `APPEND`
    Append {
        /// The bytes to append.
        value: Bytes,
    },
    /// `GETRANGE`
    GetRange {
        /// The byte range to return.
        span: Span,
    },
    /// `SETRANGE`. A gap is filled with zeros.
    SetRange {
        /// The offset in bytes.
        offset: u64,
        /// The bytes to write at `offset`.
        value: Bytes,
    },
    /// `INCR`, `DECR`, `INCRBY`, `DECRBY`
    Increment {
        /// The amount to add, which may be negative. An overflow is an error.
        by: i64,
    },
    /// `INCRBYFLOAT`
    IncrementFloat {
        /// The amount to add. It is kept as decimal text to avoid rounding.
        by: Bytes,
    },
    /// `SETBIT`
    SetBit {
        /// The offset in bits, from the most significant bit of the first byte.
        offset: u64,
        /// The new bit. The reply is the old bit.
        bit: bool,
    },
    /// `GETBIT`
    GetBit {
        /// The offset in bits, from the most significant bit of the first byte.
        offset: u64,
    },
    /// `BITCOUNT`
    BitCount {
        /// The range to count, or `None` for the whole value.
        span: Option<Span>,
        /// `BIT`: the span counts bits instead of bytes.
        in_bits: bool,
    },
    /// `BITPOS`
    BitPosition {
        /// The bit that is searched for.
        bit: bool,
        /// The start of the range, or `None` for the beginning of the value.
        start: Option<i64>,
        /// The end of the range. `None` searches to the end, and treats the value as if zeros followed it.
        end: Option<i64>,
        /// `BIT`: start and end count bits instead of bytes.
        in_bits: bool,
    },
    /// `BITOP`. The operation's key is the destination.
    BitOperation {
        /// `AND`, `OR`, `XOR` or `NOT`.
        operator: BitOperator,
        /// The keys to read. An absent key counts as an empty string.
        sources: Vec<Bytes>,
    },
    /// `LCS`
    LongestCommon {
        /// The key of the second string.
        other: Bytes,
        /// Whether to return only the length (`LEN`).
        length_only: bool,
    },
    /// `LCS` with `IDX`
    CommonRanges {
        /// The key of the second string.
        other: Bytes,
        /// `MINMATCHLEN`: shorter matches are left out.
        length_min: u64,
        /// Whether to return the length of each match (`WITHMATCHLEN`).
        with_length: bool,
    },
    /// `BITFIELD` and `BITFIELD_RO`
    BitFields {
        /// The steps in the order of the command. The reply has one element for each.
        acts: Vec<BitFieldAct>,
    },
}

/// An integer field within the bits of a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitField {
    /// Whether the type is signed (`i`) instead of unsigned (`u`).
    pub is_signed: bool,
    /// The width, from 1 to 64 bits. Unsigned fields have at most 63.
    pub bits: u8,
    /// The offset in bits, from the most significant bit of the first byte.
    pub offset: u64,
}

/// One step of `BITFIELD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitFieldAct {
    /// `GET`
    Get(BitField),
    /// `SET`. Returns the old number.
    Set(BitField, i64, Overflow),
    /// `INCRBY`. Returns the new number.
    Increment(BitField, i64, Overflow),
}

/// The handling of a number that does not fit into its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// `WRAP` keeps the low bits.
    Wrap,
    /// `SAT` stores the nearest number that fits.
    Saturate,
    /// `FAIL` writes nothing and returns nil.
    Fail,
}

impl BitFieldAct {
    /// Returns whether the step writes, and its field.
    pub fn field(&self) -> (bool, BitField) {
        match self {
            BitFieldAct::Get(field) => (false, *field),
            BitFieldAct::Set(field, ..) | BitFieldAct::Increment(field, ..) => (true, *field),
        }
    }
}

impl StringAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use StringAct::*;
        match self {
            BitFields { acts } => Usage::grow_if(acts.iter().any(|act| act.field().0), Capability::Basic),
            Set { .. }
            | Append { .. }
            | SetRange { .. }
            | Increment { .. }
            | IncrementFloat { .. }
            | SetBit { .. } => Usage::grow(Capability::Basic),
            SetMany { others, .. } => Usage::grow(Capability::Basic).with_keys_and_values(others),
            BitOperation { sources: others, .. } => Usage::grow(Capability::Basic).with_keys(others),
            GetAndExpire { .. } | GetAndDelete => Usage::write(Capability::Basic),
            Get | Length | GetRange { .. } | GetBit { .. } | BitCount { .. } | BitPosition { .. } => {
                Usage::read(Capability::Basic)
            }
            GetMany { others } => Usage::read(Capability::Basic).with_keys(others),
            LongestCommon { other, .. } | CommonRanges { other, .. } => {
                Usage::read(Capability::Basic).with_key(other)
            }
        }
    }
}

/// An action on a string that holds a HyperLogLog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HyperLogLogAct {
    /// `PFADD`, with its elements.
    Add(Vec<Bytes>),
    /// `PFCOUNT`, with further keys.
    Count(Vec<Bytes>),
    /// `PFMERGE`, with its sources.
    Merge(Vec<Bytes>),
}

impl HyperLogLogAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use HyperLogLogAct::*;
        match self {
            Add(..) => Usage::grow(Capability::Settings),
            Merge(others) => Usage::grow(Capability::Settings).with_keys(others),
            Count(others) => Usage::read(Capability::Settings).with_keys(others),
        }
    }
}
