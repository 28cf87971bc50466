//! Observes a cluster's servers and sends them requests about replicas, for `repair` and `check --data`.

use std::time::Duration;

use dkc_base::ids::{ClusterName, MemberNo, TabletId};
use dkc_cluster::control::{ControlReply, ControlRequest, ReplicaRequest};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::replicas::TabletReplicas;
use dkc_inventory::ring_facts::RingFacts;

use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe;

/// Timeout of a request that reads or copies a whole tablet, which takes days for terabytes. The server
/// bounds each of its steps.
const TABLET_TIMEOUT: Duration = Duration::from_secs(14 * 24 * 3600);
/// Timeout of every other request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Servers {
    pub cluster: ClusterName,
    verb: &'static str,
    inventory: Inventory,
    observed: ObservedState,
}

impl Servers {
    pub(crate) async fn observe(
        session: &mut Session,
        verb: &'static str,
        cluster: &ClusterName,
    ) -> Result<Servers, CommandError> {
        let (inventory, observed) = operation::observe_cluster(session, verb, cluster).await?;
        Ok(Servers { cluster: cluster.clone(), verb, inventory, observed })
    }

    pub(crate) fn ring_facts(&self) -> Result<RingFacts<'_>, CommandError> {
        RingFacts::of(&self.inventory, &self.observed, &self.cluster).ok_or_else(|| {
            CommandError::new(
                &codes::NO_SERVER,
                format!("{}: no server of {} answers", self.verb, self.cluster),
            )
            .next(format!("status cluster -n {}", self.cluster))
        })
    }

    pub(crate) fn tablet(&self, tablet: TabletId) -> Result<TabletReplicas, CommandError> {
        TabletReplicas::of(&self.ring_facts()?, tablet)
            .ok_or_else(|| self.refusal(format!("{} has no tablet {tablet}", self.cluster)))
    }

    pub(crate) fn refusal(&self, reason: String) -> CommandError {
        CommandError::unchanged(&codes::NOT_REPAIRABLE, format!("{}: {reason}", self.verb))
            .next(format!("status cluster -n {}", self.cluster))
    }

    /// Asks one server about its replica. A refusal is returned as an error.
    pub(crate) async fn query(
        &self,
        session: &Session,
        number: MemberNo,
        tablet: TabletId,
        request: ReplicaRequest,
    ) -> Result<ControlReply, CommandError> {
        let limit = match request {
            ReplicaRequest::Rebuild { .. } | ReplicaRequest::Compare => TABLET_TIMEOUT,
            ReplicaRequest::ReadEntry { .. } | ReplicaRequest::SkipEntry { .. } => REQUEST_TIMEOUT,
        };
        let node = NodeName::Server(self.cluster.clone(), number);
        let home = observe::home_of(&session.fleet, &self.inventory, &node).await;
        let (host, dir) = home.map_err(operation::host_error)?;
        let mut control = host.control(&dir).await.map_err(operation::host_error)?;
        let unknown = |reason: String| {
            CommandError::new(&codes::OUTCOME_UNKNOWN, format!("{}: No.{number}: {reason}", self.verb))
                .next(format!("status cluster -n {}", self.cluster))
        };
        match control.ask(&ControlRequest::Replica { tablet, request }, limit).await {
            Ok(ControlReply::Error { message, is_outcome_unknown: false, .. }) => {
                Err(self.refusal(format!("No.{number}: {message}")))
            }
            Ok(ControlReply::Error { message, .. }) => Err(unknown(message)),
            Ok(reply) => Ok(reply),
            Err(error) => Err(unknown(error.to_string())),
        }
    }
}
