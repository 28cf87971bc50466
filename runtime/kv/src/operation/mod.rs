//! What an operation on a string, a key, a list, a hash, a set, a sorted set or a stream is. The words are
//! those of Redis's command reference; one command of an application is one operation, and one log entry
//! carries it out.
//!
//! Written with postcard: variants and fields are only ever added at the end of their lists.
//!
//! *Invariant:* the matches that classify acts name every variant, so a new variant does not compile until it
//! says whether it writes, which feature it needs and which keys it uses.

#![deny(clippy::wildcard_enum_match_arm)]

pub mod geo;
mod hash;
mod key;
mod list;
mod namespace;
mod per_key;
mod script;
mod set;
mod sort;
mod sorted_set;
pub mod stream;
mod string;
mod usage;

use bytes::{BufMut, Bytes, BytesMut};
use dkc_base::ids::Namespace;
pub use geo::GeoAct;
pub use hash::{FieldAct, HashAct};
pub use key::{Content, ExpireCondition, KeyAct};
pub use list::{End, ListAct};
pub use namespace::NamespaceAct;
pub use per_key::{Gather, gathered};
pub use script::{Caller, Effects, Script};
use serde::{Deserialize, Serialize};
pub use set::SetAct;
pub use sort::Sort;
pub use sorted_set::{AddHow, Aggregate, LexBound, Merge, Part, ScoreBound, SortedSetAct, Which};
pub use stream::StreamAct;
pub use string::{BitField, BitFieldAct, BitOperator, HyperLogLogAct, Overflow, SetAnswer, StringAct};
use usage::{OtherKeys, Usage};

use crate::channels::Message;
use crate::reader::{BadBytes, Reader, pack};
use crate::{Feature, KEY_MAX_BYTES, Key, OverLimit};

/// Operations of one command or of one transaction.
pub const OPERATIONS_MAX: usize = 65_536;

/// What one log entry carries out, or one read answers: all of it or nothing, and nothing comes between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operations {
    /// Decides the slot. All other keys are of the same slot.
    pub key: Key,
    /// A transaction is carried out only if these keys have these versions (0: there is none), and answers
    /// with an array.
    pub watched: Option<Vec<(Bytes, u64)>>,
    /// In the order of the command or transaction, at most `OPERATIONS_MAX`.
    pub all: Vec<Operation>,
}

/// One command on one key, or on several keys of the same slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The first key of the command, in the namespace of `Operations::key`.
    pub key: Bytes,
    /// What is done to it.
    pub act: Act,
}

/// The type that the operation works on. A key that holds another type answers `Fault::WrongType`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Act {
    /// Strings, which are memcached's records too.
    String(StringAct),
    /// Any type.
    Key(KeyAct),
    /// Lists.
    List(ListAct),
    /// Hashes.
    Hash(HashAct),
    /// Sets.
    Set(SetAct),
    /// Sorted sets.
    SortedSet(SortedSetAct),
    /// Streams.
    Stream(StreamAct),
    /// `PUBLISH` and `SPUBLISH`, on the key `channels::KEY`.
    Publish(Message),
    /// Run by the leader and never in a log, which has its `Effects`.
    Script(Box<Script>),
    /// Sorted sets whose scores are places.
    Geo(GeoAct),
    /// Strings that count distinct elements.
    HyperLogLog(HyperLogLogAct),
    /// Lists, sets and sorted sets.
    Sort(Box<Sort>),
    /// The times to live of these fields of a hash.
    Fields(Vec<Bytes>, FieldAct),
    /// What the tablet has of the namespace; the key only says which tablet.
    Namespace(NamespaceAct),
}

/// Where a key must be or must not be for a write to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// `NX`
    Absent,
    /// `XX`
    Present,
}

/// From and to, counted from the end if negative, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// First index; 0 is the beginning, -1 the last element.
    pub start: i64,
    /// Last index, included.
    pub end: i64,
}

impl Span {
    /// The part of so many, if there is one.
    pub fn of(&self, length: usize) -> Option<std::ops::Range<usize>> {
        let length = i64::try_from(length).ok()?;
        let from_end = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
        // Redis: both are before the beginning and in the wrong order.
        if self.start < 0 && self.end < 0 && self.start > self.end {
            return None;
        }
        let (start, end) = (from_end(self.start).max(0), from_end(self.end).max(0).min(length - 1));
        (start <= end && length > 0).then(|| start as usize..end as usize + 1)
    }

    /// Likewise, where an end before the beginning is none: of lists and sorted sets.
    pub fn of_elements(&self, length: u64) -> Option<std::ops::Range<u64>> {
        let length = i64::try_from(length).ok()?;
        let from_end = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
        let (start, end) = (from_end(self.start).max(0), from_end(self.end).min(length - 1));
        (start <= end && start < length).then(|| start as u64..end as u64 + 1)
    }
}

/// How several sets become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Combination {
    /// Elements of any.
    Union,
    /// Elements of all.
    Intersection,
    /// Elements of the first that are in no other.
    Difference,
}

impl Act {
    /// Goes through the log; the others are answered by a read.
    pub fn is_write(&self) -> bool {
        self.usage().is_write
    }

    /// What a program must know to read it.
    pub fn feature(&self) -> Feature {
        self.usage().feature
    }

