//! Provides snapshots of a group's state, which stay readable while commits and ingestions continue. Also
//! implements the scan that merges rows in memory with the rows of the engine.

use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dkc_cluster::ring::SlotId;
use dkc_tablet::{OwnRows, Rows};

use crate::StorageError;
use crate::engine::View;
use crate::memory::hashed_row::HashedRow;
use crate::memory::layer::Layer;
use crate::memory::memtable::MergedRows;
use crate::position::Position;
use crate::row::SYSTEM_KIND;
use crate::row_prefix::RowLocation;

/// The limit on the buffer size that is reserved for a chunk in advance.
const RESERVED_MAX_BYTES: usize = 1 << 20;

/// The state of a group at one applied position. Cheap to clone.
#[derive(Clone)]
pub struct TabletSnapshot {
    inner: Arc<Inner>,
}

struct Inner {
    /// Keeps the rows from being removed, even if the group is dropped or replaced.
    location: RowLocation,
    layers: Vec<Arc<Layer>>,
    view: Box<dyn View>,
    position: Position,
}

/// A piece of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Chunk {
    pub rows: Vec<(Bytes, Bytes)>,
    /// The `after` argument for the next call of [`TabletSnapshot::chunk`], or `None` if this is the last
    /// chunk.
    pub next: Option<Bytes>,
}

impl TabletSnapshot {
    pub(super) fn new(
        location: RowLocation,
        layers: Vec<Arc<Layer>>,
        view: Box<dyn View>,
        position: Position,
    ) -> TabletSnapshot {
        TabletSnapshot { inner: Arc::new(Inner { location, layers, view, position }) }
    }

    pub fn applied(&self) -> Option<Bytes> {
        self.inner.position.applied.clone()
    }

    pub fn membership(&self) -> Option<Bytes> {
        self.inner.position.membership.clone()
    }

    /// Reads the group's rows from the files, past the engine's cache, and marks the group as unreadable if
    /// they are damaged. `has_read` receives the size of each row, and returns whether to continue.
    pub fn verify(&self, has_read: &mut dyn FnMut(usize) -> bool) -> Result<(), StorageError> {
        self.inner.location.verify(&*self.inner.view, has_read)
    }

    /// Returns the rows after `after`, or from the start if it is `None`. The chunk ends with the row that
    /// brings its size to `bytes_max`.
    ///
    /// If `slots` is given, rows of other slots are left out. The store's own rows are never included.
    pub fn chunk(
        &self,
        after: Option<&[u8]>,
        bytes_max: usize,
        slots: Option<RangeInclusive<SlotId>>,
    ) -> Result<Chunk, StorageError> {
        // All rows of the chunk share one buffer.
        let (mut bytes, mut ends, mut is_full) = (BytesMut::new(), Vec::new(), false);
        // Appending a zero byte gives the next larger row key.
        let from = after.map_or_else(Vec::new, |after| [after, &[0]].concat());
        OwnRows::new(self, slots).scan(&from, &mut |row, value| {
            is_full = bytes.len() >= bytes_max;
            if is_full {
                return false;
            }
            if ends.is_empty() {
                // Reserve one extra row, because the last row exceeds `bytes_max` and most rows have a
                // similar size.
                bytes.reserve(bytes_max.min(RESERVED_MAX_BYTES) + row.len() + value.len());
            }
            bytes.extend_from_slice(row);
            ends.push((bytes.len(), bytes.len() + value.len()));
            bytes.extend_from_slice(value);
            true
        })?;
        let (bytes, mut from) = (bytes.freeze(), 0);
        let rows: Vec<(Bytes, Bytes)> = ends
            .into_iter()
            .map(|(middle, end)| {
                (bytes.slice(std::mem::replace(&mut from, end)..middle), bytes.slice(middle..end))
            })
            .collect();
        let next = rows.last().filter(|_| is_full).map(|(row, _)| Bytes::copy_from_slice(row));
        Ok(Chunk { rows, next })
    }
}

impl Rows for TabletSnapshot {
    type Error = StorageError;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let location = &self.inner.location;
        location.check_readable()?;
        let hashed = HashedRow::new(row);
        match self.inner.layers.iter().find_map(|layer| layer.get(hashed)) {
            Some(value) => Ok(value.clone()),
            None => {
                let look_up = || self.inner.view.get(&location.key(row));
                look_up().or_else(|error| location.lookup_failed(error, look_up))
            }
        }
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StorageError> {
        self.scan_range(from, &[SYSTEM_KIND], visit)
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        let rows = MergedRows::new(&self.inner.layers, Bound::Included(from));
        scan_merged(&*self.inner.view, &self.inner.location, rows, (from, to), visit).map(drop)
    }
}

/// The entries that one scan has stepped over.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ScanSteps {
    /// Rows that the visitor received.
    pub live: u64,
    /// Tombstones in the memtable, and the engine's rows that the memtable hides.
    pub dead_in_memory: u64,
    /// Tombstones and replaced versions in the engine.
    pub dead_in_engine: u64,
}

/// Visits the rows `from..to` of a group: the engine's rows, overlaid with the `newer` ones. Both sources
/// advance together, one entry at a time, so neither runs ahead of the row at which the visitor stops.
pub(super) fn scan_merged(
    engine: &dyn View,
    location: &RowLocation,
    newer: MergedRows<'_>,
    (from, to): (&[u8], &[u8]),
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<ScanSteps, StorageError> {
    let mut newer = newer.take_while(|(row, _)| row[..] < *to).peekable();
    let (mut steps, mut hidden, mut continues) = (ScanSteps::default(), 0, true);
    let mut step = |row: &[u8], value: Option<&[u8]>| {
        *(if value.is_some() { &mut steps.live } else { &mut steps.dead_in_memory }) += 1;
        value.is_none_or(|value| visit(row, value))
    };
    location.scan(engine, from, to, &mut |row, value| {
        let mut is_hidden = false;
        while continues && let Some((newer, value)) = newer.next_if(|(newer, _)| newer[..] <= *row) {
            is_hidden = newer[..] == *row;
            continues = step(newer, value.as_deref());
        }
        match value {
            None => steps.dead_in_engine += 1,
            Some(_) if is_hidden => hidden += 1,
            Some(_) => continues = continues && step(row, value),
        }
        continues
    })?;
    while continues && let Some((row, value)) = newer.next() {
        continues = step(row, value.as_deref());
    }
    steps.dead_in_memory += hidden;
    Ok(steps)
}
