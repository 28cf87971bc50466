//! Detects that this server is a clone, such as a disk image that was booted beside its original.
//!
//! A clone must not report its run (start), because the other servers would then take the original for a
//! rolled-back copy. So a server first asks its peers which process answers at its registered address. It
//! exits if that is another process. If no peer reaches the address, it withholds its run and keeps asking.
//!
//! *Invariant (D4):* a server withholds its run only while its log has not grown. Until then the run has
//! acknowledged nothing that a rollback could lose.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{NodeId, NodeUuid};
use dkc_cluster::lineage::LogEnd;
use dkc_cluster::wire::PeerMessage;
use dkc_raft::Transport;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};

use crate::disk::Disk;
use crate::state::local_node::LocalNode;

/// The prefix of the reply to `CallBack` and `Identify`, followed by a random id of the process.
const PROCESS_PREFIX: &[u8] = b"\x01process";
/// The reply to [`PeerMessage::CallBack`] if nothing has answered at the address.
const UNREACHED: &[u8] = b"\x01unreached";

const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The simulation has one process for each disk, and so no clones.
const IS_SKIPPED: bool = cfg!(feature = "simulation");

/// Runs the clone check for this server, and answers the checks of other servers.
pub(crate) struct CloneCheck {
    local: Arc<LocalNode>,
    disk: Arc<Disk>,
    transport: Arc<Transport>,
    /// This process's reply to [`PeerMessage::Identify`].
    process: Bytes,
    /// The end of the log when this process started.
    first_end: LogEnd,
    connected: Notify,
    /// Whether the first round of questions has ended.
    has_asked: watch::Sender<bool>,
    /// Whether a peer has reached this process at the registered address.
    is_confirmed: AtomicBool,
}

impl CloneCheck {
    pub(crate) fn new(local: Arc<LocalNode>, disk: Arc<Disk>, transport: Arc<Transport>) -> CloneCheck {
        let id = if IS_SKIPPED { 0 } else { dkc_platform::random::unique_u64() };
        CloneCheck {
            process: [PROCESS_PREFIX, &id.to_be_bytes()].concat().into(),
            first_end: disk.log().synced_end(),
            connected: Notify::new(),
            has_asked: watch::Sender::new(IS_SKIPPED),
            is_confirmed: AtomicBool::new(IS_SKIPPED),
            local,
            disk,
            transport,
        }
    }

    /// Asks the peers until this server may report its run. It starts when the first peer is connected,
    /// because a clone's network may come up late.
    pub(crate) async fn run(&self) {
        self.connected.notified().await;
        self.ask_peers().await;
        self.has_asked.send_replace(true);
        while self.withholds_run() {
            tokio::time::sleep(RETRY_PAUSE).await;
            self.ask_peers().await;
        }
    }

    /// Waits for the first round of questions, which must precede every report. Returns false if that round
    /// is still due and `node` is not connected within `timeout`.
    pub(crate) async fn wait_before_report(&self, node: NodeId, timeout: Duration) -> bool {
        if *self.has_asked.borrow() {
            return true;
        }
        let Some(link) = self.transport.link(node) else { return false };
        if !matches!(tokio::time::timeout(timeout, link.client()).await, Ok(Ok(_))) {
            return false;
        }
        self.connected.notify_one();
        self.has_asked.subscribe().wait_for(|has_asked| *has_asked).await.is_ok()
    }

    /// Returns whether reports must omit this server's runs, because it may still turn out to be a clone.
    pub(crate) fn withholds_run(&self) -> bool {
        !self.is_confirmed.load(Ordering::Relaxed) && self.disk.log().synced_end() == self.first_end
    }

    /// The first peer that names a process decides. A peer whose call back fails names none.
    async fn ask_peers(&self) {
        let mut replies = FuturesUnordered::new();
        for node in self.transport.peer_set().near() {
            replies.push(self.ask(node, PeerMessage::CallBack, CALL_BACK_TIMEOUT));
        }
        while let Some(reply) = replies.next().await {
            match reply {
                Some(reply) if reply == self.process => {
                    return self.is_confirmed.store(true, Ordering::Relaxed);
                }
                Some(reply) if reply.starts_with(PROCESS_PREFIX) => self.exit(),
                _ => {}
            }
        }
    }

    fn exit(&self) -> ! {
        let (cluster, number) = (&self.local.config().cluster, self.local.role().number);
        dkc_platform::fatal::cloned(&format_args!(
            "this is a clone of server No.{number} of {cluster}: the original still answers the other servers, so \
             the clone stops. To make this machine a server, delete the copied directory and run: \
             dkc grow -n {cluster} HOST"
        ))
    }

    async fn ask(&self, node: NodeId, request: PeerMessage, timeout: Duration) -> Option<Bytes> {
        let asking = async {
            // The server may have just started, so skip the link's backoff.
            self.transport.link(node)?.client_now().await.ok()?;
            self.transport.ask_control(node, request.with(&[]), timeout).await.ok()
        };
        tokio::time::timeout(timeout, asking).await.ok()?
    }

    /// Answers [`PeerMessage::Identify`].
    pub(crate) fn identify(&self) -> Bytes {
        self.process.clone()
    }

    /// Answers [`PeerMessage::CallBack`].
    pub(crate) async fn answer(&self, from: NodeUuid) -> Bytes {
        self.call_back(from).await.unwrap_or(Bytes::from_static(UNREACHED))
    }

    async fn call_back(&self, from: NodeUuid) -> Option<Bytes> {
        let is_sender =
            |node: &NodeId| self.transport.target(*node).is_some_and(|target| target.node == Some(from));
        let node = self.transport.others().into_iter().find(is_sender)?;
        self.ask(node, PeerMessage::Identify, IDENTIFY_TIMEOUT).await
    }
}
