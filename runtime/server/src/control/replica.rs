//! Handles the control requests of `dkc repair` and `dkc check --data`, which concern a single replica.

use dkc_base::ids::TabletId;
use dkc_cluster::control::{ControlReply, ReplicaRequest};
use dkc_raft::RepairError;

use super::ServerControl;

impl ServerControl {
    pub(crate) async fn replica(&self, tablet: TabletId, request: ReplicaRequest) -> ControlReply {
        let Some(group) = self.server.replicas().get(tablet.group()) else {
            return ControlReply::refusal(format!("the server has no replica of tablet {tablet}"));
        };
        let reply = match request {
            ReplicaRequest::ReadEntry { index } => group.failed_entry(index).map(ControlReply::FailedEntry),
            ReplicaRequest::SkipEntry { index } => group.skip_entry(index).await.map(|()| ControlReply::Ok),
            ReplicaRequest::Compare => {
                self.server.replica_checks().compare(&group, false).await.map(ControlReply::Compared)
            }
            ReplicaRequest::Rebuild { from } => {
                let bytes_per_s = self.server.local().parameters().merge_bytes_per_s;
                // Run the rebuild in a separate task, so that it continues if this request is cancelled. An
                // unfinished rebuild would leave the replica paused.
                let rebuilding =
                    dkc_platform::task::spawn(async move { group.rebuild(from, bytes_per_s).await });
                rebuilding.await.unwrap_or(Err(RepairError::Unconfirmed)).map(|()| ControlReply::Ok)
            }
        };
        reply.unwrap_or_else(|error| match error {
            RepairError::Refused(reason) => ControlReply::refusal(reason),
            RepairError::Unconfirmed => ControlReply::unknown(error.to_string()),
        })
    }
}
