//! Defines the operations that represent Redis commands, in the terms of Redis's command reference.
//!
//! One command becomes one [`Operation`], which is a key and an action ([`Act`]). An operation that writes is
//! executed within a single log entry.
//!
//! *Invariant:* these types are serialised with postcard, so variants and fields are only added at the end.
//!
//! *Invariant:* the matches that classify actions name every variant. A new variant therefore does not
//! compile until it declares whether it writes, which capability it needs and which keys it uses.

#![deny(clippy::wildcard_enum_match_arm)]

mod compound;
mod encoding;
pub mod evaluated;
pub mod geo;
mod hash;
mod key;
mod list;
mod namespace;
mod part;
mod per_key;
mod script;
mod set;
mod slices;
mod sort;
mod sorted_set;
pub mod stream;
mod string;
pub mod terms;
pub mod transaction;
pub(crate) mod usage;

use bytes::{Bytes, BytesMut};
pub use compound::{BitSelection, CollectionScan, Comparison, CompoundAct, StreamStart};
use dkc_base::ids::Namespace;
pub use geo::GeoAct;
pub use hash::{FieldAct, HashAct};
pub use key::{Content, ExpireCondition, KeyAct};
pub use list::{End, ListAct};
pub use namespace::NamespaceAct;
pub use per_key::{ReplyAggregation, gathered};
pub use script::DatabaseRequest;
pub use script::{Caller, Effects, Script};
use serde::{Deserialize, Serialize};
pub use set::SetAct;
pub use sort::Sort;
pub use sorted_set::{AddHow, Aggregate, LexBound, Merge, Part, ScoreBound, SortedSetAct, SortedSetRange};
pub use stream::StreamAct;
pub use stream::{EntryDeletion, References};
pub use string::{BitField, BitFieldAct, BitOperator, HyperLogLogAct, Overflow, SetAnswer, StringAct};
use usage::Usage;

use crate::channels::Message;
use crate::reader::{BadBytes, Reader};
use crate::writer::put_packed;
use crate::{Capability, KEY_MAX_BYTES, Key, OverLimit};

/// The maximum number of operations in one command or transaction that every release accepts.
pub const OPERATIONS_MAX: usize = 65_536;
/// The maximum number of operations in one slot with [`crate::Capability::LargeElements`]. Job queues use
/// several for each job of a bulk call.
pub const BULK_OPERATIONS_MAX: usize = 4 * OPERATIONS_MAX;

/// The operations of one command or transaction. They run atomically and in isolation, in one log entry or
/// one read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operations {
    /// The key that determines the slot. All other keys must be in the same slot.
    pub key: Key,
    /// The watched keys with their expected versions (0 for an absent key). `Some` marks a transaction, which
    /// runs only if all versions match and replies with an array.
    pub watched: Option<Vec<(Bytes, u64)>>,
    /// The operations in execution order, at most [`BULK_OPERATIONS_MAX`].
    pub all: Vec<Operation>,
}

/// One command on one key, or on several keys of the same slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The first key of the command, in the namespace of [`Operations::key`].
    pub key: Bytes,
    /// The action to perform.
    pub act: Act,
}

/// An action, grouped by the data type that it works on. If the key holds another type, the reply is
/// [`crate::Fault::WrongType`]. `encoding.rs` has the stored form of each variant.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::From)]
pub enum Act {
    /// An action on a string. memcached's records are strings too.
    #[from]
    String(StringAct),
    /// An action on a key of any type.
    #[from]
    Key(KeyAct),
    /// An action on a list.
    #[from]
    List(ListAct),
    /// An action on a hash.
    #[from]
    Hash(HashAct),
    /// An action on a set.
    #[from]
    Set(SetAct),
    /// An action on a sorted set.
    #[from]
    SortedSet(SortedSetAct),
    /// An action on a stream.
    #[from]
    Stream(StreamAct),
    /// `PUBLISH` and `SPUBLISH`. The operation's key is [`crate::channels::KEY`].
    Publish(Message),
    /// A script. The leader evaluates it, and the log contains only its [`Effects`].
    Script(Box<Script>),
    /// An action on a sorted set whose scores are geographic positions.
    #[from]
    Geo(GeoAct),
    /// An action on a string that holds a HyperLogLog.
    #[from]
    HyperLogLog(HyperLogLogAct),
    /// `SORT` of a list, set or sorted set.
    Sort(Box<Sort>),
    /// An action on the expiry of these fields of a hash.
    Fields(Vec<Bytes>, FieldAct),
    /// An action on all of the namespace's keys in one tablet. The operation's key only selects the tablet.
    Namespace(NamespaceAct),
    /// An action that is composed of the others.
    #[from(CompoundAct)]
    Compound(Box<CompoundAct>),
    /// Reads one part of a collection of any type, from this cursor. The reply is a packed [`Content`] and
    /// the next cursor.
    ReadPart(Bytes),
    /// Reads a value for a command across slots. The bytes are a packed `WholeRead` of `dkc-tablet`.
    ReadWhole(Bytes),
    /// Replaces or removes a key for a command across slots.
    WriteWhole {
        /// A packed `WholeWrite` of `dkc-tablet`.
        packed: Bytes,
        /// Whether a quota may refuse the write. A key must be able to leave a full namespace.
        adds_data: bool,
    },
    /// `DELIFEQ`, with the value that the key must have.
    DeleteIfEqual(Bytes),
    /// `DELEX` with a condition.
    DeleteIf {
        /// The value, or its digest in hexadecimal.
        expected: Bytes,
        /// Whether `expected` is the XXH3 digest of the value.
        is_digest: bool,
        /// Whether the key is deleted if it matches, or if it differs.
        must_match: bool,
    },
    /// `XDELEX` and `XACKDEL`.
    #[from(EntryDeletion)]
    DeleteEntries(Box<EntryDeletion>),
}

