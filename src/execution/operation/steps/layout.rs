//! Executes the steps that move a namespace to its twin. The servers do the work, so an interrupted shell
//! stops only the waiting.

use std::time::Duration;

use dkc_cluster::control::ControlRequest;
use dkc_cluster::layout::{LayoutError, LayoutRecord, LayoutReply, LayoutRequest};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Endpoint;
use dkc_inventory::twins::{MovedNamespace, progress};
use dkc_platform::retry::Retry;

use super::StepError;
use super::cluster::StallDetector;
use super::servers::Servers;
use crate::hosts::fleet::{Fleet, HostError};

/// The timeout for one server's answer. Before a server accepts an order, it asks all tablets and the
/// standby.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a request is retried. It allows for several elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Sends the request to one server after another, until one of them gives a final answer.
pub(crate) async fn ask_layout(
    fleet: &Fleet,
    inventory: &Inventory,
    endpoints: &[Endpoint],
    request: &LayoutRequest,
) -> LayoutReply {
    let (call, mut retry) =
        (ControlRequest::Layout(request.clone()), Retry::within(RETRY_TIMEOUT, RETRY_INTERVAL));
    let mut last = "none of its servers is reachable".to_owned();
    for endpoint in endpoints.iter().cycle() {
        if let Some(entry) = inventory.host(&endpoint.host) {
            let asking = async {
                let mut client = fleet.host(&endpoint.host, &entry).await?.control(&endpoint.dir).await?;
                Ok::<_, HostError>(client.ask(&call, ANSWER_TIMEOUT).await?.into_layout())
            };
            last = match asking.await {
                Ok(Err(LayoutError::Unavailable(reason))) => reason,
                Ok(reply) => return reply,
                Err(error) => error.to_string(),
            };
        }
        if !retry.pause().await {
            break;
        }
    }
    Err(LayoutError::Unavailable(last))
}

impl Servers<'_> {
    pub(super) async fn start_move(&self, moved: &MovedNamespace) -> Result<(), StepError> {
        self.layout_request(LayoutRequest::Start(moved.from.clone(), moved.to.clone())).await.map(drop)
    }

    pub(super) async fn wait_until_moved(&self, moved: &MovedNamespace) -> Result<(), StepError> {
        let (MovedNamespace { from, to }, record) = (moved, self.wait_for_move(moved).await?);
        if record.link_of(to).is_some_and(|link| link.serving == *to) {
            return Ok(());
        }
        let reason = record.change.filter(|change| change.to == *to).and_then(|change| change.obstacle);
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        Err(StepError::Illegal(format!("the move was aborted, and {from} still serves{reason}")))
    }

    pub(super) async fn abort_move(&self, moved: &MovedNamespace) -> Result<(), StepError> {
        let MovedNamespace { from, to } = moved;
        self.layout_request(LayoutRequest::Abort(from.clone())).await?;
        match self.wait_for_move(moved).await?.link_of(to) {
            Some(link) if link.serving == *to => Err(StepError::Illegal(format!("{to} already serves"))),
            _ => Ok(()),
        }
    }

    pub(super) async fn layout_request(&self, request: LayoutRequest) -> Result<LayoutRecord, StepError> {
        tokio::select! {
            () = self.interrupt.pressed(1) => Err(StepError::Interrupted),
            reply = ask_layout(self.fleet, self.inventory, self.endpoints, &request) => match reply {
                Ok(record) => Ok(record),
                Err(LayoutError::Refused(reason)) => Err(StepError::Illegal(reason)),
                Err(LayoutError::Unavailable(reason)) => Err(StepError::Refused(reason)),
            },
        }
    }

    /// Returns the record once the move has ended.
    async fn wait_for_move(&self, moved: &MovedNamespace) -> Result<LayoutRecord, StepError> {
        let mut stall = StallDetector::new();
        loop {
            let record = self.layout_request(LayoutRequest::Status).await?;
            let Some(change) = record.running().filter(|change| change.to == moved.to) else {
                return Ok(record);
            };
            let text = progress(change);
            // Ignore the bytes during an obstacle, because the servers may be copying one key repeatedly.
            let bytes = if change.obstacle.is_none() { change.copied_bytes } else { 0 };
            stall.observe(&format!("{} {} {bytes}", change.phase, change.copied_keys));
            (self.on_progress)(&text);
            stall.pause(self.interrupt, &text).await?;
        }
    }
}
