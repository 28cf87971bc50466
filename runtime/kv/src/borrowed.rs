//! Encodes and decodes a `Get` and its usual replies without owning their bytes. It uses the same format as
//! [`crate::codec`]. A multi-get thus needs no allocation and no reference count for each key.

use bytes::{Buf, BytesMut};
use dkc_base::ids::Namespace;

use crate::writer::{PutFields, put_bytes, put_namespace, put_option_u64};
use crate::{Recache, Record, tag};

/// A [`Record`] that borrows its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Record` describes the fields")]
pub struct RecordRef<'a> {
    pub value: &'a [u8],
    pub flags: u32,
    pub version: u64,
    pub expires_at_ms: Option<u64>,
    pub modified_at_ms: u64,
    pub recache: Recache,
}

impl<'a> From<&'a Record> for RecordRef<'a> {
    #[inline]
    fn from(record: &'a Record) -> RecordRef<'a> {
        let Record { ref value, flags, version, expires_at_ms, modified_at_ms, recache } = *record;
        RecordRef { value, flags, version, expires_at_ms, modified_at_ms, recache }
    }
}

/// Appends a `Read::Get`.
#[inline]
pub fn encode_get(namespace: &Namespace, key: &[u8], out: &mut BytesMut) {
    out.put_u8(tag::GET);
    put_namespace(namespace, out);
    put_bytes(key, out);
}

/// Returns the namespace and the key of a `Read::Get`, or `None` for any other bytes.
#[inline]
pub fn decode_get(command: &[u8]) -> Option<(&[u8], &[u8])> {
    let [tag::GET, length, rest @ ..] = command else { return None };
    let (namespace, key) = rest.split_at_checked(usize::from(*length))?;
    Some((namespace, last_field(key)?))
}

/// Appends a `Reply::Record`, or a `Reply::NotFound` for `None`.
#[inline]
pub fn encode_found(found: Option<RecordRef<'_>>, out: &mut BytesMut) {
    let Some(record) = found else { return out.put_u8(tag::NOT_FOUND) };
    out.reserve(record.value.len() + 40);
    out.put_u8(tag::RECORD);
    out.put_u32(record.flags);
    out.put_u64(record.version);
    put_option_u64(record.expires_at_ms, out);
    out.put_u64(record.recache.with_time(record.modified_at_ms));
    put_bytes(record.value, out);
}

/// Reverses [`encode_found`]. Returns `None` for any other bytes.
#[inline]
pub fn decode_found(reply: &[u8]) -> Option<Option<RecordRef<'_>>> {
    let Some(mut rest) = reply.strip_prefix(&[tag::RECORD]) else {
        return (reply == [tag::NOT_FOUND]).then_some(None);
    };
    let (flags, version) = (rest.try_get_u32().ok()?, rest.try_get_u64().ok()?);
    let expires_at_ms = match rest.try_get_u8().ok()? {
        0 => None,
        1 => Some(rest.try_get_u64().ok()?),
        _ => return None,
    };
    let (modified_at_ms, recache) = Recache::split(rest.try_get_u64().ok()?);
    Some(Some(RecordRef { value: last_field(rest)?, flags, version, expires_at_ms, modified_at_ms, recache }))
}

/// Reads a u32 length, and exactly that many bytes.
#[inline]
fn last_field(bytes: &[u8]) -> Option<&[u8]> {
    let (length, field) = bytes.split_first_chunk()?;
    (u32::from_be_bytes(*length) as usize == field.len()).then_some(field)
}
