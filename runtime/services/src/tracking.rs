//! Sends invalidations to slaves that cache the keys they have read, like client-side caching in Redis.
//!
//! An invalidation ends the tracking of its key, and the next read starts it again. Tracking is not
//! replicated. Each replica invalidates the reads that it answered when it applies the change, even if it is
//! no longer the leader.
//!
//! *Invariant:* a key is tracked before it is read, and its invalidation is sent under the state lock that
//! readers wait for. Every slave that has read the old value therefore gets an invalidation, possibly before
//! the answer to its read.
//!
//! *Invariant:* a write never waits for a slave. A slave with a congested connection gets one short message
//! that invalidates everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Kind, encode_invalidate};
use dkc_net::Sender;
use parking_lot::Mutex;

use crate::changed_keys::ChangeRecords;

/// The maximum number of tracked pairs of key and slave in one tablet, which take about 2 MB. At the limit,
/// each new pair displaces a random other pair, whose slave gets an invalidation.
const TRACKED_MAX: usize = 64 * 1024;

/// The keys of one tablet that slaves have cached.
pub struct Tracking {
    group: GroupId,
    /// Whether any slave tracks individual keys. While no slave tracks anything, applying an entry only
    /// checks this flag and a similar flag in `records`.
    is_used: AtomicBool,
    readers: Mutex<Readers>,
    /// The names of changed keys, for slaves that track all keys of a namespace.
    pub records: ChangeRecords,
}

#[derive(Default)]
struct Readers {
    /// The connections of the slaves, by connection number.
    connections: BTreeMap<u64, Sender>,
    tracked: CachedKeySet,
}

/// Pairs of a key's fingerprint (hash) and the number of the connection that gets its invalidation.
#[derive(Default)]
struct CachedKeySet(BTreeSet<(u64, u64)>);

impl Tracking {
    pub fn new(group: GroupId) -> Tracking {
        let (is_used, readers, records) = Default::default();
        Tracking { group, is_used, readers, records }
    }

    /// Returns whether any slave tracks keys. A caller that holds the write lock of the tablet's state misses
    /// no slave that has read that state, because keys are tracked before they are read.
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed) || self.records.is_used()
    }

    /// Tracks the keys with these fingerprints for a slave. Call it before the keys are read.
    pub fn track(&self, reader: &Sender, keys: impl Iterator<Item = u64>) {
        let mut readers = self.readers.lock();
        readers.connections.entry(reader.number()).or_insert_with(|| reader.clone());
        self.is_used.store(true, Ordering::Relaxed);
        for key in keys {
            if let Some((key, reader)) = readers.tracked.insert(key, reader.number()) {
                self.send_invalidation(&mut readers, reader, &[key]);
            }
        }
    }

    /// Invalidates the keys with these fingerprints.
    pub fn changed(&self, keys: impl Iterator<Item = u64>) {
        let mut readers = self.readers.lock();
        for (reader, keys) in readers.tracked.take(keys) {
            self.send_invalidation(&mut readers, reader, &keys);
        }
    }

    /// Invalidates all keys. Call it when any key may have changed, or when this replica may miss future
    /// changes.
    pub fn changed_all(&self) {
        self.records.clear();
        let mut readers = self.readers.lock();
        for reader in readers.tracked.take_all() {
            self.send_invalidation(&mut readers, reader, &[]);
        }
    }

    /// Stops tracking keys for a connection that has closed.
    pub fn end(&self, reader: &Sender) {
        if !self.is_used() {
            return;
        }
        let mut readers = self.readers.lock();
        if readers.connections.remove(&reader.number()).is_some() {
            readers.tracked.forget(reader.number());
        }
        self.is_used.store(!readers.connections.is_empty(), Ordering::Relaxed);
    }

    /// Sends an invalidation. An empty list of keys invalidates everything that was read on the connection.
    fn send_invalidation(&self, readers: &mut Readers, reader: u64, keys: &[u64]) {
        let Some(sender) = readers.connections.get(&reader) else { return };
        let is_slow = !sender.has_room_for_large();
        let keys: &[u64] = if is_slow { &[] } else { keys };
        let notified = sender.send_with(Kind::Invalidate, 0, self.group, |out| encode_invalidate(keys, out));
        if let Err(error) = notified {
            // When the connection closes, the slave discards everything that it has read on it.
            sender.close(&error.to_string());
        }
        if is_slow {
            readers.tracked.forget(reader);
        }
    }
}

impl CachedKeySet {
    /// Tracks a key. If the set is full, removes and returns another pair, which the caller must invalidate.
    fn insert(&mut self, key: u64, reader: u64) -> Option<(u64, u64)> {
        self.0.insert((key, reader));
        if self.0.len() <= TRACKED_MAX {
            return None;
        }
        // Fingerprints are evenly distributed, so evicting the pair that follows the new one amounts to a
        // random choice.
        let next = self.0.range((key, reader + 1)..).next().or_else(|| self.0.first()).copied()?;
        self.0.remove(&next);
        Some(next)
    }

    /// Stops tracking these keys and returns them, grouped by connection.
    fn take(&mut self, keys: impl Iterator<Item = u64>) -> BTreeMap<u64, Vec<u64>> {
        let mut taken: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for key in keys {
            while let Some((_, reader)) = self.0.range((key, 0)..=(key, u64::MAX)).next().copied() {
                self.0.remove(&(key, reader));
                taken.entry(reader).or_default().push(key);
            }
        }
        taken
    }

    /// Stops tracking all keys and returns the connections that had any.
    fn take_all(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.0).into_iter().map(|(_, reader)| reader).collect()
    }

    fn forget(&mut self, reader: u64) {
        self.0.retain(|(_, owner)| *owner != reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reported_once_to_every_slave_that_caches_the_key() {
        let mut tracked = CachedKeySet::default();
        for (key, reader) in [(7, 1), (7, 2), (8, 2), (9, 1), (7, 1)] {
            assert_eq!(tracked.insert(key, reader), None);
        }
        let notified = tracked.take([5, 7, 8].into_iter());
        assert_eq!(notified, BTreeMap::from([(1, vec![7]), (2, vec![7, 8])]));
        assert!(tracked.take([7, 8].into_iter()).is_empty());
        tracked.insert(7, 2);
        tracked.forget(1);
        assert_eq!(tracked.take_all(), BTreeSet::from([2]));
        assert!(tracked.take_all().is_empty());
    }

    #[test]
    fn a_full_tracking_table_invalidates_one_key_for_each_new_one() {
        let mut tracked = CachedKeySet::default();
        let (last, step) = (TRACKED_MAX as u64, 10);
        assert!((0..last).all(|key| tracked.insert(key * step, 1).is_none()));
        assert_eq!(tracked.insert(step, 1), None, "it is there already");
        assert_eq!(tracked.insert(11, 2), Some((20, 1)));
        assert_eq!(tracked.insert(last * step, 2), Some((0, 1)), "the first one follows the last one");
        let left = tracked.take([0, 10, 11, 20].into_iter());
        assert_eq!(left, BTreeMap::from([(1, vec![10]), (2, vec![11])]));
    }
}
