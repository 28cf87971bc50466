//! Decodes a stream in RDB format, which consists of nodes of entries, counters and consumer groups.
//!
//! ```text
//! node   its first id, and a listpack: entries, deleted ones, a count and so many names, 0, then each entry
//! entry  flags, both parts of its id less the node's, a value for each of those names or a count and so many
//!        names with values, its own length
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::packed::listpack;
use super::source::Source;
use super::{BadDump, Read, kind};
use crate::number::parse_exact;
use crate::operation::stream::{StreamId, StreamPart};

const DELETED: u64 = 1;
const SAME_NAMES: u64 = 2;

type Parts = Vec<StreamPart<Bytes>>;

fn read_id(from: &mut Source<'_>) -> Read<StreamId> {
    Ok(StreamId(from.number()?, from.number()?))
}

fn raw_id(bytes: [u8; 16]) -> StreamId {
    StreamId::of_number(u128::from_be_bytes(bytes))
}

pub(crate) fn read(kind: u8, from: &mut Source<'_>) -> Read<Parts> {
    let mut parts = Parts::new();
    for _ in 0..from.length()? {
        let first = raw_id(from.text()?[..].try_into().map_err(|_| BadDump::Content)?);
        parse_node(first, &from.read_packed(listpack)?, &mut parts).ok_or(BadDump::Content)?;
    }
    let (mut added, last, mut deleted_max) = (from.number()?, read_id(from)?, StreamId::MIN);
    if kind >= kind::STREAM_2 {
        (_, deleted_max, added) = (read_id(from)?, read_id(from)?, from.number()?);
    }
    parts.push(StreamPart::State { last, added, deleted_max });
    let mut groups = BTreeMap::new();
    for _ in 0..from.length()? {
        let name = from.text()?;
        groups.insert(name.clone(), read_group(kind, name, from)?);
    }
    parts.extend(groups.into_values().flatten());
    if kind >= kind::STREAM_4 {
        skip_producers(from)?;
    }
    Ok(parts)
}

fn parse_node(first: StreamId, mut rest: &[Bytes], parts: &mut Parts) -> Option<()> {
    let number = |text: &Bytes| parse_exact(text).map(|number| number as u64);
    let count = number(&rest.split_off(..3)?[2])?;
    let names = rest.split_off(..count as usize)?;
    rest.split_off_first()?;
    while !rest.is_empty() {
        let head = rest.split_off(..3)?;
        let (flags, id) = (
            number(&head[0])?,
            StreamId(first.0.wrapping_add(number(&head[1])?), first.1.wrapping_add(number(&head[2])?)),
        );
        let fields = if flags & SAME_NAMES != 0 {
            names
                .iter()
                .zip(rest.split_off(..names.len())?)
                .flat_map(|(name, value)| [name.clone(), value.clone()])
                .collect()
        } else {
            let count = number(rest.split_off_first()?)?.checked_mul(2)?;
            rest.split_off(..count as usize)?.to_vec()
        };
        rest.split_off_first()?;
        parts.extend((flags & DELETED == 0).then_some(StreamPart::Entry { id, fields }));
    }
    Some(())
}

fn read_group(kind: u8, group: Bytes, from: &mut Source<'_>) -> Read<Parts> {
    let last = read_id(from)?;
    let entries_read =
        (kind >= kind::STREAM_2).then(|| from.number()).transpose()?.filter(|read| *read != u64::MAX);
    let (mut pending, mut consumers) = (BTreeMap::new(), BTreeMap::new());
    for _ in 0..from.length()? {
        pending.insert(raw_id(from.array()?), (from.time_ms()?, from.number()?, Bytes::new()));
    }
    for _ in 0..from.length()? {
        let name = from.text()?;
        consumers.insert(name.clone(), from.time_ms()?);
        if kind >= kind::STREAM_3 {
            from.time_ms()?;
        }
        for _ in 0..from.length()? {
            pending.get_mut(&raw_id(from.array()?)).ok_or(BadDump::Content)?.2 = name.clone();
        }
    }
    // Entries that were released with `XNACK` have no owner. They are assigned to a consumer with an empty
    // name.
    if kind >= kind::STREAM_5 {
        (0..from.length()?).try_for_each(|_| from.array::<16>().map(drop))?;
    }
    for (.., owner) in pending.values() {
        consumers.entry(owner.clone()).or_insert(0);
    }
    let mut parts = vec![StreamPart::Group { group: group.clone(), last, entries_read }];
    parts.extend(consumers.into_iter().map(|(consumer, seen_ms)| StreamPart::Consumer {
        group: group.clone(),
        consumer,
        seen_ms,
    }));
    parts.extend(pending.into_iter().map(|(id, (delivered_ms, deliveries, consumer))| StreamPart::Pending {
        group: group.clone(),
        consumer,
        id,
        delivered_ms,
        deliveries,
    }));
    Ok(parts)
}

/// Skips the producer state that `XADD IDMP` keeps for a few minutes.
fn skip_producers(from: &mut Source<'_>) -> Read<()> {
    from.skip_numbers(2)?;
    for _ in 0..from.length()? {
        from.text()?;
        (0..from.length()?).try_for_each(|_| from.text().and_then(|_| from.skip_numbers(2)))?;
    }
    from.skip_numbers(2)
}
