//! Emulates one Redis database during a replay, using a tablet whose rows are in memory.
//!
//! *Invariant:* nothing expires during the replay, as in a Redis that is loading its files. A later command
//! may extend or remove an expiry time that has passed since. The tablet's clock shows the present, so every
//! expiry time is stored shifted into the future, and is shifted back when the key is read.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::model::{
    FieldExpiries, PartReader, Position, ValuePart, WRITE_BYTES, field_expiries, field_times_act,
};
use dkc_kv::operation::{Act, Content, FieldAct, KeyAct, StringAct};
use dkc_kv::rdb::file::SavedKey;
use dkc_kv::{Expiry, Fault, Key, Operation, Operations, Read, Reply, VALUE_MAX_BYTES_LIMIT, Value, Write};
use dkc_tablet::rows::write_changes;
use dkc_tablet::{Batch, Item, Outcome, Tablet};

/// The tag puts all keys into one slot, so that any keys can be used together.
const NAMESPACE: &str = "{replay}";
/// Maximum number of keys or expiry times in one read.
const PIECE_ELEMENTS: usize = 1000;
/// Expiry times from this one on are not shifted, so that they cannot overflow.
const SHIFT_LIMIT_MS: u64 = 1 << 62;

pub(crate) struct Database {
    tablet: Tablet,
    rows: BTreeMap<Vec<u8>, Bytes>,
    namespace: Namespace,
    now_ms: u64,
    value_max_bytes: usize,
}

impl Database {
    pub(crate) fn new(now_ms: u64, value_max_bytes: usize) -> Result<Database, String> {
        let rows = BTreeMap::new();
        let tablet = Tablet::open(&rows, value_max_bytes, ALL_SLOTS).map_err(|error| error.to_string())?;
        let namespace = NAMESPACE.parse().map_err(|_| "invalid namespace")?;
        Ok(Database { tablet, rows, namespace, now_ms, value_max_bytes })
    }

