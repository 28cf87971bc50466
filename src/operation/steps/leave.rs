//! Asks a cluster for leave to stop servers, and ends such a leave.

use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::meta::OperationId;
use dkc_inventory::plan::forecast::Leave;

use super::servers::{ANSWER_TIMEOUT, Servers};
use crate::store::holder;

/// The most servers that one request is sent to.
const ENDPOINTS_MAX: usize = 3;

/// The meta group's answer to a request that begins or ends a leave.
pub(super) enum LeaveAnswer {
    Granted,
    Denied(String),
    /// No server has answered in time, so the request may still take effect.
    Unknown,
}

impl Servers<'_> {
    /// Asks once. If a dead shell holds the leave, this ends it, so that the next request can succeed.
    pub(super) async fn ask_leave(&self, leave: &Leave) -> LeaveAnswer {
        self.send_lock_heartbeat(leave.id).await;
        let (id, what) = (leave.id, leave.what.clone());
        let answer = self.propose(&ControlRequest::BeginOperation { id, holder: holder(), what }).await;
        if matches!(answer, LeaveAnswer::Denied(_)) {
            self.end_abandoned_leave().await;
        }
        answer
    }

    /// Returns whether the leave has ended. It never ends a lock with another id.
    pub(super) async fn end_leave(&self, id: OperationId) -> bool {
        matches!(self.propose(&ControlRequest::EndOperation { id }).await, LeaveAnswer::Granted)
    }

    pub(super) async fn end_abandoned_leave(&self) {
        let answers = self.poll().await;
        if let Some(leave) = answers.facts().and_then(|facts| facts.abandoned_leave()) {
            self.end_leave(leave.id).await;
        }
    }

    async fn propose(&self, request: &ControlRequest) -> LeaveAnswer {
        for endpoint in self.endpoints.iter().take(ENDPOINTS_MAX) {
            match self.request(endpoint, request, ANSWER_TIMEOUT).await {
                Ok(ControlReply::Error { message, is_outcome_unknown: false, .. }) => {
                    return LeaveAnswer::Denied(message);
                }
                Ok(ControlReply::Error { .. }) | Err(_) => {}
                Ok(_) => return LeaveAnswer::Granted,
            }
        }
        LeaveAnswer::Unknown
    }
}
