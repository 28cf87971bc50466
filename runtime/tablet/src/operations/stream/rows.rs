//! Stores a stream as the entries of a collection. Values are encoded with postcard.
//!
//! ```text
//! 'e' u128 id                                          → alternating names and values
//! 'f'                                                  → `State`
//! 'g' group                                            → `Group`
//! 'h' u16 length, group, consumer                      → `Consumer`
//! 'i' u16 length, group, u16 length, consumer, u128 id → nothing: the pending entries of one consumer
//! 'p' u16 length, group, u128 id                       → `PendingEntry`
//! 'r' u128 id with all bits inverted                   → nothing: only streams without a tree use it
//! ```
//!
//! *Invariant:* the consumer of a pending entry exists and counts that entry. The group of a consumer exists.
//!
//! *Invariant:* a pending entry has an index entry `i` if and only if it is in the tree.

use bytes::Bytes;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::number::decimal;
use dkc_kv::operation::stream::{IdRange, NAME_MAX_BYTES, StreamId};
use dkc_kv::{Fault, Key, Value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::CollectionKind;
use crate::head::marks::{BY_CONSUMER, CONSUMER, ELEMENT, GROUP, PENDING, REVERSED, STATE};
use crate::operations::collection::rows::{OpenCollection, entry_key};
use crate::operations::{ActResult, EarlyExit, fault};
use crate::view::View;

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The id of the oldest entry, or 0-0 if the stream is empty. Reads start here, so that they skip the
    /// tombstones that the store keeps for the rows of trimmed entries.
    pub first: StreamId,
    /// The greatest id that was ever added.
    pub last: StreamId,
    pub added: u64,
    /// The greatest id that `XDEL` has removed.
    pub deleted_max: StreamId,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Group {
    pub last: StreamId,
    pub entries_read: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Consumer {
    pub seen_ms: u64,
    pub pending: u64,
    /// The default is not stored, so that the replay of an old log gives the same bytes as before (R1).
    #[serde(skip_serializing_if = "Activity::is_default", deserialize_with = "Activity::or_default")]
    pub activity: Activity,
}

impl Consumer {
    pub(crate) fn active_ms(&self) -> Option<u64> {
        match self.activity {
            Activity::WhenSeen => Some(self.seen_ms),
            Activity::Never => None,
            Activity::At(at_ms) => Some(at_ms),
        }
    }
}

/// The last time that a consumer got a pending entry.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) enum Activity {
    #[default]
    WhenSeen,
    Never,
    At(u64),
}

impl Activity {
    fn is_default(&self) -> bool {
        matches!(self, Activity::WhenSeen)
    }

    /// Postcard reports an omitted last field as an error.
    fn or_default<'de, D: Deserializer<'de>>(from: D) -> Result<Activity, D::Error> {
        Ok(Activity::deserialize(from).unwrap_or_default())
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingEntry {
    pub consumer: Bytes,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

/// A consumer's pending entries are read from the index by consumer this many at a time.
const PENDING_PORTION: u64 = 1024;

pub(crate) type Entry = (StreamId, Vec<Bytes>);

pub(crate) struct Stream {
    pub open: OpenCollection,
    pub state: State,
}

impl Stream {
    pub(crate) fn length(&self) -> u64 {
        self.open.head.elements
    }

    /// Whether `XDEL` may have left a gap at or after this id.
    pub(crate) fn has_holes_from(&self, id: StreamId) -> bool {
        self.length() > 0 && self.state.deleted_max >= self.state.first.max(id)
    }

    /// Returns the number of entries that were ever added up to this id, if that can be determined.
    pub(crate) fn added_until(&self, id: StreamId) -> Option<u64> {
        let State { first, last, added, deleted_max } = self.state;
        if added == 0 || id == last || (self.length() == 0 && id < last) {
            return Some(added);
        }
        (deleted_max < first && id <= first)
            .then(|| added.saturating_sub(self.length()) + u64::from(id == first))
    }
}

/// Builds the key of a collection entry that belongs to a consumer group, such as a consumer or a pending
/// entry.
pub(crate) fn key_in(mark: u8, group: &[u8], name: &[u8]) -> Vec<u8> {
    [&[mark], &(group.len() as u16).to_be_bytes()[..], group, name].concat()
}

/// Splits an entry's name into the group and the rest.
pub(crate) fn split_group(name: &[u8]) -> (&[u8], &[u8]) {
    let split = name.split_first_chunk();
    split
        .and_then(|(length, rest)| rest.split_at_checked(u16::from_be_bytes(*length).into()))
        .unwrap_or_default()
}

/// Builds the key of a pending entry in the index by consumer.
fn consumer_index_key(group: &[u8], consumer: &[u8], id: &[u8]) -> Vec<u8> {
    key_in(BY_CONSUMER, group, &[&(consumer.len() as u16).to_be_bytes(), consumer, id].concat())
}

pub(crate) fn name_of(id: StreamId) -> [u8; 16] {
    id.number().to_be_bytes()
}

pub(crate) fn id_of(name: &[u8]) -> StreamId {
    StreamId::of_number(name.first_chunk().map_or(0, |name| u128::from_be_bytes(*name)))
}

fn invert_id(id: StreamId) -> StreamId {
    StreamId::of_number(!id.number())
}

pub(crate) fn id_value(id: StreamId) -> Value {
    let [(ms, ms_at), (sequence, sequence_at)] = [id.0, id.1].map(decimal);
    Value::Text([&ms[ms_at..], b"-", &sequence[sequence_at..]].concat().into())
}

pub(crate) fn entry_value((id, fields): Entry) -> Value {
    Value::Array(vec![id_value(id), Value::texts(fields)])
}

pub(crate) fn entry_values(entries: Vec<Entry>) -> Value {
    Value::Array(entries.into_iter().map(entry_value).collect())
}

/// Builds the answer of `XREAD` or `XREADGROUP` from alternating keys and entry lists.
pub(crate) fn keyed_answer(found: Vec<Value>) -> Value {
    if found.is_empty() { Value::NilArray } else { Value::Keyed(found) }
}

/// Returns an upper bound on the bytes that an entry counts against the limit on an answer.
pub(crate) fn answer_bytes(fields: &[Bytes]) -> usize {
    (5 + fields.len()) * size_of::<Value>() + fields.iter().map(Bytes::len).sum::<usize>()
}

pub(crate) fn check_name<E>(name: &[u8]) -> Result<(), EarlyExit<E>> {
    if name.len() > NAME_MAX_BYTES { fault(Fault::ElementTooLong) } else { Ok(()) }
}

impl<R: Rows> View<'_, R> {
    pub(super) fn decode_value<T: DeserializeOwned>(&self, value: &[u8]) -> ActResult<T, R> {
        unpack(value, "row of a stream").map_err(|bad| EarlyExit::Rows(bad.into()))
    }

    pub(super) fn load_typed<T: DeserializeOwned>(
        &self,
        open: &OpenCollection,
        key: &[u8],
    ) -> ActResult<Option<T>, R> {
        self.entry_value(open, key)?.map(|value| self.decode_value(&value)).transpose()
    }

    /// Like `each_after`, but decodes the values.
    fn each_typed<T: DeserializeOwned>(
        &self,
        open: &OpenCollection,
        prefix: &[u8],
        from: &[u8],
        skipped: u64,
        visit: &mut dyn FnMut(&[u8], T) -> bool,
    ) -> ActResult<(), R> {
        let mut result = Ok(());
        self.each_after(open, prefix, from, skipped, &mut |name, value| match self.decode_value(value) {
            Ok(value) => visit(name, value),
            Err(stop) => {
                result = Err(stop);
                false
            }
        })?;
        result
    }

    /// Loads the names and values of all entries with a prefix.
    pub(super) fn load_named<T: DeserializeOwned>(
        &self,
        open: &OpenCollection,
        prefix: &[u8],
    ) -> ActResult<Vec<(Bytes, T)>, R> {
        let mut all = Vec::new();
        self.each_typed(open, prefix, &[], 0, &mut |name, value| {
            all.push((self.meter.load(name), value));
            true
        })?;
        Ok(all)
    }

    /// Loads the entries whose ids are in a range and that pass `is_wanted`, after skipping `skipped`
    /// entries.
    fn by_id<T: DeserializeOwned>(
        &self,
        open: &OpenCollection,
        prefix: &[u8],
        range: IdRange,
        skipped: u64,
        is_wanted: &dyn Fn(&T) -> bool,
        bytes_of: fn(&T) -> usize,
    ) -> ActResult<Vec<(StreamId, T)>, R> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        if range.count > 0 && range.start <= range.end {
            self.each_typed(open, prefix, &name_of(range.start), skipped, &mut |name, value| {
                let id = id_of(name);
                if id <= range.end && is_wanted(&value) {
                    bytes += bytes_of(&value);
                    self.meter.count_loaded(bytes_of(&value));
                    all.push((id, value));
                }
                id < range.end && (all.len() as u64) < range.count && bytes <= self.collected_max_bytes()
            })?;
        }
        if bytes > self.collected_max_bytes() { fault(Fault::AnswerTooLarge) } else { Ok(all) }
    }

    pub(super) fn open_stream(&self, key: &Key) -> ActResult<Option<Stream>, R> {
        let Some(open) = self.open(key, CollectionKind::Stream)? else { return Ok(None) };
        let state = self.load_typed(&open, &[STATE])?.unwrap_or_default();
        Ok(Some(Stream { open, state }))
    }

    pub(super) fn existing_stream(&self, key: &Key) -> ActResult<Stream, R> {
        self.open_stream(key)?.ok_or(EarlyExit::Fault(Fault::NoSuchKey))
    }

    pub(super) fn open_group(&self, key: &Key, name: &[u8]) -> ActResult<Option<(Stream, Group)>, R> {
        check_name(name)?;
        let Some(stream) = self.open_stream(key)? else { return Ok(None) };
        Ok(self.load_typed(&stream.open, &entry_key(GROUP, name))?.map(|group| (stream, group)))
    }

    /// Opens a group, or fails with `NOGROUP`. `rest` is appended to the error's text.
    pub(super) fn existing_group(&self, key: &Key, name: &[u8], rest: &str) -> ActResult<(Stream, Group), R> {
        self.open_group(key, name)?.ok_or_else(|| {
            let (key, name) = (String::from_utf8_lossy(&key.bytes), String::from_utf8_lossy(name));
            EarlyExit::Refused(format!("NOGROUP No such key '{key}' or consumer group '{name}'{rest}"))
        })
    }

    pub(super) fn entry(&self, stream: &Stream, id: StreamId) -> ActResult<Option<Entry>, R> {
        Ok(self.load_typed(&stream.open, &entry_key(ELEMENT, &name_of(id)))?.map(|fields| (id, fields)))
    }

    pub(super) fn entries(&self, stream: &Stream, range: IdRange) -> ActResult<Vec<Entry>, R> {
        self.entries_after(stream, clamp_to_stream(stream, range), 0)
    }

    fn entries_after(&self, stream: &Stream, range: IdRange, skipped: u64) -> ActResult<Vec<Entry>, R> {
        self.by_id(&stream.open, &[ELEMENT], range, skipped, &|_| true, |fields: &Vec<Bytes>| {
            answer_bytes(fields)
        })
    }

    pub(super) fn entry_ids(&self, stream: &Stream, range: IdRange) -> ActResult<Vec<StreamId>, R> {
        self.ids(stream, &[ELEMENT], clamp_to_stream(stream, range), 0)
    }

    pub(super) fn ids(
        &self,
        stream: &Stream,
        prefix: &[u8],
        range: IdRange,
        skipped: u64,
    ) -> ActResult<Vec<StreamId>, R> {
        let found =
            self.by_id(&stream.open, prefix, range, skipped, &|()| true, |()| size_of::<StreamId>())?;
        Ok(found.into_iter().map(|(id, ())| id).collect())
    }

    pub(super) fn entries_reversed(&self, stream: &Stream, range: IdRange) -> ActResult<Vec<Entry>, R> {
        let range = clamp_to_stream(stream, range);
        let mut entries = if stream.open.head.contents.is_some() {
            let after_end = [&name_of(range.end)[..], &[0]].concat();
            let length = self.count_between(&stream.open, &[ELEMENT], &name_of(range.start), &after_end)?;
            self.entries_after(stream, range, length.saturating_sub(range.count))?
        } else {
            let turned_range = IdRange { start: invert_id(range.end), end: invert_id(range.start), ..range };
            let Some(oldest) = self.ids(stream, &[REVERSED], turned_range, 0)?.pop() else {
                return Ok(Vec::new());
            };
            self.entries(stream, IdRange { start: invert_id(oldest), ..range })?
        };
        entries.reverse();
        Ok(entries)
    }

    /// Loads the pending entries that pass `is_wanted`, for a whole group or one of its consumers.
    pub(super) fn pending_entries(
        &self,
        stream: &Stream,
        group: &[u8],
        consumer: Option<&[u8]>,
        range: IdRange,
        is_wanted: &dyn Fn(&PendingEntry) -> bool,
    ) -> ActResult<Vec<(StreamId, PendingEntry)>, R> {
        let is_loaded = |pending: &PendingEntry| {
            let is_wanted =
                consumer.is_none_or(|consumer| pending.consumer == consumer) && is_wanted(pending);
            if is_wanted {
                self.meter.count_loaded(pending.consumer.len());
            }
            is_wanted
        };
        let Some(consumer) = consumer.filter(|_| stream.open.complete_tree().is_some()) else {
            let prefix = key_in(PENDING, group, &[]);
            return self.by_id(&stream.open, &prefix, range, 0, &is_loaded, |_| size_of::<StreamId>());
        };
        let (prefix, mut found, mut rest) =
            (consumer_index_key(group, consumer, &[]), Vec::new(), Some(range.start));
        while let Some(start) = rest {
            let count = (range.count - found.len() as u64).min(PENDING_PORTION);
            let ids = self.ids(stream, &prefix, IdRange { start, count, ..range }, 0)?;
            rest = ids.last().filter(|_| ids.len() as u64 == count).and_then(|last| last.next());
            for id in ids {
                let pending = self.load_typed(&stream.open, &key_in(PENDING, group, &name_of(id)))?;
                found.extend(pending.filter(is_loaded).map(|pending| (id, pending)));
            }
        }
        Ok(found)
    }

    pub(super) fn consumers(&self, stream: &Stream, group: &[u8]) -> ActResult<Vec<(Bytes, Consumer)>, R> {
        self.load_named(&stream.open, &key_in(CONSUMER, group, &[]))
    }
}

fn clamp_to_stream(stream: &Stream, range: IdRange) -> IdRange {
    IdRange {
        start: range.start.max(stream.state.first),
        end: range.end.min(stream.state.last),
        count: range.count.min(stream.length()),
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(super) fn stream_or_new(&mut self, key: &Key) -> ActResult<Stream, R> {
        match self.view().open_stream(key)? {
            Some(stream) => Ok(stream),
            None => {
                Ok(Stream { open: self.open_or_new(key, CollectionKind::Stream)?, state: State::default() })
            }
        }
    }

    pub(super) fn close_stream(&mut self, mut stream: Stream) -> ActResult<(), R> {
        self.set_entry(&mut stream.open, &[STATE], Some(&pack(&stream.state)))?;
        self.close(stream.open);
        Ok(())
    }

    /// Moves one row of an old stream into its tree. It drops the reverse index, which a tree does not need,
    /// and adds each pending entry to the index by consumer.
    pub(in crate::operations) fn convert_stream_entry(
        &mut self,
        open: &mut OpenCollection,
        key: &[u8],
        value: &[u8],
    ) -> ActResult<(), R> {
        match key.split_first() {
            Some((&REVERSED, _)) => return Ok(()),
            Some((&PENDING, name)) => {
                let ((group, id), pending) =
                    (split_group(name), self.view().decode_value::<PendingEntry>(value)?);
                self.set_entry(open, &consumer_index_key(group, &pending.consumer, id), Some(&[]))?;
            }
            _ => {}
        }
        self.set_entry(open, key, Some(value))
    }

    fn set_reversed(&mut self, stream: &mut Stream, id: StreamId, value: Option<&[u8]>) -> ActResult<(), R> {
        if stream.open.head.contents.is_some() {
            return Ok(());
        }
        self.set_entry(&mut stream.open, &entry_key(REVERSED, &name_of(invert_id(id))), value)
    }

    pub(super) fn put_entry(
        &mut self,
        stream: &mut Stream,
        id: StreamId,
        fields: &[Bytes],
    ) -> ActResult<(), R> {
        stream.state.first = if stream.length() == 0 { id } else { stream.state.first.min(id) };
        stream.state.last = stream.state.last.max(id);
        if self.put_element(&mut stream.open, &name_of(id), &pack(&fields))? {
            stream.state.added = stream.state.added.saturating_add(1);
        }
        self.set_reversed(stream, id, Some(&[]))
    }

    /// Removes entries, and returns the ids that existed.
    pub(super) fn remove_entries(
        &mut self,
        stream: &mut Stream,
        ids: &[StreamId],
    ) -> ActResult<Vec<StreamId>, R> {
        let mut removed = Vec::new();
        for id in ids {
            if self.remove_element(&mut stream.open, &name_of(*id))? {
                self.set_reversed(stream, *id, None)?;
                removed.push(*id);
            }
        }
        if removed.contains(&stream.state.first) {
            stream.state.first = self.view().entry_ids(stream, IdRange::first(1))?.pop().unwrap_or_default();
        }
        Ok(removed)
    }

    pub(super) fn put_group(&mut self, stream: &mut Stream, name: &[u8], group: Group) -> ActResult<(), R> {
        self.set_entry(&mut stream.open, &entry_key(GROUP, name), Some(&pack(&group)))
    }

    /// Updates a consumer, and creates it first if it does not exist.
    pub(super) fn change_consumer(
        &mut self,
        stream: &mut Stream,
        group: &[u8],
        name: &[u8],
        change: &dyn Fn(&mut Consumer),
    ) -> ActResult<(), R> {
        let key = key_in(CONSUMER, group, name);
        let mut consumer = self.view().load_typed(&stream.open, &key)?.unwrap_or_else(|| {
            self.notify(&stream.open.key_row.key, 't', "xgroup-createconsumer");
            Consumer::default()
        });
        change(&mut consumer);
        self.set_entry(&mut stream.open, &key, Some(&pack(&consumer)))
    }

    /// Assigns a pending entry to a consumer, or removes it with `None`. Returns whether it was pending
    /// before.
    pub(super) fn set_pending(
        &mut self,
        stream: &mut Stream,
        group: &[u8],
        id: StreamId,
        new: Option<PendingEntry>,
    ) -> ActResult<bool, R> {
        self.check_changes()?;
        let (id, packed) = (name_of(id), new.as_ref().map(pack));
        let key = key_in(PENDING, group, &id);
        let cursor = self.seek(&stream.open, &key)?;
        let old: Option<PendingEntry> =
            self.value_at(&stream.open, &cursor).map(|old| self.view().decode_value(old)).transpose()?;
        self.write_entry(&mut stream.open, cursor, packed.as_deref())?;
        let [from, to] = [&old, &new].map(|pending| pending.as_ref().map(|pending| &pending.consumer));
        for (consumer, change) in [(from, -1), (to, 1)].into_iter().filter(|_| from != to) {
            let Some(consumer) = consumer else { continue };
            let count =
                |consumer: &mut Consumer| consumer.pending = consumer.pending.saturating_add_signed(change);
            self.change_consumer(stream, group, consumer, &count)?;
            if stream.open.tree_for(&key).is_some() {
                self.set_entry(
                    &mut stream.open,
                    &consumer_index_key(group, consumer, &id),
                    (change > 0).then_some(&[]),
                )?;
            }
        }
        Ok(old.is_some())
    }
}
