//! Dispatches `PeerControl` messages, which carry the coordination between servers outside Raft. Each message
//! starts with a prefix that one component recognises. A message that needs no specific reply, such as a load
//! report, gets the reply `DONE`. So does a message that no component recognises.

use bytes::Bytes;
use dkc_base::ids::NodeUuid;

use super::Server;
use crate::drivers::bootstrap::BEGIN_META;
use crate::roll_call::ROLL_CALL;

const DONE: &[u8] = b"\x01done";

impl Server {
    /// Passes the message to the component that recognises it, and returns the reply.
    pub(super) async fn answer_peer(&self, from: NodeUuid, body: &[u8]) -> Bytes {
        if let Some(answer) = self.rollback_check.answer(from, body).await {
            return answer;
        }
        let at_once = self.clocks.answer(body).or_else(|| self.hibernator.answer(body));
        if let Some(answer) =
            at_once.or_else(|| self.gossip.answer(body)).or_else(|| self.leave_watcher.answer(body))
        {
            return answer;
        }
        if let Some(answer) = crate::transactions::decline_pause(body).or_else(|| self.liveness.answer(body))
        {
            return answer;
        }
        if let Some(answer) = self.snapshots.answer(body).await {
            return answer;
        }
        if let Some(answer) = self.feed.answer(body).await {
            return answer;
        }
        if let Some(answer) = self.replica_checks.answer(body).await {
            return answer;
        }
        if body == ROLL_CALL {
            return serde_json::to_vec(&self.roll_call_reply().await).unwrap_or_default().into();
        }
        if body == BEGIN_META {
            if let Err(error) = self.bootstrapper.begin_meta_if_voter().await {
                tracing::warn!(%error, "founding the meta group failed");
            }
        } else if !self.liveness.hear_declined(body)
            && !self.loads.record(body)
            && !self.bootstrapper.hear_barred(body)
        {
            tracing::debug!("unknown control message ignored");
        }
        Bytes::from_static(DONE)
    }
}
