//! Removes dead rows during an empty batch.
//!
//! Expired records are found through the expiry rows, flushed records by a sweep over all data rows, and the
//! rows of deleted collections through the garbage rows. Each kind of work is bounded, so that no batch
//! blocks its tablet for long.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::ring::upstream_marks::is_mark;
use dkc_kv::codec::BadBytes;

use crate::apply::ApplyContext;
use crate::head::{Head, due_ms, garbage_row, slot_of_row};
use crate::links::Links;
use crate::migrate::OldRule;
use crate::row_queue::RowQueue;
use crate::rows::{
    KIND_DATA, KIND_ELEMENT, KIND_EXPIRY, KIND_GARBAGE, SWEEP_ROW, encode_sweep, expiry_row, is_head,
    peek_record, prefix_end, split_data_row, split_expiry_row, try_scan_range,
};
use crate::{Changes, Rows};

/// The maximum number of expired records that one empty batch removes, which takes a few milliseconds.
pub(crate) const EXPIRE_PER_BATCH_MAX: usize = 1024;
/// The maximum number of data rows that one empty batch checks for flushed records.
pub(crate) const SWEEP_PER_BATCH_MAX: usize = 2048;
/// The maximum number of rows of deleted collections that one empty batch removes.
pub(crate) const GARBAGE_PER_BATCH_MAX: usize = 2048;
/// The maximum number of deleted collections that one empty batch works on.
const COLLECTIONS_PER_BATCH_MAX: usize = 256;

/// Caches where the removal of expired keys and of deleted collections continues. It is kept in memory only
/// and saves work without changing any result.
#[derive(Debug)]
pub(crate) struct Progress {
    expiry: RowQueue,
    /// Whether `expiry` lacks due rows of hidden namespaces.
    has_skipped: bool,
    garbage: RowQueue,
    /// The first remaining element row of each partly removed collection, by its garbage row.
    next_elements: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Default for Progress {
    fn default() -> Self {
        Progress {
            expiry: RowQueue::new(KIND_EXPIRY),
            has_skipped: false,
            garbage: RowQueue::new(KIND_GARBAGE),
            next_elements: BTreeMap::new(),
        }
    }
}

impl Progress {
    /// Returns the time of the earliest expiry row.
    pub(crate) fn first_expiry_ms<R: Rows>(&mut self, rows: &R) -> Result<Option<u64>, R::Error> {
        let first = self.expiry.front(rows, 1, |_| true)?.pop();
        Ok(first.map(|row| split_expiry_row(&row)).transpose()?.map(|(at_ms, _)| at_ms))
    }

    /// Returns the first `count` expiry rows, up to the first one from `due_end` on. Due rows of hidden
    /// namespaces are skipped, and leave the cache so that later batches need not read them again.
    fn due_rows<R: Rows>(
        &mut self,
        rows: &R,
        count: usize,
        due_end: &[u8],
        links: Option<&Links>,
    ) -> Result<Vec<Vec<u8>>, R::Error> {
        loop {
            let front = self.expiry.front(rows, count, |row| row >= due_end)?;
            let Some(links) = links else { return Ok(front) };
            let mut is_complete = true;
            for row in front.iter().filter(|row| row.as_slice() < due_end) {
                let (_, data_row) = split_expiry_row(row)?;
                if links.moved(split_data_row(&data_row)?.0).is_some() {
                    self.expiry.remove(row);
                    (self.has_skipped, is_complete) = (true, false);
                }
            }
            if is_complete {
                return Ok(front);
            }
        }
    }

    /// Brings the skipped expiry rows back. Call it when a namespace stops being hidden.
    pub(crate) fn recall_hidden(&mut self) {
        if std::mem::take(&mut self.has_skipped) {
            self.expiry = RowQueue::new(KIND_EXPIRY);
        }
    }

    /// Whether a deleted collection still has rows to remove.
    pub(crate) fn has_garbage<R: Rows>(&mut self, rows: &R) -> Result<bool, R::Error> {
        Ok(!self.garbage.front(rows, 1, |_| true)?.is_empty())
    }

