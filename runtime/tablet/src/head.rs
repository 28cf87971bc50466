//! Defines the rows of lists, hashes, sets, sorted sets and streams. The key's data row holds the head. The
//! entries are in a [`Tree`] whose root is part of the head. [`marks`] lists the kinds of entries.
//!
//! ```text
//! head     in the data row: u8 format 3, the rest of a record's header, u8 type, u64 id, u64 elements,
//!          u64 bytes, u64 first, u64 auxiliary bytes, u64 next page, u32 length of `rows_from` (0 = none),
//!          `rows_from`, root page
//! page     5 u16 slot, u64 id, 0, u64 number → see `page`
//! garbage  6 u16 slot, u64 id                → nothing: the rows with this id have no head
//!
//! A large string, from state format 8 on (`paged_string`):
//! head     u8 format 2, and the fields above up to `first`; `bytes` is its length
//! page     5 u16 slot, u64 id, 0, u64 number → the bytes of the page
//!
//! Up to state format 6, and until `operations::conversion` has replaced them:
//! head     u8 format 2, and the fields above up to `first`
//! entry    5 u16 slot, u64 id, mark, name    → the value
//! ```
//!
//! A collection's id is the version under which it was created. A collection that is deleted, overwritten,
//! expired or flushed loses only its head. Its other rows become garbage, and each empty batch removes a
//! bounded number of them. A rename moves only the head.
//!
//! *Invariant:* every row of kind 5 belongs to a head, a garbage row or a session (see `sessions`).

use bytes::{Bytes, BytesMut};
use dkc_cluster::ring::SlotId;
use dkc_kv::change::Kind;
use dkc_kv::codec::{BadBytes, PutFields, Reader};

use crate::page::Page;
use crate::rows::{
    FORMAT_HEAD, FORMAT_TREE_HEAD, HEAD_BYTES, KIND_ELEMENT, KIND_GARBAGE, RECORD_HEADER_BYTES, RecordHeader,
    is_head, peek_record,
};
use crate::tree::Tree;

/// A mark is the first byte of the key of a collection's entry, and tells what kind of entry it is. The
/// modules of the types describe the names and values that follow.
pub(crate) mod marks {
    /// Not an entry, but the row of a page.
    pub(crate) const PAGE: u8 = 0;
    /// An element of a list, a field, a member or an entry of a stream. No mark sorts before it.
    pub(crate) const ELEMENT: u8 = b'e';
    /// The index of a sorted set by score.
    pub(crate) const BY_SCORE: u8 = b's';
    /// The order in which the fields of a small hash were added.
    pub(crate) const FIELD_ORDER: u8 = b'o';
    /// The time at which a field expires.
    pub(crate) const FIELD_TIME: u8 = b't';
    /// The index of expiring fields by time.
    pub(crate) const BY_TIME: u8 = b'x';
    /// The ids and counters of a stream as a whole, such as its last id.
    pub(crate) const STATE: u8 = b'f';
    /// A consumer group.
    pub(crate) const GROUP: u8 = b'g';
    /// A consumer of a group.
    pub(crate) const CONSUMER: u8 = b'h';
    /// The index of a stream's pending entries by consumer. Only streams that are stored as trees have it.
    pub(crate) const BY_CONSUMER: u8 = b'i';
    /// A stream entry that was delivered to a consumer and not yet acknowledged.
    pub(crate) const PENDING: u8 = b'p';
    /// The ids of a stream in reverse order. Trees do not have it.
    pub(crate) const REVERSED: u8 = b'r';

    /// Whether entries with this mark are counted in `Contents::auxiliary_bytes`. The others are elements,
    /// which `Head::bytes` counts, or are small and occur once in a collection.
    pub(crate) fn is_auxiliary(mark: u8) -> bool {
        !matches!(mark, ELEMENT | FIELD_ORDER | STATE)
    }
}

/// The length of the prefix that all rows of a collection share: kind, slot and id.
pub(crate) const PREFIX_BYTES: usize = 1 + 2 + 8;

