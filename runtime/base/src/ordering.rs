//! Sorts slices and fills ordered collections with little machine code.
//!
//! The standard library compiles its sort, about 15 KB of code, again for each closure. `collect` into a
//! `BTreeMap` or a `BTreeSet` sorts too, and gets a copy for each iterator. The functions here have the same
//! results and complexity, but run a few times slower. Use the standard ones where a request waits for them.

use std::cmp::Ordering;

/// Stable sorts that share one copy of the algorithm.
pub trait Order<T> {
    /// Like [`slice::sort_by`].
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Like [`slice::sort`].
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

impl<T> Order<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_positions(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        permute(sources, &mut |one, other| self.swap(one, other));
    }
}

fn sorted_positions(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..length);
    positions.sort_by(|one, other| compare(*one, *other));
    positions
}

/// Moves the element at `sources[i]` to position `i`, by following each cycle of the permutation.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

/// Fills a `BTreeMap` or a `BTreeSet` without a sort.
pub trait Gather: Iterator + Sized {
    /// Like [`Iterator::collect`], but inserts one item at a time. A map keeps the last value of a key.
    fn gather<C: Default + Extend<Self::Item> + FromIterator<Self::Item>>(self) -> C {
        // `FromIterator` lets the compiler infer the same types as for `collect`.
        let mut collection = C::default();
        for item in self {
            collection.extend(Some(item));
        }
        collection
    }
}

impl<I: Iterator> Gather for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_results_are_those_of_the_standard_library(
            pairs in prop::collection::vec((0..20_u8, any::<u8>()), 0..200),
        ) {
            let gathered: BTreeMap<u8, u8> = pairs.iter().copied().gather();
            prop_assert_eq!(gathered, BTreeMap::from_iter(pairs.clone()));

            let (mut ordered, mut sorted) = (pairs.clone(), pairs);
            ordered.order_by_key(|pair| pair.0);
            sorted.sort_by_key(|pair| pair.0);
            prop_assert_eq!(&ordered, &sorted);
            ordered.order();
            sorted.sort();
            prop_assert_eq!(ordered, sorted);
        }
    }
}
