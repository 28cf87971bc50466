//! Reads the records that `restore --into-live` writes into a cluster that is in use. The plan, the step that
//! saves the replaced values and the step that restores all use this, so they agree on the keys.

use bytes::BytesMut;
use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ControlRequest, ExportedContent, ExportedRecord};
use dkc_inventory::planning::LiveRestoration;
use dkc_kv::change::Attributes;
use dkc_kv::codec::{decode_reply, encode_command};
use dkc_kv::operation::stream::StreamPart;
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, Operation, Operations, Read, Reply, StoreMode, Value, Write};
use dkc_resp::settings::USERS;
use dkc_tablet::rows::ROW_OVERHEAD_BYTES;

use super::twins::{BackupTwins, Moves};
use super::{ArchiveError, Backup, Chunk, ChunkBatches, Selection};

/// Returns the record with which an undo backup deletes a key. It has expired long ago.
pub fn tombstone(key: Blob) -> ExportedRecord {
    let content = ExportedContent::String(Blob::Text(String::new()));
    ExportedRecord::new(key, content, Attributes { expires_at_ms: Some(1), ..Attributes::default() }, false)
}

/// Returns the bytes that a quota counts for this record if it is stored at `now_ms`. The result is exact,
/// except that it is slightly too high for streams.
pub fn quota_bytes(record: &ExportedRecord, now_ms: u64) -> u64 {
    let has_expired = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= now_ms);
    if has_expired(record.expires_at_ms) {
        return 0;
    }
    let content = match &record.content {
        ExportedContent::String(value) => blob_length(value),
        // Each element has a position.
        ExportedContent::List(all) => all.iter().map(|element| 8 + blob_length(element)).sum(),
        ExportedContent::Set(all) => all.iter().map(blob_length).sum(),
        ExportedContent::Hash(all) => {
            all.iter().map(|(field, value)| blob_length(field) + blob_length(value)).sum()
        }
        // An expiry time is stored twice, each time with a mark and the field's name.
        ExportedContent::ExpiringHash(all) => {
            let fields = all.iter().filter(|(.., at_ms)| !has_expired(*at_ms));
            let expiry = |field, at_ms: &Option<u64>| at_ms.map_or(0, |_| 2 * (9 + blob_length(field)));
            fields
                .map(|(field, value, at_ms)| blob_length(field) + blob_length(value) + expiry(field, at_ms))
                .sum()
        }
        // The index repeats the member and its score after a mark.
        ExportedContent::SortedSet(all) => {
            all.iter().map(|(member, _)| 2 * (8 + blob_length(member)) + 1).sum()
        }
        ExportedContent::Stream(all) => all.iter().map(stream_part_bytes).sum(),
    };
    content + if record.continues { 0 } else { ROW_OVERHEAD_BYTES + blob_length(&record.key) }
}

/// Returns an upper bound on the size of the entries that `dkc-tablet` stores for a part of a stream.
fn stream_part_bytes(part: &StreamPart<Blob>) -> u64 {
    let packed = |bytes: u64| bytes + u64::from(bytes.max(1).ilog2() / 7) + 1;
    let texts: u64 = part.texts().into_iter().map(|text| packed(blob_length(text))).sum();
    match part {
        StreamPart::State { .. } => 0,
        StreamPart::Entry { .. } => 19 + texts,
        StreamPart::Group { .. } | StreamPart::Consumer { .. } => 34 + texts,
        StreamPart::Pending { .. } => 64 + 2 * texts,
    }
}

fn blob_length(blob: &Blob) -> u64 {
    blob.decoded_len() as u64
}

/// Returns the request that asks what a quota counts for each key. [`size_in`] decodes its replies.
pub fn size_request<'k>(namespace: &Namespace, keys: impl Iterator<Item = &'k Blob>) -> ControlRequest {
    request(namespace, keys, &KeyAct::Size)
}

/// Returns the size in one reply to [`size_request`], which is 0 for an absent key.
pub fn size_in(reply: Result<Blob, String>) -> Result<u64, String> {
    match reply?.to_bytes().ok().and_then(|bytes| decode_reply(&bytes.into()).ok()) {
        Some(Reply::Value(Value::Integer(bytes))) => Ok(bytes as u64),
        Some(Reply::Value(Value::Nil)) => Ok(0),
        other => Err(format!("unexpected reply to the lookup of a key: {other:?}")),
    }
}

/// Returns the request that asks for the version of each key, which is 0 for an absent key. [`size_in`]
/// decodes its replies.
pub fn version_request<'k>(namespace: &Namespace, keys: impl Iterator<Item = &'k Blob>) -> ControlRequest {
    request(namespace, keys, &KeyAct::Version)
}

