//! Implements an ordered map of rows in memory, with two indexes. Lookups and overwrites use a hash table.
//! Only scans, insertions and removals use the B-tree, whose comparisons are slow if keys share a long
//! prefix, as they do in a one-slot namespace. The rows of loaded tables stay outside both indexes.
//!
//! *Invariant:* rows are ordered bytewise, as in the engine.
//!
//! *Invariant:* if a row is both in the indexes and in a run, the indexed one is newer.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::hint::black_box;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use dkc_tablet::Changes;
use hashbrown::HashTable;

use super::hashed_row::{HashedRow, widen_hash};
use super::sorted_run::{RunRows, SortedRuns};

/// The number of rows that [`Layer::touch`] loads. A processor overlaps about this many cache misses.
pub(crate) const ROWS_PER_TOUCH: usize = 32;

/// Rows with their values. A value of `None` is a tombstone.
#[derive(Debug, Default)]
pub(crate) struct Layer {
    entries: Vec<Entry>,
    /// The indexes of the entries whose rows have left the layer.
    unused: Vec<u32>,
    /// The hash and the index of each entry. With the hash here, the table grows without reading any key.
    by_hash: HashTable<(u32, u32)>,
    in_order: BTreeMap<Row, u32>,
    runs: SortedRuns,
}

#[derive(Debug, Default)]
struct Entry {
    row: Arc<[u8]>,
    value: Option<Bytes>,
    /// The row did not exist when it entered this layer, so removing it needs no tombstone.
    is_new: bool,
    is_rewritten: bool,
}

/// The effect of a write on a layer.
#[derive(Debug)]
pub(crate) enum WriteEffect {
    Added,
    /// Holds the previous value.
    Replaced(Option<Bytes>),
    /// The row left the layer without a tombstone. Holds its previous value.
    Dropped(Option<Bytes>),
}

/// An iterator over a range of a layer's rows, in order.
pub(crate) struct LayerRows<'l> {
    indexes: Peekable<btree_map::Range<'l, Row, u32>>,
    runs: RunRows<'l>,
    entries: &'l [Entry],
}

impl<'l> Iterator for LayerRows<'l> {
    type Item = (&'l [u8], &'l Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        if let Some((loaded, _)) = self.runs.peek() {
            match self.indexes.peek().map_or(Ordering::Less, |(row, _)| loaded.cmp(&row.bytes[..])) {
                Ordering::Less => return self.runs.next(),
                Ordering::Equal => {
                    self.runs.next();
                }
                Ordering::Greater => {}
            }
        }
        self.indexes.next().map(|(row, index)| (&row.bytes[..], &self.entries[*index as usize].value))
    }
}

impl Layer {
    pub(crate) fn get(&self, row: HashedRow<'_>) -> Option<&Option<Bytes>> {
        self.index_of(row)
            .map(|index| &self.entries[index as usize].value)
            .or_else(|| self.runs.get(row.bytes))
    }

    /// Returns whether the layer has nothing in the range of these rows.
    pub(crate) fn can_add_run(&self, rows: &Changes) -> bool {
        rows.first_key_value().zip(rows.last_key_value()).is_some_and(|((first, _), (last, _))| {
            !self.runs.overlaps(first, last)
                && self.rows_from(Bound::Included(&first[..])).next().is_none_or(|(row, _)| row > &last[..])
        })
    }

    /// Adds rows that [`Layer::can_add_run`] has accepted.
    pub(crate) fn add_run(&mut self, rows: Changes) {
        self.runs.add(rows);
    }

    fn index_of(&self, row: HashedRow<'_>) -> Option<u32> {
        let hash = row.hash as u32;
        let is_row =
            |&(other, index): &(u32, u32)| other == hash && *self.entries[index as usize].row == *row.bytes;
        self.by_hash.find(widen_hash(hash), is_row).map(|(_, index)| *index)
    }

    /// Loads the rows with the first `ROWS_PER_TOUCH` hashes into the processor's cache. A single lookup
    /// waits for memory five times in turn. Each of these loops has independent loads, which overlap.
    pub(crate) fn touch(&self, hashes: impl Iterator<Item = u64>, with_values: bool) {
        let mut buckets = [None; ROWS_PER_TOUCH];
        for (bucket, hash) in buckets.iter_mut().zip(hashes) {
            *bucket = self.by_hash.iter_hash(widen_hash(hash as u32)).next();
        }
        let entries = black_box(black_box(buckets).map(|bucket| Some(&self.entries[bucket?.1 as usize])));
        black_box(
            entries
                .iter()
                .flatten()
                .fold(0, |all, entry| all ^ entry.row.len() ^ usize::from(entry.value.is_some())),
        );
        let mut all = 0;
        for entry in entries.into_iter().flatten() {
            let value = entry.value.as_deref().filter(|_| with_values).unwrap_or_default();
            for byte in
                [entry.row.first(), entry.row.last(), value.first(), value.get(value.len() / 2), value.last()]
            {
                all ^= byte.unwrap_or(&0);
            }
        }
        black_box(all);
    }

