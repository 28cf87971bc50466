//! Prepares a ring map for routing. Links and tablet states are looked up once per map instead of once per
//! request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, RingVersion, TabletId};
use dkc_base::ordering::Order;
use dkc_cluster::ring::{RingMap, SlotId, TabletPlace, slot_of};
use dkc_kv::Key;
use dkc_net::{Link, Peers, is_large};

use crate::latency::ReadLatency;
use crate::session::TabletState;

/// The states of all tablets ever seen.
pub(super) type Tablets = HashMap<TabletId, Arc<TabletState>>;

/// A ring map together with the state of each tablet and the link to each server.
pub(super) struct View {
    pub ring: Arc<RingMap>,
    /// The tablet states, in the order of `ring.tablets`.
    states: Vec<Arc<TabletState>>,
    /// The links to all servers, sorted by node id.
    links: Vec<(NodeId, Arc<Link>)>,
    /// The follower-read latency of each server, in the order of `links`.
    paces: Vec<ReadLatency>,
}

/// The tablet that a command goes to, with the ring version that says so.
pub(super) struct Route<'a> {
    pub place: &'a TabletPlace,
    pub state: &'a Arc<TabletState>,
    pub version: RingVersion,
}

impl View {
    /// Prepares `ring` for routing. `before` is the previous map, which identifies the parents of new
    /// tablets.
    pub(crate) fn new(
        ring: Arc<RingMap>,
        before: Option<&RingMap>,
        peers: &Peers,
        tablets: &mut Tablets,
    ) -> View {
        let states = ring.tablets.iter().map(|place| state_of(place, before, tablets)).collect();
        let mut links: Vec<_> =
            ring.nodes.iter().map(|node| (node.node_id, peers.link(&node.into()))).collect();
        links.order_by_key(|(node, _)| *node);
        let paces = ring.nodes.iter().map(|_| ReadLatency::default()).collect();
        View { ring, states, links, paces }
    }

    /// Starts connecting to every server. In a large ring, it only reconnects to the servers that are in use.
    pub(crate) fn connect(&self) {
        let is_wanted = |link: &&Arc<Link>| !is_large(self.links.len()) || link.has_failed();
        // Errors are noticed when the link is used.
        self.links.iter().map(|(_, link)| link).filter(is_wanted).for_each(|link| drop(link.current()));
    }

    /// In a large ring, disconnects from the servers that were not used since the last call.
    pub(crate) fn disconnect_unused(&self) {
        if is_large(self.links.len()) {
            self.links.iter().for_each(|(_, link)| link.rest_if_unused());
        }
    }

    /// Returns whether the connection to some server has been open for at least this long.
    pub(crate) fn has_connection_open_for(&self, duration: Duration) -> bool {
        self.links.iter().any(|(_, link)| link.connected_for().is_some_and(|age| age >= duration))
    }

    pub(crate) fn of_key(&self, key: &Key) -> Route<'_> {
        self.route(self.place_of_key(key))
    }

    /// Returns the index of the key's tablet in `ring.tablets`.
    pub(crate) fn place_of_key(&self, key: &Key) -> usize {
        self.place_of_slot(slot_of(&key.namespace, &key.bytes))
    }

    pub(crate) fn place_of_slot(&self, slot: SlotId) -> usize {
        self.ring.tablets.partition_point(|place| place.first_slot <= slot).saturating_sub(1)
    }

    pub(crate) fn of_tablet(&self, tablet: TabletId) -> Option<Route<'_>> {
        let at = self.ring.tablets.iter().position(|place| place.tablet == tablet)?;
        Some(self.route(at))
    }

    pub(crate) fn route(&self, at: usize) -> Route<'_> {
        Route { place: &self.ring.tablets[at], state: &self.states[at], version: self.ring.version }
    }

    pub(crate) fn pace(&self, node: NodeId) -> Option<&ReadLatency> {
        self.paces.get(self.position(node)?)
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<&Arc<Link>> {
        Some(&self.links[self.position(node)?].1)
    }

    /// Returns the link for a request, and marks it as used so that it stays connected.
    pub(crate) fn use_link(&self, node: NodeId) -> Option<&Arc<Link>> {
        self.link(node).inspect(|link| link.note_use())
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.links.binary_search_by_key(&node, |(id, _)| *id).ok()
    }
}

/// Returns the state of a tablet, and creates it if necessary. A presumed leader that is no longer a voter is
/// replaced by the preferred leader.
///
/// A tablet that was split off shares its parent's session, so that it recognises retries of writes that the
/// parent has applied.
fn state_of(place: &TabletPlace, before: Option<&RingMap>, tablets: &mut Tablets) -> Arc<TabletState> {
    let before = before.filter(|_| !tablets.contains_key(&place.tablet));
    let parent = before.and_then(|ring| tablets.get(&ring.tablet_of_slot(place.first_slot)).cloned());
    let fresh = || {
        Arc::new(match parent {
            Some(parent) => TabletState::split_off(&parent, place.tablet, place.preferred_leader),
            None => TabletState::new(place.tablet, place.preferred_leader),
        })
    };
    let state = tablets.entry(place.tablet).or_insert_with(fresh).clone();
    if !place.voters.contains(&state.leader()) {
        state.set_leader(place.preferred_leader);
    }
    state
}