/// The requirement that a key or member is absent, or present, for a write to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// `NX`
    Absent,
    /// `XX`
    Present,
}

/// An inclusive range of indexes. Negative indexes count from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first index. 0 is the first element, and -1 is the last.
    pub start: i64,
    /// The last index, inclusive.
    pub end: i64,
}

impl Span {
    /// Resolves the span for a string of `length` bytes or bits, and returns `None` if it is empty. As in
    /// Redis, an end before the start of the string is clamped to index 0.
    pub fn of(&self, length: usize) -> Option<std::ops::Range<usize>> {
        let length = i64::try_from(length).ok()?;
        let from_end = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
        // Redis returns nothing if both indexes are negative and in the wrong order.
        if self.start < 0 && self.end < 0 && self.start > self.end {
            return None;
        }
        let (start, end) = (from_end(self.start).max(0), from_end(self.end).max(0).min(length - 1));
        (start <= end && length > 0).then(|| start as usize..end as usize + 1)
    }

    /// Resolves the span for a list or sorted set. Unlike in [`Span::of`], an end before the first element
    /// gives `None`.
    pub fn of_elements(&self, length: u64) -> Option<std::ops::Range<u64>> {
        let length = i64::try_from(length).ok()?;
        let from_end = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
        let (start, end) = (from_end(self.start).max(0), from_end(self.end).min(length - 1));
        (start <= end && start < length).then(|| start as u64..end as u64 + 1)
    }
}

/// The set operation that combines several sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Combination {
    /// The elements that are in any set.
    Union,
    /// The elements that are in every set.
    Intersection,
    /// The elements of the first set that are in no other set.
    Difference,
}

impl Act {
    /// Returns whether the action goes through the log.
    pub fn is_write(&self) -> bool {
        self.usage().is_write
    }

    /// Like `is_write`, but false for the reads that go through the log only to get the replicated clock.
    pub fn changes_data(&self) -> bool {
        use stream::GroupAct::{Consumers, Pending};
        self.is_write()
            && !matches!(self, Act::Stream(StreamAct::Group { act: Pending { .. } | Consumers, .. }))
    }

    /// Returns the capability that a server must support to execute this action.
    pub fn capability(&self) -> Capability {
        self.usage().capability
    }

    /// Like [`Act::capability`], for an action that the leader evaluates.
    pub fn capability_of_effects(&self) -> Capability {
        let usage = self.usage();
        if usage.is_composed { Capability::Scripts } else { usage.capability }
    }

    fn other_keys(&self) -> (&[Bytes], &[(Bytes, Bytes)]) {
        self.usage().other_keys()
    }

    /// Returns the action if it is a compound one.
    pub fn as_compound(&self) -> Option<&CompoundAct> {
        if let Act::Compound(act) = self { Some(act) } else { None }
    }

    /// Returns whether a tablet carries out the action as a sequence of simple ones.
    #[inline]
    pub fn is_composed(&self) -> bool {
        matches!(
            self,
            Act::Compound(_) | Act::WriteWhole { .. } | Act::DeleteIfEqual(_) | Act::DeleteIf { .. }
        )
    }

    /// Returns whether the leader must evaluate a write that contains this action. Releases differ in their
    /// replies to some reads, and sessions store replies, so only the leader may compute those (R1).
    pub(crate) fn needs_evaluation(&self) -> bool {
        matches!(self, Act::Script(_) | Act::Publish(_) | Act::Key(KeyAct::Dump))
            || self.is_composed()
            || matches!(self, Act::Namespace(act) if !matches!(act, NamespaceAct::Flush | NamespaceAct::Events))
            || matches!(self, Act::Stream(StreamAct::Info { full: Some(_) } | StreamAct::Groups))
            || matches!(self, Act::Stream(StreamAct::Group { act: stream::GroupAct::Consumers, .. }))
    }

