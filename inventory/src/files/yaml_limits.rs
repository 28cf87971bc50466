//! Refuses YAML that would take far more time or memory than its size suggests. The parser's time is
//! quadratic in the depth of brackets, and every alias copies the value that it names.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor};

/// The deepest nesting of `[` and `{`. dkc's files need fewer than ten levels.
const DEPTH_MAX: usize = 64;
/// The size to which aliases may expand any file, and the factor by which they may expand a large one.
const EXPANDED_BYTES_MIN: usize = 8 << 20;
const EXPANSION_MAX: usize = 8;
/// The size that each value counts for, in addition to its text.
const VALUE_BYTES: usize = 16;

/// Returns the line and column of a violation, and the limit that it exceeds. Syntax errors are left to the
/// parser.
pub fn violation(text: &str) -> Option<((usize, usize), String)> {
    if let Some(place) = too_deep(text) {
        return Some((place, format!("brackets are nested more than {DEPTH_MAX} deep")));
    }
    if !text.contains('*') {
        return None;
    }
    let limit = EXPANDED_BYTES_MIN.max(EXPANSION_MAX * text.len());
    let left = Cell::new(Some(limit));
    let error = Budget(&left).deserialize(serde_yaml::Deserializer::from_str(text)).err()?;
    let place = error.location().map_or((1, 1), |at| (at.line(), at.column()));
    left.get().is_none().then(|| (place, format!("aliases expand the file to more than {} MiB", limit >> 20)))
}

/// Finds the first bracket beyond [`DEPTH_MAX`]. Brackets in comments and in quoted strings do not count.
fn too_deep(text: &str) -> Option<(usize, usize)> {
    let (mut depth, mut quote) = (0usize, None);
    for (index, line) in text.lines().enumerate() {
        // `last` is the previous character, and `mark` is the last character other than white space.
        // A quote starts a string only after a mark such as `[` or `:`, so the one in `it's` does not.
        let (mut last, mut mark, mut is_escaped) = (' ', ',', false);
        for (column, character) in line.chars().enumerate() {
            match (quote, character) {
                (Some(_), _) if is_escaped => is_escaped = false,
                (Some('"'), '\\') => is_escaped = true,
                (Some(open), _) => quote = quote.filter(|_| character != open),
                (None, '#') if last.is_whitespace() => break,
                (None, '"' | '\'') if "[{,:-?'".contains(mark) => quote = Some(character),
                (None, '[' | '{') if depth == DEPTH_MAX => return Some((index + 1, column + 1)),
                (None, '[' | '{') => depth += 1,
                (None, ']' | '}') => depth = depth.saturating_sub(1),
                (None, _) => {}
            }
            last = character;
            mark = if character.is_whitespace() { mark } else { character };
        }
    }
    None
}

/// Walks a document without keeping it, and fails once the remaining bytes are used up.
#[derive(Clone, Copy)]
struct Budget<'a>(&'a Cell<Option<usize>>);

impl Budget<'_> {
    fn spend<E: Error>(self, bytes: usize) -> Result<(), E> {
        self.0.set(self.0.get().and_then(|left| left.checked_sub(bytes)));
        self.0.get().map(drop).ok_or_else(|| E::custom("too large"))
    }
}

impl<'de> DeserializeSeed<'de> for Budget<'_> {
    type Value = ();

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.spend(VALUE_BYTES)?;
        deserializer.deserialize_any(self)
    }
}

macro_rules! accept_scalars {
    ($($method:ident: $type:ty),+) => {
        $(fn $method<E: Error>(self, _: $type) -> Result<(), E> {
            Ok(())
        })+
    };
}

impl<'de> Visitor<'de> for Budget<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    accept_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64);
    accept_scalars!(visit_i128: i128, visit_u128: u128);

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.spend(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while fields.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }

    /// Visits a value with a tag, such as `!name value`.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant_seed(self)?.1.newtype_variant_seed(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_nesting_is_refused_at_the_first_bracket_too_many() {
        let nested = |depth: usize| format!("a: {}{}", "[".repeat(depth), "]".repeat(depth));
        assert_eq!(violation(&nested(DEPTH_MAX)), None);
        assert_eq!(violation(&nested(DEPTH_MAX + 1)).unwrap().0, (1, DEPTH_MAX + 4));
        assert!(violation(&"[".repeat(200_000)).is_some());
        assert!(violation(&"[\"]\", ']', # ]\n".repeat(1000)).is_some(), "these brackets close nothing");
        assert_eq!(violation(&"- \"[[\\\"[\" # [[\n- '[''['\n- it's [a]\n".repeat(1000)), None);
    }

    #[test]
    fn alias_expansion_is_limited() {
        let copies = |count: usize| format!("a: &a [{}]\nb: !t [{}]", "x,".repeat(1000), "*a,".repeat(count));
        assert_eq!(violation(&copies(50)), None);
        assert!(violation(&copies(40_000)).unwrap().1.contains("more than 8 MiB"));
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a,".repeat(1000));
        assert!(violation(&long).is_some());
    }
}
