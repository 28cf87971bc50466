//! Turns an exported record into the writes that store it. Servers use this to import and restore, and the
//! shell uses it to check a backup, so both accept exactly the same records.
//!
//! *Invariant:* a record is checked completely before its first write is returned, and every write is within
//! the size limit of a request, however large the collection and however long its key.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::model::WRITE_BYTES;
use dkc_kv::operation::{Act, Content, KeyAct};
use dkc_kv::{
    Expiry, Key, OPERATIONS_MAX_BYTES, OPERATIONS_ROOM_BYTES, Operation, Operations, OverLimit, Recache,
    StoreMode, Write,
};

use super::ExportedRecord;
use super::codec::{bytes, excerpt};

impl ExportedRecord {
    /// Returns the writes that store this record, in order. The error names the key and says why a cluster
    /// with this `value_max_bytes` refuses the record.
    ///
    /// With `keeps_existing`, the first write is not applied if the key exists. The caller must then skip the
    /// other writes, and also the records that continue this one, because their writes are unconditional.
    pub fn writes(
        &self,
        namespace: &Namespace,
        keeps_existing: bool,
        value_max_bytes: usize,
    ) -> Result<Vec<Write>, String> {
        let key = Key { namespace: namespace.clone(), bytes: bytes(&self.key)? };
        self.writes_to(&key, keeps_existing, value_max_bytes)
            .map_err(|reason| format!("key \"{}\": {reason}", excerpt(&key.bytes)))
    }

    fn writes_to(
        &self,
        key: &Key,
        keeps_existing: bool,
        value_max_bytes: usize,
    ) -> Result<Vec<Write>, String> {
        let &ExportedRecord { key: _, ref content, flags, expires_at_ms, continues, recache } = self;
        key.check_limit().map_err(|error| error.to_string())?;
        let largest = content.largest_value_bytes();
        if largest > value_max_bytes {
            return Err(OverLimit::Value { bytes: largest, limit_bytes: value_max_bytes }.to_string());
        }
        let expiry = expires_at_ms.map_or(Expiry::Never, Expiry::At);
        let part = content.decode()?;
        match part.content {
            Content::String(value) => {
                let mode = match (keeps_existing, recache == Recache::default()) {
                    (false, true) => StoreMode::Set,
                    (true, true) => StoreMode::Add,
                    (false, false) => StoreMode::SetAs(recache),
                    (true, false) => StoreMode::AddAs(recache),
                };
                return Ok(vec![Write::Store { key: key.clone(), mode, flags, expiry, value }]);
            }
            // Earlier releases ended a list with an empty part if its length was a multiple of the part size.
            _ if continues && content.is_empty() => return Ok(Vec::new()),
            Content::List(ref all) | Content::Set(ref all) => {
                if all.is_empty() {
                    return Err("a collection has at least one element".into());
                }
            }
            Content::Hash(_) | Content::SortedSet(_) | Content::Stream(_) => {}
        }
        part.content.check().map_err(|invalid| invalid.to_string())?;
        let mut packer = Packer { key, bytes_max: value_max_bytes + OPERATIONS_ROOM_BYTES, all: Vec::new() };
        // Leave room for the key twice, because a write holds it once for routing and again in each
        // operation.
        for (number, mut acts) in part.into_writes(WRITE_BYTES - 2 * key.bytes.len()).into_iter().enumerate()
        {
            let mut watched = Vec::new();
            match (number == 0 && !continues, keeps_existing) {
                // Watching version 0 applies the write only if the key does not exist.
                (true, true) => watched.push((key.bytes.clone(), 0)),
                (true, false) => acts.insert(0, Act::Key(KeyAct::Delete { others: Vec::new() })),
                (false, _) => {}
            }
            // Every piece sets the expiry. If the key expires between two pieces, the later piece recreates
            // it, and the key would otherwise never expire.
            if expiry != Expiry::Never {
                acts.push(Act::Key(KeyAct::Expire { expiry, condition: None }));
            }
            packer.push(watched, acts)?;
        }
        Ok(packer.all.into_iter().map(|operations| Write::Operations(Box::new(operations))).collect())
    }
}

/// Packs the operations on one key into writes of at most `bytes_max`, which servers of all releases accept.
/// Only a single operation, such as one with a large field and a large value, makes a larger write.
struct Packer<'k> {
    key: &'k Key,
    bytes_max: usize,
    all: Vec<Operations>,
}

