//! Tracks which other servers are up, and which decline leadership because they are about to stop or their
//! disk is full. A server in the peer set counts as up while this server's connection to it is open. The
//! state of the other servers comes from gossip.
//!
//! After a server has announced that it declines leadership, it is *draining* for `DRAINING_MAX` and gets no
//! leadership. For the shorter `DECLINING_MAX` it is also *declining*, and the status counts it as accepting
//! no writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_base::ordering::Gather;
use dkc_cluster::wire::PeerMessage;
use dkc_platform::worker;
use dkc_raft::{PeerSet, Transport, patience};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::gossip::{GossipSummary, UnavailableReason};

const CONNECTED_TIMEOUT: Duration = Duration::from_secs(1);
/// After a peer has declined leadership, this server transfers none to it for this long. A new connection
/// from the peer ends the time early, because it usually means that the peer has restarted.
const DRAINING_MAX: Duration = Duration::from_secs(30);
/// The time for which an announcement of declined leadership or of a full disk counts as current. A server
/// with a full disk repeats both every two seconds.
const DECLINING_MAX: Duration = Duration::from_secs(5);
/// The interval at which this server tries to reconnect to the disconnected servers of its peer set.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Once in this many polls, a sweep closes the connections to servers outside the peer set that were not used
/// since the previous sweep.
const UNUSED_POLLS: usize = if cfg!(feature = "simulation") { 2 } else { 30 };
/// Gossip of this age or older is ignored, and the servers outside the peer set then count as down. The time
/// is long enough to try several voters of the meta group.
const GOSSIP_AGE_MAX: Duration = Duration::from_secs(8);

pub struct Liveness {
    node: NodeId,
    transport: Arc<Transport>,
    /// The draining peers, each with the time until which it gets no leadership.
    draining: Mutex<BTreeMap<NodeId, Instant>>,
    /// The time at which each server of the peer set was last seen connected, or entered the set if it has
    /// not been connected since. It is updated once a second.
    seen: Mutex<BTreeMap<NodeId, Instant>>,
    since: Instant,
    /// The time at which each peer last announced a full disk.
    full: Mutex<BTreeMap<NodeId, Instant>>,
    /// The latest gossip, and when it arrived.
    gossip: Mutex<Option<(Instant, GossipSummary)>>,
    /// Each connection that another server has opened to this one holds a clone.
    incoming: Arc<()>,
}

impl Liveness {
    pub fn new(node: NodeId, transport: Arc<Transport>) -> Liveness {
        let (draining, seen, full, gossip) = Default::default();
        Liveness {
            node,
            transport,
            draining,
            seen,
            since: Instant::now(),
            full,
            gossip,
            incoming: Arc::default(),
        }
    }

    /// Returns whether `node` is up. This server itself always is.
    pub fn is_up(&self, node: NodeId) -> bool {
        if self.is_watched(node) {
            return node == self.node
                || self.transport.link(node).is_some_and(|link| link.state().is_connected);
        }
        let is_up = |gossip: &GossipSummary| {
            !matches!(gossip.hindered.get(&node), Some(UnavailableReason::Down { .. }))
        };
        self.with_gossip(is_up) == Some(true) && self.transport.target(node).is_some()
    }

    /// Returns whether this server observes `node` directly instead of through gossip.
    pub(crate) fn is_watched(&self, node: NodeId) -> bool {
        let peer_set = self.transport.peer_set();
        node == self.node || peer_set.is_whole || peer_set.watched.contains(&node)
    }

    /// Applies `read` to the latest gossip. Returns `None` if there is no recent gossip.
    pub(crate) fn with_gossip<T>(&self, read: impl FnOnce(&GossipSummary) -> T) -> Option<T> {
        match &*self.gossip.lock() {
            Some((at, gossip)) if at.elapsed() < GOSSIP_AGE_MAX => Some(read(gossip)),
            _ => None,
        }
    }

    /// Stores a voter's gossip.
    pub fn hear(&self, gossip: GossipSummary) {
        *self.gossip.lock() = Some((Instant::now(), gossip));
    }

