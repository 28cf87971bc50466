//! Defines the replies of operations, which follow the types of RESP3, and the errors with which an operation
//! can fail.
//!
//! ```text
//! value  u8 tag | u64, f64 bits, bytes, or u32 count and as many values
//! ```
//!
//! *Invariant:* decoding nests at most `DEPTH_MAX` levels deep and copies no bytes.

use std::cmp::Ordering;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::reader::{BadBytes, Reader};
use crate::writer::PutFields;

/// The maximum nesting depth of a script's reply.
pub const SCRIPT_DEPTH_MAX: u8 = 32;
/// The maximum nesting depth of any value. A transaction and [`crate::operation::Script::answer`] each add
/// one level to a script's reply.
const DEPTH_MAX: u8 = SCRIPT_DEPTH_MAX + 2;
/// The elements of an array for which decoding makes room before it has read them.
const RESERVED_VALUES: usize = 256;

/// A floating-point number with a total order. Two scores are equal if their bits are equal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Score(pub f64);

impl PartialEq for Score {
    fn eq(&self, other: &Score) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}
impl Eq for Score {}
impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Score) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Score {
    fn cmp(&self, other: &Score) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

/// The reply of an operation. The variants follow RESP3, and RESP2 clients get the closest RESP2 type.
#[derive(Debug, Clone, PartialEq, Eq)]
// A tag of one byte would make every move of a value unaligned, which stalls the next read of it.
#[repr(u64)]
pub enum Value {
    /// An absent value.
    Nil,
    /// An absent array, which RESP2 distinguishes from an absent string.
    NilArray,
    /// A simple string such as `OK`.
    Word(Bytes),
    /// A count, a flag (0 or 1) or a number.
    Integer(i64),
    /// A floating-point number, such as a score.
    Double(Score),
    /// A bulk string, which may contain any bytes.
    Text(Bytes),
    /// An ordered list of values.
    Array(Vec<Value>),
    /// An unordered set. RESP2 clients get an array.
    Set(Vec<Value>),
    /// Alternating names and values. RESP3 clients get a map, and RESP2 clients get a flat array.
    Map(Vec<Value>),
    /// Alternating names and values. RESP3 clients get an array of pairs, and RESP2 clients get a flat array.
    Pairs(Vec<Value>),
    /// A remaining time to live. The slave computes it from its own clock when it writes the reply.
    Remaining {
        /// The expiry by the tablet's clock, in milliseconds since the Unix epoch.
        until_ms: u64,
        /// Whether to round to seconds (`TTL`) instead of returning milliseconds (`PTTL`).
        in_seconds: bool,
    },
    /// The operation failed and changed nothing.
    Fault(Fault),
    /// An error with a free-form message, which begins with a code such as `ERR`.
    Error(Bytes),
    /// Alternating names and values. RESP3 clients get a map, and RESP2 clients get an array of pairs.
    Keyed(Vec<Value>),
    /// A boolean. RESP2 clients get 1 or 0.
    Boolean(bool),
}

// Budgets and sessions count with this size, so all replicas must agree on it (R1).
const _: () = assert!(size_of::<Value>() == 40);

/// The reason why an operation failed. The messages are those that Redis uses, where it has the same error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum Fault {
    /// The key holds a type that the command does not work on.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType = 1,
    /// An argument or a stored value is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger = 2,
    /// The sum would not fit into 64 bits.
    #[error("ERR increment or decrement would overflow")]
    Overflow = 3,
    /// An argument or a stored value is not a floating-point number.
    #[error("ERR value is not a valid float")]
    NotAFloat = 4,
    /// The sum would be infinite or NaN.
    #[error("ERR increment would produce NaN or Infinity")]
    Infinite = 5,
    /// The string would exceed the parameter `value_max_bytes`.
    #[error("ERR string exceeds maximum allowed size (value_max_bytes)")]
    TooLarge = 6,
    /// The command needs an existing key.
    #[error("ERR no such key")]
    NoSuchKey = 7,
    /// The index of `LSET` is outside the list.
    #[error("ERR index out of range")]
    IndexOutOfRange = 8,
    /// The field of `HINCRBY` does not hold an integer.
    #[error("ERR hash value is not an integer")]
    HashNotAnInteger = 9,
    /// The field of `HINCRBYFLOAT` does not hold a number.
    #[error("ERR hash value is not a float")]
    HashNotAFloat = 10,
    /// Infinities of both signs were added.
    #[error("ERR resulting score is not a number (NaN)")]
    ScoreNotANumber = 11,
    /// A field, member or name does not fit into the key of a row.
    #[error("ERR element is too long: a field or member may have 65024 bytes, a group or consumer 16384")]
    ElementTooLong = 12,
    /// The operation would change too many elements. The limit keeps one log entry from delaying heartbeats.
    #[error("ERR the operation concerns more elements than one log entry may change")]
    TooManyElements = 13,
    /// The reply would exceed the memory limit for one reply.
    #[error("ERR the answer is too large; ask for a part of it")]
    AnswerTooLarge = 14,
    /// The keys are in different slots. As in Redis Cluster, an operation is limited to one slot.
    #[error("CROSSSLOT Keys in request don't hash to the same slot")]
    CrossSlot = 15,
    /// The destination key exists, and `REPLACE` was not given.
    #[error("BUSYKEY Target key name already exists.")]
    BusyKey = 16,
    /// A key of `LCS` does not hold a string.
    #[error("ERR The specified keys must contain string values")]
    NotStrings = 17,
    /// A tablet cannot answer `OBJECT FREQ`. Outside transactions and scripts, the slave answers instead.
    #[error(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between \
         policies at runtime LRU and LFU data will take some time to adjust."
    )]
    NoFrequency = 18,
}

