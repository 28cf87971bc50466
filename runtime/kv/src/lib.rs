//! Defines the key-value commands and replies of dkc, and their binary encodings.
//!
//! Every client protocol is translated into this one vocabulary. `dkc-memcache` and `dkc-resp` create
//! commands, `dkc-router` sends them to a server, the Raft log stores the writes, and `dkc-tablet` executes
//! them. This crate executes nothing itself and knows nothing about slots, tablets or sockets. [`Read`] and
//! [`Write`] use the terms of memcached 1.6 (`protocol.txt`). Redis commands are nested in them as
//! [`Operations`]. The crate also has the algorithms and formats that must match Redis exactly: [`decimal`],
//! [`geo`], [`glob`], [`hyperloglog`] and [`rdb`].
//!
//! ```text
//! dkc-memcache                   dkc-resp
//!      │ Get, Store, Touch, …       │ Operation = key + Act
//!      ▼                            ▼
//! Command::Read, Command::Write ◀── Operations (one command or one transaction)
//!      │
//!      │ codec: the same bytes in a request and in a log entry
//!      ▼
//! dkc-tablet executes the command
//!      │
//!      ▼
//! Reply: Record, Stored, … for memcached, or Reply::Value(Value) for Redis
//! ```
//!
//! # Invariants
//!
//! - The crate performs no I/O, reads no clock and generates no random numbers. A command that chooses random
//!   elements carries its seed, so that every replica computes the same result (R1).
//! - An [`Expiry`] is evaluated against the replicated clock of the tablet only (T1).
//! - The encodings are stored in logs and exchanged between releases. Tags are never reused, and types that
//!   postcard serialises only gain variants and fields at the end.
//! - Every write reports the [`Capability`] that it needs, and is refused until all servers support it.
//! - Decoding checks all bounds. Invalid bytes cause an error and never a panic.
//! - The [`Effects`] of a script are valid only at the log index for which the leader evaluated it (S1).
//!
//! # Where to start reading
//!
//! 1. [`Command`], [`Write`] and [`Reply`] in this file are the types that travel through the whole system.
//! 2. [`operation`] defines the Redis commands, with one file for each data type.
//! 3. [`value`] defines their replies and errors.
//! 4. [`codec`] has the byte layout, and tests with the exact bytes that must stay readable.
//! 5. [`channels`] describes the long-polling protocol for publish/subscribe and blocked clients.
//! 6. [`change`] defines the content of the change feed, and [`standby`] the writes of a standby cluster.
//! 7. [`operation::transaction`] defines the steps that commit a transaction across slots.
//! 8. `layout/mod.rs` defines the writes that spread a namespace or bring it into one slot.

#![warn(missing_docs)]

pub mod borrowed;
mod capability;
pub mod change;
pub mod channels;
pub mod codec;
pub mod decimal;
pub mod events;
pub mod expiry_counts;
pub mod geo;
pub mod glob;
pub mod hyperloglog;
pub mod layout;
pub mod logged_read;
pub mod model;
mod no_effect;
pub mod number;
pub mod operation;
pub mod quota;
pub mod rdb;
mod reader;
mod recache;
mod refusal;
pub mod standby;
mod stored_forms;
mod tag;
mod texts;
pub mod value;
mod writer;

use bytes::Bytes;
pub use capability::Capability;
use dkc_base::ids::Namespace;
pub use number::Delta;
use operation::Act;
use operation::transaction::TransactionStep;
pub use operation::{Effects, Operation, Operations};
pub use recache::{Recache, Winner};
pub use refusal::{Refusal, WATCH_LOST};
use serde::{Deserialize, Serialize};
pub use texts::Texts;
pub use value::{Fault, SCRIPT_DEPTH_MAX, Score, Value, in_integer_order};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The maximum length of a key. The storage engine limits the key of a row to 64 KiB, of which 512 bytes are
/// reserved for the row's prefix (kind, expiry, slot, namespace). The memcached parser enforces its own limit
/// of 250 bytes.
pub const KEY_MAX_BYTES: usize = 64 * 1024 - 512;
/// The default of the parameter `value_max_bytes`.
pub const VALUE_MAX_BYTES_DEFAULT: usize = 1024 * 1024;
/// The upper bound of the parameter `value_max_bytes`.
pub const VALUE_MAX_BYTES_LIMIT: usize = 64 * 1024 * 1024;
/// The largest payload of `RESTORE`, both as it is sent and without compression. `value_max_bytes` applies to
/// each element of the restored value.
pub const RESTORE_MAX_BYTES: usize = VALUE_MAX_BYTES_LIMIT;