    /// Whether it works on a list, hash, set, sorted set or stream.
    pub fn is_for_collection(&self) -> bool {
        matches!(self, Act::List(_) | Act::Hash(_) | Act::Set(_) | Act::SortedSet(_) | Act::Stream(_))
    }

    fn usage(&self) -> Usage {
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
            Act::Publish(_) | Act::Script(_) => Usage::write(Feature::Scripts),
            Act::Sort(sort) => Usage { is_write: sort.into.is_some(), feature: Feature::Settings },
        }
    }

    fn other_keys(&self) -> OtherKeys<'_> {
        match self {
            Act::String(act) => act.other_keys(),
            Act::Key(act) => act.other_keys(),
            Act::List(act) => act.other_keys(),
            Act::Hash(act) => act.other_keys(),
            Act::Set(act) => act.other_keys(),
            Act::SortedSet(act) => act.other_keys(),
            Act::Stream(act) => act.other_keys(),
            Act::Geo(act) => act.other_keys(),
            Act::HyperLogLog(act) => act.other_keys(),
            Act::Sort(sort) => OtherKeys::list(sort.into.as_slice()),
            Act::Script(script) => OtherKeys::list(script.keys.get(1..).unwrap_or_default()),
            Act::Publish(_) | Act::Fields(..) | Act::Namespace(_) => OtherKeys::NONE,
        }
    }

    /// Whether it reads keys that it does not name.
    pub fn has_patterns(&self) -> bool {
        matches!(self, Act::Sort(sort) if sort.by.iter().chain(&sort.gets).any(|pattern| pattern.contains(&b'*')))
    }
}

macro_rules! into_act {
    ($($variant:ident($act:ty)),*) => {
        $(impl From<$act> for Act {
            fn from(act: $act) -> Act {
                Act::$variant(act)
            }
        })*
    };
}

into_act!(
    String(StringAct),
    Key(KeyAct),
    List(ListAct),
    Hash(HashAct),
    Set(SetAct),
    SortedSet(SortedSetAct),
    Stream(StreamAct),
    Geo(GeoAct),
    HyperLogLog(HyperLogLogAct)
);

impl Operation {
    /// Every key that it reads or writes.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.key).chain(self.act.other_keys().all())
    }

    /// The size of the value that a `RESTORE` carries. It is 0 for every other operation.
    pub fn restored_bytes(&self) -> usize {
        if let Act::Key(KeyAct::Restore { content, .. }) = &self.act { content.size_bytes() } else { 0 }
    }
}

impl Operations {
    /// The read with which `WATCH` asks for the version of a key. It lists the key as watched, so that an
    /// absent key gets a token (see `dkc-tablet`). Servers of earlier releases ignore the list and answer 0.
    pub fn watch(namespace: Namespace, key: Bytes) -> Operations {
        let watched = Some(vec![(key.clone(), 0)]);
        Operations {
            watched,
            ..Operations::one(namespace, Operation { key, act: Act::Key(KeyAct::Version) })
        }
    }

    /// The key, if this read was made by `watch`.
    pub fn key_to_watch(&self) -> Option<&Bytes> {
        match (self.watched.as_deref(), &self.all[..]) {
            (Some([(key, _)]), [Operation { act: Act::Key(KeyAct::Version), .. }]) => Some(key),
            _ => None,
        }
    }

    /// One operation of one command.
    pub fn one(namespace: dkc_base::ids::Namespace, operation: Operation) -> Operations {
        let key = Key { namespace, bytes: operation.key.clone() };
        Operations { key, watched: None, all: vec![operation] }
    }

    /// One write makes all of it a log entry.
    pub fn is_write(&self) -> bool {
        self.all.iter().any(|operation| operation.act.is_write())
    }

    /// The newest that one of them needs.
    pub fn feature(&self) -> Feature {
        self.all.iter().map(|operation| operation.act.feature()).max().unwrap_or_default()
    }

    /// Whether one of them is such an act.
    pub fn has(&self, is_such: impl Fn(&Act) -> bool) -> bool {
        self.all.iter().any(|operation| is_such(&operation.act))
    }

    /// About as many bytes as it takes in a log entry.
    pub fn payload_bytes(&self) -> usize {
        // What is counted here is what would be written.
        postcard::experimental::serialized_size(self).unwrap_or(0)
    }

    /// Every key within `KEY_MAX_BYTES`. What the values become is known to the tablet only.
    pub fn check_limits(&self) -> Result<(), OverLimit> {
        self.key.check_limit()?;
        let lengths = self.all.iter().flat_map(Operation::keys).map(Bytes::len);
        let too_long = lengths.max().filter(|bytes| *bytes > KEY_MAX_BYTES);
        too_long.map_or(Ok(()), |bytes| Err(OverLimit::Key { bytes }))
    }

    /// u32 length, then postcard.
    pub fn encode(&self, out: &mut BytesMut) {
        let bytes = pack(self);
        out.put_u32(bytes.len() as u32);
        out.put_slice(&bytes);
    }

    /// Refuses more than `OPERATIONS_MAX`, and variants of a later release.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Operations, BadBytes> {
        let bytes = reader.bytes()?;
        let operations: Operations =
            postcard::from_bytes(&bytes).map_err(|_| reader.bad("not operations of this release"))?;
        if operations.all.len() > OPERATIONS_MAX {
            return Err(reader.bad("too many operations"));
        }
        Ok(operations)
    }
}
