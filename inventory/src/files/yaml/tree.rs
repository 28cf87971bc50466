//! Reads YAML into a tree in which every scalar keeps its spelling, and finds the line of any node.
//!
//! The YAML library tells positions only in its errors. So the nodes are numbered in the order of the text,
//! and [`place`] walks the text again and fails on purpose at the wanted node.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;

use dkc_base::ordering::Gather;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_yaml::Value;

/// YAML's merge key, which copies fields from another part of the file.
pub(super) const MERGE: &str = "<<";

/// Returns the texts that one text stands for, or `None` to keep it.
pub(crate) type Expand<'a> = &'a mut dyn FnMut(&str) -> Option<Vec<String>>;

/// A value or a key in a file.
pub(crate) struct Node {
    /// The number of nodes before this one in the text.
    pub(super) ordinal: usize,
    pub(super) content: Content,
}

pub(super) enum Content {
    Null,
    /// `number` is set if YAML reads the text as a whole number, which it does not in quotes.
    Scalar {
        text: String,
        number: Option<u64>,
    },
    List(Vec<Node>),
    /// Keys and values. Merge keys are already expanded.
    Map(Vec<(Node, Node)>),
}

impl Node {
    /// Reads `text`, whose plain value is `shape`.
    pub(super) fn read(text: &str, shape: &Value) -> Result<Node, serde_yaml::Error> {
        Walk { shape, next: &Cell::new(0), stop_at: None }
            .deserialize(serde_yaml::Deserializer::from_str(text))
    }

    /// Returns a scalar as it was written. YAML takes `{app}` without quotes for a map with one empty field,
    /// so that is a text too.
    pub(super) fn text(&self) -> Option<String> {
        match &self.content {
            Content::Scalar { text, .. } => Some(text.clone()),
            Content::Map(entries) => match &entries[..] {
                [(tag, Node { content: Content::Null, .. })] => Some(format!("{{{}}}", tag.text()?)),
                _ => None,
            },
            Content::Null | Content::List(_) => None,
        }
    }

    /// Follows keys and list indexes as far as they exist. Returns the last key or list item found.
    pub(super) fn find(&self, path: &[impl AsRef<str>]) -> &Node {
        let (mut found, mut inside) = (self, self);
        for step in path.iter().map(AsRef::as_ref) {
            let next = match &inside.content {
                Content::Map(entries) => {
                    let is_match = |key: &Node| key.text().is_some_and(|key| key.eq_ignore_ascii_case(step));
                    entries.iter().find(|(key, _)| is_match(key)).map(|(key, value)| (key, value))
                }
                Content::List(items) => {
                    step.parse().ok().and_then(|at: usize| items.get(at)).map(|item| (item, item))
                }
                Content::Null | Content::Scalar { .. } => None,
            };
            let Some(next) = next else { break };
            (found, inside) = next;
        }
        found
    }

    /// Replaces each text at this path of keys with the texts that `expand` returns for it. The path passes
    /// through lists. The new texts keep the place of the old one.
    pub(super) fn expand(&mut self, path: &[&str], expand: Expand<'_>) {
        let ordinal = self.ordinal;
        match (&mut self.content, path) {
            (Content::Map(entries), [step, rest @ ..]) => {
                let is_match =
                    |key: &Node| *step == "*" || key.text().is_some_and(|key| key.eq_ignore_ascii_case(step));
                let values = entries.iter_mut().filter(|(key, _)| is_match(key));
                values.for_each(|(_, value)| value.expand(rest, expand));
            }
            (Content::List(items), _) => {
                for mut item in std::mem::take(items) {
                    let was_text = matches!(item.content, Content::Scalar { .. });
                    item.expand(path, expand);
                    match item.content {
                        Content::List(parts) if was_text => items.extend(parts),
                        _ => items.push(item),
                    }
                }
            }
            (Content::Scalar { text, .. }, []) => {
                if let Some(texts) = expand(text).filter(|texts| texts[..] != [text.as_str()]) {
                    let node = |text| Node { ordinal, content: Content::Scalar { text, number: None } };
                    self.content = Content::List(texts.into_iter().map(node).collect());
                }
            }
            _ => {}
        }
    }