fn request<'k>(namespace: &Namespace, keys: impl Iterator<Item = &'k Blob>, act: &KeyAct) -> ControlRequest {
    let read = |key: &Blob| Command::Read(Read::Operations(Box::new(operation(namespace, key, act.clone()))));
    execution(keys.map(read))
}

fn operation(namespace: &Namespace, key: &Blob, act: KeyAct) -> Operations {
    let key = key.to_bytes().unwrap_or_default().into();
    Operations::one(namespace.clone(), Operation { key, act: Act::Key(act) })
}

/// Returns the request that executes these commands concurrently.
pub fn execution(commands: impl Iterator<Item = Command>) -> ControlRequest {
    let encode = |command: Command| {
        let mut encoded = BytesMut::new();
        encode_command(&command, &mut encoded);
        Blob::compact(&encoded)
    };
    ControlRequest::Execute { commands: commands.map(encode).collect() }
}

/// Returns the write that deletes a key if it has this version. It also works in a full namespace.
pub fn delete_at(namespace: &Namespace, key: &Blob, version: u64) -> Command {
    let delete = operation(namespace, key, KeyAct::Delete { others: Vec::new() });
    let watched = Some(vec![(delete.key.bytes.clone(), version)]);
    Command::Write(Write::Operations(Box::new(Operations { watched, ..delete })))
}

/// Returns the write that stores the first record of a key if the key has this version, or `None` if one
/// write cannot do that.
pub fn store_at(
    namespace: &Namespace,
    record: &ExportedRecord,
    version: u64,
) -> Result<Option<Command>, String> {
    // The cluster's own limit is at least as large, or else it refuses the value.
    let mut writes = record.writes(namespace, false, record.content.largest_value_bytes())?;
    let (Some(mut write), None) = (writes.pop(), writes.pop()) else { return Ok(None) };
    match &mut write {
        Write::Store { mode: mode @ StoreMode::Set, .. } => {
            *mode = if version == 0 { StoreMode::Add } else { StoreMode::Cas(version) };
        }
        Write::Operations(all) => all.watched = Some(vec![(all.key.bytes.clone(), version)]),
        _ => return Ok(None),
    }
    Ok(Some(Command::Write(write)))
}

/// Returns whether a write of [`delete_at`] or [`store_at`] has found its version.
pub fn is_applied(reply: Result<Blob, String>) -> Result<bool, String> {
    match reply?.to_bytes().ok().and_then(|bytes| decode_reply(&bytes.into()).ok()) {
        Some(Reply::Stored { .. }) => Ok(true),
        Some(Reply::NotStored | Reply::NotFound | Reply::Exists | Reply::Value(Value::NilArray)) => Ok(false),
        Some(Reply::Value(Value::Array(answers))) => {
            match answers.iter().find(|it| matches!(it, Value::Fault(_))) {
                Some(Value::Fault(fault)) => Err(fault.to_string()),
                _ => Ok(true),
            }
        }
        Some(Reply::Value(Value::Fault(fault))) => Err(fault.to_string()),
        other => Err(format!("unexpected reply to a write: {other:?}")),
    }
}

/// Filters out the records and hash fields that had expired when the plan was made.
struct ExpiryFilter {
    is_undo: bool,
    /// Whether nothing has remained of the current key so far. Its next part must then replace the live key.
    is_key_empty: bool,
}

impl ExpiryFilter {
    /// An expired record would delete the live key, which only an undo may do. So would a hash whose fields
    /// have all expired. An undo gets a tombstone for both.
    fn filter(&mut self, records: Vec<ExportedRecord>, wanted: &LiveRestoration) -> Vec<ExportedRecord> {
        let mut left: Vec<ExportedRecord> = Vec::with_capacity(records.len());
        for mut record in records {
            if let ExportedContent::ExpiringHash(fields) = &mut record.content {
                fields.retain(|(.., at_ms)| !wanted.has_expired(*at_ms));
            }
            let is_empty = wanted.has_expired(record.expires_at_ms) || record.content.is_empty();
            match (is_empty, record.continues) {
                (true, true) => {}
                (true, false) => {
                    self.is_key_empty = true;
                    left.extend(self.is_undo.then(|| tombstone(record.key)));
                }
                (false, continues) => {
                    if std::mem::take(&mut self.is_key_empty) && continues {
                        record.continues = false;
                        left.pop_if(|last| last.key == record.key && wanted.has_expired(last.expires_at_ms));
                    }
                    left.push(record);
                }
            }
        }
        left
    }
}

/// The selected records of a backup, in batches of one namespace.
pub struct Batches<'b> {
    backup: &'b Backup,
    wanted: &'b LiveRestoration,
    is_verified: bool,
    /// The backup's twins, which are read before the first chunk.
    twins: Option<BackupTwins>,
    moves: Moves,
    remains: ExpiryFilter,
    chunks: std::slice::Iter<'b, Chunk>,
    reading: Option<(Namespace, ChunkBatches<'b>)>,
}

