//! Converts between the records of a backup and the edits of the change feed.

use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::change::{Attributes, Edit, Element};
use dkc_kv::model::ValuePart;
use dkc_kv::operation::Content;

/// Returns the edit that stores a record, or `None` if the record is malformed.
pub(crate) fn edit_of(record: &ExportedRecord) -> Option<Edit> {
    let ExportedRecord { flags, expires_at_ms, recache, continues, .. } = *record;
    Some(record.content.decode().ok()?.into_edit(Attributes { flags, expires_at_ms, recache }, !continues))
}

/// Returns the records of edits that create a value from nothing. Other edits are ignored.
pub(crate) fn records_of(key: &[u8], edits: Vec<Edit>) -> Vec<ExportedRecord> {
    let mut parts: Vec<(ValuePart, Attributes, bool)> = Vec::new();
    for edit in edits {
        match edit {
            Edit::String(attributes, value) => parts.push((Content::String(value).into(), attributes, false)),
            Edit::Collection { kind, is_new, expires_at_ms, elements } => {
                // The expiry time of a field may have been cut off from the field.
                if let (Some(Element::FieldExpiry(field, Some(at_ms))), Some((last, ..))) =
                    (elements.first(), parts.last_mut())
                {
                    last.field_expiries.push((field.clone(), *at_ms));
                }
                let attributes = Attributes { expires_at_ms, ..Attributes::default() };
                parts.push((ValuePart::of_elements(kind, elements), attributes, !is_new));
            }
            Edit::Delete | Edit::StringParts { .. } | Edit::Swap(_) | Edit::TooLarge(_) => {}
        }
    }
    let records = parts.into_iter().map(|(part, attributes, continues)| {
        let content = ExportedContent::encode(&part, |score| score.to_string());
        ExportedRecord::new(Blob::compact(key), content, attributes, continues)
    });
    records.filter(|record| !record.content.is_empty()).collect()
}
