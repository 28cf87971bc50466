//! Keys with all that they hold, as lines of JSON: what an export writes and an import reads. The spelling
//! never changes; a later release only adds to it.

mod writes;

use dkc_kv::Recache;
use dkc_kv::operation::stream::{StreamPart, entry_value_bytes};
use serde::{Deserialize, Serialize};

use super::Blob;

/// One key, or a part of a large collection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedRecord {
    /// Without its namespace.
    pub key: Blob,
    /// What it holds.
    #[serde(flatten)]
    pub content: ExportedContent,
    /// memcached's; of strings only.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub flags: u32,
    /// Milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// These elements come after those of the record before, which has the same key. A record without it
    /// replaces the key.
    #[serde(default, skip_serializing_if = "is_false")]
    pub continues: bool,
    /// Of memcached's meta commands; of strings only.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recache: Recache,
}

/// What a key holds, by its type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", content = "value", rename_all = "snake_case")]
pub enum ExportedContent {
    /// A value of memcached, or a string of RESP.
    String(Blob),
    /// Elements from left to right.
    List(Vec<Blob>),
    /// Fields and values.
    Hash(Vec<(Blob, Blob)>),
    /// Members.
    Set(Vec<Blob>),
    /// Members and scores. A score is text, because JSON has no infinity.
    SortedSet(Vec<(Blob, String)>),
    /// Entries, then the stream's counters, its groups, their consumers and what these have not acknowledged.
    Stream(Vec<StreamPart<Blob>>),
    /// Fields, values, and when each expires: for a part of a hash in which some do.
    ExpiringHash(Vec<ExpiringField>),
}

/// With milliseconds since the Unix epoch.
pub type ExpiringField = (Blob, Blob, Option<u64>);

impl ExportedContent {
    /// A hash with the times of its fields, in their order.
    pub fn of_hash(pairs: Vec<(Blob, Blob)>, times: Vec<Option<u64>>) -> ExportedContent {
        if times.iter().all(Option::is_none) {
            return ExportedContent::Hash(pairs);
        }
        ExportedContent::ExpiringHash(
            pairs.into_iter().zip(times).map(|((field, value), at_ms)| (field, value, at_ms)).collect(),
        )
    }

    /// Whether this is a collection, or a part of one, without elements.
    pub fn is_empty(&self) -> bool {
        match self {
            ExportedContent::String(_) => false,
            ExportedContent::List(all) | ExportedContent::Set(all) => all.is_empty(),
            ExportedContent::Hash(all) => all.is_empty(),
            ExportedContent::ExpiringHash(all) => all.is_empty(),
            ExportedContent::SortedSet(all) => all.is_empty(),
            ExportedContent::Stream(all) => all.is_empty(),
        }
    }

    /// What `value_max_bytes` has to be at least for it.
    pub fn largest_value_bytes(&self) -> usize {
        let bytes = |blob: &Blob| match blob {
            Blob::Text(text) => text.len(),
            Blob::Base64(text) => text.trim_end_matches('=').len() * 3 / 4,
        };
        let largest = match self {
            ExportedContent::String(value) => Some(bytes(value)),
            ExportedContent::List(all) => all.iter().map(bytes).max(),
            ExportedContent::Hash(all) => all.iter().map(|(_, value)| bytes(value)).max(),
            ExportedContent::ExpiringHash(all) => all.iter().map(|(_, value, _)| bytes(value)).max(),
            ExportedContent::Stream(all) => {
                all.iter().map(|part| entry_value_bytes(part.texts().into_iter().map(bytes))).max()
            }
            ExportedContent::Set(_) | ExportedContent::SortedSet(_) => None,
        };
        largest.unwrap_or(0)
    }

    /// Of a stream's parts.
    pub fn of_stream(parts: &[StreamPart<bytes::Bytes>]) -> ExportedContent {
        let Ok(parts) = parts
            .iter()
            .map(|part| part.spelled(|bytes| Ok::<_, std::convert::Infallible>(Blob::compact(bytes))))
            .collect();
        ExportedContent::Stream(parts)
    }
}

/// Its time is an operation of its own, with the key and the field.
fn expiring_bytes(key: &Blob, (field, value, _): &ExpiringField) -> usize {
    blob_bytes(key) + 2 * blob_bytes(field) + blob_bytes(value)
}

/// What an element takes in a log entry beside its bytes, at most.
const ELEMENT_REST_BYTES: usize = 16;

fn blob_bytes(blob: &Blob) -> usize {
    let (Blob::Text(text) | Blob::Base64(text)) = blob;
    ELEMENT_REST_BYTES + text.len()
}

fn pair_bytes((field, value): &(Blob, Blob)) -> usize {
    blob_bytes(field) + blob_bytes(value)
}

fn scored_bytes((member, _): &(Blob, String)) -> usize {
    blob_bytes(member)
}

fn part_bytes(part: &StreamPart<Blob>) -> usize {
    4 * ELEMENT_REST_BYTES + part.texts().into_iter().map(blob_bytes).sum::<usize>()
}

fn pieces<T>(
    all: Vec<T>,
    bytes_max: usize,
    bytes_of: impl Fn(&T) -> usize,
    content: fn(Vec<T>) -> ExportedContent,
) -> Vec<ExportedContent> {
    split(all, bytes_max, bytes_of).into_iter().map(content).collect()
}

