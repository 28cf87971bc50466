//! Lets the released enum [`Act`] hold any [`AddedAct`].
//!
//! In requests, logs and rows, such an action is a variant of its own, which no release up to 0.4.0 decodes.
//! In memory it is a [`CompoundAct::ReadStreams`] without streams, which only this file knows:
//!
//! ```text
//! others   the action's further keys, and then the packed action
//! count    `MARK`, and the action's usage, so that routing need not unpack it
//! ```
//!
//! *Invariant:* only this file creates that form. Decoding refuses it, so a packed action is always valid.

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Capability;
use crate::channels::Message;
use crate::codec::{pack, unpack};
use crate::operation::usage::Usage;
use crate::operation::{
    Act, AddedAct, CompoundAct, FieldAct, GeoAct, HashAct, HyperLogLogAct, KeyAct, ListAct, NamespaceAct,
    Script, SetAct, Sort, SortedSetAct, StreamAct, StringAct,
};

const MARK: u64 = 1 << 63;
/// The position of the action's capability in [`Capability::ALL`].
const CAPABILITY: u64 = 0xff;
const IS_WRITE: u64 = 1 << 8;
const MAY_GROW: u64 = 1 << 9;
const IS_COMPOSED: u64 = 1 << 10;

/// An [`AddedAct`] inside an [`Act`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedAct<'a> {
    packed: &'a Bytes,
    other_keys: &'a [Bytes],
    bits: u64,
}

impl<'a> PackedAct<'a> {
    pub(super) fn of(act: &'a CompoundAct) -> Option<PackedAct<'a>> {
        let CompoundAct::ReadStreams { others, starts, count } = act else { return None };
        let (packed, other_keys) = others.split_last().filter(|_| starts.is_empty() && count & MARK != 0)?;
        Some(PackedAct { packed, other_keys, bits: *count })
    }

    /// Returns the action.
    pub fn unpack(self) -> AddedAct {
        unpack(self.packed, "added action").expect("this program has packed it")
    }

    pub(super) fn usage(self) -> Usage<'a> {
        let mut usage = Usage::read(Capability::ALL[(self.bits & CAPABILITY) as usize]);
        (usage.is_write, usage.may_grow) = (self.bits & IS_WRITE != 0, self.bits & MAY_GROW != 0);
        usage.is_composed = self.bits & IS_COMPOSED != 0;
        usage.with_keys(self.other_keys)
    }
}

impl From<AddedAct> for Act {
    fn from(act: AddedAct) -> Act {
        let usage = act.usage();
        let flags =
            [(usage.is_write, IS_WRITE), (usage.may_grow, MAY_GROW), (usage.is_composed, IS_COMPOSED)];
        let flags: u64 = flags.into_iter().filter_map(|(is_set, bit)| is_set.then_some(bit)).sum();
        let count = MARK | flags | usage.capability as u64;
        let others = usage.other_keys().cloned().chain([pack(&act)]).collect();
        CompoundAct::ReadStreams { others, starts: Vec::new(), count }.into()
    }
}

/// Encodes [`Act`] as if it had one more variant. The arguments are its variants before `Compound`, in order.
macro_rules! encode_acts {
    ($($variant:ident($($field:ident: $type:ty),*),)*) => {
        #[derive(Serialize)]
        #[serde(rename = "Act")]
        enum Borrowed<'a> {
            $($variant($(&'a $type),*),)*
            Compound(&'a CompoundAct),
            Added(&'a Bytes),
        }

        #[derive(Deserialize)]
        #[serde(rename = "Act")]
        enum Owned {
            $($variant($($type),*),)*
            Compound(Box<CompoundAct>),
            Added(Bytes),
        }

        impl Serialize for Act {
            #[inline]
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let borrowed = match self {
                    $(Act::$variant($($field),*) => Borrowed::$variant($($field),*),)*
                    Act::Compound(act) => match PackedAct::of(act) {
                        Some(added) => Borrowed::Added(added.packed),
                        None => Borrowed::Compound(act),
                    },
                };
                borrowed.serialize(to)
            }
        }

        impl<'de> Deserialize<'de> for Act {
            #[inline]
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Act, D::Error> {
                let act = match Owned::deserialize(from)? {
                    $(Owned::$variant($($field),*) => Some(Act::$variant($($field),*)),)*
                    Owned::Compound(act) => PackedAct::of(&act).is_none().then_some(Act::Compound(act)),
                    Owned::Added(packed) => decode_added(&packed),
                };
                act.ok_or_else(|| D::Error::custom("the action is unknown here"))
            }
        }
    };
}

fn decode_added(packed: &[u8]) -> Option<Act> {
    unpack::<AddedAct>(packed, "added action").ok().map(Act::from)
}

encode_acts! {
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::ActKind;
    use crate::operation::References;
    use crate::operation::stream::StreamId;
    use crate::{Operation, Operations};

    fn added() -> AddedAct {
        AddedAct::AcknowledgeAndDelete("g".into(), References::Wait, vec![StreamId(5, 6)])
    }

    #[test]
    fn an_added_action_has_its_own_variant_and_tag_in_the_encoding() {
        let act = Act::from(added());
        assert_eq!(pack(&act), [15, 7, 0, 1, b'g', 2, 1, 5, 6][..]);
        assert_eq!(unpack(&pack(&act), "action"), Ok(act.clone()));
        assert!(matches!(act.kind(), ActKind::Added(packed) if packed.unpack() == added()));
        assert_eq!(pack(&Act::from(CompoundAct::TrackConsumers)), [14, 12][..]);
        assert_eq!(pack(&Act::Namespace(NamespaceAct::Flush))[0], 13);
    }

    #[test]
    fn an_added_action_has_its_own_usage() {
        let operation = Operation { key: "k".into(), act: added().into() };
        assert_eq!(Vec::from_iter(operation.keys()), ["k"]);
        assert!(operation.act.is_write() && !operation.act.is_composed() && operation.split().is_none());
        for namespace in ["app", "app.settings"] {
            let command = Operations::one(namespace.parse().unwrap(), operation.clone()).into_command();
            let crate::Command::Write(write) = command else { panic!("a read") };
            assert!(write.only_frees() && !write.needs_evaluation());
            assert_eq!(write.capability(), Capability::ConditionalDeletes);
        }
    }

    #[test]
    fn an_unknown_tag_and_the_form_in_memory_are_refused() {
        assert!(unpack::<Act>(&[15, 1, 127], "action").is_err());
        let Act::Compound(in_memory) = Act::from(added()) else { panic!("no carrier") };
        assert!(unpack::<Act>(&[&[14], &pack(&in_memory)[..]].concat(), "action").is_err());
    }
}
