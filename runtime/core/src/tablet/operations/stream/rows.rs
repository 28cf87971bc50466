//! A stream as rows behind the prefix of its elements (`tablet::head`). Values are postcard.
//!
//! ```text
//! 'e' u128 id                       → names and values in turn
//! 'f'                               → `State`
//! 'g' group                         → `Group`
//! 'h' u16 length, group, consumer   → `Consumer`
//! 'p' u16 length, group, u128 id    → `Pending`
//! 'r' u128 id with all bits turned  → nothing: the entries from the newest on, since rows are read forwards only
//! ```
//!
//! *Invariant:* a pending entry has its consumer, which counts it; a consumer has its group.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::kv::codec::{pack, unpack};
use crate::kv::operation::stream::{IdRange, NAME_MAX_BYTES, StreamId};
use crate::kv::{Fault, Key, Value};
use crate::tablet::Rows;
use crate::tablet::apply::ApplyContext;
use crate::tablet::head::CollectionKind;
use crate::tablet::operations::collection::{ELEMENT, Open};
use crate::tablet::operations::{ANSWER_MAX_BYTES, Ran, Stop, fault};
use crate::tablet::view::View;

pub const STATE: u8 = b'f';
pub const GROUP: u8 = b'g';
pub const CONSUMER: u8 = b'h';
pub const PENDING: u8 = b'p';
pub const REVERSED: u8 = b'r';

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct State {
    /// Of the oldest entry; 0-0 without any. Reads begin here, and not among the rows that were removed
    /// before it.
    pub first: StreamId,
    /// The greatest that was ever added.
    pub last: StreamId,
    pub added: u64,
    /// The greatest that `XDEL` has removed.
    pub deleted_max: StreamId,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Group {
    pub last: StreamId,
    pub entries_read: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Consumer {
    pub seen_ms: u64,
    pub pending: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Pending {
    pub consumer: Bytes,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

pub type Entry = (StreamId, Vec<Bytes>);

pub struct Stream {
    pub open: Open,
    pub state: State,
}

impl Stream {
    pub fn length(&self) -> u64 {
        self.open.head.elements
    }

    /// The row of a group's consumer or pending entry.
    pub fn row_in(&self, mark: u8, group: &[u8], name: &[u8]) -> Vec<u8> {
        self.open.row(mark, &[&(group.len() as u16).to_be_bytes(), group, name].concat())
    }

    /// Whether `XDEL` may have left a hole from this id on.
    pub fn has_holes_from(&self, id: StreamId) -> bool {
        self.length() > 0 && self.state.deleted_max >= self.state.first.max(id)
    }

    /// How many entries were ever added up to this id, where that can be known.
    pub fn added_until(&self, id: StreamId) -> Option<u64> {
        let State { first, last, added, deleted_max } = self.state;
        if added == 0 || id == last || (self.length() == 0 && id < last) {
            return Some(added);
        }
        (deleted_max < first && id <= first)
            .then(|| added.saturating_sub(self.length()) + u64::from(id == first))
    }
}

pub fn name_of(id: StreamId) -> [u8; 16] {
    id.number().to_be_bytes()
}

pub fn id_of(name: &[u8]) -> StreamId {
    StreamId::of_number(name.first_chunk().map_or(0, |name| u128::from_be_bytes(*name)))
}

fn turned(id: StreamId) -> StreamId {
    StreamId::of_number(!id.number())
}

pub fn id_value(id: StreamId) -> Value {
    Value::Text(id.to_string().into())
}

pub fn entry_value((id, fields): Entry) -> Value {
    Value::Array(vec![id_value(id), Value::texts(fields)])
}

pub fn entry_values(entries: Vec<Entry>) -> Value {
    Value::Array(entries.into_iter().map(entry_value).collect())
}

/// The answer of a read, from keys and their entries in turn.
pub fn keyed(found: Vec<Value>) -> Value {
    if found.is_empty() { Value::NilArray } else { Value::Keyed(found) }
}

/// What an entry takes of `ANSWER_MAX_BYTES`, at most.
pub fn answer_bytes(fields: &[Bytes]) -> usize {
    (5 + fields.len()) * size_of::<Value>() + fields.iter().map(Bytes::len).sum::<usize>()
}

pub fn check_name<E>(name: &[u8]) -> Result<(), Stop<E>> {
    if name.len() > NAME_MAX_BYTES { fault(Fault::ElementTooLong) } else { Ok(()) }
}

impl<R: Rows> View<'_, R> {
    pub(super) fn decoded<T: DeserializeOwned>(&self, value: &[u8]) -> Ran<T, R> {
        unpack(value, "row of a stream").map_err(|bad| Stop::Rows(bad.into()))
    }

    pub(super) fn typed<T: DeserializeOwned>(&self, row: &[u8]) -> Ran<Option<T>, R> {
        self.row(row)?.map(|value| self.decoded(&value)).transpose()
    }

    /// Rows with a prefix from a name on, until `visit` answers false.
    pub(super) fn each_typed<T: DeserializeOwned>(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], T) -> bool,
    ) -> Ran<(), R> {
        let mut result = Ok(());
        self.scan(prefix, from, &mut |name, value| match self.decoded(value) {
            Ok(value) => visit(name, value),
            Err(stop) => {
                result = Err(stop);
                false
            }
        })?;
        result
    }

    /// All rows with a prefix, by their names.
    pub(super) fn named<T: DeserializeOwned>(&self, prefix: &[u8]) -> Ran<Vec<(Bytes, T)>, R> {
        let mut all = Vec::new();
        self.each_typed(prefix, &[], &mut |name, value| {
            all.push((self.meter.load(name), value));
            true
        })?;
        Ok(all)
    }

    /// Rows that are named by the ids of a range; those count that `is_wanted`.
    fn by_id<T: DeserializeOwned>(
        &self,
        prefix: &[u8],
        range: IdRange,
        is_wanted: &dyn Fn(&T) -> bool,
        bytes_of: fn(&T) -> usize,
    ) -> Ran<Vec<(StreamId, T)>, R> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        if range.count > 0 && range.start <= range.end {
            self.each_typed(prefix, &name_of(range.start), &mut |name, value| {
                let id = id_of(name);
                if id <= range.end && is_wanted(&value) {
                    bytes += bytes_of(&value);
                    self.meter.count_loaded(bytes_of(&value));
                    all.push((id, value));
                }
                id < range.end && (all.len() as u64) < range.count && bytes <= ANSWER_MAX_BYTES
            })?;
        }
        if bytes > ANSWER_MAX_BYTES { fault(Fault::AnswerTooLarge) } else { Ok(all) }
    }

    pub(super) fn open_stream(&self, key: &Key) -> Ran<Option<Stream>, R> {
        let Some(open) = self.open(key, CollectionKind::Stream)? else { return Ok(None) };
        let state = self.typed(&open.row(STATE, &[]))?.unwrap_or_default();
        Ok(Some(Stream { open, state }))
    }

    pub(super) fn existing_stream(&self, key: &Key) -> Ran<Stream, R> {
        self.open_stream(key)?.ok_or(Stop::Fault(Fault::NoSuchKey))
    }

    pub(super) fn open_group(&self, key: &Key, name: &[u8]) -> Ran<Option<(Stream, Group)>, R> {
        check_name(name)?;
        let Some(stream) = self.open_stream(key)? else { return Ok(None) };
        Ok(self.typed(&stream.open.row(GROUP, name))?.map(|group| (stream, group)))
    }

    /// `rest` ends the sentence of the error.
    pub(super) fn existing_group(&self, key: &Key, name: &[u8], rest: &str) -> Ran<(Stream, Group), R> {
        self.open_group(key, name)?.ok_or_else(|| {
            let (key, name) = (String::from_utf8_lossy(&key.bytes), String::from_utf8_lossy(name));
            Stop::Refused(format!("NOGROUP No such key '{key}' or consumer group '{name}'{rest}"))
        })
    }

    pub(super) fn entry(&self, stream: &Stream, id: StreamId) -> Ran<Option<Entry>, R> {
        Ok(self.typed(&stream.open.row(ELEMENT, &name_of(id)))?.map(|fields| (id, fields)))
    }

    pub(super) fn entries(&self, stream: &Stream, range: IdRange) -> Ran<Vec<Entry>, R> {
        self.by_id(&stream.open.row(ELEMENT, &[]), within(stream, range), &|_| true, |fields: &Vec<Bytes>| {
            answer_bytes(fields)
        })
    }

    pub(super) fn entry_ids(&self, stream: &Stream, range: IdRange) -> Ran<Vec<StreamId>, R> {
        self.ids(&stream.open.row(ELEMENT, &[]), within(stream, range))
    }

    fn ids(&self, prefix: &[u8], range: IdRange) -> Ran<Vec<StreamId>, R> {
        Ok(self
            .by_id(prefix, range, &|()| true, |()| size_of::<StreamId>())?
            .into_iter()
            .map(|(id, ())| id)
            .collect())
    }

    pub(super) fn entries_reversed(&self, stream: &Stream, range: IdRange) -> Ran<Vec<Entry>, R> {
        let range = within(stream, range);
        let ids = self.ids(
            &stream.open.row(REVERSED, &[]),
            IdRange { start: turned(range.end), end: turned(range.start), ..range },
        )?;
        let Some(oldest) = ids.last() else { return Ok(Vec::new()) };
        let mut entries = self.entries(stream, IdRange { start: turned(*oldest), ..range })?;
        entries.reverse();
        Ok(entries)
    }

    pub(super) fn pending(
        &self,
        stream: &Stream,
        group: &[u8],
        range: IdRange,
        is_wanted: &dyn Fn(&Pending) -> bool,
    ) -> Ran<Vec<(StreamId, Pending)>, R> {
        let is_loaded = |pending: &Pending| {
            let is_wanted = is_wanted(pending);
            if is_wanted {
                self.meter.count_loaded(pending.consumer.len());
            }
            is_wanted
        };
        self.by_id(&stream.row_in(PENDING, group, &[]), range, &is_loaded, |_| size_of::<StreamId>())
    }

    pub(super) fn consumers(&self, stream: &Stream, group: &[u8]) -> Ran<Vec<(Bytes, Consumer)>, R> {
        self.named(&stream.row_in(CONSUMER, group, &[]))
    }
}

