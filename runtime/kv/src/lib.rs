//! What a key-value command is and what it answers. The words are those of the memcached protocol document
//! (memcached 1.6, `protocol.txt`), because that is what applications speak first.
//!
//! `tablet` executes these; `wire` carries them; `memcache` and `resp` translate to and from them.

#![warn(missing_docs)]

pub mod channels;
pub mod codec;
pub mod decimal;
pub mod events;
pub mod geo;
pub mod glob;
pub mod hyperloglog;
pub mod logged_read;
pub mod number;
pub mod operation;
pub mod quota;
pub mod rdb;
mod reader;
mod recache;
pub mod value;

use bytes::Bytes;
use dkc_base::ids::Namespace;
pub use number::Delta;
use operation::Act;
pub use operation::{Effects, Operation, Operations};
pub use recache::{Recache, Winner};
use serde::{Deserialize, Serialize};
pub use value::{Fault, SCRIPT_DEPTH_MAX, Score, Value};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Largest key anywhere: 64 KiB, which is also the storage library's limit of a row's key, less the
/// prefix of a row (kind, expiry, slot, namespace). memcached's own limit of 250 bytes is enforced
/// by its protocol listener.
pub const KEY_MAX_BYTES: usize = 64 * 1024 - 512;
/// Largest value unless the cluster's configuration says otherwise.
pub const VALUE_MAX_BYTES_DEFAULT: usize = 1024 * 1024;
/// No configuration can allow a larger value than this.
pub const VALUE_MAX_BYTES_LIMIT: usize = 64 * 1024 * 1024;
/// The largest payload of `RESTORE`, both as it is sent and without compression. `value_max_bytes` applies to
/// each element of the restored value.
pub const RESTORE_MAX_BYTES: usize = VALUE_MAX_BYTES_LIMIT;

/// What operations may carry beyond one value of the largest size: keys, fields and arguments.
pub const OPERATIONS_ROOM_BYTES: usize = 256 * 1024;

/// A key inside a namespace.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Part of the key: the same bytes in two namespaces are two keys, in different slots.
    pub namespace: Namespace,
    /// 1 to `KEY_MAX_BYTES` bytes; memcached's listener allows 250.
    pub bytes: Bytes,
}

/// The number by which servers tell slaves that a key has changed. Two keys may share one, which costs a
/// read. It is a part of the wire and never changes.
pub fn fingerprint(namespace: &str, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, xxh3_64(namespace.as_bytes()))
}

/// When a record ceases to exist. Decided by the replicated clock of its tablet only.
#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// It stays until it is deleted.
    Never,
    /// Milliseconds since the Unix epoch.
    At(u64),
    /// Milliseconds after the replicated time at which the command is applied. `After(0)` is at once.
    After(u64),
}

/// The condition and manner of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreMode {
    /// Whether or not the key exists.
    Set,
    /// Only if the key is absent.
    Add,
    /// Only if the key is present.
    Replace,
    /// After the present value; flags and expiry of the record stay.
    Append,
    /// Before the present value; flags and expiry of the record stay.
    Prepend,
    /// Only if the record's version is this one.
    Cas(u64),
    /// `Append`, only if the record's version is this one.
    AppendIf(u64),
    /// `Prepend`, only if the record's version is this one.
    PrependIf(u64),
    /// `Set`; the record is like this.
    SetAs(Recache),
    /// `Add`; the record is like this.
    AddAs(Recache),
    /// `Cas`, but in the place of a later version, too: then the record is stale and keeps its expiry and its
    /// winner.
    CasOrStale(u64),
}

impl StoreMode {
    fn is_about_recache(self) -> bool {
        matches!(self, StoreMode::SetAs(_) | StoreMode::AddAs(_) | StoreMode::CasOrStale(_))
    }
}

/// A command that changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read {
    /// The record of one key, whatever wrote it.
    Get {
        /// Which record.
        key: Key,
    },
    /// Keys of one tablet in storage order, after a cursor (empty = from the start).
    Scan {
        /// Keys of other namespaces are skipped.
        namespace: Namespace,
        /// `Reply::Keys::next` of the page before.
        after: Bytes,
        /// Keys in one page, at most.
        limit: u32,
    },
    /// How many live records and bytes the tablet holds.
    Count {
        /// Only its records are counted.
        namespace: Namespace,
    },
    /// Operations none of which changes anything.
    Operations(Box<Operations>),
    /// About publish and subscribe. The tablet answers with its position, and its server with the rest.
    Channels(Box<channels::Inquiry>),
    /// How many keys the tablet has evicted, as the records of `Reply::Count`.
    Evicted {
        /// Only its keys are counted.
        namespace: Namespace,
    },
}

