//! *Stages* the primary's changes: stores them in a reserved namespace of the standby's own tablets until
//! they are applied. They are stored in *segments*, each of which is a list of changes under one key.
//!
//! A standby cannot undo a change. It therefore applies a batch only once all of it is stored durably, so
//! that it can finish the batch even if the primary and the driver are both lost.

use std::collections::BTreeMap;

use dkc_base::ids::Namespace;
use dkc_cluster::feed::Marker;
use dkc_kv::Key;
use dkc_kv::change::{Change, Edit, Element, Slots, packed_bytes};
use dkc_kv::codec::pack;
use dkc_kv::standby::staging;
use futures::{StreamExt, TryStreamExt, stream};

use super::note::Regions;
use super::tablets::{Tablets, slots_of};
use crate::feed::segments;

/// The number of segments that are staged at once.
const SEGMENTS_AT_ONCE: usize = 8;
/// A batch with more work ([`estimate_work`]) is long. Applying this much takes some tens of milliseconds.
const SHORT_WORK_MAX: u64 = 2_000;
/// This many bytes count as much work as one key or element.
const WORK_BYTES: usize = 1024;

/// A sequence of staged segments (lists of changes). Their keys consist of `id` and a number below
/// `segments`.
pub(crate) struct Queue {
    pub id: u64,
    pub segments: u32,
    pub regions: Regions,
    /// The sum of [`estimate_work`] over the changes.
    work: u64,
}

/// Changes that are stored on the standby but not yet scheduled to be applied, and the marker of the primary
/// that the standby reaches by applying them.
pub(crate) struct StagedChanges {
    pub queue: Queue,
    pub marker: Marker,
}

impl StagedChanges {
    pub(crate) fn after(marker: Marker) -> StagedChanges {
        StagedChanges { queue: Queue::new(), marker }
    }
}

pub(crate) fn segment_key(queue: u64, number: u32) -> Key {
    Key { namespace: staging().clone(), bytes: format!("{queue:x}:{number}").into() }
}

/// Estimates the work of applying a change, as a number of keys or elements.
fn estimate_work(change: &Change) -> u64 {
    let of_element =
        |element: &Element| if let Element::RemoveRange(_, count) = element { *count } else { 1 };
    let count = match change {
        // A tablet that has further slots deletes the keys one by one.
        Change::Flush(..) => SHORT_WORK_MAX + 1,
        Change::Key(_, Edit::Collection { elements, .. }) => elements.iter().map(of_element).sum(),
        Change::Key(..) => 1,
    };
    count + (packed_bytes(change) / WORK_BYTES) as u64
}

/// Returns whether applying these queues takes so long that reads should not wait for it. Snapshots for the
/// reads cost two more writes to each tablet and empty the caches of the slaves, so a short batch has none.
/// A simulation chooses at random, so that it covers both ways.
pub(crate) fn is_long(queues: &[Queue]) -> bool {
    if cfg!(feature = "simulation") {
        return queues.iter().any(|queue| queue.id.is_multiple_of(2));
    }
    queues.iter().map(|queue| queue.work).sum::<u64>() > SHORT_WORK_MAX
}

/// Moves the flushes to the front, and joins flushes of one namespace whose slot ranges touch or overlap.
/// Drops every change that a later flush would erase, so the result of applying the list stays the same.
///
/// A `FLUSHALL` arrives as one flush for each tablet of the primary. Joined, they cover whole tablets of the
/// standby, which can then flush in constant time instead of deleting key by key.
fn flushes_first(changes: Vec<Change>) -> Vec<Change> {
    let (mut flushed, mut kept) = (BTreeMap::<Namespace, Vec<Slots>>::new(), Vec::new());
    for change in changes.into_iter().rev() {
        if let Change::Flush(namespace, slots) = change {
            let ranges = flushed.entry(namespace).or_default();
            let is_near = |range: &mut Slots| range.first <= slots.last + 1 && slots.first <= range.last + 1;
            let join = |all: Slots, one: Slots| Slots {
                first: all.first.min(one.first),
                last: all.last.max(one.last),
            };
            let joined = ranges.extract_if(.., is_near).fold(slots, join);
            ranges.push(joined);
        } else if !flushed
            .get(change.namespace())
            .is_some_and(|all| all.iter().any(|item| item.covers(slots_of(&change))))
        {
            kept.push(change);
        }
    }
    let flushes = flushed.into_iter().flat_map(|(namespace, ranges)| {
        ranges.into_iter().map(move |slots| Change::Flush(namespace.clone(), slots))
    });
    flushes.chain(kept.into_iter().rev()).collect()
}

impl Queue {
    pub(crate) fn new() -> Queue {
        Queue { id: dkc_platform::random::unique_u64(), segments: 0, regions: Regions::default(), work: 0 }
    }

    pub(crate) async fn push(&mut self, tablets: &Tablets, changes: Vec<Change>) -> Result<(), String> {
        changes.iter().for_each(|change| self.regions.add(slots_of(change)));
        self.work += changes.iter().map(estimate_work).sum::<u64>();
        let mut staging = Vec::new();
        for segment in segments(flushes_first(changes)) {
            let key = segment_key(self.id, self.segments);
            staging.push(async move { tablets.stage(key, Some(pack(&segment))).await });
            self.segments += 1;
        }
        stream::iter(staging).buffer_unordered(SEGMENTS_AT_ONCE).try_collect().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flushes_of_all_tablets_become_one_and_void_only_earlier_changes() {
        let delete = |namespace: &str, key: &'static str| {
            Change::Key(Key { namespace: namespace.parse().unwrap(), bytes: key.into() }, Edit::Delete)
        };
        let flush = |first, last| Change::Flush("a".parse().unwrap(), Slots { first, last });
        let changes = vec![
            delete("a", "before"),
            delete("b", "other"),
            flush(0, 99),
            flush(200, 16_383),
            flush(100, 199),
            delete("a", "after"),
        ];
        assert_eq!(flushes_first(changes), [flush(0, 16_383), delete("b", "other"), delete("a", "after")]);
    }
}
