//! Holds the rows that a batch has changed so far. The running command's changes can be measured and
//! discarded.
//!
//! Commands look rows up far more often than they scan them, so the rows are in a hash table, and the first
//! scan sorts them. The table's random seed keeps clients from choosing colliding keys. No result depends on
//! it (R1).
//!
//! The overlay is also the write cache of collections. It keeps their heads decoded until the batch ends or
//! their rows are read. It copies a page below the root at the batch's first edit, and then edits that copy
//! in place. For a rollback, the running command keeps the inverse of each edit of an older page.
//!
//! *Invariant (R1):* a row counts with the size of its encoded value, in whichever form it is kept.

mod content;
mod order;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, Bound};
use std::hash::{BuildHasher, Hasher};

use bytes::Bytes;
use dkc_base::mutant::Mutant;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parking_lot::Mutex;

use crate::Changes;
use crate::budget::ROW_COST_BYTES;
use crate::page::{InverseEdit, Page, PageEdit};
pub(crate) use content::{Content, DecodedHead};

/// Once a command has this many steps to undo, it copies a page instead, which needs only one more step.
const INVERSE_EDITS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Overlay {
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
    /// The running command's changes to the rows of earlier commands, oldest first.
    undo: Vec<(usize, Undo)>,
    /// The old bytes for each `Undo::Edit`, in the same order.
    undo_bytes: Vec<u8>,
    writes: u64,
}

#[derive(Debug)]
struct ChangedRow {
    row: Vec<u8>,
    hash: u64,
    content: Content,
    /// The value of `Overlay::writes` after the row's last change.
    written_at: u64,
    /// The same, for the last change that added the row or kept its whole content for a rollback. Later
    /// changes of that command need no undo.
    saved_at: u64,
}

#[derive(Debug)]
enum Undo {
    Restore(Content),
    Edit(InverseEdit),
}

#[derive(Debug, Clone, Copy)]
struct RunningCommand {
    rows_before: usize,
    bytes_before: usize,
    writes_before: u64,
    /// The size of the rows that the command has changed.
    bytes: usize,
}

impl Overlay {
    /// Makes room for this many further rows.
    pub(crate) fn reserve(&mut self, rows: usize) {
        self.rows.reserve(rows);
        self.by_hash.reserve(rows, |at| self.rows[*at].hash);
    }

    /// Writes a row, or removes it with `None`.
    pub(crate) fn insert(&mut self, row: Vec<u8>, value: Option<Bytes>) {
        self.write(row, value.map_or(Content::Removed, Content::Encoded));
    }

    /// Returns the page at a position from [`Overlay::find`].
    #[inline]
    pub(crate) fn page(&self, at: usize) -> &Page {
        let Content::Page(page) = &self.rows[at].content else { unreachable!("the cursor is outdated") };
        page
    }

    /// Edits the page at a position from [`Overlay::find`].
    pub(crate) fn edit_page(&mut self, at: usize, edit: &PageEdit<'_>) {
        let ChangedRow { content: Content::Page(page), saved_at, .. } = &mut self.rows[at] else {
            unreachable!("the cursor is outdated")
        };
        if self.command.as_ref().is_some_and(|command| *saved_at <= command.writes_before) {
            let has_room = self.undo.len() < INVERSE_EDITS_MAX;
            let Some(inverse) = has_room.then(|| page.inverse_of(edit, &mut self.undo_bytes)).flatten()
            else {
                let copy = page.edited(edit);
                return self.replace(at, Content::Page(copy));
            };
            self.undo.push((at, Undo::Edit(inverse)));
        }
        let old_bytes = page.bytes().len();
        page.apply(edit);
        let new_bytes = page.bytes().len();
        self.count_change(at, old_bytes, new_bytes);
    }

    #[inline]
    pub(crate) fn write_page(&mut self, row: impl AsRef<[u8]> + Into<Vec<u8>>, mut page: Page) {
        page.share_if_large();
        self.write(row, Content::Page(page));
    }

    pub(crate) fn write(&mut self, row: impl AsRef<[u8]> + Into<Vec<u8>>, content: Content) {
        let hash = self.hash(row.as_ref());
        let Some(at) = self.position(hash, row.as_ref()) else {
            self.writes += 1;
            let bytes = ROW_COST_BYTES + row.as_ref().len() + content.size_bytes();
            self.bytes += bytes;
            self.command.iter_mut().for_each(|command| command.bytes += bytes);
            self.by_hash.insert_unique(hash, self.rows.len(), |at| self.rows[*at].hash);
            let (written_at, saved_at) = (self.writes, self.writes);
            return self.rows.push(ChangedRow { row: row.into(), hash, content, written_at, saved_at });
        };
        if Mutant::WriteCacheKeepsOldHead.is_active() && matches!(self.rows[at].content, Content::Head(_)) {
            return;
        }
        self.replace(at, content);
    }

    fn replace(&mut self, at: usize, content: Content) {
        let new_bytes = content.size_bytes();
        let old = std::mem::replace(&mut self.rows[at].content, content);
        self.count_change(at, old.size_bytes(), new_bytes);
        let saved_at = &mut self.rows[at].saved_at;
        if self.command.is_some_and(|command| *saved_at <= command.writes_before) {
            *saved_at = self.writes;
            self.undo.push((at, Undo::Restore(old)));
        }
    }

