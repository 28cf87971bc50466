//! Defines the actions that are composed of simpler ones. Most commands since Redis 7.2 are of this kind.
//!
//! *Invariant:* a compound write appears in the log only within a transaction across slots. The leader
//! evaluates every other write that contains one, as it does for a script, and replicates only the simple
//! writes that result. A new compound action therefore needs no new disk format.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::{GroupAct, NewEntry, References, StreamId, Trim};
use super::transaction::TransactionStep;
use super::usage::Usage;
use super::{Condition, Content, SetAnswer};
use crate::{Capability, Expiry};

/// An action that the tablet carries out as several simple actions, atomically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompoundAct {
    /// `SET` with `IFEQ`
    SetIfEqual {
        /// The new value.
        value: Bytes,
        /// The value that the key must have.
        expected: Bytes,
        /// The new expiry. `None` keeps the current one.
        expiry: Option<Expiry>,
        /// The form of the reply.
        answer: SetAnswer,
    },
    /// `MSETEX`
    SetMany {
        /// The value of the first key.
        value: Bytes,
        /// Further keys and their values.
        others: Vec<(Bytes, Bytes)>,
        /// The condition that all keys must meet.
        condition: Option<Condition>,
        /// The new expiry of all keys. `None` keeps their current ones.
        expiry: Option<Expiry>,
    },
    /// `HGETDEL`
    TakeFields(Vec<Bytes>),
    /// `HGETEX` with an option. `PERSIST` is [`Expiry::Never`].
    GetFieldsAndExpire(Vec<Bytes>, Expiry),
    /// `HSETEX`
    SetFields {
        /// The fields and their values.
        pairs: Vec<(Bytes, Bytes)>,
        /// The condition that all fields must meet.
        condition: Option<Condition>,
        /// The new expiry of all fields. `None` keeps their current ones.
        expiry: Option<Expiry>,
    },
    /// `ZRANK` and `ZREVRANK` with `WITHSCORE`
    RankWithScore {
        /// The member to look up.
        member: Bytes,
        /// Whether to count from the highest score.
        is_reverse: bool,
    },
    /// `HSCAN` with `NOVALUES`
    ScanFields {
        /// The cursor from the previous reply, or 0 to start.
        after: u64,
        /// The `COUNT` hint.
        count: u32,
    },
    /// `XREAD` with the id `+` for at least one stream.
    ReadStreams {
        /// The keys after the first.
        others: Vec<Bytes>,
        /// Where to start in each stream.
        starts: Vec<StreamStart>,
        /// The maximum number of entries from each stream.
        count: u64,
    },
    /// `XPENDING` with a range or `XINFO CONSUMERS` as a read, for a standby. On a primary, these commands go
    /// through the log to get the replicated clock. A standby refuses that, and its clock stands still.
    InspectGroup {
        /// The name of the consumer group.
        group: Bytes,
        /// [`GroupAct::Pending`] or [`GroupAct::Consumers`].
        act: GroupAct,
        /// The time until which idle times are measured.
        now_ms: u64,
    },
    /// A step of the commit protocol, which applies to the operations before it.
    Transaction(TransactionStep),
    /// `HSETEX` with `NX` or `XX`. It is `SetFields` with an additional condition on the key.
    SetFieldsIfKey {
        /// The condition that the key must meet.
        key_condition: Condition,
        /// The fields and their values.
        pairs: Vec<(Bytes, Bytes)>,
        /// The condition that all fields must meet.
        condition: Option<Condition>,
        /// The new expiry of all fields. `None` keeps their current ones.
        expiry: Option<Expiry>,
    },
    /// `RESTORE` of a hash with expiring fields.
    RestoreExpiringHash {
        /// The fields and their values.
        content: Content,
        /// The expiring fields, each with its time in milliseconds since the Unix epoch.
        field_expiries: Vec<(Bytes, u64)>,
        /// The expiry of the key.
        expiry: Expiry,
        /// Whether an existing key is replaced.
        replaces: bool,
    },
    /// Makes a tablet track stream consumers as Redis 7.4 does. The leader logs it before the first write
    /// that uses a consumer. It does nothing except need the capability.
    TrackConsumers,
    /// Returns 1 if the tablet tracks consumers, and has not seen this one since `since_ms`.
    IsConsumerUnseen {
        /// The name of the consumer group.
        group: Bytes,
        /// The name of the consumer.
        consumer: Bytes,
        /// A time in milliseconds since the Unix epoch.
        since_ms: u64,
    },
    /// A step of `HSCAN`, `SSCAN` or `ZSCAN` that examines only the names with a prefix. Release 0.5.0 lacks
    /// it, so it is sent only as a read of its own, and never enters the log.
    ScanPrefix {
        /// The command, which decides the type of the key and the form of the reply.
        scan: CollectionScan,
        /// The cursor from the previous reply, or 0 to start.
        after: u64,
        /// The `COUNT` hint.
        count: u32,
        /// The bytes with which the names begin.
        prefix: Bytes,
    },
    /// `SET` with `IFNE`, `IFDEQ` or `IFDNE`
    SetIf {
        /// The new value.
        value: Bytes,
        /// The condition. An absent key matches no value.
        comparison: Comparison,
        /// The new expiry. `None` keeps the current one.
        expiry: Option<Expiry>,
        /// The form of the reply.
        answer: SetAnswer,
    },
    /// `BITOP` with `DIFF`, `DIFF1`, `ANDOR` or `ONE`. The operation's key is the destination.
    SelectBits {
        /// The operator.
        selection: BitSelection,
        /// The keys to read. An absent key counts as an empty string.
        sources: Vec<Bytes>,
    },
    /// `XADD` and `XTRIM` with `DELREF` or `ACKED`
    TrimReferenced {
        /// The entry that `XADD` adds first.
        entry: Option<NewEntry>,
        /// The entries to remove.
        trim: Trim,
        /// The treatment of entries that groups still need.
        references: References,
    },
}

