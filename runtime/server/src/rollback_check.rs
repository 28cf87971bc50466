//! Detects that this server's data directory was rolled back, for example restored from an old disk image.
//!
//! After a start, the server asks its partners and the voters of the meta group for its last run (start) and
//! log end that they have recorded (`dkc_cluster::lineage`). In a small ring it asks all servers. It does not
//! vote, campaign or acknowledge entries until all have answered or `ANSWER_TIMEOUT` has passed. If one has
//! recorded a run or log entry that this disk lacks, this server exits. While it runs, it keeps reporting the
//! end of its log to the same servers. The clone check precedes the first report (`clone_check.rs`).
//!
//! *Invariant (D4):* a rolled-back server exits as soon as it gets an answer from a server that has recorded
//! a later state of it. If that answer arrives within `ANSWER_TIMEOUT` of the start, it never participates in
//! Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{NodeId, NodeUuid};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::Gather;
use dkc_cluster::lineage::{LineageReport, LogEnd, RunMark};
use dkc_cluster::wire::PeerMessage;
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use dkc_platform::worker;
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clocks::Clocks;
use crate::clone_check::CloneCheck;
use crate::disk::Disk;
use crate::state::known_ring::KnownRing;
use crate::state::local_node::LocalNode;

/// The longest time that a starting server waits for answers. It then participates in Raft without the
/// missing ones. A healthy server answers within milliseconds, so the rest of the time is for servers that
/// boot slightly later after a cluster-wide power cut.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_000);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The interval at which this server reports the end of its log to its partners, if the log has grown. A
/// restored disk image is therefore detected if it lacks an entry that was synced at least about this long
/// before the server stopped.
const REPORT_INTERVAL: Duration = Duration::from_millis(if cfg!(feature = "simulation") { 100 } else { 250 });
/// The interval at which this server reports the end of its log to the voters of the meta group that are not
/// its partners. It is longer than `REPORT_INTERVAL`, because voters get reports from all servers.
///
/// When the peer set changes, the voters get a report without this delay. A restored disk image may have an
/// old ring map and ask the wrong partners, and then only the voters can detect the rollback.
const VOTERS_REPORT_INTERVAL: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The interval at which this server writes the reports that it has received from other servers to disk, if
/// they have changed.
const PERSIST: Duration = Duration::from_millis(if cfg!(feature = "simulation") { 500 } else { 5_000 });

/// The prefix of the reply, followed by the `RunMark` that the replying server has recorded for the asking
/// one, if any.
const REPLY_PREFIX: &[u8] = b"\x01remembered";

/// Runs the rollback check for this server, and answers the checks of other servers.
pub(crate) struct RollbackCheck {
    local: Arc<LocalNode>,
    disk: Arc<Disk>,
    ring: Arc<KnownRing>,
    transport: Arc<Transport>,
    clocks: Arc<Clocks>,
    clone_check: CloneCheck,
    takes_part: watch::Sender<bool>,
    /// The log end that was last reported to each server, and the time of that report.
    reported: Mutex<BTreeMap<NodeId, (LogEnd, Instant)>>,
}

impl RollbackCheck {
    /// Creates the check, which sets `takes_part` to true once this server may participate in Raft.
    pub(crate) fn new(
        local: Arc<LocalNode>,
        disk: Arc<Disk>,
        ring: Arc<KnownRing>,
        transport: Arc<Transport>,
        clocks: Arc<Clocks>,
        takes_part: watch::Sender<bool>,
    ) -> RollbackCheck {
        let clone_check = CloneCheck::new(local.clone(), disk.clone(), transport.clone());
        RollbackCheck {
            local,
            disk,
            ring,
            transport,
            clocks,
            clone_check,
            takes_part,
            reported: Mutex::default(),
        }
    }

    pub(crate) fn takes_part(&self) -> bool {
        *self.takes_part.borrow()
    }

    /// Returns the reason why this server does not participate in Raft yet, for the status report.
    pub(crate) fn problem(&self) -> Option<String> {
        let message = "it has just started and is checking its data with the other servers";
        (!self.takes_part()).then(|| message.into())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.takes_part.subscribe()
    }