    /// Runs a write. On failure, returns the error message that a client would get.
    pub(crate) fn run(&mut self, mut operation: Operation) -> Result<(), String> {
        if let Act::String(
            StringAct::Set { expiry: Some(expiry), .. } | StringAct::GetAndExpire { expiry: Some(expiry) },
        )
        | Act::Key(KeyAct::Expire { expiry, .. })
        | Act::Fields(_, FieldAct::Expire(expiry, _)) = &mut operation.act
        {
            *expiry = match *expiry {
                Expiry::At(at_ms) => Expiry::At(self.shift_time(at_ms)),
                Expiry::After(ms @ 1..) => Expiry::At(self.shift_time(self.now_ms.saturating_add(ms))),
                other => other,
            };
        }
        // A few bytes of SETRANGE or SETBIT must not allocate more than the cluster would store. An element
        // that is too large may still be removed from its collection by a later command.
        let is_string = matches!(operation.act, Act::String(_));
        self.tablet.set_value_max_bytes(if is_string { self.value_max_bytes } else { VALUE_MAX_BYTES_LIMIT });
        let write = Write::Operations(Box::new(Operations::one(self.namespace.clone(), operation)));
        let outcome =
            self.apply(vec![Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }])?;
        if self.tablet.next_expiry_ms().is_some_and(|at_ms| at_ms <= self.now_ms) {
            // An empty batch frees the elements of deleted collections.
            self.apply(Vec::new())?;
        }
        match outcome {
            Some(Outcome::Reply(reply)) => value_of(reply).map(drop),
            other => Err(format!("unexpected outcome {other:?}")),
        }
    }

    fn apply(&mut self, items: Vec<Item>) -> Result<Option<Outcome>, String> {
        let batch = Batch { now_ms: self.now_ms, epoch: 1, items };
        self.tablet.start_with_next_batch(dkc_kv::Capability::BASELINE);
        let (mut outcomes, changes) =
            self.tablet.apply(&self.rows, &batch).map_err(|error| error.to_string())?;
        write_changes(&mut self.rows, changes);
        Ok(outcomes.pop())
    }

    fn shift_time(&self, at_ms: u64) -> u64 {
        if at_ms < SHIFT_LIMIT_MS { at_ms.max(1) + self.now_ms } else { at_ms }
    }

    /// Converts an expiry time in a reply of the tablet back to the original time.
    fn unshift_time(&self, at_ms: u64) -> u64 {
        if at_ms < SHIFT_LIMIT_MS { at_ms.saturating_sub(self.now_ms) } else { at_ms }
    }

    fn write(&mut self, key: &Bytes, act: Act) -> Result<(), String> {
        self.run(Operation { key: key.clone(), act })
    }

    /// Replaces a key.
    pub(crate) fn store(&mut self, key: &Bytes, value: ValuePart, expiry: Expiry) -> Result<(), String> {
        self.write(key, Act::Key(KeyAct::Delete { others: Vec::new() }))?;
        self.add(key, value)?;
        if expiry == Expiry::Never {
            return Ok(());
        }
        self.write(key, Act::Key(KeyAct::Expire { expiry, condition: None }))
    }

    fn add(&mut self, key: &Bytes, part: ValuePart) -> Result<(), String> {
        part.into_writes(WRITE_BYTES).into_iter().flatten().try_for_each(|act| self.write(key, act))
    }

    pub(crate) fn set_fields_keeping_expiry(
        &mut self,
        key: &Bytes,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> Result<(), String> {
        let field_expiries = self.field_expiries(key, &pairs)?;
        self.add(key, ValuePart { content: Content::Hash(pairs), field_expiries })
    }

    fn reply(&self, read: &Read) -> Result<Reply, String> {
        let reply = self.tablet.read(&self.rows, read, 1).map_err(|error| error.to_string())?;
        reply.ok_or_else(unexpected_reply)
    }

    fn read(&self, key: &Bytes, act: Act) -> Result<Value, String> {
        let operations = Operations::one(self.namespace.clone(), Operation { key: key.clone(), act });
        value_of(self.reply(&Read::Operations(Box::new(operations)))?)
    }

    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.read(key, Act::Key(KeyAct::Exists { others: Vec::new() })) == Ok(Value::Integer(1))
    }

    /// Returns the page of keys after a cursor, and the next cursor. The first cursor is empty.
    pub(crate) fn keys(&self, after: Bytes) -> Result<(Vec<Bytes>, Option<Bytes>), String> {
        match self.reply(&Read::Scan {
            namespace: self.namespace.clone(),
            prefix: Bytes::new(),
            after,
            limit: PIECE_ELEMENTS as u32,
        })? {
            Reply::Keys { keys, next } => Ok((keys, next)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads the value and all expiry times of an existing key. `database` is only copied into the result.
    pub(crate) fn load(&self, database: u64, key: &Bytes) -> Result<SavedKey, String> {
        let get = Read::Get { key: Key { namespace: self.namespace.clone(), bytes: key.clone() } };
        let content = match self.reply(&get)? {
            Reply::Record(record) => Content::String(record.value),
            _ => self.collection(key, &PartReader::GENERIC)?,
        };
        let field_expiries =
            if let Content::Hash(pairs) = &content { self.field_expiries(key, pairs)? } else { Vec::new() };
        let expires_at_ms = match self.read(key, Act::Key(KeyAct::ExpiresAt { in_seconds: false }))? {
            Value::Integer(at_ms @ 0..) => Some(self.unshift_time(at_ms as u64)),
            _ => None,
        };
        Ok(SavedKey { database, key: key.clone(), content: Some(content), expires_at_ms, field_expiries })
    }

    fn field_expiries(&self, key: &Bytes, pairs: &[(Bytes, Bytes)]) -> Result<FieldExpiries, String> {
        let mut expiries = Vec::new();
        for piece in pairs.chunks(PIECE_ELEMENTS) {
            let Value::Array(times) = self.read(key, field_times_act(piece))? else {
                return Err(unexpected_reply());
            };
            expiries.extend(field_expiries(piece, &times));
        }
        Ok(expiries.into_iter().map(|(field, at_ms)| (field, self.unshift_time(at_ms))).collect())
    }

    fn collection(&self, key: &Bytes, reader: &PartReader) -> Result<Content, String> {
        let read_part = |from: Position| -> Result<_, String> {
            reader.decode(&from, &self.read(key, reader.act(&from))?).ok_or_else(unexpected_reply)
        };
        let (mut content, mut next) = read_part(Position::default())?;
        while let Some(from) = next {
            let more;
            (more, next) = read_part(from)?;
            content.append(more)?;
        }
        Ok(content)
    }
}

fn value_of(reply: Reply) -> Result<Value, String> {
    match reply {
        Reply::Value(Value::Fault(fault)) => Err(fault.to_string()),
        Reply::Value(Value::Error(message)) => Err(String::from_utf8_lossy(&message).into_owned()),
        Reply::Value(value) => Ok(value),
        Reply::TooLarge => Err(Fault::ElementTooLong.to_string()),
        _ => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> String {
    "unexpected reply".into()
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::ExportedRecord;
    use dkc_kv::change::{Attributes, Edit};
    use dkc_kv::operation::stream::{StreamId, StreamPart};
    use dkc_kv::rdb::file::SaveFile;
    use dkc_kv::rdb::file_writer::{Audience, FileWriter};
    use dkc_kv::{Score, rdb};

    use super::*;
    use crate::import::ImportLimits;
    use crate::whole_keys::KeyAssembler;

    const LIMITS: ImportLimits = ImportLimits { database: None, value_max_bytes: 1024 * 1024, now_ms: 1000 };
    const KEY: Bytes = Bytes::from_static(b"key");
    const EXPIRY: Expiry = Expiry::At(5000);

    /// Returns a value of every type with this many elements, in the order of [`sorted`].
    fn values(count: u64) -> Vec<ValuePart> {
        // The second half is not valid UTF-8.
        let name = |number: u64| Bytes::from([format!("{number:050}").as_bytes(), &[0xff; 50]].concat());
        let names = || (0..count).map(name);
        let pairs = || Content::Hash(names().zip(names().rev()).collect());
        let scores = [f64::NEG_INFINITY, 0.1, -3.0, 1e300].map(Score).into_iter().cycle();
        let (id, group, consumer) = (StreamId(1, 1), Bytes::from("group"), Bytes::from("consumer"));
        let entry = |ms| StreamPart::Entry { id: StreamId(ms, 1), fields: vec!["field".into(), name(ms)] };
        let stream = (1..=count).map(entry).chain([
            StreamPart::State { last: StreamId(count, 1), added: count, deleted_max: StreamId::MIN },
            StreamPart::Group { group: group.clone(), last: id, entries_read: Some(1) },
            StreamPart::Consumer { group: group.clone(), consumer: consumer.clone(), seen_ms: 7 },
            StreamPart::Pending { group, consumer, id, delivered_ms: 7, deliveries: 2 },
        ]);
        let field_expiries = names().step_by(2).zip([3000, 4000].into_iter().cycle()).collect();
        vec![
            Content::String(name(count)).into(),
            Content::List(names().rev().collect()).into(),
            pairs().into(),
            ValuePart { content: pairs(), field_expiries },
            Content::Set(names().collect()).into(),
            Content::SortedSet(scores.zip(names()).collect()).into(),
            Content::Stream(stream.collect()).into(),
        ]
    }

    /// Sorts the elements whose order has no meaning.
    fn sorted(saved: SavedKey) -> ValuePart {
        assert_eq!((saved.key, saved.expires_at_ms.map(Expiry::At)), (KEY, Some(EXPIRY)));
        let mut part = ValuePart { content: saved.content.unwrap(), field_expiries: saved.field_expiries };
        match &mut part.content {
            Content::Hash(all) => all.sort(),
            Content::Set(all) => all.sort(),
            Content::SortedSet(all) => all.sort_by_key(|(_, member)| member.clone()),
            Content::String(_) | Content::List(_) | Content::Stream(_) => {}
        }
        part.field_expiries.sort();
        part
    }

    fn stored(value: ValuePart) -> Database {
        let mut database = Database::new(LIMITS.now_ms, LIMITS.value_max_bytes).unwrap();
        database.store(&KEY, value, EXPIRY).unwrap();
        database
    }

    fn through_json(saved: SavedKey) -> SavedKey {
        let mut assembler = KeyAssembler::default();
        for record in LIMITS.records(saved).unwrap().into_iter().flat_map(|record| record.in_pieces(100_000))
        {
            let record: ExportedRecord =
                serde_json::from_str(&serde_json::to_string(&record).unwrap()).unwrap();
            assert_eq!(assembler.add(&record), Ok(None));
        }
        assembler.finish().unwrap()
    }

    fn through_rdb_file(saved: SavedKey) -> SavedKey {
        let mut writer = FileWriter::new(Audience::Redis);
        writer.add_key(&saved);
        SaveFile::new(&mut &writer.finish()[..]).next_key().unwrap().unwrap()
    }

    fn through_edit(saved: SavedKey) -> SavedKey {
        let part = ValuePart { content: saved.content.unwrap(), field_expiries: saved.field_expiries };
        let ValuePart { content, field_expiries } = match part.into_edit(Attributes::default(), true) {
            Edit::String(_, value) => Content::String(value).into(),
            Edit::Collection { kind, elements, .. } => ValuePart::of_elements(kind, elements),
            other => panic!("{other:?}"),
        };
        SavedKey { content: Some(content), field_expiries, ..saved }
    }

    #[test]
    fn every_data_type_survives_a_round_trip_through_every_format() {
        // The large values need several records and writes.
        for value in [values(3), values(2 * PIECE_ELEMENTS as u64)].concat() {
            let loaded = stored(value.clone()).load(0, &KEY).unwrap();
            let mut decoded = loaded.clone();
            for codec in [through_json, through_rdb_file, through_edit] {
                decoded = codec(decoded);
                assert!(decoded == loaded);
            }
            assert!(sorted(loaded) == value);
            assert!(sorted(stored(sorted(decoded)).load(0, &KEY).unwrap()) == value);
        }
    }

    #[test]
    fn the_generic_read_returns_the_same_elements_as_the_commands_for_released_servers() {
        let unsorted = Content::Hash(vec![("b".into(), "1".into()), ("a".into(), "2".into())]);
        // The tablet ends a part after 10,000 elements.
        for value in values(10_001).into_iter().skip(1).chain([unsorted.into()]) {
            let database = stored(value);
            let Ok(Value::Word(name)) = database.read(&KEY, Act::Key(KeyAct::Type)) else {
                panic!("no type")
            };
            let expected = database.collection(&KEY, &PartReader::new(&name, 1000).unwrap()).unwrap();
            assert!(database.collection(&KEY, &PartReader::GENERIC).unwrap() == expected, "{name:?}");
        }
    }

    #[test]
    fn elements_that_exceed_an_answer_together_are_read_in_separate_parts() {
        let all: Vec<Bytes> = vec![vec![1u8; 2 << 20].into(), vec![2u8; 31 << 20].into(), "last".into()];
        let hash = Content::Hash(["a", "b", "c"].map(Bytes::from).into_iter().zip(all.clone()).collect());
        let scan = PartReader::new(b"hash", 1000).unwrap();
        for (content, reader) in [(Content::List(all), PartReader::GENERIC), (hash, scan)] {
            let mut database = stored(content.clone().into());
            database.tablet.set_value_max_bytes(31 << 20);
            assert!(database.collection(&KEY, &reader).unwrap() == content);
        }
    }

    #[test]
    fn every_data_type_survives_dump_and_restore() {
        for value in values(3).into_iter().filter(|value| value.field_expiries.is_empty()) {
            let dumped = stored(value.clone()).read(&KEY, Act::Key(KeyAct::Dump));
            let Ok(Value::Text(payload)) = dumped else { panic!("{dumped:?}") };
            let (content, mut database) = (rdb::decode(&payload).unwrap(), stored(values(1).remove(0)));
            let restore = KeyAct::Restore { content, expiry: Expiry::Never, replaces: true };
            database.write(&KEY, Act::Key(restore)).unwrap();
            database.write(&KEY, Act::Key(KeyAct::Expire { expiry: EXPIRY, condition: None })).unwrap();
            assert_eq!(sorted(database.load(0, &KEY).unwrap()), value);
        }
    }
}