    /// Returns the servers that are down or decline leadership, for gossip. A server counts as down only
    /// after a connection attempt has failed.
    pub(crate) fn hindered(&self) -> BTreeMap<NodeId, UnavailableReason> {
        let hindrance = |node: NodeId| match self.silent_for(node) {
            Some(silent) => {
                self.transport.link(node)?.has_failed().then_some(UnavailableReason::Down { silent })
            }
            None => self.is_declining(node).then_some(UnavailableReason::Declining),
        };
        self.transport.others().into_iter().filter_map(|node| Some((node, hindrance(node)?))).gather()
    }

    /// Returns how long `node` has been unreachable, or `None` if it is up. For a server in the peer set, any
    /// time before it entered the set is not counted.
    pub(crate) fn silent_for(&self, node: NodeId) -> Option<Duration> {
        if self.is_up(node) {
            return None;
        }
        Some(match &*self.gossip.lock() {
            Some((at, gossip)) if !self.is_watched(node) => match gossip.hindered.get(&node) {
                Some(UnavailableReason::Down { silent }) => silent.saturating_add(at.elapsed()),
                _ => at.elapsed(),
            },
            _ if !self.is_watched(node) => self.since.elapsed(),
            _ => self.seen.lock().get(&node).map_or(Duration::ZERO, Instant::elapsed),
        })
    }

    pub fn is_draining(&self, node: NodeId) -> bool {
        let draining = self.draining.lock();
        draining.get(&node).is_some_and(|until| Instant::now() < *until)
    }

    /// Returns whether `node` has declined leadership within the last `DECLINING_MAX`, because it is about to
    /// stop or its disk is full. For a server outside the peer set, the answer comes from gossip.
    pub(crate) fn is_declining(&self, node: NodeId) -> bool {
        if !self.is_watched(node) {
            return self
                .with_gossip(|gossip| gossip.hindered.get(&node) == Some(&UnavailableReason::Declining))
                == Some(true);
        }
        let draining = self.draining.lock();
        draining.get(&node).is_some_and(|until| Instant::now() + (DRAINING_MAX - DECLINING_MAX) < *until)
    }

    /// Handles a new incoming connection from `node`, which then no longer counts as draining. If `node` is
    /// in the peer set, this server also connects to it without waiting for the reconnect backoff. Returns
    /// whether `node` is in the peer set and that outgoing connection is open.
    pub(crate) async fn has_come_back(&self, node: NodeId) -> bool {
        // If the peer has only reconnected and is still stopping, it refuses a leadership transfer itself.
        self.draining.lock().remove(&node);
        let Some(link) = self.transport.link(node).filter(|_| self.is_watched(node)) else { return false };
        link.client_now().await.is_ok()
    }

    /// Counts a connection from another server until the result is dropped.
    pub(crate) fn count_incoming(&self) -> Arc<()> {
        self.incoming.clone()
    }

    /// Returns whether any other server has a connection to this one.
    pub(crate) fn has_incoming(&self) -> bool {
        Arc::strong_count(&self.incoming) > 1
    }

    /// Asks `node` to which servers it is connected.
    pub(crate) async fn ask_connected(&self, node: NodeId) -> Option<BTreeSet<NodeId>> {
        let request = PeerMessage::Connected.with(&[]);
        let reply = self.transport.ask_control(node, request, CONNECTED_TIMEOUT).await.ok()?;
        let (ids, _) = reply.strip_prefix(PeerMessage::Connected.tag())?.as_chunks::<8>();
        Some(ids.iter().map(|id| NodeId(u64::from_be_bytes(*id))).gather())
    }

    /// Answers another server's `ask_connected`.
    pub(crate) fn answer(&self) -> Bytes {
        let (peer_set, mut reply) = (self.transport.peer_set(), PeerMessage::Connected.tag().to_vec());
        for node in peer_set.watched.iter().filter(|node| self.is_up(**node)) {
            reply.extend_from_slice(&node.0.to_be_bytes());
        }
        reply.into()
    }

