//! Measures the health of this server's disk, clock and links to other servers ([`Health`]). Nearly all
//! figures come from normal traffic. Only an idle disk is probed actively.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::control::{Health, PeerHealth};
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::socket_table::half_open_to;
use dkc_platform::{names, worker};
use dkc_raft::Transport;
use parking_lot::Mutex;

use crate::disk::Disk;
use crate::state::local_node::LocalNode;

/// The server checks at this interval whether the log was synced within the last interval. If not, it
/// performs a test sync, so that the latency of an idle disk is known too.
const DISK_IDLE: Duration = Duration::from_secs(5);
/// The interval of the check for one-way links, on which another server's packets arrive here but this
/// server's replies are lost.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct HealthMonitor {
    local: Arc<LocalNode>,
    disk: Arc<Disk>,
    transport: Arc<Transport>,
    clock: Arc<AgreedClock>,
    /// The servers that try to connect to this one but do not receive its replies. They appear as half-open
    /// TCP connections.
    one_way_peers: Mutex<BTreeSet<NodeId>>,
}

impl HealthMonitor {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        disk: Arc<Disk>,
        transport: Arc<Transport>,
        clock: Arc<AgreedClock>,
    ) -> HealthMonitor {
        HealthMonitor { local, disk, transport, clock, one_way_peers: Mutex::default() }
    }

    /// Syncs the disk for a measurement while no writes do. Never returns.
    pub(crate) async fn keep_disk_measured(self: Arc<Self>) {
        loop {
            worker::sleep(DISK_IDLE).await;
            if !self.disk.log().syncs().is_idle_for(DISK_IDLE) {
                continue;
            }
            let log = self.disk.log().clone();
            // A failed test sync is logged only at debug level, because its likely cause is a full disk,
            // which is reported elsewhere.
            if let Ok(Err(error)) = dkc_platform::task::spawn_blocking(move || log.measure()).await {
                worker::failed!(debug, %error, "the disk was not measured");
            }
        }
    }

    /// Checks for one-way links. Never returns.
    pub(crate) async fn watch_one_way_peers(self: Arc<Self>) {
        loop {
            worker::tick(POLL_INTERVAL).await;
            let target_if_silent = |node: &NodeId| {
                let link = self.transport.link(*node).filter(|link| link.reached().unanswered.is_some())?;
                Some((*node, link.target().clone()))
            };
            let silent: Vec<_> =
                self.transport.peer_set().watched.iter().filter_map(target_if_silent).collect();
            let mut one_way_peers = BTreeSet::new();
            if !silent.is_empty() {
                let port = self.local.role().listen.port;
                let connecting =
                    dkc_platform::task::spawn_blocking(move || half_open_to(port)).await.unwrap_or_default();
                for (node, target) in silent {
                    if connecting.is_empty() {
                        break;
                    }
                    let (host, port) = (target.address.host.as_str(), target.address.port);
                    let addresses = names::addresses(host, port).await.unwrap_or_default();
                    if addresses.iter().any(|address| connecting.contains(&address.ip().to_canonical())) {
                        one_way_peers.insert(node);
                    }
                }
            }
            *self.one_way_peers.lock() = one_way_peers;
        }
    }

    pub(crate) fn health(&self) -> Health {
        let elapsed = self.disk.log().syncs().took();
        let in_us = |elapsed: Duration| elapsed.as_micros() as u64;
        let one_way_peers = self.one_way_peers.lock().clone();
        let peer = |node: NodeId| {
            let reached = self.transport.link(node)?.reached();
            Some(PeerHealth {
                node,
                round_trip_us: reached.round_trip.map(in_us),
                sent_again_permille: reached.sent_again_permille,
                unanswered_ms: reached.unanswered.map(|silent| silent.as_millis() as u64),
                hangs: reached.hangs,
                is_deaf: reached.unanswered.is_some() && one_way_peers.contains(&node),
            })
        };
        Health {
            disk_sync_us: elapsed.usual.map(in_us),
            disk_sync_max_us: elapsed.most.map(in_us),
            disk_waits_ms: elapsed
                .running
                .map(|running| running.as_millis() as u64)
                .filter(|waits| *waits > 0),
            clock_ahead_ms: self.clock.ahead_ms(),
            peers: self.transport.peer_set().watched.iter().copied().filter_map(peer).collect(),
        }
    }
}
