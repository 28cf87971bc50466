//! Holds the recently applied rows of one group, in ordered maps that are read before the engine. A
//! generation grows until it is frozen. It then stays readable here until the engine has ingested it.
//!
//! *Invariant (D5):* a frozen generation has the rows and the position of one moment between two commits.
//!
//! *Invariant:* a removed row stays here as a tombstone, because otherwise an older value in the engine would
//! reappear. The exception is a row that was absent when it entered the growing layer. Either the cache
//! knew that, or the row holds a large reply, which is written only once.

use std::iter::Peekable;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::SlotId;
use dkc_tablet::{Changes, is_reply_row};

use super::cache::RowCache;
use super::hashed_row::HashedRow;
use super::layer::{Layer, LayerRows, ROWS_PER_TOUCH, WriteEffect};
use super::sorted_run::RUN_ROW_OVERHEAD_BYTES;
use crate::position::Position;
use crate::row_prefix::RowLocation;
use crate::split::PendingTablet;

/// The memory of a row apart from its bytes: its entry, both indexes and the headers of two allocations.
const ROW_OVERHEAD_BYTES: usize = 176;
/// Larger values count twice towards a full generation. They do not fit into the gaps that freed rows leave
/// among cached blocks, and their frames and log entries are large too.
const SMALL_VALUE_MAX_BYTES: usize = 16 << 10;
/// The replay cost of writing a row, apart from its bytes.
const ROW_REPLAY_BYTES: usize = 128;
/// The replay cost of a commit includes only this fraction (1/n) of its values, in addition to its log entry
/// and its row keys. Replay reads the entry from the disk, but builds the values by copying memory. This
/// matters for a small command that rewrites whole pages of a collection.
const VALUE_REPLAY_DIVISOR: usize = 16;
/// Beyond this many sealed (read-only) layers in one generation, the newest ones are merged. Each
/// `TabletSnapshot` seals the growing layer.
const SEALED_MAX: usize = 4;
/// The most rows of such a merge, which holds up the group's reads and writes.
const MERGED_ROWS_MAX: usize = 4096;

/// The effects of splits that take place when their generation is ingested.
#[derive(Default)]
pub(crate) struct PendingSplits {
    pub narrowed_to: Option<RangeInclusive<SlotId>>,
    pub new_tablets: Vec<Arc<PendingTablet>>,
}

/// The immutable, frozen generation of one group.
pub(crate) struct FrozenMemtable {
    pub group: GroupId,
    pub location: RowLocation,
    pub position: Position,
    /// The slots that the tablet keeps, if it was split in this generation.
    pub narrowed_to: Option<RangeInclusive<SlotId>>,
    /// The tablets that those splits create on this server.
    pub new_tablets: Vec<Arc<PendingTablet>>,
    layers: Vec<Arc<Layer>>,
}

impl FrozenMemtable {
    /// Returns the rows from `from` on, in order.
    pub(crate) fn rows_after(&self, from: Bound<&[u8]>) -> MergedRows<'_> {
        MergedRows::new(&self.layers, from)
    }

    /// Returns the rows that were written repeatedly, and so are likely to be read again soon.
    pub(crate) fn rewritten_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.layers.iter().flat_map(|layer| layer.rewritten_rows())
    }
}

/// All rows of one group that are not ingested yet.
#[derive(Default)]
pub(crate) struct Memtables {
    growing: Layer,
    /// Older parts of the growing generation that snapshots read, the newest first.
    sealed: Vec<Arc<Layer>>,
    frozen: Option<Arc<FrozenMemtable>>,
    growing_bytes: u64,
}

/// The amount that a commit charges to the memory budget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// The change in memory use. Overwriting a row only adds the difference in size.
    pub memory_bytes: i64,
    /// The part of `memory_bytes` that belongs to values above `SMALL_VALUE_MAX_BYTES`.
    pub large_value_bytes: i64,
    /// The cost of applying the commit again after a crash. A row counts each time it is written.
    pub replay_bytes: u64,
}