/// Splits elements into one or more pieces, each with a single element or with at most `bytes_max`.
fn split<T>(all: Vec<T>, bytes_max: usize, bytes_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut pieces, mut piece, mut bytes) = (Vec::new(), Vec::new(), 0);
    for element in all {
        let more = bytes_of(&element);
        if bytes + more > bytes_max && !piece.is_empty() {
            pieces.push(std::mem::take(&mut piece));
            bytes = 0;
        }
        bytes += more;
        piece.push(element);
    }
    pieces.push(piece);
    pieces
}

impl ExportedRecord {
    /// Whether everything in this record expires at some time. A hash disappears with its last field, even if
    /// the key itself has no expiry.
    pub fn expires(&self) -> bool {
        self.expires_at_ms.is_some()
            || matches!(&self.content, ExportedContent::ExpiringHash(all) if all.iter().all(|field| field.2.is_some()))
    }

    /// Not less than a write of its key and content carries.
    pub fn size_bytes(&self) -> usize {
        blob_bytes(&self.key)
            + match &self.content {
                ExportedContent::String(value) => blob_bytes(value),
                ExportedContent::List(all) | ExportedContent::Set(all) => all.iter().map(blob_bytes).sum(),
                ExportedContent::ExpiringHash(all) => {
                    all.iter().map(|field| expiring_bytes(&self.key, field)).sum()
                }
                ExportedContent::Hash(all) => all.iter().map(pair_bytes).sum(),
                ExportedContent::SortedSet(all) => all.iter().map(scored_bytes).sum(),
                ExportedContent::Stream(all) => all.iter().map(part_bytes).sum(),
            }
    }

    /// The same as records that continue each other, each with one element or with at most so many bytes.
    pub fn in_pieces(self, bytes_max: usize) -> Vec<ExportedRecord> {
        let contents = match self.content {
            ExportedContent::String(_) => return vec![self],
            ExportedContent::List(all) => pieces(all, bytes_max, blob_bytes, ExportedContent::List),
            ExportedContent::Set(all) => pieces(all, bytes_max, blob_bytes, ExportedContent::Set),
            ExportedContent::ExpiringHash(all) => pieces(
                all,
                bytes_max,
                |field| expiring_bytes(&self.key, field),
                ExportedContent::ExpiringHash,
            ),
            ExportedContent::Hash(all) => pieces(all, bytes_max, pair_bytes, ExportedContent::Hash),
            ExportedContent::SortedSet(all) => {
                pieces(all, bytes_max, scored_bytes, ExportedContent::SortedSet)
            }
            ExportedContent::Stream(all) => pieces(all, bytes_max, part_bytes, ExportedContent::Stream),
        };
        let ExportedRecord { key, flags, expires_at_ms, continues, recache, .. } = self;
        let record = |(place, content)| ExportedRecord {
            key: key.clone(),
            content,
            flags,
            expires_at_ms,
            continues: continues || place > 0,
            recache,
        };
        contents.into_iter().enumerate().map(record).collect()
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn is_false(flag: &bool) -> bool {
    !flag
}

fn is_default(recache: &Recache) -> bool {
    *recache == Recache::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Blob {
        Blob::Text(text.into())
    }

    #[test]
    fn records_are_spelt_as_in_every_release() {
        let check = |content: ExportedContent, line: &str| {
            let record = ExportedRecord {
                key: text("k"),
                content,
                flags: 0,
                expires_at_ms: None,
                continues: false,
                recache: Recache::default(),
            };
            assert_eq!(serde_json::to_string(&record).unwrap(), line);
            assert_eq!(serde_json::from_str::<ExportedRecord>(line).unwrap(), record);
        };
        check(
            ExportedContent::String(Blob::from_bytes(&[0xff])),
            r#"{"key":{"text":"k"},"type":"string","value":{"base64":"/w=="}}"#,
        );
        check(
            ExportedContent::List(vec![text("a")]),
            r#"{"key":{"text":"k"},"type":"list","value":[{"text":"a"}]}"#,
        );
        check(
            ExportedContent::Hash(vec![(text("f"), text("v"))]),
            r#"{"key":{"text":"k"},"type":"hash","value":[[{"text":"f"},{"text":"v"}]]}"#,
        );
        check(
            ExportedContent::Set(vec![text("m")]),
            r#"{"key":{"text":"k"},"type":"set","value":[{"text":"m"}]}"#,
        );
        check(
            ExportedContent::SortedSet(vec![(text("m"), "-inf".into())]),
            r#"{"key":{"text":"k"},"type":"sorted_set","value":[[{"text":"m"},"-inf"]]}"#,
        );
        let all = concat!(
            r#"{"key":{"text":"k"},"type":"set","value":[],"flags":7,"expires_at_ms":9,"continues":true,"#,
            r#""recache":{"is_stale":true,"winner":"other"}}"#
        );
        let record: ExportedRecord = serde_json::from_str(all).unwrap();
        assert!(record.continues && record.flags == 7 && record.expires_at_ms == Some(9));
        assert_eq!(record.recache, Recache { is_stale: true, ..Recache::WON });
        assert_eq!(serde_json::to_string(&record).unwrap(), all);
    }
}
