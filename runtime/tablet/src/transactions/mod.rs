//! Holds a tablet's share of the transactions across slots: the parts that it has prepared, with their locks,
//! and the commit records of the attempts that it has decided. `operations/commit.rs` changes this state.
//!
//! *Invariant (N3):* between its preparation and its resolve, nothing else changes a key of a part.

mod locks;
mod plan;
mod table;

use std::cell::LazyCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{routing_part, slot_of};
use dkc_kv::codec::{BadBytes, pack, unpack};
use dkc_kv::operation::Act;
use dkc_kv::operation::transaction::{AttemptId, TransactionStep};
use dkc_kv::quota::may_grow;
use dkc_kv::{Command, Key, Operation, Operations, Read, Value, Write};
pub(crate) use locks::claims_of_write;
pub(crate) use locks::locks_of;
pub use locks::{Claim, Lock, claims_of_operations, claims_of_read};
pub use plan::{LockPlan, LockRequest, Turn};
use serde::{Deserialize, Serialize};
use table::Table;

use crate::overlay::Overlay;
use crate::rows::KIND_SYSTEM;

const GENERATION_ROW: &[u8] = &[KIND_SYSTEM, b'g'];

/// A part that waits for the outcome of its attempt.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PreparedPart {
    /// A key of the deciding tablet.
    pub decider: Key,
    /// The key by which the part's steps are routed.
    pub key: Key,
    pub(crate) writes: Vec<Operation>,
    /// The keys that the part has read or watched.
    pub(crate) read_keys: Vec<Bytes>,
    /// The version that the preparation allocated, which orders it among the tablet's writes.
    pub position: u64,
    pub(crate) clock_ms: u64,
    pub(crate) value_max_bytes: u64,
}

impl PreparedPart {
    /// Returns the locked keys. A key may occur several times.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.writes.iter().flat_map(Operation::keys).chain(&self.read_keys)
    }

    /// Returns whether the part flushes, or writes but adds no data.
    pub fn only_frees(&self) -> bool {
        self.writes.iter().any(|write| write.act.is_flush())
            || (!self.writes.is_empty() && !self.writes.iter().any(|write| may_grow(&write.act)))
    }

    /// Returns the time at which this tablet runs the attempt that has locked these keys. It is the attempt's
    /// time, unless one of the clocks is wrong.
    pub(crate) fn time_of_evaluation(&self, now_ms: u64, tolerance_ms: u64) -> u64 {
        if now_ms.abs_diff(self.clock_ms) <= tolerance_ms { now_ms } else { self.clock_ms }
    }

    fn locks(&self) -> impl Iterator<Item = Lock> {
        locks_of(&self.key.namespace, self.keys())
    }
}

/// The proof that an attempt has committed. It exists until all parts that write are resolved.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CommitRecord {
    /// A key of the deciding tablet.
    pub decider: Key,
    /// One key of each prepared part that writes.
    pub writers: Vec<Key>,
}

/// The unfinished transactions of one tablet.
#[derive(Debug, Clone, Default)]
pub struct Transactions {
    parts: Table<PreparedPart, b't'>,
    commits: Table<CommitRecord, b'u'>,
    /// For each part that has locked a whole namespace, the hash of that namespace.
    namespace_locks: Table<u64, b'k'>,
    /// All undecided attempts of earlier generations are aborted. This one number replaces a record for each
    /// abort, which no tablet could ever safely delete.
    generation: u64,
    holders: BTreeMap<Lock, AttemptId>,
}

impl Transactions {
    /// Loads a system row. Returns false if it does not concern transactions.
    pub(crate) fn load(&mut self, row: &[u8], value: &[u8]) -> Result<bool, BadBytes> {
        if row == GENERATION_ROW {
            self.generation = unpack(value, "generation row")?;
        } else if let Some(id) = self.parts.load(row, value)? {
            self.holders
                .extend(self.parts.get(id).into_iter().flat_map(PreparedPart::locks).map(|lock| (lock, id)));
        } else {
            return Ok(
                self.commits.load(row, value)?.is_some() || self.namespace_locks.load(row, value)?.is_some()
            );
        }
        Ok(true)
    }

    pub(crate) fn add_part(&mut self, id: AttemptId, part: PreparedPart, changes: &mut Overlay) {
        self.holders.extend(part.locks().map(|lock| (lock, id)));
        self.parts.insert(id, part, changes);
    }

    /// Extends the locks of a prepared part to all keys of its namespace.
    pub(crate) fn lock_namespace(&mut self, id: AttemptId, namespace: &Namespace, changes: &mut Overlay) {
        self.namespace_locks.insert(id, locks::hash_of(namespace), changes);
    }

    pub(crate) fn remove_part(&mut self, id: AttemptId, changes: &mut Overlay) -> Option<PreparedPart> {
        let part = self.parts.remove(id, changes)?;
        self.namespace_locks.remove(id, changes);
        for lock in part.locks() {
            self.holders.remove(&lock);
        }
        Some(part)
    }

    pub(crate) fn commit(&mut self, id: AttemptId, decider: &Key, writers: &[Key], changes: &mut Overlay) {
        self.commits.insert(
            id,
            CommitRecord { decider: decider.clone(), writers: writers.to_vec() },
            changes,
        );
    }

    pub(crate) fn forget(&mut self, id: AttemptId, changes: &mut Overlay) {
        self.commits.remove(id, changes);
    }

    /// Ensures that the attempt never commits. The other undecided attempts of its generation restart.
    pub(crate) fn abort(&mut self, id: AttemptId, changes: &mut Overlay) {
        if id.generation >= self.generation {
            self.generation = id.generation.saturating_add(1);
            changes.insert(GENERATION_ROW.to_vec(), Some(pack(&self.generation)));
        }
    }