/// The room for keys, fields and arguments that [`Operations`] have beside their values.
pub const OPERATIONS_ROOM_BYTES: usize = 256 * 1024;
/// The maximum encoded size of the [`Operations`] of one write, whatever `value_max_bytes` is. It fits the
/// largest value plus [`OPERATIONS_ROOM_BYTES`].
pub const OPERATIONS_MAX_BYTES: usize = VALUE_MAX_BYTES_LIMIT + OPERATIONS_ROOM_BYTES;

/// A key inside a namespace.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The namespace. The same bytes in two namespaces are two different keys.
    pub namespace: Namespace,
    /// The name of the key, at most [`KEY_MAX_BYTES`] long. The memcached parser allows 250 bytes.
    pub bytes: Bytes,
}

/// Returns the hash by which servers notify slaves that a key has changed. A collision only costs an extra
/// read. The function is part of the wire protocol and must never change.
pub fn fingerprint(namespace: &str, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, xxh3_64(namespace.as_bytes()))
}

/// The time at which a record expires. It is compared only with the replicated clock of the record's tablet.
#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// The record stays until it is deleted.
    Never,
    /// An absolute time, in milliseconds since the Unix epoch.
    At(u64),
    /// A delay in milliseconds from the replicated time at which the command is applied. `After(0)` expires
    /// immediately.
    After(u64),
}

/// The condition of a [`Write::Store`], and how it treats the existing value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreMode {
    /// Stores unconditionally.
    Set,
    /// Stores only if the key is absent.
    Add,
    /// Stores only if the key is present.
    Replace,
    /// Appends to the existing value. The record keeps its flags and expiry.
    Append,
    /// Prepends to the existing value. The record keeps its flags and expiry.
    Prepend,
    /// Stores only if the record has this version.
    Cas(u64),
    /// Like `Append`, but only if the record has this version.
    AppendIf(u64),
    /// Like `Prepend`, but only if the record has this version.
    PrependIf(u64),
    /// Like `Set`, and gives the record this recache state.
    SetAs(Recache),
    /// Like `Add`, and gives the record this recache state.
    AddAs(Recache),
    /// Like `Cas`, but also overwrites a newer version. In that case the record is marked as stale and keeps
    /// its expiry and its recache winner.
    CasOrStale(u64),
}

impl StoreMode {
    fn affects_recache(self) -> bool {
        matches!(self, StoreMode::SetAs(_) | StoreMode::AddAs(_) | StoreMode::CasOrStale(_))
    }
}

