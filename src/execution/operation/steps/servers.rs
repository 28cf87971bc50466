//! Connects a cluster step to the control sockets of the servers that the plan lists as its endpoints.

use std::path::Path;
use std::time::Duration;

use dkc_cluster::control::{Cause, ControlReply, ControlRequest, NodeStatus};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Endpoint;

use crate::hosts::fleet::{ControlClient, Fleet, HostError, no_daemon};
use crate::interrupt::Interrupt;

/// The timeout for a request that a node answers at once.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the reply to one change. A server waits up to 10 s for the meta group to have a leader.
pub(super) const CHANGE_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The servers of a cluster action, with the context that its execution needs.
pub(crate) struct Servers<'a> {
    /// The plan's operation id.
    pub operation: &'a str,
    pub endpoints: &'a [Endpoint],
    pub inventory: &'a Inventory,
    pub fleet: &'a Fleet,
    pub interrupt: &'a Interrupt,
    /// The directory of the certificate authorities.
    pub authority_dir: &'a Path,
    /// Reports progress text to the operator.
    pub on_progress: &'a (dyn Fn(&str) + Send + Sync),
    /// Collects a warning, which the operator sees when the plan has ended.
    pub on_warning: &'a (dyn Fn(String) + Send + Sync),
}

/// The outcome of asking one server to change the meta state.
pub(super) enum Proposal {
    Applied,
    Refused(String),
    /// The change was refused because a leave to stop servers holds the ring's lock.
    LeaveHeld(String),
    /// The server has reached no leader. Another server may succeed.
    NoLeader {
        message: String,
        may_apply: bool,
    },
    /// The change may still take effect.
    Unknown(String),
}

impl Proposal {
    pub(crate) fn of(reply: Result<ControlReply, HostError>) -> Proposal {
        let cause = reply.as_ref().ok().and_then(ControlReply::cause);
        match reply {
            Ok(ControlReply::Error { message, is_outcome_unknown: may_apply, is_unreachable, .. }) => {
                match cause {
                    _ if is_unreachable => Proposal::NoLeader { message, may_apply },
                    _ if may_apply => Proposal::Unknown(message),
                    Some(Cause::LeaveHeld) => Proposal::LeaveHeld(message),
                    _ => Proposal::Refused(message),
                }
            }
            Ok(_) => Proposal::Applied,
            Err(error) => Proposal::Unknown(error.to_string()),
        }
    }
}

impl Servers<'_> {
    pub(crate) async fn request(
        &self,
        endpoint: &Endpoint,
        request: &ControlRequest,
        limit: Duration,
    ) -> Result<ControlReply, HostError> {
        self.client(endpoint).await?.ask(request, limit).await
    }

    /// Returns `None` if the server does not answer.
    pub(crate) async fn status_of(&self, endpoint: &Endpoint, is_brief: bool) -> Option<Box<NodeStatus>> {
        self.client(endpoint).await.ok()?.status(is_brief, ANSWER_TIMEOUT).await
    }

    pub(crate) async fn client(&self, endpoint: &Endpoint) -> Result<ControlClient, HostError> {
        let gone = || no_daemon(&endpoint.host, &endpoint.dir, "the host is no longer in the inventory");
        let entry = self.inventory.host(&endpoint.host).ok_or_else(gone)?;
        self.fleet.host(&endpoint.host, &entry).await?.control(&endpoint.dir).await
    }
}