/// All variants of [`Fault`], for decoding.
pub const FAULTS: [Fault; 18] = [
    Fault::WrongType,
    Fault::NotAnInteger,
    Fault::Overflow,
    Fault::NotAFloat,
    Fault::Infinite,
    Fault::TooLarge,
    Fault::NoSuchKey,
    Fault::IndexOutOfRange,
    Fault::HashNotAnInteger,
    Fault::HashNotAFloat,
    Fault::ScoreNotANumber,
    Fault::ElementTooLong,
    Fault::TooManyElements,
    Fault::AnswerTooLarge,
    Fault::CrossSlot,
    Fault::BusyKey,
    Fault::NotStrings,
    Fault::NoFrequency,
];

pub(crate) mod tag {
    pub(crate) const NIL: u8 = 0;
    pub(crate) const NIL_ARRAY: u8 = 1;
    pub(crate) const WORD: u8 = 2;
    pub(crate) const INTEGER: u8 = 3;
    pub(crate) const DOUBLE: u8 = 4;
    pub(crate) const TEXT: u8 = 5;
    pub(crate) const ARRAY: u8 = 6;
    pub(crate) const SET: u8 = 7;
    pub(crate) const MAP: u8 = 8;
    pub(crate) const REMAINING_S: u8 = 9;
    pub(crate) const REMAINING_MS: u8 = 10;
    pub(crate) const FAULT: u8 = 11;
    pub(crate) const PAIRS: u8 = 12;
    pub(crate) const ERROR: u8 = 13;
    pub(crate) const KEYED: u8 = 14;
    pub(crate) const BOOLEAN: u8 = 15;
}

/// Returns the members of a small set of integers in the order of their values, in which Redis lists them.
/// Returns `None` for any other set.
pub fn in_integer_order(members: &[Value]) -> Option<Vec<Value>> {
    /// The default of Redis's `set-max-intset-entries`.
    const MEMBERS_MAX: usize = 512;
    let numbered = |(place, member): (usize, &Value)| match member {
        Value::Text(text) if members.len() <= MEMBERS_MAX => Some((crate::number::parse_exact(text)?, place)),
        _ => None,
    };
    let mut order: Vec<(i64, usize)> = members.iter().enumerate().map(numbered).collect::<Option<_>>()?;
    order.sort_unstable();
    Some(order.into_iter().map(|(_, place)| members[place].clone()).collect())
}

impl Value {
    /// The reply `OK`.
    pub const OKAY: Value = Value::Word(Bytes::from_static(b"OK"));

    /// Returns the integer 1 or 0.
    pub fn flag(is: bool) -> Value {
        Value::Integer(i64::from(is))
    }

    /// Returns an error with this message.
    pub fn error(message: impl Into<String>) -> Value {
        Value::Error(message.into().into())
    }

    /// Returns the message of an error, or `None` for any other value.
    pub fn error_text(&self) -> Option<String> {
        match self {
            Value::Fault(fault) => Some(fault.to_string()),
            Value::Error(text) => Some(String::from_utf8_lossy(text).into_owned()),
            _ => None,
        }
    }

