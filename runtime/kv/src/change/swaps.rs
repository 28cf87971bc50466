//! Tracks where a series of swaps ([`Edit::Swap`](super::Edit::Swap)) has moved the values of keys.

use std::collections::BTreeMap;

use crate::Key;

/// A permutation of keys. The *origin* of a value is the key that held it before the first swap.
#[derive(Debug, Default)]
pub struct Swaps {
    origins: BTreeMap<Key, Key>,
    holders: BTreeMap<Key, Key>,
}

impl Swaps {
    /// Records that two keys have exchanged their values.
    pub fn swap(&mut self, one: &Key, other: &Key) {
        for (holder, origin) in [(one, self.origin(other).clone()), (other, self.origin(one).clone())] {
            self.origins.insert(holder.clone(), origin.clone());
            self.holders.insert(origin, holder.clone());
        }
    }

    /// Returns the origin of the value that this key holds now.
    pub fn origin<'a>(&'a self, holder: &'a Key) -> &'a Key {
        self.origins.get(holder).unwrap_or(holder)
    }

    /// Returns the key that now holds the value with this origin.
    pub fn holder<'a>(&'a self, origin: &'a Key) -> &'a Key {
        self.holders.get(origin).unwrap_or(origin)
    }
}
