//! Translates between the entries of a collection and the elements of its value ([`dkc_kv::model`]). The
//! callers add only their limits and their encodings.
//!
//! *Invariant (R1):* every release returns the same elements and cursors, and meters the same bytes.

use bytes::Bytes;
use dkc_kv::change::{Element, Kind};
use dkc_kv::{KEY_MAX_BYTES, Score};

use super::collection::rows::OpenCollection;
use super::hash::OldExpiry;
use super::hash::field_order::has_order;
use super::list::rows::Change as ListChange;
use super::sorted_set::score_of;
use super::stream::stream_part_id;
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::{BY_CONSUMER, BY_SCORE, BY_TIME, ELEMENT, FIELD_TIME, REVERSED};
use crate::stop::ActResult;
use crate::view::View;

/// The first byte of a cursor that holds the rank of the next entry, whose key is too long to repeat. No
/// entry has this mark.
const RANK_CURSOR: u8 = 2;

/// The mark and the sizes of a collection's next entry.
pub(crate) struct NextEntry {
    pub mark: u8,
    pub name_bytes: usize,
    pub value_bytes: usize,
    /// The size of the entry's key and value. An element of a list has no key.
    pub stored_bytes: usize,
    /// Whether the read has found no element yet.
    pub is_first: bool,
}

