//! Turns the small strings of a batch of records into tables, one for each tablet (see `dkc_tablet::table`).
//!
//! *Invariant:* a record leaves its batch only when a tablet has confirmed its table. The caller imports the
//! others as ordinary writes, which also report why a record is refused.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedContent, ExportedRecord};
use dkc_cluster::ring::{RingMap, SlotId, slot_of};
use dkc_kv::codec::{decode_reply, encode_command};
use dkc_kv::{Command, KEY_MAX_BYTES, Key, Recache, Write};
use dkc_tablet::table::{LOADED, TableRecord, UNSUPPORTED};

/// Fewer records gain too little to start a state format for them.
const TABLE_RECORDS_MIN: usize = 64;
/// A table saves only the overhead of each record, which matters little for larger values.
const TABLE_VALUE_MAX_BYTES: usize = 16 << 10;

/// The batches that get no tables after the cluster has taken none. Each attempt sends a batch twice.
const BATCHES_WITHOUT_TABLES: u32 = 32;

/// Decides for a series of batches whether to send tables.
#[derive(Default)]
pub struct TableLoader {
    /// The last slot of each tablet in ascending order. It is empty if the series gets no tables.
    last_slots: Vec<SlotId>,
    batches_until_tables: u32,
}

impl TableLoader {
    /// If a tablet splits later, it declines a table that crosses the new boundary.
    pub fn new(ring: &RingMap) -> TableLoader {
        let mut last_slots = Vec::from_iter(ring.tablets.iter().map(|place| place.last_slot));
        last_slots.sort_unstable();
        TableLoader { last_slots, batches_until_tables: 0 }
    }

    /// Returns the tables for the next batch, if it should try any. With `keeps_existing`, a tablet declines
    /// a table that would replace a key.
    pub fn tables_of(
        &mut self,
        namespace: &Namespace,
        batch: &[ExportedRecord],
        keeps_existing: bool,
    ) -> Option<TableLoad> {
        let is_due = self.batches_until_tables == 0 && !self.last_slots.is_empty();
        self.batches_until_tables = self.batches_until_tables.saturating_sub(1);
        is_due.then(|| TableLoad::new(namespace, batch, &self.last_slots, keeps_existing))?
    }

    /// Removes the records that the reply confirms from the batch.
    pub fn remove_loaded(&mut self, load: TableLoad, reply: &ControlReply, batch: &mut Vec<ExportedRecord>) {
        if !load.remove_loaded(reply, batch) {
            self.batches_until_tables = BATCHES_WITHOUT_TABLES;
        }
    }
}

/// The tables of one batch.
pub struct TableLoad {
    /// The request that loads them.
    pub request: ControlRequest,
    /// For each table, the positions of its records in the batch.
    positions: Vec<Vec<usize>>,
    keeps_existing: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortedKey<'r> {
    slot: SlotId,
    key: Cow<'r, [u8]>,
    position: usize,
}

fn bytes_of(blob: &Blob) -> Option<Cow<'_, [u8]>> {
    match blob {
        Blob::Text(text) => Some(Cow::Borrowed(text.as_bytes())),
        Blob::Base64(_) => blob.to_bytes().ok().map(Cow::Owned),
    }
}

/// Returns the value of a record that a table can hold.
fn small_string(record: &ExportedRecord) -> Option<&Blob> {
    let ExportedRecord { content: ExportedContent::String(value), continues: false, .. } = record else {
        return None;
    };
    (record.recache == Recache::default() && value.decoded_len() <= TABLE_VALUE_MAX_BYTES).then_some(value)
}

