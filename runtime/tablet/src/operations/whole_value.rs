//! Implements the reads and writes with which a command across slots takes a value from one tablet to
//! another (see `across`). Unlike `DUMP` and `RESTORE`, they keep everything that `RENAME` keeps, and publish
//! the key event of the client's command.
//!
//! *Invariant:* these types are stored in logs from state format 12 on, so new variants go last.

use bytes::Bytes;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::model::{FieldExpiries, ValuePart, expire_fields};
use dkc_kv::operation::geo::Search;
use dkc_kv::operation::{Act, Combination, Content};
use dkc_kv::{Expiry, Fault, Key, Operation, Recache, Score, Value};
use serde::{Deserialize, Serialize};

use super::collection::rows::OpenCollection;
use super::events::event_name;
use super::sorted_set::score_of;
use super::stream::ConsumerActivity;
use super::{ActResult, EarlyExit, refuse};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::CollectionKind;
use crate::rows::RecordHeader;
use crate::view::View;

/// The error for a value that cannot leave its tablet in one piece.
pub(crate) const TOO_LARGE: &str = "TOOLARGE the value is too large for a command across slots or databases; \
    give the keys the same hash tag, or copy the elements in batches";

/// The most members and bytes of a set that [`Members::AllIfFew`] returns.
const FEW_MEMBERS: (u64, u64) = (128, 16 * 1024);

/// A key's value, with the metadata that a rename preserves.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WholeValue {
    pub content: Content,
    field_expiries: FieldExpiries,
    consumers: Vec<ConsumerActivity>,
    flags: u32,
    expires_at_ms: Option<u64>,
    recache: Recache,
}

impl From<Content> for WholeValue {
    fn from(content: Content) -> WholeValue {
        let (field_expiries, consumers, recache) = Default::default();
        WholeValue { content, field_expiries, consumers, flags: 0, expires_at_ms: None, recache }
    }
}

/// A read that answers with a packed [`WholeValue`], or with nil if that would be empty.
#[derive(Serialize, Deserialize)]
pub enum WholeRead {
    /// The key's value, of any type.
    Value,
    /// Members of a set. With `allows_sorted`, the key may also be a sorted set.
    Set { members: Members, allows_sorted: bool },
    /// The sorted set that a search would store.
    Places(Box<Search>),
}

#[derive(Serialize, Deserialize)]
pub enum Members {
    All,
    /// All members of a small set. For a large set, the answer has only the numbers of members and bytes.
    AllIfFew,
    Among(Vec<Bytes>),
}

impl From<WholeRead> for Act {
    fn from(read: WholeRead) -> Act {
        Act::ReadWhole(pack(&read))
    }
}

/// The command on whose behalf a key is replaced or removed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    Rename,
    Move,
    Copy,
    BitOperation,
    HyperLogLogMerge,
    Sets(Combination),
    SortedSets(Combination),
    Range,
    GeoSearch,
    GeoRadius,
    Sort,
}

impl Cause {
    fn event(self, has_value: bool) -> (char, &'static str) {
        match self {
            Cause::Rename => ('g', if has_value { "rename_to" } else { "rename_from" }),
            Cause::Move => ('g', if has_value { "move_to" } else { "move_from" }),
            _ if !has_value => ('g', "del"),
            Cause::Copy => ('g', "copy_to"),
            Cause::BitOperation => ('$', "set"),
            Cause::HyperLogLogMerge => ('$', "pfadd"),
            Cause::Sets(how) => ('s', event_name(how, ["sunionstore", "sinterstore", "sdiffstore"])),
            Cause::SortedSets(how) => ('z', event_name(how, ["zunionstore", "zinterstore", "zdiffstore"])),
            Cause::Range => ('z', "zrangestore"),
            Cause::GeoSearch => ('z', "geosearchstore"),
            Cause::GeoRadius => ('z', "georadiusstore"),
            Cause::Sort => ('l', "sortstore"),
        }
    }
}

/// A write that replaces a key, or removes it.
#[derive(Serialize, Deserialize)]
pub struct WholeWrite {
    pub cause: Cause,
    /// A packed [`WholeValue`].
    pub value: Option<Bytes>,
}

impl From<WholeWrite> for Act {
    fn from(write: WholeWrite) -> Act {
        Act::WriteWhole { packed: pack(&write), adds_data: write.value.is_some() }
    }
}

