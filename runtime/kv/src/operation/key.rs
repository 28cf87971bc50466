//! Defines the actions on keys of any type, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::StreamPart;
use super::usage::Usage;
use crate::{Capability, Expiry, Score};

/// The condition under which `EXPIRE` takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpireCondition {
    /// `NX`: the key has no expiry.
    Never,
    /// `XX`: the key has an expiry.
    Expires,
    /// `GT`: the new expiry is later. A key without an expiry counts as expiring last.
    Later,
    /// `LT`: the new expiry is sooner. A key without an expiry counts as expiring last.
    Sooner,
    /// `XX LT`: the key has an expiry, and the new expiry is sooner.
    SoonerIfExpires,
}

impl ExpireCondition {
    /// Returns whether the expiry may change from `old_ms` to `new_ms`. `None` is later than any time.
    pub fn allows(self, old_ms: Option<u64>, new_ms: Option<u64>) -> bool {
        let is_earlier = new_ms.is_some_and(|new| old_ms.is_none_or(|old| new < old));
        match self {
            ExpireCondition::Never => old_ms.is_none(),
            ExpireCondition::Expires => old_ms.is_some(),
            ExpireCondition::Later => old_ms.is_some_and(|old| new_ms.is_none_or(|new| new > old)),
            ExpireCondition::Sooner => is_earlier,
            ExpireCondition::SoonerIfExpires => is_earlier && old_ms.is_some(),
        }
    }
}

/// An action on a key of any type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyAct {
    /// `EXISTS` and `TOUCH`. Returns how many of the keys exist.
    Exists {
        /// The keys after the first. A repeated key is counted each time.
        others: Vec<Bytes>,
    },
    /// `DEL` and `UNLINK`. Returns the number of keys that existed.
    Delete {
        /// The keys after the first.
        others: Vec<Bytes>,
    },
    /// `EXPIRE`, `PEXPIRE`, `EXPIREAT`, `PEXPIREAT`
    Expire {
        /// The new expiry. A time in the past deletes the key.
        expiry: Expiry,
        /// An optional condition. If it is not met, the expiry is unchanged and the reply is 0.
        condition: Option<ExpireCondition>,
    },
    /// `PERSIST`
    Persist,
    /// `TTL` and `PTTL`
    Remaining {
        /// Whether to return seconds (`TTL`) instead of milliseconds.
        in_seconds: bool,
    },
    /// `EXPIRETIME` and `PEXPIRETIME`
    ExpiresAt {
        /// Whether to return seconds (`EXPIRETIME`) instead of milliseconds.
        in_seconds: bool,
    },
    /// `TYPE`
    Type,
    /// `OBJECT ENCODING`
    Encoding,
    /// Returns the version of the key, or 0 if it is absent. `WATCH` uses this (see
    /// [`crate::Operations::watch`]).
    Version,
    /// `RENAME` and `RENAMENX`
    Rename {
        /// The new name, in the same slot. Its previous value is overwritten.
        to: Bytes,
        /// Whether to do nothing if `to` exists (`RENAMENX`).
        only_if_absent: bool,
    },
    /// `COPY`
    Copy {
        /// The destination key, in the same slot.
        to: Bytes,
        /// Whether to overwrite an existing destination (`REPLACE`).
        replaces: bool,
    },
    /// `OBJECT IDLETIME`. Returns the seconds since the last write, because reads are not recorded.
    IdleTime,
    /// `OBJECT REFCOUNT`, which always returns 1.
    References,
    /// `OBJECT FREQ`. A tablet counts no accesses, so it answers `Fault::NoFrequency` for an existing key.
    Frequency,
    /// `DUMP`
    Dump,
    /// `RESTORE`
    Restore {
        /// The decoded payload.
        content: Content,
        /// The expiry of the restored key.
        expiry: Expiry,
        /// Whether to overwrite an existing key (`REPLACE`).
        replaces: bool,
    },
    /// `MEMORY USAGE`
    Size,
    /// `RESTORE` with an invalid payload. As in Redis, the reply is `BUSYKEY` if the key exists, and
    /// otherwise this error.
    BadRestore(String),
    /// Evicts a key to enforce a quota, provided that the key has not changed since the leader chose it.
    Evict {
        /// The version that the leader saw.
        version: u64,
        /// The expiry that the leader saw. It is compared too, because a touch does not change the version.
        expires_at_ms: Option<u64>,
    },
}

/// The complete value of a key, of any type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// The bytes of a string.
    String(Bytes),
    /// The elements of a list, from left to right.
    List(Vec<Bytes>),
    /// The fields of a hash with their values.
    Hash(Vec<(Bytes, Bytes)>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// The members of a sorted set with their scores.
    SortedSet(Vec<(Score, Bytes)>),
    /// The parts of a stream, in export order.
    Stream(Vec<StreamPart<Bytes>>),
}

impl Content {
    /// Returns the number of bytes that the value takes in a log entry.
    pub fn size_bytes(&self) -> usize {
        postcard::serialized_size(self).unwrap_or(0)
    }

    fn capability(&self) -> Capability {
        use Content::*;
        match self {
            String(_) | List(_) | Hash(_) | Set(_) | SortedSet(_) => Capability::Basic,
            Stream(_) => Capability::Settings,
        }
    }
}

impl KeyAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use KeyAct::*;
        match self {
            Copy { to, .. } => Usage::grow(Capability::Basic).with_key(to),
            Restore { content, .. } => Usage::grow(content.capability()),
            Delete { others } => Usage::write(Capability::Basic).with_keys(others),
            Expire { .. } | Persist => Usage::write(Capability::Basic),
            Rename { to, .. } => Usage::write(Capability::Basic).with_key(to),
            Evict { .. } => Usage::write(Capability::Settings),
            Size | BadRestore(..) => Usage::read(Capability::Settings),
            Exists { others } => Usage::read(Capability::Basic).with_keys(others),
            Remaining { .. }
            | ExpiresAt { .. }
            | Type
            | Encoding
            | Version
            | IdleTime
            | References
            | Frequency
            | Dump => Usage::read(Capability::Basic),
        }
    }
}
