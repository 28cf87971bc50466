//! Defines the changes that the change feed carries to continuous backups, standby clusters and `data watch`.
//!
//! A change describes the result of a write, not its command. It therefore has the same effect in any cluster
//! and at any time. A string or a small collection is sent whole. Of a large collection, only the changed
//! elements are sent.
//!
//! *Invariant:* backups and logs store these types with postcard, so they only gain variants at the end.

mod key_value;
mod swaps;

use bytes::Bytes;
use dkc_base::ids::Namespace;
pub use key_value::{KeyValue, Mismatch};
use serde::de::value::{Error, StrDeserializer, U32Deserializer};
use serde::{Deserialize, Serialize};
pub use swaps::Swaps;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::operation::stream::{StreamId, StreamPart};
use crate::reader::pack;
use crate::{Key, Recache, Score};

/// The elements of a collection are divided into edits of about this size.
pub const EDIT_BYTES: usize = 256 * 1024;

/// The index with which [`KeyValue`] appends to a list of unknown length. The feed never contains it.
pub(crate) const LIST_END: u64 = u64::MAX;

/// A message shows at most this many bytes of a key.
const KEY_SHOWN_BYTES: usize = 200;

/// The way in which a consumer wants the changes of large keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeForm {
    /// The place of a removed variant, because postcard encodes a variant by its position.
    Unused,
    /// A renamed key arrives as a copy, because the consumer may not have its value. If the server has no
    /// such copy, it sends the compact form.
    Full,
    /// The consumer has all keys, so a renamed key arrives as an [`Edit::Swap`].
    Compact,
}

/// An inclusive range of hash slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Slots {
    /// The lowest slot.
    pub first: u16,
    /// The highest slot.
    pub last: u16,
}

impl Slots {
    /// Returns whether the slot is in the range.
    pub fn contains(self, slot: u16) -> bool {
        (self.first..=self.last).contains(&slot)
    }

    /// Returns whether every slot of `other` is in the range.
    pub fn covers(self, other: Slots) -> bool {
        self.first <= other.first && other.last <= self.last
    }

    /// Returns the slots that are in both ranges.
    pub fn common(self, other: Slots) -> Option<Slots> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(Slots { first, last })
    }
}

/// One change of a cluster's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A key was written or removed.
    Key(Key, Edit),
    /// All keys of a namespace in these slots were removed.
    Flush(Namespace, Slots),
}

/// The change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// The key was deleted, has expired or was evicted.
    Delete,
    /// The key now holds this string.
    String(Attributes, Bytes),
    /// Parts of a large string were overwritten.
    StringParts {
        /// The string's new attributes.
        attributes: Attributes,
        /// The string's new length. It grows by zero bytes.
        length: u64,
        /// The offset and the bytes of each part.
        parts: Vec<(u64, Bytes)>,
    },
    /// Elements of a collection have changed.
    Collection {
        /// The collection's type.
        kind: Kind,
        /// Whether the collection starts empty and replaces any earlier value of the key.
        is_new: bool,
        /// The key's expiry time, in milliseconds since the Unix epoch.
        expires_at_ms: Option<u64>,
        /// The changes, in an order in which the collection never becomes empty.
        elements: Vec<Element>,
    },
    /// The key and this other key of its namespace and slot have exchanged their values, of which one may be
    /// absent. A rename of a large key is a swap, followed by an edit of the new key and a deletion of the
    /// old one. Unlike a move, a swap can also describe renames that form a cycle.
    Swap(Bytes),
    /// The key has changed by about this many bytes, which the feed had no room for. This is a gap for every
    /// consumer that needs the key.
    TooLarge(u64),
}

/// The properties of a key besides its value. A collection has only an expiry time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The flags of a memcached client.
    pub flags: u32,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// The state of memcached's meta commands.
    pub recache: Recache,
}

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the variants are the types of Redis")]
pub enum Kind {
    List,
    Hash,
    Set,
    #[serde(alias = "zset")]
    SortedSet,
    Stream,
}

// Serde derives both lookups, so they cannot miss a new type.
impl Kind {
    /// Parses the name of a type in a JSON record or in the reply to `TYPE`.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::deserialize(StrDeserializer::<Error>::new(name)).ok()
    }

    pub(crate) fn all() -> impl Iterator<Item = Kind> {
        (0..).map_while(|index| Kind::deserialize(U32Deserializer::<Error>::new(index)).ok())
    }
}

