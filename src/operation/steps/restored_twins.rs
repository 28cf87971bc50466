//! Finds the twins into which a restore writes, and links the twins that the cluster does not know yet.
//!
//! A change of layout that starts during a restore is harmless, because the servers forward its writes.

use std::time::Duration;

use dkc_cluster::layout::{LayoutError, LayoutRecord, LayoutRequest, Link, reply_of_control};
use dkc_inventory::twins::MovedNamespace;
use dkc_platform::retry::Retry;

use super::StepError;
use super::servers::Servers;
use crate::archive::Selection;
use crate::archive::twins::{BackupTwins, Moves};

const ATTEMPTS_MAX: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The time for one request, which may write to every tablet.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

impl Servers<'_> {
    /// Returns the record after the request, or the reason for a final refusal.
    async fn ask_about_twins(
        &self,
        request: &LayoutRequest,
    ) -> Result<Result<LayoutRecord, String>, StepError> {
        let mut retry = Retry::times(ATTEMPTS_MAX, RETRY_PAUSE);
        let mut last = "none of its servers is reachable".to_owned();
        loop {
            for endpoint in self.endpoints {
                self.stop_if_requested()?;
                match self
                    .request(endpoint, &request.to_control(), REQUEST_TIMEOUT)
                    .await
                    .map(reply_of_control)
                {
                    Ok(Ok(record)) => return Ok(Ok(record)),
                    Ok(Err(LayoutError::Refused(reason))) => return Ok(Err(reason)),
                    Ok(Err(LayoutError::Unavailable(reason))) => {
                        last = reason;
                        break;
                    }
                    Err(error) => last = error.to_string(),
                }
            }
            if !retry.pause().await {
                return Err(StepError::Refused(last));
            }
        }
    }

    /// Returns the cluster's moves. If it was created again, only the inventory remembers them.
    pub(super) async fn present_moves(&self) -> Result<Moves, StepError> {
        // Servers of earlier releases refuse the question, and have no twins.
        let record = self.ask_about_twins(&LayoutRequest::Status).await?.unwrap_or_default();
        if let Some(change) = record.running() {
            let name = &change.from;
            return Err(StepError::Refused(format!(
                "namespace {name} is changing its layout; resume afterwards"
            )));
        }
        let id = self.any_status().await?.cluster_id;
        let own = self.inventory.clusters.iter().filter(|(_, cluster)| cluster.id == id);
        Ok(Moves::of(&record).or(own.flat_map(|(name, _)| self.inventory.moved_namespaces(name))))
    }

    /// Makes the old names forward again in an empty cluster, and returns all its moves.
    pub(super) async fn adopt_twins(
        &self,
        twins: &BackupTwins,
        selection: Selection<'_>,
    ) -> Result<Moves, StepError> {
        let moves = twins.moves_after(selection, self.present_moves().await?);
        twins.check_distinct(selection, &moves).map_err(StepError::Refused)?;
        for name in twins.left_out() {
            (self.on_warning)(format!(
                "the backup has a namespace in both layouts, and {name} is left out; if keys are missing, \
                 restore it with --into-live --namespace '{name}' --as-namespace NEW"
            ));
        }
        for MovedNamespace { from, to } in &moves.0 {
            let request = LayoutRequest::Adopt(Link { serving: to.clone(), other: from.clone() });
            // The data matters more than its old name, for example after a return to an earlier release.
            if let Err(reason) = self.ask_about_twins(&request).await? {
                (self.on_warning)(format!(
                    "applications must use namespace {to} instead of {from}: {reason}"
                ));
            }
        }
        Ok(moves)
    }
}