impl<'b> Batches<'b> {
    /// Starts at the first record. A damaged file is noticed at its end.
    pub fn of(backup: &'b Backup, wanted: &'b LiveRestoration) -> Batches<'b> {
        let chunks = backup.manifest.chunks.iter();
        let remains = ExpiryFilter { is_undo: backup.manifest.is_undo, is_key_empty: false };
        Batches {
            backup,
            wanted,
            is_verified: false,
            twins: None,
            moves: Moves::default(),
            remains,
            chunks,
            reading: None,
        }
    }

    /// Directs the records to the twins that serve now.
    pub fn following(self, moves: Moves) -> Batches<'b> {
        Batches { moves, ..self }
    }

    /// Checks each file before it returns any of its records.
    pub fn verified(self) -> Batches<'b> {
        Batches { is_verified: true, ..self }
    }

    /// Returns the next records and the namespace into which they go.
    pub fn next_batch(&mut self) -> Result<Option<(Namespace, Vec<ExportedRecord>)>, ArchiveError> {
        loop {
            if let Some((namespace, mut batches)) = self.reading.take()
                && let Some(batch) = batches.next_batch(|record| self.is_wanted(&namespace, record))?
            {
                self.reading = Some((namespace.clone(), batches));
                let batch = self.remains.filter(batch, self.wanted);
                if batch.is_empty() {
                    continue;
                }
                return Ok(Some((namespace, batch)));
            }
            if !self.open_next()? {
                return Ok(None);
            }
        }
    }

    fn open_next(&mut self) -> Result<bool, ArchiveError> {
        let prefixes = self.wanted.keys_and_prefixes();
        let selection = Selection { prefixes: &prefixes, ..Selection::of(&self.wanted.from) };
        let twins = self.twins.take().map_or_else(|| BackupTwins::read(self.backup), Ok)?;
        let twins = self.twins.insert(twins.preferring(selection.namespace));
        let Some(chunk) = self.chunks.find(|chunk| twins.selects(selection, chunk)) else { return Ok(false) };
        let pieces = self.is_verified.then(|| self.backup.read(chunk, selection)).transpose()?;
        let reader = self.backup.chunk(chunk, pieces.map(|(_, pieces)| pieces))?;
        let target = self.moves.serving(&self.wanted.target_of(&chunk.namespace));
        self.reading = Some((target, ChunkBatches::new(reader)));
        Ok(true)
    }

    /// The users stay as they are, because a backup may have one whose access was withdrawn since.
    fn is_wanted(&self, namespace: &Namespace, record: &ExportedRecord) -> bool {
        let is_users = |key: &[u8]| namespace.is_settings() && key == USERS.as_bytes();
        record.key.to_bytes().is_ok_and(|key| self.wanted.has(&key) && !is_users(&key))
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::planning::Restoration;

    use super::*;

    const NOW_MS: u64 = 100;

    fn part(times: &[u64], continues: bool) -> ExportedRecord {
        let field = |at_ms: &u64| (Blob::Text(at_ms.to_string()), Blob::Text("v".into()), Some(*at_ms));
        let content = ExportedContent::ExpiringHash(times.iter().map(field).collect());
        ExportedRecord { content, continues, expires_at_ms: None, ..tombstone(Blob::Text("k".into())) }
    }

    fn remains(is_undo: bool, batches: &[&[ExportedRecord]]) -> Vec<ExportedRecord> {
        let from = Restoration::default();
        let wanted = LiveRestoration { from, keys: Vec::new(), as_namespace: None, planned_at_ms: NOW_MS };
        let mut remains = ExpiryFilter { is_undo, is_key_empty: false };
        batches.iter().flat_map(|batch| remains.filter(batch.to_vec(), &wanted)).collect()
    }

    #[test]
    fn only_an_undo_deletes_a_hash_whose_fields_have_all_expired() {
        let hash = [part(&[1, 2], false), part(&[NOW_MS], true)];
        assert_eq!(remains(false, &[&hash]), []);
        assert_eq!(remains(true, &[&hash]), [tombstone(Blob::Text("k".into()))]);
    }

    #[test]
    fn the_first_part_with_a_live_field_replaces_the_key() {
        let hash = [part(&[1], false), part(&[2, 200], true), part(&[3], true), part(&[300], true)];
        let left = [part(&[200], false), part(&[300], true)];
        assert_eq!(remains(false, &[&hash[..1], &hash[1..]]), left);
        assert_eq!(remains(true, &[&hash]), left);
    }
}
