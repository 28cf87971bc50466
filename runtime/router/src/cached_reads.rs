//! Connects the router to a cache of reads. Servers track the cached reads and push invalidations when the
//! keys change.

/// The interface of a read cache. The methods run on the tasks that read connections, so they must not block.
pub trait CachedReads: Send + Sync {
    /// Invalidates the keys with these fingerprints, which are hashes of the namespace and key.
    fn forget(&self, fingerprints: &[u64]);
    /// Invalidates the whole cache, because any key may have changed.
    fn forget_all(&self);
    /// Reports that no server will push an invalidation for a read although the call asked for that, for
    /// example because the read was relayed. It is called just before the caller gets the reply.
    fn note_untracked(&self);
    /// Reports that a namespace serves under another name, or that a write or a cached read has run under a
    /// different name than its caller gave. Fingerprints include the name, so any key may have been written.
    fn note_renamed(&self) {
        self.forget_all();
    }
}
