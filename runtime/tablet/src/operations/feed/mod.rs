//! Translates between a tablet's rows and the changes of the change feed ([`dkc_kv::change`]).
//!
//! - `capture` derives the changes of a log entry from the rows that it writes. It knows no commands, so a
//!   new command appears in the feed without further work.
//! - `shortcuts` describes a large key by a value that the consumer already has, such as after a rename.
//! - `captured` is the encoding in which a replica keeps these changes.
//! - `copy` reads whole keys as changes, for the first copy of a standby.
//! - `hash_order` keeps the order of a small hash's fields in changes and copies.
//! - `replay` applies changes on a standby.
//!
//! *Invariant:* applying the captured changes of an entry to the keys before it gives the keys after it.

mod capture;
mod captured;
mod copy;
mod hash_order;
mod replay;
mod row_parts;
mod shortcuts;
#[cfg(test)]
mod tests;
mod tree_difference;

use bytes::Bytes;
pub use capture::{Capture, has_feed_changes};
pub use captured::{Captured, CapturedChanges, CapturedWriter};
use dkc_kv::Score;
use dkc_kv::change::{Attributes, Element, Kind, LIST_END};
use dkc_kv::codec::BadBytes;

use super::sorted_set::score_of;
use super::stream::stream_part_id;
use crate::Rows;
use crate::head::CollectionKind;
use crate::head::marks::{BY_CONSUMER, ELEMENT, FIELD_TIME, REVERSED};
use crate::stop::{ActResult, EarlyExit};
use crate::view::View;

/// Returns `None` for a paged string.
pub(super) fn feed_kind(kind: CollectionKind) -> Option<Kind> {
    match kind {
        CollectionKind::List => Some(Kind::List),
        CollectionKind::Hash => Some(Kind::Hash),
        CollectionKind::Set => Some(Kind::Set),
        CollectionKind::SortedSet => Some(Kind::SortedSet),
        CollectionKind::Stream => Some(Kind::Stream),
        CollectionKind::PagedString => None,
    }
}

fn stored_kind(kind: Kind) -> CollectionKind {
    match kind {
        Kind::List => CollectionKind::List,
        Kind::Hash => CollectionKind::Hash,
        Kind::Set => CollectionKind::Set,
        Kind::SortedSet => CollectionKind::SortedSet,
        Kind::Stream => CollectionKind::Stream,
    }
}

/// Decodes the stored name and value of an element, for the feed and for `DUMP`. A list stores no indexes, so
/// its element is appended. Returns `None` for a stream, whose entries `View::stream_part` decodes.
pub(super) fn decode_element(kind: Kind, name: Bytes, value: Bytes) -> Option<Element> {
    match kind {
        Kind::List => Some(Element::Insert(LIST_END, value)),
        Kind::Hash => Some(Element::Field(name, value)),
        Kind::Set => Some(Element::Member(name)),
        Kind::SortedSet => Some(Element::Scored(name, Score(score_of(&value)))),
        Kind::Stream => None,
    }
}

fn attributes_of(record: &dkc_kv::Record) -> Attributes {
    Attributes { flags: record.flags, expires_at_ms: record.expires_at_ms, recache: record.recache }
}

/// Converts the result of a read without a budget. Only the storage or damaged rows can make it fail.
fn from_unbudgeted<T, E: From<BadBytes>>(result: Result<T, EarlyExit<E>>) -> Result<T, E> {
    result.map_err(|exit| match exit {
        EarlyExit::Rows(error) => error,
        _ => BadBytes { what: "collection", at: 0, rule: "it matches its head" }.into(),
    })
}

impl<R: Rows> View<'_, R> {
    /// Describes an entry of a collection other than a list. A `value` of `None` means that the entry was
    /// removed. Returns `None` for an index entry, because the reader builds its own indexes.
    fn feed_element(&self, kind: Kind, key: &[u8], value: Option<&[u8]>) -> ActResult<Option<Element>, R> {
        let Some((&mark, name)) = key.split_first() else { return Ok(None) };
        let copy = Bytes::copy_from_slice;
        Ok(match (kind, mark, value) {
            (Kind::Stream, BY_CONSUMER | REVERSED, _) => None,
            (Kind::Stream, _, Some(value)) => Some(Element::StreamPart(self.stream_part(mark, name, value)?)),
            (Kind::Stream, _, None) => Some(Element::RemoveStreamPart(stream_part_id(mark, name))),
            (_, ELEMENT, None) => Some(Element::Remove(copy(name))),
            (_, ELEMENT, Some(value)) => decode_element(kind, copy(name), copy(value)),
            (Kind::Hash, FIELD_TIME, time) => {
                let at_ms = time.and_then(<[u8]>::first_chunk).map(|time| u64::from_be_bytes(*time));
                Some(Element::FieldExpiry(copy(name), at_ms))
            }
            (Kind::List | Kind::Hash | Kind::Set | Kind::SortedSet, _, _) => None,
        })
    }
}