    /// Updates the sizes after the content of a changed row has changed again.
    #[inline(always)]
    fn count_change(&mut self, at: usize, old_bytes: usize, new_bytes: usize) {
        self.writes += 1;
        let changed = &mut self.rows[at];
        let written_at = std::mem::replace(&mut changed.written_at, self.writes);
        self.bytes = self.bytes + new_bytes - old_bytes;
        match &mut self.command {
            Some(command) if written_at > command.writes_before => {
                command.bytes = command.bytes + new_bytes - old_bytes;
            }
            Some(command) => command.bytes += ROW_COST_BYTES + changed.row.len() + new_bytes,
            None => {}
        }
    }

    /// Where this is inlined, the fixed length of a page's row saves the hasher its loop.
    #[inline(always)]
    fn hash(&self, row: &[u8]) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        match row.split_first_chunk().map(|(start, rest)| (start, rest.as_array())) {
            Some((start, Some(end))) => {
                hasher.write_u128(u128::from_ne_bytes(*start));
                hasher.write_u32(u32::from_ne_bytes(*end));
            }
            _ => hasher.write(row),
        }
        hasher.finish()
    }

    #[inline(always)]
    fn position(&self, hash: u64, row: &[u8]) -> Option<usize> {
        self.by_hash.find(hash, |at| self.rows[*at].row == row).copied()
    }

    /// Returns the row's position and new content, or `None` if the batch has not changed the row. The
    /// position is valid until a rollback.
    #[inline(always)]
    pub(crate) fn find(&self, row: &[u8]) -> Option<(usize, &Content)> {
        if self.rows.is_empty() {
            return None;
        }
        self.position(self.hash(row), row).map(|at| (at, &self.rows[at].content))
    }

    /// Like `find`, without the position.
    pub(crate) fn get(&self, row: &[u8]) -> Option<&Content> {
        self.find(row).map(|(_, content)| content)
    }

    pub(crate) fn extend(&mut self, rows: impl IntoIterator<Item = (Vec<u8>, Option<Bytes>)>) {
        rows.into_iter().for_each(|(row, value)| self.insert(row, value));
    }

    /// Writes many rows outside of a command. Each counts with its whole size, even if it replaces an earlier
    /// change, because earlier releases count so (R1).
    pub(crate) fn append(&mut self, rows: Vec<(Vec<u8>, Option<Bytes>)>) {
        debug_assert!(self.command.is_none(), "the rows could not be rolled back");
        let sizes =
            rows.iter().map(|(row, value)| ROW_COST_BYTES + row.len() + value.as_ref().map_or(0, Bytes::len));
        let bytes = self.bytes + sizes.sum::<usize>();
        self.reserve(rows.len());
        self.extend(rows);
        self.bytes = bytes;
    }

    /// Returns the changed rows in key order, starting at `from`.
    pub(crate) fn rows_from<'o>(&'o self, from: &[u8]) -> impl Iterator<Item = (&'o Vec<u8>, &'o Content)> {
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
        .map(|changed| (&changed.row, &changed.content))
    }

    /// Counts every write of a row. A difference shows that an operation has written.
    pub(crate) fn writes(&self) -> u64 {
        self.writes
    }

    /// The size of the changes of all finished commands.
    pub(crate) fn committed_bytes(&self) -> usize {
        self.command.map_or(self.bytes, |command| command.bytes_before)
    }

    /// The size of the changes of the running command.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.command.map_or(0, |command| command.bytes)
    }

    /// Starts a command that may be rolled back.
    pub(crate) fn begin(&mut self) {
        debug_assert!(self.command.is_none(), "commands do not nest");
        let (rows_before, bytes_before, writes_before) = (self.rows.len(), self.bytes, self.writes);
        self.command = Some(RunningCommand { rows_before, bytes_before, writes_before, bytes: 0 });
    }

    pub(crate) fn commit(&mut self) {
        self.command = None;
        self.undo.clear();
        self.undo_bytes.clear();
    }

    pub(crate) fn roll_back(&mut self) {
        let Some(RunningCommand { rows_before, bytes_before, .. }) = self.command.take() else { return };
        for (at, undo) in self.undo.drain(..).rev() {
            match (undo, &mut self.rows[at].content) {
                (Undo::Restore(earlier), content) => *content = earlier,
                (Undo::Edit(inverse), Content::Page(page)) => page.undo(inverse, &mut self.undo_bytes),
                (Undo::Edit(_), _) => unreachable!("a later step has restored the page"),
            }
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
    pub(crate) fn into_changes(mut self) -> Changes {
        self.roll_back();
        let order = order::sorted_positions(&self.rows, |changed| &changed.row);
        let take = |at: usize| {
            let ChangedRow { row, content, .. } = &mut self.rows[at];
            (std::mem::take(row), std::mem::replace(content, Content::Removed).into_value())
        };
        order.into_iter().map(take).collect()
    }
}
