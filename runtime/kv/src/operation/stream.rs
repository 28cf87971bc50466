//! Defines the actions on streams, and which of them write.
//!
//! *Invariant:* variants and fields are only added at the end, because postcard encodes them by position.

// The fields are the arguments of the Redis command that their variant names.
#![allow(missing_docs)]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::Usage;
use crate::{Capability, OPERATIONS_ROOM_BYTES};

/// The maximum length of a group or consumer name. Both names must fit into the key of one row.
pub const NAME_MAX_BYTES: usize = 16 * 1024;

/// The id of a stream entry, which consists of a time in milliseconds and a sequence number.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[display("{_0}-{_1}")]
pub struct StreamId(pub u64, pub u64);

impl StreamId {
    pub const MIN: StreamId = StreamId(0, 0);
    pub const MAX: StreamId = StreamId(u64::MAX, u64::MAX);

    /// Returns both parts as one number, which sorts like the id.
    pub fn number(self) -> u128 {
        u128::from(self.0) << 64 | u128::from(self.1)
    }

    pub fn of_number(number: u128) -> StreamId {
        StreamId((number >> 64) as u64, number as u64)
    }

    pub fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    pub fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }
}

/// An inclusive range of ids, limited to `count` entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    pub start: StreamId,
    pub end: StreamId,
    pub count: u64,
}

impl IdRange {
    pub const ALL: IdRange = IdRange::first(u64::MAX);

    pub const fn first(count: u64) -> IdRange {
        IdRange { start: StreamId::MIN, end: StreamId::MAX, count }
    }

    /// Returns the range of the first `count` entries after `id`.
    pub fn behind(id: StreamId, count: u64) -> IdRange {
        id.next().map_or(IdRange::first(0), |start| IdRange { start, ..IdRange::first(count) })
    }
}

/// The id that `XADD` asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewId {
    /// `*`
    Any,
    /// `MILLISECONDS-*`
    Within(u64),
    Exact(StreamId),
}

/// The trimming strategy, which selects the entries to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrimStrategy {
    /// `MAXLEN`
    Newest(u64),
    /// `MINID`
    From(StreamId),
}

/// The trimming options of `XADD` and `XTRIM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trim {
    pub keep: TrimStrategy,
    /// The maximum number of entries to remove, if trimming is approximate (`~`). Entries are then removed in
    /// multiples of 100.
    pub limit: Option<u64>,
}

impl Trim {
    /// Trimming with `~` removes a multiple of this, as Redis does with nodes of `stream-node-max-entries`.
    const STEP: u64 = 100;

    /// Returns the entries that may be removed from a stream of this length, but at most `count_max`.
    pub fn candidates(self, length: u64, count_max: u64) -> IdRange {
        let most = self.limit.unwrap_or(u64::MAX).min(count_max);
        match self.keep {
            TrimStrategy::Newest(count) => {
                IdRange::first(self.rounded(length.saturating_sub(count).min(most), length))
            }
            TrimStrategy::From(id) => {
                IdRange { end: id.previous().unwrap_or_default(), ..IdRange::first(most) }
            }
        }
    }

    /// Returns how many of `count` candidates are removed from a stream of this length.
    pub fn rounded(self, count: u64, length: u64) -> u64 {
        if self.limit.is_none() || count == length { count } else { count - count % Trim::STEP }
    }
}

/// The entry of an `XADD`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewEntry {
    pub id: NewId,
    /// Names and values alternate.
    pub fields: Vec<Bytes>,
    /// `NOMKSTREAM`
    pub only_if_present: bool,
}

/// The read position of a consumer group. An `id` of `None` means the end of the stream (`$`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub id: Option<StreamId>,
    pub entries_read: Option<u64>,
}

/// The options of `XCLAIM` and `XAUTOCLAIM`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub consumer: Bytes,
    pub idle_min_ms: u64,
    /// `IDLE`
    pub idle_ms: Option<u64>,
    /// `TIME`
    pub delivered_ms: Option<u64>,
    /// `RETRYCOUNT`
    pub deliveries: Option<u64>,
    pub is_forced: bool,
    pub only_ids: bool,
    pub last_id: StreamId,
}

/// An action on a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupAct {
    /// `XGROUP CREATE`
    Create { progress: Progress, makes_stream: bool },
    /// `XGROUP SETID`
    SetId(Progress),
    /// `XGROUP DESTROY`
    Destroy,
    /// `XGROUP CREATECONSUMER`
    CreateConsumer(Bytes),
    /// `XGROUP DELCONSUMER`
    DeleteConsumer(Bytes),
    /// `XACK`
    Acknowledge(Vec<StreamId>),
    /// `XCLAIM`
    Claim { claim: Box<Claim>, ids: Vec<StreamId> },
    /// `XAUTOCLAIM`
    AutoClaim { claim: Box<Claim>, start: StreamId, count: u64 },
    /// `XPENDING` with a range. It reports idle times, so it goes through the log to get the replicated
    /// clock.
    Pending { range: Box<IdRange>, idle_min_ms: u64, consumer: Option<Bytes> },
    /// `XINFO CONSUMERS`. Like `Pending`, it goes through the log.
    Consumers,
}

impl GroupAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use GroupAct::*;
        match self {
            Create { .. } | CreateConsumer(..) => Usage::grow(Capability::Scripts),
            SetId(..)
            | Destroy
            | DeleteConsumer(..)
            | Acknowledge(..)
            | Claim { .. }
            | AutoClaim { .. }
            | Pending { .. }
            | Consumers => Usage::write(Capability::Scripts),
        }
    }
}