    /// Returns the age of the connection to `node`.
    pub(crate) fn up_for(&self, node: NodeId) -> Option<Duration> {
        self.transport.link(node)?.connected_for()
    }

    /// Keeps a connection to every server of the peer set, which [`Self::is_up`] relies on.
    pub async fn keep_connected(self: Arc<Self>) {
        let mut changes = self.transport.peer_set_changes();
        for round in 0..usize::MAX {
            let peer_set = changes.borrow_and_update().clone();
            self.seen.lock().retain(|node, _| peer_set.watched.contains(node));
            self.set_extra_silence(&peer_set);
            let connected = peer_set.watched.iter().filter(|node| self.connect(**node)).count();
            // If no server of the peer set is reachable, also try one of all known servers, a different one
            // every two rounds. While this server was down, its whole peer set may have left the ring, or it
            // may have been removed itself. Only a server outside the set could then tell it so.
            if connected == 0 && !peer_set.is_whole && round > 0 {
                let others = self.transport.others();
                if let Some(node) = others.iter().nth(round / 2 % others.len().max(1)) {
                    self.connect(*node);
                }
            }
            if round % UNUSED_POLLS == 0 && !peer_set.is_whole {
                self.transport.disconnect_unused();
            }
            // Wake early when the peer set changes, to connect to a new peer at once.
            let _ = worker::idle(tokio::time::timeout(POLL_INTERVAL, changes.changed())).await;
        }
    }

    fn set_extra_silence(&self, peer_set: &PeerSet) {
        let with_others = patience(self.transport.others().len() + 1);
        for node in &peer_set.watched {
            let extra_silence = if peer_set.partners.contains(node) { Duration::ZERO } else { with_others };
            self.transport.link(*node).inspect(|link| link.set_patience(extra_silence));
        }
    }

    /// Returns whether `node` is connected. If not, starts to connect in the background, and a later call
    /// sees the result. Ends the process if `node` has reported that this server was removed from the
    /// cluster.
    fn connect(&self, node: NodeId) -> bool {
        let Some(link) = self.transport.link(node) else { return false };
        link.note_use();
        let _ = link.current();
        let state = link.state();
        if state.is_removed {
            dkc_platform::fatal::removed(&link.target().address);
        }
        let mut seen = self.seen.lock();
        let last = seen.entry(node).or_insert_with(Instant::now);
        if state.is_connected {
            *last = Instant::now();
        }
        state.is_connected
    }

    /// Announces to the connected servers of the peer set that this server declines leadership.
    pub(crate) async fn decline_leadership(&self) {
        let body: Bytes = PeerMessage::Stopping.with(&self.node.0.to_be_bytes());
        self.transport.tell_connected(body).await;
    }

    pub(crate) async fn say_disk_is(&self, is_full: bool) {
        let kind = if is_full { PeerMessage::DiskFull } else { PeerMessage::DiskHasRoom };
        self.transport.tell_connected(kind.with(&self.node.0.to_be_bytes())).await;
    }

    /// Returns the other servers that have announced a full disk within the last `DECLINING_MAX`, and have
    /// not announced free space since.
    pub fn full(&self) -> Vec<NodeId> {
        self.full
            .lock()
            .iter()
            .filter(|(_, declined_at)| declined_at.elapsed() < DECLINING_MAX)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Records another server's announcement that it declines leadership, or that its disk is full or has
    /// room again.
    pub(crate) fn hear_declined(&self, kind: PeerMessage, id: &[u8]) {
        let Ok(node) = id.try_into().map(|id| NodeId(u64::from_be_bytes(id))) else { return };
        match kind {
            PeerMessage::Stopping => self.draining.lock().insert(node, Instant::now() + DRAINING_MAX),
            PeerMessage::DiskFull => self.full.lock().insert(node, Instant::now()),
            PeerMessage::DiskHasRoom => self.full.lock().remove(&node),
            _ => None,
        };
    }
}
