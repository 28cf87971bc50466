//! Which commands of a pipeline depend on earlier ones, and must therefore take effect after them.
//!
//! *Invariant:* two commands on the same key keep their order unless both only read it, so that an
//! application sees its own writes.
//! *Invariant:* a push or a delete follows the earlier writes of other kinds. Applications use both as
//! signals: a job must not appear before its data, and a lock must not disappear before the writes that it
//! protects.
//! *Invariant:* a barrier, such as a script or a transaction, keeps its order with every other command.

use dkc_core::kv::operation::{Act, HashAct, KeyAct, ListAct, SetAct, SortedSetAct, StreamAct, StringAct};
use dkc_core::kv::{Command, Expiry, Key, Operations, StoreMode, Write, channels};
use dkc_core::ring::slot_of;

/// The properties of a command that decide its order.
#[derive(Debug, Clone, Copy)]
pub(super) struct Role {
    /// `None` for a read.
    kind: Option<WriteKind>,
    pub is_barrier: bool,
    /// Its reply may lead to a write after the batch, so no command of the batch may depend on it.
    pub has_sequel: bool,
}

impl Role {
    pub fn of(command: &Command, may_write: bool, is_barrier: bool) -> Role {
        let is_write = may_write || matches!(command, Command::Write(_));
        Role { kind: is_write.then(|| WriteKind::of(command)), is_barrier, has_sequel: may_write }
    }

    pub fn is_write(self) -> bool {
        self.kind.is_some()
    }

    pub fn is_plain_read(self) -> bool {
        !self.is_write() && !self.is_barrier
    }

    pub fn depends_on(self, key: Option<&Key>, earlier: Role, earlier_key: Option<&Key>) -> bool {
        let is_signal = match (self.kind, earlier.kind) {
            (Some(kind), Some(before)) => kind != WriteKind::Data && kind != before,
            _ => false,
        };
        let clashes = || (self.is_write() || earlier.is_write()) && key.is_some() && key == earlier_key;
        self.is_barrier || earlier.is_barrier || is_signal || clashes()
    }
}

/// Whether the earlier commands of a batch leave the key absent, or with a small value that is not stale.
pub(super) fn is_small_and_fresh<'c>(
    key: Option<&Key>,
    earlier: impl DoubleEndedIterator<Item = &'c Command>,
) -> bool {
    use StoreMode::{Add, Append, Cas, Prepend, Replace, Set};
    const SMALL_MAX_BYTES: usize = 8 * 1024;
    let mut bytes = 0;
    for command in earlier.rev().filter(|command| command.key() == key) {
        let Command::Write(write) = command else { continue };
        bytes += write.value_bytes();
        match write {
            Write::Store { mode: Set, .. } | Write::Delete { version: None, .. } => {
                return bytes <= SMALL_MAX_BYTES;
            }
            Write::Store { mode: Add | Replace | Cas(_) | Append | Prepend, .. }
            | Write::Increment { .. }
            | Write::Adjust { .. }
            | Write::Touch { .. }
            | Write::GetAndTouch { .. } => {}
            _ => return false,
        }
    }
    false
}

/// Whether the command may publish a message in its own log entry.
pub(super) fn may_publish_at_once(command: &Command) -> bool {
    operations_of(command).is_some_and(|all| {
        all.has(|act| matches!(act, Act::Publish(_) | Act::Script(_))) && is_beside_channels(all)
    })
}

/// Whether the command may leave messages that the slave publishes after the batch, because the channels are
/// in another slot. A later message must not overtake them. A script counts if its source or one of its
/// arguments contains the name of the command.
pub(super) fn may_publish_afterwards(command: &Command) -> bool {
    const NAME: &[u8] = b"publish";
    let names_it = |text: &[u8]| text.windows(NAME.len()).any(|word| word.eq_ignore_ascii_case(NAME));
    let may_publish = |act: &Act| {
        let Act::Script(script) = act else { return false };
        std::iter::once(&script.source).chain(&script.arguments).any(|text| names_it(text))
    };
    operations_of(command).is_some_and(|all| !is_beside_channels(all) && all.has(may_publish))
}

fn operations_of(command: &Command) -> Option<&Operations> {
    if let Command::Write(Write::Operations(all)) = command { Some(all) } else { None }
}

fn is_beside_channels(operations: &Operations) -> bool {
    let Key { namespace, bytes } = &operations.key;
    slot_of(namespace, bytes) == slot_of(namespace, &channels::KEY)
}

/// Classes of writes for ordering. Writes of one kind to different keys run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Data,
    /// Adds an element that a worker may be waiting for.
    Push,
    /// Removes a key or a named element, which may be a lock.
    Delete,
}

impl WriteKind {
    /// A read counts as `Data`: it waits for no write to another key.
    fn of(command: &Command) -> WriteKind {
        let Command::Write(write) = command else { return WriteKind::Data };
        match write {
            Write::Operations(all) if all.has(is_push) => WriteKind::Push,
            Write::Operations(all) if all.has(is_delete) => WriteKind::Delete,
            Write::Delete { .. }
            | Write::Invalidate { .. }
            | Write::Touch { expiry: Expiry::After(0), .. }
            | Write::GetAndTouch { expiry: Expiry::After(0), .. } => WriteKind::Delete,
            _ => WriteKind::Data,
        }
    }
}

fn is_push(act: &Act) -> bool {
    matches!(
        act,
        Act::List(ListAct::Push { .. })
            | Act::Stream(StreamAct::Add { .. })
            | Act::SortedSet(SortedSetAct::Add { .. })
    )
}

fn is_delete(act: &Act) -> bool {
    matches!(
        act,
        Act::Key(KeyAct::Delete { .. } | KeyAct::Expire { expiry: Expiry::After(0) | Expiry::At(1), .. })
            | Act::String(StringAct::GetAndDelete)
            | Act::Hash(HashAct::Delete { .. })
            | Act::Set(SetAct::Remove { .. })
            | Act::SortedSet(SortedSetAct::Remove { .. })
            | Act::List(ListAct::Remove { .. })
    )
}
