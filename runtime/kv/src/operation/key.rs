//! Operations on keys of any type, and which of them write. *Invariant:* variants and fields are only ever
//! added at the end of their lists.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::StreamPart;
use super::usage::{OtherKeys, Usage};
use crate::{Expiry, Feature, Score};

/// When `EXPIRE` takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpireCondition {
    /// `NX`: only a key without an expiry.
    Never,
    /// `XX`: only a key with one.
    Expires,
    /// `GT`: only if the new expiry is later; no expiry counts as the latest.
    Later,
    /// `LT`: only if the new expiry is sooner; no expiry counts as the latest.
    Sooner,
    /// `XX LT`: sooner than an expiry that exists.
    SoonerIfExpires,
}

impl ExpireCondition {
    /// Whether one expiry may follow the other. `None` is later than any time.
    pub fn allows(self, old_ms: Option<u64>, new_ms: Option<u64>) -> bool {
        let is_sooner = new_ms.is_some_and(|new| old_ms.is_none_or(|old| new < old));
        match self {
            ExpireCondition::Never => old_ms.is_none(),
            ExpireCondition::Expires => old_ms.is_some(),
            ExpireCondition::Later => old_ms.is_some_and(|old| new_ms.is_none_or(|new| new > old)),
            ExpireCondition::Sooner => is_sooner,
            ExpireCondition::SoonerIfExpires => is_sooner && old_ms.is_some(),
        }
    }
}

/// On a key of any type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyAct {
    /// How many of this key and others there are.
    Exists {
        /// Counted once for each time they are named.
        others: Vec<Bytes>,
    },
    /// `DEL` and `UNLINK`; answers how many existed.
    Delete {
        /// Further keys.
        others: Vec<Bytes>,
    },
    /// `EXPIRE`, `PEXPIRE`, `EXPIREAT`, `PEXPIREAT`
    Expire {
        /// A time in the past deletes the key.
        expiry: Expiry,
        /// Otherwise the expiry stays as it is and 0 is answered.
        condition: Option<ExpireCondition>,
    },
    /// `PERSIST`
    Persist,
    /// `TTL` and `PTTL`
    Remaining {
        /// `TTL`: seconds instead of milliseconds.
        in_seconds: bool,
    },
    /// `EXPIRETIME` and `PEXPIRETIME`
    ExpiresAt {
        /// `EXPIRETIME`: seconds instead of milliseconds.
        in_seconds: bool,
    },
    /// `TYPE`
    Type,
    /// `OBJECT ENCODING`
    Encoding,
    /// For a transaction that watches it; 0 if there is none.
    Version,
    /// `RENAME` and `RENAMENX`
    Rename {
        /// The new name, in the same slot; what it held is overwritten.
        to: Bytes,
        /// `RENAMENX`: does nothing if `to` exists.
        only_if_absent: bool,
    },
    /// `COPY`
    Copy {
        /// The copy's key, in the same slot.
        to: Bytes,
        /// `REPLACE`: overwrites `to`.
        replaces: bool,
    },
    /// `OBJECT IDLETIME`: seconds since it was written; reads leave no trace.
    IdleTime,
    /// `OBJECT REFCOUNT`: 1.
    References,
    /// `OBJECT FREQ`: a fault, since nothing counts accesses.
    Frequency,
    /// `DUMP`
    Dump,
    /// `RESTORE`
    Restore {
        /// What the payload holds.
        content: Content,
        /// From now on.
        expiry: Expiry,
        /// `REPLACE`: overwrites the key.
        replaces: bool,
    },
    /// `MEMORY USAGE`
    Size,
    /// `RESTORE` of what is no payload: `BUSYKEY` if the key exists, else these words.
    BadRestore(String),
    /// Removes a key that is still as its leader saw it, for the sake of a quota.
    Evict {
        /// Of the record.
        version: u64,
        /// A touch changes only this.
        expires_at_ms: Option<u64>,
    },
}

/// All that a key holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Any bytes.
    String(Bytes),
    /// From the first to the last.
    List(Vec<Bytes>),
    /// Fields and values.
    Hash(Vec<(Bytes, Bytes)>),
    /// Members.
    Set(Vec<Bytes>),
    /// Members with their scores.
    SortedSet(Vec<(Score, Bytes)>),
    /// In the order of an export.
    Stream(Vec<StreamPart<Bytes>>),
}

impl Content {
    /// The number of bytes that the value takes in a log entry.
    pub fn size_bytes(&self) -> usize {
        postcard::experimental::serialized_size(self).unwrap_or(0)
    }

    fn feature(&self) -> Feature {
        use Content::*;
        match self {
            String(_) | List(_) | Hash(_) | Set(_) | SortedSet(_) => Feature::Basic,
            Stream(_) => Feature::Settings,
        }
    }
}

impl KeyAct {
    pub(super) fn usage(&self) -> Usage {
        use KeyAct::*;
        match self {
            Delete { .. } | Expire { .. } | Persist | Rename { .. } | Copy { .. } => {
                Usage::write(Feature::Basic)
            }
            Restore { content, .. } => Usage::write(content.feature()),
            Evict { .. } => Usage::write(Feature::Settings),
            Size | BadRestore(..) => Usage::read(Feature::Settings),
            Exists { .. }
            | Remaining { .. }
            | ExpiresAt { .. }
            | Type
            | Encoding
            | Version
            | IdleTime
            | References
            | Frequency
            | Dump => Usage::read(Feature::Basic),
        }
    }

    pub(super) fn other_keys(&self) -> OtherKeys<'_> {
        use KeyAct::*;
        match self {
            Exists { others } | Delete { others } => OtherKeys::list(others),
            Rename { to, .. } | Copy { to, .. } => OtherKeys::one(to),
            Expire { .. }
            | Persist
            | Remaining { .. }
            | ExpiresAt { .. }
            | Type
            | Encoding
            | Version
            | IdleTime
            | References
            | Frequency
            | Dump
            | Restore { .. }
            | Size
            | BadRestore(..)
            | Evict { .. } => OtherKeys::NONE,
        }
    }
}
