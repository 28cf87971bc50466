//! Exchanges clock readings with this server's partners and the voters of the meta group. The readings feed
//! the [`AgreedClock`]. A file keeps that clock's view of this host's clock for the next process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_cluster::config::paths;
use dkc_cluster::wire::PeerMessage;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::concurrent::join_all;
use dkc_platform::durable_file::{self, PUBLIC_MODE};
use dkc_platform::{task, worker};
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::replicas::Replicas;

/// The interval at which the loop looks for servers whose reading is missing or older than `ASK_INTERVAL`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const ASK_INTERVAL: Duration = Duration::from_secs(5);
const ASK_INTERVAL_IN_DOUBT: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_millis(1_000);

pub(crate) struct Clocks {
    agreed: Arc<AgreedClock>,
    transport: Arc<Transport>,
    last_contact: Mutex<BTreeMap<NodeId, Instant>>,
    /// The file with the clock's record, and the host's boot id, with which a valid record begins.
    record: Option<(PathBuf, String)>,
}

impl Clocks {
    pub(crate) fn new(agreed: Arc<AgreedClock>, transport: Arc<Transport>, directory: &Path) -> Clocks {
        let boot = (!cfg!(feature = "simulation")).then(dkc_platform::host::boot_id).flatten();
        let record = boot.map(|boot| (directory.join(paths::DATA_DIR).join("clock"), boot));
        if let Some((path, boot)) = &record
            && let Some(words) = std::fs::read_to_string(path).unwrap_or_default().strip_prefix(boot)
        {
            agreed.resume(words);
        }
        Clocks { agreed, transport, last_contact: Mutex::default(), record }
    }

    async fn save_record(&self) {
        let Some(((path, boot), words)) = self.record.clone().zip(self.agreed.changed_record()) else {
            return;
        };
        let save = move || durable_file::replace(&path, format!("{boot}{words}\n").as_bytes(), PUBLIC_MODE);
        if let Ok(Err(error)) = task::spawn_blocking(save).await {
            tracing::warn!(%error, "state of the clock not saved");
        }
    }

    /// Keeps reading the clocks of other servers and updating the agreed time. It also tells the agreed clock
    /// the latest timestamp in each tablet's log, which helps it to choose between two middle clocks. Never
    /// returns.
    pub(crate) async fn run(self: Arc<Self>, replicas: Arc<Replicas>) {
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
            self.save_record().await;
            worker::tick(POLL_INTERVAL).await;
        }
    }

    fn is_due(&self, node: NodeId) -> bool {
        let is_connected = self.transport.link(node).is_some_and(|link| link.state().is_connected);
        let interval = if self.agreed.is_in_doubt() { ASK_INTERVAL_IN_DOUBT } else { ASK_INTERVAL };
        is_connected && self.last_contact.lock().get(&node).is_none_or(|at| at.elapsed() >= interval)
    }

    /// Asks a server for its time and records the reading. A delayed reply makes that server's clock appear
    /// behind, never ahead.
    pub(crate) async fn query_time(&self, node: NodeId, timeout: Duration) {
        let pending = self.transport.ask_control(node, PeerMessage::Time.with(&[]), timeout);
        let Ok(Ok(answer)) = tokio::time::timeout(timeout, pending).await else { return };
        let reported = answer
            .strip_prefix(PeerMessage::Time.tag())
            .and_then(|reported| reported.try_into().ok())
            .map(u64::from_be_bytes);
        self.agreed.hear(node, reported);
        self.last_contact.lock().insert(node, Instant::now());
    }

    /// Answers a request for the time with this host's steady time, not the agreed time.
    pub(crate) fn answer(&self) -> Bytes {
        PeerMessage::Time.with(&self.agreed.steady_now_ms().to_be_bytes())
    }
}
