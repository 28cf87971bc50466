//! Returns the fields of a small hash in insertion order, as Redis does. The hash's entry `o` lists a short
//! digest of each field in that order.
//!
//! *Invariant:* the entry affects only the order of answers, so an outdated entry in an old hash does no
//! harm. Fields that are missing from it come first.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::FIELD_ORDER;
use crate::head::{CollectionKind, Head};
use crate::operations::ActResult;
use crate::operations::collection::rows::OpenCollection;
use crate::view::View;

/// A hash with more fields does not keep their order.
pub(crate) const FIELDS_MAX: u64 = 128;

/// Returns whether the collection is a hash that keeps the order of its fields.
pub(crate) fn has_order(head: &Head) -> bool {
    head.kind == CollectionKind::Hash && head.elements <= FIELDS_MAX
}

pub(crate) fn digest(field: &[u8]) -> [u8; 4] {
    (xxh3_64(field) as u32).to_be_bytes()
}

impl<R: Rows> View<'_, R> {
    fn order(&self, open: &OpenCollection) -> ActResult<Vec<[u8; 4]>, R> {
        Ok(self.entry_value(open, &[FIELD_ORDER])?.unwrap_or_default().as_chunks().0.to_vec())
    }

    pub(crate) fn in_order(
        &self,
        open: &OpenCollection,
        mut fields: Vec<(Bytes, Bytes)>,
    ) -> ActResult<Vec<(Bytes, Bytes)>, R> {
        if (2..=FIELDS_MAX).contains(&open.head.elements) {
            let order = self.order(open)?;
            fields.sort_by_cached_key(|(field, _)| {
                let wanted = digest(field);
                order.iter().rposition(|known| *known == wanted)
            });
        }
        Ok(fields)
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Updates the stored insertion order of a small hash after `fields` were added or removed. `before` is
    /// the previous number of fields.
    pub(super) fn update_field_order(
        &mut self,
        open: &mut OpenCollection,
        before: u64,
        fields: &[&Bytes],
    ) -> ActResult<(), R> {
        let now = open.head.elements;
        if now == before || now.min(before) > FIELDS_MAX {
            return Ok(());
        }
        let mut order = if before == 0 { Vec::new() } else { self.view().order(open)? };
        for changed in fields.iter().map(|field| digest(field)) {
            if now > before { order.push(changed) } else { order.retain(|known| *known != changed) }
        }
        let kept = (1..=FIELDS_MAX).contains(&now).then(|| order.concat());
        self.set_entry(open, &[FIELD_ORDER], kept.as_deref())
    }
}
