//! Scans the engine's tables and also reports tombstones and replaced versions. fjall's own iterator skips
//! any number of them inside one call, so its caller can neither stop among them nor count them.
//!
//! The code relies on this behaviour, verified in fjall 3.1.14 and lsm-tree 3.1.14: `Keyspace::range` merges
//! the tables of the current version in the same way (`TreeIter::create_range`), and a version keeps the
//! files of its tables. The engine's own memtable is always empty, because all rows are ingested.

use std::ops::Bound;

use fjall::{AbstractTree, Keyspace, Slice};
use lsm_tree::merge::Merger;
use lsm_tree::{Guard, IterGuardImpl, SeqNo, ValueType};

use super::bounds;
use super::tree::{Tree, overlapping};
use crate::engine::VisitEntry;

type Bounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);
pub(crate) type LiveRows = Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>;

/// Returns the newest rows. `Keyspace::range` would panic if a compaction ended while it starts.
pub(crate) fn live_rows(rows: &Keyspace, bounds: Bounds<'_>) -> LiveRows {
    rows.tree.range::<&[u8], _>(bounds, SeqNo::MAX, None)
}

/// Implements [`crate::engine::View::scan_entries`].
pub(crate) fn scan(tree: &Tree, from: &[u8], to: &[u8], visit: VisitEntry<'_>) -> fjall::Result<()> {
    let (list, (start, end)) = (tree.tables(), bounds(from, to));
    let range = &(start.map(Slice::from), end.map(Slice::from));
    let runs = list.runs.iter().map(|run| overlapping(run, from, to)).filter(|run| !run.is_empty());
    let runs = runs.map(|run| run.iter().flat_map(move |table| table.range(range.clone())));
    let mut values = SeparateValues { rows: &tree.rows, end, cursor: None };
    let mut previous: Option<Slice> = None;
    // The newest version of a key comes first.
    for entry in Merger::new(runs.collect()) {
        let entry = entry?;
        let key = entry.key.user_key;
        let value = match entry.key.value_type {
            _ if previous.as_ref() == Some(&key) => None,
            ValueType::Tombstone | ValueType::WeakTombstone => None,
            ValueType::Value => Some(entry.value),
            ValueType::Indirection => {
                let value = values.get(&key)?;
                value.iter().try_for_each(|value| tree.check_length(&key, value))?;
                value
            }
        };
        if !visit(&key, value.as_deref()) {
            break;
        }
        previous = Some(key);
    }
    Ok(())
}

/// Reads the values that are stored in blob files. Only fjall's iterator can do that, so such an iterator
/// follows the scan from the first separated value on.
struct SeparateValues<'r> {
    rows: &'r Keyspace,
    end: Bound<&'r [u8]>,
    cursor: Option<LiveRows>,
}

impl SeparateValues<'_> {
    /// Returns the value of `key`, or `None` if an ingestion has removed it since the scan began. Keys must
    /// ascend from call to call.
    fn get(&mut self, key: &Slice) -> fjall::Result<Option<Slice>> {
        let range = (Bound::Included(&key[..]), self.end);
        for entry in self.cursor.get_or_insert_with(|| live_rows(self.rows, range)) {
            let (found, value) = entry.into_inner_if(|found| found == key)?;
            if found == *key {
                return Ok(value);
            }
            if found > *key {
                break;
            }
        }
        // The row is gone, and the cursor has consumed a later key that the scan may still ask for. The next
        // call therefore needs a new cursor.
        self.cursor = None;
        Ok(None)
    }
}