    /// Updates the cached expiry and garbage rows. It must be called with the changes of every batch.
    pub(crate) fn update(&mut self, changes: &Changes) {
        self.expiry.update(changes);
        self.garbage.update(changes);
    }
}

/// Removes expired records and hash fields, the earliest first.
pub(crate) fn remove_expired<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let clock_ms = context.tablet.state.clock_ms;
    if context.tablet.expiry_not_before_ms.is_none_or(|at| at > clock_ms) {
        return Ok(());
    }
    let mut expired = Vec::new();
    let mut next_ms = None;
    let due_end = prefix_end(&expiry_row(clock_ms, &[KIND_DATA]));
    // Locked keys are skipped, and must not hide the keys behind them.
    let count_max = EXPIRE_PER_BATCH_MAX + context.tablet.transactions.lock_count();
    let links = context.tablet.links.as_deref();
    for row in context.tablet.removal.due_rows(context.rows, count_max + 1, &due_end, links)? {
        let (at_ms, data_row) = split_expiry_row(&row)?;
        if at_ms > clock_ms || expired.len() == count_max {
            next_ms = Some(at_ms);
            break;
        }
        expired.push((row, data_row));
    }
    for (expiry_row, data_row) in expired {
        let (name, key) = split_data_row(&data_row)?;
        let may_have_events = !context.tablet.replays(OldRule::NoKeyEvents);
        match context
            .tablet
            .namespaces
            .keys()
            .find(|known| may_have_events && known.as_str() == name)
            .cloned()
        {
            // A prepared part needs the value that it has seen (N3).
            Some(namespace) if context.tablet.transactions.is_named_by_part(&namespace, key) => {
                next_ms = next_ms.into_iter().chain([split_expiry_row(&expiry_row)?.0]).min();
            }
            Some(namespace) => {
                context.settle(&namespace, &Bytes::copy_from_slice(key))?;
                context.changes.insert(expiry_row, None);
            }
            None => remove_one(context, expiry_row, data_row)?,
        }
    }
    // Expiring a hash's fields may have added an expiry row for its next field.
    let mut changed = context.changes.rows_from(&[KIND_EXPIRY]).take_while(|(row, _)| row[0] == KIND_EXPIRY);
    let added = changed.find(|(_, content)| content.value().is_some());
    let added_ms = added.map(|(row, _)| split_expiry_row(row)).transpose()?.map(|(at_ms, _)| at_ms);
    context.tablet.expiry_not_before_ms = next_ms.into_iter().chain(added_ms).min();
    Ok(())
}

fn remove_one<R: Rows>(
    context: &mut ApplyContext<'_, R>,
    expiry_row: Vec<u8>,
    data_row: Vec<u8>,
) -> Result<(), R::Error> {
    if let Some(value) = context.rows.get(&data_row)? {
        let (version, expires_at_ms, value_bytes) = peek_record(&value)?;
        context.tablet.removed_version = context.tablet.removed_version.max(version);
        abandon_elements(context, &data_row, &value)?;
        let (namespace, key) = split_data_row(&data_row)?;
        let record_bytes = (key.len() + value_bytes) as u64;
        context.tablet.census.note_removed(namespace, &expiry_row, split_expiry_row(&expiry_row)?.0);
        // A linear search avoids allocating the name. A tablet has few namespaces, and this path is not hot.
        let recount = &mut context.tablet.recount;
        let found = context.tablet.namespaces.iter_mut().find(|(name, _)| name.as_str() == namespace);
        if let Some((name, state)) = found
            && version > state.flushed_version
        {
            state.take(record_bytes);
            state.is_changed = true;
            context.tablet.census.note_expired(namespace);
            if let Some(at_ms) = expires_at_ms
                && is_mark(key, value_bytes as u64, crate::rows::peek_modified_ms(&value), expires_at_ms)
            {
                context.tablet.census.note_mark(namespace, &data_row, at_ms, -1);
            }
            let counted = recount.as_mut().and_then(|recount| recount.counts_to_update(&data_row, name));
            counted.into_iter().for_each(|count| count.take(record_bytes));
        }
        context.changes.insert(data_row, None);
    }
    context.changes.insert(expiry_row, None);
    Ok(())
}

