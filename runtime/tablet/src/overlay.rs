//! Holds the rows that a batch has changed so far. The running command's changes can be measured and
//! discarded.
//!
//! Commands look rows up far more often than they scan them, so the rows are in a hash table, and the first
//! scan sorts them. The table's random seed keeps clients from choosing colliding keys. No result depends on
//! it (R1).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, Bound};
use std::hash::BuildHasher;

use bytes::Bytes;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parking_lot::Mutex;

use crate::Changes;
use crate::budget::ROW_COST_BYTES;
use crate::page::Page;

#[derive(Debug, Default)]
pub struct Overlay {
    /// The changed rows, in the order of their first change. All other fields hold positions in it.
    rows: Vec<ChangedRow>,
    by_hash: HashTable<usize>,
    hasher: RandomState,
    /// The rows that existed at the last scan.
    by_order: Mutex<BTreeMap<Vec<u8>, usize>>,
    /// The size of all changed rows, whether or not the command that changed them has finished.
    bytes: usize,
    /// Present between `begin` and `commit` or `roll_back`.
    command: Option<RunningCommand>,
    /// The earlier contents of the rows that the running command has replaced.
    replaced: Vec<(usize, Content)>,
    writes: u64,
}

#[derive(Debug)]
struct ChangedRow {
    row: Vec<u8>,
    hash: u64,
    content: Content,
    /// The value of `Overlay::writes` after the row's last change.
    written_at: u64,
}

#[derive(Debug)]
struct Content {
    /// `None` for a removed row.
    value: Option<Bytes>,
    /// Whether the value was written as a [`Page`], so that it needs no validation.
    is_page: bool,
}

#[derive(Debug, Clone, Copy)]
struct RunningCommand {
    rows_before: usize,
    bytes_before: usize,
    writes_before: u64,
    /// The size of the rows that the command has changed.
    bytes: usize,
}

fn value_bytes(value: &Option<Bytes>) -> usize {
    value.as_ref().map_or(0, Bytes::len)
}

impl Overlay {
    /// Writes a row, or removes it with `None`.
    pub fn insert(&mut self, row: Vec<u8>, value: Option<Bytes>) {
        self.write(row, Content { value, is_page: false });
    }

    /// Like `insert`, for a page of a tree.
    pub fn insert_page(&mut self, row: &[u8], page: Option<Page>) {
        self.write(row, Content { is_page: page.is_some(), value: page.map(Page::into_bytes) });
    }

    fn write(&mut self, row: impl AsRef<[u8]> + Into<Vec<u8>>, content: Content) {
        self.writes += 1;
        let (hash, new_bytes) = (self.hasher.hash_one(row.as_ref()), value_bytes(&content.value));
        let row_bytes = ROW_COST_BYTES + row.as_ref().len();
        let Some(at) = self.position(hash, row.as_ref()) else {
            self.bytes += row_bytes + new_bytes;
            self.command.iter_mut().for_each(|command| command.bytes += row_bytes + new_bytes);
            self.by_hash.insert_unique(hash, self.rows.len(), |at| self.rows[*at].hash);
            return self.rows.push(ChangedRow { row: row.into(), hash, content, written_at: self.writes });
        };
        let changed = &mut self.rows[at];
        let old = std::mem::replace(&mut changed.content, content);
        let (old_bytes, written_at) =
            (value_bytes(&old.value), std::mem::replace(&mut changed.written_at, self.writes));
        self.bytes = self.bytes + new_bytes - old_bytes;
        match &mut self.command {
            Some(command) if written_at > command.writes_before => {
                command.bytes = command.bytes + new_bytes - old_bytes;
            }
            Some(command) => {
                command.bytes += row_bytes + new_bytes;
                self.replaced.push((at, old));
            }
            None => {}
        }
    }

    #[inline]
    fn position(&self, hash: u64, row: &[u8]) -> Option<usize> {
        self.by_hash.find(hash, |at| self.rows[*at].row == row).copied()
    }

    #[inline]
    fn content(&self, row: &[u8]) -> Option<&Content> {
        if self.rows.is_empty() {
            return None;
        }
        self.position(self.hasher.hash_one(row), row).map(|at| &self.rows[at].content)
    }

