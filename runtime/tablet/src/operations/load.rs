//! Loads a table of strings (see `table.rs`).
//!
//! *Invariant:* a loaded table leaves exactly the rows that a `set` of each record would leave. Only new keys
//! take a shortcut. Their rows are built in one pass, and one scan replaces their lookups.

use bytes::{Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::codec::PutFields;
use dkc_kv::{Expiry, KEY_MAX_BYTES, Key, Reply, StoreMode, Write};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::batch::BATCH_BYTES_MAX;
use crate::rows::{FORMAT, RECORD_HEADER_BYTES, data_prefix_bytes, put_data_row};
use crate::table::{DECLINED, LOADED, TableRecord};

/// Looking up fewer keys costs less than a scan of their range.
const SCANNED_KEYS_MIN: usize = 16;

/// A record with its place in the tablet.
struct PlacedRecord<'t> {
    record: TableRecord<'t>,
    slot: SlotId,
    row: Vec<u8>,
    /// Whether the key is known to have no row.
    is_new: bool,
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Stores all records of a table, or none of them.
    pub(crate) fn load_table(&mut self, namespace: &Namespace, table: &Bytes) -> Result<Reply, R::Error> {
        // The write names only one of its keys, so nothing has checked the locks of the others (N3).
        if self.tablet.transactions.has_locks() || table.len() > BATCH_BYTES_MAX {
            return Ok(DECLINED);
        }
        let Some(mut all) = self.place_records(namespace, table) else { return Ok(DECLINED) };
        if self.tablet.recount.is_none() && !self.tablet.events(namespace).is_on() {
            self.find_new_keys(&mut all)?;
        }
        let new = all.iter().filter(|placed| placed.is_new);
        let mut values =
            BytesMut::with_capacity(new.map(|it| RECORD_HEADER_BYTES + it.record.value.len()).sum());
        let (mut rows, mut counted_bytes) = (Vec::with_capacity(all.len()), 0);
        let mut key = Key { namespace: namespace.clone(), bytes: Bytes::new() };
        for PlacedRecord { record, row, is_new, .. } in all {
            let TableRecord { value, flags, expires_at_ms, .. } = record;
            key.bytes = table.slice_ref(record.key);
            if !is_new || self.has_expired(expires_at_ms) {
                let (expiry, value) =
                    (expires_at_ms.map_or(Expiry::Never, Expiry::At), table.slice_ref(value));
                self.plain_write(&Write::Store {
                    key: key.clone(),
                    mode: StoreMode::Set,
                    flags,
                    expiry,
                    value,
                })?;
                continue;
            }
            let created_at = Some(self.tablet.position() + 1);
            self.tablet.absent_watches.note_write(&key, created_at);
            if let Some(at_ms) = expires_at_ms {
                self.add_expiry_row(namespace, &row, at_ms);
            }
            let start = values.len();
            values.put_u8(FORMAT);
            self.new_header(flags, expires_at_ms).encode(&mut values);
            values.put_slice(value);
            counted_bytes += (record.key.len() + value.len()) as u64;
            rows.push((row, start..values.len()));
        }
        if !rows.is_empty() {
            let state = self.tablet.namespaces.entry(namespace.clone()).or_default();
            state.records += rows.len() as u64;
            state.bytes += counted_bytes;
            state.is_changed = true;
            let values = values.freeze();
            self.changes.append(rows.into_iter().map(|(row, at)| (row, Some(values.slice(at)))).collect());
        }
        Ok(LOADED)
    }

    /// Returns whether the table is valid, and none of its keys exists.
    pub(crate) fn has_only_new_keys(&self, namespace: &Namespace, table: &Bytes) -> Result<bool, R::Error> {
        let Some(mut all) = self.place_records(namespace, table) else { return Ok(false) };
        self.find_new_keys(&mut all)?;
        // An expired or flushed key may still have its row.
        for placed in all.iter().filter(|placed| !placed.is_new) {
            let key = Key { namespace: namespace.clone(), bytes: table.slice_ref(placed.record.key) };
            if self.view().find_without_value(&key)?.live().is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns `None` unless all records are complete, in order, within the limits and in this tablet.
    fn place_records<'t>(&self, namespace: &Namespace, mut table: &'t [u8]) -> Option<Vec<PlacedRecord<'t>>> {
        let mut all: Vec<PlacedRecord<'t>> = Vec::new();
        while !table.is_empty() {
            let record = TableRecord::decode(&mut table)?;
            let slot = slot_of(namespace, record.key);
            if !self.tablet.slots.contains(&slot)
                || record.key.len() > KEY_MAX_BYTES
                || record.value.len() > self.tablet.value_max_bytes
                || all.last().is_some_and(|last| (last.slot, last.record.key) >= (slot, record.key))
            {
                return None;
            }
            let mut row = Vec::with_capacity(data_prefix_bytes(namespace) + record.key.len());
            put_data_row(slot, namespace, record.key, &mut row);
            all.push(PlacedRecord { record, slot, row, is_new: false });
        }
        Some(all)
    }

    fn find_new_keys(&self, all: &mut [PlacedRecord<'_>]) -> Result<(), R::Error> {
        let are_all_new = self.is_range_unused(all)?;
        // A range of several slots can contain other namespaces' rows, so each slot is checked again.
        for of_slot in all.chunk_by_mut(|one, next| one.slot == next.slot) {
            let are_new =
                are_all_new || (of_slot.len() >= SCANNED_KEYS_MIN && self.is_range_unused(of_slot)?);
            for placed in of_slot {
                placed.is_new = are_new || self.view().row(&placed.row)?.is_none();
            }
        }
        Ok(())
    }

    /// Returns whether neither the store nor this batch has a row from the first record to the last.
    fn is_range_unused(&self, all: &[PlacedRecord<'_>]) -> Result<bool, R::Error> {
        let Some((first, last)) = all.first().zip(all.last()) else { return Ok(true) };
        let mut is_unused = self.changes.rows_from(&first.row).next().is_none_or(|(row, _)| *row > last.row);
        self.rows.scan_range(&first.row, &[&last.row[..], &[0]].concat(), &mut |_, _| {
            is_unused = false;
            false
        })?;
        Ok(is_unused)
    }
}
