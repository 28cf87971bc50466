//! Decides which commands of a pipeline depend on earlier ones, and must therefore take effect after them.
//! These rules serve memcached, pairs that allow stale reads, and the copies of writes in an upstream.
//!
//! *Invariant:* two commands on the same key keep their order unless both only read it, so that an
//! application sees its own writes.
//!
//! *Invariant:* a write that adds to a queue (`Push`) or removes something (`Delete`) takes effect after all
//! earlier writes of a different `WriteKind`, even if they are for other keys. Applications use both as
//! signals: a job must not appear before its data, and a lock must not disappear before the writes that it
//! protects.
//!
//! *Invariant:* a barrier, such as a script or a transaction, keeps its order with every other command,
//! unless both only read.
//!
//! With the parameter `pipelines_by_slot`, the last two hold only between commands of the same slot, and for
//! commands across slots.

use std::hash::BuildHasher;

use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::operation::{
    Act, CompoundAct, HashAct, KeyAct, ListAct, SetAct, SortedSetAct, StreamAct, StringAct,
};
use dkc_kv::{Command, Expiry, Key, Operations, StoreMode, Write, channels};
use rustc_hash::{FxBuildHasher, FxHashSet};

/// An `mg` or `gat` is put into a run only if its value is expected to be at most this large. For a larger
/// value, the commands that depend on it are executed separately, after it.
pub(crate) const SMALL_MAX_BYTES: usize = 8 * 1024;

/// The properties of a command that decide its order.
#[derive(Debug, Clone, Copy)]
pub(super) struct Role {
    /// The kind of write, or `None` for a read.
    kind: Option<WriteKind>,
    pub is_barrier: bool,
    /// The command may need a further write (a *sequel*) after the batch, for example to claim a stale record
    /// or to run a get-and-touch once there is memory for its value. A command that depends on this one must
    /// wait for that write, so it cannot be in the same run.
    pub has_sequel: bool,
    /// Present if a *probe*, a read of the record before the batch, can rule out the sequel. The probe must
    /// find that the record needs no claim, and that its value has at most this many bytes.
    pub probe_max_bytes: Option<usize>,
    /// Present if the command keeps no order with the commands of other slots.
    pub slot: Option<SlotId>,
}

impl Role {
    pub(crate) fn classify(command: &Command, may_write: bool, is_barrier: bool) -> Role {
        let is_write = may_write || matches!(command, Command::Write(_));
        let kind = is_write.then(|| WriteKind::classify(command));
        Role { kind, is_barrier, has_sequel: may_write, probe_max_bytes: None, slot: None }
    }

    pub(crate) fn is_write(self) -> bool {
        self.kind.is_some()
    }

    pub(crate) fn depends_on(self, key: Option<&Key>, earlier: Role, earlier_key: Option<&Key>) -> bool {
        if self.slot.zip(earlier.slot).is_some_and(|(own, other)| own != other) {
            return false;
        }
        let is_signal = match (self.kind, earlier.kind) {
            (Some(kind), Some(before)) => kind != WriteKind::Data && kind != before,
            _ => false,
        };
        (self.is_write() || earlier.is_write())
            && (self.is_barrier || earlier.is_barrier || is_signal || (key.is_some() && key == earlier_key))
    }
}

/// Summarises the first commands of a batch, to show in constant time that a new one depends on none of them.
pub(super) struct Summary {
    /// The number of commands that were added.
    pub count: usize,
    /// One role for each combination of `kind` and `is_barrier`.
    roles: Vec<Role>,
    key_hashes: FxHashSet<u64>,
}

impl Summary {
    pub(crate) fn with_capacity(commands: usize) -> Summary {
        Summary {
            count: 0,
            roles: Vec::new(),
            key_hashes: FxHashSet::with_capacity_and_hasher(commands, FxBuildHasher),
        }
    }

    pub(crate) fn add(&mut self, role: Role, key: Option<&Key>) {
        self.count += 1;
        if !self.roles.iter().any(|known| (known.kind, known.is_barrier) == (role.kind, role.is_barrier)) {
            self.roles.push(Role { slot: None, ..role });
        }
        self.key_hashes.extend(key.map(hash_of));
    }

    /// Returns true if the command certainly depends on no added command.
    pub(crate) fn is_independent(&self, role: Role, key: Option<&Key>) -> bool {
        !self.roles.iter().any(|earlier| role.depends_on(None, *earlier, None))
            && key.is_none_or(|key| !self.key_hashes.contains(&hash_of(key)))
    }
}

fn hash_of(key: &Key) -> u64 {
    FxBuildHasher.hash_one(&key.bytes[..])
}

/// Predicts the state of a key after the batch's earlier writes, to decide whether an `mg` or `gat` of that
/// key can be part of a run. *Small* means at most `SMALL_MAX_BYTES`.
pub(super) enum PredictedKeyState {
    /// The key is absent, or has a small value that is not stale.
    SmallAndFresh,
    /// The key is absent or small and not stale, provided that it was not stale before the batch and its
    /// value had at most this many bytes.
    IfAtMost(usize),
    Unknown,
}

