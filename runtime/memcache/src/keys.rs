//! Produces the keys of a multi-key `get` lazily, so that a line with a hundred thousand keys needs no memory
//! beyond the line itself.

use bytes::{Buf, Bytes};
use dkc_base::ids::Namespace;
use dkc_kv::Key;

use crate::KEY_MAX_BYTES;
use crate::line::next_word;

/// Iterates over the keys of a line. Every key is within memcached's limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    namespace: Namespace,
    /// The part of the line that has not been consumed yet.
    words: Bytes,
}

impl Keys {
    /// Validates the keys. Returns `None` if one is too long.
    pub(super) fn new(namespace: &Namespace, words: Bytes) -> Option<Keys> {
        let mut at = 0;
        while let Some(word) = next_word(&words, at) {
            if word.len() > KEY_MAX_BYTES {
                return None;
            }
            at = word.end;
        }
        Some(Keys { namespace: namespace.clone(), words })
    }

    /// Returns the namespace of all keys.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the remaining keys without consuming them.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.words.split(|byte| *byte == b' ').filter(|name| !name.is_empty())
    }

    /// Returns the key if there is exactly one, and otherwise the unchanged iterator.
    pub fn single(mut self) -> Result<Key, Keys> {
        let is_single = next_word(&self.words, 0)
            .is_some_and(|word| self.words[word.end..].iter().all(|byte| *byte == b' '));
        if is_single { self.next().ok_or(self) } else { Err(self) }
    }
}

impl Iterator for Keys {
    type Item = Key;

    fn next(&mut self) -> Option<Key> {
        let word = next_word(&self.words, 0)?;
        self.words.advance(word.start);
        let bytes = self.words.split_to(word.len());
        Some(Key { namespace: self.namespace.clone(), bytes })
    }
}