impl<R: Rows> View<'_, R> {
    /// Starts at the cursor `from`, and passes elements to `take` while `fits` accepts their entries. Returns
    /// the cursor of the refused entry. Expired fields are included unless `settle` has removed them.
    /// A cursor is valid only while the collection does not change.
    pub(super) fn read_elements(
        &self,
        open: &OpenCollection,
        from: Option<&[u8]>,
        fits: &mut dyn FnMut(NextEntry) -> bool,
        take: &mut dyn FnMut(Element),
    ) -> ActResult<Option<Bytes>, R> {
        let Some(kind) = open.head.kind.model_kind() else { return Ok(None) };
        let mut admits = |key: &[u8], value: &[u8], is_first: bool| {
            let (mark, name_bytes) =
                key.split_first().map_or((ELEMENT, 0), |(mark, name)| (*mark, name.len()));
            let stored_bytes = key.len() + value.len();
            fits(NextEntry { mark, name_bytes, value_bytes: value.len(), stored_bytes, is_first })
        };
        if kind == Kind::List {
            let first = from.and_then(<[u8]>::first_chunk).map_or(0, |index| u64::from_be_bytes(*index));
            let mut index = first;
            self.each_from(open, first, &mut |value| {
                if !admits(&[], value, index == first) {
                    return false;
                }
                take(Element::Insert(index, Bytes::copy_from_slice(value)));
                index += 1;
                true
            })?;
            return Ok((index < open.head.elements).then(|| Bytes::copy_from_slice(&index.to_be_bytes())));
        }
        // A small hash is held back, so that its fields come in insertion order and before their times.
        let (is_ordered, mut fields, mut times) = (from.is_none() && has_order(&open.head), vec![], vec![]);
        let (mut next, mut is_first) = (Ok(None), true);
        let (first_key, skipped) = match from.map(<[u8]>::split_first_chunk::<9>) {
            Some(Some(([RANK_CURSOR, rank @ ..], []))) => (&[ELEMENT][..], u64::from_be_bytes(*rank)),
            _ => (from.unwrap_or(&[ELEMENT]), 0),
        };
        self.each_after(open, &[], first_key, skipped, &mut |key, value| {
            // Only indexes follow these marks.
            if matches!(key.first(), Some(&(BY_SCORE | BY_TIME | REVERSED))) {
                return false;
            }
            if !admits(key, value, is_first) {
                next = Ok(Some(Bytes::copy_from_slice(key)));
                return false;
            }
            match self.decode_element(kind, key, Some(value)) {
                Ok(None) => return true,
                Ok(Some(Element::Field(name, value))) if is_ordered => fields.push((name, value)),
                Ok(Some(time)) if is_ordered => times.push(time),
                Ok(Some(element)) => take(element),
                Err(exit) => next = Err(exit),
            }
            is_first = false;
            next.is_ok()
        })?;
        if is_ordered {
            let fields = self.in_order(open, fields)?.into_iter();
            fields.map(|(name, value)| Element::Field(name, value)).chain(times).for_each(take);
        }
        match next? {
            Some(key) if key.len() > 1 + KEY_MAX_BYTES => {
                let rank = self.count_between(open, &[], &[ELEMENT], &key)?;
                Ok(Some([&[RANK_CURSOR][..], &rank.to_be_bytes()].concat().into()))
            }
            next => Ok(next),
        }
    }

    /// Decodes an entry of a collection other than a list. A `value` of `None` means that the entry was
    /// removed. Returns `None` for an index entry, because the writer builds its own indexes.
    pub(super) fn decode_element(
        &self,
        kind: Kind,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> ActResult<Option<Element>, R> {
        let Some((&mark, name)) = key.split_first() else { return Ok(None) };
        let copy = Bytes::copy_from_slice;
        Ok(Some(match (kind, mark, value) {
            (Kind::Stream, BY_CONSUMER | REVERSED, _) => return Ok(None),
            (Kind::Stream, _, Some(value)) => Element::StreamPart(self.stream_part(mark, name, value)?),
            (Kind::Stream, _, None) => Element::RemoveStreamPart(stream_part_id(mark, name)),
            (_, ELEMENT, None) => Element::Remove(copy(name)),
            (Kind::Hash, ELEMENT, Some(value)) => Element::Field(copy(name), copy(value)),
            (Kind::Hash, FIELD_TIME, time) => {
                let at_ms = time.and_then(<[u8]>::first_chunk).map(|time| u64::from_be_bytes(*time));
                Element::FieldExpiry(copy(name), at_ms)
            }
            (Kind::Set, ELEMENT, Some(_)) => Element::Member(copy(name)),
            (Kind::SortedSet, ELEMENT, Some(value)) => Element::Scored(copy(name), Score(score_of(value))),
            (Kind::List | Kind::Hash | Kind::Set | Kind::SortedSet, _, _) => return Ok(None),
        }))
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Applies changed elements with the functions that commands use, and returns whether all of them fit
    /// the collection. The caller writes the head, and so decides which versions are allocated.
    pub(super) fn write_elements(
        &mut self,
        mut open: OpenCollection,
        kind: Kind,
        elements: &[Element],
    ) -> ActResult<(OpenCollection, bool), R> {
        if kind == Kind::Stream {
            return Ok((self.replay_stream(open, elements)?, true));
        }
        let mut fits = true;
        for element in elements {
            fits = fits && self.write_element(&mut open, kind, element)?;
        }
        Ok((open, fits))
    }

    fn write_element(
        &mut self,
        open: &mut OpenCollection,
        kind: Kind,
        element: &Element,
    ) -> ActResult<bool, R> {
        let length = open.head.elements;
        match (kind, element) {
            (Kind::List, Element::Insert(index, value)) if *index <= length => {
                self.change_at(open, *index, ListChange::Insert(value))?;
            }
            (Kind::List, Element::RemoveRange(index, count)) if index.saturating_add(*count) <= length => {
                for _ in 0..*count {
                    self.change_at(open, *index, ListChange::Remove)?;
                }
            }
            (Kind::Hash, Element::Field(name, value)) => {
                self.put_fields(open, [(name, value)], OldExpiry::Keep)?;
            }
            (Kind::Hash, Element::FieldExpiry(name, at_ms)) => {
                if self.view().element(open, name)?.is_some() {
                    self.set_field_expiry(open, name, *at_ms)?;
                }
            }
            (Kind::Hash, Element::Remove(name)) => {
                self.remove_fields(open, std::slice::from_ref(name))?;
            }
            (Kind::Set, Element::Member(member)) => drop(self.put_element(open, member, &[])?),
            (Kind::Set, Element::Remove(member)) => drop(self.remove_element(open, member)?),
            (Kind::SortedSet, Element::Scored(member, score)) => self.put_member(open, member, score.0)?,
            (Kind::SortedSet, Element::Remove(member)) => drop(self.remove_member(open, member)?),
            (Kind::List | Kind::Hash | Kind::Set | Kind::SortedSet | Kind::Stream, _) => return Ok(false),
        }
        Ok(true)
    }
}