/// A condition on the value of a string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The value, or its digest in hexadecimal.
    pub expected: Bytes,
    /// Whether `expected` is the XXH3 digest of the value.
    pub is_digest: bool,
    /// Whether the condition is met if the value matches, or if it differs.
    pub must_match: bool,
}

/// Selects bits by the sources that have them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitSelection {
    /// `DIFF`
    OnlyInFirst,
    /// `DIFF1`
    OnlyInOthers,
    /// `ANDOR`
    InFirstAndOthers,
    /// `ONE`
    InExactlyOne,
}

/// A command that scans a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionScan {
    /// `HSCAN`
    Hash,
    /// `HSCAN` with `NOVALUES`
    Fields,
    /// `SSCAN`
    Set,
    /// `ZSCAN`
    SortedSet,
}

/// The position at which `XREAD` starts to read a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamStart {
    /// After this id. `None` is `$`, the end of the stream.
    After(Option<StreamId>),
    /// `+`, the last entry.
    LastEntry,
}

impl StreamStart {
    /// Returns the id after which a blocked client waits for entries. `None` is the end of the stream.
    pub fn waits_after(self) -> Option<StreamId> {
        match self {
            StreamStart::After(id) => id,
            StreamStart::LastEntry => None,
        }
    }
}

impl CompoundAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use CompoundAct::*;
        match self {
            SetIfEqual { .. } | SetIf { .. } => Usage::grow(Capability::Scripts),
            SelectBits { sources, .. } => Usage::grow(Capability::Basic).with_keys(sources),
            TrimReferenced { entry: Some(_), .. } => Usage::grow(Capability::Scripts),
            TrimReferenced { entry: None, .. } => Usage::write(Capability::Scripts),
            SetMany { others, .. } => Usage::grow(Capability::Scripts).with_keys_and_values(others),
            SetFields { .. } | SetFieldsIfKey { .. } | RestoreExpiringHash { .. } => {
                Usage::grow(Capability::Settings)
            }
            TakeFields(_) => Usage::write(Capability::Scripts),
            GetFieldsAndExpire(..) => Usage::write(Capability::Settings),
            RankWithScore { .. } | ScanFields { .. } | ScanPrefix { .. } | InspectGroup { .. } => {
                Usage::read(Capability::Scripts)
            }
            Transaction(TransactionStep::Read) | TrackConsumers | IsConsumerUnseen { .. } => {
                Usage::read(Capability::Transactions)
            }
            Transaction(_) => Usage::write(Capability::Transactions),
            ReadStreams { others, .. } => Usage::read(Capability::Scripts).with_keys(others),
        }
    }
}
