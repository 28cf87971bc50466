//! Keeps the in-memory state of one group. [`Tail`] is the state that callers see, including queued changes.
//! [`RecordIndex`] has the positions of the entries that the writer has written to segments.
//!
//! *Invariant:* `Tail` releases an entry's payload only after the entry has been written and `RecordIndex`
//! has its position.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use dkc_platform::blocking::free;

use crate::GroupState;

/// The location of a record: its segment, and its offset and payload length in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordPosition {
    pub generation: u64,
    pub offset: u32,
    pub payload_length: u32,
}

/// A group's log as callers see it. It has an element for every live entry, but only recent entries have
/// their payload in memory.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, Bytes)>,
    /// The index of `payloads[0]`.
    first: u64,
    payloads: VecDeque<Option<Bytes>>,
    /// The first index whose payload is still in memory.
    cached_from: u64,
    cached_bytes: usize,
    /// The first index that the writer has not written yet.
    written_below: u64,
    /// The number of truncations so far. Each append carries the value from when it was queued, so that
    /// `written` can ignore an append whose entries may have been truncated meanwhile.
    pub truncations: u64,
}

impl Tail {
    /// Returns the state after a restart, when every entry is on disk and no payload is in memory.
    pub(crate) fn recovered(group_index: &RecordIndex) -> Tail {
        let next = group_index.first + group_index.positions.len() as u64;
        Tail {
            vote: group_index.vote.clone(),
            committed: group_index.committed.clone(),
            purged: group_index.purged.clone(),
            first: group_index.first,
            payloads: VecDeque::from(vec![None; group_index.positions.len()]),
            cached_from: next,
            cached_bytes: 0,
            written_below: next,
            truncations: 0,
        }
    }

    /// Clears the state, because the group has left this server.
    pub(crate) fn forget(&mut self) {
        free(self.payloads.len(), std::mem::take(&mut self.payloads));
        *self = Tail { truncations: self.truncations + 1, ..Tail::default() };
    }

    fn next(&self) -> u64 {
        self.first + self.payloads.len() as u64
    }

    pub(crate) fn purged_to(&self) -> Option<u64> {
        self.purged.as_ref().map(|(index, _)| *index)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.payloads.is_empty() && self.vote.is_none() && self.purged.is_none() && self.committed.is_none()
    }

    /// Returns the index that the next entry must have, or `None` if any index is allowed.
    fn next_index(&self) -> Option<u64> {
        match (&self.purged, self.payloads.is_empty()) {
            (_, false) => Some(self.next()),
            (Some((purged, _)), true) => Some(purged + 1),
            (None, true) => None,
        }
    }

    pub(crate) fn append(&mut self, entries: &[(u64, Bytes)]) -> Result<(), String> {
        let mut expected = self.next_index();
        for (index, _) in entries {
            if expected.is_some_and(|want| want != *index) {
                return Err(format!(
                    "entry {index} does not follow: {} is next",
                    expected.unwrap_or_default()
                ));
            }
            expected = Some(index + 1);
        }
        for (index, payload) in entries {
            if self.payloads.is_empty() {
                (self.first, self.cached_from, self.written_below) = (*index, *index, *index);
            }
            self.cached_bytes += payload.len();
            self.payloads.push_back(Some(payload.clone()));
        }
        self.assert_order();
        Ok(())
    }

    pub(crate) fn truncate_from(&mut self, index: u64) {
        self.truncations += 1;
        while !self.payloads.is_empty() && self.next() > index {
            self.cached_bytes -= self.payloads.pop_back().flatten().map_or(0, |p| p.len());
        }
        self.written_below = self.written_below.min(self.next());
        self.cached_from = self.cached_from.min(self.next());
        self.assert_order();
    }

    /// Asserts that every entry that is not written yet still has its payload in memory.
    fn assert_order(&self) {
        debug_assert!(
            self.payloads.is_empty()
                || (self.first <= self.cached_from
                    && self.cached_from <= self.written_below
                    && self.written_below <= self.next()),
            "entries {} to {}, in memory from {}, written below {}",
            self.first,
            self.next(),
            self.cached_from,
            self.written_below
        );
    }

