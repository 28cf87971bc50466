//! Finds out when a cluster was created, for the manifest of a backup.

use dkc_archive::Bootstrap;
use dkc_base::ids::ClusterName;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_platform::concurrent::join_all;

use super::servers::{ANSWER_TIMEOUT, Servers};
use crate::execution::operation::journal;
use crate::local::store;

impl Servers<'_> {
    /// Prefers the servers' record, which all operators and the backup node share. If no initial member has
    /// recorded its first start, as in an old cluster, only this inventory's journals can know.
    pub(super) async fn last_bootstrap(&self, cluster: &ClusterName) -> Option<Bootstrap> {
        let queries = self
            .endpoints
            .iter()
            .map(|endpoint| self.request(endpoint, &ControlRequest::FirstStart, ANSWER_TIMEOUT));
        let replies = join_all(queries).await;
        let times_ms = replies.into_iter().filter_map(|reply| match reply {
            Ok(ControlReply::FirstStart(at_ms)) => Some(at_ms),
            _ => None,
        });
        match times_ms.min() {
            Some(at_ms) => Some(Bootstrap { operation: format!("first-start-{at_ms}"), at_ms }),
            None => journal::last_bootstrap(&store::journal_dir_for(self.authority_dir), cluster),
        }
    }
}
