//! Tracks which incarnations are in use. An incarnation is a number that prefixes every row and identifies
//! one state of one replica. A new replica and an incoming Raft snapshot each get a new number. The
//! allocation is durable before the first row is written, and a number is never reused.
//!
//! *Invariant:* an incarnation is released only when the catalog on disk no longer names it, and no store,
//! snapshot or ingestion holds it. Compaction removes the rows of released incarnations, and the unclaimed
//! slots of shared ones. This module alone decides which rows are abandoned.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::mutant::Mutant;
use dkc_cluster::ring::SlotId;
use dkc_tablet::slot_in;
use parking_lot::Mutex;

use crate::StorageError;

/// The length of the incarnation number in front of every row.
pub const PREFIX_BYTES: usize = 8;

/// The part of an incarnation that one holder needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Whole,
    /// The rows that belong to no slot, such as sessions and the applied position.
    Own,
    /// The rows of these slots. After a split, both tablets keep their slots in the parent's incarnation.
    Slots(RangeInclusive<SlotId>),
}

impl Part {
    pub(crate) fn holds(&self, row: &[u8]) -> bool {
        match (self, slot_in(row)) {
            (Part::Whole, _) | (Part::Own, None) => true,
            (Part::Slots(slots), Some(slot)) => slots.contains(&slot),
            (Part::Own, Some(_)) | (Part::Slots(_), None) => false,
        }
    }
}

/// The reason why a state cannot be read.
#[derive(Debug, Clone)]
pub(crate) struct Loss {
    pub reason: String,
    /// False if the disk has only failed to read, which may pass.
    pub is_permanent: bool,
    /// Whether the remaining rows are read anyway, as if the lost ones had never been written.
    pub is_accepted: bool,
}

impl Loss {
    pub(crate) fn permanent(reason: &str) -> Loss {
        Loss { reason: reason.into(), is_permanent: true, is_accepted: false }
    }

    pub(crate) fn from_error(error: &StorageError) -> Loss {
        Loss { is_permanent: !error.is_device_failure(), ..Loss::permanent(&error.describe_loss()) }
    }
}

/// The incarnations in use.
#[derive(Default)]
pub struct Incarnations {
    inner: Mutex<Inner>,
    /// Whether `Inner::unreadable` has any element, so that reads of a healthy store take no lock.
    has_unreadable: AtomicBool,
}

#[derive(Default)]
struct Inner {
    /// The parts of each incarnation that are needed, with one element for each holder.
    kept: BTreeMap<u64, Vec<Part>>,
    /// Inclusive ranges of released incarnations whose space is not freed yet.
    ended: Vec<(u64, u64)>,
    /// The states that have lost rows, by their own incarnations.
    unreadable: BTreeMap<u64, Loss>,
}

impl Incarnations {
    /// Protects all rows of incarnation `number` from removal by compaction.
    pub fn keep(self: &Arc<Self>, number: u64) -> Arc<Incarnation> {
        self.keep_part(number, Part::Whole)
    }

    /// Protects one part of incarnation `number` from removal by compaction.
    pub(crate) fn keep_part(self: &Arc<Self>, number: u64, part: Part) -> Arc<Incarnation> {
        if !Mutant::LiveIncarnationsEnded.is_active() {
            self.inner.lock().kept.entry(number).or_default().push(part.clone());
        }
        Arc::new(Incarnation { number, part, is_forgotten: AtomicBool::new(false), all: self.clone() })
    }

    /// Returns whether a compaction must keep the row with this engine key.
    pub fn is_kept(&self, key: &[u8]) -> bool {
        let Some(number) = number_of(key) else { return true };
        let inner = self.inner.lock();
        inner.kept.get(&number).is_some_and(|parts| parts.iter().any(|part| part.holds(&key[PREFIX_BYTES..])))
    }

    /// Returns `Some(true)` if all rows of an incarnation must be kept, and `Some(false)` if none must.
    /// Returns `None` if the caller must check each row with [`Incarnations::is_kept`].
    pub(crate) fn keeps_all(&self, number: u64) -> Option<bool> {
        match self.inner.lock().kept.get(&number) {
            None => Some(false),
            Some(parts) => parts.contains(&Part::Whole).then_some(true),
        }
    }

    /// Records that the state whose own incarnation is `number` has lost rows. The first reason is kept.
    pub(crate) fn mark_unreadable(&self, number: u64, loss: Loss) {
        let mut inner = self.inner.lock();
        if inner.kept.contains_key(&number) && !inner.unreadable.contains_key(&number) {
            tracing::error!(
                incarnation = number,
                why = loss.reason,
                "a replica cannot be read; see dkc status"
            );
            inner.unreadable.insert(number, loss);
            self.has_unreadable.store(true, Ordering::Release);
        }
    }

    pub(crate) fn has_unreadable(&self) -> bool {
        self.has_unreadable.load(Ordering::Acquire)
    }

    /// Removes the protection of `held` although it is still in use. Only a mutant (a bug that the simulation
    /// injects on purpose) calls this.
    pub(crate) fn let_go_of(&self, held: &Incarnation) {
        if let Some(parts) = self.inner.lock().kept.get_mut(&held.number) {
            parts.retain(|part| *part != held.part);
        }
    }

    /// Returns the incarnations that were released since the last call, as inclusive ranges.
    pub(crate) fn take_ended(&self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.inner.lock().ended)
    }

    /// Releases all incarnations up to `last` that are not in use. Earlier processes may have left rows under
    /// them.
    pub(crate) fn end_gaps(&self, last: u64) {
        let mut inner = self.inner.lock();
        let (mut gaps, mut from) = (Vec::new(), 0);
        for (&kept, _) in inner.kept.range(..=last) {
            gaps.extend((from < kept).then(|| (from, kept - 1)));
            from = kept + 1;
        }
        gaps.extend((from <= last).then_some((from, last)));
        inner.ended.extend(gaps);
    }
}

