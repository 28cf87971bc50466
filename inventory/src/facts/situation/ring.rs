//! Holds a cluster's ring with the state of its members, and carries out splits and merges on it.
//!
//! *Invariant:* the ring changes only through the meta group's own state machine, so a prediction gets the
//! same placement as the cluster.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{InitialMember, MemberChange, MetaCommand, MetaReply, MetaState, MoveState};
use dkc_cluster::ring::{Node, RingMap, ServiceState, spread_voters_of_meta, voters_of_meta};

use crate::facts::observed::{NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::facts::tolerance::{Quorums, spare_voters};
use crate::wanted::model::{Inventory, NodeName};

/// The live data from which a server's files show how well the data compresses. With less, too much of it is
/// only in memory and in the log.
const MEASURABLE_BYTES: u64 = 1 << 30;

/// A ring, and the state of its members.
#[derive(Debug, Clone)]
pub(crate) struct Ring {
    meta: MetaState,
    meta_voters: Vec<NodeId>,
    /// The servers that run.
    pub up: BTreeSet<NodeId>,
    /// The servers that run but cannot acknowledge writes.
    pub unwritable: BTreeSet<NodeId>,
    /// The hindered servers that a restart does not help, because their disk is full or their network is cut.
    stuck: BTreeSet<NodeId>,
    stopped_replicas: BTreeSet<(TabletId, NodeId)>,
    /// The voters that are catching up. A prediction does not count on their completion.
    incomplete_replicas: BTreeSet<(TabletId, NodeId)>,
    /// The estimated disk space of one replica of each tablet.
    tablet_bytes: BTreeMap<TabletId, u64>,
}

impl Ring {
    /// Describes the ring that the servers report.
    pub(crate) fn from_reports(
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &ClusterName,
        facts: &RingFacts<'_>,
    ) -> Ring {
        let map = &facts.view.ring;
        let servers = inventory.members_of(cluster).iter();
        let servers: BTreeMap<NodeId, _> = servers.map(|server| (server.node_id, server)).gather();
        // The other servers take a moment to notice that a server has stopped. Its host knows at once.
        let has_stopped = |node: &Node| {
            let Some(server) = servers.get(&node.node_id) else { return false };
            let name = NodeName::Server(cluster.clone(), server.number);
            let view = observed.facts(&server.address.host).and_then(|facts| facts.nodes.get(&name));
            view.is_some_and(|view| view.exists && !view.is_running() && view.status.is_none())
        };
        let up: Vec<&Node> =
            map.nodes.iter().filter(|node| facts.is_up(node.node_id) && !has_stopped(node)).collect();
        let unwritable: Vec<&Node> =
            up.iter().copied().filter(|node| !facts.takes_writes(node.node_id)).collect();
        let is_stuck = |node: &&&Node| {
            let status = facts.statuses.iter().find(|status| status.node_id == node.node_id);
            let is_full = status.is_some_and(|status| status.is_disk_full());
            let wanted = servers.get(&node.node_id).map_or(&node.address, |server| &server.address);
            let has_moved = *wanted != node.address || status.is_some_and(|status| status.address != *wanted);
            is_full || (facts.unheard_ms(node.node_id).is_some() && !has_moved)
        };
        let sizes = facts
            .statuses
            .iter()
            .map(|status| status.state)
            .filter(|state| state.live_bytes >= MEASURABLE_BYTES);
        // Files also hold obsolete data, which is not copied, so the smallest ratio is the best estimate.
        let ratio = sizes
            .map(|state| state.disk_bytes as f64 / state.live_bytes as f64)
            .reduce(f64::min)
            .unwrap_or(1.0);
        let on_disk = |tablet| (tablet, (facts.tablet_bytes(tablet) as f64 * ratio) as u64);
        // A server that already runs takes part as soon as it is registered.
        let waiting = servers.values().filter(|server| {
            let runs = || {
                observed
                    .node(&NodeName::Server(cluster.clone(), server.number))
                    .is_some_and(NodeView::is_running)
            };
            map.node(server.node_id).is_none() && runs()
        });
        Ring {
            meta: MetaState::from(facts.view),
            meta_voters: match &facts.speaker.meta_voters[..] {
                [] => voters_of_meta(map.nodes.iter().filter(|node| is_in_service(node))),
                voters => voters.to_vec(),
            },
            up: up.iter().map(|node| node.node_id).chain(waiting.map(|server| server.node_id)).gather(),
            stuck: unwritable.iter().filter(is_stuck).map(|node| node.node_id).gather(),
            unwritable: unwritable.iter().map(|node| node.node_id).gather(),
            incomplete_replicas: facts.incomplete_replicas().clone(),
            stopped_replicas: facts.stopped_replicas().clone(),
            tablet_bytes: map.tablets.iter().map(|place| on_disk(place.tablet)).gather(),
        }
    }

    /// Returns the ring that the inventory's servers would bootstrap, of which those in `up` run.
    pub(crate) fn after_bootstrap(
        inventory: &Inventory,
        name: &ClusterName,
        up: BTreeSet<NodeId>,
    ) -> Option<Ring> {
        let cluster = inventory.clusters.get(name)?;
        let nodes = inventory.server_entries(name).iter().map(InitialMember::from).collect();
        let (tablets, replicas) = (cluster.tablets, cluster.replicas);
        let mut meta = MetaState::default();
        meta.apply(&MetaCommand::Found { cluster: cluster.id, nodes, tablets, replicas });
        Some(Ring {
            meta_voters: voters_of_meta(&meta.ring()?.nodes),
            meta,
            up,
            unwritable: BTreeSet::new(),
            stuck: BTreeSet::new(),
            incomplete_replicas: BTreeSet::new(),
            stopped_replicas: BTreeSet::new(),
            tablet_bytes: BTreeMap::new(),
        })
    }

    pub(crate) fn map(&self) -> &RingMap {
        self.meta.ring().expect("a ring is made only from a bootstrapped state")
    }

    pub(crate) fn can_write(&self, node: NodeId) -> bool {
        self.up.contains(&node) && !self.unwritable.contains(&node)
    }

    /// Returns the Raft groups, with `can_write` as the state of their voters.
    pub(crate) fn quorums<'a>(&'a self, can_write: &'a dyn Fn(NodeId) -> bool) -> Quorums<'a> {
        Quorums {
            ring: self.map(),
            meta_voters: &self.meta_voters,
            can_write,
            stopped: &self.stopped_replicas,
            incomplete: &self.incomplete_replicas,
        }
    }

    /// Returns the failures that the ring tolerates once all servers accept writes and have caught up.
    pub(crate) fn tolerates_at_best(&self) -> u32 {
        Quorums { incomplete: &BTreeSet::new(), ..self.quorums(&|_| true) }.tolerates().unwrap_or(0)
    }

    /// Returns the members that accept writes, but have an incomplete replica.
    pub(crate) fn catching_up(&self) -> Vec<MemberNo> {
        let nodes: BTreeSet<NodeId> = self.incomplete_replicas.iter().map(|(_, node)| *node).gather();
        let able = nodes.into_iter().filter(|node| self.can_write(*node));
        able.filter_map(|node| Some(self.map().node(node)?.number)).collect()
    }

    pub(crate) fn start(&mut self, node: NodeId) {
        self.up.insert(node);
        if !self.stuck.contains(&node) {
            self.unwritable.remove(&node);
        }
    }

    /// Applies a command, and returns whether the meta group accepts it.
    pub(crate) fn submit(&mut self, command: &MetaCommand) -> bool {
        !matches!(self.meta.apply(command), MetaReply::Refused(_))
    }

    /// Completes the splits that have begun. Each half of a tablet gets half of its data.
    pub(crate) fn complete_splits(&mut self) {
        for split in self.meta.splits().to_vec() {
            self.submit(&MetaCommand::TabletSplit { child: split.child });
            let bytes = self.tablet_bytes.get(&split.tablet).copied().unwrap_or(0) / 2;
            self.tablet_bytes.extend([(split.tablet, bytes), (split.child, bytes)]);
        }
    }

    /// Completes the running or pending merge. Returns the bytes that each server receives, or `None` if
    /// there is no such merge.
    pub(crate) fn complete_merge(&mut self) -> Option<BTreeMap<NodeId, u64>> {
        self.complete_splits();
        let operation = self.meta.operation().map(|running| running.id);
        if self.meta.merge().is_none() {
            self.submit(&MetaCommand::Change { operation, change: MemberChange::Merge });
        }
        let running = self.meta.merge()?.clone();
        let (merge, mut received) = (running.id, BTreeMap::<NodeId, u64>::new());
        for one in running.moves.iter().filter(|one| one.state < MoveState::CaughtUp) {
            self.submit(&MetaCommand::MoveStarted { merge, tablet: one.tablet });
            self.submit(&MetaCommand::CaughtUp { merge, tablet: one.tablet });
            for node in &one.add {
                *received.entry(*node).or_default() += self.tablet_bytes.get(&one.tablet).unwrap_or(&0);
            }
        }
        self.submit(&MetaCommand::Change { operation, change: MemberChange::CompleteMerge });
        for one in &running.moves {
            self.submit(&MetaCommand::MoveDone { merge, tablet: one.tablet });
        }
        Some(received)
    }

    /// Spreads new data evenly over the slots. Returns the bytes that each server receives.
    pub(crate) fn store(&mut self, bytes: u64) -> BTreeMap<NodeId, u64> {
        let mut received = BTreeMap::<NodeId, u64>::new();
        for place in self.map().tablets.clone() {
            let slots = u128::from(place.last_slot.0 - place.first_slot.0) + 1;
            let share = (u128::from(bytes) * slots / u128::from(dkc_cluster::ring::SLOTS)) as u64;
            *self.tablet_bytes.entry(place.tablet).or_default() += share;
            place.voters.iter().for_each(|node| *received.entry(*node).or_default() += share);
        }
        received
    }

    /// Returns the disk space of a server's replicas.
    pub(crate) fn stored_bytes(&self, node: NodeId) -> u64 {
        let held = self.map().tablets.iter().filter(|place| place.voters.contains(&node));
        held.filter_map(|place| self.tablet_bytes.get(&place.tablet)).sum()
    }

    /// Returns the disk space of one copy of all data.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.tablet_bytes.values().sum()
    }

    /// Chooses the voters as the meta group's leader does. A server that is down stays a voter, but does not
    /// become one.
    pub(crate) fn choose_meta_voters(&mut self) {
        if spare_voters(&self.meta_voters, |node| self.up.contains(&node)).is_none() {
            return;
        }
        let replicas = self.map().replicas;
        let present: BTreeSet<NodeId> = self.meta_voters.iter().copied().gather();
        let may_vote = |node: &&Node| {
            is_in_service(node) && (present.contains(&node.node_id) || self.up.contains(&node.node_id))
        };
        let candidates: Vec<&Node> = self.map().nodes.iter().filter(may_vote).collect();
        self.meta_voters = spread_voters_of_meta(&candidates, replicas, &present, &self.up);
    }
}

pub(super) fn is_in_service(node: &Node) -> bool {
    node.in_ring == ServiceState::ServiceIn
}