/// The change of one element of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Element {
    /// Inserts a value into a list, so that it has this index.
    Insert(u64, Bytes),
    /// Removes a range from a list. The fields are its first index and its length.
    RemoveRange(u64, u64),
    /// Sets a field of a hash to a value. The field keeps its expiry time.
    Field(Bytes, Bytes),
    /// Sets or clears the expiry time of a field.
    FieldExpiry(Bytes, Option<u64>),
    /// Adds a member to a set.
    Member(Bytes),
    /// Sets the score of a member of a sorted set.
    Scored(Bytes, Score),
    /// Removes a field or a member.
    Remove(Bytes),
    /// Adds or replaces a part of a stream.
    StreamPart(StreamPart<Bytes>),
    /// Removes a part of a stream.
    RemoveStreamPart(StreamPartId),
}

/// Identifies a [`StreamPart`] within its stream. The parts of an export have the same order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StreamPartId {
    /// The entry with this id.
    Entry(StreamId),
    /// The stream's counters.
    State,
    /// The consumer group with this name.
    Group(Bytes),
    /// A group and one of its consumers.
    Consumer(Bytes, Bytes),
    /// A group and one of its pending entries.
    Pending(Bytes, StreamId),
}

impl StreamPartId {
    /// Returns the id of a part.
    pub fn of(part: &StreamPart<Bytes>) -> StreamPartId {
        match part {
            StreamPart::Entry { id, .. } => StreamPartId::Entry(*id),
            StreamPart::State { .. } => StreamPartId::State,
            StreamPart::Group { group, .. } => StreamPartId::Group(group.clone()),
            StreamPart::Consumer { group, consumer, .. } => {
                StreamPartId::Consumer(group.clone(), consumer.clone())
            }
            StreamPart::Pending { group, id, .. } => StreamPartId::Pending(group.clone(), *id),
        }
    }
}

/// Returns the number of bytes that [`pack`] produces for a value.
pub fn packed_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or(0)
}

/// Divides items into one or more groups of at most `bytes_max`. A larger item gets a group of its own.
pub fn group_by_size<T>(
    items: impl IntoIterator<Item = T>,
    bytes_max: usize,
    bytes_of: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let (mut groups, mut group, mut bytes) = (Vec::new(), Vec::new(), 0);
    for item in items {
        let more = bytes_of(&item);
        if bytes + more > bytes_max && !group.is_empty() {
            groups.push(std::mem::take(&mut group));
            bytes = 0;
        }
        bytes += more;
        group.push(item);
    }
    groups.push(group);
    groups
}

impl Edit {
    /// Divides the changed elements of a collection into one or more edits of about [`EDIT_BYTES`].
    pub fn of_elements(
        kind: Kind,
        is_new: bool,
        expires_at_ms: Option<u64>,
        elements: impl IntoIterator<Item = Element>,
    ) -> Vec<Edit> {
        let pieces = group_by_size(elements, EDIT_BYTES, packed_bytes);
        let edit = |(number, elements)| Edit::Collection {
            kind,
            is_new: is_new && number == 0,
            expires_at_ms,
            elements,
        };
        pieces.into_iter().enumerate().map(edit).collect()
    }

    /// Returns edits that create a string from parts of at most `part_bytes`. They share its memory. Only
    /// the last has the attributes, so that the string cannot expire before it is complete.
    pub fn of_string_parts(attributes: Attributes, value: &Bytes, part_bytes: usize) -> Vec<Edit> {
        let length = value.len() as u64;
        let part = |(number, part): (usize, &[u8])| Edit::StringParts {
            attributes: Attributes::default(),
            length,
            parts: vec![((number * part_bytes) as u64, value.slice_ref(part))],
        };
        let mut edits = vec![Edit::String(Attributes::default(), Bytes::new())];
        edits.extend(value.chunks(part_bytes).enumerate().map(part));
        edits.push(Edit::StringParts { attributes, length, parts: Vec::new() });
        edits
    }