impl TableLoad {
    /// `last_slots` has the last slot of each tablet, in ascending order. Returns `None` if the batch has no
    /// use for a table.
    fn new(
        namespace: &Namespace,
        batch: &[ExportedRecord],
        last_slots: &[SlotId],
        keeps_existing: bool,
    ) -> Option<TableLoad> {
        let mut keys = Vec::with_capacity(batch.len());
        for (position, record) in batch.iter().enumerate() {
            let key = bytes_of(&record.key).filter(|key| key.len() <= KEY_MAX_BYTES)?;
            keys.push(SortedKey { slot: slot_of(namespace, &key), key, position });
        }
        keys.sort_unstable();
        // Several records of one key must keep their order, so they all stay in the batch.
        let unique = keys.chunk_by(|one, next| one.key == next.key).filter(|same| same.len() == 1).flatten();
        let strings: Vec<(&SortedKey<'_>, &Blob)> =
            unique.filter_map(|it| Some((it, small_string(&batch[it.position])?))).collect();
        let (mut commands, mut positions, mut rest) = (Vec::new(), Vec::new(), &strings[..]);
        for last_slot in last_slots {
            let (own, later) = rest.split_at(rest.partition_point(|(it, _)| it.slot <= *last_slot));
            rest = later;
            if own.len() >= TABLE_RECORDS_MIN {
                commands.push(encode_table(namespace, batch, own, keeps_existing)?);
                positions.push(own.iter().map(|(it, _)| it.position).collect());
            }
        }
        (!commands.is_empty()).then_some(TableLoad {
            request: ControlRequest::Execute { commands },
            positions,
            keeps_existing,
        })
    }

    /// Removes the loaded records from the batch. Returns false if a tablet takes no tables at present,
    /// or the keys seem to exist.
    fn remove_loaded(self, reply: &ControlReply, batch: &mut Vec<ExportedRecord>) -> bool {
        let ControlReply::Executed(replies) = reply else { return false };
        let (mut is_loaded, mut is_supported) = (vec![false; batch.len()], true);
        for (positions, reply) in self.positions.iter().zip(replies) {
            let reply = reply.as_ref().ok().and_then(|it| decode_reply(&it.to_bytes().ok()?.into()).ok());
            if reply == Some(LOADED) {
                positions.iter().for_each(|position| is_loaded[*position] = true);
            }
            is_supported &= reply.is_some_and(|reply| reply != UNSUPPORTED);
        }
        is_supported &= !self.keeps_existing || is_loaded.contains(&true);
        let mut is_loaded = is_loaded.into_iter();
        batch.retain(|_| is_loaded.next() != Some(true));
        is_supported
    }
}

/// Returns the command that loads these strings, or `None` if a value is not valid base64.
fn encode_table(
    namespace: &Namespace,
    batch: &[ExportedRecord],
    strings: &[(&SortedKey<'_>, &Blob)],
    keeps_existing: bool,
) -> Option<Blob> {
    let sizes =
        strings.iter().map(|(it, value)| TableRecord::HEADER_BYTES + it.key.len() + value.decoded_len());
    let mut table = BytesMut::with_capacity(sizes.sum());
    for (sorted, value) in strings {
        let ExportedRecord { flags, expires_at_ms, .. } = batch[sorted.position];
        TableRecord { key: &sorted.key, value: &bytes_of(value)?, flags, expires_at_ms }.encode(&mut table);
    }
    let key = Key { namespace: namespace.clone(), bytes: Bytes::copy_from_slice(&strings.first()?.0.key) };
    let write = Write::LoadTable { key, table: table.freeze(), keeps_existing };
    let mut command = BytesMut::with_capacity(write.payload_bytes() + dkc_tablet::batch::ITEM_REST_MAX_BYTES);
    encode_command(&Command::Write(write), &mut command);
    Some(Blob::from_bytes(&command))
}

#[cfg(test)]
mod tests {
    use dkc_kv::Reply;
    use dkc_kv::codec::encode_reply;
    use dkc_tablet::table::DECLINED;

    use super::*;

    fn string(key: &str, value_bytes: usize) -> ExportedRecord {
        let content = ExportedContent::String(Blob::Text("v".repeat(value_bytes)));
        let (key, recache) = (Blob::Text(key.into()), Recache::default());
        ExportedRecord { key, content, flags: 0, expires_at_ms: None, continues: false, recache }
    }

    #[test]
    fn only_the_records_of_confirmed_tables_leave_the_batch() {
        let (namespace, last_slots) = (Namespace::default(), [SlotId(8191), SlotId(16383)]);
        let others = vec![
            string("twice", 2),
            string("twice", 1),
            string("large", TABLE_VALUE_MAX_BYTES + 1),
            ExportedRecord { recache: Recache::WON, ..string("won", 1) },
            ExportedRecord {
                content: ExportedContent::Set(vec![Blob::Text("m".into())]),
                ..string("set", 0)
            },
        ];
        let mut all: Vec<ExportedRecord> = (0..400).map(|number| string(&format!("k{number}"), 3)).collect();
        all.extend(others.clone());
        let left_after = |replies: [Reply; 2]| {
            let encoded = replies.map(|reply| {
                let mut bytes = BytesMut::new();
                encode_reply(&reply, &mut bytes);
                Ok(Blob::from_bytes(&bytes))
            });
            let (load, mut batch) =
                (TableLoad::new(&namespace, &all, &last_slots, true).unwrap(), all.clone());
            (load.remove_loaded(&ControlReply::Executed(encoded.into()), &mut batch), batch)
        };
        let mut upper = all.clone();
        upper.retain(|it| others.contains(it) || slot_of(&namespace, &it.key.to_bytes().unwrap()).0 > 8191);
        assert_eq!(left_after([LOADED, DECLINED]), (true, upper));
        assert_eq!(left_after([LOADED, LOADED]), (true, others));
        assert_eq!(left_after([DECLINED, DECLINED]), (false, all.clone()));
        assert_eq!(left_after([UNSUPPORTED, UNSUPPORTED]), (false, all.clone()));
        assert!(TableLoad::new(&namespace, &all[..TABLE_RECORDS_MIN - 1], &last_slots[1..], true).is_none());
    }
}
