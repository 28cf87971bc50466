//! Keeps this server in line with the meta state. It adopts new ring maps, opens and drops replicas, updates
//! the members of the meta group, and initialises the tablets during bootstrap.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::Gather;
use dkc_cluster::config::NodeConfig;
use dkc_cluster::meta::{MetaCommand, MetaState};
use dkc_cluster::ring::{RingMap, SlotId, TabletPlace, founding_slots};
use dkc_net::Target;
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::{TabletBounds, Transport};
use parking_lot::Mutex;

use super::drop_replicas::drop_replicas;
use super::meta_voters::keep_meta_members;
use crate::state::known_ring::KnownRing;
use crate::state::leadership::Leadership;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// The longest pause between two rounds of [`MetaFollower::keep_groups`]. Each round retries the steps that
/// have failed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a report to the meta group. The next round retries.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The epoch of a tablet that still has its initial voters. The bootstrap initialises a tablet's Raft group
/// only in this epoch.
const FIRST_EPOCH: u32 = 1;

/// Returns the servers to which this server may connect. These are the members of the ring map, or the
/// configured servers while there is no map.
pub(crate) fn targets(config: &NodeConfig, ring: Option<&RingMap>, own: NodeId) -> BTreeMap<NodeId, Target> {
    let configured = config.servers.iter().map(|s| (s.node_id, s.node_uuid, &s.address));
    let known = ring.into_iter().flat_map(|ring| ring.nodes.iter().map(|n| (n.node_id, n.uuid, &n.address)));
    // Ignore the configuration once there is a map, because it may list servers that have left.
    let configured = configured.filter(|_| ring.is_none());
    configured
        .chain(known)
        .filter(|(id, ..)| *id != own)
        .map(|(id, uuid, address)| (id, Target { address: address.clone(), node: Some(uuid) }))
        .gather()
}

pub(crate) struct MetaFollower {
    pub local: Arc<LocalNode>,
    pub meta: Arc<MetaGroup>,
    pub ring: Arc<KnownRing>,
    pub replicas: Arc<Replicas>,
    pub leadership: Arc<Leadership>,
    pub transport: Arc<Transport>,
    /// Held while a ring map is adopted, so that an older map cannot replace a newer one.
    pub adopting: Mutex<()>,
}