/// A command that changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read {
    /// Reads the record of one key, whichever protocol wrote it.
    Get {
        /// The key to read.
        key: Key,
    },
    /// Lists one page of a tablet's keys, in storage order.
    Scan {
        /// The namespace to list.
        namespace: Namespace,
        /// Keys that begin with other bytes may be left out. A server of 0.5.0 refuses a prefix.
        prefix: Bytes,
        /// The `next` cursor of the previous [`Reply::Keys`], or empty for the first page.
        after: Bytes,
        /// The maximum number of keys in the page.
        limit: u32,
    },
    /// Counts the records and bytes that the tablet holds.
    Count {
        /// The namespace to count.
        namespace: Namespace,
    },
    /// Runs Redis commands that only read.
    Operations(Box<Operations>),
    /// Asks the leader about publish/subscribe, wait queues or quotas. The tablet supplies only its position,
    /// and the server answers the query.
    Channels(Box<channels::LeaderQuery>),
    /// Counts the keys that the tablet has evicted. The number is returned as `records` in [`Reply::Count`].
    Evicted {
        /// The namespace whose evictions are counted.
        namespace: Namespace,
    },
    /// Counts a namespace's expiring keys and expired keys, for `INFO`. The reply encodes an
    /// [`expiry_counts::ExpiryCounts`].
    Expiring {
        /// The namespace to count.
        namespace: Namespace,
    },
    /// Returns the tablet's packed [`standby::StandbyState`]. Only servers may send it.
    Standby,
    /// Returns the tablet's packed [`layout::Report`]. It works in every mode of a standby.
    LayoutReport,
}

/// A command that goes through the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Writes a record under a condition.
    Store {
        /// The key to write.
        key: Key,
        /// The condition, and whether the value replaces or extends the existing one.
        mode: StoreMode,
        /// Flags that are opaque to the server. memcached clients store the type of the value here.
        flags: u32,
        /// The expiry of the record. Append and prepend keep the old expiry.
        expiry: Expiry,
        /// The value. The limit `value_max_bytes` also applies to the result of an append or prepend.
        value: Bytes,
    },
    /// Deletes a record, optionally only at a given version.
    Delete {
        /// The key to delete.
        key: Key,
        /// The required version. A mismatch is answered with [`Reply::Exists`].
        version: Option<u64>,
    },
    /// memcached's `incr` and `decr` on a decimal u64. An increment wraps around, and a decrement stops at 0.
    Increment {
        /// The key of the counter.
        key: Key,
        /// The amount to add or subtract.
        by: u64,
        /// Whether to subtract instead of add.
        is_decrement: bool,
    },
    /// Changes the expiry of a record, but not its value.
    Touch {
        /// The key to touch.
        key: Key,
        /// The new expiry.
        expiry: Expiry,
    },
    /// Changes a counter conditionally, by the rules of either protocol. The reply is the resulting record,
    /// whose value is the number without memcached's padding.
    Adjust {
        /// The key of the counter.
        key: Key,
        /// The change and its conditions. Boxed, because most writes are smaller.
        adjustment: Box<Adjustment>,
    },
    /// Like `Touch`, but returns the record (memcached's `gat`).
    GetAndTouch {
        /// The key to read and touch.
        key: Key,
        /// The new expiry.
        expiry: Expiry,
    },
    /// Removes all of a namespace's records in one tablet that were written before the flush takes effect.
    Flush {
        /// The namespace to empty.
        namespace: Namespace,
        /// The delay in milliseconds from the replicated time at which the command is applied. 0 flushes
        /// immediately.
        after_ms: u64,
    },
    /// Runs Redis commands in the log. At least one of them writes, unless this is a [`crate::logged_read`].
    Operations(Box<Operations>),
    /// Marks a record as stale and gives it a new version. Its next reader wins the right to recache it. The
    /// reply is [`Reply::Stored`].
    Invalidate {
        /// The key to invalidate.
        key: Key,
        /// The required version. A mismatch is answered with [`Reply::Exists`].
        version: Option<u64>,
        /// The new expiry. `None` keeps the current one.
        expiry: Option<Expiry>,
    },
    /// Claims the right to recache a record for one reader. The reply is [`Reply::Stored`] with the unchanged
    /// version, or [`Reply::Exists`] if the version differs or another reader has already won.
    Win {
        /// The key to recache.
        key: Key,
        /// The version that the reader saw.
        version: u64,
    },
    /// The result of operations that the leader evaluated, such as a script or a `PUBLISH`. It replaces them
    /// in the log. Only leaders create this variant.
    Effects(Box<Effects>),
    /// Configures the keyspace notifications that one tablet publishes.
    Notify {
        /// The namespace to configure.
        namespace: Namespace,
        /// The events to publish from now on.
        events: events::KeyEvents,
    },
    /// Manages a standby cluster or its primary. Only servers may send it.
    Standby(Box<standby::StandbyWrite>),
    /// Changes the links between twins, or fills a hidden twin. Only servers may send it.
    Layout(Box<layout::LayoutWrite>),
    /// Loads a sorted run of strings (`table.rs` in `dkc-tablet`).
    LoadTable {
        /// A key in the tablet and the namespace of the records.
        key: Key,
        /// The encoded records.
        table: Bytes,
        /// Whether the tablet must decline the table if one of its keys exists. The leader checks that, and
        /// logs the write without this condition, so it needs no state format.
        keeps_existing: bool,
    },
}

