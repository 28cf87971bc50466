//! Emulates one Redis database during a replay, using a tablet whose rows are in memory.
//!
//! *Invariant:* nothing expires during the replay, as in a Redis that is loading its files. A later command
//! may extend or remove an expiry time that has passed since. The tablet's clock shows the present, so every
//! expiry time is stored shifted into the future, and is shifted back when the key is read.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::codec::unpack;
use dkc_kv::decimal::parse_float;
use dkc_kv::operation::stream::StreamPage;
use dkc_kv::operation::{
    Act, AddHow, Content, End, FieldAct, HashAct, KeyAct, ListAct, SetAct, SortedSetAct, Span, StreamAct,
    StringAct,
};
use dkc_kv::rdb::file::{FieldExpiries, SavedKey};
use dkc_kv::{
    Expiry, Fault, Key, Operation, Operations, Read, Reply, Score, VALUE_MAX_BYTES_LIMIT, Value, Write,
};
use dkc_tablet::rows::write_changes;
use dkc_tablet::{Batch, Item, Outcome, Tablet};

/// The tag puts all keys into one slot, so that any keys can be used together.
const NAMESPACE: &str = "{replay}";
/// Maximum number of elements in one read or write of a collection.
const PIECE_ELEMENTS: usize = 1000;
/// Size at which a piece is written. The last element may take it over this size.
const PIECE_BYTES: usize = 1024 * 1024;
/// Expiry times from this one on are not shifted, so that they cannot overflow.
const DISTANT_MS: u64 = 1 << 62;

pub struct Database {
    tablet: Tablet,
    rows: BTreeMap<Vec<u8>, Bytes>,
    namespace: Namespace,
    now_ms: u64,
    value_max_bytes: usize,
}

impl Database {
    pub fn new(now_ms: u64, value_max_bytes: usize) -> Result<Database, String> {
        let rows = BTreeMap::new();
        let tablet = Tablet::open(&rows, value_max_bytes, ALL_SLOTS).map_err(|error| error.to_string())?;
        let namespace = NAMESPACE.parse().map_err(|_| "invalid namespace")?;
        Ok(Database { tablet, rows, namespace, now_ms, value_max_bytes })
    }

