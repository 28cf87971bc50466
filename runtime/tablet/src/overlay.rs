//! Holds the rows that a batch has changed so far. The changes of the running command are kept apart from
//! earlier changes, so that they can be measured and discarded.

use std::collections::Bound;

use bytes::Bytes;

use crate::Changes;
use crate::budget::ROW_COST_BYTES;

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
}

fn value_bytes(value: &Option<Bytes>) -> usize {
    value.as_ref().map_or(0, Bytes::len)
}

impl Layer {
    fn insert(&mut self, row: Vec<u8>, value: Option<Bytes>) {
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

    /// Returns the row's new value, or `None` if the batch has not changed the row.
    pub fn get(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        let pending = self.pending.as_ref().and_then(|pending| pending.rows.get(row));
        pending.or_else(|| self.committed.rows.get(row))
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

    proptest! {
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
