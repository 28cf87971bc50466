//! Applies edits to the value of one key in memory. A restore uses it to compute the state at a past moment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::{Attributes, Edit, Element, Kind, LIST_END, StreamPartId};
use crate::operation::stream::StreamPart;
use crate::{Score, VALUE_MAX_BYTES_LIMIT};

/// The error for an edit that was made to another value than the present one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a change does not fit the value before it")]
pub struct Mismatch;

/// The value and the attributes of a key. The default is an absent key.
#[derive(Debug, Clone, Default)]
pub struct KeyValue {
    attributes: Attributes,
    content: Indexed,
    /// The number of hash fields that were ever added. It keeps the fields in their order.
    fields_added: u64,
}

/// A content in the form in which an edit finds its element quickly.
#[derive(Debug, Clone, Default)]
enum Indexed {
    #[default]
    Absent,
    String(Vec<u8>),
    List(VecDeque<Bytes>),
    Hash(BTreeMap<Bytes, Field>),
    Set(BTreeSet<Bytes>),
    SortedSet(BTreeMap<Bytes, Score>),
    Stream(BTreeMap<StreamPartId, StreamPart<Bytes>>),
}

#[derive(Debug, Clone)]
struct Field {
    number: u64,
    value: Bytes,
    expires_at_ms: Option<u64>,
}

impl KeyValue {
    /// Returns whether the key does not exist.
    pub fn is_absent(&self) -> bool {
        matches!(self.content, Indexed::Absent)
    }

    /// Applies the next edit. After an error, the value is unspecified. The caller must handle swaps itself.
    pub fn apply(&mut self, edit: Edit) -> Result<(), Mismatch> {
        match edit {
            Edit::Swap(_) | Edit::TooLarge(_) => return Err(Mismatch),
            Edit::Delete => *self = KeyValue::default(),
            Edit::String(attributes, value) => {
                (self.attributes, self.content) = (attributes, Indexed::String(value.into()));
            }
            Edit::StringParts { attributes, length, parts } => {
                let Indexed::String(value) = &mut self.content else { return Err(Mismatch) };
                if length > VALUE_MAX_BYTES_LIMIT as u64 {
                    return Err(Mismatch);
                }
                value.resize(length as usize, 0);
                for (offset, part) in parts {
                    let place = value.get_mut(offset as usize..).and_then(|rest| rest.get_mut(..part.len()));
                    place.ok_or(Mismatch)?.copy_from_slice(&part);
                }
                self.attributes = attributes;
            }
            Edit::Collection { kind, is_new, expires_at_ms, elements } => {
                if is_new {
                    self.content = Indexed::empty(kind);
                } else if self.content.kind() != Some(kind) {
                    return Err(Mismatch);
                }
                self.attributes = Attributes { expires_at_ms, ..Attributes::default() };
                elements.into_iter().try_for_each(|element| self.change_element(element))?;
            }
        }
        Ok(())
    }

    fn change_element(&mut self, element: Element) -> Result<(), Mismatch> {
        match (&mut self.content, element) {
            (Indexed::List(list), Element::Insert(LIST_END, value)) => list.push_back(value),
            (Indexed::List(list), Element::Insert(index, value)) if index <= list.len() as u64 => {
                list.insert(index as usize, value);
            }
            (Indexed::List(list), Element::RemoveRange(index, count))
                if index.saturating_add(count) <= list.len() as u64 =>
            {
                list.drain(index as usize..(index + count) as usize);
            }
            (Indexed::Hash(hash), Element::Field(name, value)) => {
                self.fields_added += 1;
                let new = Field { number: self.fields_added, value: Bytes::new(), expires_at_ms: None };
                hash.entry(name).or_insert(new).value = value;
            }
            (Indexed::Hash(hash), Element::FieldExpiry(name, at_ms)) => {
                if let Some(field) = hash.get_mut(&name) {
                    field.expires_at_ms = at_ms;
                }
            }
            (Indexed::Hash(hash), Element::Remove(name)) => drop(hash.remove(&name)),
            (Indexed::Set(set), Element::Member(member)) => drop(set.insert(member)),
            (Indexed::Set(set), Element::Remove(member)) => drop(set.remove(&member)),
            (Indexed::SortedSet(set), Element::Scored(member, score)) => drop(set.insert(member, score)),
            (Indexed::SortedSet(set), Element::Remove(member)) => drop(set.remove(&member)),
            (Indexed::Stream(parts), Element::StreamPart(part)) => {
                parts.insert(StreamPartId::of(&part), part);
            }
            (Indexed::Stream(parts), Element::RemoveStreamPart(id)) => drop(parts.remove(&id)),
            (Indexed::Absent | Indexed::String(_) | Indexed::List(_) | Indexed::Hash(_), _)
            | (Indexed::Set(_) | Indexed::SortedSet(_) | Indexed::Stream(_), _) => return Err(Mismatch),
        }
        Ok(())
    }

    /// Returns edits that create this value. The expiry time of a hash field follows its field.
    pub fn into_edits(self) -> Vec<Edit> {
        let edits = |kind, elements: &mut dyn Iterator<Item = Element>| {
            Edit::of_elements(kind, true, self.attributes.expires_at_ms, elements)
        };
        match self.content {
            Indexed::Absent => Vec::new(),
            Indexed::String(value) => vec![Edit::String(self.attributes, value.into())],
            Indexed::List(list) => {
                edits(Kind::List, &mut (0..).zip(list).map(|(index, value)| Element::Insert(index, value)))
            }
            Indexed::Hash(hash) => {
                let mut fields: Vec<_> = hash.into_iter().collect();
                fields.sort_unstable_by_key(|(_, field)| field.number);
                let elements = |(name, field): (Bytes, Field)| {
                    let expiry = field.expires_at_ms.map(|at| Element::FieldExpiry(name.clone(), Some(at)));
                    std::iter::once(Element::Field(name, field.value)).chain(expiry)
                };
                edits(Kind::Hash, &mut fields.into_iter().flat_map(elements))
            }
            Indexed::Set(set) => edits(Kind::Set, &mut set.into_iter().map(Element::Member)),
            Indexed::SortedSet(set) => edits(
                Kind::SortedSet,
                &mut set.into_iter().map(|(member, score)| Element::Scored(member, score)),
            ),
            Indexed::Stream(parts) => edits(Kind::Stream, &mut parts.into_values().map(Element::StreamPart)),
        }
    }
}

impl Indexed {
    fn empty(kind: Kind) -> Indexed {
        match kind {
            Kind::List => Indexed::List(VecDeque::new()),
            Kind::Hash => Indexed::Hash(BTreeMap::new()),
            Kind::Set => Indexed::Set(BTreeSet::new()),
            Kind::SortedSet => Indexed::SortedSet(BTreeMap::new()),
            Kind::Stream => Indexed::Stream(BTreeMap::new()),
        }
    }

    fn kind(&self) -> Option<Kind> {
        match self {
            Indexed::Absent | Indexed::String(_) => None,
            Indexed::List(_) => Some(Kind::List),
            Indexed::Hash(_) => Some(Kind::Hash),
            Indexed::Set(_) => Some(Kind::Set),
            Indexed::SortedSet(_) => Some(Kind::SortedSet),
            Indexed::Stream(_) => Some(Kind::Stream),
        }
    }
}
