//! Encodes values as `DUMP` payloads.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::packed::to_listpack;
use super::{VERSION, VERSION_OLDEST, crc64, kind};
use crate::operation::Content;
use crate::operation::stream::{StreamId, StreamPart};

/// Encodes a value with the RDB version of Redis 7.0.
pub fn encode(content: &Content) -> Bytes {
    encode_as(content, VERSION)
}

/// Encodes a value with an old RDB version, so that older servers accept it too. Streams still need Redis
/// 7.0.
pub fn encode_any(content: &Content) -> Bytes {
    encode_as(content, VERSION_OLDEST)
}

fn encode_as(content: &Content, version: u16) -> Bytes {
    let mut out = BytesMut::new();
    put_content(content, &mut out);
    with_footer(out, if matches!(content, Content::Stream(_)) { VERSION } else { version })
}

/// Appends the type code of a value, and the value.
pub(crate) fn put_content(content: &Content, out: &mut BytesMut) {
    match content {
        Content::String(text) => {
            out.put_u8(kind::STRING);
            put_text(text, out);
        }
        Content::Stream(parts) => put_stream(parts, out),
        Content::List(all) => put_texts(kind::LIST, all, out),
        Content::Set(all) => put_texts(kind::SET, all, out),
        Content::Hash(pairs) => {
            out.put_u8(kind::HASH);
            put_length(pairs.len(), out);
            for (field, value) in pairs {
                put_text(field, out);
                put_text(value, out);
            }
        }
        Content::SortedSet(all) => {
            out.put_u8(kind::SORTED_SET);
            put_length(all.len(), out);
            for (score, member) in all {
                put_text(member, out);
                out.put_f64_le(score.0);
            }
        }
    }
}

/// Encodes library sources as a payload of `FUNCTION DUMP`.
pub fn encode_libraries<'s>(sources: impl Iterator<Item = &'s str>) -> Bytes {
    let mut out = BytesMut::new();
    for source in sources {
        out.put_u8(kind::LIBRARY);
        put_text(source.as_bytes(), &mut out);
    }
    with_footer(out, VERSION)
}

#[derive(Default)]
struct Group<'p> {
    progress: [u64; 3],
    /// The delivery time and delivery count of each pending entry.
    pending: BTreeMap<StreamId, (u64, u64)>,
    /// The time at which each consumer was last seen, and its pending entries.
    consumers: BTreeMap<&'p Bytes, (u64, Vec<StreamId>)>,
}

/// Writes a stream, with a separate node for each entry. `stream.rs` describes the layout.
fn put_stream(parts: &[StreamPart<Bytes>], out: &mut BytesMut) {
    let (mut entries, mut state, mut groups) =
        (Vec::new(), Default::default(), BTreeMap::<_, Group<'_>>::new());
    for part in parts {
        match part {
            StreamPart::Entry { id, fields } => entries.push((*id, fields)),
            StreamPart::State { last, added, deleted_max } => state = (*last, *added, *deleted_max),
            StreamPart::Group { group, last, entries_read } => {
                groups.entry(group).or_default().progress = [last.0, last.1, entries_read.unwrap_or(u64::MAX)]
            }
            StreamPart::Consumer { group, consumer, seen_ms } => {
                groups.entry(group).or_default().consumers.entry(consumer).or_default().0 = *seen_ms
            }
            StreamPart::Pending { group, consumer, id, delivered_ms, deliveries } => {
                let group = groups.entry(group).or_default();
                group.pending.insert(*id, (*delivered_ms, *deliveries));
                group.consumers.entry(consumer).or_default().1.push(*id);
            }
        }
    }
    let put_numbers =
        |all: &[u64], out: &mut BytesMut| all.iter().for_each(|number| put_length(*number as usize, out));
    out.put_u8(kind::STREAM_2);
    put_length(entries.len(), out);
    entries.iter().for_each(|(id, fields)| put_stream_node(*id, fields, out));
    let ((last, added, deleted), first) = (state, entries.first().map_or(StreamId::MIN, |(id, _)| *id));
    put_numbers(
        &[
            entries.len() as u64,
            last.0,
            last.1,
            first.0,
            first.1,
            deleted.0,
            deleted.1,
            added,
            groups.len() as u64,
        ],
        out,
    );
    for (name, group) in groups {
        put_text(name, out);
        put_numbers(&group.progress, out);
        put_length(group.pending.len(), out);
        for (id, (delivered_ms, deliveries)) in group.pending {
            out.put_u128(id.number());
            out.put_u64_le(delivered_ms);
            put_numbers(&[deliveries], out);
        }
        put_length(group.consumers.len(), out);
        for (name, (seen_ms, ids)) in group.consumers {
            put_text(name, out);
            out.put_u64_le(seen_ms);
            put_length(ids.len(), out);
            ids.iter().for_each(|id| out.put_u128(id.number()));
        }
    }
}

/// Writes a node of a stream that holds one entry. `fields` alternates between names and values.
fn put_stream_node(id: StreamId, fields: &[Bytes], out: &mut BytesMut) {
    let numbers =
        |all: &[usize]| all.iter().map(|number| Bytes::from(number.to_string())).collect::<Vec<_>>();
    let half = |first| fields.iter().skip(first).step_by(2).cloned().collect();
    let count = fields.len() / 2;
    let elements = [numbers(&[1, 0, count]), half(0), numbers(&[0, 2, 0, 0]), half(1), numbers(&[count + 3])];
    put_text(&id.number().to_be_bytes(), out);
    put_text(&to_listpack(&elements.concat()), out);
}

/// Appends the version and the checksum.
pub(crate) fn with_footer(mut out: BytesMut, version: u16) -> Bytes {
    out.put_u16_le(version);
    let crc = crc64(0, &out);
    out.put_u64_le(crc);
    out.freeze()
}

fn put_texts(kind: u8, all: &[Bytes], out: &mut BytesMut) {
    out.put_u8(kind);
    put_length(all.len(), out);
    all.iter().for_each(|text| put_text(text, out));
}

pub(crate) fn put_text(text: &[u8], out: &mut BytesMut) {
    put_length(text.len(), out);
    out.put_slice(text);
}

pub(crate) fn put_length(length: usize, out: &mut BytesMut) {
    match length {
        0..0x40 => out.put_u8(length as u8),
        0x40..0x4000 => out.put_u16(length as u16 | 0x4000),
        0x4000..=0xffff_ffff => {
            out.put_u8(0x80);
            out.put_u32(length as u32);
        }
        _ => {
            out.put_u8(0x81);
            out.put_u64(length as u64);
        }
    }
}