/// A command that goes through the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Writes a record under a condition.
    Store {
        /// Which record.
        key: Key,
        /// The condition, and where the value goes.
        mode: StoreMode,
        /// Opaque to the server: memcached clients keep a value's type here.
        flags: u32,
        /// When the record ceases to exist; append and prepend keep the old one.
        expiry: Expiry,
        /// At most `value_max_bytes`, also with what it is appended to.
        value: Bytes,
    },
    /// With a version, only if the record has it.
    Delete {
        /// Which record.
        key: Key,
        /// Otherwise `Reply::Exists`.
        version: Option<u64>,
    },
    /// memcached's incr/decr: the value is a decimal u64; incr wraps, decr stops at 0.
    Increment {
        /// Which record.
        key: Key,
        /// The amount, also to subtract.
        by: u64,
        /// Subtracts, and stops at 0.
        is_decrement: bool,
    },
    /// Sets the expiry and leaves the value.
    Touch {
        /// Which record.
        key: Key,
        /// From now on.
        expiry: Expiry,
    },
    /// Counts under conditions and by the rules of either protocol. Answered with the record that results;
    /// its value there is the number alone, without what fills it up.
    Adjust {
        /// Which record.
        key: Key,
        /// Boxed, because most writes are smaller.
        adjustment: Box<Adjustment>,
    },
    /// Touch, answering the record (memcached `gat`).
    GetAndTouch {
        /// Which record.
        key: Key,
        /// From now on.
        expiry: Expiry,
    },
    /// Removes every record of the namespace in this tablet whose modification is older than now + delay.
    Flush {
        /// No other is touched.
        namespace: Namespace,
        /// Milliseconds after the replicated time at which the command is applied; 0 is at once.
        after_ms: u64,
    },
    /// Commands of RESP, at least one of which writes.
    Operations(Box<Operations>),
    /// Makes a record stale and gives it a new version; its next reader wins. Answered with `Stored`.
    Invalidate {
        /// Which record.
        key: Key,
        /// Only if the record has this version; otherwise `Reply::Exists`.
        version: Option<u64>,
        /// From now on; without it the record keeps its own.
        expiry: Option<Expiry>,
    },
    /// A reader wins the right to make a record anew. Answered with `Stored` and the version that the record
    /// has and keeps, or `Exists` if it has another one or somebody has won before.
    Win {
        /// Which record.
        key: Key,
        /// As it was read.
        version: u64,
    },
    /// Made by a leader, in the place of operations with a script or a message.
    Effects(Box<Effects>),
    /// Says to one tablet which changes it publishes from now on.
    Notify {
        /// Whose keys.
        namespace: Namespace,
        /// Which changes.
        events: events::KeyEvents,
    },
}

/// How a number is counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adjustment {
    /// By how much, and by which protocol's rules.
    pub delta: Delta,
    /// What is stored where there is no record; without it, that is `NotFound`.
    pub initial: Option<Initial>,
    /// Only if the record has this version.
    pub version: Option<u64>,
    /// The record's expiry from now on; without it the record keeps its own.
    pub expiry: Option<Expiry>,
}

/// A record that counting creates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initial {
    /// Written as it is; it must be a number for the next count.
    pub value: Bytes,
    /// Of the new record.
    pub expiry: Expiry,
}

/// What a slave sends to the leader of one tablet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Answered from the leader's rows, without a log entry.
    Read(Read),
    /// Becomes part of a log entry.
    Write(Write),
}

impl Read {
    /// The key that it is routed by, if it names one.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Read::Get { key } => Some(key),
            Read::Operations(operations) => Some(&operations.key),
            Read::Channels(inquiry) => Some(&inquiry.key),
            Read::Scan { .. } | Read::Count { .. } | Read::Evicted { .. } => None,
        }
    }
}

impl Command {
    /// The one namespace that it reads or writes in.
    pub fn namespace(&self) -> &Namespace {
        match self {
            Command::Read(Read::Get { key }) => &key.namespace,
            Command::Read(Read::Operations(operations)) => &operations.key.namespace,
            Command::Read(
                Read::Scan { namespace, .. } | Read::Count { namespace } | Read::Evicted { namespace },
            ) => namespace,
            Command::Read(Read::Channels(inquiry)) => &inquiry.key.namespace,
            Command::Write(write) => write.namespace(),
        }
    }

    /// The key that decides the slot; `None` for commands that name a tablet instead.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Command::Read(read) => read.key(),
            Command::Write(w) => w.key(),
        }
    }
}

/// Why a command is refused before it goes anywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OverLimit {
    /// The key exceeds `KEY_MAX_BYTES`.
    #[error("the key has {bytes} bytes; the limit is {KEY_MAX_BYTES}")]
    Key {
        /// Its length.
        bytes: usize,
    },
    /// The value exceeds what the cluster allows.
    #[error("the value has {bytes} bytes; the limit is {limit_bytes} (parameter value_max_bytes)")]
    Value {
        /// Its length.
        bytes: usize,
        /// `value_max_bytes` of the node that refused it.
        limit_bytes: usize,
    },
}