    pub(crate) fn purge_to(&mut self, index: u64, marker: Bytes) {
        let count = (index.saturating_add(1).saturating_sub(self.first) as usize).min(self.payloads.len());
        let cached: Vec<Bytes> = self.payloads.drain(..count).flatten().collect();
        self.cached_bytes -= cached.iter().map(Bytes::len).sum::<usize>();
        self.first += count as u64;
        free(cached.len(), cached);
        self.cached_from = self.cached_from.max(self.first);
        self.written_below = self.written_below.max(self.first);
        debug_assert!(
            self.purged.as_ref().is_none_or(|(before, _)| *before <= index),
            "purged up to {:?}, now up to {index}",
            self.purged
        );
        self.purged = Some((index, marker));
        self.assert_order();
    }

    /// Records that the writer has written all entries up to `index`, unless the log was truncated since they
    /// were queued. Then releases the oldest written payloads until at most `cache_bytes` remain.
    pub(crate) fn written(&mut self, truncations: u64, index: u64, cache_bytes: usize) {
        if truncations == self.truncations {
            self.written_below = self.written_below.max(index + 1).min(self.next());
        }
        while self.cached_bytes > cache_bytes && self.cached_from < self.written_below {
            let position = (self.cached_from - self.first) as usize;
            self.cached_bytes -= self.payloads[position].take().map_or(0, |p| p.len());
            self.cached_from += 1;
        }
        self.assert_order();
    }

    /// Returns the first `count_max` existing entries in `range`, each with its payload if that is in memory.
    pub(crate) fn read(&self, range: Range<u64>, count_max: usize) -> Vec<(u64, Option<Bytes>)> {
        let (from, to) = (range.start.max(self.first), range.end.min(self.next()));
        (from..to)
            .take(count_max)
            .map(|index| (index, self.payloads[(index - self.first) as usize].clone()))
            .collect()
    }

    pub(crate) fn state(&self) -> GroupState {
        let last = self.next().checked_sub(1).filter(|_| !self.payloads.is_empty());
        GroupState {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            first_index: last.map(|_| self.first),
            last_index: last,
        }
    }
}

/// A group's log as far as the writer has written it, with the position of each live entry.
#[derive(Debug, Default)]
pub(super) struct RecordIndex {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, Bytes)>,
    first: u64,
    positions: VecDeque<RecordPosition>,
}

impl RecordIndex {
    pub(crate) fn new(first: u64, positions: VecDeque<RecordPosition>) -> RecordIndex {
        RecordIndex { first, positions, ..RecordIndex::default() }
    }

    pub(crate) fn first(&self) -> Option<u64> {
        (!self.positions.is_empty()).then_some(self.first)
    }

    pub(crate) fn push(&mut self, index: u64, position: RecordPosition) {
        if self.positions.is_empty() {
            self.first = index;
        }
        debug_assert_eq!(
            self.first + self.positions.len() as u64,
            index,
            "records of a group are consecutive"
        );
        self.positions.push_back(position);
    }

    pub(crate) fn position(&self, index: u64) -> Option<RecordPosition> {
        index.checked_sub(self.first).and_then(|at| self.positions.get(at as usize)).copied()
    }

    pub(crate) fn set_position(&mut self, index: u64, position: RecordPosition) {
        if let Some(slot) = index.checked_sub(self.first).and_then(|at| self.positions.get_mut(at as usize)) {
            *slot = position;
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, RecordPosition)> + '_ {
        self.positions.iter().enumerate().map(|(at, position)| (self.first + at as u64, *position))
    }

    /// Removes the entries from `index` on, and returns their positions.
    pub(crate) fn truncate_from(&mut self, index: u64) -> VecDeque<RecordPosition> {
        let keep = (index.saturating_sub(self.first) as usize).min(self.positions.len());
        self.positions.split_off(keep)
    }

    /// Removes the entries up to and including `index`, and returns their positions.
    pub(crate) fn purge_to(&mut self, index: u64) -> VecDeque<RecordPosition> {
        let gone = (index.saturating_add(1).saturating_sub(self.first) as usize).min(self.positions.len());
        let rest = self.positions.split_off(gone);
        self.first += gone as u64;
        std::mem::replace(&mut self.positions, rest)
    }
}
