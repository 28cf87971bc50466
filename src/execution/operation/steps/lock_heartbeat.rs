//! Sends the heartbeats for the ring's lock, and takes over the lock of an abandoned operation.
//!
//! While a plan runs, the shell sends a heartbeat to every server. Other operators can therefore detect that
//! the shell has exited.

use std::time::Duration;

use dkc_cluster::control::ControlRequest;
use dkc_cluster::meta::{HOLDER_SPEAKS_MS, OperationId};
use dkc_inventory::planning::{Action, ClusterAction, HolderState};
use dkc_platform::concurrent::join_all;

use super::joined_servers::with_joined;
use super::servers::{ANSWER_TIMEOUT, Servers};
use super::{Execution, StepError};

impl Servers<'_> {
    /// Sends one heartbeat for the operation to every server. Errors are ignored, because a server may be
    /// down.
    pub(crate) async fn send_lock_heartbeat(&self, id: OperationId) {
        let request = ControlRequest::HoldOperation { id };
        let heartbeats =
            self.endpoints.iter().map(|endpoint| self.request(endpoint, &request, ANSWER_TIMEOUT));
        join_all(heartbeats).await;
    }

    /// Releases the lock of an abandoned operation. If its holder has sent a heartbeat since the plan was
    /// made, the holder keeps the lock and the step fails.
    pub(crate) async fn take_over(&self, id: OperationId, holder: &str) -> Result<(), StepError> {
        let answers = self.poll().await;
        let facts =
            answers.facts().ok_or_else(|| StepError::Refused("none of its servers answers".into()))?;
        if facts.view.operation.as_ref().is_none_or(|running| running.id != id) {
            return Ok(());
        }
        match facts.holder_state() {
            HolderState::Silent { .. } => self.change(&ControlRequest::EndOperation { id }).await,
            HolderState::Lives | HolderState::Unknown => {
                Err(StepError::Held(format!("{holder} is active again and keeps the ring's lock")))
            }
        }
    }
}

impl Execution<'_> {
    /// Sends heartbeats for the plan's locks and leaves. The future never completes, so the caller drops
    /// it when the plan ends.
    pub(super) async fn run_lock_heartbeats(&self) {
        // Joining servers get heartbeats too, because they may soon be the only servers.
        let begins = self.plan.steps.iter().filter_map(|step| match &step.action {
            Action::Cluster { endpoints, action: ClusterAction::BeginOperation { id, .. } } => {
                Some((with_joined(self.plan, u32::MAX, endpoints), *id))
            }
            _ => None,
        });
        let begins: Vec<_> = begins.collect();
        loop {
            tokio::time::sleep(Duration::from_millis(HOLDER_SPEAKS_MS)).await;
            let leaves = self.guard.leaves();
            let renewals =
                leaves.iter().map(|leave| async { self.servers(&leave.endpoints).renew_leave(leave).await });
            let beats = begins
                .iter()
                .map(|(endpoints, id)| async { self.servers(endpoints).send_lock_heartbeat(*id).await });
            futures::future::join(join_all(beats), join_all(renewals)).await;
        }
    }
}