pub(super) fn forecast<'c>(
    key: Option<&Key>,
    earlier: impl DoubleEndedIterator<Item = &'c Command>,
) -> PredictedKeyState {
    use StoreMode::{Add, Append, Cas, Prepend, Replace, Set};
    let mut bytes = 0;
    for command in earlier.rev().filter(|command| command.key() == key) {
        let Command::Write(write) = command else { continue };
        bytes += write.value_bytes();
        match write {
            _ if bytes > SMALL_MAX_BYTES => return PredictedKeyState::Unknown,
            Write::Store { mode: Set, .. } | Write::Delete { version: None, .. } => {
                return PredictedKeyState::SmallAndFresh;
            }
            Write::Store { mode: Add | Replace | Cas(_) | Append | Prepend, .. }
            | Write::Increment { .. }
            | Write::Adjust { .. }
            | Write::Touch { .. }
            | Write::GetAndTouch { .. } => {}
            _ => return PredictedKeyState::Unknown,
        }
    }
    PredictedKeyState::IfAtMost(SMALL_MAX_BYTES - bytes)
}

/// Returns whether the command may publish a pub/sub message directly, in its own log entry. That holds for a
/// `PUBLISH` or a script in the slot that stores the namespace's channels. In other slots, the slave
/// publishes a command's messages after the batch.
pub(super) fn may_publish_at_once(command: &Command) -> bool {
    operations_of(command).is_some_and(|all| {
        all.has(|act| matches!(act, Act::Publish(_) | Act::Script(_))) && is_in_channels_slot(all)
    })
}

/// Returns whether the command has an `SPUBLISH`. It is sent to the slot of all channels, but must keep its
/// order with the commands in the slot of its own channel.
pub(super) fn publishes_to_shard(command: &Command) -> bool {
    operations_of(command).is_some_and(|all| all.has(|act| matches!(act, Act::Publish(it) if it.is_sharded)))
}

fn operations_of(command: &Command) -> Option<&Operations> {
    if let Command::Write(Write::Operations(all)) = command { Some(all) } else { None }
}

fn is_in_channels_slot(operations: &Operations) -> bool {
    let Key { namespace, bytes } = &operations.key;
    slot_of(namespace, bytes) == slot_of(namespace, &channels::KEY)
}

/// Classes of writes for ordering. Between different keys, a `Push` or a `Delete` waits for the earlier
/// writes of the other two kinds. A `Data` write waits for none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Data,
    /// Adds an element that a worker may be waiting for.
    Push,
    /// Removes a key or a named element, which may be a lock.
    Delete,
}

impl WriteKind {
    /// Classifies a command. A read that may write in a follow-up, such as `mg N`, counts as `Data`, so that
    /// it waits for no write to another key.
    fn classify(command: &Command) -> WriteKind {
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
    ) || matches!(act.as_compound(), Some(CompoundAct::TrimReferenced { entry: Some(_), .. }))
}

fn is_delete(act: &Act) -> bool {
    match act {
        Act::DeleteIfEqual(_) | Act::DeleteIf { .. } => true,
        Act::Compound(act) => matches!(**act, CompoundAct::TakeFields(_)),
        _ => is_plain_delete(act),
    }
}

fn is_plain_delete(act: &Act) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_that_releases_a_lock_waits_for_earlier_writes() {
        for line in ["del k", "getdel k", "delifeq k v", "delex k", "delex k ifeq v", "hgetdel k fields 1 f"]
        {
            let request = dkc_resp::request(&dkc_resp::testing::words_of(line), 0).unwrap();
            let all = dkc_kv::Operations::one(Default::default(), request.operation().unwrap().clone());
            assert_eq!(WriteKind::classify(&all.into_command()), WriteKind::Delete, "{line}");
        }
    }

    #[test]
    fn a_summary_misses_no_dependency_and_is_exact_for_a_new_key() {
        let keys = ["a", "b", "new"].map(|name| Key { namespace: Default::default(), bytes: name.into() });
        let [a, b, new] = keys.each_ref().map(Some);
        let kinds = [None, Some(WriteKind::Data), Some(WriteKind::Push), Some(WriteKind::Delete)];
        let role = |kind, is_barrier| Role {
            kind,
            is_barrier,
            has_sequel: false,
            probe_max_bytes: None,
            slot: None,
        };
        let roles = kinds.map(|kind| [role(kind, false), role(kind, true)]).concat();
        for &first in &roles {
            for &second in &roles {
                let mut summary = Summary::with_capacity(2);
                summary.add(first, a);
                summary.add(second, b);
                for &last in &roles {
                    let depends = last.depends_on(new, first, a) || last.depends_on(new, second, b);
                    let independent = [a, b, new, None].map(|key| summary.is_independent(last, key));
                    assert_eq!(
                        independent,
                        [false, false, !depends, !depends],
                        "{first:?} {second:?} {last:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn by_slot_a_barrier_waits_only_for_its_own_slot_and_for_commands_across_slots() {
        let barrier = |slot: Option<u16>| Role {
            kind: Some(WriteKind::Data),
            is_barrier: true,
            has_sequel: false,
            probe_max_bytes: None,
            slot: slot.map(SlotId),
        };
        let depends =
            [Some(1), Some(2), None].map(|slot| barrier(Some(1)).depends_on(None, barrier(slot), None));
        assert_eq!(depends, [true, false, true]);
        let mut summary = Summary::with_capacity(2);
        [2, 1].into_iter().for_each(|slot| summary.add(barrier(Some(slot)), None));
        assert!(!summary.is_independent(barrier(Some(1)), None));
    }
}
