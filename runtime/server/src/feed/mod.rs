//! Serves the change feed ([`dkc_cluster::feed`]). The server that a consumer asks collects the parts from
//! the other servers, so a consumer needs a connection to only one of them.

mod backup_progress;
mod changes;
mod consumers;
mod copies;
mod format;
mod histories;
mod journal;
mod markers;
mod messages;
mod own_reader;
mod saved;
mod segmenting;

use std::sync::Arc;
use std::time::Duration;

use backup_progress::BackupProgress;
use bytes::Bytes;
pub(crate) use changes::History;
pub(crate) use consumers::Consumers;
use consumers::safe;
use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use dkc_cluster::feed::{ConsumerStatus, FeedReply, FeedRequest};
use dkc_cluster::wire::PeerMessage;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::standby::Mode;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::concurrent::join_all;
use dkc_raft::Transport;
use dkc_services::feed_buffer::FeedBuffer;
pub(crate) use histories::Histories;
pub(crate) use journal::Journal;
use messages::{PeerReply, PeerRequest};
use parking_lot::Mutex;
pub(crate) use segmenting::segments;

use crate::consistent_snapshot::ConsistentSnapshots;
use crate::state::known_ring::KnownRing;
use crate::state::liveness::Liveness;
use crate::state::replicas::Replicas;

/// How long a server waits for another one to forget a consumer. A server that does not answer is skipped.
const FORGET_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a server waits for another one to take a backup's check. The follower soon repeats it.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why another server gave no usable reply.
#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error("a server does not know the request")]
    OldRelease,
    #[error("{0}")]
    Silent(String),
}

pub struct Feed {
    pub ring: Arc<KnownRing>,
    pub replicas: Arc<Replicas>,
    pub transport: Arc<Transport>,
    pub liveness: Arc<Liveness>,
    pub cuts: Arc<ConsistentSnapshots>,
    pub clock: Arc<AgreedClock>,
    pub buffer: Arc<FeedBuffer>,
    pub consumers: Arc<Consumers>,
    pub histories: Histories,
    pub journal: Journal,
    pub backup_progress: Mutex<BackupProgress>,
}

impl Feed {
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    pub fn consumers(&self) -> Vec<ConsumerStatus> {
        self.consumers.statuses(self.now_ms())
    }

    /// Answers a consumer of the feed, such as a backup or a standby. Refuses requests about the cluster's
    /// role and about certificates, which `Standby` handles.
    pub async fn serve(&self, request: FeedRequest) -> FeedReply {
        match request {
            FeedRequest::Mark(consumer) => self.create_marker(consumer).await,
            FeedRequest::ChangesIn(form, request) => self.changes(History::Unknown, form, request).await,
            FeedRequest::Forget(name) => {
                self.request_all(&PeerRequest::Forget(name), FORGET_TIMEOUT).await;
                FeedReply::Done
            }
            FeedRequest::ReportCheck(name, check) => {
                self.request_all(&PeerRequest::ReportCheck(name, check.truncated()), REPORT_TIMEOUT).await;
                FeedReply::Done
            }
            FeedRequest::SnapshotPosition(id) => FeedReply::Positions(self.cuts.positions(id)),
            FeedRequest::OpenCopy(slot) => self.open_copy(slot).await,
            FeedRequest::Copy(id, request) => self.ask_copy_holder(id, request).await,
            _ => FeedReply::Refused("this is not a request for changes".into()),
        }
    }