    /// Writes a row, or removes it with `None`. If the layer does not have the row, it calls `is_new`, which
    /// may return true only if the row is absent from the runs, the older layers and the engine together.
    pub(crate) fn write(
        &mut self,
        row: HashedRow<'_>,
        value: Option<Bytes>,
        is_new: impl FnOnce() -> bool,
    ) -> WriteEffect {
        let Some(index) = self.index_of(row) else {
            self.insert(
                row.hash as u32,
                Entry { row: row.bytes.into(), value, is_new: is_new(), is_rewritten: false },
            );
            return WriteEffect::Added;
        };
        let entry = &mut self.entries[index as usize];
        if value.is_some() || !entry.is_new {
            entry.is_rewritten = true;
            return WriteEffect::Replaced(std::mem::replace(&mut entry.value, value));
        }
        if let Ok(found) = self.by_hash.find_entry(widen_hash(row.hash as u32), |(_, other)| *other == index)
        {
            found.remove();
        }
        self.in_order.remove(&LookupKey::new(row.bytes) as &dyn RowOrder);
        self.unused.push(index);
        WriteEffect::Dropped(std::mem::take(entry).value)
    }

    fn insert(&mut self, hash: u32, entry: Entry) {
        let row = Row { head: head_of(&entry.row), bytes: entry.row.clone() };
        let index = match self.unused.pop() {
            Some(index) => {
                self.entries[index as usize] = entry;
                index
            }
            None => {
                self.entries.push(entry);
                u32::try_from(self.entries.len() - 1).expect("the largest memory budget holds fewer rows")
            }
        };
        self.in_order.insert(row, index);
        self.by_hash.insert_unique(widen_hash(hash), (hash, index), |(hash, _)| widen_hash(*hash));
    }

    pub(crate) fn rows_from(&self, from: Bound<&[u8]>) -> LayerRows<'_> {
        let (runs, sought) = (self.runs.rows_from(from), from.map(LookupKey::new));
        let from = sought.as_ref().map(|sought| sought as &dyn RowOrder);
        LayerRows {
            indexes: self.in_order.range::<dyn RowOrder, _>((from, Bound::Unbounded)).peekable(),
            runs,
            entries: &self.entries,
        }
    }

    /// Returns the live rows that were written more than once in this layer.
    pub(crate) fn rewritten_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.entries
            .iter()
            .filter(|entry| entry.is_rewritten && entry.value.is_some())
            .map(|entry| &*entry.row)
    }

    pub(crate) fn len(&self) -> usize {
        self.in_order.len() + self.runs.row_count()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The last holder of a layer may be a request, through a snapshot.
impl Drop for Layer {
    fn drop(&mut self) {
        let (rows, runs) = (self.len(), std::mem::take(&mut self.runs));
        // The entries go last. They then free the rows in the order of allocation, which is much faster.
        let parts = (runs, std::mem::take(&mut self.in_order), std::mem::take(&mut self.entries));
        dkc_platform::blocking::free(rows, parts);
    }
}

impl<'r> FromIterator<(&'r [u8], &'r Option<Bytes>)> for Layer {
    fn from_iter<I: IntoIterator<Item = (&'r [u8], &'r Option<Bytes>)>>(rows: I) -> Layer {
        let mut layer = Layer::default();
        for (row, value) in rows {
            let entry = Entry { row: row.into(), value: value.clone(), is_new: false, is_rewritten: false };
            layer.insert(HashedRow::new(row).hash as u32, entry);
        }
        layer
    }
}

/// The key of a row, with a copy of its first bytes for fast comparison.
#[derive(Debug, Clone)]
struct Row {
    head: Head,
    bytes: Arc<[u8]>,
}

/// A borrowed key for lookups.
struct LookupKey<'r> {
    head: Head,
    bytes: &'r [u8],
}

impl LookupKey<'_> {
    fn new(bytes: &[u8]) -> LookupKey<'_> {
        LookupKey { head: head_of(bytes), bytes }
    }
}

/// The first bytes of a row as numbers, padded with zeros. They reach past the slot and a usual namespace. If
/// two rows have different heads, the heads compare as the rows do.
type Head = (u64, u64, u64);

