//! Keeps this server's peer set ([`PeerSet`]) in line with the ring map and the members of its Raft groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::ordering::Gather;
use dkc_cluster::ring::RingMap;
use dkc_platform::worker;
use dkc_raft::{PeerSet, Transport};

use crate::state::known_ring::KnownRing;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// The interval at which this server looks for new members in the Raft groups of its tablets, to add them to
/// its peer set. It can be long, because nearly all new members appear in the ring map first, and a new map
/// updates the peer set at once.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct PeerSetKeeper {
    pub ring: Arc<KnownRing>,
    pub meta: Arc<MetaGroup>,
    pub replicas: Arc<Replicas>,
    pub transport: Arc<Transport>,
}

impl PeerSetKeeper {
    /// Computes the peer set immediately, and returns a future that keeps it current.
    pub(crate) fn start(self) -> impl Future<Output = ()> {
        let (mut ring, mut members) = (self.ring.subscribe(), self.meta.group().role_changes());
        let mut placed = self.ring_peers(ring.borrow_and_update().as_deref());
        self.update_peer_set(&placed);
        async move {
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = ring.changed() => placed = self.ring_peers(ring.borrow_and_update().as_deref()),
                    Some(_) = members.next() => {}
                    () = worker::tick(POLL_INTERVAL) => {}
                }
                self.update_peer_set(&placed);
            }
        }
    }

    /// Returns the servers that share a tablet with this server according to the ring map.
    fn ring_peers(&self, ring: Option<&RingMap>) -> BTreeSet<NodeId> {
        let own = ring.map(|ring| self.meta.own_places(ring)).unwrap_or_default();
        own.iter().flat_map(|place| place.replicas()).gather()
    }

    fn update_peer_set(&self, placed: &BTreeSet<NodeId>) {
        let (others, voters) = (self.transport.others(), self.meta.group().voters_from_start());
        if !dkc_net::is_large(others.len() + 1) {
            return self.transport.set_peer_set(PeerSet::of_all(&others, &voters));
        }
        let mut sharing = placed.clone();
        sharing.extend(self.replicas.tablets().iter().flat_map(|group| group.membership().nodes));
        self.transport.set_peer_set(PeerSet::new(self.meta.node(), &others, &voters, &sharing));
    }
}
