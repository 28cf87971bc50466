//! What an empty batch removes: expired records, found through the expiry rows, and records killed by a
//! flush, found by a sweep over all data rows. Both are bounded, so that no batch holds up its tablet for
//! long.

use bytes::Bytes;

use super::Rows;
use super::apply::ApplyContext;
use super::head::{Head, due_ms, garbage_row, slot_of_row};
use super::rows::{
    KIND_DATA, KIND_ELEMENT, KIND_EXPIRY, KIND_GARBAGE, SWEEP_ROW, encode_sweep, expiry_row, is_head,
    peek_record, split_data_row, split_expiry_row, try_scan,
};
use crate::kv::Feature;
use crate::kv::codec::BadBytes;

/// Expired records that one empty batch removes: a few milliseconds of work.
pub const EXPIRE_PER_BATCH_MAX: usize = 1024;
/// Data rows that one empty batch looks at for dead ones.
pub const SWEEP_PER_BATCH_MAX: usize = 2048;
/// Elements without a head that one empty batch removes.
pub const GARBAGE_PER_BATCH_MAX: usize = 2048;
/// Collections that they may be of.
const COLLECTIONS_PER_BATCH_MAX: usize = 256;

/// The earliest expiry row.
pub fn first_expiry_ms<R: Rows>(rows: &R) -> Result<Option<u64>, R::Error> {
    let mut first = None;
    try_scan(rows, &[KIND_EXPIRY], |row, _| {
        if row.first() == Some(&KIND_EXPIRY) {
            first = Some(split_expiry_row(row)?.0);
        }
        Ok(false)
    })?;
    Ok(first)
}

/// Removes records whose time has come, the earliest first.
pub fn remove_expired<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let clock_ms = context.tablet.state.clock_ms;
    if context.tablet.expiry_not_before_ms.is_none_or(|at| at > clock_ms) {
        return Ok(());
    }
    let mut expired = Vec::new();
    let mut next_ms = None;
    try_scan(context.rows, &[KIND_EXPIRY], |row, _| {
        if row.first() != Some(&KIND_EXPIRY) {
            return Ok(false);
        }
        let (at_ms, data_row) = split_expiry_row(row)?;
        if at_ms > clock_ms || expired.len() == EXPIRE_PER_BATCH_MAX {
            next_ms = Some(at_ms);
            return Ok(false);
        }
        expired.push((row.to_vec(), data_row));
        Ok(true)
    })?;
    for (expiry_row, data_row) in expired {
        let (name, key) = split_data_row(&data_row)?;
        let may_have_events = context.tablet.feature >= Feature::Settings;
        match context
            .tablet
            .namespaces
            .keys()
            .find(|known| may_have_events && known.as_str() == name)
            .cloned()
        {
            Some(namespace) => {
                context.settle(&namespace, &Bytes::copy_from_slice(key))?;
                context.changes.insert(expiry_row, None);
            }
            None => remove_one(context, expiry_row, data_row)?,
        }
    }
    // A hash has a new row for its next field.
    let mut changed = context.changes.rows_from(&[KIND_EXPIRY]).take_while(|(row, _)| row[0] == KIND_EXPIRY);
    let added = changed.find(|(_, value)| value.is_some());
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
        let (version, _, value_bytes) = peek_record(&value)?;
        abandon_elements(context, &data_row, &value)?;
        let (namespace, key) = split_data_row(&data_row)?;
        let record_bytes = (key.len() + value_bytes) as u64;
        // A tablet knows a handful of namespaces, and this path is not hot: no allocation of a name to look
        // it up.
        let recount = &mut context.tablet.recount;
        let found = context.tablet.namespaces.iter_mut().find(|(name, _)| name.as_str() == namespace);
        if let Some((name, state)) = found
            && version > state.flushed_version
        {
            state.take(record_bytes);
            state.is_changed = true;
            let counted = recount.as_mut().and_then(|recount| recount.of(&data_row, name));
            counted.into_iter().for_each(|count| count.take(record_bytes));
        }
        context.changes.insert(data_row, None);
    }
    context.changes.insert(expiry_row, None);
    Ok(())
}

/// What a head row was the head of becomes garbage.
fn abandon_elements<R: Rows>(
    context: &mut ApplyContext<'_, R>,
    data_row: &[u8],
    value: &[u8],
) -> Result<(), BadBytes> {
    if let Some(head) = Head::peek(value)?.filter(|head| !head.is_single_row()) {
        let row = garbage_row(slot_of_row(data_row), head.incarnation);
        context.changes.insert(row, Some(Bytes::new()));
        context.tablet.has_garbage = true;
    }
    Ok(())
}

/// Whether there are elements to remove.
pub fn has_garbage<R: Rows>(rows: &R) -> Result<bool, R::Error> {
    Ok(!first_garbage(rows, 1)?.is_empty())
}

fn first_garbage<R: Rows>(rows: &R, count: usize) -> Result<Vec<Vec<u8>>, R::Error> {
    let mut first = Vec::new();
    rows.scan(&[KIND_GARBAGE], &mut |row, _| {
        let is_garbage = row[0] == KIND_GARBAGE;
        first.extend(is_garbage.then(|| row.to_vec()));
        is_garbage && first.len() < count
    })?;
    Ok(first)
}

/// Removes elements that lost their head before this batch. No command sees them, so releases may differ in
/// how many.
pub fn remove_garbage<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let (all, changes) = (first_garbage(context.rows, COLLECTIONS_PER_BATCH_MAX)?, &mut context.changes);
    context.tablet.has_garbage = changes.rows_from(&[KIND_GARBAGE]).next().is_some();
    let (mut removed, mut is_more) = (0, false);
    context.tablet.has_garbage |= all.len() == COLLECTIONS_PER_BATCH_MAX;
    for garbage in all {
        let prefix = [&[KIND_ELEMENT], &garbage[1..]].concat();
        context.rows.scan(&prefix, &mut |row, _| {
            let is_element = row.starts_with(&prefix);
            is_more = is_element && removed == GARBAGE_PER_BATCH_MAX;
            if !is_element || is_more {
                return false;
            }
            changes.insert(row.to_vec(), None);
            removed += 1;
            true
        })?;
        if is_more {
            context.tablet.has_garbage = true;
            break;
        }
        changes.insert(garbage, None);
    }
    Ok(())
}

/// Goes on with the sweep for rows that a flush killed.
pub fn sweep<R: Rows>(context: &mut ApplyContext<'_, R>) -> Result<(), R::Error> {
    let Some(from) = context.tablet.sweep_from.take() else { return Ok(()) };
    let tablet = &*context.tablet;
    let mut dead = Vec::new();
    let mut visited = 0;
    let mut next = None;
    try_scan(context.rows, &from, |row, value| {
        if row.first() != Some(&KIND_DATA) {
            return Ok(false);
        }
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
            context.changes.insert(expiry_row(at_ms, &row), None);
        }
        context.changes.insert(row, None);
    }
    context.changes.insert(SWEEP_ROW.to_vec(), next.as_deref().map(encode_sweep));
    context.tablet.sweep_from = next;
    Ok(())
}
