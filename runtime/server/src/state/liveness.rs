//! Which other servers are up, and which are draining: about to stop, or unable to lead for another reason. A
//! server of the circle (`raft::circle`) is up while a connection to it is open; of the others this one knows
//! by hearsay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_raft::{Circle, Transport, patience};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::gossip::{Hearsay, Hindrance};

/// Body of a `PeerControl`: the node with this id (u64) is about to stop, or cannot lead for another reason.
const STOPPING: &[u8] = b"\x01stopping";

/// The same for a full disk, which it says beside that.
const FULL: &[u8] = b"\x01full";
/// The same once there is room again.
const ROOMY: &[u8] = b"\x01roomy";
/// How long a draining peer gets no leadership. Reconnecting ends it: the peer has restarted.
const DRAINING_MAX: Duration = Duration::from_secs(30);
/// An announcement that is older does not hold any more where the reason lasts: a server without disk space
/// makes it every two seconds.
const DECLINING_MAX: Duration = Duration::from_secs(5);
/// Interval of reconnecting lost connections.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A connection to a server outside the circle ends after one or two of these without a use.
const UNUSED_POLLS: usize = if cfg!(feature = "simulation") { 2 } else { 30 };
/// Hearsay that is older says nothing: several voters could have been asked since.
const HEARSAY_MAX: Duration = Duration::from_secs(8);

/// What a voter has last answered.
#[derive(Default)]
enum Told {
    #[default]
    NotYet,
    /// Its release does not tell.
    Nothing,
    Hearsay(Instant, Hearsay),
}

pub struct Liveness {
    node: NodeId,
    transport: Arc<Transport>,
    /// Draining peers: they get no leadership until this moment.
    draining: Mutex<BTreeMap<NodeId, Instant>>,
    /// When each server of the circle was last seen connected, or came into it; looked at once a second.
    seen: Mutex<BTreeMap<NodeId, Instant>>,
    since: Instant,
    /// When peers have last said that their disk is full.
    full: Mutex<BTreeMap<NodeId, Instant>>,
    told: Mutex<Told>,
}

impl Liveness {
    pub fn new(node: NodeId, transport: Arc<Transport>) -> Liveness {
        let (draining, seen, full, told) = Default::default();
        Liveness { node, transport, draining, seen, since: Instant::now(), full, told }
    }

    /// This node itself is always up.
    pub fn is_up(&self, node: NodeId) -> bool {
        if self.is_watched(node) {
            return node == self.node
                || self.transport.link(node).is_some_and(|link| link.state().is_connected);
        }
        let is_up = |hearsay: &Hearsay| !matches!(hearsay.hindered.get(&node), Some(Hindrance::Down { .. }));
        self.by_hearsay(is_up) == Some(true) && self.transport.target(node).is_some()
    }

    /// Whether this node sees for itself how the other one is.
    pub fn is_watched(&self, node: NodeId) -> bool {
        let circle = self.transport.circle();
        node == self.node || circle.is_whole || circle.watched.contains(&node)
    }

    /// `None` without recent hearsay.
    pub fn by_hearsay<T>(&self, read: impl FnOnce(&Hearsay) -> T) -> Option<T> {
        match &*self.told.lock() {
            Told::Hearsay(at, hearsay) if at.elapsed() < HEARSAY_MAX => Some(read(hearsay)),
            _ => None,
        }
    }

    /// `None`: the voter's release does not tell.
    pub fn hear(&self, hearsay: Option<Hearsay>) {
        *self.told.lock() = hearsay.map_or(Told::Nothing, |hearsay| Told::Hearsay(Instant::now(), hearsay));
    }

    /// Then this node has to watch everybody.
    pub fn is_told_nothing(&self) -> bool {
        matches!(*self.told.lock(), Told::Nothing)
    }

    /// What this node sees, to be told to others. A server is not down before a first attempt has failed.
    pub fn hindered(&self) -> BTreeMap<NodeId, Hindrance> {
        let hindrance = |node: NodeId| match self.silent_for(node) {
            Some(silent) => self.transport.link(node)?.has_failed().then_some(Hindrance::Down { silent }),
            None => self.is_declining(node).then_some(Hindrance::Declining),
        };
        self.transport.others().into_iter().filter_map(|node| Some((node, hindrance(node)?))).collect()
    }

