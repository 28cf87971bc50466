//! Ends a leave to stop servers whose shell has died. A leave is the ring's lock, so it blocks splits and
//! automatic removal. Unlike a membership operation, it has no work to continue or undo.
//!
//! *Invariant:* a leave stays while any server that answers still hears its holder. The shell may be unable
//! to reach the leader of the meta group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_cluster::meta::{HOLDER_SILENT_MS, HOLDER_SPEAKS_MS, MetaCommand, MetaState, OperationId};
use dkc_cluster::wire::PeerMessage;
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::Transport;

use crate::lock_holders::LockHeartbeats;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;

const POLL_INTERVAL: Duration = Duration::from_millis(HOLDER_SPEAKS_MS);
const SILENCE_MAX: Duration = Duration::from_millis(HOLDER_SILENT_MS);
/// The timeout of a question or a proposal.
const TIMEOUT: Duration = Duration::from_secs(3);
const YES: &[u8] = b"\x01yes";
const NO: &[u8] = b"\x01no";

pub(crate) struct LeaveWatcher {
    pub local: Arc<LocalNode>,
    pub meta: Arc<MetaGroup>,
    pub transport: Arc<Transport>,
    pub heartbeats: Arc<LockHeartbeats>,
}

impl LeaveWatcher {
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            worker::tick(POLL_INTERVAL).await;
            let Some(id) = self.abandoned().filter(|_| self.meta.group().is_leader()) else { continue };
            if self.has_objection().await || self.abandoned() != Some(id) {
                continue;
            }
            match self.meta.propose_here(&MetaCommand::EndOperation { id }, TIMEOUT).await {
                Ok(_) => tracing::warn!("leave to stop servers ended, because its shell is silent"),
                Err(error) => worker::failed!(debug, ?error, "abandoned leave not ended; will retry"),
            }
        }
    }

    fn abandoned(&self) -> Option<OperationId> {
        abandoned_leave(&self.meta.state(), &self.heartbeats, self.local.uptime())
    }

    /// Returns whether another server replies with anything but `YES`. An unreachable server does not object.
    async fn has_objection(&self) -> bool {
        let ask = |node| self.transport.ask_control(node, PeerMessage::IsLeaveAbandoned.with(&[]), TIMEOUT);
        join_all(self.transport.others().into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .any(|reply| reply != YES)
    }

    /// Answers the leader's question.
    pub(crate) fn answer(&self) -> Bytes {
        Bytes::from_static(if self.abandoned().is_some() { YES } else { NO })
    }
}

fn abandoned_leave(state: &MetaState, heartbeats: &LockHeartbeats, uptime: Duration) -> Option<OperationId> {
    let leave = state.operation().filter(|lock| lock.is_leave())?;
    (heartbeats.silent_for(leave.id, uptime)? >= SILENCE_MAX).then_some(leave.id)
}