/// The position of a new list's first element. It is in the middle of the range, so that the list can grow at
/// both ends.
pub(crate) const LIST_MIDDLE: u64 = 1 << 63;
/// The value of `Head::first` in a hash without expiring fields.
pub(crate) const NO_FIELD_EXPIRES: u64 = LIST_MIDDLE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CollectionKind {
    List = 1,
    Hash = 2,
    Set = 3,
    SortedSet = 4,
    Stream = 5,
    /// Commands treat it as a string, but its rows are managed like a collection's.
    PagedString = 6,
}

impl CollectionKind {
    pub(crate) fn of(kind: Kind) -> CollectionKind {
        match kind {
            Kind::List => CollectionKind::List,
            Kind::Hash => CollectionKind::Hash,
            Kind::Set => CollectionKind::Set,
            Kind::SortedSet => CollectionKind::SortedSet,
            Kind::Stream => CollectionKind::Stream,
        }
    }

    /// Returns the matching [`Kind`], or `None` for a paged string.
    pub(crate) fn model_kind(self) -> Option<Kind> {
        match self {
            CollectionKind::List => Some(Kind::List),
            CollectionKind::Hash => Some(Kind::Hash),
            CollectionKind::Set => Some(Kind::Set),
            CollectionKind::SortedSet => Some(Kind::SortedSet),
            CollectionKind::Stream => Some(Kind::Stream),
            CollectionKind::PagedString => None,
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            CollectionKind::List => "list",
            CollectionKind::Hash => "hash",
            CollectionKind::Set => "set",
            CollectionKind::SortedSet => "zset",
            CollectionKind::Stream => "stream",
            CollectionKind::PagedString => "string",
        }
    }
}

/// The metadata of a collection or paged string, stored in the key's data row in place of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Head {
    pub kind: CollectionKind,
    pub id: u64,
    pub elements: u64,
    /// The size of the names and values of the elements.
    pub bytes: u64,
    /// In a list, the position of the first element. In a hash, a time before which no field expires.
    pub first: u64,
    /// `None` for a collection that has a row for each entry, and for a paged string.
    pub contents: Option<Contents>,
}

/// The part of a head that describes the tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    pub tree: Tree,
    /// The size of indexes, expiry times, consumers and pending entries. It counts against quotas.
    pub auxiliary_bytes: u64,
    /// While the collection is converted to a tree, its entries from this key on still have rows of their
    /// own. `None` once all are in the tree.
    pub rows_from: Option<Bytes>,
}

/// Returns the time of a data row's expiry row: the earliest time at which the key or one of its fields may
/// expire.
pub(crate) fn due_ms(value: &[u8]) -> Result<Option<u64>, BadBytes> {
    let (_, expires_at_ms, _) = peek_record(value)?;
    let head = Head::peek(value)?;
    Ok(expires_at_ms.into_iter().chain(head.and_then(|head| head.fields_due_ms())).min())
}

impl Head {
    pub(crate) fn fields_due_ms(&self) -> Option<u64> {
        (self.kind == CollectionKind::Hash && self.first != NO_FIELD_EXPIRES).then_some(self.first)
    }

    pub(crate) fn is_string(&self) -> bool {
        self.kind == CollectionKind::PagedString
    }

    /// Whether some of the collection's entries still have rows of their own and must be moved into a tree.
    pub(crate) fn has_entry_rows(&self) -> bool {
        !self.is_string() && self.contents.as_ref().is_none_or(|contents| contents.rows_from.is_some())
    }

    /// Whether the collection has no row besides its head.
    pub(crate) fn is_single_row(&self) -> bool {
        !self.has_entry_rows() && self.contents.as_ref().is_some_and(|contents| contents.tree.root.is_leaf())
    }

