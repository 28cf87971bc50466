//! Carries the insertion order of a hash's fields (`field_order`) through the feed. The reader of a change
//! appends each new field to that order, so new fields must arrive in it.

use bytes::Bytes;
use dkc_kv::change::{EDIT_BYTES, Element};
use dkc_kv::codec::{pack, unpack};

use crate::Rows;
use crate::head::marks::FIELD_TIME;
use crate::operations::collection::rows::OpenCollection;
use crate::operations::hash::field_order::digest;
use crate::stop::ActResult;
use crate::view::View;

/// The first byte of a cursor that lists the remaining fields. No entry has this mark.
const FIELD_LIST: u8 = 1;

/// Sorts the changed elements of a hash, so that they turn the stored order `old` into `new`. Returns `None`
/// if no sorting can do that, because a field has moved or none of the earlier fields is left.
pub(crate) fn sorted_changes(mut elements: Vec<Element>, old: &[u8], new: &[u8]) -> Option<Vec<Element>> {
    let is_removed = |known: &[u8; 4]| {
        elements.iter().any(|element| matches!(element, Element::Remove(name) if digest(name) == *known))
    };
    let kept: Vec<[u8; 4]> = old.as_chunks().0.iter().copied().filter(|known| !is_removed(known)).collect();
    let new: &[[u8; 4]] = new.as_chunks().0;
    if kept.is_empty() || !new.starts_with(&kept) {
        return None;
    }
    // Removals come first, because a hash that exceeds `FIELDS_MAX` for a moment loses its order.
    elements.sort_by_cached_key(|element| match element {
        Element::Remove(_) => (0, None),
        Element::Field(name, _) => (1, new.iter().rposition(|known| *known == digest(name))),
        _ => (2, None),
    });
    Some(elements)
}

/// Returns the remaining fields if the cursor is a result of [`View::copy_fields`] that lists them.
pub(crate) fn listed_fields(cursor: &[u8]) -> Option<Vec<Bytes>> {
    unpack(cursor.strip_prefix(&[FIELD_LIST])?, "cursor").ok()
}

impl<R: Rows> View<'_, R> {
    /// Returns the names of a hash's fields in their insertion order.
    pub(super) fn ordered_fields(&self, open: &OpenCollection) -> ActResult<Vec<Bytes>, R> {
        let fields = self.names(Some(open))?.into_iter().map(|name| (name, Bytes::new()));
        Ok(self.in_order(open, fields.collect())?.into_iter().map(|(name, _)| name).collect())
    }

    /// Returns whether a field is too long for a cursor that lists it. A copy of such a hash loses its order.
    pub(super) fn has_long_field(&self, open: &OpenCollection) -> ActResult<bool, R> {
        let mut is_long = false;
        self.each(open, &[crate::head::marks::ELEMENT], &[], &mut |name, _| {
            is_long = name.len() > dkc_kv::KEY_MAX_BYTES;
            !is_long
        })?;
        Ok(is_long)
    }

    /// Reads as many of these fields as fit into one edit. Also returns the cursor for the next edit, which
    /// leads to the remaining fields or else to the fields' expiry times.
    pub(super) fn copy_fields(
        &self,
        open: &OpenCollection,
        names: &[Bytes],
    ) -> ActResult<(Vec<Element>, Option<Bytes>), R> {
        let (mut elements, mut bytes) = (Vec::new(), 0);
        for (place, name) in names.iter().enumerate() {
            let Some(value) = self.element(open, name)? else { continue };
            bytes += name.len() + value.len();
            if bytes > EDIT_BYTES && !elements.is_empty() {
                return Ok((elements, Some([&[FIELD_LIST][..], &pack(&&names[place..])].concat().into())));
            }
            elements.push(Element::Field(name.clone(), value));
        }
        Ok((elements, open.head.fields_due_ms().map(|_| Bytes::from_static(&[FIELD_TIME]))))
    }
}
