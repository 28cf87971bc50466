//! The keys that clients keep copies of (`CLIENT TRACKING`). Servers tell the slave when one changes, as they
//! do for its own cache, and the slave tells those clients, once.
//!
//! *Invariant:* a key is noted here before it is read, and is not forgotten without its clients being told.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dkc_kv::Key;
use parking_lot::Mutex;

/// A leader that is cut off from the other servers tells nothing, so all copies are given up this often.
const TRUSTED_MAX: Duration = Duration::from_secs(60);
const TRACKED_MAX_BYTES: usize = 16 * 1024 * 1024;
/// What a key takes beside its bytes, about.
const ENTRY_BYTES: usize = 128;

/// A client with copies.
pub(crate) trait Keeper: Send + Sync {
    /// `None`: all keys. Does not block.
    fn invalidate(&self, key: Option<Bytes>);
}

#[derive(Default)]
pub(crate) struct Tracked(Mutex<Copies>);

#[derive(Default)]
struct Copies {
    /// By fingerprint and the keeper's address.
    all: BTreeMap<(u64, usize), (Bytes, Weak<dyn Keeper>)>,
    bytes: usize,
}

impl Copies {
    fn changed(&mut self, fingerprint: u64) {
        for (_, (key, keeper)) in
            self.all.extract_if((fingerprint, 0)..=(fingerprint, usize::MAX), |_, _| true)
        {
            self.bytes -= ENTRY_BYTES + key.len();
            if let Some(keeper) = keeper.upgrade() {
                keeper.invalidate(Some(key));
            }
        }
    }
}

impl Tracked {
    pub fn note(&self, key: &Key, keeper: &Arc<dyn Keeper>) {
        let (copies, id) = (&mut *self.0.lock(), (key.fingerprint(), Arc::as_ptr(keeper).addr()));
        // Fingerprints are spread evenly, so the next one is any one.
        while copies.bytes > TRACKED_MAX_BYTES
            && let Some(((next, _), _)) = copies.all.range(id..).chain(&copies.all).next()
        {
            copies.changed(*next);
        }
        copies.all.entry(id).or_insert_with(|| {
            copies.bytes += ENTRY_BYTES + key.bytes.len();
            (Bytes::copy_from_slice(&key.bytes), Arc::downgrade(keeper))
        });
    }

    pub fn changed(&self, fingerprints: &[u64]) {
        let mut copies = self.0.lock();
        fingerprints.iter().for_each(|fingerprint| copies.changed(*fingerprint));
    }

    pub fn changed_all(&self) {
        let all = std::mem::take(&mut *self.0.lock()).all.into_iter();
        let keepers: BTreeMap<_, _> = all.map(|((_, address), (_, keeper))| (address, keeper)).collect();
        keepers.values().filter_map(Weak::upgrade).for_each(|keeper| keeper.invalidate(None));
    }

    pub async fn keep_young(&self) {
        loop {
            tokio::time::sleep(TRUSTED_MAX).await;
            self.changed_all();
        }
    }
}
