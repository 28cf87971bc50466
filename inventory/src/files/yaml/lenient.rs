//! Converts a file's tree to a Rust type. The type of a field decides what its text means, so `yes` is true
//! in a flag, `"3"` is 3 in a number, and `1.10` is that text in a name.
//!
//! *Invariant:* every error names the innermost node that caused it.

use std::collections::BTreeSet;
use std::{fmt, slice};

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::tree::{Content, Node};

/// Up to this number, a floating-point number holds every whole number exactly.
const EXACT_WHOLE_NUMBER_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// The reason why a tree does not fit a type.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct Mismatch {
    pub message: String,
    pub ordinal: Option<usize>,
}

impl Error for Mismatch {
    fn custom<T: fmt::Display>(message: T) -> Mismatch {
        Mismatch { message: message.to_string(), ordinal: None }
    }
}

impl Mismatch {
    fn at(self, node: &Node) -> Mismatch {
        Mismatch { ordinal: self.ordinal.or(Some(node.ordinal)), ..self }
    }
}

pub(super) fn deserialize<T: DeserializeOwned>(root: &Node) -> Result<T, Mismatch> {
    T::deserialize(Lenient(root))
}

/// Reads the words of YAML 1.1 for true and false, which Ansible and Compose files use, in any case.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

fn parse_integer(text: &str) -> Option<u64> {
    let float = text.trim().parse::<f64>().ok();
    let integer =
        float.filter(|number| (0.0..=EXACT_WHOLE_NUMBER_MAX).contains(number) && number.fract() == 0.0);
    text.trim().parse().ok().or(integer.map(|number| number as u64))
}

fn read<'de, S: DeserializeSeed<'de>>(seed: S, node: &Node) -> Result<S::Value, Mismatch> {
    seed.deserialize(Lenient(node)).map_err(|error| error.at(node))
}

struct Lenient<'a>(&'a Node);

/// Implements methods of [`Deserializer`] by calling another one.
macro_rules! forward {
    ($to:ident: $($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            self.$to(visitor)
        })+
    };
}

impl<'de> Deserializer<'de> for Lenient<'_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match &self.0.content {
            Content::Null => visitor.visit_unit(),
            Content::Scalar { number: Some(number), .. } => visitor.visit_u64(*number),
            Content::Scalar { text, .. } => visitor.visit_str(text),
            Content::List(items) => visitor.visit_seq(Items(items.iter())),
            Content::Map(entries) => visitor.visit_map(Entries::new(entries)),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.text().as_deref().and_then(parse_bool) {
            Some(value) => visitor.visit_bool(value),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.text().as_deref().and_then(parse_integer) {
            Some(number) => visitor.visit_u64(number),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.text() {
            Some(text) => visitor.visit_str(&text),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.content {
            Content::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.content {
            Content::Null => visitor.visit_seq(Items([].iter())),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.content {
            Content::Null => visitor.visit_map(Entries::new(&[])),
            // A struct would take the items of a list for its fields.
            Content::List(_) => Err(Mismatch::invalid_type(serde::de::Unexpected::Seq, &visitor)),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_map(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        let Some(text) = self.0.text() else { return self.deserialize_any(visitor) };
        let matched = variants.iter().copied().find(|variant| variant.eq_ignore_ascii_case(&text));
        visitor.visit_enum(StrDeserializer::<Mismatch>::new(matched.unwrap_or(&text)))
    }

    forward!(deserialize_u64: deserialize_u8 deserialize_u16 deserialize_u32);
    forward!(deserialize_str: deserialize_string deserialize_identifier);
    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct ignored_any
    }
}

struct Items<'a>(slice::Iter<'a, Node>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Mismatch> {
        self.0.next().map(|item| read(seed, item)).transpose()
    }
}

struct Entries<'a> {
    rest: slice::Iter<'a, (Node, Node)>,
    /// The value of the key that was read last.
    value: Option<&'a Node>,
    /// The keys so far. YAML does not see a duplicate in `{app}` and `"{app}"`.
    seen: BTreeSet<String>,
}

impl<'a> Entries<'a> {
    fn new(entries: &'a [(Node, Node)]) -> Entries<'a> {
        Entries { rest: entries.iter(), value: None, seen: BTreeSet::new() }
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Mismatch> {
        let Some((key, value)) = self.rest.next() else { return Ok(None) };
        if let Some(twice) = key.text().and_then(|name| self.seen.replace(name)) {
            return Err(Mismatch::custom(format!("duplicate entry with key {twice:?}")).at(key));
        }
        self.value = Some(value);
        read(seed, key).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        read(seed, self.value.take().ok_or_else(|| Mismatch::custom("a value has no key"))?)
    }
}