fn head_of(row: &[u8]) -> Head {
    let mut words = [[0; 8]; 3];
    let length = row.len().min(size_of::<Head>());
    words.as_flattened_mut()[..length].copy_from_slice(&row[..length]);
    words.map(u64::from_be_bytes).into()
}

/// The ordering that [`Row`] and [`LookupKey`] share, so that a lookup does not have to copy its key.
trait RowOrder {
    fn head(&self) -> Head;
    fn bytes(&self) -> &[u8];
}

impl RowOrder for Row {
    fn head(&self) -> Head {
        self.head
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl RowOrder for LookupKey<'_> {
    fn head(&self) -> Head {
        self.head
    }

    fn bytes(&self) -> &[u8] {
        self.bytes
    }
}

fn order(left: &(impl RowOrder + ?Sized), right: &(impl RowOrder + ?Sized)) -> Ordering {
    left.head().cmp(&right.head()).then_with(|| left.bytes().cmp(right.bytes()))
}

impl Ord for dyn RowOrder + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        order(self, other)
    }
}

impl PartialOrd for dyn RowOrder + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn RowOrder + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn RowOrder + '_ {}

impl Ord for Row {
    fn cmp(&self, other: &Row) -> Ordering {
        order(self, other)
    }
}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Row) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Row) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Row {}

impl<'r> Borrow<dyn RowOrder + 'r> for Row {
    fn borrow(&self) -> &(dyn RowOrder + 'r) {
        self
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates rows from few byte values, around each word of the head, so that many rows share a prefix.
    fn row() -> impl Strategy<Value = Vec<u8>> {
        let end = proptest::collection::vec(prop_oneof![Just(0_u8), Just(1), Just(255)], 0..12);
        (0..4_usize, end).prop_map(|(words, end)| [vec![1; 7 * words], end].concat())
    }

    proptest! {
        #[test]
        fn runs_and_single_writes_form_one_map(
            steps in proptest::collection::vec((any::<bool>(), 0..60_u8, 1..5_u8, any::<Option<u8>>()), ..20),
        ) {
            let (mut layer, mut model) = (Layer::default(), Changes::new());
            for (is_run, first, count, value) in steps {
                let value = value.map(|byte| Bytes::from(vec![byte]));
                let rows: Changes = (0..count).map(|at| (vec![first + 2 * at], value.clone())).collect();
                model.extend(rows.clone());
                if is_run && layer.can_add_run(&rows) {
                    layer.add_run(rows);
                    continue;
                }
                for (row, value) in rows {
                    layer.write(HashedRow::new(&row), value, || false);
                }
            }
            prop_assert_eq!(layer.is_empty(), model.is_empty());
            for sought in (0..70_u8).map(|byte| vec![byte]) {
                prop_assert_eq!(layer.get(HashedRow::new(&sought)), model.get(&sought));
                for from in [Bound::Included(&sought[..]), Bound::Excluded(&sought[..])] {
                    let want = model.range::<[u8], _>((from, Bound::Unbounded));
                    prop_assert!(layer.rows_from(from).eq(want.map(|(row, value)| (&row[..], value))));
                }
            }
        }

        /// A layer behaves like a map with plain byte keys, including its order.
        #[test]
        fn a_layer_is_a_map_in_the_order_of_bytes(
            rows in proptest::collection::vec((row(), proptest::option::of(any::<u8>())), 0..60),
            is_new: bool,
            sought in proptest::collection::vec(row(), 10),
        ) {
            let (mut layer, mut model) = (Layer::default(), Changes::new());
            for (row, value) in rows {
                let value = value.map(|byte| Bytes::from(vec![byte]));
                let before = match layer.write(HashedRow::new(&row), value.clone(), || is_new) {
                    WriteEffect::Added => None,
                    WriteEffect::Replaced(before) => Some(before),
                    WriteEffect::Dropped(before) => {
                        prop_assert!(is_new && value.is_none(), "the row may need its tombstone");
                        prop_assert_eq!(Some(before), model.remove(&row));
                        prop_assert_eq!(layer.get(HashedRow::new(&row)), None);
                        continue;
                    }
                };
                prop_assert_eq!(before, model.insert(row, value));
            }
            for sought in model.keys().cloned().chain(sought) {
                prop_assert_eq!(layer.get(HashedRow::new(&sought)), model.get(&sought));
                for from in [Bound::Included(&sought[..]), Bound::Excluded(&sought[..])] {
                    let found: Vec<_> = layer.rows_from(from).collect();
                    let want = model.range::<[u8], _>((from, Bound::Unbounded));
                    prop_assert_eq!(found, want.map(|(row, value)| (&**row, value)).collect::<Vec<_>>());
                }
            }
            prop_assert_eq!(layer.rows_from(Bound::Unbounded).count(), model.len());
        }
    }
}