    /// For how long there has been no connection to the node, at most since this node has begun to watch it;
    /// `None` for one that is up.
    pub fn silent_for(&self, node: NodeId) -> Option<Duration> {
        if self.is_up(node) {
            return None;
        }
        Some(match &*self.told.lock() {
            Told::Hearsay(at, hearsay) if !self.is_watched(node) => match hearsay.hindered.get(&node) {
                Some(Hindrance::Down { silent }) => silent.saturating_add(at.elapsed()),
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

    /// Whether the node has said within the last seconds that it cannot lead: it is about to stop, or takes
    /// no writes.
    pub fn is_declining(&self, node: NodeId) -> bool {
        if !self.is_watched(node) {
            return self.by_hearsay(|heard| heard.hindered.get(&node) == Some(&Hindrance::Declining))
                == Some(true);
        }
        let draining = self.draining.lock();
        draining.get(&node).is_some_and(|until| Instant::now() + (DRAINING_MAX - DECLINING_MAX) < *until)
    }

    /// A server has connected: clears its earlier announcement and the backoff after failed attempts to
    /// connect to it. True if this node is connected to it.
    pub async fn has_come_back(&self, node: NodeId) -> bool {
        self.draining.lock().remove(&node);
        let Some(link) = self.transport.link(node).filter(|_| self.is_watched(node)) else { return false };
        link.client_now().await.is_ok()
    }

    /// The age of the connection to the node.
    pub fn up_for(&self, node: NodeId) -> Option<Duration> {
        self.transport.link(node)?.connected_for()
    }

    /// Keeps a connection to every server of the circle, which `is_up` relies on.
    pub async fn keep_connected(self: Arc<Self>) {
        let mut changes = self.transport.circle_changes();
        for round in 0_usize.. {
            let circle = changes.borrow_and_update().clone();
            self.seen.lock().retain(|node, _| circle.watched.contains(node));
            self.set_patience(&circle);
            let connected = circle.watched.iter().filter(|node| self.connect(**node)).count();
            // Its circle may have left the ring while this server was away, and it may have been removed.
            if connected == 0 && !circle.is_whole && round > 0 {
                let others = self.transport.others();
                if let Some(node) = others.iter().nth(round / 2 % others.len().max(1)) {
                    self.connect(*node);
                }
            }
            if round % UNUSED_POLLS == 0 && !circle.is_whole {
                self.transport.disconnect_unused();
            }
            // A newcomer to the circle is connected to at once.
            let _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }

    fn set_patience(&self, circle: &Circle) {
        let with_others = patience(self.transport.others().len() + 1);
        for node in &circle.watched {
            let patience = if circle.partners.contains(node) { Duration::ZERO } else { with_others };
            self.transport.link(*node).inspect(|link| link.set_patience(patience));
        }
    }

    /// Whether it is connected. If not, starts an attempt; the next round sees its result.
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

    /// Announces to every node that is up that this one declines leadership.
    pub async fn decline_leadership(&self) {
        let body: Bytes = [STOPPING, &self.node.0.to_be_bytes()].concat().into();
        self.transport.tell_connected(body).await;
    }

    pub async fn say_disk_is(&self, is_full: bool) {
        self.transport
            .tell_connected([if is_full { FULL } else { ROOMY }, &self.node.0.to_be_bytes()].concat().into())
            .await;
    }

    /// The other servers whose disk is full.
    pub fn full(&self) -> Vec<NodeId> {
        self.full
            .lock()
            .iter()
            .filter(|(_, said)| said.elapsed() < DECLINING_MAX)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Records another server's announcement; false for other messages.
    pub fn hear_declined(&self, body: &[u8]) -> bool {
        let Some((word, id)) = body.split_last_chunk() else { return false };
        let node = NodeId(u64::from_be_bytes(*id));
        match word {
            STOPPING => self.draining.lock().insert(node, Instant::now() + DRAINING_MAX),
            FULL => self.full.lock().insert(node, Instant::now()),
            ROOMY => self.full.lock().remove(&node),
            _ => return false,
        };
        true
    }
}