/// Marks the other rows of a collection or paged string as garbage, if `value` is its head.
fn abandon_elements<R: Rows>(
    context: &mut ApplyContext<'_, R>,
    data_row: &[u8],
    value: &[u8],
) -> Result<(), BadBytes> {
    if let Some(head) = Head::peek(value)?.filter(|head| !head.is_single_row()) {
        let row = garbage_row(slot_of_row(data_row), head.id);
        context.changes.insert(row, Some(Bytes::new()));
        context.tablet.has_garbage = true;
    }
    Ok(())
}

/// Removes the rows of collections that were deleted before this batch. No command can see these rows, so
/// releases may remove different numbers of them.
pub(crate) fn remove_garbage<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let (progress, changes) = (&mut context.tablet.removal, &mut context.changes);
    let all = progress.garbage.front(context.rows, COLLECTIONS_PER_BATCH_MAX, |_| false)?;
    context.tablet.has_garbage = changes.rows_from(&[KIND_GARBAGE]).next().is_some();
    let (mut removed, mut next) = (0, None);
    context.tablet.has_garbage |= all.len() == COLLECTIONS_PER_BATCH_MAX;
    for garbage in all {
        let prefix = [&[KIND_ELEMENT], &garbage[1..]].concat();
        let end = prefix_end(&prefix);
        // The scan resumes where the last batch stopped. No command writes to a deleted collection, so the
        // earlier rows stay absent.
        let from = progress.next_elements.remove(&garbage).unwrap_or(prefix);
        context.rows.scan_range(&from, &end, &mut |row, _| {
            if removed == GARBAGE_PER_BATCH_MAX {
                next = Some(row.to_vec());
                return false;
            }
            changes.insert(row.to_vec(), None);
            removed += 1;
            true
        })?;
        if let Some(next) = next.take() {
            progress.next_elements.insert(garbage, next);
            context.tablet.has_garbage = true;
            break;
        }
        changes.insert(garbage, None);
    }
    Ok(())
}

/// Continues the sweep that removes the rows of flushed records.
pub(crate) fn sweep<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let Some(from) = context.tablet.sweep_from.take() else { return Ok(()) };
    let tablet = &*context.tablet;
    let mut dead = Vec::new();
    let mut visited = 0;
    let mut next = None;
    try_scan_range(context.rows, &from, &[KIND_DATA + 1], |row, value| {
        if visited == SWEEP_PER_BATCH_MAX {
            next = Some(row.to_vec());
            return Ok(false);
        }
        visited += 1;
        let (version, ..) = peek_record(value)?;
        let (name, _) = split_data_row(row)?;
        let state = tablet.namespaces.iter().find(|(namespace, _)| namespace.as_str() == name);
        if state.is_some_and(|(_, state)| version <= state.flushed_version) {
            let head = is_head(value).then(|| value.to_vec());
            dead.push((row.to_vec(), due_ms(value)?, head));
        }
        Ok(true)
    })?;
    for (row, expires_at_ms, head) in dead {
        if let Some(head) = head {
            abandon_elements(context, &row, &head)?;
        }
        if let Some(at_ms) = expires_at_ms {
            let index_row = expiry_row(at_ms, &row);
            // The scan does not see that this batch may already have removed the record as expired.
            if context.changes.get(&index_row).is_none() {
                context.tablet.census.note_removed(split_data_row(&row)?.0, &index_row, at_ms);
            }
            context.changes.insert(index_row, None);
        }
        context.changes.insert(row, None);
    }
    context.changes.insert(SWEEP_ROW.to_vec(), next.as_deref().map(encode_sweep));
    context.tablet.sweep_from = next;
    Ok(())
}
