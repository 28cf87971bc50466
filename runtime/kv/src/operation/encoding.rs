//! Encodes an [`Act`] for requests, logs and rows. Some actions are stored in the form of another one:
//!
//! | action | form |
//! |---|---|
//! | `ReadPart`, `ReadWhole` | the export of a stream, with a cursor that no stream has |
//! | `WriteWhole` | the restore of a hash whose content is a string |
//! | `DeleteIfEqual` | a conditional `SET` that expires at once |
//!
//! *Invariant:* the position of a variant in [`Stored`] and [`Nested`] is its tag. So variants are only added
//! at the end, and their fields never change. A new action gets a variant of its own.

use std::borrow::Cow;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::stream::{EntryDeletion, References, StreamId};
use super::{
    Act, CompoundAct, Content, FieldAct, GeoAct, HashAct, HyperLogLogAct, KeyAct, ListAct, NamespaceAct,
    Operation, Operations, Script, SetAct, SetAnswer, Sort, SortedSetAct, StreamAct, StringAct,
};
use crate::channels::Message;
use crate::reader::{Reader, pack, unpack};
use crate::{Expiry, Key};

/// The first byte of the cursor that stands for [`Act::ReadPart`].
const READ_PART: u8 = 0;
/// The first byte of the cursor that stands for [`Act::ReadWhole`].
const READ_WHOLE: u8 = 1;

/// The actions that are stored with their length.
#[derive(Serialize, Deserialize)]
enum Nested<'a> {
    AcknowledgeAndDelete(Bytes, References, Cow<'a, [StreamId]>),
    DeleteEntries(References, Cow<'a, [StreamId]>),
    DeleteIf { expected: Bytes, is_digest: bool, must_match: bool },
}

/// The arguments are the variants that are stored as they are. `Borrowed` encodes them without a copy.
macro_rules! stored_acts {
    ($($variant:ident($($field:ident: $type:ty),*),)*) => {
        #[derive(Serialize)]
        #[serde(rename = "Act")]
        enum Borrowed<'a> {
            $($variant($(&'a $type),*),)*
            Nested(Bytes),
        }

        #[derive(Deserialize)]
        #[serde(rename = "Act")]
        enum Stored {
            $($variant($($type),*),)*
            Nested(Bytes),
        }

        impl Serialize for Act {
            #[inline]
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(Act::$variant($($field),*) => Borrowed::$variant($($field),*).serialize(to),)*
                    Act::ReadPart(cursor) => Borrowed::Stream(&export(READ_PART, cursor)).serialize(to),
                    Act::ReadWhole(packed) => Borrowed::Stream(&export(READ_WHOLE, packed)).serialize(to),
                    Act::WriteWhole { packed, adds_data } => {
                        Borrowed::Compound(&restore(packed, *adds_data).into()).serialize(to)
                    }
                    Act::DeleteIfEqual(expected) => {
                        Borrowed::Compound(&expiring_set(expected).into()).serialize(to)
                    }
                    Act::DeleteEntries(deletion) => Borrowed::Nested(pack(&nest(deletion))).serialize(to),
                    &Act::DeleteIf { ref expected, is_digest, must_match } => {
                        let nested = Nested::DeleteIf { expected: expected.clone(), is_digest, must_match };
                        Borrowed::Nested(pack(&nested)).serialize(to)
                    }
                }
            }
        }

        impl<'de> Deserialize<'de> for Act {
            #[inline]
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Act, D::Error> {
                match Stored::deserialize(from)? {
                    Stored::Stream(StreamAct::Export { from }) => Ok(of_export(from)),
                    Stored::Compound(act) if let Some(act) = of_compound(&act) => Ok(act),
                    $(Stored::$variant($($field),*) => Ok(Act::$variant($($field),*)),)*
                    Stored::Nested(packed) => {
                        of_nested(&packed).ok_or_else(|| D::Error::custom("the action is unknown here"))
                    }
                }
            }
        }
    };
}

stored_acts! {
    String(act: StringAct),
    Key(act: KeyAct),
    List(act: ListAct),
    Hash(act: HashAct),
    Set(act: SetAct),
    SortedSet(act: SortedSetAct),
    Stream(act: StreamAct),
    Publish(message: Message),
    Script(script: Box<Script>),
    Geo(act: GeoAct),
    HyperLogLog(act: HyperLogLogAct),
    Sort(sort: Box<Sort>),
    Fields(fields: Vec<Bytes>, act: FieldAct),
    Namespace(act: NamespaceAct),
    Compound(act: Box<CompoundAct>),
}

/// The operations for which `decode_operations` makes room before it has read them.
const RESERVED_OPERATIONS: usize = 1024;

/// Reads what [`Operations::encode`] has written. Unlike the derived `Deserialize`, it does not copy the
/// keys, each of which a tablet clones again.
pub(super) fn decode_operations(reader: &mut Reader<'_>) -> Option<Operations> {
    let length = reader.u32().ok()?;
    let mut from = postcard::Deserializer::from_bytes(reader.raw(length as usize).ok()?);
    let (namespace, key, watched, count): (&[u8], &[u8], _, usize) =
        Deserialize::deserialize(&mut from).ok()?;
    let key = Key { namespace: Namespace::from_bytes(namespace)?, bytes: reader.share(key) };
    let mut all = Vec::with_capacity(count.min(RESERVED_OPERATIONS));
    for _ in 0..count {
        let key = reader.share(Deserialize::deserialize(&mut from).ok()?);
        all.push(Operation { key, act: Act::deserialize(&mut from).ok()? });
    }
    Some(Operations { key, watched, all })
}

fn export(mark: u8, rest: &[u8]) -> StreamAct {
    StreamAct::Export { from: [&[mark], rest].concat().into() }
}

fn of_export(from: Bytes) -> Act {
    match from.first() {
        Some(&READ_PART) => Act::ReadPart(from.slice(1..)),
        Some(&READ_WHOLE) => Act::ReadWhole(from.slice(1..)),
        _ => Act::Stream(StreamAct::Export { from }),
    }
}

fn restore(packed: &Bytes, adds_data: bool) -> CompoundAct {
    let (content, field_expiries, expiry) = (Content::String(packed.clone()), Vec::new(), Expiry::Never);
    CompoundAct::RestoreExpiringHash { content, field_expiries, expiry, replaces: adds_data }
}

fn expiring_set(expected: &Bytes) -> CompoundAct {
    let (value, expiry) = (Bytes::new(), Some(Expiry::After(0)));
    CompoundAct::SetIfEqual { value, expected: expected.clone(), expiry, answer: SetAnswer::Flag }
}

fn of_compound(act: &CompoundAct) -> Option<Act> {
    if let CompoundAct::SetIfEqual {
        expected, expiry: Some(Expiry::After(0)), answer: SetAnswer::Flag, ..
    } = act
    {
        return Some(Act::DeleteIfEqual(expected.clone()));
    }
    let CompoundAct::RestoreExpiringHash { content: Content::String(packed), replaces, .. } = act else {
        return None;
    };
    Some(Act::WriteWhole { packed: packed.clone(), adds_data: *replaces })
}

fn nest(deletion: &EntryDeletion) -> Nested<'_> {
    let (references, ids) = (deletion.references, Cow::from(&deletion.ids));
    match &deletion.group {
        Some(group) => Nested::AcknowledgeAndDelete(group.clone(), references, ids),
        None => Nested::DeleteEntries(references, ids),
    }
}