    #[inline(always)]
    pub(crate) fn usage(&self) -> Usage<'_> {
        match self {
            Act::String(act) => act.usage(),
            Act::Key(act) => act.usage(),
            Act::List(act) => act.usage(),
            Act::Hash(act) => act.usage(),
            Act::Set(act) => act.usage(),
            Act::SortedSet(act) => act.usage(),
            Act::Stream(act) => act.usage(),
            Act::Geo(act) => act.usage(),
            Act::HyperLogLog(act) => act.usage(),
            Act::Fields(_, act) => act.usage(),
            Act::Namespace(act) => act.usage(),
            Act::Compound(act) => act.usage(),
            Act::ReadPart(_) | Act::ReadWhole(_) => Usage::read(Capability::Scripts),
            Act::WriteWhole { adds_data: true, .. } => Usage::grow(Capability::Settings),
            Act::WriteWhole { adds_data: false, .. } => Usage::write(Capability::Settings),
            Act::DeleteIfEqual(_) => Usage::write(Capability::Scripts),
            Act::DeleteIf { .. } => Usage::write(Capability::ConditionalDeletes).composed(),
            Act::DeleteEntries(_) => Usage::write(Capability::ConditionalDeletes),
            Act::Publish(_) => Usage::write(Capability::Scripts),
            Act::Script(script) => {
                let usage = if script.is_read_only { Usage::write } else { Usage::grow };
                usage(Capability::Scripts).with_keys(script.keys.get(1..).unwrap_or_default())
            }
            Act::Sort(sort) => {
                Usage::grow_if(sort.into.is_some(), Capability::Settings).with_keys(sort.into.as_slice())
            }
        }
    }

    /// Returns whether the action reads keys that it does not name, through the patterns of `SORT`.
    pub fn has_patterns(&self) -> bool {
        matches!(self, Act::Sort(sort) if sort.by.iter().chain(&sort.gets).any(|pattern| pattern.contains(&b'*')))
    }
}

impl Act {
    /// Returns the size of the action in a log entry.
    #[inline(never)]
    pub fn encoded_bytes(&self) -> usize {
        postcard::serialized_size(self).unwrap_or(0)
    }
}

impl Operation {
    /// Returns the size of the operation in a log entry.
    #[inline(never)]
    pub fn encoded_bytes(&self) -> usize {
        postcard::serialized_size(self).unwrap_or(0)
    }

    /// Returns every key that the operation names.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (keys, with_values) = self.act.other_keys();
        std::iter::once(&self.key).chain(keys).chain(with_values.iter().map(|(key, _)| key))
    }

    /// Returns the size of the value that a `RESTORE` carries, or 0 for any other operation.
    pub fn restored_bytes(&self) -> usize {
        if matches!(self.act, Act::WriteWhole { .. })
            || matches!(&self.act, Act::Compound(act) if matches!(**act, CompoundAct::RestoreExpiringHash { .. }))
        {
            // The size leaves out the byte that selects the variant.
            return self.act.encoded_bytes() - 1;
        }
        if let Act::Key(KeyAct::Restore { content, .. }) = &self.act { content.size_bytes() } else { 0 }
    }
}

impl Operations {
    /// Wraps a single operation that is not part of a transaction.
    pub fn one(namespace: Namespace, operation: Operation) -> Operations {
        let key = Key { namespace, bytes: operation.key.clone() };
        Operations { key, watched: None, all: vec![operation] }
    }

    /// Returns whether any operation writes. In that case all of them go through the log.
    pub fn is_write(&self) -> bool {
        self.all.iter().any(|operation| operation.act.is_write())
    }

    /// Returns the newest capability that any of the operations needs.
    pub fn capability(&self) -> Capability {
        let is_part = self.step().is_some();
        let of = |act: &Act| if is_part { act.capability() } else { act.capability_of_effects() };
        self.all.iter().map(|operation| of(&operation.act)).max().unwrap_or_default()
    }

    /// Returns whether any operation's action satisfies the predicate.
    pub fn has(&self, predicate: impl Fn(&Act) -> bool) -> bool {
        self.all.iter().any(|operation| predicate(&operation.act))
    }

    /// Returns the approximate size of the operations in a log entry.
    #[inline(never)]
    pub fn payload_bytes(&self) -> usize {
        // This measures the same serialisation that `encode` writes.
        postcard::serialized_size(self).unwrap_or(0)
    }

    /// Checks that no key exceeds [`KEY_MAX_BYTES`]. Only the tablet can check the sizes of the resulting
    /// values.
    pub fn check_limits(&self) -> Result<(), OverLimit> {
        self.key.check_limit()?;
        let lengths = self.all.iter().flat_map(Operation::keys).map(Bytes::len);
        let too_long = lengths.max().filter(|bytes| *bytes > KEY_MAX_BYTES);
        too_long.map_or(Ok(()), |bytes| Err(OverLimit::Key { bytes }))
    }

    /// Appends a u32 length, followed by the operations in postcard format.
    pub fn encode(&self, out: &mut BytesMut) {
        put_packed(self, out);
    }

    /// Reads encoded operations. It refuses more than [`BULK_OPERATIONS_MAX`] of them, and variants from a
    /// later release. First keys, and the values of frequent writes, are slices of the reader's buffer.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Operations, BadBytes> {
        let operations = slices::of_source(reader.buffer(), || encoding::decode_operations(reader))
            .ok_or_else(|| reader.bad("operations are unknown here"))?;
        if operations.commands().len() > BULK_OPERATIONS_MAX {
            return Err(reader.bad("too many operations"));
        }
        Ok(operations)
    }
}
