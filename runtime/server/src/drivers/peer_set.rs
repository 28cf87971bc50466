//! Keeps this server's circle (`raft::circle`) as the ring map and the members of its groups ask.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::ring::RingMap;
use dkc_platform::clock::grid;
use dkc_raft::{Circle, Transport};

use crate::state::known_ring::KnownRing;
use crate::state::liveness::Liveness;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// The members of tablets' groups are looked at so often; the ring map names nearly all of them before.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct CircleKeeper {
    pub ring: Arc<KnownRing>,
    pub meta: Arc<MetaGroup>,
    pub replicas: Arc<Replicas>,
    pub liveness: Arc<Liveness>,
    pub transport: Arc<Transport>,
}

impl CircleKeeper {
    /// Draws the circle at once; the future keeps it, for as long as it is polled.
    pub fn start(self) -> impl Future<Output = ()> {
        let (mut ring, mut members) = (self.ring.subscribe(), self.meta.group().role_changes());
        let mut placed = self.placed_with(ring.borrow_and_update().as_deref());
        self.draw(&placed);
        async move {
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = ring.changed() => placed = self.placed_with(ring.borrow_and_update().as_deref()),
                    () = members.next() => {}
                    () = grid::pause(POLL_INTERVAL) => {}
                }
                self.draw(&placed);
            }
        }
    }

    /// Those that the ring map gives one of this server's tablets.
    fn placed_with(&self, ring: Option<&RingMap>) -> BTreeSet<NodeId> {
        let own = ring.map(|ring| self.meta.own_places(ring)).unwrap_or_default();
        own.iter().flat_map(|place| place.replicas()).collect()
    }

    fn draw(&self, placed: &BTreeSet<NodeId>) {
        let (others, voters) = (self.transport.others(), self.meta.group().voters_from_start());
        if self.liveness.is_told_nothing() || !dkc_net::is_large(others.len() + 1) {
            return self.transport.set_circle(Circle::of_all(&others, &voters));
        }
        let mut sharing = placed.clone();
        sharing.extend(self.replicas.tablets().iter().flat_map(|group| group.membership().nodes));
        self.transport.set_circle(Circle::new(self.meta.node(), &others, &voters, &sharing));
    }
}
