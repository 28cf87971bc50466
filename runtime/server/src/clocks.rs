//! Exchanges clock readings with this server's partners and the voters of the meta group. The readings feed
//! the [`AgreedClock`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::clock::now_ms;
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::replicas::Replicas;

/// The body of a `PeerControl` request for the time. The reply repeats these bytes and appends the Unix time
/// in milliseconds (u64). A release that does not know this request replies with other bytes.
const TIME: &[u8] = b"\x01time";

/// The interval at which the loop looks for servers whose reading is missing or older than `ASK_INTERVAL`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const ASK_INTERVAL: Duration = Duration::from_secs(5);
const ASK_TIMEOUT: Duration = Duration::from_millis(1_000);

pub struct Clocks {
    agreed: Arc<AgreedClock>,
    transport: Arc<Transport>,
    last_contact: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Clocks {
    pub fn new(agreed: Arc<AgreedClock>, transport: Arc<Transport>) -> Clocks {
        Clocks { agreed, transport, last_contact: Mutex::default() }
    }

    /// Keeps reading the clocks of other servers and updating the agreed time. It also tells the agreed clock
    /// the latest timestamp in each tablet's log, which helps it to choose between two middle clocks. Never
    /// returns.
    pub async fn run(self: Arc<Self>, replicas: Arc<Replicas>) {
        loop {
            let peer_set = self.transport.peer_set();
            self.agreed.retain(|node| peer_set.is_near(node));
            self.last_contact.lock().retain(|node, _| peer_set.is_near(*node));
            let due = peer_set.near().filter(|node| self.is_due(*node));
            join_all(due.map(|node| self.query_time(node, ASK_TIMEOUT))).await;
            replicas
                .tablets()
                .iter()
                .for_each(|group| self.agreed.note_logged(group.machine.summary().clock_ms));
            self.agreed.compare();
            worker::tick(POLL_INTERVAL).await;
        }
    }

    fn is_due(&self, node: NodeId) -> bool {
        let is_connected = self.transport.link(node).is_some_and(|link| link.state().is_connected);
        is_connected && self.last_contact.lock().get(&node).is_none_or(|at| at.elapsed() >= ASK_INTERVAL)
    }

    /// Asks a server for its time and records the reading. A delayed reply makes that server's clock appear
    /// behind, never ahead.
    pub async fn query_time(&self, node: NodeId, timeout: Duration) {
        let pending = self.transport.ask_control(node, TIME.into(), timeout);
        let Ok(Ok(answer)) = tokio::time::timeout(timeout, pending).await else { return };
        let reported =
            answer.strip_prefix(TIME).and_then(|reported| reported.try_into().ok()).map(u64::from_be_bytes);
        self.agreed.hear(node, reported);
        self.last_contact.lock().insert(node, Instant::now());
    }

    /// Answers a request for the time with this host's own clock, not the agreed time. Returns `None` for
    /// other messages.
    pub fn answer(&self, body: &[u8]) -> Option<Bytes> {
        (body == TIME).then(|| [TIME, &now_ms().to_be_bytes()].concat().into())
    }
}
