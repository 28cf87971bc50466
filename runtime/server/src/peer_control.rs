//! Dispatches `PeerControl` messages, which carry the coordination between servers outside Raft. Each message
//! starts with a prefix that one component recognises. A message that needs no specific reply, such as a load
//! report, gets the reply `DONE`. So does a message that no component recognises.

use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::{NodeId, NodeUuid};

use crate::clocks::Clocks;
use crate::consistent_snapshot::ConsistentSnapshots;
use crate::drivers::bootstrap::{BEGIN_META, Bootstrapper};
use crate::drivers::gossip::Gossip;
use crate::drivers::hibernation::Hibernator;
use crate::drivers::replica_checks::ReplicaChecks;
use crate::feed::Feed;
use crate::roll_call::{ROLL_CALL, RollCallResponder};
use crate::rollback_check::RollbackCheck;
use crate::state::liveness::Liveness;
use crate::state::load::ServerLoads;

const DONE: &[u8] = b"\x01done";

pub struct PeerControl {
    pub bootstrapper: Arc<Bootstrapper>,
    pub hibernator: Arc<Hibernator>,
    pub liveness: Arc<Liveness>,
    pub gossip: Arc<Gossip>,
    pub cuts: Arc<ConsistentSnapshots>,
    pub feed: Arc<Feed>,
    pub loads: Arc<ServerLoads>,
    pub rollback_check: Arc<RollbackCheck>,
    pub clocks: Arc<Clocks>,
    pub replica_checks: Arc<ReplicaChecks>,
    pub present: RollCallResponder,
}

impl PeerControl {
    /// Handles a new incoming connection from `node`. Returns whether this server now also has an outgoing
    /// connection to `node`. See [`Liveness::has_come_back`].
    pub async fn has_come_back(&self, node: NodeId) -> bool {
        self.liveness.has_come_back(node).await
    }

    /// Passes the message to the component that recognises it, and returns the reply.
    pub async fn answer(&self, from: NodeUuid, body: &[u8]) -> Bytes {
        if let Some(answer) = self.rollback_check.answer(from, body).await {
            return answer;
        }
        let at_once = self.clocks.answer(body).or_else(|| self.hibernator.answer(body));
        if let Some(answer) = at_once.or_else(|| self.gossip.answer(body)) {
            return answer;
        }
        if let Some(answer) = self.cuts.answer(body).await {
            return answer;
        }
        if let Some(answer) = self.feed.answer(body).await {
            return answer;
        }
        if let Some(answer) = self.replica_checks.answer(body).await {
            return answer;
        }
        if body == ROLL_CALL {
            return serde_json::to_vec(&(self.present)().await).unwrap_or_default().into();
        }
        if body == BEGIN_META {
            if let Err(error) = self.bootstrapper.begin_meta_if_voter().await {
                tracing::warn!(%error, "founding the meta group failed");
            }
        } else if !self.liveness.hear_declined(body) && !self.loads.hear(body) {
            tracing::debug!("unknown control message ignored");
        }
        Bytes::from_static(DONE)
    }
}