    /// Runs the initial check, enables participation in Raft, and then keeps reporting. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        futures::future::join(self.check_and_report(), self.clone_check.run()).await;
    }

    async fn check_and_report(&self) {
        if !Mutant::TakesPartUntold.is_active() {
            self.query_all().await;
        }
        self.takes_part.send_replace(true);
        let mut persisted = Instant::now();
        let mut peer_set = self.transport.peer_set();
        loop {
            worker::sleep(REPORT_INTERVAL).await;
            let before = std::mem::replace(&mut peer_set, self.transport.peer_set());
            if before != peer_set {
                self.reported.lock().clear();
            }
            let due = peer_set.near().filter(|node| self.is_due(*node, peer_set.partners.contains(node)));
            join_all(due.map(|node| self.report_to(node, REPORT_TIMEOUT))).await;
            if persisted.elapsed() >= PERSIST {
                self.forget_non_members();
                self.disk.lineage().persist().await;
                persisted = Instant::now();
            }
        }
    }

    async fn query_all(&self) {
        let peer_set = self.transport.peer_set();
        let silent = join_all(peer_set.near().map(|node| self.query_peer(node))).await;
        let silent: Vec<u64> = silent.into_iter().flatten().map(|node| node.0).collect();
        if !silent.is_empty() {
            tracing::info!(nodes = ?silent, "joining without having checked this server's lineage with these servers");
        }
    }

    /// Sends this server's report to `node` until `node` answers. Returns `None` once it has, or `Some(node)`
    /// if it has not answered within `ANSWER_TIMEOUT`.
    async fn query_peer(&self, node: NodeId) -> Option<NodeId> {
        let mut retry = Retry::within(ANSWER_TIMEOUT, RETRY_PAUSE);
        while !retry.is_late() {
            let left = retry.time_left();
            if self.report_to(node, left).await {
                // Read the peer's clock now, so that the agreed time does not rest on the local clock alone
                // when this server first leads and writes timestamps to a log. The clone check may have used
                // up the time.
                let timeout = if retry.is_late() { ANSWER_TIMEOUT } else { retry.time_left() };
                self.clocks.query_time(node, timeout).await;
                return None;
            }
            let _ = tokio::time::timeout(left, retry.sleep()).await;
        }
        Some(node)
    }

    /// Returns whether `node` is connected and needs a report, because it has had none on this connection or
    /// the log has grown since the last one. A server that is not a partner learns of growth at most once per
    /// `VOTERS_REPORT_INTERVAL`.
    fn is_due(&self, node: NodeId, is_partner: bool) -> bool {
        let Some(connected_for) = self.transport.link(node).and_then(|link| link.connected_for()) else {
            return false;
        };
        match self.reported.lock().get(&node) {
            Some((end, at)) => {
                let is_time = is_partner || at.elapsed() >= VOTERS_REPORT_INTERVAL;
                (is_time && *end < self.disk.log().synced_end()) || connected_for < at.elapsed()
            }
            None => true,
        }
    }

    /// Reports this server's runs (starts) and log end to `node`. Ends the process if the reply shows that
    /// this server was rolled back. Returns whether `node` answered.
    async fn report_to(&self, node: NodeId, timeout: Duration) -> bool {
        if !self.clone_check.wait_before_report(node, timeout).await {
            return false;
        }
        let (end, at) = (self.disk.log().synced_end(), Instant::now());
        // A report without runs changes no record, but the reply still reveals a rollback.
        let is_withheld = self.clone_check.withholds_run();
        let report =
            if is_withheld { LineageReport { runs: Vec::new(), end } } else { self.disk.lineage().tell(end) };
        let body: Bytes = PeerMessage::Runs.with(&report.encode());
        let pending = self.transport.ask_control(node, body, timeout);
        let Ok(Ok(answer)) = tokio::time::timeout(timeout, pending).await else { return false };
        if !is_withheld {
            self.reported.lock().insert(node, (end, at));
        }
        let remembered = answer.strip_prefix(REPLY_PREFIX).map(RunMark::decode_answer);
        match remembered {
            Some(Ok(Some(mark))) => self.compare(node, &mark),
            Some(Err(error)) => {
                tracing::warn!(%node, %error, "a peer's record of this server is invalid")
            }
            Some(Ok(None)) | None => {}
        }
        true
    }

    /// Ends the process if `node` has recorded a run or log position of this server that this server's disk
    /// lacks.
    fn compare(&self, node: NodeId, remembered: &RunMark) {
        if let Err(evidence) = self.disk.lineage().check(remembered, self.disk.log().synced_end()) {
            let (cluster, number) = (&self.local.config().cluster, self.local.role().number);
            let address = self.transport.target(node).map(|target| target.address.to_string());
            let reporter = address.unwrap_or_else(|| format!("node {node}"));
            dkc_platform::fatal::put_back(&format_args!(
                "the data of server No.{number} was restored from an older copy, or deleted: {reporter} remembers {evidence}. It may lack writes it \
                 acknowledged, so it can no longer serve; replace it: dkc replace -n {cluster} --no {number} --address HOST:PORT"
            ));
        }
    }

    /// Records another server's report of its runs and log end. The reply is the record that was stored for
    /// that server before, so that it can detect its own rollback.
    pub(crate) async fn answer(&self, from: NodeUuid, report: &[u8]) -> Bytes {
        let remembered = match LineageReport::decode(report) {
            Ok(report) => self.disk.lineage().hear(from, &report).await,
            Err(error) => {
                tracing::warn!(%from, %error, "the runs of a server are invalid");
                None
            }
        };
        [REPLY_PREFIX, &RunMark::encode_answer(remembered)].concat().into()
    }

    pub(crate) fn clone_check(&self) -> &CloneCheck {
        &self.clone_check
    }

    /// Removes the records of servers that are not in the ring map from the lineage. This is safe, because a
    /// removed server can never rejoin the cluster.
    fn forget_non_members(&self) {
        let Some(ring) = self.ring.map() else { return };
        let members: BTreeSet<NodeUuid> = ring.nodes.iter().map(|member| member.uuid).gather();
        self.disk.lineage().retain(|node| members.contains(&node));
    }
}