    /// Returns a map with fixed field names.
    pub fn fields(all: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
        Value::Map(all.into_iter().flat_map(|(name, value)| [Value::Text(name.into()), value]).collect())
    }

    /// Returns a number of elements or bytes as an integer.
    pub fn count(count: usize) -> Value {
        Value::Integer(count as i64)
    }

    /// Returns the text as a bulk string, or nil for `None`.
    pub fn of(text: Option<Bytes>) -> Value {
        text.map_or(Value::Nil, Value::Text)
    }

    /// Returns an array of bulk strings.
    pub fn texts(texts: impl IntoIterator<Item = Bytes>) -> Value {
        Value::Array(texts.into_iter().map(Value::Text).collect())
    }

    /// Returns the approximate size of the value in memory.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        let inside = match self {
            Value::Word(text) | Value::Text(text) | Value::Error(text) => text.len(),
            Value::Array(all) | Value::Set(all) | Value::Map(all) | Value::Pairs(all) | Value::Keyed(all) => {
                size_of_all(all)
            }
            _ => 0,
        };
        size_of::<Value>() + inside
    }

    /// Returns the number of bytes that [`Value::encode`] appends.
    pub fn encoded_bytes(&self) -> usize {
        1 + match self {
            Value::Nil | Value::NilArray => 0,
            Value::Boolean(_) | Value::Fault(_) => 1,
            Value::Integer(_) | Value::Double(_) | Value::Remaining { .. } => 8,
            Value::Word(text) | Value::Text(text) | Value::Error(text) => 4 + text.len(),
            Value::Array(all) | Value::Set(all) | Value::Map(all) | Value::Pairs(all) | Value::Keyed(all) => {
                4 + all.iter().map(Value::encoded_bytes).sum::<usize>()
            }
        }
    }

    /// Returns a deep copy, which does not keep the original's buffers alive.
    pub fn detached(&self) -> Value {
        let each = |all: &[Value]| all.iter().map(Value::detached).collect();
        match self {
            Value::Word(text) => Value::Word(Bytes::copy_from_slice(text)),
            Value::Text(text) => Value::Text(Bytes::copy_from_slice(text)),
            Value::Array(all) => Value::Array(each(all)),
            Value::Set(all) => Value::Set(each(all)),
            Value::Map(all) => Value::Map(each(all)),
            Value::Pairs(all) => Value::Pairs(each(all)),
            Value::Keyed(all) => Value::Keyed(each(all)),
            Value::Error(text) => Value::Error(Bytes::copy_from_slice(text)),
            other => other.clone(),
        }
    }

    /// Appends a u8 tag and the content, in the layout that the module describes.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Value::Nil => out.put_u8(tag::NIL),
            Value::NilArray => out.put_u8(tag::NIL_ARRAY),
            Value::Word(text) => put_text(tag::WORD, text, out),
            Value::Integer(number) => put_number(tag::INTEGER, *number as u64, out),
            Value::Double(score) => put_number(tag::DOUBLE, score.0.to_bits(), out),
            Value::Text(text) => put_text(tag::TEXT, text, out),
            Value::Array(all) => put_all(tag::ARRAY, all, out),
            Value::Set(all) => put_all(tag::SET, all, out),
            Value::Map(all) => put_all(tag::MAP, all, out),
            Value::Pairs(all) => put_all(tag::PAIRS, all, out),
            Value::Keyed(all) => put_all(tag::KEYED, all, out),
            Value::Error(text) => put_text(tag::ERROR, text, out),
            Value::Boolean(is) => out.put_slice(&[tag::BOOLEAN, u8::from(*is)]),
            Value::Remaining { until_ms, in_seconds: true } => put_number(tag::REMAINING_S, *until_ms, out),
            Value::Remaining { until_ms, in_seconds: false } => put_number(tag::REMAINING_MS, *until_ms, out),
            Value::Fault(fault) => {
                out.put_u8(tag::FAULT);
                out.put_u8(*fault as u8);
            }
        }
    }

    /// Reads a value. It refuses unknown tags, excessive nesting and counts that exceed the remaining bytes.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Value, BadBytes> {
        decode(reader.u8()?, reader, DEPTH_MAX)
    }
}

/// Most elements of a long reply are texts, so this function, `put_all` and `decode_all` test for them first.
#[inline(never)]
fn size_of_all(all: &[Value]) -> usize {
    let size = |value: &Value| match value {
        Value::Text(text) => size_of::<Value>() + text.len(),
        other => size_of_other(other),
    };
    all.iter().map(size).sum()
}

