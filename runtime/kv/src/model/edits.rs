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

    /// Collects the elements that an edit adds.
    pub fn of_elements(kind: Kind, elements: impl IntoIterator<Item = Element>) -> ValuePart {
        let mut part = ValuePart::from(match kind {
            Kind::List => Content::List(Vec::new()),
            Kind::Hash => Content::Hash(Vec::new()),
            Kind::Set => Content::Set(Vec::new()),
            Kind::SortedSet => Content::SortedSet(Vec::new()),
            Kind::Stream => Content::Stream(Vec::new()),
        });
        elements.into_iter().for_each(|element| part.push(element));
        part
    }

    /// Appends an element. Removals and the elements of other types are ignored.
    pub fn push(&mut self, element: Element) {
        use Content::{Hash, List, Set, SortedSet, Stream};
        match (&mut self.content, element) {
            (List(all) | Set(all), Element::Insert(_, value) | Element::Member(value)) => all.push(value),
            (Hash(all), Element::Field(field, value)) => all.push((field, value)),
            (_, Element::FieldExpiry(field, Some(at_ms))) => self.field_expiries.push((field, at_ms)),
            (SortedSet(all), Element::Scored(member, score)) => all.push((score, member)),
            (Stream(all), Element::StreamPart(part)) => all.push(part),
            (Content::String(_) | List(_) | Hash(_) | Set(_) | SortedSet(_) | Stream(_), _) => {}
        }
    }
}

fn to_elements<T>(all: Vec<T>, element: impl Fn(T) -> Element) -> Vec<Element> {
    all.into_iter().map(element).collect()
}
