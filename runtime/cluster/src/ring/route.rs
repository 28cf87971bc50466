//! Looks up tablets and members in a ring map. No lookup allocates, because a slave makes one for every
//! request.

use dkc_base::ids::{MemberNo, NodeId, TabletId};
use dkc_kv::Key;

use super::{Node, RingMap, SLOTS, SlotId, TabletPlace, slot_of};

/// Up to this many tablets, a linear search for a tablet takes no longer than finding it by hashing a key.
const LINEAR_SEARCH_MAX: usize = 64;

impl RingMap {
    /// Returns whether the tablets cover every slot exactly once, in order. Check this before routing with a
    /// map that was received from another node.
    pub(crate) fn covers_every_slot_once(&self) -> bool {
        let mut next = 0;
        let is_next = |place: &TabletPlace| {
            let is_next = u32::from(place.first_slot.0) == next && place.first_slot <= place.last_slot;
            next = u32::from(place.last_slot.0) + 1;
            is_next
        };
        self.tablets.iter().all(is_next) && next == SLOTS
    }

    /// Returns the id of the tablet that holds a slot. Panics if the map has no tablets, which is never the
    /// case in a bootstrapped cluster.
    pub fn tablet_of_slot(&self, slot: SlotId) -> TabletId {
        self.place_of_slot(slot).tablet
    }

    /// Returns the entry of the tablet that holds a slot. Panics if the map has no tablets.
    pub fn place_of_slot(&self, slot: SlotId) -> &TabletPlace {
        let after = self.tablets.partition_point(|place| place.first_slot <= slot);
        &self.tablets[after.saturating_sub(1)]
    }

    /// Returns a tablet's entry, or `None` if the map has no such tablet.
    pub fn place_of(&self, tablet: TabletId) -> Option<&TabletPlace> {
        // Until the first split, a tablet's id is its position in the list. Afterwards a search may be
        // needed.
        let direct = self.tablets.get(usize::from(tablet.0)).filter(|place| place.tablet == tablet);
        direct.or_else(|| self.tablets.iter().find(|place| place.tablet == tablet))
    }

    /// Returns a tablet's entry like [`RingMap::place_of`]. If the tablet holds `key`, this avoids a linear
    /// search through a large map.
    pub fn place_of_with(&self, tablet: TabletId, key: Option<&Key>) -> Option<&TabletPlace> {
        let by_key = key.filter(|_| self.tablets.len() > LINEAR_SEARCH_MAX).map(|key| self.route(key));
        by_key.filter(|place| place.tablet == tablet).or_else(|| self.place_of(tablet))
    }

    /// Returns a tablet's entry for changing its replicas. The caller must not change its slots.
    pub(crate) fn place_of_mut(&mut self, tablet: TabletId) -> Option<&mut TabletPlace> {
        self.tablets.iter_mut().find(|place| place.tablet == tablet)
    }

    /// Returns the entry of the tablet that holds a key.
    pub fn route(&self, key: &Key) -> &TabletPlace {
        self.place_of_slot(slot_of(&key.namespace, &key.bytes))
    }

    /// Returns the member with this Raft id.
    pub fn node(&self, node_id: NodeId) -> Option<&Node> {
        // The meta group keeps members sorted by id. A map from another source may be unsorted.
        let sorted = self.nodes.binary_search_by_key(&node_id, |node| node.node_id).ok();
        sorted.map(|at| &self.nodes[at]).or_else(|| self.nodes.iter().find(|node| node.node_id == node_id))
    }

    /// Returns the member with this operator-facing number.
    pub fn node_of_number(&self, number: MemberNo) -> Option<&Node> {
        self.nodes.iter().find(|node| node.number == number)
    }
}

impl TabletPlace {
    /// Returns whether the slot is in the tablet's range.
    pub fn holds(&self, slot: SlotId) -> bool {
        (self.first_slot..=self.last_slot).contains(&slot)
    }

    /// Returns all nodes that store this tablet: the voters, then the learners.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }
}