    /// Removes the fields of a map whose names begin with `prefix`.
    pub(super) fn remove_fields(&mut self, prefix: &str) {
        if let Content::Map(entries) = &mut self.content {
            entries.retain(|(key, _)| key.text().is_none_or(|name| !name.starts_with(prefix)));
        }
    }
}

/// Returns the line and column of the node with this ordinal. For an alias, that is the place of its anchor.
pub(super) fn place(text: &str, shape: &Value, ordinal: usize) -> (usize, usize) {
    let next = Cell::new(0);
    let walk = Walk { shape, next: &next, stop_at: Some(ordinal) };
    let error = walk.deserialize(serde_yaml::Deserializer::from_str(text)).err();
    error.and_then(|error| error.location()).map_or((1, 1), |at| (at.line(), at.column()))
}

/// Reads one node. It needs the node's plain value, because the library hands over the spelling of a scalar
/// only when it is asked for a string.
#[derive(Clone, Copy)]
struct Walk<'a> {
    shape: &'a Value,
    next: &'a Cell<usize>,
    stop_at: Option<usize>,
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Node, D::Error> {
        let ordinal = self.next.replace(self.next.get() + 1);
        let shape = if let Value::Tagged(tagged) = self.shape { &tagged.value } else { self.shape };
        let walk = Walk { shape, ..self };
        let content = match shape {
            _ if self.stop_at == Some(ordinal) => from.deserialize_any(Stop)?,
            Value::Null => IgnoredAny::deserialize(from).map(|_| Content::Null)?,
            Value::Sequence(_) => from.deserialize_seq(walk)?,
            Value::Mapping(_) => from.deserialize_map(walk)?,
            _ => from.deserialize_str(walk)?,
        };
        Ok(Node { ordinal, content })
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Content, E> {
        Ok(Content::Scalar { text: text.to_owned(), number: self.shape.as_u64() })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Content, A::Error> {
        let mut items = Vec::new();
        for shape in self.shape.as_sequence().into_iter().flatten() {
            items.extend(from.next_element_seed(Walk { shape, ..self })?);
        }
        Ok(Content::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Content, A::Error> {
        let mut entries = Vec::new();
        for (key, value) in self.shape.as_mapping().into_iter().flatten() {
            entries.extend(from.next_entry_seed(Walk { shape: key, ..self }, Walk { shape: value, ..self })?);
        }
        Ok(Content::Map(expand_merge_keys(entries)))
    }
}

/// A visitor that accepts no value.
struct Stop;

impl Visitor<'_> for Stop {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing")
    }
}

/// Expands a merge key (`<<`) into the fields of the maps that it refers to. The map's own fields override
/// merged fields, and earlier maps override later maps. A merge key whose value is not a map or a list of
/// maps stays, and is refused as an unknown field.
fn expand_merge_keys(mut entries: Vec<(Node, Node)>) -> Vec<(Node, Node)> {
    let is_map = |node: &Node| matches!(node.content, Content::Map(_));
    let is_merge = |(key, value): &(Node, Node)| {
        key.text().as_deref() == Some(MERGE)
            && (is_map(value) || matches!(&value.content, Content::List(items) if items.iter().all(is_map)))
    };
    let Some(at) = entries.iter().position(is_merge) else { return entries };
    let sources = match entries.remove(at).1 {
        Node { content: Content::List(items), .. } => items,
        one => vec![one],
    };
    let mut names: BTreeSet<_> = entries.iter().map(|(key, _)| key.text()).gather();
    for source in sources {
        if let Content::Map(fields) = source.content {
            entries.extend(fields.into_iter().filter(|(key, _)| names.insert(key.text())));
        }
    }
    entries
}
