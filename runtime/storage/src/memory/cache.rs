//! Caches rows for reads, including the read of the previous value before a write. All groups of a server
//! share the cache's memory, so a busy tablet can use all of it. Rows that were read only once are evicted
//! first (S3-FIFO, by `quick_cache`).
//!
//! *Invariant:* a hit is the newest value of its row. A lookup inserts its result only if nothing was
//! committed to its group since it began. A commit removes its rows from the cache, and the memtable serves
//! them until the engine has them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{Equivalent, OptionsBuilder, Weighter};

/// Larger rows are not cached. The pages and heads of collections are well below this limit.
const ROW_BYTES_MAX: usize = 16 << 10;
/// The memory of a row apart from its bytes: its entry in the cache and the headers of its allocations.
const ROW_OVERHEAD_BYTES: usize = 144;
const SHARDS: usize = 8;
/// The row size that is assumed for the cache's history of evicted hashes. The history has half as many
/// entries as the cache would hold rows of this size.
const TYPICAL_ROW_BYTES: u64 = 1024;
/// This fraction (1/n) of the memory is reserved for the cache's history of evicted hashes.
const RESERVE_DIVISOR: u64 = 16;

#[cfg(not(feature = "simulation"))]
type Hasher = std::hash::RandomState;
/// A simulation must evict the same rows in every run.
#[cfg(feature = "simulation")]
type Hasher = std::hash::BuildHasherDefault<std::hash::DefaultHasher>;

/// The number of a `RowCache`, and a row.
#[derive(Hash, PartialEq, Eq)]
struct Key(u64, Box<[u8]>);

#[derive(Hash)]
struct KeyRef<'r>(u64, &'r [u8]);

impl Equivalent<Key> for KeyRef<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

#[derive(Clone)]
struct MemoryWeighter;

impl Weighter<Key, Option<Bytes>> for MemoryWeighter {
    fn weight(&self, key: &Key, value: &Option<Bytes>) -> u64 {
        (size_bytes(&key.1, value.as_deref()) + ROW_OVERHEAD_BYTES) as u64
    }
}

/// The cached rows of all groups.
pub(crate) struct NodeCache {
    rows: Cache<Key, Option<Bytes>, MemoryWeighter, Hasher>,
    next_number: AtomicU64,
}

impl NodeCache {
    pub fn new(bytes_max: u64) -> Arc<NodeCache> {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .weight_capacity(bytes_max - bytes_max / RESERVE_DIVISOR)
            .estimated_items_capacity((bytes_max / TYPICAL_ROW_BYTES) as usize)
            .build()
            .expect("both capacities are set");
        let rows =
            Cache::with_options(options, MemoryWeighter, Hasher::default(), DefaultLifecycle::default());
        Arc::new(NodeCache { rows, next_number: AtomicU64::new(0) })
    }

    fn new_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }
}

/// One group's access to the node's cache.
pub(crate) struct RowCache {
    node: Arc<NodeCache>,
    /// A key prefix that separates these rows from the rows of other groups and of this group's earlier
    /// states.
    number: u64,
    /// Counts the changes that make a concurrent look-up's result stale.
    changes: u64,
}

impl RowCache {
    pub fn new(node: Arc<NodeCache>) -> RowCache {
        RowCache { number: node.new_number(), node, changes: 0 }
    }

    /// Returns the cached value. `Some(None)` means that the row is known not to exist.
    pub fn get(&self, row: &[u8]) -> Option<Option<Bytes>> {
        self.node.rows.get(&KeyRef(self.number, row))
    }

    /// Returns the change counter. Read it before a lookup in the engine, and pass it to
    /// [`RowCache::record_lookup`].
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Caches the result of a lookup in the engine, unless the group has changed since `changes` was read.
    pub fn record_lookup(&mut self, changes: u64, row: &[u8], value: &Option<Bytes>) {
        if changes == self.changes && size_bytes(row, value.as_deref()) <= ROW_BYTES_MAX {
            self.node.rows.insert(Key(self.number, row.into()), value.clone());
        }
    }

    /// Caches the newest value of a row that leaves the memtable. The value is copied, because it may be a
    /// slice of a larger buffer.
    pub fn keep(&mut self, row: &[u8], value: Option<&[u8]>) {
        if size_bytes(row, value) <= ROW_BYTES_MAX {
            self.node.rows.insert(Key(self.number, row.into()), value.map(Bytes::copy_from_slice));
        }
    }

    /// Keeps the engine lookups that are under way from caching their results, which this commit may make
    /// stale.
    pub fn begin_commit(&mut self) {
        self.changes += 1;
    }

    /// Removes a row that enters the memtable. Returns whether the row was known not to exist.
    pub fn invalidate(&mut self, row: &[u8]) -> bool {
        !mutant::is_active(Mutant::CachedRowOutlivesCommit)
            && matches!(self.node.rows.remove(&KeyRef(self.number, row)), Some((_, None)))
    }

    /// Call this when the group's state is replaced. The old rows become unreachable and are evicted later.
    pub fn clear(&mut self) {
        self.number = self.node.new_number();
        self.changes += 1;
    }
}

fn size_bytes(row: &[u8], value: Option<&[u8]>) -> usize {
    row.len() + value.map_or(0, <[u8]>::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn look_up(cache: &mut RowCache, row: &str, found: Option<Bytes>) {
        let changes = cache.changes();
        cache.record_lookup(changes, row.as_bytes(), &found);
    }

    fn check(cache: &mut RowCache, row: &str, want: Option<Option<Bytes>>) {
        assert_eq!(cache.get(row.as_bytes()), want, "row {row}");
    }

    fn commit(cache: &mut RowCache, row: &str) {
        cache.begin_commit();
        cache.invalidate(row.as_bytes());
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
    fn a_lookup_that_raced_with_a_commit_is_not_cached() {
        let mut cache = RowCache::new(NodeCache::new(1 << 20));
        let before = cache.changes();
        commit(&mut cache, "a");
        cache.record_lookup(before, b"a", &value("old"));
        check(&mut cache, "a", None);
        let before = cache.changes();
        cache.clear();
        cache.record_lookup(before, b"a", &value("old"));
        check(&mut cache, "a", None);
    }

    #[test]
    fn unused_rows_are_evicted_and_used_ones_stay_within_the_limit() {
        let node = NodeCache::new(64 << 10);
        let mut cache = RowCache::new(node.clone());
        for number in 10..3000 {
            look_up(&mut cache, &number.to_string(), value("x"));
            check(&mut cache, "10", Some(value("x")));
            assert!(node.rows.weight() <= 64 << 10);
        }
        check(&mut cache, "2000", None);
        check(&mut cache, "2999", Some(value("x")));
        (10..3000).for_each(|number| commit(&mut cache, &number.to_string()));
        assert_eq!(node.rows.weight(), 0);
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
                    if cache.get(row.as_bytes()).is_none() {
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
