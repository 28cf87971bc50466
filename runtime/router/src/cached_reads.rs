//! A cache of what was read through the router. Servers tell what has changed of the reads that they track.

use std::sync::Arc;

use bytes::Bytes;
use dkc_cluster::wire::decode_invalidate;
use dkc_net::Unrequested;

/// Implemented by the cache. Called on the tasks that read connections, so it must not block.
pub trait CachedReads: Send + Sync {
    /// The keys with these fingerprints have changed.
    fn forget(&self, fingerprints: &[u64]);
    /// Anything may have changed.
    fn forget_all(&self);
    /// A read that should be tracked was answered in a way that cannot be, and the caller is about to get the
    /// reply.
    fn note_untracked(&self);
}

/// What servers say to the cache.
pub(super) struct CacheListener(pub Arc<dyn CachedReads>);

impl Unrequested for CacheListener {
    fn invalidate(&self, body: Bytes) {
        match decode_invalidate(body) {
            Ok(fingerprints) if !fingerprints.is_empty() => self.0.forget(&fingerprints),
            _ => self.0.forget_all(),
        }
    }

    fn ended(&self) {
        self.0.forget_all();
    }
}