/// The arguments of [`Write::Adjust`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adjustment {
    /// The amount, and the protocol whose arithmetic applies.
    pub delta: Delta,
    /// The record to create if the key is absent. Without it, the reply is [`Reply::NotFound`].
    pub initial: Option<Initial>,
    /// The version that the record must have, if any.
    pub version: Option<u64>,
    /// The new expiry. `None` keeps the current one.
    pub expiry: Option<Expiry>,
}

/// The record that [`Write::Adjust`] creates for an absent key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initial {
    /// The value, which is stored unchanged. The next adjustment fails unless it is a number.
    pub value: Bytes,
    /// The expiry of the new record.
    pub expiry: Expiry,
}

/// A request that a slave sends to the leader of one tablet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A command that is answered from the stored rows, without a log entry.
    Read(Read),
    /// A command that becomes part of a log entry.
    Write(Write),
}

impl Read {
    /// Returns the key by which the read is routed, if it has one.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Read::Get { key } => Some(key),
            Read::Operations(operations) => Some(&operations.key),
            Read::Channels(inquiry) => Some(&inquiry.key),
            Read::Scan { .. }
            | Read::Count { .. }
            | Read::Evicted { .. }
            | Read::Expiring { .. }
            | Read::Standby
            | Read::LayoutReport => None,
        }
    }
}

impl Operations {
    /// Returns a write if any of the operations writes, and a read otherwise.
    pub fn into_command(self) -> Command {
        if self.is_write() {
            Command::Write(Write::Operations(Box::new(self)))
        } else {
            Command::Read(Read::Operations(Box::new(self)))
        }
    }
}

impl Command {
    /// Returns the namespace that the command reads or writes.
    pub fn namespace(&self) -> &Namespace {
        match self {
            Command::Read(Read::Get { key }) => &key.namespace,
            Command::Read(Read::Operations(operations)) => &operations.key.namespace,
            Command::Read(
                Read::Scan { namespace, .. }
                | Read::Count { namespace }
                | Read::Evicted { namespace }
                | Read::Expiring { namespace },
            ) => namespace,
            Command::Read(Read::Standby) => standby::staging(),
            Command::Read(Read::LayoutReport) => layout::records(),
            Command::Read(Read::Channels(inquiry)) => &inquiry.key.namespace,
            Command::Write(write) => write.namespace(),
        }
    }

    /// Returns the number of commands that this one carries. A transaction or a pipeline has several.
    pub fn command_count(&self) -> usize {
        self.operations().map_or(1, |all| all.commands().len().max(1))
    }

    /// Returns the Redis operations of a read or write, if it consists of them.
    #[inline]
    pub fn operations(&self) -> Option<&Operations> {
        match self {
            Command::Read(Read::Operations(all)) | Command::Write(Write::Operations(all)) => Some(all),
            _ => None,
        }
    }

    /// Returns the key that determines the slot, or `None` if the command addresses a whole tablet.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Command::Read(read) => read.key(),
            Command::Write(w) => w.key(),
        }
    }
}

