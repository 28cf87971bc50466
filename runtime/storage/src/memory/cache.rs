//! Caches rows for reads, including the read of the previous value before a write. All groups of a server
//! share the cache's memory, so a busy tablet can use all of it. The cache also borrows the memory that the
//! memtables do not use, and returns it as they grow.
//!
//! *Invariant:* a hit is the newest value of its row. A commit removes its rows from the cache, and the
//! memtable serves them until the engine has them. A lookup inserts its result only if the memtable does not
//! have the row, and has dropped no generation since the lookup began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use dkc_base::mutant::Mutant;
use parking_lot::{Mutex, MutexGuard};

use super::clock::{CacheKey, ClockTable};
use super::hashed_row::HashedRow;

/// Larger rows are not cached. The pages and heads of collections are well below this limit.
pub(crate) const ROW_BYTES_MAX: usize = 16 << 10;
/// There is a shard for this much of the cache's own memory, so that resizing a table never takes long.
const SHARD_BYTES: u64 = 1 << 20;
const SHARDS_MAX: u64 = 1024;
/// The borrowed memory changes in steps of this size. A step is small, because a commit waits for it.
const RESIZE_STEP_BYTES: u64 = 256 << 10;

/// The cached rows of all groups.
pub(crate) struct NodeCache {
    shards: Box<[Mutex<ClockTable>]>,
    own_bytes: u64,
    shard_bytes_max: AtomicUsize,
    next_number: AtomicU64,
}

impl NodeCache {
    pub(crate) fn new(own_bytes: u64) -> Arc<NodeCache> {
        let shards = (own_bytes / SHARD_BYTES).clamp(1, SHARDS_MAX);
        let shard_bytes = (own_bytes / shards) as usize;
        Arc::new(NodeCache {
            shards: (0..shards).map(|_| Mutex::new(ClockTable::new(shard_bytes))).collect(),
            own_bytes,
            shard_bytes_max: AtomicUsize::new(shard_bytes),
            next_number: AtomicU64::new(0),
        })
    }

    /// Sets the memory that the cache may use besides its own, and evicts the rows that no longer fit.
    pub(crate) fn set_borrowed(&self, bytes: u64) {
        let bytes_max = (self.own_bytes + bytes - bytes % RESIZE_STEP_BYTES) as usize / self.shards.len();
        if self.shard_bytes_max.swap(bytes_max, Ordering::Relaxed) > bytes_max {
            self.shards.iter().for_each(|shard| shard.lock().shrink_to(bytes_max));
        }
    }

    #[cfg(test)]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().memory_bytes()).sum()
    }

    fn new_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }
}

/// One group's access to the node's cache.
pub(crate) struct RowCache {
    node: Arc<NodeCache>,
    /// Separates these rows from the rows of other groups and of this group's earlier states.
    number: u64,
}

impl RowCache {
    pub(crate) fn new(node: Arc<NodeCache>) -> RowCache {
        RowCache { number: node.new_number(), node }
    }

