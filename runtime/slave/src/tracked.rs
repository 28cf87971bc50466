//! Tracks the keys that clients cache (`CLIENT TRACKING`). Servers send the slave an invalidation when such a
//! key changes, as they do for the slave's own cache. The slave forwards it to the clients and forgets the
//! key.
//!
//! *Invariant:* a key is registered here before it is read, and is never forgotten without an invalidation to
//! its clients.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dkc_kv::Key;
use dkc_platform::worker;
use parking_lot::Mutex;

/// The interval at which the slave tells the tracking clients to drop all cached keys. This bounds how long
/// they keep an outdated value, because a leader that is cut off from the other servers sends no
/// invalidations.
const INVALIDATE_ALL_INTERVAL: Duration = Duration::from_secs(60);
/// The memory for the tracked keys of all clients. Beyond it, the slave invalidates arbitrary keys to make
/// room.
const TRACKED_MAX_BYTES: usize = 16 * 1024 * 1024;
/// The estimated overhead of a tracked key, in addition to its bytes.
const ENTRY_BYTES: usize = 128;

/// A client that caches keys and receives their invalidations.
pub(crate) trait InvalidationSink: Send + Sync {
    /// Invalidates one key, or all keys for `None`. Must not block.
    fn invalidate(&self, key: Option<Bytes>);
}

/// The tracked keys of all clients of a slave.
#[derive(Default)]
pub(crate) struct TrackedKeys(Mutex<Copies>);

#[derive(Default)]
struct Copies {
    /// The tracked keys, indexed by key fingerprint and the address of the client's `InvalidationSink`.
    all: BTreeMap<(u64, usize), (Bytes, Weak<dyn InvalidationSink>)>,
    bytes: usize,
}

impl Copies {
    fn invalidate_key(&mut self, fingerprint: u64) {
        for (_, (key, sink)) in self.all.extract_if((fingerprint, 0)..=(fingerprint, usize::MAX), |_, _| true)
        {
            self.bytes -= ENTRY_BYTES + key.len();
            if let Some(sink) = sink.upgrade() {
                sink.invalidate(Some(key));
            }
        }
    }
}

impl TrackedKeys {
    pub(crate) fn note(&self, key: &Key, sink: &Arc<dyn InvalidationSink>) {
        let (copies, id) = (&mut *self.0.lock(), (key.fingerprint(), Arc::as_ptr(sink).addr()));
        // Make room by invalidating the keys that follow the new one in fingerprint order. Fingerprints are
        // evenly distributed, so this amounts to random eviction.
        while copies.bytes > TRACKED_MAX_BYTES
            && let Some(((next, _), _)) = copies.all.range(id..).chain(&copies.all).next()
        {
            copies.invalidate_key(*next);
        }
        copies.all.entry(id).or_insert_with(|| {
            copies.bytes += ENTRY_BYTES + key.bytes.len();
            (Bytes::copy_from_slice(&key.bytes), Arc::downgrade(sink))
        });
    }

    /// Invalidates a key for one client, if that client tracks it.
    pub(crate) fn invalidate_for(&self, key: &Key, sink: &Arc<dyn InvalidationSink>) {
        let mut copies = self.0.lock();
        if let Some((key, _)) = copies.all.remove(&(key.fingerprint(), Arc::as_ptr(sink).addr())) {
            copies.bytes -= ENTRY_BYTES + key.len();
            sink.invalidate(Some(key));
        }
    }

    pub(crate) fn invalidate_keys(&self, fingerprints: &[u64]) {
        let mut copies = self.0.lock();
        fingerprints.iter().for_each(|fingerprint| copies.invalidate_key(*fingerprint));
    }

    pub(crate) fn invalidate_all(&self) {
        // Keep the lock, so that a key that `invalidate_for` misses already has its invalidation queued.
        let mut copies = self.0.lock();
        let all = std::mem::take(&mut *copies).all.into_iter();
        let sinks: BTreeMap<_, _> = all.map(|((_, address), (_, sink))| (address, sink)).collect();
        sinks.values().filter_map(Weak::upgrade).for_each(|sink| sink.invalidate(None));
    }

    /// Invalidates all keys every [`INVALIDATE_ALL_INTERVAL`]. Never returns.
    pub(crate) async fn invalidate_periodically(&self) {
        loop {
            worker::sleep(INVALIDATE_ALL_INTERVAL).await;
            self.invalidate_all();
        }
    }
}