/// The error for a command that exceeds a size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OverLimit {
    /// The key exceeds [`KEY_MAX_BYTES`].
    #[error("the key has {bytes} bytes; the limit is {KEY_MAX_BYTES}")]
    Key {
        /// The length of the key.
        bytes: usize,
    },
    /// The value exceeds the cluster's limit.
    #[error("the value has {bytes} bytes; the limit is {limit_bytes} (parameter value_max_bytes)")]
    Value {
        /// The length of the value.
        bytes: usize,
        /// The `value_max_bytes` of the node that refused the command.
        limit_bytes: usize,
    },
}

impl Command {
    /// Checks the sizes of the keys and the value. Only the tablet can check the result of an append.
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
    /// Returns the [`fingerprint`] of this key.
    pub fn fingerprint(&self) -> u64 {
        fingerprint(self.namespace.as_str(), &self.bytes)
    }

    /// Checks that the key is no longer than [`KEY_MAX_BYTES`].
    pub fn check_limit(&self) -> Result<(), OverLimit> {
        let bytes = self.bytes.len();
        if bytes > KEY_MAX_BYTES { Err(OverLimit::Key { bytes }) } else { Ok(()) }
    }
}

impl Write {
    /// Checks the sizes of the keys and the value, or the total size of [`Operations`]. The tablet checks
    /// each of their values, and the result of an append.
    pub fn check_limits(&self, value_max_bytes: usize) -> Result<(), OverLimit> {
        self.key().map_or(Ok(()), Key::check_limit)?;
        let bytes_max = match self {
            // A part comes from a transaction that has passed this check.
            Write::Operations(part) if matches!(part.step(), Some(TransactionStep::Prepare { .. })) => {
                return part.check_limits();
            }
            Write::Operations(operations) => {
                operations.check_limits()?;
                OPERATIONS_MAX_BYTES
            }
            // The primary or the other twin has already accepted these values.
            Write::Standby(_) | Write::Layout(_) => OPERATIONS_MAX_BYTES,
            // The tablet checks each record.
            Write::LoadTable { .. } => OPERATIONS_MAX_BYTES,
            _ => value_max_bytes,
        };
        let bytes = self.value_bytes();
        if bytes > bytes_max {
            return Err(OverLimit::Value { bytes, limit_bytes: value_max_bytes });
        }
        Ok(())
    }

    /// Returns the size of the value that the write carries.
    pub fn value_bytes(&self) -> usize {
        match self {
            Write::Store { value, .. } => value.len(),
            Write::Adjust { adjustment, .. } => {
                adjustment.initial.as_ref().map_or(0, |initial| initial.value.len())
            }
            // This size includes the keys of the operations.
            Write::Operations(operations) => operations.payload_bytes(),
            Write::Effects(effects) => {
                effects.operations.payload_bytes() + effects.answer.as_ref().map_or(0, Value::size_bytes)
            }
            Write::Standby(write) => change::packed_bytes(write),
            Write::Layout(write) => change::packed_bytes(write) + stored_forms::LAYOUT_WRAPPER_MAX_BYTES,
            Write::LoadTable { key, table, .. } => Operations::of_table(key, table).payload_bytes(),
            _ => 0,
        }
    }

    /// Returns the number of commands that the write carries. A transaction or a pipeline has several.
    pub fn command_count(&self) -> usize {
        if let Write::Operations(all) = self { all.commands().len().max(1) } else { 1 }
    }

    /// Returns the size of the write's variable-length parts, which are its key and its value.
    pub fn payload_bytes(&self) -> usize {
        self.key().map_or(0, |key| key.bytes.len()) + self.value_bytes()
    }

