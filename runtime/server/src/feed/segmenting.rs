//! Divides changes into *segments*, which are small enough for one write.

use dkc_kv::change::{Change, Edit, group_by_size, packed_bytes};

/// The size limit of a segment (a list of changes that is staged under one key). A single larger change gets
/// a segment of its own. Applying a segment normally takes one write in each tablet that it affects.
const SEGMENT_BYTES: usize = if cfg!(feature = "simulation") { 2 * 1024 } else { 1024 * 1024 };
/// A longer string is staged and applied in parts of this size, so that no write holds all of it.
const STRING_PART_BYTES: usize = 1024 * 1024;

/// Divides changes into lists of about `SEGMENT_BYTES`, and keeps their order.
pub(crate) fn segments(changes: Vec<Change>) -> Vec<Vec<Change>> {
    if changes.is_empty() {
        return Vec::new();
    }
    let mut parts = Vec::with_capacity(changes.len());
    for change in changes {
        match change {
            Change::Key(key, Edit::String(attributes, value)) if value.len() > STRING_PART_BYTES => {
                let edits = Edit::of_string_parts(attributes, &value, STRING_PART_BYTES);
                parts.extend(edits.into_iter().map(|edit| Change::Key(key.clone(), edit)));
            }
            other => parts.push(other),
        }
    }
    group_by_size(parts, SEGMENT_BYTES, packed_bytes)
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::Namespace;
    use dkc_kv::Key;
    use dkc_kv::change::{Attributes, KeyValue};

    use super::*;

    #[test]
    fn a_large_string_is_staged_in_small_segments() {
        let key = Key { namespace: Namespace::default(), bytes: "k".into() };
        let value: Vec<u8> = (0..3 * STRING_PART_BYTES + 5).map(|place| (place % 251) as u8).collect();
        let attributes = Attributes { flags: 7, expires_at_ms: Some(9), ..Attributes::default() };
        let (full_edit, mut rebuilt) = (Edit::String(attributes, value.into()), KeyValue::default());
        for segment in segments(vec![Change::Key(key, full_edit.clone())]) {
            assert!(packed_bytes(&segment) < STRING_PART_BYTES + 100);
            for change in segment {
                let Change::Key(_, edit) = change else { panic!("no flush was given") };
                rebuilt.apply(edit).unwrap();
            }
        }
        assert!(rebuilt.into_edits() == [full_edit]);
    }
}
