//! Lists, hashes, sets, sorted sets and streams as rows. The key's row holds the head; each element has its
//! own row.
//!
//! ```text
//! head     in the data row: format 2, u32 flags, u64 version, u64 expires_at_ms, u64 modified_at_ms as a record has them,
//!          then u8 type, u64 incarnation, u64 elements, u64 bytes, u64 position of a list's first element,
//!          or a time before which no field of a hash expires
//! element  5 u16 slot, u64 incarnation, then by type
//!            list        'e' u64 position         → the element
//!            hash        'e' field                → the value
//!            set         'e' member               → nothing
//!            sorted set  'e' member               → the bits of the score
//!                        's' score in order, member → nothing
//!            stream      see `operations::stream::rows`
//! garbage  6 u16 slot, u64 incarnation            → nothing: its elements have no head any more
//! ```
//!
//! The incarnation is the version under which the collection was made. A collection that is deleted,
//! overwritten, expired or flushed loses its head in one row; its elements become garbage and are removed
//! later, a bounded number with each empty batch. A rename moves the head alone.
//!
//! *Invariant:* every element row belongs to a head or to a garbage row, never to both; `elements` counts the
//! rows `e`.

use bytes::{BufMut, Bytes, BytesMut};

use super::rows::{FORMAT_HEAD, HEAD_BYTES, KIND_ELEMENT, KIND_GARBAGE, RecordHeader, peek_record};
use crate::kv::codec::{BadBytes, Reader};
use crate::ring::SlotId;

/// Kind, slot, incarnation.
pub const PREFIX_BYTES: usize = 1 + 2 + 8;

/// Lists begin in the middle, so that they grow both ways.
pub const LIST_MIDDLE: u64 = 1 << 63;
/// As `Head::first` of a hash.
pub const NO_FIELD_EXPIRES: u64 = LIST_MIDDLE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectionKind {
    List = 1,
    Hash = 2,
    Set = 3,
    SortedSet = 4,
    Stream = 5,
}

impl CollectionKind {
    pub fn word(self) -> &'static str {
        match self {
            CollectionKind::List => "list",
            CollectionKind::Hash => "hash",
            CollectionKind::Set => "set",
            CollectionKind::SortedSet => "zset",
            CollectionKind::Stream => "stream",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    pub kind: CollectionKind,
    pub incarnation: u64,
    pub elements: u64,
    /// Keys and values of the rows `e`, without the prefix before the element.
    pub bytes: u64,
    pub first: u64,
}

/// The time of a data row's expiry row: when the key expires, or one of its fields may.
pub fn due_ms(value: &[u8]) -> Result<Option<u64>, BadBytes> {
    let (_, expires_at_ms, _) = peek_record(value)?;
    let head = value.last_chunk::<HEAD_BYTES>().filter(|_| value[0] == FORMAT_HEAD);
    let head = head.map(|head| Head::decode(&Bytes::copy_from_slice(head))).transpose()?;
    Ok(expires_at_ms.into_iter().chain(head.and_then(|head| head.fields_due_ms())).min())
}

impl Head {
    pub fn fields_due_ms(&self) -> Option<u64> {
        (self.kind == CollectionKind::Hash && self.first != NO_FIELD_EXPIRES).then_some(self.first)
    }

    pub fn encode(&self, header: &RecordHeader) -> Bytes {
        let mut out = BytesMut::with_capacity(29 + HEAD_BYTES);
        out.put_u8(FORMAT_HEAD);
        header.encode(&mut out);
        out.put_u8(self.kind as u8);
        out.put_u64(self.incarnation);
        out.put_u64(self.elements);
        out.put_u64(self.bytes);
        out.put_u64(self.first);
        out.freeze()
    }

    /// The part after the header.
    pub fn decode(bytes: &Bytes) -> Result<Head, BadBytes> {
        let mut reader = Reader::new(bytes, "head row");
        let kind = match reader.u8()? {
            1 => CollectionKind::List,
            2 => CollectionKind::Hash,
            3 => CollectionKind::Set,
            4 => CollectionKind::SortedSet,
            5 => CollectionKind::Stream,
            _ => return Err(reader.bad("no such type")),
        };
        let head = Head {
            kind,
            incarnation: reader.u64()?,
            elements: reader.u64()?,
            bytes: reader.u64()?,
            first: reader.u64()?,
        };
        reader.end()?;
        Ok(head)
    }
}

/// What all element rows of a collection begin with.
pub fn element_prefix(slot: SlotId, incarnation: u64) -> Vec<u8> {
    prefix(KIND_ELEMENT, slot, incarnation)
}

pub fn garbage_row(slot: SlotId, incarnation: u64) -> Vec<u8> {
    prefix(KIND_GARBAGE, slot, incarnation)
}

fn prefix(kind: u8, slot: SlotId, incarnation: u64) -> Vec<u8> {
    let mut row = Vec::with_capacity(PREFIX_BYTES + 32);
    row.push(kind);
    row.extend_from_slice(&slot.0.to_be_bytes());
    row.extend_from_slice(&incarnation.to_be_bytes());
    row
}

/// The slot in a data row.
pub fn slot_of_row(row: &[u8]) -> SlotId {
    SlotId(row.get(1..).and_then(<[u8]>::first_chunk::<2>).map_or(0, |slot| u16::from_be_bytes(*slot)))
}

/// A score as eight bytes in whose order the scores are.
pub fn ordered(score: f64) -> [u8; 8] {
    let bits = (score + 0.0).to_bits();
    let flipped = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    flipped.to_be_bytes()
}
