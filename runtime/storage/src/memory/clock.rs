//! Implements one shard of the row cache, which evicts by the CLOCK algorithm.
//!
//! Rows are appended to a queue of segments, and earn a credit with each hit. To make room, the oldest
//! segment is freed. Its rows that have a credit pay one and move to the newest segment. Rows that were read
//! only once therefore go first.
//!
//! ```text
//! record   u32 hash | u64 owner | u16 length of the key | u16 length of the value, or ABSENT | key | value
//! ```
//!
//! A cache with an allocation for each row, such as `quick_cache`, does not fit. When it shrinks, it leaves
//! small holes all over the heap, which can be neither used for large values nor returned to the system.

use std::collections::VecDeque;

use bytes::Buf;
use hashbrown::HashTable;

use super::hashed_row::widen_hash;

const HEADER_BYTES: usize = 4 + 8 + 2 + 2;
/// Marks a row that is known not to exist.
const ABSENT: u16 = u16::MAX;
/// Every offset in a segment must fit into a u16.
const SEGMENT_MAX_BYTES: usize = 64 << 10;
/// A small shard gets smaller segments, so that it has at least this many.
const SEGMENTS_MIN: usize = 16;
const CREDITS_MAX: u8 = 3;
/// One call moves the rows of at most this many segments. After that, it evicts rows in spite of their
/// credits, so that it never takes long.
const MOVED_SEGMENTS_MAX: usize = 8;

/// Identifies a cached row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheKey<'r> {
    pub hash: u32,
    /// The number of the group's `RowCache`.
    pub owner: u64,
    pub row: &'r [u8],
}

#[derive(Clone, Copy)]
struct Record<'s> {
    key: CacheKey<'s>,
    value: Option<&'s [u8]>,
}

impl Record<'_> {
    fn decode(mut bytes: &[u8]) -> Record<'_> {
        let (hash, owner, key_bytes, value_bytes) =
            (bytes.get_u32(), bytes.get_u64(), bytes.get_u16(), bytes.get_u16());
        let (row, rest) = bytes.split_at(key_bytes.into());
        Record {
            key: CacheKey { hash, owner, row },
            value: (value_bytes != ABSENT).then(|| &rest[..value_bytes.into()]),
        }
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.key.hash.to_be_bytes());
        out.extend_from_slice(&self.key.owner.to_be_bytes());
        out.extend_from_slice(&(self.key.row.len() as u16).to_be_bytes());
        out.extend_from_slice(&self.value.map_or(ABSENT, |value| value.len() as u16).to_be_bytes());
        out.extend_from_slice(self.key.row);
        out.extend_from_slice(self.value.unwrap_or_default());
    }

    fn size_bytes(self) -> usize {
        HEADER_BYTES + self.key.row.len() + self.value.map_or(0, <[u8]>::len)
    }
}

/// The position of a cached row's record. A record without an index entry is dead.
struct IndexEntry {
    hash: u32,
    segment: u32,
    offset: u16,
    credits: u8,
}

impl IndexEntry {
    fn table_hash(&self) -> u64 {
        widen_hash(self.hash)
    }
}

#[derive(Default)]
struct Segments {
    queue: VecDeque<Vec<u8>>,
    /// The number of the oldest segment. Numbers wrap around.
    first: u32,
    segment_bytes: usize,
    allocated_bytes: usize,
}

impl Segments {
    fn record(&self, entry: &IndexEntry) -> Record<'_> {
        Record::decode(&self.queue[entry.segment.wrapping_sub(self.first) as usize][entry.offset.into()..])
    }

    fn has_key(&self, entry: &IndexEntry, key: CacheKey<'_>) -> bool {
        entry.hash == key.hash && self.record(entry).key == key
    }

    fn append(&mut self, record: Record<'_>, credits: u8) -> IndexEntry {
        if self.queue.back().is_none_or(|last| last.len() + record.size_bytes() > self.segment_bytes) {
            let segment = Vec::with_capacity(self.segment_bytes.max(record.size_bytes()));
            self.allocated_bytes += segment.capacity();
            self.queue.push_back(segment);
        }
        let last = self.queue.len() - 1;
        let (segment, offset) = (self.first.wrapping_add(last as u32), self.queue[last].len() as u16);
        record.encode(&mut self.queue[last]);
        IndexEntry { hash: record.key.hash, segment, offset, credits }
    }

    /// Removes the oldest segment, and returns it with its number.
    fn pop_oldest(&mut self) -> Option<(u32, Vec<u8>)> {
        let (number, segment) = (self.first, self.queue.pop_front()?);
        self.first = number.wrapping_add(1);
        self.allocated_bytes -= segment.capacity();
        Some((number, segment))
    }
}

pub(crate) struct ClockTable {
    index: HashTable<IndexEntry>,
    segments: Segments,
    /// The size of the records that are not dead.
    live_bytes: usize,
}

impl ClockTable {
    /// Creates a shard whose capacity is at least `bytes_min`.
    pub(crate) fn new(bytes_min: usize) -> ClockTable {
        let segments = Segments {
            segment_bytes: SEGMENT_MAX_BYTES.min(bytes_min / SEGMENTS_MIN),
            ..Segments::default()
        };
        ClockTable { index: HashTable::new(), segments, live_bytes: 0 }
    }

