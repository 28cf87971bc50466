//! Converts between the records of a backup and the edits of the change feed.

use std::collections::HashMap;

use bytes::Bytes;
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::Score;
use dkc_kv::change::{Attributes, Edit, Element, Kind, LIST_END};

/// Returns the edit that stores a record, or `None` if the record is malformed.
pub fn edit_of(record: &ExportedRecord) -> Option<Edit> {
    let bytes = |blob: &Blob| blob.to_bytes().ok().map(Bytes::from);
    let ExportedRecord { flags, expires_at_ms, recache, .. } = *record;
    let (kind, elements): (_, Option<Vec<Element>>) = match &record.content {
        ExportedContent::String(value) => {
            return Some(Edit::String(Attributes { flags, expires_at_ms, recache }, bytes(value)?));
        }
        ExportedContent::List(all) => {
            (Kind::List, all.iter().map(|value| Some(Element::Insert(LIST_END, bytes(value)?))).collect())
        }
        ExportedContent::Set(all) => {
            (Kind::Set, all.iter().map(|it| bytes(it).map(Element::Member)).collect())
        }
        ExportedContent::Hash(all) => (
            Kind::Hash,
            all.iter().map(|(name, value)| Some(Element::Field(bytes(name)?, bytes(value)?))).collect(),
        ),
        ExportedContent::ExpiringHash(all) => {
            let mut elements = Vec::new();
            for (name, value, at_ms) in all {
                elements.push(Element::Field(bytes(name)?, bytes(value)?));
                elements.push(Element::FieldExpiry(bytes(name)?, *at_ms));
            }
            (Kind::Hash, Some(elements))
        }
        ExportedContent::SortedSet(all) => {
            let scored = |(member, score): &(Blob, String)| {
                Some(Element::Scored(bytes(member)?, Score(score.parse().ok()?)))
            };
            (Kind::SortedSet, all.iter().map(scored).collect())
        }
        ExportedContent::Stream(all) => {
            let parts = all.iter().map(|part| part.spelled(|blob| bytes(blob).ok_or(())).ok());
            (Kind::Stream, parts.map(|part| part.map(Element::StreamPart)).collect())
        }
    };
    Some(Edit::Collection { kind, is_new: !record.continues, expires_at_ms, elements: elements? })
}

/// Returns the records of edits that create a value from nothing. Other edits are ignored.
pub fn records_of(key: &[u8], edits: Vec<Edit>) -> Vec<ExportedRecord> {
    let mut records: Vec<ExportedRecord> = Vec::new();
    for edit in edits {
        let (content, attributes, continues) = match edit {
            Edit::String(attributes, value) => {
                (ExportedContent::String(Blob::compact(&value)), attributes, false)
            }
            Edit::Collection { kind, is_new, expires_at_ms, elements } => {
                // The expiry time of a field may have been cut off from the field.
                if let (Some(Element::FieldExpiry(_, at_ms)), Some(last)) =
                    (elements.first(), records.last_mut())
                {
                    expire_last_field(&mut last.content, *at_ms);
                }
                (content_of(kind, elements), Attributes { expires_at_ms, ..Attributes::default() }, !is_new)
            }
            Edit::Delete | Edit::StringParts { .. } | Edit::Swap(_) | Edit::TooLarge(_) => continue,
        };
        let Attributes { flags, expires_at_ms, recache } = attributes;
        if !content.is_empty() {
            records.push(ExportedRecord {
                key: Blob::compact(key),
                content,
                flags,
                expires_at_ms,
                continues,
                recache,
            });
        }
    }
    records
}

fn expire_last_field(content: &mut ExportedContent, at_ms: Option<u64>) {
    if let ExportedContent::Hash(pairs) = content {
        *content =
            ExportedContent::ExpiringHash(pairs.drain(..).map(|(name, value)| (name, value, None)).collect());
    }
    if let ExportedContent::ExpiringHash(fields) = content
        && let Some(last) = fields.last_mut()
    {
        last.2 = at_ms;
    }
}

fn content_of(kind: Kind, elements: Vec<Element>) -> ExportedContent {
    // The expiry times may follow all fields, or each may follow its own field.
    let (mut values, mut fields, mut times) = (Vec::new(), Vec::new(), HashMap::new());
    let (mut scored, mut parts) = (Vec::new(), Vec::new());
    for element in elements {
        match element {
            Element::Insert(_, value) | Element::Member(value) => values.push(Blob::compact(&value)),
            Element::Field(name, value) => fields.push((name, value)),
            Element::FieldExpiry(name, at_ms) => {
                times.insert(name, at_ms);
            }
            Element::Scored(member, score) => scored.push((Blob::compact(&member), score.0.to_string())),
            Element::StreamPart(part) => parts.push(part),
            Element::RemoveRange(..) | Element::Remove(_) | Element::RemoveStreamPart(_) => {}
        }
    }
    match kind {
        Kind::List => ExportedContent::List(values),
        Kind::Set => ExportedContent::Set(values),
        Kind::Hash => ExportedContent::of_hash(
            fields.iter().map(|(name, value)| (Blob::compact(name), Blob::compact(value))).collect(),
            fields.iter().map(|(name, _)| times.get(name).copied().flatten()).collect(),
        ),
        Kind::SortedSet => ExportedContent::SortedSet(scored),
        Kind::Stream => ExportedContent::of_stream(&parts),
    }
}
