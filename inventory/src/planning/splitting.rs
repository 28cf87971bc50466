//! Chooses the tablets to split when a cluster grows, and predicts the resulting ring.
//!
//! Splits run before the merge. They move no data, and the merge can then distribute more and smaller
//! tablets.
//!
//! *Invariant:* the splits are simulated on the observed ring with the meta group's own state machine, so the
//! plan gets the same tablet ids and refusals as the cluster.

use std::collections::BTreeMap;

use dkc_base::ids::TabletId;
use dkc_base::ordering::Order;
use dkc_cluster::meta::{MemberChange, MetaCommand, MetaReply, MetaState, Split};
use dkc_cluster::ring::{RingMap, TabletPlace};

use crate::facts::ring_facts::RingFacts;

/// The tablet splits that precede a membership change, and their predicted result.
#[derive(Debug, Clone)]
pub struct SplitPlan {
    /// The rounds, in order. Each round splits tablets that result from the previous one.
    pub rounds: Vec<Round>,
    /// The ring after all splits.
    pub ring: RingMap,
    /// The estimated size of each tablet after the splits, in bytes, based on the sizes that servers
    /// reported.
    pub bytes: BTreeMap<TabletId, u64>,
}

/// A set of splits that run concurrently.
#[derive(Debug, Clone)]
pub struct Round {
    /// The splits, each with its description for the plan.
    pub splits: Vec<(Split, String)>,
    /// Whether the cluster has already started these splits.
    pub is_begun: bool,
}

impl SplitPlan {
    /// Plans splits of the widest tablets until the ring has `wanted` tablets or no further split is
    /// possible.
    pub fn to(facts: &RingFacts<'_>, wanted: usize) -> SplitPlan {
        let mut state = MetaState::from(facts.view);
        let mut splitting =
            SplitPlan { rounds: Vec::new(), ring: facts.view.ring.clone(), bytes: BTreeMap::new() };
        for place in &facts.view.ring.tablets {
            splitting.bytes.insert(place.tablet, facts.tablet_bytes(place.tablet));
        }
        splitting.end_round(&mut state, true);
        while splitting.ring.tablets.len() < wanted {
            let missing = wanted - splitting.ring.tablets.len();
            let round: Vec<TabletId> = splitting.widest_tablets().into_iter().take(missing).collect();
            for tablet in round {
                let child = splitting.ring.next_tablet(state.splits().len());
                let change = MemberChange::SplitTablet { tablet, child };
                let command =
                    MetaCommand::Change { operation: facts.view.operation.as_ref().map(|o| o.id), change };
                if matches!(state.apply(&command), MetaReply::Refused(_)) {
                    break;
                }
            }
            if state.splits().is_empty() {
                break;
            }
            splitting.end_round(&mut state, false);
        }
        splitting
    }

    /// Completes the pending splits in `state`, if there are any, and records them as a round.
    fn end_round(&mut self, state: &mut MetaState, is_begun: bool) {
        let round = state.splits().to_vec();
        if round.is_empty() {
            return;
        }
        let with_description =
            |split: &Split| Some((*split, describe_split(self.ring.place_of(split.tablet)?, split.child)));
        let splits = round.iter().filter_map(with_description).collect();
        for split in &round {
            state.apply(&MetaCommand::TabletSplit { child: split.child });
            let bytes = self.bytes.get(&split.tablet).copied().unwrap_or(0) / 2;
            self.bytes.extend([(split.tablet, bytes), (split.child, bytes)]);
        }
        self.ring = state.ring().cloned().unwrap_or_else(|| self.ring.clone());
        self.rounds.push(Round { splits, is_begun });
    }

    /// Returns the tablets with the most slots, including tablets that have one slot fewer.
    fn widest_tablets(&self) -> Vec<TabletId> {
        let width = |place: &TabletPlace| place.last_slot.0 - place.first_slot.0 + 1;
        let most = self.ring.tablets.iter().map(width).max().unwrap_or(1);
        let wide = self.ring.tablets.iter().filter(|place| most > 1 && width(place) + 1 >= most);
        let mut wide: Vec<TabletId> = wide.map(|place| place.tablet).collect();
        wide.order();
        wide
    }

    /// Returns the total number of splits in all rounds.
    pub fn count(&self) -> usize {
        self.rounds.iter().map(|round| round.splits.len()).sum()
    }
}

/// Describes a split, for example `tablet 3 (slots 5461-8191) becomes tablets 3 and 12`.
pub(crate) fn describe_split(place: &TabletPlace, child: TabletId) -> String {
    let TabletPlace { tablet, first_slot, last_slot, .. } = place;
    format!("tablet {tablet} (slots {}-{}) becomes tablets {tablet} and {child}", first_slot.0, last_slot.0)
}