impl MetaFollower {
    /// Adopts every new ring map. Run this in a task separate from [`Self::keep_groups`], which can wait for
    /// the disk or the meta group. New maps must not wait that long, because this server refuses a tablet's
    /// requests while its map has an old epoch for that tablet.
    pub(crate) async fn keep_ring_map(self: Arc<Self>) {
        let mut meta = self.meta.subscribe();
        while !Mutant::RingMapWaitsForDrops.is_active() {
            let state = meta.borrow_and_update().clone();
            self.adopt_ring_map(&state);
            if worker::idle(meta.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Opens and drops groups after every change of the meta state. Each round also initialises tablets
    /// during bootstrap and updates the members of the meta group.
    pub(crate) async fn keep_groups(self: Arc<Self>) {
        let (mut meta, mut new_tablets) = (self.meta.subscribe(), self.replicas.births());
        loop {
            new_tablets.borrow_and_update();
            let state = meta.borrow_and_update().clone();
            self.open_groups(&state).await;
            self.initialise_tablets(&state).await;
            keep_meta_members(&self.meta, &self.leadership, &state).await;
            drop_replicas(&self.replicas, &self.meta, &state).await;
            // Start another round after `POLL_INTERVAL` even if nothing has changed, because some steps wait
            // for a leader or an unreachable server.
            tokio::select! {
                biased;
                changed = meta.changed() => if changed.is_err() { return },
                _ = new_tablets.changed() => {}
                () = worker::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// If `state` has a newer ring map, makes it this server's known map, and updates the list of servers to
    /// connect to.
    fn adopt_ring_map(&self, state: &MetaState) {
        let _adopting = self.adopting.lock();
        let Some(ring) = state.shared_ring().filter(|ring| self.ring.is_older_than(ring)) else { return };
        let (version, nodes, tablets) = (ring.version, ring.nodes.len(), ring.tablets.len());
        if self.ring.map().is_none_or(|known| known.nodes != ring.nodes) {
            self.transport.set_targets(targets(self.local.config(), Some(ring), self.local.id()));
            tracing::info!(%version, nodes, tablets, "new ring map");
        } else {
            tracing::debug!(%version, nodes, tablets, "new ring map");
        }
        self.ring.replace(ring.clone());
    }

    /// Adopts the ring map and opens the replicas that it assigns to this server, as well as the local
    /// children of running splits.
    pub(crate) async fn open_groups(&self, state: &MetaState) {
        self.adopt_ring_map(state);
        let Some(ring) = state.ring() else { return };
        let own = self.meta.own_places(ring);
        let closed = own.iter().filter(|place| self.replicas.get(place.tablet.group()).is_none());
        let wanted: BTreeMap<TabletId, SlotId> =
            closed.map(|place| (place.tablet, place.first_slot)).gather();
        self.open_stored(state, wanted.keys().copied()).await;
        // Open in the order of ids, so that a parent comes before the tablets that were split off it.
        for (tablet, first_slot) in &wanted {
            self.open_tablet(state, *tablet, *first_slot).await;
        }
        // Open the children of running splits, which the ring map does not list yet.
        for split in state.splits() {
            let keeps_parent =
                ring.place_of(split.tablet).is_some_and(|place| place.voters.contains(&self.local.id()));
            let is_past = keeps_parent
                && !Mutant::SkippedSplitIgnored.is_active()
                && self.replicas.is_past_split(split.tablet, split.first_slot);
            if self.replicas.is_on_disk(split.child) || is_past {
                self.open_tablet(state, split.child, split.first_slot).await;
            }
        }
    }

    /// Opens the given tablets if they have state on this disk. They open in parallel, because each must
    /// apply the rest of its log.
    async fn open_stored(&self, state: &MetaState, tablets: impl Iterator<Item = TabletId>) {
        let opening: Vec<_> = tablets
            .filter(|tablet| self.replicas.is_on_disk(*tablet))
            .map(|tablet| {
                dkc_platform::task::spawn_long(open_replica(
                    self.replicas.clone(),
                    tablet,
                    self.bounds(state, tablet),
                ))
            })
            .collect();
        // Ignore the results. A task is cancelled only when this server is shutting down, and a replica that
        // cannot be opened ends the process.
        join_all(opening).await;
    }

    async fn open_tablet(&self, state: &MetaState, tablet: TabletId, first_slot: SlotId) {
        if self.replicas.get(tablet.group()).is_some() {
            return;
        }
        if !self.replicas.is_on_disk(tablet) && self.replicas.awaits_split(tablet, first_slot) {
            return;
        }
        open_replica(self.replicas.clone(), tablet, self.bounds(state, tablet)).await;
    }

    fn bounds(&self, state: &MetaState, tablet: TabletId) -> TabletBounds {
        let slots = founding_slots(tablet, state.founding_tablets());
        let value_max_bytes = self.local.parameters().value_max_bytes as usize;
        TabletBounds { value_max_bytes, slots, node: self.local.id() }
    }

    /// During bootstrap, initialises the tablets whose preferred leader is this server. Each is reported to
    /// the meta group once it has a leader.
    async fn initialise_tablets(&self, state: &MetaState) {
        let Some(ring) = state.ring().filter(|_| !state.is_founded()) else { return };
        let needs_bootstrap = |place: &&TabletPlace| {
            place.preferred_leader == self.local.id()
                && place.epoch == FIRST_EPOCH
                && !state.is_tablet_founded(place.tablet)
        };
        let mut led = Vec::new();
        for TabletPlace { tablet, voters, .. } in self.meta.own_places(ring).iter().filter(needs_bootstrap) {
            let Some(group) = self.replicas.get(tablet.group()) else { continue };
            match group.initialise(voters).await {
                Ok(()) => led.extend(group.leader().map(|_| *tablet)),
                Err(error) => worker::failed!(warn, %error, "tablet not initialised; will retry", %tablet),
            }
        }
        // Report the tablets concurrently, so that each server can apply many reports together and store the
        // meta state only once for them.
        let report = async |tablet: TabletId| {
            if let Err(error) =
                self.meta.propose(&MetaCommand::TabletFounded { tablet }, REPORT_TIMEOUT).await
            {
                worker::failed!(debug, ?error, "tablet not reported as founded; will retry", %tablet);
            }
        };
        join_all(led.into_iter().map(report)).await;
    }
}

async fn open_replica(replicas: Arc<Replicas>, tablet: TabletId, bounds: TabletBounds) {
    if let Err(error) = replicas.open(tablet, bounds).await {
        dkc_platform::fatal::disk(&format_args!("tablet {tablet} cannot be opened: {error}"));
    }
}
