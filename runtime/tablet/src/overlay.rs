//! Holds the rows that a batch has changed so far. The changes of the running command are kept apart from
//! earlier changes, so that they can be measured and discarded.

use std::collections::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::Changes;
use crate::budget::ROW_COST_BYTES;

/// A layer gets its filter at this size. Searching fewer rows costs about as much as hashing one.
const FILTERED_ROWS_MIN: usize = 16;
/// The size of a filter. It has four bits for each write of the longest log entry.
const FILTER_WORDS: usize = 256;

#[derive(Debug, Default)]
pub struct Overlay {
    committed: Layer,
    /// Present between `begin` and `commit` or `roll_back`.
    pending: Option<Layer>,
    writes: u64,
}

#[derive(Debug, Default)]
struct Layer {
    rows: Changes,
    bytes: usize,
    /// Most writes look up a row that the batch has not changed yet. The filter saves that search.
    filter: Option<RowFilter>,
}

/// A Bloom filter with one hash function.
#[derive(Debug)]
struct RowFilter(Box<[u64; FILTER_WORDS]>);

impl RowFilter {
    fn new(rows: &Changes) -> RowFilter {
        let mut filter = RowFilter(Box::new([0; FILTER_WORDS]));
        rows.keys().for_each(|row| filter.insert(row));
        filter
    }

    fn word_and_bit(row: &[u8]) -> (usize, u64) {
        let hash = xxh3_64(row) as usize;
        (hash / 64 % FILTER_WORDS, 1 << (hash % 64))
    }

    fn insert(&mut self, row: &[u8]) {
        let (word, bit) = RowFilter::word_and_bit(row);
        self.0[word] |= bit;
    }

    fn excludes(&self, row: &[u8]) -> bool {
        let (word, bit) = RowFilter::word_and_bit(row);
        self.0[word] & bit == 0
    }
}

fn value_bytes(value: &Option<Bytes>) -> usize {
    value.as_ref().map_or(0, Bytes::len)
}

impl Layer {
    fn get(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        if self.filter.as_ref().is_some_and(|filter| filter.excludes(row)) {
            None
        } else {
            self.rows.get(row)
        }
    }

    fn insert(&mut self, row: Vec<u8>, value: Option<Bytes>) {
        // A layer never loses a row, so every later row enters the filter too.
        if self.rows.len() >= FILTERED_ROWS_MIN {
            self.filter.get_or_insert_with(|| RowFilter::new(&self.rows)).insert(&row);
        }
        let row_bytes = ROW_COST_BYTES + row.len();
        self.bytes += value_bytes(&value);
        match self.rows.insert(row, value) {
            Some(replaced) => self.bytes -= value_bytes(&replaced),
            None => self.bytes += row_bytes,
        }
    }
}

impl Overlay {
    /// Writes a row, or removes it with `None`.
    pub fn insert(&mut self, row: Vec<u8>, value: Option<Bytes>) {
        self.writes += 1;
        self.pending.as_mut().unwrap_or(&mut self.committed).insert(row, value);
    }

    pub fn extend(&mut self, rows: impl IntoIterator<Item = (Vec<u8>, Option<Bytes>)>) {
        rows.into_iter().for_each(|(row, value)| self.insert(row, value));
    }

    /// Writes many rows in one pass, outside of a command.
    pub fn append(&mut self, mut rows: Changes) {
        debug_assert!(self.pending.is_none(), "the rows could not be rolled back");
        self.writes += rows.len() as u64;
        let sizes = rows.iter().map(|(row, value)| ROW_COST_BYTES + row.len() + value_bytes(value));
        self.committed.bytes += sizes.sum::<usize>();
        self.committed.rows.append(&mut rows);
        // The next `insert` builds a filter that has these rows.
        self.committed.filter = None;
    }

    /// Returns the row's new value, or `None` if the batch has not changed the row.
    pub fn get(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        let pending = self.pending.as_ref().and_then(|pending| pending.get(row));
        pending.or_else(|| self.committed.get(row))
    }