    /// Sends a request to all servers at once, including this one.
    async fn request_all(
        &self,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Vec<Result<PeerReply, AskError>> {
        let ring = self.ring.map();
        let nodes = ring.iter().flat_map(|ring| &ring.nodes);
        let pending: Vec<_> = nodes.map(|node| self.request(node.node_id, request, timeout)).collect();
        join_all(pending).await
    }

    async fn request(
        &self,
        node: NodeId,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerReply, AskError> {
        if node == self.replicas.node() {
            return Ok(self.handle_peer_request(request.clone()).await);
        }
        let body = PeerMessage::Feed.with(&pack(request));
        let silent = |reason: String| AskError::Silent(format!("node {node}: {reason}"));
        let answer = if request.asks_for_page() {
            self.transport.transfer_control(node, body, timeout).await
        } else {
            let pending = self.transport.ask_control(node, body, timeout);
            tokio::time::timeout(timeout, pending).await.map_err(|_| silent("no reply in time".into()))?
        };
        let answer = answer.map_err(|error| silent(error.to_string()))?;
        answer
            .strip_prefix(PeerMessage::Feed.tag())
            .and_then(|reply| unpack(reply, "reply").ok())
            .ok_or(AskError::OldRelease)
    }

    /// Answers another server's request about the feed. Returns `None` if it is unknown.
    pub async fn answer(&self, request: &[u8]) -> Option<Bytes> {
        let request = unpack(request, "request").ok()?;
        Some(PeerMessage::Feed.with(&pack(&self.handle_peer_request(request).await)))
    }

    async fn handle_peer_request(&self, request: PeerRequest) -> PeerReply {
        PeerReply::Feed(match request {
            PeerRequest::Prepare(_) if self.is_standby() => FeedReply::Refused(
                "this cluster is a standby and has no change feed; follow its primary".into(),
            ),
            PeerRequest::Prepare(consumer) => {
                self.buffer.want(&consumer.as_ref().map(|report| safe(&report.name)).unwrap_or_default());
                consumer.inspect(|report| self.consumers.hear(report, self.now_ms()));
                if self.replicas.tablets().iter().any(|group| group.machine.uses_transactions()) {
                    return PeerReply::NeedsDrain;
                }
                FeedReply::Done
            }
            PeerRequest::Drain(marker, limit_ms) => {
                let limit = Duration::from_millis(limit_ms.into()).min(markers::DRAIN_MAX);
                self.replicas.pause_decisions(marker, limit).await;
                FeedReply::Done
            }
            PeerRequest::Close(marker, limit_ms) => {
                if !Mutant::MarkerTooEarly.is_active() {
                    self.buffer
                        .gate
                        .close(marker, Duration::from_millis(limit_ms.into()).min(markers::PAUSE_MAX));
                }
                return PeerReply::Reports(self.reports());
            }
            PeerRequest::Open(marker) => {
                let reports = self.final_reports();
                self.buffer.gate.open(marker);
                self.replicas.resume_decisions(marker);
                return reports;
            }
            PeerRequest::Forget(name) => {
                self.consumers.forget(&name);
                self.buffer.release(&safe(&name));
                FeedReply::Done
            }
            PeerRequest::ReportCheck(name, check) => {
                self.consumers.record_check(&name, check, self.now_ms());
                FeedReply::Done
            }
            PeerRequest::Unused => FeedReply::Refused("this request is not served".into()),
            PeerRequest::ChangesIn(form, start, last, namespace) => {
                return self.local_changes(History::Unknown, form, start, last, namespace).await;
            }
            PeerRequest::ConfirmedChanges(form, start, last, namespace) => {
                return self.local_changes(History::Confirmed, form, start, last, namespace).await;
            }
            PeerRequest::Copy(number, request) => self.local_copy(number, request).await,
            PeerRequest::Record(name) => {
                self.buffer.want(&safe(&name));
                FeedReply::Done
            }
            PeerRequest::ReadNamespace(number, read) => {
                return PeerReply::Namespace(self.read_local_namespace(number, read).await);
            }
            PeerRequest::RememberHistory(id) => {
                self.histories.remember(id);
                self.save_head().await;
                FeedReply::Done
            }
            PeerRequest::FindHistory(id) if self.histories.contains(id) => FeedReply::Done,
            PeerRequest::FindHistory(_) => FeedReply::Gap,
        })
    }

    /// Returns whether this server leads a tablet that is in a standby mode. It then refuses to take markers.
    /// A standby applies changes to its tablets at different times, so its markers would not be consistent.
    fn is_standby(&self) -> bool {
        let is_standby = |mode| matches!(mode, Mode::Loading | Mode::Following | Mode::Applying);
        self.replicas.tablets().iter().any(|group| group.is_leader() && is_standby(group.machine.mode()))
    }
}
