//! Shares the text of namespaces without a reference count. Every key carries its namespace, so a node
//! parses, clones and compares the same few names millions of times.
//!
//! A fixed table keeps the first name for each of its slots until the process ends. Other names are counted
//! by reference. Only the speed differs between the two.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use xxhash_rust::xxh3::xxh3_64;

const SLOTS: usize = 1024;

static TABLE: [OnceLock<Name>; SLOTS] = [const { OnceLock::new() }; SLOTS];

#[derive(Clone)]
pub(crate) enum InternedName {
    Static(&'static Name),
    Counted(Arc<Name>),
}

pub(crate) struct Name {
    text: Box<str>,
    /// See `Namespace::tag_hash`.
    tag_hash: Option<u64>,
}

impl Name {
    fn new(text: &str) -> Name {
        let tag_hash = tag_of(text).map(|tag| xxh3_64(&[tag.as_bytes(), &[0]].concat()));
        Name { text: text.into(), tag_hash }
    }
}

/// Returns the text between the braces with which a name begins.
#[inline]
pub(crate) fn tag_of(name: &str) -> Option<&str> {
    let rest = name.strip_prefix('{')?;
    rest.get(..rest.bytes().position(|byte| byte == b'}')?)
}

fn slot_for(name: &[u8]) -> &'static OnceLock<Name> {
    &TABLE[name.iter().fold(0_usize, |hash, byte| hash.wrapping_mul(33) ^ usize::from(*byte)) % SLOTS]
}

impl InternedName {
    /// Returns the name if the table has it.
    pub(crate) fn find(name: &[u8]) -> Option<InternedName> {
        slot_for(name).get().filter(|known| known.text.as_bytes() == name).map(InternedName::Static)
    }

    pub(crate) fn new(name: &str) -> InternedName {
        match slot_for(name.as_bytes()).get_or_init(|| Name::new(name)) {
            known if *known.text == *name => InternedName::Static(known),
            _ => InternedName::Counted(Arc::new(Name::new(name))),
        }
    }

    #[inline]
    pub(crate) fn tag_hash(&self) -> Option<u64> {
        self.name().tag_hash
    }

    #[inline]
    fn name(&self) -> &Name {
        match self {
            InternedName::Static(name) => name,
            InternedName::Counted(name) => name,
        }
    }
}

impl Deref for InternedName {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        &self.name().text
    }
}

impl Ord for InternedName {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if std::ptr::eq(&**self, &**other) { Ordering::Equal } else { (**self).cmp(other) }
    }
}

impl PartialOrd for InternedName {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for InternedName {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for InternedName {}

impl Hash for InternedName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for InternedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_compare_by_their_text_when_the_table_is_full() {
        let texts: Vec<String> = (0..3 * SLOTS).map(|number| format!("n{number:04}")).collect();
        let names: Vec<InternedName> = texts.iter().map(|text| InternedName::new(text)).collect();
        assert!(names.is_sorted_by(|one, next| one < next));
        for (text, name) in texts.iter().zip(&names) {
            assert_eq!((&**name, name), (text.as_str(), &InternedName::new(text)));
            assert!(InternedName::find(text.as_bytes()).is_none_or(|found| found == *name));
        }
    }
}