    /// Runs a write. On failure, returns the error message that a client would get.
    pub fn run(&mut self, mut operation: Operation) -> Result<(), String> {
        if let Act::String(
            StringAct::Set { expiry: Some(expiry), .. } | StringAct::GetAndExpire { expiry: Some(expiry) },
        )
        | Act::Key(KeyAct::Expire { expiry, .. })
        | Act::Fields(_, FieldAct::Expire(expiry, _)) = &mut operation.act
        {
            *expiry = match *expiry {
                Expiry::At(at_ms) => Expiry::At(self.shifted(at_ms)),
                Expiry::After(ms @ 1..) => Expiry::At(self.shifted(self.now_ms.saturating_add(ms))),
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
        let (mut outcomes, changes) =
            self.tablet.apply(&self.rows, &batch).map_err(|error| error.to_string())?;
        write_changes(&mut self.rows, changes);
        Ok(outcomes.pop())
    }

    fn shifted(&self, at_ms: u64) -> u64 {
        if at_ms < DISTANT_MS { at_ms.max(1) + self.now_ms } else { at_ms }
    }

    /// Converts an expiry time in a reply of the tablet back to the original time. Returns `None` if there is
    /// no expiry.
    fn unshifted(&self, time: &Value) -> Option<u64> {
        let Value::Integer(at_ms @ 0..) = *time else { return None };
        let at_ms = at_ms as u64;
        Some(if at_ms < DISTANT_MS { at_ms.saturating_sub(self.now_ms) } else { at_ms })
    }

    fn write(&mut self, key: &Bytes, act: Act) -> Result<(), String> {
        self.run(Operation { key: key.clone(), act })
    }

    /// Replaces a key.
    pub fn store(
        &mut self,
        key: &Bytes,
        content: Content,
        expiry: Expiry,
        fields: FieldExpiries,
    ) -> Result<(), String> {
        self.write(key, Act::Key(KeyAct::Delete { others: Vec::new() }))?;
        let acts = match content {
            Content::String(value) => {
                vec![Act::String(StringAct::SetMany { value, others: Vec::new(), only_if_none: false })]
            }
            Content::List(all) => pieces(all, Bytes::len, |elements| {
                Act::List(ListAct::Push { end: End::Right, elements, only_if_present: false })
            }),
            Content::Set(all) => pieces(all, Bytes::len, |members| Act::Set(SetAct::Add { members })),
            Content::Hash(all) => pieces(
                all,
                |(field, value)| field.len() + value.len(),
                |pairs| Act::Hash(HashAct::Set { pairs, says_okay: true }),
            ),
            Content::SortedSet(all) => pieces(
                all,
                |(_, member)| member.len(),
                |elements| Act::SortedSet(SortedSetAct::Add { how: AddHow::default(), elements }),
            ),
            Content::Stream(all) => pieces(
                all,
                |part| part.texts().into_iter().map(Bytes::len).sum(),
                |parts| Act::Stream(StreamAct::Import(parts)),
            ),
        };
        acts.into_iter().try_for_each(|act| self.write(key, act))?;
        self.expire_fields(key, fields)?;
        if expiry == Expiry::Never {
            return Ok(());
        }
        self.write(key, Act::Key(KeyAct::Expire { expiry, condition: None }))
    }

    fn expire_fields(&mut self, key: &Bytes, fields: FieldExpiries) -> Result<(), String> {
        fields.into_iter().try_for_each(|(field, at_ms)| {
            self.write(key, Act::Fields(vec![field], FieldAct::Expire(Expiry::At(at_ms), None)))
        })
    }

    pub fn set_fields_keeping_expiry(
        &mut self,
        key: &Bytes,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> Result<(), String> {
        let expiries = self.field_expiries(key, &pairs)?;
        self.write(key, Act::Hash(HashAct::Set { pairs, says_okay: true }))?;
        self.expire_fields(key, expiries)
    }

    fn reply(&self, read: &Read) -> Result<Reply, String> {
        let reply = self.tablet.read(&self.rows, read, 1).map_err(|error| error.to_string())?;
        reply.ok_or_else(unexpected)
    }

    fn read(&self, key: &Bytes, act: Act) -> Result<Value, String> {
        let operations = Operations::one(self.namespace.clone(), Operation { key: key.clone(), act });
        value_of(self.reply(&Read::Operations(Box::new(operations)))?)
    }

    pub fn contains(&self, key: &Bytes) -> bool {
        self.read(key, Act::Key(KeyAct::Exists { others: Vec::new() })) == Ok(Value::Integer(1))
    }

    /// Returns the page of keys after a cursor, and the next cursor. The first cursor is empty.
    pub fn keys(&self, after: Bytes) -> Result<(Vec<Bytes>, Option<Bytes>), String> {
        match self.reply(&Read::Scan {
            namespace: self.namespace.clone(),
            after,
            limit: PIECE_ELEMENTS as u32,
        })? {
            Reply::Keys { keys, next } => Ok((keys, next)),
            _ => Err(unexpected()),
        }
    }

    /// Reads the value and all expiry times of an existing key. `database` is only copied into the result.
    pub fn load(&self, database: u64, key: &Bytes) -> Result<SavedKey, String> {
        let get = Read::Get { key: Key { namespace: self.namespace.clone(), bytes: key.clone() } };
        let content = match self.reply(&get)? {
            Reply::Record(record) => Content::String(record.value),
            _ => self.collection(key)?,
        };
        let field_expiries =
            if let Content::Hash(pairs) = &content { self.field_expiries(key, pairs)? } else { Vec::new() };
        let expires_at_ms =
            self.unshifted(&self.read(key, Act::Key(KeyAct::ExpiresAt { in_seconds: false }))?);
        Ok(SavedKey { database, key: key.clone(), content: Some(content), expires_at_ms, field_expiries })
    }

    fn field_expiries(&self, key: &Bytes, pairs: &[(Bytes, Bytes)]) -> Result<FieldExpiries, String> {
        let mut expiries = Vec::new();
        for piece in pairs.chunks(PIECE_ELEMENTS) {
            let fields = piece.iter().map(|(field, _)| field.clone()).collect();
            let act = Act::Fields(fields, FieldAct::Time { is_absolute: true, in_seconds: false });
            let Value::Array(times) = self.read(key, act)? else { return Err(unexpected()) };
            let each = piece.iter().zip(&times);
            expiries
                .extend(each.filter_map(|((field, _), time)| Some((field.clone(), self.unshifted(time)?))));
        }
        Ok(expiries)
    }

    fn collection(&self, key: &Bytes) -> Result<Content, String> {
        let Value::Word(kind) = self.read(key, Act::Key(KeyAct::Type))? else { return Err(unexpected()) };
        let count = PIECE_ELEMENTS as u32;
        let content = match &kind[..] {
            b"list" => self.list(key)?.iter().map(text).collect::<Option<_>>().map(Content::List),
            b"set" => {
                let all = self.scan(key, |after| Act::Set(SetAct::Scan { after, count }))?;
                all.iter().map(text).collect::<Option<_>>().map(Content::Set)
            }
            b"hash" => {
                let all = self.scan(key, |after| Act::Hash(HashAct::Scan { after, count }))?;
                let pairs = all.chunks_exact(2).map(|pair| text(&pair[0]).zip(text(&pair[1])));
                pairs.collect::<Option<_>>().map(Content::Hash)
            }
            b"zset" => {
                let all = self.scan(key, |after| Act::SortedSet(SortedSetAct::Scan { after, count }))?;
                let pairs = all.chunks_exact(2).map(|pair| score(&pair[1]).zip(text(&pair[0])));
                pairs.collect::<Option<_>>().map(Content::SortedSet)
            }
            b"stream" => Some(self.stream(key)?),
            _ => None,
        };
        content.ok_or_else(unexpected)
    }

    fn list(&self, key: &Bytes) -> Result<Vec<Value>, String> {
        let (mut all, mut count) = (Vec::new(), PIECE_ELEMENTS);
        loop {
            let span = Span { start: all.len() as i64, end: (all.len() + count - 1) as i64 };
            match self.read(key, Act::List(ListAct::Range { span })) {
                Ok(Value::Array(piece)) if piece.is_empty() => return Ok(all),
                Ok(Value::Array(piece)) => all.extend(piece),
                // The elements are too large for one answer.
                Err(_) if count > 1 => count /= 10,
                other => return Err(other.err().unwrap_or_else(unexpected)),
            }
        }
    }

    fn scan(&self, key: &Bytes, act: impl Fn(u64) -> Act) -> Result<Vec<Value>, String> {
        let (mut all, mut after) = (Vec::new(), 0);
        loop {
            let Value::Array(page) = self.read(key, act(after))? else { return Err(unexpected()) };
            let Ok([Value::Text(next), Value::Array(piece)]) = <[Value; 2]>::try_from(page) else {
                return Err(unexpected());
            };
            all.extend(piece);
            after = String::from_utf8_lossy(&next).parse().map_err(|_| unexpected())?;
            if after == 0 {
                return Ok(all);
            }
        }
    }

    fn stream(&self, key: &Bytes) -> Result<Content, String> {
        let (mut all, mut next) = (Vec::new(), Some(Bytes::new()));
        while let Some(from) = next {
            let page =
                text(&self.read(key, Act::Stream(StreamAct::Export { from }))?).ok_or_else(unexpected)?;
            let page: StreamPage = unpack(&page, "part of a stream").map_err(|error| error.to_string())?;
            all.extend(page.0);
            next = page.1;
        }
        Ok(Content::Stream(all))
    }
}

fn pieces<T>(all: Vec<T>, bytes_of: impl Fn(&T) -> usize, act: impl Fn(Vec<T>) -> Act) -> Vec<Act> {
    let (mut acts, mut piece, mut bytes) = (Vec::new(), Vec::new(), 0);
    for element in all {
        if piece.len() == PIECE_ELEMENTS || bytes >= PIECE_BYTES {
            acts.push(act(std::mem::take(&mut piece)));
            bytes = 0;
        }
        bytes += bytes_of(&element);
        piece.push(element);
    }
    acts.push(act(piece));
    acts
}

fn value_of(reply: Reply) -> Result<Value, String> {
    match reply {
        Reply::Value(Value::Fault(fault)) => Err(fault.to_string()),
        Reply::Value(Value::Error(message)) => Err(String::from_utf8_lossy(&message).into_owned()),
        Reply::Value(value) => Ok(value),
        Reply::TooLarge => Err(Fault::ElementTooLong.to_string()),
        _ => Err(unexpected()),
    }
}

fn text(value: &Value) -> Option<Bytes> {
    if let Value::Text(text) = value { Some(text.clone()) } else { None }
}

fn score(value: &Value) -> Option<Score> {
    if let Value::Double(score) = value { Some(*score) } else { parse_float(&text(value)?).map(Score) }
}

fn unexpected() -> String {
    "unexpected reply".into()
}
