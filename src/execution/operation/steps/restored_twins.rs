//! Finds the twins into which a restore writes, and links the twins that the cluster does not know yet.
//!
//! The writes of a restore follow a change of layout that starts meanwhile, because the servers forward them.

use std::time::Duration;

use dkc_archive::Selection;
use dkc_archive::twins::{BackupTwins, Moves};
use dkc_cluster::control::{ControlRequest, layout_record};
use dkc_cluster::layout::{LayoutRecord, LayoutRequest, Link};
use dkc_inventory::twins::MovedNamespace;
use dkc_platform::retry::Retry;

use super::StepError;
use super::servers::Servers;

const ATTEMPTS_MAX: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

impl Servers<'_> {
    async fn present_record(&self) -> Result<LayoutRecord, StepError> {
        let (call, mut retry) =
            (ControlRequest::Layout(LayoutRequest::Status), Retry::times(ATTEMPTS_MAX, RETRY_PAUSE));
        let mut last = "none of its servers is reachable".to_owned();
        loop {
            for endpoint in self.endpoints {
                self.stop_if_requested()?;
                match self
                    .request(endpoint, &call, REQUEST_TIMEOUT)
                    .await
                    .map(|it| layout_record(it.into_layout()))
                {
                    Ok(Ok(record)) => return Ok(record),
                    Ok(Err(reason)) => {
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

    /// Returns the cluster's moves. If its servers could not link them, only the inventory remembers them.
    pub(super) async fn present_moves(&self) -> Result<Moves, StepError> {
        let record = self.present_record().await?;
        if let Some(change) = record.running() {
            let name = &change.from;
            return Err(StepError::Refused(format!(
                "namespace {name} is changing its layout; run the restore again afterwards"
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
        self.link_twins(&moves.0).await?;
        Ok(moves)
    }

    /// Makes the old names forward. A refusal is only a warning, because the data matters more than its old
    /// name, for example after a return to an earlier release.
    pub(super) async fn link_twins(&self, moves: &[MovedNamespace]) -> Result<(), StepError> {
        for MovedNamespace { from, to } in moves {
            let request = LayoutRequest::Adopt(Link { serving: to.clone(), other: from.clone() });
            match self.layout_request(request).await {
                Ok(_) => {}
                Err(StepError::Illegal(reason)) => (self.on_warning)(format!(
                    "applications must use namespace {to} instead of {from}: {reason}"
                )),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