#[inline(never)]
fn size_of_other(value: &Value) -> usize {
    value.size_bytes()
}

fn put_number(tag: u8, number: u64, out: &mut BytesMut) {
    let mut field = [tag; 1 + 8];
    field[1..].copy_from_slice(&number.to_be_bytes());
    out.put_slice(&field);
}

#[inline]
fn put_text(tag: u8, text: &[u8], out: &mut BytesMut) {
    let [a, b, c, d] = (text.len() as u32).to_be_bytes();
    out.reserve(5 + text.len());
    out.put_slice(&[tag, a, b, c, d]);
    out.put_slice(text);
}

fn put_all(tag: u8, all: &[Value], out: &mut BytesMut) {
    out.put_u8(tag);
    out.put_u32(all.len() as u32);
    for value in all {
        match value {
            Value::Text(text) => put_text(tag::TEXT, text, out),
            other => other.encode(out),
        }
    }
}

fn decode(tag: u8, reader: &mut Reader<'_>, depth: u8) -> Result<Value, BadBytes> {
    Ok(match tag {
        tag::NIL => Value::Nil,
        tag::NIL_ARRAY => Value::NilArray,
        tag::WORD => Value::Word(reader.bytes()?),
        tag::INTEGER => Value::Integer(reader.u64()? as i64),
        tag::DOUBLE => Value::Double(Score(f64::from_bits(reader.u64()?))),
        tag::TEXT => Value::Text(reader.bytes()?),
        tag::ARRAY => Value::Array(decode_all(reader, depth)?),
        tag::SET => Value::Set(decode_all(reader, depth)?),
        tag::MAP => Value::Map(decode_all(reader, depth)?),
        tag::PAIRS => Value::Pairs(decode_all(reader, depth)?),
        tag::KEYED => Value::Keyed(decode_all(reader, depth)?),
        tag::ERROR => Value::Error(reader.bytes()?),
        tag::BOOLEAN => Value::Boolean(reader.bool()?),
        tag::REMAINING_S => Value::Remaining { until_ms: reader.u64()?, in_seconds: true },
        tag::REMAINING_MS => Value::Remaining { until_ms: reader.u64()?, in_seconds: false },
        tag::FAULT => {
            let number = reader.u8()?;
            let found = FAULTS.into_iter().find(|fault| *fault as u8 == number);
            Value::Fault(found.ok_or(reader.bad("no such fault"))?)
        }
        _ => return Err(reader.bad("no such value")),
    })
}

fn decode_all(reader: &mut Reader<'_>, depth: u8) -> Result<Vec<Value>, BadBytes> {
    if depth == 0 {
        return Err(reader.bad("arrays are too deep"));
    }
    let count = reader.count(1)?;
    // A `Value` is much larger than its smallest encoding, so a long vector grows only as values are decoded.
    let mut all = Vec::with_capacity(count.min(RESERVED_VALUES));
    for _ in 0..count {
        match reader.u8()? {
            tag::TEXT => all.push(Value::Text(reader.bytes()?)),
            other => all.push(decode(other, reader, depth - 1)?),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_and_malformed_ones_are_refused() {
        let inner = Value::Map(vec![Value::Text("a".into()), Value::Double(Score(1.5))]);
        let all = vec![
            Value::Nil,
            Value::NilArray,
            Value::OKAY,
            Value::Integer(-7),
            inner,
            Value::Set(vec![]),
            Value::Pairs(vec![Value::Nil]),
            Value::Remaining { until_ms: 5, in_seconds: true },
            Value::Remaining { until_ms: 6, in_seconds: false },
            Value::Array(FAULTS.map(Value::Fault).to_vec()),
        ];
        let value = Value::Array(all);
        let mut out = BytesMut::new();
        value.encode(&mut out);
        let bytes = out.freeze();
        assert_eq!(Value::decode(&mut Reader::new(&bytes, "value")), Ok(value.clone()));
        assert_eq!(value.detached(), value);
        for length in 0..bytes.len() {
            assert!(Value::decode(&mut Reader::new(&bytes.slice(..length), "value")).is_err(), "{length}");
        }
        let deep = Bytes::from([tag::ARRAY, 0, 0, 0, 1].repeat(10_000));
        assert!(Value::decode(&mut Reader::new(&deep, "value")).is_err());
    }
}
