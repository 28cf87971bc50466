//! Tracks tablet splits in the meta state.
//!
//! 1. The meta group records the split as pending.
//! 2. The tablet's leader appends the split to the tablet's own log.
//! 3. Each replica applies that entry, which turns the upper slots into a new tablet on the same server
//!    (`split.rs` in `dkc-tablet`).
//! 4. The new tablet's first leader reports to the meta group, which then adds the tablet to the ring map.
//!
//! *Invariant:* splits and merges never overlap, so parent and child start with the same voters.
//!
//! *Invariant:* a tablet id is never reused. Tablets are never joined, so the ids are consecutive from 0.

use std::sync::Arc;

use dkc_base::ids::{NodeId, TabletId};
use dkc_base::mutant::Mutant;
use serde::{Deserialize, Serialize};

use super::apply::{Outcome, refuse_in_state};
use super::{MetaRefusal, MetaReply, MetaState};
use crate::ring::{RingMap, SLOTS, SlotId, TabletPlace};

/// A split in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The parent tablet, which keeps the slots below `first_slot`.
    pub tablet: TabletId,
    /// The new tablet, which takes the remaining slots.
    pub child: TabletId,
    /// The child's first slot.
    pub first_slot: SlotId,
}

/// The part of the meta state that concerns splits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Splits {
    /// The number of tablets at bootstrap. It is 0 until the first split, because until then the ring map has
    /// exactly that many tablets.
    pub founding_tablets: u16,
    /// The splits whose child has not reported a leader yet.
    pub pending: Vec<Split>,
}

impl RingMap {
    /// Returns the id for the child of the next split, given that `pending` splits are in progress.
    pub fn next_tablet(&self, pending: usize) -> TabletId {
        TabletId((self.tablets.len() + pending) as u16)
    }
}

/// Returns the first slot of a tablet's upper half, or `None` if the tablet has only one slot.
pub fn middle_of(place: &TabletPlace) -> Option<SlotId> {
    let slots = place.last_slot.0 - place.first_slot.0;
    (slots > 0).then(|| SlotId(place.first_slot.0 + slots / 2 + 1))
}

impl MetaState {
    /// Returns the splits in progress.
    pub fn splits(&self) -> &[Split] {
        &self.splits.pending
    }

    /// Returns the number of tablets at bootstrap. All tablets with a lower id are initial tablets.
    pub fn founding_tablets(&self) -> u16 {
        match self.splits.founding_tablets {
            0 => self.ring().map_or(0, |ring| ring.tablets.len() as u16),
            initial => initial,
        }
    }

    pub(super) fn split_tablet(&mut self, tablet: TabletId, child: TabletId) -> Outcome {
        let word = "splitting a tablet";
        let ring = self.bootstrapped_ring()?;
        let place = ring.place_of(tablet).ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        let is_retry = self.splits.pending.iter().any(|one| (one.tablet, one.child) == (tablet, child));
        let is_done = ring.place_of(child).is_some_and(|after| {
            child.0 > tablet.0 && after.first_slot.0 == place.last_slot.0.wrapping_add(1)
        });
        if is_retry || is_done {
            return Ok(MetaReply::Done);
        }
        let refused = |state: String, next: &str| refuse_in_state(word, state, next);
        let next = ring.next_tablet(self.splits.pending.len());
        if child != next {
            return refused(format!("tablet id {child} is not the next one, {next}"), "retry with that id");
        }
        if let Some(merge) = self.merge().filter(|_| !Mutant::SplitDuringMove.is_active()) {
            return refused(merge.describe(), "wait until the merge has ended, or ABORTMERGE");
        }
        if let Some(one) = self.splits.pending.iter().find(|one| one.tablet == tablet) {
            return refused(
                format!("tablet {tablet} is being split already, into {}", one.child),
                "the end of that",
            );
        }
        if !self.is_tablet_founded(tablet) {
            return refused(
                format!("tablet {tablet} has had no leader yet"),
                "wait until the cluster is founded",
            );
        }
        let Some(first_slot) = middle_of(place) else {
            return refused(format!("tablet {tablet} has one slot of {SLOTS}"), "another tablet");
        };
        let initial_tablets = self.founding_tablets();
        self.splits.founding_tablets = initial_tablets;
        self.splits.pending.push(Split { tablet, child, first_slot });
        Ok(MetaReply::Done)
    }

    /// Completes a split by adding the child, which now has a leader, to the ring map.
    pub(super) fn tablet_split(&mut self, child: TabletId) -> Outcome {
        let Some(at) = self.splits.pending.iter().position(|one| one.child == child) else {
            return match self.bootstrapped_ring()?.place_of(child) {
                Some(_) => Ok(MetaReply::Done),
                None => Err(MetaRefusal::NoSuchTablet(child)),
            };
        };
        let Split { tablet, first_slot, .. } = self.splits.pending.remove(at);
        let ring = self.bootstrapped_ring_mut()?;
        let at = ring.tablets.iter().position(|place| place.tablet == tablet);
        let at = at.ok_or(MetaRefusal::NoSuchTablet(tablet))?;
        let parent = &mut ring.tablets[at];
        parent.epoch += 1;
        let mut place = TabletPlace { tablet: child, first_slot, learners: Vec::new(), ..parent.clone() };
        parent.last_slot = SlotId(first_slot.0 - 1);
        place.preferred_leader = voter_leading_fewest(ring, &place.voters).unwrap_or(place.preferred_leader);
        ring.tablets.insert(at + 1, place);
        ring.version.0 += 1;
        Arc::make_mut(&mut self.founded_tablets).insert(child);
        Ok(MetaReply::Done)
    }

    /// Returns a refusal while a split is pending, because a merge moves whole tablets. `word` names the
    /// refused command in the message.
    pub(super) fn check_no_split(&self, word: &str) -> Result<(), MetaRefusal> {
        match self.splits.pending.first() {
            None => Ok(()),
            Some(one) => refuse_in_state(
                word,
                format!("tablet {} is being split", one.tablet),
                "wait until the split ends",
            ),
        }
    }
}

/// Returns the voter that is the preferred leader of the fewest tablets.
fn voter_leading_fewest(ring: &RingMap, voters: &[NodeId]) -> Option<NodeId> {
    let led = |node: &NodeId| ring.tablets.iter().filter(|place| place.preferred_leader == *node).count();
    voters.iter().copied().min_by_key(|node| (led(node), *node))
}