impl Command {
    /// The sizes are within the limits. What an append makes of a value is known to the tablet only.
    pub fn check_limits(&self, value_max_bytes: usize) -> Result<(), OverLimit> {
        match self {
            Command::Read(Read::Get { key }) => key.check_limit(),
            Command::Read(Read::Operations(operations)) => operations.check_limits(),
            Command::Read(_) => Ok(()),
            Command::Write(write) => write.check_limits(value_max_bytes),
        }
    }
}

impl Key {
    /// See `fingerprint`.
    pub fn fingerprint(&self) -> u64 {
        fingerprint(self.namespace.as_str(), &self.bytes)
    }

    /// At most `KEY_MAX_BYTES`.
    pub fn check_limit(&self) -> Result<(), OverLimit> {
        let bytes = self.bytes.len();
        if bytes > KEY_MAX_BYTES { Err(OverLimit::Key { bytes }) } else { Ok(()) }
    }
}

impl Write {
    /// The key and the value that is carried. What an append makes of a value is known to the tablet only.
    pub fn check_limits(&self, value_max_bytes: usize) -> Result<(), OverLimit> {
        self.key().map_or(Ok(()), Key::check_limit)?;
        let room = match self {
            Write::Operations(operations) => {
                operations.check_limits()?;
                OPERATIONS_ROOM_BYTES
            }
            _ => 0,
        };
        let bytes = self.value_bytes();
        if bytes > value_max_bytes + room && !self.is_large_restore(bytes, value_max_bytes) {
            return Err(OverLimit::Value { bytes, limit_bytes: value_max_bytes });
        }
        Ok(())
    }

    /// Whether the write exceeds `value_max_bytes` only because of restored values, and still fits into an
    /// entry. The tablet checks their elements.
    fn is_large_restore(&self, bytes: usize, value_max_bytes: usize) -> bool {
        let Write::Operations(operations) = self else { return false };
        let restored_bytes: usize = operations.all.iter().map(Operation::restored_bytes).sum();
        bytes <= OPERATIONS_ROOM_BYTES + RESTORE_MAX_BYTES.min(value_max_bytes + restored_bytes)
    }

    /// Bytes of the value that it carries.
    pub fn value_bytes(&self) -> usize {
        match self {
            Write::Store { value, .. } => value.len(),
            Write::Adjust { adjustment, .. } => {
                adjustment.initial.as_ref().map_or(0, |initial| initial.value.len())
            }
            // Their own keys are among it.
            Write::Operations(operations) => operations.payload_bytes(),
            Write::Effects(effects) => {
                effects.operations.payload_bytes() + effects.answer.as_ref().map_or(0, Value::size_bytes)
            }
            _ => 0,
        }
    }

    /// Bytes of the key and the value that it carries: all of it that has no fixed size.
    pub fn payload_bytes(&self) -> usize {
        self.key().map_or(0, |key| key.bytes.len()) + self.value_bytes()
    }

    /// The key that decides the slot; `None` for a flush, which goes to every tablet.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Write::Store { key, .. }
            | Write::Delete { key, .. }
            | Write::Increment { key, .. }
            | Write::Adjust { key, .. }
            | Write::Touch { key, .. }
            | Write::GetAndTouch { key, .. }
            | Write::Invalidate { key, .. }
            | Write::Win { key, .. } => Some(key),
            Write::Operations(operations) => Some(&operations.key),
            Write::Effects(effects) => Some(&effects.operations.key),
            Write::Flush { .. } | Write::Notify { .. } => None,
        }
    }

    /// The one namespace that it writes in.
    pub fn namespace(&self) -> &Namespace {
        match self {
            Write::Store { key, .. }
            | Write::Delete { key, .. }
            | Write::Increment { key, .. }
            | Write::Adjust { key, .. }
            | Write::Touch { key, .. }
            | Write::GetAndTouch { key, .. }
            | Write::Invalidate { key, .. }
            | Write::Win { key, .. } => &key.namespace,
            Write::Operations(operations) => &operations.key.namespace,
            Write::Effects(effects) => &effects.operations.key.namespace,
            Write::Flush { namespace, .. } | Write::Notify { namespace, .. } => namespace,
        }
    }

    /// What a program must know to read it.
    pub fn feature(&self) -> Feature {
        match self {
            Write::Notify { .. } => Feature::Settings,
            write if write.namespace().is_settings() => Feature::Settings,
            Write::Effects(effects) => effects.operations.feature().max(Feature::Scripts),
            Write::Operations(all) if all.feature() > Feature::Basic => all.feature(),
            Write::Invalidate { .. } | Write::Win { .. } => Feature::Recache,
            Write::Store { mode, .. } if mode.is_about_recache() => Feature::Recache,
            write if write.namespace().tag().is_some() => Feature::Recache,
            _ => Feature::Basic,
        }
    }

    /// Only the leader can answer it, and proposes its `Effects`.
    pub fn needs_rehearsal(&self) -> bool {
        let Write::Operations(all) = self else { return false };
        all.record_to_read().is_some() || all.has(|act| matches!(act, Act::Script(_) | Act::Publish(_)))
    }

    /// It adds no data, and so is taken where space has run out.
    pub fn only_frees(&self) -> bool {
        match self {
            Write::Delete { .. } | Write::Flush { .. } | Write::Touch { .. } | Write::GetAndTouch { .. } => {
                true
            }
            // A full memcached still updates existing records in place. A counter grows to 20 bytes at most.
            Write::Increment { .. } | Write::Invalidate { .. } | Write::Win { .. } => true,
            Write::Adjust { adjustment, .. } => adjustment.initial.is_none(),
            Write::Operations(all) => !all.has(quota::may_grow),
            _ => false,
        }
    }

    /// It may change keys that it does not name.
    pub fn has_unnamed_keys(&self) -> bool {
        self.key().is_none()
            || matches!(self, Write::Operations(all) if all.has(|act| matches!(act, Act::Script(_) | Act::Namespace(_))))
    }

    /// It needs an interpreter.
    pub fn has_script(&self) -> bool {
        matches!(self, Write::Operations(all) if all.has(|act| matches!(act, Act::Script(_))))
    }
}