/// A claim on the rows of an incarnation, or on a part of them. The claim ends when it is dropped after
/// [`Incarnation::forget`].
pub struct Incarnation {
    number: u64,
    part: Part,
    is_forgotten: AtomicBool,
    all: Arc<Incarnations>,
}

impl Incarnation {
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn part(&self) -> &Part {
        &self.part
    }

    /// Returns the engine's key for `row`.
    pub fn key(&self, row: &[u8]) -> Vec<u8> {
        [&prefix(self.number)[..], row].concat()
    }

    /// See [`Incarnations::mark_unreadable`].
    pub(crate) fn mark_unreadable(&self, loss: Loss) {
        self.all.mark_unreadable(self.number, loss);
    }

    /// See [`Loss::is_accepted`]. Does nothing unless the state has lost rows.
    pub(crate) fn accept_loss(&self) {
        if let Some(loss) = self.all.inner.lock().unreadable.get_mut(&self.number) {
            loss.is_accepted = true;
        }
    }

    /// Returns why the state with this incarnation as its own cannot be read, if it has lost rows.
    #[inline]
    pub(crate) fn loss(&self) -> Option<Loss> {
        if self.all.has_unreadable() { self.recorded_loss() } else { None }
    }

    #[cold]
    fn recorded_loss(&self) -> Option<Loss> {
        self.all.inner.lock().unreadable.get(&self.number).cloned()
    }

    /// Allows the claim to end when it is dropped. Call this once the catalog no longer names these rows.
    pub fn forget(&self) {
        self.is_forgotten.store(true, Ordering::Relaxed);
    }
}

impl Drop for Incarnation {
    fn drop(&mut self) {
        // Without `forget`, the catalog still names the rows, so they must be kept. This happens at shutdown.
        if !self.is_forgotten.load(Ordering::Relaxed) {
            return;
        }
        let mut inner = self.all.inner.lock();
        let Some(parts) = inner.kept.get_mut(&self.number) else { return };
        if let Some(at) = parts.iter().position(|part| *part == self.part) {
            parts.swap_remove(at);
        }
        if parts.is_empty() {
            inner.kept.remove(&self.number);
            inner.ended.push((self.number, self.number));
            inner.unreadable.remove(&self.number);
            self.all.has_unreadable.store(!inner.unreadable.is_empty(), Ordering::Release);
        }
    }
}

pub fn prefix(number: u64) -> [u8; PREFIX_BYTES] {
    number.to_be_bytes()
}

pub fn number_of(key: &[u8]) -> Option<u64> {
    key.first_chunk::<PREFIX_BYTES>().map(|prefix| u64::from_be_bytes(*prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incarnation_is_kept_until_it_is_forgotten_and_has_no_handles() {
        let all = Arc::new(Incarnations::default());
        let (first, second) = (all.keep(1), all.keep(2));
        let key = |number: u64| prefix(number).to_vec();
        drop(first);
        assert!(all.is_kept(&key(1)), "it was not forgotten");
        let snapshot = second.clone();
        second.forget();
        drop(second);
        assert!(all.is_kept(&key(2)), "a snapshot reads it");
        assert_eq!(all.take_ended(), []);
        drop(snapshot);
        assert!(!all.is_kept(&key(2)) && !all.is_kept(&key(3)));
        assert!(all.is_kept(b"short"), "what is not ours is left alone");
        assert_eq!(all.take_ended(), [(2, 2)]);
    }

    #[test]
    fn rows_shared_by_tablets_are_kept_per_slot() {
        let all = Arc::new(Incarnations::default());
        let slots = |from, to| Part::Slots(SlotId(from)..=SlotId(to));
        let own = all.keep_part(1, Part::Own);
        let (lower, upper) = (all.keep_part(1, slots(0, 9)), all.keep_part(1, slots(10, 19)));
        let data = |slot: u8| [&prefix(1)[..], &[4, 0, slot]].concat();
        let expiry = |slot: u8| [&prefix(1)[..], &[3, 0, 0, 0, 0, 0, 0, 0, 7, 0, slot]].concat();
        let system = [&prefix(1)[..], b"\x01s"].concat();
        let kept = || {
            [data(9), expiry(9), data(10), expiry(19), data(20), system.clone()].map(|key| all.is_kept(&key))
        };
        assert_eq!(kept(), [true, true, true, true, false, true]);
        assert_eq!((all.keeps_all(1), all.keeps_all(2)), (None, Some(false)));
        upper.forget();
        drop(upper);
        assert_eq!(kept(), [true, true, false, false, false, true]);
        own.forget();
        drop(own);
        assert_eq!(kept(), [true, true, false, false, false, false]);
        assert_eq!(all.take_ended(), []);
        lower.forget();
        drop(lower);
        assert_eq!(all.take_ended(), [(1, 1)]);
    }

    #[test]
    fn gaps_between_kept_incarnations_are_marked_as_ended() {
        let all = Arc::new(Incarnations::default());
        let check = |last: u64, want: &[(u64, u64)]| {
            all.end_gaps(last);
            assert_eq!(all.take_ended(), want, "up to {last}");
        };
        check(3, &[(0, 3)]);
        for number in [0, 3, 4, 9] {
            drop(all.keep(number));
        }
        check(9, &[(1, 2), (5, 8)]);
        check(6, &[(1, 2), (5, 6)]);
    }
}
