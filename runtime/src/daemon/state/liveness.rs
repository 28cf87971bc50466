//! Which other servers are up (a connection to them is open), and which are draining: about to stop, or
//! unable to lead for another reason.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_core::ids::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::Transport;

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

pub struct Liveness {
    node: NodeId,
    transport: Arc<Transport>,
    /// Draining peers: they get no leadership until this moment.
    draining: Mutex<BTreeMap<NodeId, Instant>>,
    /// When each peer was last seen connected, looked at once a second.
    seen: Mutex<BTreeMap<NodeId, Instant>>,
    since: Instant,
    /// When peers have last said that their disk is full.
    full: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Liveness {
    pub fn new(node: NodeId, transport: Arc<Transport>) -> Liveness {
        let (draining, seen) = Default::default();
        Liveness { node, transport, draining, seen, since: Instant::now(), full: Mutex::default() }
    }

    /// Whether a connection to the node is open; this node itself is always up.
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.node || self.transport.link(node).is_some_and(|link| link.state().is_connected)
    }

    /// For how long there has been no connection to the node, at most since this node has started; `None` for
    /// one that is up.
    pub fn silent_for(&self, node: NodeId) -> Option<Duration> {
        let last = self.seen.lock().get(&node).copied().unwrap_or(self.since);
        (!self.is_up(node)).then(|| last.elapsed())
    }

    pub fn is_draining(&self, node: NodeId) -> bool {
        let draining = self.draining.lock();
        draining.get(&node).is_some_and(|until| Instant::now() < *until)
    }

    /// Whether the node has said within the last seconds that it cannot lead: it is about to stop, or takes
    /// no writes.
    pub fn is_declining(&self, node: NodeId) -> bool {
        let draining = self.draining.lock();
        draining.get(&node).is_some_and(|until| Instant::now() + (DRAINING_MAX - DECLINING_MAX) < *until)
    }

    /// A server has connected: clears its earlier announcement and the backoff after failed attempts to
    /// connect to it. True if this node is connected to it.
    pub async fn has_come_back(&self, node: NodeId) -> bool {
        self.draining.lock().remove(&node);
        let Some(link) = self.transport.link(node) else { return false };
        link.client_now().await.is_ok()
    }

    /// The age of the connection to the node.
    pub fn up_for(&self, node: NodeId) -> Option<Duration> {
        self.transport.link(node)?.connected_for()
    }

    /// Keeps a connection to every other server, which `is_up` relies on.
    pub async fn keep_connected(self: Arc<Self>) {
        loop {
            for node in self.transport.targets().into_keys() {
                if let Some(link) = self.transport.link(node) {
                    // Starts an attempt if none is in progress; the next round sees its result.
                    let _ = link.current();
                    if link.state().is_connected {
                        self.seen.lock().insert(node, Instant::now());
                    }
                    if link.state().is_removed {
                        crate::fatal::removed(&link.target().address);
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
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