impl<R: Rows> View<'_, R> {
    pub(super) fn read_whole(&self, key: &Key, read: WholeRead) -> ActResult<Value, R> {
        let answer = match read {
            WholeRead::Value => self.whole_value(key).map(|value| Value::of(value.as_ref().map(pack))),
            WholeRead::Set { members, allows_sorted } => self.read_members(key, members, allows_sorted),
            WholeRead::Places(search) => self.places_to_store(key, &search).map(|places| {
                let places = places.into_iter().map(|(member, score)| (Score(score), member));
                Value::of(pack_elements(Content::SortedSet(places.collect())))
            }),
        };
        match answer {
            Err(EarlyExit::Fault(Fault::AnswerTooLarge | Fault::TooManyElements)) => refuse(TOO_LARGE),
            Ok(answer) if answer.size_bytes() > self.collected_max_bytes() => refuse(TOO_LARGE),
            answer => answer,
        }
    }

    fn whole_value(&self, key: &Key) -> ActResult<Option<WholeValue>, R> {
        let key_row = self.find_without_value(key)?;
        let (Some(record), Some(ValuePart { content, field_expiries })) =
            (key_row.live(), self.load_value(key)?)
        else {
            return Ok(None);
        };
        let consumers = self.consumer_activities(key, &content)?;
        let (flags, expires_at_ms, recache) = (record.flags, record.expires_at_ms, record.recache);
        Ok(Some(WholeValue { content, field_expiries, consumers, flags, expires_at_ms, recache }))
    }

    fn read_members(&self, key: &Key, members: Members, allows_sorted: bool) -> ActResult<Value, R> {
        let open = match self.open(key, CollectionKind::Set) {
            Err(EarlyExit::Fault(_)) if allows_sorted => self.open(key, CollectionKind::SortedSet)?,
            open => open?,
        };
        let Some(open) = open else { return Ok(Value::Nil) };
        let (count, bytes) = (open.head.elements, open.head.bytes);
        let content = match members {
            Members::AllIfFew if count > FEW_MEMBERS.0 || bytes > FEW_MEMBERS.1 => {
                return Ok(Value::Array(vec![Value::Integer(count as i64), Value::Integer(bytes as i64)]));
            }
            Members::All | Members::AllIfFew => self.load_value(key)?.map(|value| value.content),
            Members::Among(names) => Some(self.members_among(&open, names)?),
        };
        Ok(Value::of(content.and_then(pack_elements)))
    }

    fn members_among(&self, open: &OpenCollection, names: Vec<Bytes>) -> ActResult<Content, R> {
        let values = self.elements_named(open, &names.iter().map(|name| &name[..]).collect::<Vec<_>>())?;
        let found = names.into_iter().zip(values).filter_map(|(name, value)| Some((name, value?)));
        Ok(if open.head.kind == CollectionKind::Set {
            Content::Set(found.map(|(name, _)| name).collect())
        } else {
            Content::SortedSet(found.map(|(name, value)| (Score(score_of(&value)), name)).collect())
        })
    }
}

/// Packs a list, set or sorted set as a [`WholeValue`], unless it is empty.
pub(crate) fn pack_elements(content: Content) -> Option<Bytes> {
    let has_elements = content.names_and_values().next().is_some();
    has_elements.then(|| pack(&WholeValue::from(content)))
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Carries out a [`WholeWrite`], and publishes its key events.
    pub(super) fn write_whole(&mut self, key: &Key, packed: &[u8]) -> ActResult<Value, R> {
        let Ok((cause, value)) =
            unpack::<WholeWrite>(packed, "write of a whole value").and_then(|WholeWrite { cause, value }| {
                Ok((cause, value.map(|value| unpack::<WholeValue>(&value, "whole value")).transpose()?))
            })
        else {
            return refuse("ERR Bad data format");
        };
        let key_row = self.view().find_without_value(key)?;
        let (existed, (class, event)) = (key_row.live().is_some(), cause.event(value.is_some()));
        match value {
            None if !existed => return Ok(Value::OKAY),
            None => self.remove(key_row),
            Some(value) => {
                // The consumers of a stream are not new, so their events are dropped.
                let published = self.tablet.published.len();
                self.put_whole(key, value, cause)?;
                self.tablet.published.truncate(published);
                if !existed || matches!(cause, Cause::Rename | Cause::Copy) {
                    self.notify(key, 'n', "new");
                }
            }
        }
        self.notify(key, class, event);
        Ok(Value::OKAY)
    }

    fn put_whole(&mut self, key: &Key, value: WholeValue, cause: Cause) -> ActResult<(), R> {
        let WholeValue { content, field_expiries, consumers, flags, expires_at_ms, recache } = value;
        if let (Cause::HyperLogLogMerge, Content::String(text)) = (cause, &content) {
            return self.change_string(key, text.clone());
        }
        self.restore(key, &content, Expiry::Never, true)?;
        for act in expire_fields(field_expiries) {
            self.operation(&key.namespace, &Operation { key: key.bytes.clone(), act })?;
        }
        self.restore_activities(key, &consumers)?;
        let recache = if cause == Cause::Copy { Recache::default() } else { recache };
        let key_row = self.find_row(key)?;
        if (flags, expires_at_ms, recache) != (0, None, Recache::default())
            && let Some(text) = key_row.live().map(|record| record.value.clone())
        {
            let header = RecordHeader { recache, ..self.new_header(flags, expires_at_ms) };
            self.rewrite_header(key_row, &header, &text);
        }
        Ok(())
    }
}