/// An action on a stream. Unlike other collections, a stream continues to exist when it is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamAct {
    /// `XADD`. In `fields`, names and values alternate.
    Add {
        id: NewId,
        #[serde(deserialize_with = "super::slices::shared")]
        fields: Vec<Bytes>,
        trim: Option<Trim>,
        only_if_present: bool,
    },
    /// `XTRIM`
    Trim(Trim),
    /// `XDEL`
    Delete(Vec<StreamId>),
    /// `XSETID`
    SetId {
        last: StreamId,
        added: Option<u64>,
        deleted_max: StreamId,
    },
    /// `XLEN`
    Length,
    /// `XRANGE` and `XREVRANGE`
    Range {
        range: IdRange,
        is_reversed: bool,
    },
    /// `XREAD`, with an id for each key. `None` means `$`.
    Read {
        others: Vec<Bytes>,
        after: Vec<Option<StreamId>>,
        count: u64,
    },
    /// `XREADGROUP`. `reader` holds the names of the group and the consumer. An id of `None` means `>`.
    ReadGroup {
        others: Vec<Bytes>,
        after: Vec<Option<StreamId>>,
        count: u64,
        reader: Box<(Bytes, Bytes)>,
        needs_ack: bool,
    },
    /// `XPENDING` without a range.
    PendingSummary {
        group: Bytes,
    },
    /// `XINFO STREAM`. `full` is the count of the `FULL` form.
    Info {
        full: Option<u64>,
    },
    /// `XINFO GROUPS`
    Groups,
    Group {
        group: Bytes,
        act: GroupAct,
    },
    /// Resolves `$` for each key. The reply is a packed `Vec<StreamId>`.
    LastIds {
        others: Vec<Bytes>,
    },
    /// Returns 0 if `XREADGROUP` would have nothing to return.
    HasUndelivered {
        others: Vec<Bytes>,
        group: Bytes,
    },
    /// Exports one page of the stream. The reply is a packed [`StreamPage`].
    Export {
        from: Bytes,
    },
    /// Adds exported parts to the stream.
    Import(Vec<StreamPart<Bytes>>),
}

impl StreamAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use StreamAct::*;
        match self {
            Add { .. } | Import(..) => Usage::grow(Capability::Scripts),
            Trim(..) | Delete(..) | SetId { .. } => Usage::write(Capability::Scripts),
            ReadGroup { others, .. } => Usage::write(Capability::Scripts).with_keys(others),
            Group { act, .. } => act.usage(),
            Length | Range { .. } | PendingSummary { .. } | Info { .. } | Groups | Export { .. } => {
                Usage::read(Capability::Scripts)
            }
            Read { others, .. } | LastIds { others } | HasUndelivered { others, .. } => {
                Usage::read(Capability::Scripts).with_keys(others)
            }
        }
    }
}

/// One page of an exported stream, and the cursor for the next page.
pub type StreamPage = (Vec<StreamPart<Bytes>>, Option<Bytes>);

/// A part of an exported stream. An export lists the parts in the order of these variants. `B` is the
/// representation of byte strings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamPart<B> {
    Entry { id: StreamId, fields: Vec<B> },
    State { last: StreamId, added: u64, deleted_max: StreamId },
    Group { group: B, last: StreamId, entries_read: Option<u64> },
    Consumer { group: B, consumer: B, seen_ms: u64 },
    Pending { group: B, consumer: B, id: StreamId, delivered_ms: u64, deliveries: u64 },
}

impl<B> StreamPart<B> {
    /// Converts every byte string of the part to another representation.
    pub fn spelled<T, E>(&self, mut spell: impl FnMut(&B) -> Result<T, E>) -> Result<StreamPart<T>, E> {
        use StreamPart::*;
        Ok(match *self {
            Entry { id, ref fields } => {
                Entry { id, fields: fields.iter().map(spell).collect::<Result<_, _>>()? }
            }
            State { last, added, deleted_max } => State { last, added, deleted_max },
            Group { ref group, last, entries_read } => Group { group: spell(group)?, last, entries_read },
            Consumer { ref group, ref consumer, seen_ms } => {
                Consumer { group: spell(group)?, consumer: spell(consumer)?, seen_ms }
            }
            Pending { ref group, ref consumer, id, delivered_ms, deliveries } => {
                Pending { group: spell(group)?, consumer: spell(consumer)?, id, delivered_ms, deliveries }
            }
        })
    }

    /// Returns all byte strings of the part.
    pub fn texts(&self) -> Vec<&B> {
        match self {
            StreamPart::Entry { fields, .. } => fields.iter().collect(),
            StreamPart::State { .. } => Vec::new(),
            StreamPart::Group { group, .. } => vec![group],
            StreamPart::Consumer { group, consumer, .. } | StreamPart::Pending { group, consumer, .. } => {
                vec![group, consumer]
            }
        }
    }
}

/// Returns the size that counts towards `value_max_bytes` for an entry with these field and value lengths.
/// The entry counts as one value, with an allowance for the field names.
pub fn entry_value_bytes(lengths: impl Iterator<Item = usize>) -> usize {
    lengths.map(|length| length + 1).sum::<usize>().saturating_sub(OPERATIONS_ROOM_BYTES / 4)
}

/// The arguments of `XDELEX` and `XACKDEL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryDeletion {
    /// The consumer group that acknowledges the entries first.
    pub group: Option<Bytes>,
    /// The treatment of entries that groups still need.
    pub references: References,
    /// The entries.
    pub ids: Vec<StreamId>,
}

/// The treatment of a stream's entry that consumer groups still need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum References {
    /// `KEEPREF` deletes the entry, and leaves it pending in the groups.
    Keep,
    /// `DELREF` deletes the entry, and removes it from the pending entries of all groups.
    Delete,
    /// `ACKED` keeps the entry until all groups have read and acknowledged it.
    Wait,
}
