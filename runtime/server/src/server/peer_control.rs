//! Dispatches `PeerControl` messages, which carry the coordination between servers outside Raft. A message
//! that needs no specific reply, such as a load report, gets the reply `DONE`. So does one that is unknown or
//! malformed.

use bytes::Bytes;
use dkc_base::ids::NodeUuid;
use dkc_cluster::wire::PeerMessage;

use super::Server;

const DONE: &[u8] = b"\x01done";
/// The reply to [`PeerMessage::Pause`] that makes the coordinator take locks instead.
const PAUSE_DECLINED: &[u8] = b"\x01started";

impl Server {
    /// Passes the message to its component, and returns the reply.
    pub(super) async fn answer_peer(&self, from: NodeUuid, body: &[u8]) -> Bytes {
        self.dispatch(from, body).await.unwrap_or(Bytes::from_static(DONE))
    }

    async fn dispatch(&self, from: NodeUuid, body: &[u8]) -> Option<Bytes> {
        let Some((kind, payload)) = PeerMessage::of(body) else {
            tracing::debug!("unknown control message ignored");
            return None;
        };
        match kind {
            PeerMessage::Runs => return Some(self.rollback_check.answer(from, payload).await),
            PeerMessage::Identify => return Some(self.rollback_check.clone_check().identify()),
            PeerMessage::CallBack => return Some(self.rollback_check.clone_check().answer(from).await),
            PeerMessage::Time => return Some(self.clocks.answer()),
            PeerMessage::Beat | PeerMessage::Hibernate => return self.hibernator.answer(body),
            PeerMessage::Gossip => return Some(self.gossip.answer()),
            PeerMessage::IsLeaveAbandoned => return Some(self.leave_watcher.answer()),
            PeerMessage::Pause => return Some(Bytes::from_static(PAUSE_DECLINED)),
            PeerMessage::Connected => return Some(self.liveness.answer()),
            PeerMessage::Cut | PeerMessage::KeySnapshot => return self.snapshots.answer(body).await,
            PeerMessage::Feed => return self.feed.answer(payload).await,
            PeerMessage::Replica => return self.replica_checks.answer(body).await,
            PeerMessage::RollCall => {
                return Some(serde_json::to_vec(&self.roll_call_reply().await).unwrap_or_default().into());
            }
            PeerMessage::BeginMeta => {
                if let Err(error) = self.bootstrapper.begin_meta_if_voter().await {
                    tracing::warn!(%error, "founding the meta group failed");
                }
            }
            PeerMessage::Stopping | PeerMessage::DiskFull | PeerMessage::DiskHasRoom => {
                self.liveness.hear_declined(kind, payload);
            }
            PeerMessage::Load => self.loads.record(body),
            PeerMessage::Barred => self.bootstrapper.hear_barred(payload),
            // The node port answers it, because a slave may send it too.
            PeerMessage::AgreedTime => {}
        }
        None
    }
}