impl Memtables {
    /// Stores the changes and keeps the cache consistent with them. `entry_bytes` is the size of the log
    /// entry that caused them, if it is known.
    pub(crate) fn commit(
        &mut self,
        changes: Changes,
        entry_bytes: Option<usize>,
        cache: &RowCache,
    ) -> Growth {
        let mut growth = Growth { replay_bytes: entry_bytes.unwrap_or(0) as u64, ..Growth::default() };
        let divisor = if entry_bytes.is_some() { VALUE_REPLAY_DIVISOR } else { 1 };
        let hashes = Vec::from_iter(changes.keys().map(|row| HashedRow::new(row).hash));
        for (at, (row, value)) in changes.into_iter().enumerate() {
            if at % ROWS_PER_TOUCH == 0 && hashes.len() >= ROWS_PER_TOUCH {
                self.growing.touch(hashes[at..].iter().copied(), false);
            }
            let row_bytes = row.len() + ROW_OVERHEAD_BYTES;
            let value_bytes = size_of_value(&value);
            growth.replay_bytes += (ROW_REPLAY_BYTES + row.len() + value_bytes / divisor) as u64;
            let (row, is_reply) = (HashedRow { hash: hashes[at], bytes: &row }, is_reply_row(&row));
            let is_new_reply = is_reply && value.is_some();
            // A row that is already in the growing layer cannot be in the cache.
            let is_new = || cache.invalidate(row) || is_new_reply;
            let (added_rows, old_value_bytes) = match self.growing.write(row, value, is_new) {
                WriteEffect::Added => (1_i64, 0),
                WriteEffect::Replaced(before) => (0, size_of_value(&before)),
                WriteEffect::Dropped(before) => {
                    if !is_reply {
                        cache.keep(row, None);
                    }
                    (-1, size_of_value(&before))
                }
            };
            growth.memory_bytes +=
                row_bytes as i64 * added_rows + value_bytes as i64 - old_value_bytes as i64;
            growth.large_value_bytes += size_if_large(value_bytes) - size_if_large(old_value_bytes);
        }
        self.growing_bytes = self.growing_bytes.saturating_add_signed(growth.memory_bytes);
        growth
    }

    /// Like [`Self::commit`], for the data rows of a table. They stay one sorted run if their range is free.
    pub(crate) fn load(&mut self, rows: Changes, cache: &RowCache) -> Growth {
        if !self.growing.can_add_run(&rows) {
            return self.commit(rows, Some(0), cache);
        }
        let mut growth = Growth::default();
        for (row, value) in &rows {
            cache.invalidate(HashedRow::new(row));
            growth.memory_bytes += (RUN_ROW_OVERHEAD_BYTES + row.len() + size_of_value(value)) as i64;
            growth.large_value_bytes += size_if_large(size_of_value(value));
        }
        self.growing.add_run(rows);
        self.growing_bytes = self.growing_bytes.saturating_add_signed(growth.memory_bytes);
        growth
    }

    /// Looks up a row. Returns `Some(None)` if it was removed, and `None` if the caller must ask the row
    /// cache or the engine.
    pub(crate) fn get(&self, row: HashedRow<'_>) -> Option<Option<Bytes>> {
        self.find(row).cloned()
    }

    /// Like [`Self::get`], but borrows the value.
    pub(crate) fn find(&self, row: HashedRow<'_>) -> Option<&Option<Bytes>> {
        let older = self.sealed.iter().chain(self.frozen.iter().flat_map(|frozen| &frozen.layers));
        self.growing.get(row).or_else(|| older.into_iter().find_map(|layer| layer.get(row)))
    }

    /// See [`Layer::touch`].
    pub(crate) fn touch(&self, hashes: impl Iterator<Item = u64>) {
        self.growing.touch(hashes, true);
    }

    /// Returns the value of a row in the frozen generation, unless the row was written again since.
    pub(crate) fn get_if_frozen(&self, row: HashedRow<'_>) -> Option<&Option<Bytes>> {
        let mut newer = std::iter::once(&self.growing).chain(self.sealed.iter().map(Arc::as_ref));
        let frozen = self.frozen.as_ref().filter(|_| newer.all(|layer| layer.get(row).is_none()))?;
        frozen.layers.iter().find_map(|layer| layer.get(row))
    }

    /// Returns the rows and tombstones of all layers from `from` on, in order.
    pub(crate) fn rows_from(&self, from: &[u8]) -> MergedRows<'_> {
        let older = self.sealed.iter().chain(self.frozen.iter().flat_map(|frozen| &frozen.layers));
        let layers = std::iter::once(&self.growing).chain(older.map(Arc::as_ref));
        MergedRows::from_layers(layers, Bound::Included(from))
    }

    /// Returns the current rows as immutable layers, the newest first.
    pub(crate) fn snapshot(&mut self) -> Vec<Arc<Layer>> {
        self.seal();
        let frozen = self.frozen.iter().flat_map(|frozen| &frozen.layers);
        self.sealed.iter().chain(frozen).cloned().collect()
    }

    fn seal(&mut self) {
        // Even an empty layer is replaced, because it keeps the capacity for the rows that it once had.
        let layer = std::mem::take(&mut self.growing);
        if !layer.is_empty() {
            self.sealed.insert(0, Arc::new(layer));
        }
        if self.sealed.len() > SEALED_MAX {
            let rows_of = |count: usize| self.sealed[..count].iter().map(|layer| layer.len()).sum::<usize>();
            if let Some(count) = (2..=self.sealed.len()).rfind(|count| rows_of(*count) <= MERGED_ROWS_MAX) {
                let merged = Arc::new(MergedRows::new(&self.sealed[..count], Bound::Unbounded).collect());
                self.sealed.splice(..count, [merged]);
            }
        }
    }

    /// Returns whether large layers slow down reads so much that the generation should be ingested now.
    pub(crate) fn has_many_layers(&self) -> bool {
        self.sealed.len() > 2 * SEALED_MAX
    }

    /// Freezes the growing generation and starts a new one. The previous frozen generation must have been
    /// dropped with [`Memtables::thaw`].
    pub(crate) fn freeze(
        &mut self,
        group: GroupId,
        location: RowLocation,
        position: Position,
        split: PendingSplits,
    ) -> Arc<FrozenMemtable> {
        debug_assert!(self.frozen.is_none(), "two frozen generations");
        self.seal();
        let mut layers = std::mem::take(&mut self.sealed);
        if Mutant::TombstoneLostAtFreezing.is_active() {
            let values = MergedRows::new(&layers, Bound::Unbounded).filter(|(_, value)| value.is_some());
            layers = vec![Arc::new(values.collect())];
        }
        self.growing_bytes = 0;
        let PendingSplits { narrowed_to, new_tablets } = split;
        let frozen = Arc::new(FrozenMemtable { group, location, position, narrowed_to, new_tablets, layers });
        if !Mutant::FrozenNotRead.is_active() {
            self.frozen = Some(frozen.clone());
        }
        frozen
    }

    /// Drops a frozen generation after it was ingested.
    pub(crate) fn thaw(&mut self, frozen: &Arc<FrozenMemtable>) {
        if self.frozen.as_ref().is_some_and(|held| Arc::ptr_eq(held, frozen)) {
            self.frozen = None;
        }
    }

    /// Returns the memory use of the growing generation.
    pub(crate) fn growing_bytes(&self) -> u64 {
        self.growing_bytes
    }
}