/// The kinds of writes, in the order in which programs learnt them. One is refused while a server does not
/// know it, and its first use raises the format of the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// Known to all.
    #[default]
    Basic,
    /// What is about `Recache`, and namespaces with a tag.
    Recache,
    /// Scripts, messages and streams.
    Scripts,
    /// A namespace's settings, key events and eviction; fields that expire, places, HyperLogLogs, `SORT`.
    Settings,
    /// Collections that are stored as trees. No command needs it; the leader starts it by itself.
    Trees,
    /// Large strings that are stored in pages. The leader starts it by itself, too.
    PagedStrings,
}

/// To a command whose `Feature` not every server knows.
pub const NOT_EVERYWHERE: &str =
    "a server of the cluster runs a release that does not know this command; upgrade it";

/// A record as a reader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Without the bytes that the row holds before it.
    pub value: Bytes,
    /// As the last store left them; 0 in a record that RESP created.
    pub flags: u32,
    /// memcached's cas unique: grows with every change of any record of the tablet, never 0.
    pub version: u64,
    /// Milliseconds since the Unix epoch; `None` = never.
    pub expires_at_ms: Option<u64>,
    /// Milliseconds since the Unix epoch, by the replicated clock; a flush goes by the version instead.
    pub modified_at_ms: u64,
    /// Of memcached's meta commands.
    pub recache: Recache,
}

/// The answer to a command that was carried out (or definitely refused) by the tablet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The record of a get, of `gat` or of a count.
    Record(Record),
    /// There is no such record, or it has expired or been flushed.
    NotFound,
    /// The store's condition was met.
    Stored {
        /// Of the new record, for a later cas.
        version: u64,
    },
    /// The condition of add, replace, append or prepend was not met.
    NotStored,
    /// cas: the record has another version.
    Exists,
    /// There was a record, and it is gone.
    Deleted,
    /// The expiry was set.
    Touched,
    /// The result of `Increment`.
    Number {
        /// After counting.
        value: u64,
        /// Of the new record.
        version: u64,
    },
    /// incr/decr of a value that is not a decimal number.
    NotANumber,
    /// The number that would result does not fit.
    OutOfRange,
    /// The value would be larger than the cluster allows.
    TooLarge,
    /// A flush was carried out.
    Done,
    /// `next` is the cursor to go on from; `None` = the end of the tablet.
    Keys {
        /// At most `limit`, in storage order: by slot, then by bytes.
        keys: Vec<Bytes>,
        /// Opaque to the caller.
        next: Option<Bytes>,
    },
    /// What one tablet holds of the namespace.
    Count {
        /// Live ones, and expired ones that are not removed yet.
        records: u64,
        /// Their keys and values.
        bytes: u64,
    },
    /// The key holds a list, a hash, a set or a sorted set, where a string is wanted.
    WrongType,
    /// What operations answer.
    Value(Value),
}

impl Reply {
    /// What of it may be large: 0 for a reply that is always small.
    pub fn value_bytes(&self) -> usize {
        match self {
            Reply::Record(record) => record.value.len(),
            Reply::Value(value) => value.size_bytes(),
            _ => 0,
        }
    }
}