    pub fn extend(&mut self, rows: impl IntoIterator<Item = (Vec<u8>, Option<Bytes>)>) {
        rows.into_iter().for_each(|(row, value)| self.insert(row, value));
    }

    /// Writes many rows outside of a command. Each counts with its whole size, even if it replaces an earlier
    /// change, because earlier releases count so (R1).
    pub fn append(&mut self, rows: Vec<(Vec<u8>, Option<Bytes>)>) {
        debug_assert!(self.command.is_none(), "the rows could not be rolled back");
        let sizes = rows.iter().map(|(row, value)| ROW_COST_BYTES + row.len() + value_bytes(value));
        let bytes = self.bytes + sizes.sum::<usize>();
        self.rows.reserve(rows.len());
        self.by_hash.reserve(rows.len(), |at| self.rows[*at].hash);
        self.extend(rows);
        self.bytes = bytes;
    }

    /// Returns the row's new value, or `None` if the batch has not changed the row.
    #[inline]
    pub fn get(&self, row: &[u8]) -> Option<&Option<Bytes>> {
        self.content(row).map(|content| &content.value)
    }

    /// Like `get`, for a page of a tree.
    #[inline]
    pub fn page(&self, row: &[u8]) -> Option<Result<Option<Page>, dkc_kv::codec::BadBytes>> {
        let Content { value, is_page } = self.content(row)?;
        let decode = |bytes| if *is_page { Ok(Page::from_valid(bytes)) } else { Page::decode(bytes) };
        Some(value.clone().map(decode).transpose())
    }

    /// Returns the changed rows in key order, starting at `from`.
    pub fn rows_from<'o>(&'o self, from: &[u8]) -> impl Iterator<Item = (&'o Vec<u8>, &'o Option<Bytes>)> {
        let mut by_order = self.by_order.lock();
        for (at, changed) in self.rows.iter().enumerate().skip(by_order.len()) {
            by_order.insert(changed.row.clone(), at);
        }
        drop(by_order);
        let first_from = move |bound: Bound<&[u8]>| {
            let at = *self.by_order.lock().range::<[u8], _>((bound, Bound::Unbounded)).next()?.1;
            Some(&self.rows[at])
        };
        std::iter::successors(first_from(Bound::Included(from)), move |last| {
            first_from(Bound::Excluded(&last.row))
        })
        .map(|changed| (&changed.row, &changed.content.value))
    }

    /// Counts every write of a row. A difference shows that an operation has written.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// The size of the changes of all finished commands.
    pub fn committed_bytes(&self) -> usize {
        self.command.map_or(self.bytes, |command| command.bytes_before)
    }

    /// The size of the changes of the running command.
    pub fn pending_bytes(&self) -> usize {
        self.command.map_or(0, |command| command.bytes)
    }

    /// Starts a command that may be rolled back.
    pub fn begin(&mut self) {
        debug_assert!(self.command.is_none(), "commands do not nest");
        let (rows_before, bytes_before, writes_before) = (self.rows.len(), self.bytes, self.writes);
        self.command = Some(RunningCommand { rows_before, bytes_before, writes_before, bytes: 0 });
    }

    pub fn commit(&mut self) {
        self.command = None;
        self.replaced.clear();
    }

    pub fn roll_back(&mut self) {
        let Some(RunningCommand { rows_before, bytes_before, .. }) = self.command.take() else { return };
        for (at, content) in self.replaced.drain(..) {
            self.rows[at].content = content;
        }
        for (at, added) in (rows_before..).zip(self.rows.drain(rows_before..)) {
            if let Ok(entry) = self.by_hash.find_entry(added.hash, |other| *other == at) {
                entry.remove();
            }
            self.by_order.get_mut().remove(&added.row);
        }
        self.bytes = bytes_before;
    }

    /// Returns the changes of all finished commands.
    pub fn into_changes(mut self) -> Changes {
        self.roll_back();
        self.rows.into_iter().map(|changed| (changed.row, changed.content.value)).collect()
    }
}