    /// Returns the key that determines the slot. `Flush` and `Notify` have none, because they go to every
    /// tablet.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Write::Store { key, .. }
            | Write::Delete { key, .. }
            | Write::Increment { key, .. }
            | Write::Adjust { key, .. }
            | Write::Touch { key, .. }
            | Write::GetAndTouch { key, .. }
            | Write::Invalidate { key, .. }
            | Write::LoadTable { key, .. }
            | Write::Win { key, .. } => Some(key),
            Write::Operations(operations) => Some(&operations.key),
            Write::Effects(effects) => Some(&effects.operations.key),
            Write::Standby(write) => write.key(),
            Write::Flush { .. } | Write::Notify { .. } | Write::Layout(_) => None,
        }
    }

    /// Returns the namespace that the write changes.
    pub fn namespace(&self) -> &Namespace {
        match self {
            Write::Store { key, .. }
            | Write::Delete { key, .. }
            | Write::Increment { key, .. }
            | Write::Adjust { key, .. }
            | Write::Touch { key, .. }
            | Write::GetAndTouch { key, .. }
            | Write::Invalidate { key, .. }
            | Write::LoadTable { key, .. }
            | Write::Win { key, .. } => &key.namespace,
            Write::Operations(operations) => &operations.key.namespace,
            Write::Effects(effects) => &effects.operations.key.namespace,
            Write::Standby(_) | Write::Layout(_) => standby::staging(),
            Write::Flush { namespace, .. } | Write::Notify { namespace, .. } => namespace,
        }
    }

    /// Returns the capability that a server must support to decode and apply this write.
    pub fn capability(&self) -> Capability {
        let of_actions = match self {
            Write::Effects(effects) => effects.operations.capability().max(Capability::Scripts),
            Write::Operations(all) => all.capability(),
            Write::LoadTable { key, table, .. } => Operations::of_table(key, table).capability(),
            _ => Capability::Basic,
        };
        match self {
            Write::Standby(write) => write.capability(),
            Write::Layout(_) => Capability::Standby,
            Write::Notify { .. } => Capability::Settings,
            // A replay of old entries must record only `Settings` for such a namespace (R1).
            write if write.namespace().is_settings() && of_actions < Capability::BASELINE => {
                Capability::Settings
            }
            _ if of_actions > Capability::Basic => of_actions,
            Write::Invalidate { .. } | Write::Win { .. } => Capability::Recache,
            Write::Store { mode, .. } if mode.affects_recache() => Capability::Recache,
            write if write.namespace().tag_hash().is_some() => Capability::Recache,
            _ => Capability::Basic,
        }
    }

    /// Returns whether the leader must evaluate this write and propose its [`Effects`] instead.
    pub fn needs_evaluation(&self) -> bool {
        let Write::Operations(all) = self else {
            return matches!(self, Write::LoadTable { keeps_existing: true, .. });
        };
        all.record_to_read().is_some() || (all.has(Act::needs_evaluation) && all.step().is_none())
    }

    /// Returns whether the leader may answer without a log entry if the write changes nothing. The session
    /// then has no record of the attempt, so a second attempt may have another outcome.
    pub fn may_be_unlogged(&self) -> bool {
        matches!(self, Write::Operations(all) if all.has(|act| matches!(act, Act::Script(_)) || act.is_composed()))
            && self.step().is_none()
    }

    /// Returns whether the write adds no data. Such writes are accepted even when a disk or a quota is full.
    pub fn only_frees(&self) -> bool {
        match self {
            Write::Delete { .. } | Write::Flush { .. } | Write::Touch { .. } | Write::GetAndTouch { .. } => {
                true
            }
            // A full memcached still updates existing records in place. A counter grows to 20 bytes at most.
            Write::Increment { .. } | Write::Invalidate { .. } | Write::Win { .. } => true,
            Write::Adjust { adjustment, .. } => adjustment.initial.is_none(),
            Write::Operations(all) => !all.has(quota::may_grow),
            Write::Standby(write) => !write.may_grow(),
            Write::Layout(write) => !matches!(write.action, layout::LayoutAction::Apply(_)),
            // The layout record must stay writable, so that a copy that has filled the disks can be aborted.
            Write::Store { key, .. } => key.namespace.as_str() == layout::RECORDS,
            _ => false,
        }
    }

    /// Returns whether the write may change keys that it does not name.
    pub fn has_unnamed_keys(&self) -> bool {
        self.key().is_none()
            || matches!(self, Write::Operations(all) if all.has(|act| matches!(act, Act::Script(_) | Act::Namespace(_))))
    }

    /// Returns whether the write comes from the driver of a standby or of a layout. Only servers may send it.
    #[inline]
    pub fn is_from_driver(&self) -> bool {
        matches!(self, Write::Standby(_) | Write::Layout(_))
    }

    /// Returns whether a standby or a fenced cluster refuses the write.
    pub fn needs_primary(&self) -> bool {
        !self.is_from_driver() && !self.step().is_some_and(TransactionStep::is_cleanup)
    }

    /// Returns whether the write needs the Lua interpreter.
    pub fn has_script(&self) -> bool {
        matches!(self, Write::Operations(all) if all.has(|act| matches!(act, Act::Script(_))))
    }
}