    /// Returns a digest of an edit that copies a key or a part of it. The wrapping sum over all edits of a
    /// key does not depend on how its elements were divided among them.
    pub fn digest(&self, key: &Key) -> u64 {
        let seed = key.fingerprint();
        let hash = |packed: Bytes| xxh3_64_with_seed(&packed, seed);
        let Edit::Collection { kind, is_new, expires_at_ms, elements } = self else {
            return hash(pack(self));
        };
        let head = if *is_new { hash(pack(&(kind, expires_at_ms))) } else { 0 };
        elements.iter().fold(head, |sum, element| sum.wrapping_add(hash(pack(element))))
    }
}

impl Change {
    /// Returns the namespace that has changed.
    pub fn namespace(&self) -> &Namespace {
        match self {
            Change::Key(key, _) => &key.namespace,
            Change::Flush(namespace, _) => namespace,
        }
    }

    /// Returns whether this is an [`Edit::Swap`].
    pub fn is_swap(&self) -> bool {
        matches!(self, Change::Key(_, Edit::Swap(_)))
    }

    /// Returns why this change is a gap for a consumer of this form, if it is one.
    pub fn gap_cause(&self, form: ChangeForm) -> Option<String> {
        let (key, text) = match self {
            Change::Key(key, Edit::TooLarge(bytes)) => (key, format!("got {bytes} bytes at once")),
            Change::Key(key, Edit::Swap(_)) if form != ChangeForm::Compact => {
                (key, "got a large value by a rename".to_owned())
            }
            _ => return None,
        };
        let shown = String::from_utf8_lossy(&key.bytes[..key.bytes.len().min(KEY_SHOWN_BYTES)]);
        Some(format!(
            "key {shown:?} in namespace {} {text}, and the change feed had no room for that; raise \
             feed_buffer_bytes to more than twice the key's size",
            key.namespace
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_keep_the_bytes_that_backups_have_stored() {
        let key = Key { namespace: "n".parse().unwrap(), bytes: "k".into() };
        let attributes = Attributes { flags: 2, expires_at_ms: Some(3), recache: Recache::default() };
        let name = || Bytes::from("f");
        let elements = vec![
            Element::Insert(1, name()),
            Element::RemoveRange(2, 3),
            Element::Field(name(), "v".into()),
            Element::FieldExpiry(name(), None),
            Element::Member(name()),
            Element::Remove(name()),
            Element::RemoveStreamPart(StreamPartId::Group(name())),
        ];
        let check =
            |change: Change, want: &str| assert_eq!(hex::encode(pack(&change)), want.replace(' ', ""));
        check(Change::Flush(key.namespace.clone(), Slots { first: 1, last: 2 }), "01 016e 01 02");
        let check =
            |edit: Edit, want: &str| check(Change::Key(key.clone(), edit), &format!("00 016e 016b {want}"));
        check(Edit::Delete, "00");
        check(Edit::Swap(name()), "04 0166");
        check(Edit::TooLarge(9), "05 09");
        check(Edit::String(attributes, "v".into()), "01 02 0103 0000 0176");
        check(
            Edit::StringParts { attributes, length: 9, parts: vec![(4, name())] },
            "02 02 0103 0000 09 01 04 0166",
        );
        check(
            Edit::Collection { kind: Kind::Stream, is_new: true, expires_at_ms: None, elements },
            "03 04 01 00 07 00010166 010203 0201660176 03016600 040166 060166 08020166",
        );
    }

    #[test]
    fn the_digest_of_a_key_does_not_depend_on_its_pieces() {
        let key = Key { namespace: Namespace::default(), bytes: "k".into() };
        let members = || (0..100_000).map(|number| Element::Member(number.to_string().into()));
        let pieces = Edit::of_elements(Kind::Set, true, None, members());
        assert!(pieces.len() > 1);
        let sum = pieces.iter().fold(0, |sum: u64, edit| sum.wrapping_add(edit.digest(&key)));
        let full_copy = |expires_at_ms| Edit::Collection {
            kind: Kind::Set,
            is_new: true,
            expires_at_ms,
            elements: members().collect(),
        };
        assert_eq!(sum, full_copy(None).digest(&key));
        assert_ne!(sum, full_copy(Some(1)).digest(&key));
    }
}
