//! Reads a collection from a tablet in parts. The caller sends the operations.
//!
//! The generic read works for every type. Five types can also be read with commands, because a server of
//! 0.5.0 does so for live keys, and may continue an export at the position that another server returned.

use bytes::Bytes;

use super::FieldExpiries;
use crate::change::Kind;
use crate::decimal::parse_float;
use crate::operation::stream::StreamPage;
use crate::operation::{Act, Content, FieldAct, HashAct, ListAct, SetAct, SortedSetAct, Span, StreamAct};
use crate::reader::unpack;
use crate::{Score, Value};

/// Where a part of a collection begins. Only the same kind of [`PartReader`] can continue there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// For a list, the index of the part's first element. For a hash, set or sorted set, the scan cursor.
    pub number: u64,
    /// For a stream and for the generic read, the tablet's cursor.
    pub row: Bytes,
}

/// Builds the operation that reads a part of a collection, and decodes its reply.
pub struct PartReader {
    /// Selects the commands, if the type has any.
    kind: Option<Kind>,
    /// The number of elements that are requested.
    count: u32,
}

impl PartReader {
    /// Reads any type from a tablet that this program runs. The tablet chooses the size of the parts.
    pub const GENERIC: PartReader = PartReader { kind: None, count: 0 };

    /// Reads from any release, given its reply to `TYPE`. Returns `None` if the key is not a collection.
    pub fn new(type_name: &[u8], count: u32) -> Option<PartReader> {
        Some(PartReader { kind: Some(Kind::named(str::from_utf8(type_name).ok()?)?), count })
    }

    /// Requests a tenth as many elements, after a reply was too large. Returns false if that would be none.
    pub fn shrink(&mut self) -> bool {
        let can_shrink = self.count >= 10;
        if can_shrink {
            self.count /= 10;
        }
        can_shrink
    }

    /// Returns the operation that reads the part at this position.
    pub fn act(&self, from: &Position) -> Act {
        let (after, start, count) = (from.number, from.number as i64, self.count);
        match self.kind {
            Some(Kind::List) => {
                Act::List(ListAct::Range { span: Span { start, end: start + i64::from(count) - 1 } })
            }
            Some(Kind::Hash) => Act::Hash(HashAct::Scan { after, count }),
            Some(Kind::Set) => Act::Set(SetAct::Scan { after, count }),
            Some(Kind::SortedSet) => Act::SortedSet(SortedSetAct::Scan { after, count }),
            Some(Kind::Stream) => Act::Stream(StreamAct::Export { from: from.row.clone() }),
            _ => Act::ReadPart(from.row.clone()),
        }
    }

    /// Decodes the reply to [`Self::act`]. Also returns the next position if more elements may follow.
    pub fn decode(&self, from: &Position, reply: &Value) -> Option<(Content, Option<Position>)> {
        match self.kind {
            Some(Kind::List) => {
                let Value::Array(all) = reply else { return None };
                let next = Position { number: from.number + all.len() as u64, row: Bytes::new() };
                let content = Content::List(all.iter().map(text).collect::<Option<_>>()?);
                Some((content, (all.len() == self.count as usize).then_some(next)))
            }
            Some(Kind::Hash) => {
                decode_scan_reply(reply, Content::Hash, |[field, value]| text(field).zip(text(value)))
            }
            Some(Kind::Set) => decode_scan_reply(reply, Content::Set, |[member]| text(member)),
            Some(Kind::SortedSet) => decode_scan_reply(reply, Content::SortedSet, |[member, score]| {
                Some((Score(parse_float(&text(score)?)?), text(member)?))
            }),
            Some(Kind::Stream) => {
                let (parts, next): StreamPage = unpack(&text(reply)?, "part of a stream").ok()?;
                Some((Content::Stream(parts), next.map(|row| Position { number: 0, row })))
            }
            _ => {
                let (content, next): (Content, Option<Bytes>) = unpack(&text(reply)?, "part").ok()?;
                Some((content, next.map(|row| Position { number: 0, row })))
            }
        }
    }
}

/// Decodes the reply to a scan, in which each element takes `N` values.
fn decode_scan_reply<T, const N: usize>(
    reply: &Value,
    content: fn(Vec<T>) -> Content,
    element: impl Fn(&[Value; N]) -> Option<T>,
) -> Option<(Content, Option<Position>)> {
    let Value::Array(page) = reply else { return None };
    let [Value::Text(next), Value::Array(values)] = &page[..] else { return None };
    let (elements, []) = values.as_chunks::<N>() else { return None };
    let number = std::str::from_utf8(next).ok()?.parse().ok()?;
    let next = (number != 0).then(|| Position { number, row: Bytes::new() });
    Some((content(elements.iter().map(element).collect::<Option<_>>()?), next))
}

fn text(value: &Value) -> Option<Bytes> {
    if let Value::Text(text) = value { Some(text.clone()) } else { None }
}

/// Returns the operation that reads the expiry times of these fields of a hash.
pub fn field_times_act(pairs: &[(Bytes, Bytes)]) -> Act {
    let fields = pairs.iter().map(|(field, _)| field.clone()).collect();
    Act::Fields(fields, FieldAct::Time { is_absolute: true, in_seconds: false })
}

/// Decodes the elements of the reply to [`field_times_act`].
pub fn field_expiries(pairs: &[(Bytes, Bytes)], times: &[Value]) -> FieldExpiries {
    let expiry = |((field, _), time): (&(Bytes, Bytes), &Value)| match *time {
        Value::Integer(at_ms @ 0..) => Some((field.clone(), at_ms as u64)),
        _ => None,
    };
    pairs.iter().zip(times).filter_map(expiry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_to_the_type_command_selects_the_kind_of_collection() {
        let kind = |name: &str| PartReader::new(name.as_bytes(), 1).map(|reader| reader.kind.unwrap());
        let kinds = [Kind::List, Kind::Hash, Kind::Set, Kind::SortedSet, Kind::Stream];
        assert_eq!(["list", "hash", "set", "zset", "stream"].map(kind), kinds.map(Some));
        assert_eq!(["string", "none"].map(kind), [None, None]);
    }
}
