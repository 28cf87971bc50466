//! Converts between a value and the edits of the change feed that create it from nothing.

use super::ValuePart;
use crate::change::{Attributes, Edit, Element, Kind, LIST_END};
use crate::operation::Content;

impl ValuePart {
    /// Returns the edit that stores this part. `is_new` is true for the first part of a collection.
    pub fn into_edit(self, attributes: Attributes, is_new: bool) -> Edit {
        let (kind, mut elements): (Kind, Vec<Element>) = match self.content {
            Content::String(value) => return Edit::String(attributes, value),
            Content::List(all) => (Kind::List, to_elements(all, |value| Element::Insert(LIST_END, value))),
            Content::Hash(all) => {
                (Kind::Hash, to_elements(all, |(field, value)| Element::Field(field, value)))
            }
            Content::Set(all) => (Kind::Set, to_elements(all, Element::Member)),
            Content::SortedSet(all) => {
                (Kind::SortedSet, to_elements(all, |(score, it)| Element::Scored(it, score)))
            }
            Content::Stream(all) => (Kind::Stream, to_elements(all, Element::StreamPart)),
        };
        elements.extend(to_elements(self.field_expiries, |(field, at_ms)| {
            Element::FieldExpiry(field, Some(at_ms))
        }));
        Edit::Collection { kind, is_new, expires_at_ms: attributes.expires_at_ms, elements }
    }

    /// Collects the elements that an edit adds. Removals are ignored.
    pub fn of_elements(kind: Kind, elements: impl IntoIterator<Item = Element>) -> ValuePart {
        let (mut values, mut pairs, mut scored, mut parts) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut field_expiries = Vec::new();
        for element in elements {
            match element {
                Element::Insert(_, value) | Element::Member(value) => values.push(value),
                Element::Field(field, value) => pairs.push((field, value)),
                Element::FieldExpiry(field, at_ms) => {
                    field_expiries.extend(at_ms.map(|at_ms| (field, at_ms)))
                }
                Element::Scored(member, score) => scored.push((score, member)),
                Element::StreamPart(part) => parts.push(part),
                Element::RemoveRange(..) | Element::Remove(_) | Element::RemoveStreamPart(_) => {}
            }
        }
        let content = match kind {
            Kind::List => Content::List(values),
            Kind::Hash => Content::Hash(pairs),
            Kind::Set => Content::Set(values),
            Kind::SortedSet => Content::SortedSet(scored),
            Kind::Stream => Content::Stream(parts),
        };
        ValuePart { content, field_expiries }
    }
}

fn to_elements<T>(all: Vec<T>, element: impl Fn(T) -> Element) -> Vec<Element> {
    all.into_iter().map(element).collect()
}
