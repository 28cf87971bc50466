//! Has the store load the data rows of the next commands into the processor's cache. Their cache misses then
//! overlap, whereas each lookup would wait for its own.

use dkc_base::ids::Namespace;
use dkc_kv::{Key, Operation, Write};

use crate::{Item, Rows};

/// With fewer keys there is little to overlap.
const KEYS_MIN: usize = 4;
/// The keys that are loaded together. With many more, the first commands would evict the rows of the last.
const KEYS_PER_STEP: usize = 32;
/// The rows of more keys would evict each other.
const KEYS_MAX: usize = 2048;

/// The keys whose rows are loaded together.
#[derive(Default)]
pub struct NextKeys<'k>(Vec<(&'k Namespace, &'k [u8])>);

impl<'k> NextKeys<'k> {
    /// Adds a request, which has its first key, and its operations if it consists of them.
    pub fn add(&mut self, first: Option<&'k Key>, operations: &'k [Operation]) {
        let Some(Key { namespace, bytes }) = first else { return };
        let later = operations.array_windows().filter(|[last, next]| last.key != next.key);
        let keys = std::iter::once(bytes).chain(later.map(|[_, next]| &next.key));
        self.0.extend(keys.take(KEYS_MAX - self.0.len()).map(|key| (namespace, &key[..])));
    }

    /// Returns whether no key has been added.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Loads the rows, if there are enough of them to gain from it, and forgets the keys.
    pub fn touch(&mut self, rows: &(impl Rows + ?Sized)) {
        if self.0.len() >= KEYS_MIN {
            rows.touch_keys(&self.0);
        }
        self.0.clear();
    }
}

/// Returns the items in order, and loads the rows of a few at a time before it returns the first of them.
pub(crate) fn ahead_of<'b>(items: &'b [Item], rows: &(impl Rows + ?Sized)) -> impl Iterator<Item = &'b Item> {
    let (mut keys, mut touched) = (NextKeys(Vec::with_capacity(2 * KEYS_PER_STEP)), 0);
    items.iter().enumerate().map(move |(at, item)| {
        if at == touched {
            while let Some(Item { write, .. }) = items.get(touched).filter(|_| keys.0.len() < KEYS_PER_STEP) {
                keys.add(write.key(), if let Write::Operations(all) = write { all.commands() } else { &[] });
                touched += 1;
            }
            keys.touch(rows);
        }
        item
    })
}