impl Packer<'_> {
    /// Adds the operations of one piece. They share one atomic write unless a long key or a large element
    /// makes that write too large. Only the first write checks the key versions in `watched`.
    fn push(&mut self, watched: Vec<(Bytes, u64)>, acts: Vec<Act>) -> Result<(), String> {
        let key = self.key;
        let begin = |watched| Operations { key: key.clone(), watched: Some(watched), all: Vec::new() };
        let mut write = begin(watched);
        // Add two bytes, because the number of operations takes up to three and an empty write counts one.
        let mut bytes = write.payload_bytes() + 2;
        for act in acts {
            let operation = Operation { key: key.bytes.clone(), act };
            let more = operation.encoded_bytes();
            if bytes + more > self.bytes_max && !write.all.is_empty() {
                self.all.push(std::mem::replace(&mut write, begin(Vec::new())));
                bytes = write.payload_bytes() + 2;
            }
            bytes += more;
            write.all.push(operation);
            if bytes > OPERATIONS_MAX_BYTES && write.payload_bytes() > OPERATIONS_MAX_BYTES {
                return Err(format!("an element needs {bytes} bytes; the limit is {OPERATIONS_MAX_BYTES}"));
            }
        }
        self.all.push(write);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::KEY_MAX_BYTES;
    use dkc_kv::operation::stream::{NAME_MAX_BYTES, StreamId, StreamPart};

    use super::super::{Blob, ExportedContent};
    use super::*;

    const VALUE_MAX_BYTES: usize = 1024;

    fn text(length: usize) -> Blob {
        Blob::Text("x".repeat(length))
    }

    fn record(key_bytes: usize, content: ExportedContent) -> ExportedRecord {
        let (key, recache) = (text(key_bytes), Recache::default());
        ExportedRecord { key, content, flags: 0, expires_at_ms: Some(9), continues: false, recache }
    }

    fn writes(record: &ExportedRecord) -> Result<Vec<Write>, String> {
        record.writes(&Namespace::default(), false, VALUE_MAX_BYTES)
    }

    #[test]
    fn every_write_is_within_the_limit_whatever_the_key_and_the_elements() {
        let (name, value) = (text(KEY_MAX_BYTES), text(VALUE_MAX_BYTES));
        let entry = StreamPart::Entry { id: StreamId(1, 0), fields: vec![text(65_000), value.clone()] };
        let contents = [
            ExportedContent::String(value.clone()),
            ExportedContent::List(vec![value.clone(); 500]),
            ExportedContent::Set(vec![name.clone(); 4]),
            ExportedContent::SortedSet(vec![(name.clone(), "-inf".into()); 4]),
            ExportedContent::ExpiringHash(vec![(name, value, Some(7)); 4]),
            ExportedContent::ExpiringHash((0..50).map(|at_ms| (text(1), text(0), Some(at_ms))).collect()),
            ExportedContent::Stream(vec![entry; 4]),
        ];
        for content in contents {
            for (key_bytes, keeps_existing) in [(0, false), (KEY_MAX_BYTES, false), (KEY_MAX_BYTES, true)] {
                let record = record(key_bytes, content.clone());
                for write in record.writes(&Namespace::default(), keeps_existing, VALUE_MAX_BYTES).unwrap() {
                    assert_eq!(write.check_limits(VALUE_MAX_BYTES), Ok(()));
                    assert!(write.value_bytes() <= VALUE_MAX_BYTES + OPERATIONS_ROOM_BYTES);
                }
            }
        }
    }

    #[test]
    fn a_field_or_member_may_be_as_large_as_a_value() {
        const LIMIT_BYTES: usize = 1 << 20;
        for bytes in [LIMIT_BYTES, LIMIT_BYTES + 1] {
            for content in [
                ExportedContent::Set(vec![text(bytes)]),
                ExportedContent::SortedSet(vec![(text(bytes), "1".into())]),
                ExportedContent::Hash(vec![(text(bytes), text(LIMIT_BYTES))]),
                ExportedContent::ExpiringHash(vec![(text(bytes), text(LIMIT_BYTES), Some(7))]),
            ] {
                assert_eq!(content.largest_value_bytes(), bytes);
                let writes = record(1, content).writes(&Namespace::default(), false, LIMIT_BYTES);
                assert_eq!(writes.is_ok(), bytes == LIMIT_BYTES);
                assert!(writes.iter().flatten().all(|write| write.check_limits(LIMIT_BYTES).is_ok()));
            }
        }
    }

    #[test]
    fn a_small_collection_is_replaced_in_one_write() {
        let hash =
            ExportedContent::ExpiringHash(vec![(text(1), text(1), Some(7)), (text(2), text(1), Some(8))]);
        let writes = writes(&record(1, hash)).unwrap();
        let [Write::Operations(write)] = &writes[..] else { panic!("{writes:?}") };
        assert_eq!(write.all.len(), 5, "delete, set, two field times and the expiry");
    }

    #[test]
    fn the_empty_last_part_of_a_list_in_an_earlier_backup_writes_nothing() {
        let part = ExportedRecord { continues: true, ..record(1, ExportedContent::List(Vec::new())) };
        assert_eq!(writes(&part), Ok(Vec::new()));
    }

    #[test]
    fn an_invalid_record_is_refused_with_its_key_and_the_cause() {
        let scored = |score: &str| ExportedContent::SortedSet(vec![(text(1), score.into())]);
        let entry = |id, fields| ExportedContent::Stream(vec![StreamPart::Entry { id, fields }]);
        let group =
            StreamPart::Group { group: text(NAME_MAX_BYTES + 1), last: StreamId::MIN, entries_read: None };
        for (content, cause) in [
            (scored("NaN"), "is not a score"),
            (scored("x"), "is not a score"),
            (scored(""), "is not a score"),
            (ExportedContent::List(Vec::new()), "at least one element"),
            (ExportedContent::List(vec![text(1), text(VALUE_MAX_BYTES + 1)]), "value_max_bytes"),
            (ExportedContent::Set(vec![text(KEY_MAX_BYTES + 1)]), "65025 bytes; the limit is 1024"),
            (ExportedContent::String(Blob::Base64("Z".into())), "not base64"),
            (entry(StreamId::MIN, vec![text(1), text(1)]), "above 0-0"),
            (entry(StreamId(1, 0), vec![text(1)]), "pairs of names and values"),
            (ExportedContent::Stream(vec![group]), "group or consumer"),
        ] {
            let reason = writes(&record(1, content)).unwrap_err();
            assert!(reason.starts_with("key \"x\": ") && reason.contains(cause), "{reason}");
        }
        let reason = writes(&record(KEY_MAX_BYTES + 1, scored("1"))).unwrap_err();
        assert!(reason.contains("the key has 65025 bytes"), "{reason}");
    }
}
