//! The holder of the ring's lock: it says at every server that it lives, for as long as the plan is carried
//! out, so that others know when it has ended; and whoever comes after it takes the lock over.

use std::time::Duration;

use dkc_core::control::ControlRequest;
use dkc_core::meta::{HOLDER_SPEAKS_MS, OperationId};
use dkc_inventory::plan::{ClusterAction, HolderState};

use super::cluster::ANSWER_LIMIT;
use super::servers::Servers;
use super::{Execution, StepError};

impl Servers<'_> {
    /// Says at every server that the holder of this operation lives. One that does not answer, or is of an
    /// earlier release, does not matter.
    pub async fn hold(&self, id: OperationId) {
        let request = ControlRequest::HoldOperation { id };
        let told = self.endpoints.iter().map(|endpoint| self.ask(endpoint, &request, ANSWER_LIMIT));
        futures::future::join_all(told).await;
    }

    /// Ends an operation whose holder has ended. Time has passed since the plan was made: who was heard since
    /// keeps the lock.
    pub async fn take_over(&self, id: OperationId, holder: &str) -> Result<(), StepError> {
        let answers = self.look().await;
        let facts =
            answers.facts().ok_or_else(|| StepError::Refused("none of its servers answers".into()))?;
        if facts.view.operation.as_ref().is_none_or(|running| running.id != id) {
            return Ok(());
        }
        match facts.holder_state() {
            HolderState::Silent { .. } => self.change(&ControlRequest::EndOperation { id }).await,
            HolderState::Lives | HolderState::Unknown => {
                Err(StepError::Held(format!("{holder} was heard again and keeps the ring's lock")))
            }
        }
    }
}

impl Execution<'_> {
    /// Never ends by itself.
    pub(super) async fn hold_lock(&self) {
        let begins = self.plan.steps.iter().find_map(|step| match &step.action {
            dkc_inventory::plan::Action::Cluster {
                endpoints,
                action: ClusterAction::BeginOperation { id, .. },
            } => Some((endpoints, *id)),
            _ => None,
        });
        let Some((endpoints, id)) = begins else { return std::future::pending().await };
        let servers = Servers {
            operation: &self.plan.operation,
            endpoints,
            inventory: self.inventory,
            world: self.world,
            interrupt: self.interrupt,
            on_words: &|_| {},
        };
        loop {
            tokio::time::sleep(Duration::from_millis(HOLDER_SPEAKS_MS)).await;
            servers.hold(id).await;
        }
    }
}