fn size_of_value(value: &Option<Bytes>) -> usize {
    value.as_ref().map_or(0, Bytes::len)
}

fn size_if_large(value_bytes: usize) -> i64 {
    if value_bytes > SMALL_VALUE_MAX_BYTES { value_bytes as i64 } else { 0 }
}

/// An iterator that merges layers. It yields rows in order, each with its value from the newest layer that
/// has it.
pub(crate) struct MergedRows<'l> {
    layers: Vec<Peekable<LayerRows<'l>>>,
}

impl<'l> MergedRows<'l> {
    /// Merges `layers`, which must be ordered newest first.
    pub(crate) fn new(layers: &'l [Arc<Layer>], from: Bound<&[u8]>) -> MergedRows<'l> {
        MergedRows::from_layers(layers.iter().map(Arc::as_ref), from)
    }

    fn from_layers(layers: impl Iterator<Item = &'l Layer>, from: Bound<&[u8]>) -> MergedRows<'l> {
        MergedRows { layers: layers.map(|layer| layer.rows_from(from).peekable()).collect() }
    }
}

impl<'l> Iterator for MergedRows<'l> {
    type Item = (&'l [u8], &'l Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        if let [only] = &mut self.layers[..] {
            return only.next();
        }
        let smallest = self.layers.iter_mut().filter_map(|layer| layer.peek().map(|(row, _)| *row)).min()?;
        let mut newest = None;
        for layer in &mut self.layers {
            let found = layer.next_if(|(row, _)| *row == smallest);
            newest = newest.or(found);
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use super::super::cache::NodeCache;
    use super::*;

    #[test]
    fn a_loaded_row_leaves_the_cache_and_its_removal_leaves_a_tombstone() {
        let (mut memtable, cache) = (Memtables::default(), RowCache::new(NodeCache::new(1 << 20)));
        let (row, value) = (HashedRow::new(b"r"), Some(Bytes::from_static(b"v")));
        cache.keep(row, None);
        memtable.load(Changes::from([(b"r".to_vec(), value.clone())]), &cache);
        assert_eq!(memtable.growing_bytes(), RUN_ROW_OVERHEAD_BYTES as u64 + 2);
        assert_eq!((memtable.get(row), cache.get(row)), (Some(value.clone()), None));
        for value in [value, None] {
            memtable.commit(Changes::from([(b"r".to_vec(), value)]), None, &cache);
        }
        assert_eq!(memtable.get(row), Some(None));
    }

    #[test]
    fn snapshots_never_copy_a_large_layer() {
        let (mut memtable, cache) = (Memtables::default(), RowCache::new(NodeCache::new(0)));
        let mut write_and_seal = |rows: usize, value: u8| {
            let changes = (0..rows).map(|row| (row.to_be_bytes().to_vec(), Some(Bytes::from(vec![value]))));
            memtable.commit(changes.collect(), None, &cache);
            let layers = memtable.snapshot();
            assert_eq!(memtable.get(HashedRow::new(&0_usize.to_be_bytes())), Some(Some(vec![value].into())));
            (layers, memtable.has_many_layers())
        };
        let large = write_and_seal(MERGED_ROWS_MAX, 0).0.remove(0);
        for value in 1..50 {
            let (layers, _) = write_and_seal(3, value);
            assert!(layers.len() <= SEALED_MAX && Arc::ptr_eq(layers.last().unwrap(), &large));
        }
        assert!((0..2 * SEALED_MAX).any(|_| write_and_seal(MERGED_ROWS_MAX, 0).1));
    }
}