    /// The size that counts against quotas.
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.bytes + self.contents.as_ref().map_or(0, |contents| contents.auxiliary_bytes)
    }

    /// Updates the counts after an element was added, replaced or removed, given the lengths of its values.
    pub(crate) fn count(&mut self, name_bytes: usize, old: Option<usize>, new: Option<usize>) {
        let bytes = |value_bytes: Option<usize>| value_bytes.map_or(0, |bytes| (name_bytes + bytes) as u64);
        self.elements = self.elements + u64::from(new.is_some()) - u64::from(old.is_some());
        self.bytes = self.bytes + bytes(new) - bytes(old);
    }

    /// The size of the head's data row.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let tree_bytes = self.contents.as_ref().map_or(0, |contents| {
            8 + 8 + 4 + contents.rows_from.as_ref().map_or(0, Bytes::len) + contents.tree.root.bytes().len()
        });
        RECORD_HEADER_BYTES + HEAD_BYTES + tree_bytes
    }

    pub(crate) fn encode(&self, header: &RecordHeader) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_bytes());
        out.put_u8(if self.contents.is_some() { FORMAT_TREE_HEAD } else { FORMAT_HEAD });
        header.encode(&mut out);
        out.put_u8(self.kind as u8);
        out.put_u64(self.id);
        out.put_u64(self.elements);
        out.put_u64(self.bytes);
        out.put_u64(self.first);
        if let Some(Contents { tree, auxiliary_bytes, rows_from }) = &self.contents {
            let rows_from = rows_from.as_deref().unwrap_or_default();
            out.put_u64(*auxiliary_bytes);
            out.put_u64(tree.next_page);
            out.put_u32(rows_from.len() as u32);
            out.put_slice(rows_from);
            out.put_slice(tree.root.bytes());
        }
        out.freeze()
    }

    /// Decodes the head in a data row's value. Returns `None` if the row holds a whole string.
    pub(crate) fn of_row(value: &Bytes) -> Result<Option<Head>, BadBytes> {
        if !is_head(value) {
            return Ok(None);
        }
        let rest = value.slice(RECORD_HEADER_BYTES.min(value.len())..);
        let mut reader = Reader::new(&rest, "head row");
        let kind = match reader.u8()? {
            1 => CollectionKind::List,
            2 => CollectionKind::Hash,
            3 => CollectionKind::Set,
            4 => CollectionKind::SortedSet,
            5 => CollectionKind::Stream,
            6 => CollectionKind::PagedString,
            _ => return Err(reader.bad("no such type")),
        };
        let (id, elements, bytes, first) = (reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?);
        let mut contents = None;
        if value[0] == FORMAT_TREE_HEAD {
            let (auxiliary_bytes, next_page) = (reader.u64()?, reader.u64()?);
            let rows_from = Some(reader.bytes()?).filter(|key| !key.is_empty());
            let tree = Tree { root: Page::decode(reader.rest())?, next_page };
            contents = Some(Contents { tree, auxiliary_bytes, rows_from });
        } else {
            reader.end()?;
        }
        Ok(Some(Head { kind, id, elements, bytes, first, contents }))
    }

    /// Like `of_row`, but for a value borrowed from a scan. A plain string is not copied.
    pub(crate) fn peek(value: &[u8]) -> Result<Option<Head>, BadBytes> {
        if is_head(value) { Head::of_row(&Bytes::copy_from_slice(value)) } else { Ok(None) }
    }
}

/// Returns the prefix that all element rows of a collection share.
pub(crate) fn element_prefix(slot: SlotId, id: u64) -> [u8; PREFIX_BYTES] {
    prefix(KIND_ELEMENT, slot, id)
}

pub(crate) fn garbage_row(slot: SlotId, id: u64) -> Vec<u8> {
    prefix(KIND_GARBAGE, slot, id).to_vec()
}

fn prefix(kind: u8, slot: SlotId, id: u64) -> [u8; PREFIX_BYTES] {
    let mut row = [kind; PREFIX_BYTES];
    row[1..3].copy_from_slice(&slot.0.to_be_bytes());
    row[3..].copy_from_slice(&id.to_be_bytes());
    row
}

/// Returns the slot of a data row.
pub(crate) fn slot_of_row(row: &[u8]) -> SlotId {
    SlotId(row.get(1..).and_then(<[u8]>::first_chunk::<2>).map_or(0, |slot| u16::from_be_bytes(*slot)))
}

/// Encodes a score as eight bytes that sort in numeric order. -0 and 0 get the same bytes.
pub(crate) fn encode_score(score: f64) -> [u8; 8] {
    let bits = (score + 0.0).to_bits();
    let flipped = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    flipped.to_be_bytes()
}
