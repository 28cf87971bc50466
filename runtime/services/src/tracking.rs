//! Who is told when a record changes: slaves that keep what they have read, as in Redis' client-side caching.
//! A key is told once; the next read tracks it again.
//!
//! *Invariant:* a key is tracked before it is read, and a change is told under the lock that readers of the
//! state wait for. So whoever has read the old value is told, perhaps before the answer arrives.
//! *Invariant:* a write never waits for a slave. One that does not take what it is sent is told to forget
//! everything, in a few bytes.
//!
//! Nothing of this is replicated: each replica tells what it has answered when it applies the change itself,
//! also one that no longer leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Kind, encode_invalidate};
use dkc_net::Sender;
use parking_lot::Mutex;

/// Keys of one tablet, counted for each slave that keeps them; about 2 MB. Above it, one has to be forgotten
/// for each new one.
const TRACKED_MAX: usize = 64 * 1024;

/// Of one tablet.
pub struct Tracking {
    group: GroupId,
    /// Read for every entry: all that a tablet without such slaves pays.
    is_used: AtomicBool,
    readers: Mutex<Readers>,
}

#[derive(Default)]
struct Readers {
    /// By their numbers.
    connections: BTreeMap<u64, Sender>,
    tracked: Tracked,
}

/// Fingerprints of keys, each with the connection on which it is to be told.
#[derive(Default)]
struct Tracked(BTreeSet<(u64, u64)>);

impl Tracking {
    pub fn new(group: GroupId) -> Tracking {
        Tracking { group, is_used: AtomicBool::new(false), readers: Mutex::default() }
    }

    /// Whether anybody wants to be told. Under the lock of the state this knows of all who have read it.
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// The keys with these fingerprints are about to be read for a slave that keeps them.
    pub fn track(&self, reader: &Sender, keys: impl Iterator<Item = u64>) {
        let mut readers = self.readers.lock();
        readers.connections.entry(reader.number()).or_insert_with(|| reader.clone());
        self.is_used.store(true, Ordering::Relaxed);
        for key in keys {
            if let Some((key, reader)) = readers.tracked.insert(key, reader.number()) {
                self.tell(&mut readers, reader, &[key]);
            }
        }
    }

    /// The keys with these fingerprints change.
    pub fn changed(&self, keys: impl Iterator<Item = u64>) {
        let mut readers = self.readers.lock();
        for (reader, keys) in readers.tracked.take(keys) {
            self.tell(&mut readers, reader, &keys);
        }
    }

    /// Anything may have changed, or change from now on without being told.
    pub fn changed_all(&self) {
        let mut readers = self.readers.lock();
        for reader in readers.tracked.take_all() {
            self.tell(&mut readers, reader, &[]);
        }
    }

    /// The connection has ended.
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

    /// No keys: everything that was read on the connection.
    fn tell(&self, readers: &mut Readers, reader: u64, keys: &[u64]) {
        let Some(sender) = readers.connections.get(&reader) else { return };
        let is_slow = !sender.has_room_for_large();
        let keys: &[u64] = if is_slow { &[] } else { keys };
        let told = sender.send_with(Kind::Invalidate, 0, self.group, |out| encode_invalidate(keys, out));
        if let Err(error) = told {
            // With the connection, the slave forgets what it has read there.
            sender.close(&error.to_string());
        }
        if is_slow {
            readers.tracked.forget(reader);
        }
    }
}

impl Tracked {
    /// What had to go instead, if there was no room.
    fn insert(&mut self, key: u64, reader: u64) -> Option<(u64, u64)> {
        self.0.insert((key, reader));
        if self.0.len() <= TRACKED_MAX {
            return None;
        }
        // Fingerprints are spread evenly, so the next one is any one.
        let next = self.0.range((key, reader + 1)..).next().or_else(|| self.0.first()).copied()?;
        self.0.remove(&next);
        Some(next)
    }

    /// Who keeps which of these keys. They are tracked no more.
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

    /// Who keeps any key. None is tracked any more.
    fn take_all(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.0).into_iter().map(|(_, reader)| reader).collect()
    }

    fn forget(&mut self, reader: u64) {
        self.0.retain(|(_, of)| *of != reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_told_once_to_everybody_who_keeps_the_key() {
        let mut tracked = Tracked::default();
        for (key, reader) in [(7, 1), (7, 2), (8, 2), (9, 1), (7, 1)] {
            assert_eq!(tracked.insert(key, reader), None);
        }
        let told = tracked.take([5, 7, 8].into_iter());
        assert_eq!(told, BTreeMap::from([(1, vec![7]), (2, vec![7, 8])]));
        assert!(tracked.take([7, 8].into_iter()).is_empty());
        tracked.insert(7, 2);
        tracked.forget(1);
        assert_eq!(tracked.take_all(), BTreeSet::from([2]));
        assert!(tracked.take_all().is_empty());
    }

    #[test]
    fn without_room_one_key_is_told_for_each_new_one() {
        let mut tracked = Tracked::default();
        let (last, step) = (TRACKED_MAX as u64, 10);
        assert!((0..last).all(|key| tracked.insert(key * step, 1).is_none()));
        assert_eq!(tracked.insert(step, 1), None, "it is there already");
        assert_eq!(tracked.insert(11, 2), Some((20, 1)));
        assert_eq!(tracked.insert(last * step, 2), Some((0, 1)), "the first one follows the last one");
        let left = tracked.take([0, 10, 11, 20].into_iter());
        assert_eq!(left, BTreeMap::from([(1, vec![10]), (2, vec![11])]));
    }
}