    /// Returns the cached value. `Some(None)` means that the row is known not to exist.
    pub(crate) fn get(&mut self, key: CacheKey<'_>) -> Option<Option<&[u8]>> {
        let entry = self.index.find_mut(widen_hash(key.hash), |entry| self.segments.has_key(entry, key))?;
        entry.credits = CREDITS_MAX.min(entry.credits + 1);
        Some(self.segments.record(entry).value)
    }

    /// Stores a row, which must be smaller than 64 KiB, and evicts others to stay within `bytes_max`.
    pub(crate) fn insert(&mut self, key: CacheKey<'_>, value: Option<&[u8]>, bytes_max: usize) {
        let record = Record { key, value };
        assert!(record.size_bytes() < SEGMENT_MAX_BYTES, "the row is too large for the cache");
        self.remove(key);
        // Writes leave dead records, which must not make a cache with few rows grow to its limit.
        if self.segments.allocated_bytes > 4 * (self.live_bytes + self.segments.segment_bytes) {
            self.free_oldest_segment(Some);
        }
        self.live_bytes += record.size_bytes();
        self.index.insert_unique(
            widen_hash(key.hash),
            self.segments.append(record, 0),
            IndexEntry::table_hash,
        );
        self.shrink_to(bytes_max);
    }

    /// Removes a row. If it was cached, returns whether it exists.
    pub(crate) fn remove(&mut self, key: CacheKey<'_>) -> Option<bool> {
        let found = self.index.find_entry(widen_hash(key.hash), |entry| self.segments.has_key(entry, key));
        let record = self.segments.record(&found.ok()?.remove().0);
        self.live_bytes -= record.size_bytes();
        Some(record.value.is_some())
    }

    /// Evicts rows until they and their index take at most `bytes_max`.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        let mut freed = 0;
        while self.memory_bytes() > bytes_max && !self.segments.queue.is_empty() {
            self.free_oldest_segment(|credits| credits.checked_sub(1).filter(|_| freed < MOVED_SEGMENTS_MAX));
            freed += 1;
        }
    }

    /// `credits_left` returns the new credits of a row that stays, or `None` to evict the row.
    fn free_oldest_segment(&mut self, credits_left: impl Fn(u8) -> Option<u8>) {
        let Some((number, segment)) = self.segments.pop_oldest() else { return };
        let mut offset = 0;
        while offset < segment.len() {
            let record = Record::decode(&segment[offset..]);
            let is_here = |entry: &IndexEntry| (entry.segment, entry.offset.into()) == (number, offset);
            if let Ok(mut found) = self.index.find_entry(widen_hash(record.key.hash), is_here) {
                if let Some(credits) = credits_left(found.get().credits) {
                    *found.get_mut() = self.segments.append(record, credits);
                } else {
                    found.remove();
                    self.live_bytes -= record.size_bytes();
                }
            }
            offset += record.size_bytes();
        }
        if self.index.len() <= self.index.num_buckets() / 8 {
            self.index.shrink_to(2 * self.index.len(), IndexEntry::table_hash);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.segments.allocated_bytes + self.index.allocation_size()
    }

    #[cfg(test)]
    pub(crate) fn live_bytes(&self) -> usize {
        self.live_bytes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_hit_is_the_last_stored_value_despite_collisions_moves_and_resizes() {
        for (seed, bytes_min) in [(1, 0), (2, 4 << 10), (3, 64 << 10), (4, 1 << 20)] {
            let (mut random, mut table) = (fastrand::Rng::with_seed(seed), ClockTable::new(bytes_min));
            let (mut model, mut hits) = (BTreeMap::new(), 0);
            table.segments.first = u32::MAX - 5;
            for _ in 0..20_000 {
                let (owner, row) = (random.u64(..2), [random.u8(..)]);
                let key = CacheKey { hash: u32::from(row[0] / 2) * 0x0101_0101, owner, row: &row };
                if let Some(value) = table.get(key) {
                    assert_eq!(Some(&value.map(<[u8]>::to_vec)), model.get(&(owner, row)), "seed {seed}");
                    hits += 1;
                }
                if random.u8(..4) == 0 {
                    table.remove(key);
                    model.remove(&(owner, row));
                } else if random.bool() {
                    let bytes = random.usize(..16 << 10) >> random.u8(..15);
                    let value = (random.u8(..5) > 0).then(|| vec![random.u8(..); bytes]);
                    let bytes_max = bytes_min * random.usize(1..4);
                    table.insert(key, value.as_deref(), bytes_max);
                    model.insert((owner, row), value);
                    assert!(table.memory_bytes() <= bytes_max, "seed {seed}");
                }
            }
            assert_eq!(hits > 0, bytes_min > 0);
        }
    }

    #[test]
    fn dead_records_neither_fill_the_cache_nor_evict_live_ones() {
        let mut table = ClockTable::new(1 << 20);
        let key = |owner| CacheKey { hash: 1, owner, row: b"row" };
        table.insert(key(0), None, usize::MAX);
        (0..10_000).for_each(|_| table.insert(key(1), Some(&[7; 1000]), usize::MAX));
        assert!(table.memory_bytes() < 6 * SEGMENT_MAX_BYTES);
        assert_eq!(table.get(key(0)), Some(None));
    }
}