fn of_nested(packed: &[u8]) -> Option<Act> {
    let (group, references, ids) = match unpack(packed, "action").ok()? {
        Nested::AcknowledgeAndDelete(group, references, ids) => (Some(group), references, ids),
        Nested::DeleteEntries(references, ids) => (None, references, ids),
        Nested::DeleteIf { expected, is_digest, must_match } => {
            return Some(Act::DeleteIf { expected, is_digest, must_match });
        }
    };
    Some(EntryDeletion { group, references, ids: ids.into_owned() }.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_without_a_stored_variant_keep_their_bytes() {
        let value = || Bytes::from("v");
        let deletion =
            |group| EntryDeletion { group, references: References::Wait, ids: vec![StreamId(5, 6)] };
        let forms: [(Act, &[u8]); 9] = [
            (Act::ReadPart(value()), b"\x06\x0e\x02\x00v"),
            (Act::ReadWhole(value()), b"\x06\x0e\x02\x01v"),
            (StreamAct::Export { from: value() }.into(), b"\x06\x0e\x01v"),
            (Act::WriteWhole { packed: value(), adds_data: false }, b"\x0e\x0b\x00\x01v\x00\x00\x00"),
            (Act::WriteWhole { packed: value(), adds_data: true }, b"\x0e\x0b\x00\x01v\x00\x00\x01"),
            (deletion(Some("g".into())).into(), &[15, 7, 0, 1, b'g', 2, 1, 5, 6]),
            (deletion(None).into(), &[15, 5, 1, 2, 1, 5, 6]),
            (
                Act::DeleteIf { expected: value(), is_digest: true, must_match: false },
                b"\x0f\x05\x02\x01v\x01\x00",
            ),
            (CompoundAct::TrackConsumers.into(), &[14, 12]),
        ];
        for (act, bytes) in forms {
            assert_eq!(pack(&act), bytes, "{act:?}");
            assert_eq!(unpack(bytes, "action"), Ok(act));
        }
        let delete = Act::DeleteIfEqual(value());
        assert_eq!(unpack(&pack(&delete), "action"), Ok(delete));
        assert!(unpack::<Act>(&[15, 1, 127], "action").is_err());
    }

    #[test]
    fn only_a_whole_write_that_adds_data_needs_room() {
        for adds_data in [false, true] {
            let act = Act::WriteWhole { packed: Bytes::new(), adds_data };
            assert_eq!((act.is_write(), act.usage().may_grow), (true, adds_data));
        }
        let deletion =
            Act::from(EntryDeletion { group: None, references: References::Keep, ids: Vec::new() });
        assert!(deletion.is_write() && !deletion.usage().may_grow && !deletion.needs_evaluation());
    }
}