    /// Returns the changed rows in key order, starting at `from`.
    pub fn rows_from<'o>(&'o self, from: &[u8]) -> impl Iterator<Item = (&'o Vec<u8>, &'o Option<Bytes>)> {
        let range = |layer: &'o Layer| layer.rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let mut older = range(&self.committed).peekable();
        let mut newer = self.pending.as_ref().map(range).unwrap_or_default().peekable();
        std::iter::from_fn(move || {
            let Some(&(next, _)) = newer.peek() else { return older.next() };
            older.next_if(|(row, _)| *row < next).or_else(|| {
                older.next_if(|(row, _)| *row == next);
                newer.next()
            })
        })
    }

    /// Counts every call of `insert`. A difference shows that an operation has written.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// The size of the changes of all finished commands.
    pub fn committed_bytes(&self) -> usize {
        self.committed.bytes
    }

    /// The size of the changes of the running command.
    pub fn pending_bytes(&self) -> usize {
        self.pending.as_ref().map_or(0, |pending| pending.bytes)
    }

    /// Starts a command that may be rolled back.
    pub fn begin(&mut self) {
        debug_assert!(self.pending.is_none(), "commands do not nest");
        self.pending = Some(Layer::default());
    }

    pub fn commit(&mut self) {
        let Some(pending) = self.pending.take() else { return };
        if self.committed.rows.is_empty() {
            self.committed = pending;
        } else {
            pending.rows.into_iter().for_each(|(row, value)| self.committed.insert(row, value));
        }
    }

    pub fn roll_back(&mut self) {
        self.pending = None;
    }

    pub fn into_changes(self) -> Changes {
        self.committed.rows
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Writes = Vec<(Vec<u8>, Option<Bytes>)>;

    fn writes() -> impl Strategy<Value = Writes> {
        let value = proptest::option::of((0..4_usize).prop_map(|length| Bytes::from(vec![7; length])));
        proptest::collection::vec(((0..12_u8).prop_map(|row| vec![row]), value), 0..10)
    }

    #[test]
    fn the_filter_excludes_most_unchanged_rows() {
        let (mut layer, row) = (Layer::default(), |number: u32| format!("key:{number:012}").into_bytes());
        (0..1000).for_each(|number| layer.insert(row(number), None));
        let filter = layer.filter.unwrap();
        assert!((1000..2000).filter(|number| filter.excludes(&row(*number))).count() > 900);
    }

    proptest! {
        #[test]
        fn the_filter_hides_no_changed_row(rows in proptest::collection::vec(0..48_u8, 0..64)) {
            let mut layer = Layer::default();
            for row in rows {
                layer.insert(vec![row], None);
                prop_assert!((0..48_u8).all(|row| layer.get(&[row]) == layer.rows.get(&[row][..])));
            }
        }

        #[test]
        fn an_overlay_reads_like_one_map_and_a_rollback_leaves_no_trace(
            commands in proptest::collection::vec((writes(), any::<bool>()), 0..6),
            from in 0..12_u8,
        ) {
            let (mut overlay, mut model) = (Overlay::default(), Changes::new());
            for (rows, is_kept) in commands {
                let mut changed = model.clone();
                changed.extend(rows.clone());
                overlay.begin();
                overlay.extend(rows);
                prop_assert!(overlay.rows_from(&[from]).eq(changed.range(vec![from]..)));
                prop_assert_eq!(overlay.get(&[from]), changed.get(&vec![from]));
                if is_kept {
                    overlay.commit();
                    model = changed;
                } else {
                    overlay.roll_back();
                }
            }
            let bytes = model.iter().map(|(row, value)| ROW_COST_BYTES + row.len() + value_bytes(value));
            prop_assert_eq!(overlay.committed_bytes(), bytes.sum::<usize>());
            prop_assert_eq!(overlay.into_changes(), model);
        }
    }
}
