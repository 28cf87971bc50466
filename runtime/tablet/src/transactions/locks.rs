//! Identifies locks, and finds the locks for which a request must wait.

use std::ops::RangeInclusive;

use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::operation::Act;
use dkc_kv::{Key, Operations, Read, Write};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The lock of one key, made of hashes. Keys whose hashes collide share a lock, which only costs a wait. The
/// locks sort by namespace and then by slot, so one range covers a whole slot or namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lock {
    pub(super) namespace: u64,
    pub(crate) slot: SlotId,
    key: u64,
}

/// The locks of a key, a slot or a namespace, all of which must be free for a request to run.
pub type Claim = RangeInclusive<Lock>;

pub(super) fn hash_of(namespace: &Namespace) -> u64 {
    xxh3_64(namespace.as_str().as_bytes())
}

/// Returns the lock of each key.
pub(crate) fn locks_of(
    namespace: &Namespace,
    keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> impl Iterator<Item = Lock> {
    let hash = hash_of(namespace);
    keys.into_iter().map(move |key| {
        let key = key.as_ref();
        Lock { namespace: hash, slot: slot_of(namespace, key), key: xxh3_64_with_seed(key, hash) }
    })
}

fn of_slots(namespace: &Namespace, first: SlotId, last: SlotId) -> Vec<Claim> {
    let namespace = hash_of(namespace);
    vec![Lock { namespace, slot: first, key: 0 }..=Lock { namespace, slot: last, key: u64::MAX }]
}

fn of_namespace(namespace: &Namespace) -> Vec<Claim> {
    of_slots(namespace, SlotId(0), SlotId(u16::MAX))
}

fn of_key(key: &Key) -> Vec<Claim> {
    locks_of(&key.namespace, [&key.bytes]).map(|lock| lock..=lock).collect()
}

/// Returns the locks that must be free for these operations to run.
pub fn claims_of_operations(operations: &Operations) -> Vec<Claim> {
    let Key { namespace, bytes } = &operations.key;
    if operations.has(|act| matches!(act, Act::Namespace(_))) {
        of_namespace(namespace)
    } else if operations.has(|act| matches!(act, Act::Script(_)) || act.has_patterns()) {
        let slot = slot_of(namespace, bytes);
        of_slots(namespace, slot, slot)
    } else if let Some(key) = operations.record_to_read() {
        of_key(key)
    } else {
        locks_of(namespace, operations.named_keys()).map(|lock| lock..=lock).collect()
    }
}

/// Returns the locks that must be free for a write to be applied.
pub(crate) fn claims_of_write(write: &Write) -> Vec<Claim> {
    match write {
        Write::Operations(operations) => claims_of_operations(operations),
        Write::Flush { namespace, after_ms: 0 } => of_namespace(namespace),
        // No key has this slot, so a delayed flush waits only for a prepared flush, which would cancel it.
        Write::Flush { namespace, .. } => of_slots(namespace, SlotId(u16::MAX), SlotId(u16::MAX)),
        // The evaluation of effects has checked their locks, and a standby has none.
        Write::Effects(_) | Write::Standby(_) | Write::Layout(_) => Vec::new(),
        write => write.key().map(of_key).unwrap_or_default(),
    }
}

/// Returns the locks for which the leader delays a write.
///
/// A part publishes its key events when it is resolved, which can be after the client's reply. A new setting
/// for key events therefore waits for all parts. The tablet does not check this when it applies the setting,
/// because stored logs contain settings that were applied beside a part.
pub(crate) fn claims_in_queue(write: &Write) -> Vec<Claim> {
    match write {
        Write::Notify { namespace, .. } => of_namespace(namespace),
        write => claims_of_write(write),
    }
}

/// Returns the locks that may hide a committed change from a read.
pub fn claims_of_read(read: &Read) -> Vec<Claim> {
    match read {
        Read::Get { key } => of_key(key),
        Read::Operations(operations) if operations.draft_call().is_some_and(|call| !call.waits) => Vec::new(),
        Read::Operations(operations) => claims_of_operations(operations),
        Read::Scan { namespace, .. } | Read::Count { namespace } | Read::Expiring { namespace } => {
            of_namespace(namespace)
        }
        Read::Channels(_) | Read::Evicted { .. } | Read::Standby | Read::LayoutReport => Vec::new(),
    }
}