    /// Drops all parts and commit records, because another cluster's data replaces this tablet's.
    pub(crate) fn clear(&mut self, changes: &mut Overlay) {
        self.parts.clear(changes);
        self.commits.clear(changes);
        self.namespace_locks.clear(changes);
        self.holders.clear();
    }

    /// Returns the generation in which new attempts begin.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether the tablet has neither a part nor a commit record.
    pub fn is_idle(&self) -> bool {
        self.parts.is_empty() && self.commits.is_empty()
    }

    /// Returns whether any key is locked. A part that locks a namespace also names a key.
    #[inline]
    pub fn has_locks(&self) -> bool {
        !self.holders.is_empty()
    }

    /// Returns whether the tablet has a part of this attempt.
    pub fn has_prepared(&self, id: AttemptId) -> bool {
        self.parts.get(id).is_some()
    }

    pub(crate) fn part(&self, id: AttemptId) -> Option<&PreparedPart> {
        self.parts.get(id)
    }

    pub(crate) fn is_locked_by(&self, id: AttemptId, namespace: &Namespace, key: &[u8]) -> bool {
        self.has_locks() && locks_of(namespace, [key]).any(|lock| self.holders.get(&lock) == Some(&id))
    }

    /// Returns whether the tablet has a commit record of this attempt.
    pub fn has_committed(&self, id: AttemptId) -> bool {
        self.commits.get(id.whole()).is_some()
    }

    /// Returns the prepared parts, oldest transaction first.
    pub fn parts(&self) -> impl Iterator<Item = (AttemptId, &PreparedPart)> {
        self.parts.iter()
    }

    /// Returns the commit records, oldest transaction first.
    pub fn commits(&self) -> impl Iterator<Item = (AttemptId, &CommitRecord)> {
        self.commits.iter()
    }

    /// Returns the attempt that holds each of the claimed locks.
    pub fn holders(&self, claims: &[Claim]) -> impl Iterator<Item = AttemptId> {
        let of_keys = claims.iter().flat_map(|claim| self.holders.range(claim.clone())).map(|(_, id)| *id);
        of_keys.chain(claims.iter().filter_map(|claim| self.namespace_holder(*claim.start())))
    }

    fn namespace_holder(&self, lock: Lock) -> Option<AttemptId> {
        self.namespace_locks.iter().find(|(_, hash)| **hash == lock.namespace).map(|(id, _)| id)
    }

    pub(crate) fn lock_count(&self) -> usize {
        self.holders.len()
    }

    pub(crate) fn is_held(&self, lock: Lock) -> bool {
        self.holders.contains_key(&lock) || self.namespace_holder(lock).is_some()
    }

    /// Like `is_locked`, but ignores the lock of a flush, which needs no values.
    pub(crate) fn is_named_by_part(&self, namespace: &Namespace, key: &[u8]) -> bool {
        self.has_locks() && locks_of(namespace, [key]).any(|lock| self.holders.contains_key(&lock))
    }

    pub(crate) fn is_locked(&self, namespace: &Namespace, key: &[u8]) -> bool {
        self.has_locks() && locks_of(namespace, [key]).any(|lock| self.is_held(lock))
    }

    /// Returns whether a lock keeps this write out of the current entry. Steps check their own locks.
    #[inline]
    pub(crate) fn is_blocked_by_lock(&self, write: &Write) -> bool {
        self.has_locks() && write.step().is_none() && self.holders(&claims_of_write(write)).next().is_some()
    }

    /// Returns whether this read might miss a committed change.
    #[inline]
    pub fn delays(&self, read: &Read) -> bool {
        self.has_locks() && self.holders(&claims_of_read(read)).next().is_some()
    }
}

/// Whether all keys are in one slot. Slaves and servers check this too, but the tablet does not rely on them.
pub fn is_in_one_slot(operations: &Operations) -> bool {
    let Key { namespace, bytes } = &operations.key;
    let slot = LazyCell::new(|| slot_of(namespace, bytes));
    namespace.tag_hash().is_some()
        || operations.named_keys().all(|key| key == bytes || slot_of(namespace, key) == *slot)
}

/// Returns whether a pattern of `SORT` may name a key outside the slot of the sorted key.
pub(crate) fn has_pattern_across_slots(namespace: &Namespace, command: &Operation) -> bool {
    let Act::Sort(sort) = &command.act else { return false };
    sort.by.iter().chain(&sort.gets).filter(|pattern| pattern.contains(&b'*')).any(|pattern| {
        routing_part(pattern).contains(&b'*')
            || slot_of(namespace, pattern) != slot_of(namespace, &command.key)
    })
}

/// Returns whether the command is a client's request across slots, which needs a coordinator.
#[inline]
pub fn spans_slots(command: &Command) -> bool {
    command.operations().is_some_and(|all| match (all.step(), &all.key.namespace) {
        (Some(step), _) => matches!(step, TransactionStep::InNamespace { .. }),
        (None, namespace) => {
            namespace.tag_hash().is_none()
                && (!is_in_one_slot(all) || all.all.iter().any(|it| has_pattern_across_slots(namespace, it)))
        }
    })
}

/// Returns all answers of a transaction in order. `own` belongs at `positions`, and `others` fill the gaps.
pub fn merge_answers(own: Vec<Value>, positions: &[u32], others: Vec<Value>) -> Vec<Value> {
    let mut all = Vec::with_capacity(own.len() + others.len());
    let mut others = others.into_iter();
    for (answer, position) in own.into_iter().zip(positions) {
        all.extend(others.by_ref().take((*position as usize).saturating_sub(all.len())));
        all.push(answer);
    }
    all.extend(others);
    all
}
