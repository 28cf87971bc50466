//! Defines the JSON records that an export writes and an import reads, one per line.
//!
//! The format is stable. Later releases may only add to it.

mod codec;
pub(super) mod plain;
mod writes;

use dkc_kv::change::{Attributes, group_by_size};
use dkc_kv::model::ELEMENT_REST_BYTES;
use dkc_kv::operation::stream::{StreamPart, entry_value_bytes};
use dkc_kv::{KEY_MAX_BYTES, Recache};
use serde::{Deserialize, Serialize};

use super::Blob;

/// An exported key with its value, or with one part of a large collection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedRecord {
    /// The key, without its namespace.
    pub key: Blob,
    /// The key's type and value.
    #[serde(flatten)]
    pub content: ExportedContent,
    /// The memcached flags. Only strings have them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub flags: u32,
    /// The key's expiry time, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// Whether these elements are added to the previous record, which has the same key. Otherwise the record
    /// replaces the key.
    #[serde(default, skip_serializing_if = "is_default")]
    pub continues: bool,
    /// The state with which memcached's meta commands let one client recompute a stale value. Only strings
    /// have it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recache: Recache,
}

/// The value of an exported key, by type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", content = "value", rename_all = "snake_case")]
pub enum ExportedContent {
    /// A memcached value or a Redis string.
    String(Blob),
    /// The elements of a list, from left to right.
    List(Vec<Blob>),
    /// The fields and values of a hash.
    Hash(Vec<(Blob, Blob)>),
    /// The members of a set.
    Set(Vec<Blob>),
    /// The members and scores of a sorted set. Scores are text, because JSON has no infinity.
    SortedSet(Vec<(Blob, String)>),
    /// A stream's entries, followed by its counters, groups, consumers and pending entries.
    Stream(Vec<StreamPart<Blob>>),
    /// The fields, values and expiry times of a part of a hash in which some fields expire.
    ExpiringHash(Vec<ExpiringField>),
}

/// A hash field's name, its value, and its expiry time in milliseconds since the Unix epoch.
pub(crate) type ExpiringField = (Blob, Blob, Option<u64>);

impl ExportedContent {
    /// Builds the content of a hash. `times` holds the expiry time of each field, in the order of `pairs`.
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

    /// Returns the size of the largest value, which is the minimum `value_max_bytes` for storing this
    /// content. A field or member counts only if it is longer than a key, because every cluster stores the
    /// shorter ones.
    pub fn largest_value_bytes(&self) -> usize {
        let bytes = Blob::decoded_len;
        let name = |blob: &Blob| Some(bytes(blob)).filter(|length| *length > KEY_MAX_BYTES).unwrap_or(0);
        let largest = match self {
            ExportedContent::String(value) => Some(bytes(value)),
            ExportedContent::List(all) => all.iter().map(bytes).max(),
            ExportedContent::Hash(all) => {
                all.iter().map(|(field, value)| name(field).max(bytes(value))).max()
            }
            ExportedContent::ExpiringHash(all) => {
                all.iter().map(|(field, value, _)| name(field).max(bytes(value))).max()
            }
            ExportedContent::Stream(all) => {
                all.iter().map(|part| entry_value_bytes(part.texts().into_iter().map(bytes))).max()
            }
            ExportedContent::Set(all) => all.iter().map(name).max(),
            ExportedContent::SortedSet(all) => all.iter().map(|(member, _)| name(member)).max(),
        };
        largest.unwrap_or(0)
    }

    /// Builds the content of a stream from its parts.
    pub(crate) fn of_stream(parts: &[StreamPart<bytes::Bytes>]) -> ExportedContent {
        let Ok(parts) = parts
            .iter()
            .map(|part| part.spelled(|bytes| Ok::<_, std::convert::Infallible>(Blob::compact(bytes))))
            .collect();
        ExportedContent::Stream(parts)
    }
}

/// Returns an upper bound on the bytes that an expiring hash field takes in a write. Setting its expiry is a
/// separate operation, which repeats the key and the field's name.
fn expiring_bytes(key: &Blob, (field, value, _): &ExpiringField) -> usize {
    blob_bytes(key) + 2 * blob_bytes(field) + blob_bytes(value)
}

/// Returns whether the next page of an export continues a collection. Such a cursor has further fields after
/// its `TABLET:KEY`.
pub fn is_inside_collection(cursor: &str) -> bool {
    cursor.matches(':').count() > 1
}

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

fn split_by_size<T>(
    all: Vec<T>,
    bytes_max: usize,
    bytes_of: impl Fn(&T) -> usize,
    content: fn(Vec<T>) -> ExportedContent,
) -> Vec<ExportedContent> {
    group_by_size(all, bytes_max, bytes_of).into_iter().map(content).collect()
}

impl ExportedRecord {
    /// Builds a record with the attributes of its key.
    pub fn new(key: Blob, content: ExportedContent, attributes: Attributes, continues: bool) -> Self {
        let Attributes { flags, expires_at_ms, recache } = attributes;
        ExportedRecord { key, content, flags, expires_at_ms, continues, recache }
    }

    /// Whether everything in this record expires at some time. A hash disappears with its last field, even if
    /// the key itself has no expiry.
    pub fn expires(&self) -> bool {
        self.expires_at_ms.is_some()
            || matches!(&self.content, ExportedContent::ExpiringHash(all) if all.iter().all(|field| field.2.is_some()))
    }

    /// Returns an upper bound on the size of a write with this key and content.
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

    /// Splits a collection into records that continue each other. Each has a single element or at most
    /// `bytes_max` bytes. A string is returned unchanged.
    pub fn in_pieces(self, bytes_max: usize) -> Vec<ExportedRecord> {
        let contents = match self.content {
            ExportedContent::String(_) => return vec![self],
            ExportedContent::List(all) => split_by_size(all, bytes_max, blob_bytes, ExportedContent::List),
            ExportedContent::Set(all) => split_by_size(all, bytes_max, blob_bytes, ExportedContent::Set),
            ExportedContent::ExpiringHash(all) => split_by_size(
                all,
                bytes_max,
                |field| expiring_bytes(&self.key, field),
                ExportedContent::ExpiringHash,
            ),
            ExportedContent::Hash(all) => split_by_size(all, bytes_max, pair_bytes, ExportedContent::Hash),
            ExportedContent::SortedSet(all) => {
                split_by_size(all, bytes_max, scored_bytes, ExportedContent::SortedSet)
            }
            ExportedContent::Stream(all) => {
                split_by_size(all, bytes_max, part_bytes, ExportedContent::Stream)
            }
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

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Blob {
        Blob::Text(text.into())
    }

    #[test]
    fn the_record_format_is_the_same_in_every_release() {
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