/// The error for a command whose [`Capability`] some server does not support.
pub const NOT_EVERYWHERE: &str =
    "a server of the cluster runs a release that does not know this command; upgrade it";

/// A record as a reader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The value, without the header of the stored row.
    pub value: Bytes,
    /// The memcached flags of the last store. They are 0 in a record that a Redis command created.
    pub flags: u32,
    /// memcached's cas unique. It comes from a counter that increases with every change in the tablet, and is
    /// never 0.
    pub version: u64,
    /// The expiry in milliseconds since the Unix epoch, or `None` if the record never expires.
    pub expires_at_ms: Option<u64>,
    /// The time of the last change by the replicated clock, in milliseconds since the Unix epoch. A flush
    /// compares versions, not this time.
    pub modified_at_ms: u64,
    /// The recache state, which only memcached's meta commands use.
    pub recache: Recache,
}

/// The reply to a command that the tablet executed or definitely refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The result of `Get`, `GetAndTouch` or `Adjust`.
    Record(Record),
    /// There is no such record, or it has expired or been flushed.
    NotFound,
    /// The store's condition was met.
    Stored {
        /// The version of the new record, for a later `cas`.
        version: u64,
    },
    /// The condition of add, replace, append or prepend was not met.
    NotStored,
    /// The record does not have the required version.
    Exists,
    /// The record existed and was deleted.
    Deleted,
    /// The expiry was set.
    Touched,
    /// The result of `Increment`.
    Number {
        /// The new value of the counter.
        value: u64,
        /// The version of the new record.
        version: u64,
    },
    /// The value to increment or decrement is not a decimal number.
    NotANumber,
    /// The result would overflow.
    OutOfRange,
    /// The value would be larger than the cluster allows.
    TooLarge,
    /// A command without a result, such as a flush, was executed.
    Done,
    /// One page of a [`Read::Scan`].
    Keys {
        /// At most `limit` keys, ordered by slot and then by their bytes.
        keys: Vec<Bytes>,
        /// The opaque cursor for the next page, or `None` at the end of the tablet.
        next: Option<Bytes>,
    },
    /// The size of a namespace in one tablet.
    Count {
        /// The number of records, including expired ones that have not been removed yet.
        records: u64,
        /// The total size of their keys and values.
        bytes: u64,
    },
    /// The command needs a string, but the key holds a collection.
    WrongType,
    /// The result of [`Operations`].
    Value(Value),
    /// Stands for a [`Reply::Value`], if the reader has asked for that with [`codec::Reader::keeping_texts`].
    Texts(Texts),
    /// The namespace is a hidden twin, and the sender must use the other.
    Moved(Box<layout::Moved>),
    /// Neither twin serves at the moment, so the sender must try again.
    Switching,
}

impl Reply {
    /// Returns the size of the value in the reply, or 0 for a reply that carries no value.
    pub fn value_bytes(&self) -> usize {
        match self {
            Reply::Record(record) => record.value.len(),
            Reply::Value(value) => value.size_bytes(),
            Reply::Texts(texts) => texts.size_bytes(),
            _ => 0,
        }
    }
}
