//! Finds the top keys or clients in bounded memory. Each has a *row* with a *weight*, such as its number of
//! requests.
//!
//! When the list is full, the half with the lowest weights is dropped, and those weights are forgotten. The
//! result is therefore approximate. A key or client that is busy for a whole measuring period normally stays
//! in the list. A key or client that becomes busy late in the period may appear only in the next period.

use std::cmp::Reverse;

use dkc_base::ordering::Order;
use rustc_hash::FxHashMap;

/// The number of rows at which the lighter half is dropped. It also bounds the cost of colliding hashes.
const ROWS_MAX: usize = 512;

/// A row of a [`TopList`].
pub(super) trait Row: Clone {
    fn weight(&self) -> u64;
    /// Adds the measurements of the same row from the previous period.
    fn add_previous_period(&mut self, earlier: &Self);
}

/// The rows with the highest weights in the current and the previous period, indexed by key fingerprint or
/// connection number.
pub(super) struct TopList<R> {
    current: FxHashMap<u64, R>,
    previous: FxHashMap<u64, R>,
}

impl<R> Default for TopList<R> {
    fn default() -> TopList<R> {
        TopList { current: FxHashMap::default(), previous: FxHashMap::default() }
    }
}

impl<R: Row> TopList<R> {
    /// Returns the row of the current period, which `new` creates if there is none.
    pub(crate) fn row(&mut self, id: u64, new: impl FnOnce() -> R) -> &mut R {
        if self.current.len() >= ROWS_MAX {
            self.drop_lighter_half();
        }
        self.current.entry(id).or_insert_with(new)
    }

    #[cold]
    fn drop_lighter_half(&mut self) {
        let mut weights = Vec::from_iter(self.current.values().map(Row::weight));
        let (_, &mut median, heavier) = weights.select_nth_unstable(ROWS_MAX / 2 - 1);
        let mut tied = 0..heavier.iter().filter(|weight| **weight == median).count();
        self.current
            .retain(|_, row| row.weight() > median || row.weight() == median && tied.next().is_some());
    }

    /// Begins a new period. The current rows become the previous ones, and the older rows are dropped.
    pub(crate) fn rotate(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Returns the row with this id, merged over both periods with [`Row::add_previous_period`].
    pub(crate) fn get(&self, id: u64) -> Option<R> {
        let mut rows = [&self.current, &self.previous].into_iter().filter_map(|rows| rows.get(&id));
        let mut sum = rows.next()?.clone();
        rows.for_each(|earlier| sum.add_previous_period(earlier));
        Some(sum)
    }

    /// Returns up to `count` rows, merged over both periods, the highest weight first.
    pub(crate) fn heaviest(&self, count: usize) -> Vec<R> {
        let only_previous = self.previous.keys().filter(|id| !self.current.contains_key(id));
        let mut rows: Vec<R> =
            self.current.keys().chain(only_previous).filter_map(|id| self.get(*id)).collect();
        rows.order_by_key(|row| Reverse(row.weight()));
        rows.truncate(count);
        rows
    }
}
