//! Decodes `DUMP` payloads into values.

use bytes::Bytes;

use super::budget::DecodeBudget;
use super::packed::{intset, listpack, ziplist, zipmap};
use super::source::Source;
use super::{BadDump, FOOTER_BYTES, RESTORE_ITEMS_MAX, Read, VERSION, crc64, kind, stream};
use crate::change::Kind;
use crate::decimal::parse_float;
use crate::model::ValuePart;
use crate::operation::Content;
use crate::{RESTORE_MAX_BYTES, Score};

/// Decodes a payload from Redis 7.0 or earlier.
pub fn decode(payload: &Bytes) -> Read<Content> {
    decode_up_to_version(payload, VERSION)
}

/// Decodes a payload with any RDB version. This is safe because later versions only add type codes, and never
/// change the meaning of existing ones.
pub fn decode_any(payload: &Bytes) -> Read<Content> {
    decode_up_to_version(payload, u16::MAX)
}

/// Like [`decode_any`], but for a payload that a client sent. Returns `None` if the uncompressed value is
/// larger than [`RESTORE_MAX_BYTES`], or has more than [`RESTORE_ITEMS_MAX`] strings and numbers.
pub(crate) fn decode_bounded(payload: &Bytes) -> Read<Option<Content>> {
    Ok(read_bounded(payload, |from| read_content(from).map(ValuePart::from))?.map(|part| part.content))
}

/// Runs a decoder within the limits of [`decode_bounded`].
pub(crate) fn read_bounded(
    payload: &[u8],
    read: impl FnOnce(&mut Source<'_>) -> Read<ValuePart>,
) -> Read<Option<ValuePart>> {
    let mut body = body_of(payload, u16::MAX)?;
    let mut from = Source::new(&mut body);
    from.allowance = DecodeBudget::new(RESTORE_MAX_BYTES, RESTORE_ITEMS_MAX);
    match read(&mut from) {
        Err(_) if from.allowance.is_exceeded => Ok(None),
        decoded => Ok(Some(decoded?).filter(|part| part.content.size_bytes() <= RESTORE_MAX_BYTES)),
    }
}

/// Returns the sources of the libraries in a payload of `FUNCTION DUMP`.
pub fn decode_libraries(payload: &[u8]) -> Read<Vec<Bytes>> {
    let (mut body, mut all) = (body_of(payload, u16::MAX)?, Vec::new());
    while let [kind::LIBRARY, rest @ ..] = body {
        body = rest;
        all.push(Source::new(&mut body).text()?);
    }
    if body.is_empty() { Ok(all) } else { Err(BadDump::Content) }
}

pub(crate) fn body_of(payload: &[u8], version_max: u16) -> Read<&[u8]> {
    let length = payload.len().checked_sub(FOOTER_BYTES).ok_or(BadDump::Footer)?;
    let (body, footer) = payload.split_at(length);
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let crc = footer[2..].first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    // As in Redis, a checksum of 0 is not verified.
    if version > version_max || crc != 0 && crc != crc64(0, &payload[..length + 2]) {
        return Err(BadDump::Footer);
    }
    Ok(body)
}

fn decode_up_to_version(payload: &Bytes, version_max: u16) -> Read<Content> {
    read_content(&mut Source::new(&mut body_of(payload, version_max)?))
}

fn read_content(from: &mut Source<'_>) -> Read<Content> {
    let kind = from.byte().map_err(|_| BadDump::Footer)?;
    let content = content(kind, from)?;
    if is_empty(&content) || from.byte().is_ok() { Err(BadDump::Content) } else { Ok(content) }
}

pub(crate) fn is_empty(content: &Content) -> bool {
    !matches!(content, Content::Stream(_)) && content.names_and_values().len() == 0
}

pub(crate) fn content(kind: u8, from: &mut Source<'_>) -> Read<Content> {
    if kind == kind::STRING {
        return Ok(Content::String(from.text()?));
    }
    Kind::all().find_map(|wanted| collection(wanted, kind, from).transpose()).ok_or(BadDump::Content)?
}

/// Decodes a collection if the code `kind` is an encoding of the wanted type, and otherwise reads nothing.
/// The match names every type, so that a new one without an arm does not compile.
fn collection(wanted: Kind, kind: u8, from: &mut Source<'_>) -> Read<Option<Content>> {
    Ok(Some(match (wanted, kind) {
        (Kind::Stream, kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5) => {
            Content::Stream(stream::read(kind, from)?)
        }
        (Kind::List, kind::LIST) => Content::List(from.texts(1)?),
        (Kind::Set, kind::SET) => Content::Set(from.texts(1)?),
        (Kind::Hash, kind::HASH) => Content::Hash(pairs(from.texts(2)?)?),
        (Kind::SortedSet, kind::SORTED_SET | kind::SORTED_SET_TEXT) => {
            let count = from.length()?;
            let mut all = Vec::new();
            for _ in 0..count {
                let member = from.text()?;
                all.push((from.score(kind == kind::SORTED_SET)?, member));
            }
            Content::SortedSet(all)
        }
        (Kind::Set, kind::SET_INTSET) => Content::Set(from.read_packed(intset)?),
        (Kind::Set, kind::SET_LISTPACK) => Content::Set(from.read_packed(listpack)?),
        (Kind::List, kind::LIST_ZIPLIST) => Content::List(from.read_packed(ziplist)?),
        (Kind::Hash, kind::HASH_ZIPMAP) => Content::Hash(from.read_packed(zipmap)?),
        (Kind::Hash, kind::HASH_ZIPLIST) => Content::Hash(pairs(from.read_packed(ziplist)?)?),
        (Kind::Hash, kind::HASH_LISTPACK) => Content::Hash(pairs(from.read_packed(listpack)?)?),
        (Kind::SortedSet, kind::SORTED_SET_ZIPLIST) => sorted_set_of(from.read_packed(ziplist)?)?,
        (Kind::SortedSet, kind::SORTED_SET_LISTPACK) => sorted_set_of(from.read_packed(listpack)?)?,
        (Kind::List, kind::QUICKLIST | kind::QUICKLIST_2) => {
            let count = from.length()?;
            let mut all = Vec::new();
            for _ in 0..count {
                let container = if kind == kind::QUICKLIST_2 { from.length()? } else { 0 };
                let node = from.text()?;
                match (kind, container) {
                    (kind::QUICKLIST, _) => all.extend(ziplist(&node, &mut from.allowance)?),
                    (_, 1) => all.push(node),
                    (_, 2) => all.extend(listpack(&node, &mut from.allowance)?),
                    _ => return Err(BadDump::Content),
                }
            }
            Content::List(all)
        }
        (Kind::List | Kind::Hash | Kind::Set | Kind::SortedSet | Kind::Stream, _) => return Ok(None),
    }))
}

fn pairs(all: Vec<Bytes>) -> Read<Vec<(Bytes, Bytes)>> {
    if all.len().is_multiple_of(2) {
        Ok(all.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
    } else {
        Err(BadDump::Content)
    }
}

/// Builds a sorted set from alternating members and scores.
fn sorted_set_of(all: Vec<Bytes>) -> Read<Content> {
    let score = |text: &Bytes| parse_float(text).map(Score).ok_or(BadDump::Content);
    let all = pairs(all)?.into_iter().map(|(member, text)| Ok((score(&text)?, member)));
    all.collect::<Read<_>>().map(Content::SortedSet)
}