fn within(stream: &Stream, range: IdRange) -> IdRange {
    IdRange {
        start: range.start.max(stream.state.first),
        end: range.end.min(stream.state.last),
        count: range.count.min(stream.length()),
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(super) fn stream_or_new(&mut self, key: &Key) -> Ran<Stream, R> {
        match self.view().open_stream(key)? {
            Some(stream) => Ok(stream),
            None => {
                Ok(Stream { open: self.open_or_new(key, CollectionKind::Stream)?, state: State::default() })
            }
        }
    }

    pub(super) fn close_stream(&mut self, stream: Stream) {
        self.changes.insert(stream.open.row(STATE, &[]), Some(pack(&stream.state)));
        self.close(stream.open);
    }

    pub(super) fn put_entry(&mut self, stream: &mut Stream, id: StreamId, fields: &[Bytes]) -> Ran<(), R> {
        stream.state.first = if stream.length() == 0 { id } else { stream.state.first.min(id) };
        stream.state.last = stream.state.last.max(id);
        if self.put_element(&mut stream.open, &name_of(id), pack(&fields))?.is_none() {
            stream.state.added = stream.state.added.saturating_add(1);
        }
        self.changes.insert(stream.open.row(REVERSED, &name_of(turned(id))), Some(Bytes::new()));
        Ok(())
    }

    /// Answers with those that were there.
    pub(super) fn remove_entries(&mut self, stream: &mut Stream, ids: &[StreamId]) -> Ran<Vec<StreamId>, R> {
        let mut removed = Vec::new();
        for id in ids {
            if self.remove_element(&mut stream.open, &name_of(*id))?.is_some() {
                self.changes.insert(stream.open.row(REVERSED, &name_of(turned(*id))), None);
                removed.push(*id);
            }
        }
        if removed.contains(&stream.state.first) {
            stream.state.first = self.view().entry_ids(stream, IdRange::first(1))?.pop().unwrap_or_default();
        }
        Ok(removed)
    }

    pub(super) fn put_group(&mut self, stream: &Stream, name: &[u8], group: Group) {
        self.changes.insert(stream.open.row(GROUP, name), Some(pack(&group)));
    }

    /// Makes the consumer if it is not there.
    pub(super) fn change_consumer(
        &mut self,
        stream: &Stream,
        group: &[u8],
        name: &[u8],
        change: &dyn Fn(&mut Consumer),
    ) -> Ran<(), R> {
        let row = stream.row_in(CONSUMER, group, name);
        let mut consumer = self.view().typed(&row)?.unwrap_or_else(|| {
            self.notify(&stream.open.key_row.key, 't', "xgroup-createconsumer");
            Consumer::default()
        });
        change(&mut consumer);
        self.changes.insert(row, Some(pack(&consumer)));
        Ok(())
    }

    /// Gives an entry to a consumer, or to none. True if one had it.
    pub(super) fn set_pending(
        &mut self,
        stream: &Stream,
        group: &[u8],
        id: StreamId,
        new: Option<Pending>,
    ) -> Ran<bool, R> {
        self.check_changes()?;
        let row = stream.row_in(PENDING, group, &name_of(id));
        let old: Option<Pending> = self.view().typed(&row)?;
        if let Some(old) = &old {
            self.change_consumer(stream, group, &old.consumer, &|consumer| consumer.pending -= 1)?;
            self.changes.insert(row.clone(), None);
        }
        if let Some(new) = &new {
            self.change_consumer(stream, group, &new.consumer, &|consumer| consumer.pending += 1)?;
            self.changes.insert(row, Some(pack(new)));
        }
        Ok(old.is_some())
    }
}