    fn shard_and_key<'r>(&self, row: HashedRow<'r>) -> (MutexGuard<'_, ClockTable>, CacheKey<'r>) {
        // All groups have system rows with the same keys, so the hash must depend on the group.
        let hash = row.hash ^ self.number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let shard = &self.node.shards[(hash >> 32) as usize % self.node.shards.len()];
        (shard.lock(), CacheKey { owner: self.number, hash: hash as u32, row: row.bytes })
    }

    /// Returns the cached value. `Some(None)` means that the row is known not to exist.
    pub(crate) fn get(&self, row: HashedRow<'_>) -> Option<Option<Bytes>> {
        self.visit(row, |found| Some(found?.map(Bytes::copy_from_slice)))
    }

    /// Like [`Self::get`], but lends the value while its shard is locked.
    pub(crate) fn visit<T>(&self, row: HashedRow<'_>, visit: impl FnOnce(Option<Option<&[u8]>>) -> T) -> T {
        let (mut shard, key) = self.shard_and_key(row);
        visit(shard.get(key))
    }

    /// Caches a copy of the newest value of a row.
    pub(crate) fn keep(&self, row: HashedRow<'_>, value: Option<&[u8]>) {
        if row.bytes.len() + value.map_or(0, <[u8]>::len) <= ROW_BYTES_MAX {
            let (mut shard, key) = self.shard_and_key(row);
            shard.insert(key, value, self.node.shard_bytes_max.load(Ordering::Relaxed));
        }
    }

    /// Removes a row that enters the memtable. Returns whether the row was known not to exist.
    pub(crate) fn invalidate(&self, row: HashedRow<'_>) -> bool {
        let (mut shard, key) = self.shard_and_key(row);
        !Mutant::CachedRowOutlivesCommit.is_active() && shard.remove(key) == Some(false)
    }

    /// Call this when the group's state is replaced. The old rows become unreachable and are evicted later.
    pub(crate) fn clear(&mut self) {
        self.number = self.node.new_number();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn look_up(cache: &mut RowCache, row: &str, found: Option<Bytes>) {
        cache.keep(HashedRow::new(row.as_bytes()), found.as_deref());
    }

    fn check(cache: &mut RowCache, row: &str, want: Option<Option<Bytes>>) {
        assert_eq!(cache.get(HashedRow::new(row.as_bytes())), want, "row {row}");
    }

    fn commit(cache: &mut RowCache, row: &str) {
        cache.invalidate(HashedRow::new(row.as_bytes()));
    }

    #[test]
    fn a_commit_invalidates_cached_rows_and_caches_none() {
        let mut cache = RowCache::new(NodeCache::new(1 << 20));
        check(&mut cache, "a", None);
        look_up(&mut cache, "a", value("1"));
        look_up(&mut cache, "b", None);
        check(&mut cache, "a", Some(value("1")));
        check(&mut cache, "b", Some(None));
        commit(&mut cache, "a");
        commit(&mut cache, "c");
        check(&mut cache, "a", None);
        check(&mut cache, "b", Some(None));
        check(&mut cache, "c", None);
        cache.clear();
        check(&mut cache, "b", None);
    }

    #[test]
    fn unused_rows_are_evicted_and_used_ones_stay_within_the_limit() {
        let node = NodeCache::new(64 << 10);
        let mut cache = RowCache::new(node.clone());
        for number in 10..6000 {
            look_up(&mut cache, &number.to_string(), value("x"));
            check(&mut cache, "10", Some(value("x")));
            assert!(node.memory_bytes() <= 64 << 10);
        }
        check(&mut cache, "2000", None);
        check(&mut cache, "5999", Some(value("x")));
        (10..6000).for_each(|number| commit(&mut cache, &number.to_string()));
        assert_eq!(node.shards[0].lock().live_bytes(), 0);
    }

    #[test]
    fn groups_share_the_memory_but_not_their_rows() {
        let node = NodeCache::new(1 << 20);
        let (mut one, mut other) = (RowCache::new(node.clone()), RowCache::new(node));
        look_up(&mut one, "a", value("1"));
        check(&mut other, "a", None);
        look_up(&mut other, "a", value("2"));
        commit(&mut other, "a");
        other.clear();
        check(&mut one, "a", Some(value("1")));
    }

    #[test]
    fn the_memory_follows_the_load_to_another_group() {
        let node = NodeCache::new(1 << 20);
        let page = value(&"x".repeat(2000));
        for mut cache in [RowCache::new(node.clone()), RowCache::new(node)] {
            let mut misses = 0;
            for _ in 0..10 {
                misses = 0;
                // These rows fill two thirds of the memory.
                for row in (0..300).map(|number| number.to_string()) {
                    if cache.get(HashedRow::new(row.as_bytes())).is_none() {
                        misses += 1;
                        look_up(&mut cache, &row, page.clone());
                    }
                }
            }
            assert!(misses < 15, "{misses} misses in the last round");
        }
    }

    #[test]
    fn a_large_row_is_not_cached() {
        let mut cache = RowCache::new(NodeCache::new(1 << 20));
        let large = value(&"x".repeat(ROW_BYTES_MAX));
        look_up(&mut cache, "a", large.clone());
        check(&mut cache, "a", None);
        look_up(&mut cache, "a", value("1"));
        check(&mut cache, "a", Some(value("1")));
    }
}
