//! Defines the model in which a key's value leaves and enters a cluster: a [`Content`] and the expiry times
//! of its fields. JSON, RDB and the change feed each have one codec to and from this model.
//!
//! ```text
//!                           ┌── JSON    exports and backups (`dkc-cluster`)
//! tablet ◀──▶ ValuePart ◀───┼── rdb     RDB files, `DUMP` and `RESTORE`
//!                           └── edits   the change feed
//! ```
//!
//! Only the tablet knows the rows of a value (`operations/value.rs` in `dkc-tablet`). Other crates reach it
//! with the actions of [`PartReader`] and [`ValuePart::into_writes`].
//!
//! A large collection is a sequence of parts, so it does not have to be in memory at once.

mod edits;
mod read;
mod write;

use std::collections::BTreeMap;
use std::iter;

use bytes::Bytes;
pub use read::{PartReader, Position, field_expiries, field_times_act};
pub use write::{ELEMENT_REST_BYTES, WRITE_BYTES, expire_fields};

use crate::VALUE_MAX_BYTES_LIMIT;
use crate::operation::Content;
use crate::operation::stream::{NAME_MAX_BYTES, StreamId, StreamPart};

/// The expiring fields of a hash, each with its expiry in milliseconds since the Unix epoch.
pub type FieldExpiries = Vec<(Bytes, u64)>;

/// The value of a key, or some of the elements of a large collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValuePart {
    /// The type and the elements.
    pub content: Content,
    /// It is empty unless the content is a hash with expiring fields.
    pub field_expiries: FieldExpiries,
}

impl From<Content> for ValuePart {
    fn from(content: Content) -> ValuePart {
        ValuePart { content, field_expiries: Vec::new() }
    }
}

impl ValuePart {
    /// Returns the expiry times by the names of their fields.
    pub fn expiry_by_field(&self) -> BTreeMap<Bytes, u64> {
        self.field_expiries.iter().cloned().collect()
    }
}

/// The reason why no cluster stores a content, whatever its `value_max_bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum InvalidContent {
    #[error("a field or member has {0} bytes; the limit is {VALUE_MAX_BYTES_LIMIT}")]
    LongName(usize),
    #[error("a stream entry needs an id above 0-0, and pairs of names and values")]
    StreamEntry,
    #[error("the name of a group or consumer has at most {NAME_MAX_BYTES} bytes")]
    LongGroupName,
}

impl Content {
    /// Returns the name and the value of each element, of which one may be empty. A string counts as one
    /// element. The parts of a stream have limits of their own, so they are left out.
    pub fn names_and_values(&self) -> Box<dyn ExactSizeIterator<Item = (&[u8], &[u8])> + '_> {
        const NONE: &[u8] = &[];
        match self {
            Content::String(value) => Box::new(iter::once((NONE, &value[..]))),
            Content::List(all) => Box::new(all.iter().map(|value| (NONE, &value[..]))),
            Content::Hash(all) => Box::new(all.iter().map(|(field, value)| (&field[..], &value[..]))),
            Content::Set(all) => Box::new(all.iter().map(|member| (&member[..], NONE))),
            Content::SortedSet(all) => Box::new(all.iter().map(|(_, member)| (&member[..], NONE))),
            Content::Stream(_) => Box::new(iter::empty()),
        }
    }

    /// Checks the rules that do not depend on a cluster's parameters.
    pub fn check(&self) -> Result<(), InvalidContent> {
        if let Content::Stream(parts) = self {
            parts.iter().try_for_each(check_stream_part)?;
        }
        let long = self.names_and_values().find(|(name, _)| name.len() > VALUE_MAX_BYTES_LIMIT);
        long.map_or(Ok(()), |(name, _)| Err(InvalidContent::LongName(name.len())))
    }

    /// Adds the next part of a collection. It fails for a string, and for a part of another type.
    pub fn append(&mut self, more: Content) -> Result<(), &'static str> {
        use Content::{Hash, List, Set, SortedSet, Stream};
        match (self, more) {
            (List(all), List(more)) | (Set(all), Set(more)) => all.extend(more),
            (Hash(all), Hash(more)) => all.extend(more),
            (SortedSet(all), SortedSet(more)) => all.extend(more),
            (Stream(all), Stream(more)) => all.extend(more),
            (Content::String(_) | List(_) | Hash(_) | Set(_) | SortedSet(_) | Stream(_), _) => {
                return Err("a record continues a key of another type");
            }
        }
        Ok(())
    }
}

fn check_stream_part(part: &StreamPart<Bytes>) -> Result<(), InvalidContent> {
    if let StreamPart::Entry { id, fields } = part {
        if *id == StreamId::MIN || fields.is_empty() || fields.len() % 2 == 1 {
            return Err(InvalidContent::StreamEntry);
        }
    } else if part.texts().iter().any(|name| name.len() > NAME_MAX_BYTES) {
        return Err(InvalidContent::LongGroupName);
    }
    Ok(())
}
