//! Implements an ordered map of rows in memory. The map stores the first eight bytes of each row inline, and
//! a lookup follows the pointer to the rest only if those bytes are equal. Rows begin with their kind and
//! slot, so most comparisons need no pointer.
//!
//! *Invariant:* rows are ordered bytewise, as in the engine.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use bytes::Bytes;

/// Rows with their values. A value of `None` is a tombstone.
#[derive(Debug, Default)]
pub struct Layer {
    rows: BTreeMap<Row, Entry>,
}

#[derive(Debug)]
struct Entry {
    value: Option<Bytes>,
    /// The row did not exist when it entered this layer, so removing it needs no tombstone.
    is_new: bool,
    is_rewritten: bool,
}

/// The effect of a write on a layer.
#[derive(Debug)]
pub enum WriteEffect {
    Added,
    /// Holds the previous value.
    Replaced(Option<Bytes>),
    /// The row left the layer without a tombstone. Holds the row and its previous value.
    Dropped(Row, Option<Bytes>),
}

/// An iterator over a range of a layer's rows, in order.
pub struct LayerRows<'l>(btree_map::Range<'l, Row, Entry>);

impl<'l> Iterator for LayerRows<'l> {
    type Item = (&'l Row, &'l Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(row, entry)| (row, &entry.value))
    }
}

impl Layer {
    pub fn get(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        self.rows.get(&LookupKey::new(row) as &dyn RowOrder).map(|entry| &entry.value)
    }

    /// Writes a row, or removes it with `None`. If the layer does not have the row, it calls `is_new`, which
    /// may return true only if the row is absent from the older layers and the engine taken together.
    pub fn write(
        &mut self,
        row: Vec<u8>,
        value: Option<Bytes>,
        is_new: impl FnOnce(&[u8]) -> bool,
    ) -> WriteEffect {
        match self.rows.entry(Row::from(row)) {
            btree_map::Entry::Vacant(place) => {
                let is_new = is_new(place.key());
                place.insert(Entry { value, is_new, is_rewritten: false });
                WriteEffect::Added
            }
            btree_map::Entry::Occupied(place) if value.is_none() && place.get().is_new => {
                let (row, entry) = place.remove_entry();
                WriteEffect::Dropped(row, entry.value)
            }
            btree_map::Entry::Occupied(place) => {
                let entry = place.into_mut();
                entry.is_rewritten = true;
                WriteEffect::Replaced(std::mem::replace(&mut entry.value, value))
            }
        }
    }

    pub fn rows_from(&self, from: Bound<&[u8]>) -> LayerRows<'_> {
        let sought = from.map(LookupKey::new);
        let from = sought.as_ref().map(|sought| sought as &dyn RowOrder);
        LayerRows(self.rows.range::<dyn RowOrder, _>((from, Bound::Unbounded)))
    }

    /// Returns the live rows that were written more than once in this layer.
    pub fn rewritten_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|(_, entry)| entry.is_rewritten && entry.value.is_some()).map(|(row, _)| row)
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

impl<'r> FromIterator<(&'r Row, &'r Option<Bytes>)> for Layer {
    fn from_iter<I: IntoIterator<Item = (&'r Row, &'r Option<Bytes>)>>(rows: I) -> Layer {
        let entry =
            |value: &Option<Bytes>| Entry { value: value.clone(), is_new: false, is_rewritten: false };
        Layer { rows: rows.into_iter().map(|(row, value)| (row.clone(), entry(value))).collect() }
    }
}

/// The key of a row, with a copy of its first eight bytes for fast comparison.
#[derive(Debug, Clone)]
pub struct Row {
    head: u64,
    bytes: Box<[u8]>,
}

impl From<Vec<u8>> for Row {
    fn from(bytes: Vec<u8>) -> Row {
        Row { head: head_of(&bytes), bytes: bytes.into_boxed_slice() }
    }
}

impl std::ops::Deref for Row {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A borrowed key for lookups.
struct LookupKey<'r> {
    head: u64,
    bytes: &'r [u8],
}

impl LookupKey<'_> {
    fn new(bytes: &[u8]) -> LookupKey<'_> {
        LookupKey { head: head_of(bytes), bytes }
    }
}

/// Returns the first eight bytes of a row as a number, padded with zeros. If two rows have different heads,
/// the heads compare as the rows do.
fn head_of(row: &[u8]) -> u64 {
    match row.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => {
            let mut head = [0; 8];
            head[..row.len()].copy_from_slice(row);
            u64::from_be_bytes(head)
        }
    }
}

/// The ordering that [`Row`] and [`LookupKey`] share, so that a lookup does not have to copy its key.
trait RowOrder {
    fn head(&self) -> u64;
    fn bytes(&self) -> &[u8];
}

impl RowOrder for Row {
    fn head(&self) -> u64 {
        self.head
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl RowOrder for LookupKey<'_> {
    fn head(&self) -> u64 {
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
    use dkc_tablet::Changes;
    use proptest::prelude::*;

    use super::*;

    /// Generates rows from few byte values, with lengths around eight, so that many rows share a prefix.
    fn row() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0_u8), Just(1), Just(255)], 0..12)
    }

    proptest! {
        /// A layer behaves like a map with plain byte keys, including its order.
        #[test]
        fn a_layer_is_a_map_in_the_order_of_bytes(
            rows in proptest::collection::vec((row(), proptest::option::of(any::<u8>())), 0..60),
            sought in proptest::collection::vec(row(), 10),
        ) {
            let (mut layer, mut model) = (Layer::default(), Changes::new());
            for (row, value) in rows {
                let value = value.map(|byte| Bytes::from(vec![byte]));
                let before = match layer.write(row.clone(), value.clone(), |_| false) {
                    WriteEffect::Added => None,
                    WriteEffect::Replaced(before) => Some(before),
                    WriteEffect::Dropped(..) => panic!("the row may need its tombstone"),
                };
                prop_assert_eq!(before, model.insert(row, value));
            }
            for sought in model.keys().cloned().chain(sought) {
                prop_assert_eq!(layer.get(&sought), model.get(&sought));
                for from in [Bound::Included(&sought[..]), Bound::Excluded(&sought[..])] {
                    let found: Vec<_> = layer.rows_from(from).map(|(row, value)| (&**row, value)).collect();
                    let want = model.range::<[u8], _>((from, Bound::Unbounded));
                    prop_assert_eq!(found, want.map(|(row, value)| (&**row, value)).collect::<Vec<_>>());
                }
            }
            prop_assert_eq!(layer.rows_from(Bound::Unbounded).count(), model.len());
        }
    }
}
